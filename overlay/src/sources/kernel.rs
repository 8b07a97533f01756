use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;

use weft_netns::engine::{Place, Session};
use weft_netns::nft::{
    Counter, MapData, MapElement, NftBatch, OwnedFamily, OwnedTable, TableContent, TableError,
    device_name,
};
use weft_netns::{EntryState, Netns, from_octets};

use super::layout::{self, FORGED};
use super::{FilterStep, INTERFACE_KEY_LEN, SourceFilter, SourceSet, Sources, TABLE, interface_of};
use crate::spec::Mac;

/// Number of frames that a source filter has dropped since its creation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForgedFrames {
    /// Frames by port name, see [`names::port`](crate::names::port).
    pub ports: BTreeMap<String, u64>,
    /// Frames from other ports.
    pub others: u64,
}

/// Reads the number of frames dropped by the source filters of all sandboxes, by network. Skips unreadable
/// ones. Blocks.
pub fn forged(netns_dir: &Path) -> BTreeMap<String, ForgedFrames> {
    let sandboxes = weft_netns::list(netns_dir).unwrap_or_default();
    let sandboxes = { sandboxes.into_iter() }.filter(|entry| entry.state == EntryState::Namespace);
    let counted = sandboxes.filter_map(|entry| {
        let counted = forged_in(&netns_dir.join(&entry.name))?;
        Some((entry.name, counted))
    });
    counted.collect()
}

/// Reads the number of frames dropped by the source filter of one namespace. `None` if it has none, or is
/// unreadable. Blocks.
pub fn forged_in(path: &Path) -> Option<ForgedFrames> {
    let counted = count(&Netns::open(path).ok()?).inspect_err(|error| {
        tracing::debug!(
            namespace = %path.display(), %error,
            "cannot read the counters of the source filter"
        )
    });
    counted.ok()?
}

/// Reads the addresses that each port of a namespace may send from. Blocks.
///
/// # Errors
/// If the namespace exists, and its source filter cannot be read.
pub fn addresses_in(path: &Path) -> Result<BTreeMap<String, Vec<IpAddr>>, String> {
    let mut ports = BTreeMap::<_, Vec<_>>::new();
    if weft_netns::entry_state(path).map_err(|error| error.to_string())? != EntryState::Namespace {
        return Ok(ports);
    }
    let mut table = open(&Netns::open(path).map_err(|error| error.to_string())?)?;
    for set in [SourceSet::Addresses4, SourceSet::Addresses6] {
        let elements = table.socket().map_elements(TABLE, set.name());
        for element in
            elements.map_err(|error| format!("cannot read the source filter: {error}"))?
        {
            let address = element.key.get(INTERFACE_KEY_LEN..).and_then(from_octets);
            ports
                .entry(device_name(&element.key))
                .or_default()
                .extend(address);
        }
    }
    Ok(ports)
}

fn count(netns: &Netns) -> Result<Option<ForgedFrames>, TableError> {
    let mut table = open_table(netns)?;
    let read = table.read(|socket, table| {
        let senders = socket.map_elements(table, SourceSet::Senders.name())?;
        let rules = socket.rules(table)?;
        Ok((senders, rules))
    })?;
    let Some((_, (senders, rules))) = read else {
        return Ok(None);
    };
    let content = TableContent {
        rules,
        ..TableContent::default()
    };
    let port = |element: MapElement| {
        let MapData::Counter(Counter { packets, .. }) = element.data else {
            return None;
        };
        Some((device_name(&element.key), packets))
    };
    Ok(Some(ForgedFrames {
        ports: senders.into_iter().filter_map(port).collect(),
        others: content.dropped(FORGED).packets,
    }))
}

/// The source filter in a component's own namespace, opened at its first use.
#[derive(Debug, Default)]
pub(crate) struct FilterTable(Option<OwnedTable>);

impl FilterTable {
    /// Reads the whole filter.
    pub(crate) fn read(&mut self, session: &mut Session) -> Result<SourceFilter, String> {
        let content = self.table(session)?.content().map_err(text)?;
        let Some(content) = content.filter(|it| it.has_shape_of(&layout::content())) else {
            return Ok(SourceFilter::Missing);
        };
        let elements = |set: SourceSet| {
            let keys = content.elements.get(set.name()).into_iter().flatten();
            keys.map(move |(key, _)| (set, key.clone()))
        };
        let sources = SourceSet::ALL.into_iter().flat_map(elements);
        Ok(SourceFilter::Accepts(sources.collect()))
    }

    /// Reads which of `sources` an existing filter accepts.
    pub(crate) fn read_some(
        &mut self,
        session: &mut Session,
        sources: &Sources,
    ) -> Result<SourceFilter, String> {
        let socket = self.table(session)?.socket();
        let mut found = Sources::new();
        for (set, key) in sources {
            let has = socket.has_element(TABLE, set.name(), key);
            if has.map_err(|error| error.to_string())? {
                found.insert((*set, key.clone()));
            }
        }
        Ok(SourceFilter::Accepts(found))
    }

    /// Reads the ports of an existing filter, with the MAC addresses that they may send from.
    pub(crate) fn ports(&mut self, session: &mut Session) -> Result<Vec<(String, Mac)>, String> {
        let socket = self.table(session)?.socket();
        let elements = socket.map_elements(TABLE, SourceSet::Interfaces.name());
        let elements = elements.map_err(|error| error.to_string())?;
        let ports = elements.iter().filter_map(|it| interface_of(&it.key));
        Ok(ports.collect())
    }

    /// Applies a step in one transaction.
    pub(crate) fn perform(
        &mut self,
        session: &mut Session,
        step: &FilterStep,
    ) -> Result<(), String> {
        let table = self.table(session)?;
        match step {
            FilterStep::Create(all) => create(table, all),
            FilterStep::Accept(new) => change(table, new, NftBatch::add_map_elements),
            FilterStep::Reject(old) => {
                let changed = change(table, old, NftBatch::delete_map_elements);
                // Closing waits until the kernel has freed the elements. The socket owns no table.
                weft_netns::close_later(self.0.take());
                changed
            }
        }
    }

    fn table(&mut self, session: &mut Session) -> Result<&mut OwnedTable, String> {
        Ok(match &mut self.0 {
            Some(table) => table,
            unopened => unopened.insert(open(&*session.netns(&Place::Own)?)?),
        })
    }
}

/// Creates the filter, or replaces it in one transaction.
fn create(table: &mut OwnedTable, sources: &Sources) -> Result<(), String> {
    let mut content = layout::content();
    for (set, key) in sources {
        let elements = content.elements.entry(set.name().to_owned()).or_default();
        elements.insert(key.clone(), data(*set));
    }
    table.reconcile(&content).map_err(text)?;
    Ok(())
}

/// Returns the reason why this kernel cannot filter sources, if it cannot. Leaves a table in the namespace.
pub(crate) fn probe(netns: &Netns) -> Option<String> {
    let created = open(netns).and_then(|mut table| create(&mut table, &Sources::new()));
    created.err()
}

fn change(
    table: &mut OwnedTable,
    sources: &Sources,
    apply: impl Fn(&mut NftBatch, &str, &str, &[MapElement]),
) -> Result<(), String> {
    let mut batch = table.batch();
    for set in SourceSet::ALL {
        let elements = { sources.iter() }.filter(|(of, _)| *of == set);
        let elements = elements.map(|(_, key)| MapElement {
            key: key.clone(),
            data: data(set),
        });
        apply(&mut batch, TABLE, set.name(), &elements.collect::<Vec<_>>());
    }
    table.commit(batch).map_err(text)
}

fn data(set: SourceSet) -> MapData {
    match set {
        SourceSet::Senders => MapData::Counter(Counter::default()),
        _ => MapData::Other,
    }
}

/// Opens the filter of a namespace; changes nothing.
fn open(netns: &Netns) -> Result<OwnedTable, String> {
    open_table(netns).map_err(text)
}

fn open_table(netns: &Netns) -> Result<OwnedTable, TableError> {
    OwnedTable::open_in(netns, TABLE).map(shared)
}

/// Disables table ownership: a sandbox contains no other programs, and no process stays in it that could own
/// the table.
fn shared(table: OwnedTable) -> OwnedTable {
    let mut table = table.of(OwnedFamily::Bridge);
    table.set_exclusive(false);
    table
}

fn text(error: TableError) -> String {
    error.to_string()
}
