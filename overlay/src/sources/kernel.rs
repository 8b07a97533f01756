use std::collections::BTreeMap;
use std::path::Path;

use weft_netns::nft::{
    Counter, MapData, MapElement, NftBatch, OwnedFamily, OwnedTable, TableContent, TableError,
    device_name,
};
use weft_netns::{EntryState, Netns};

use super::layout::{self, FORGED};
use super::{SourceSet, Sources, TABLE};

/// Number of frames that a network's source filter has dropped since its creation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForgedFrames {
    /// Frames by port name, see [`names::port`](crate::plan::names::port).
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
        let netns = Netns::open(&netns_dir.join(&entry.name)).ok()?;
        let counted = count(&netns).inspect_err(|error| {
            tracing::debug!(
                network = entry.name, %error,
                "cannot read the counters of the source filter"
            )
        });
        Some((entry.name, counted.ok()??))
    });
    counted.collect()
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

/// Reads the sources that a sandbox's filter accepts. `None` if there is no filter or its rules differ.
pub(crate) fn read(table: &mut OwnedTable) -> Result<Option<Sources>, String> {
    let content = table.content().map_err(text)?;
    let content = content.filter(|content| content.has_shape_of(&layout::content()));
    Ok(content.map(|content| {
        let elements = |set: SourceSet| {
            let keys = content.elements.get(set.name()).into_iter().flatten();
            keys.map(move |(key, _)| (set, key.clone()))
        };
        SourceSet::ALL.into_iter().flat_map(elements).collect()
    }))
}

/// Returns those of the given sources that a sandbox's filter accepts.
pub(crate) fn accepted(table: &mut OwnedTable, sources: &Sources) -> Result<Sources, String> {
    let mut found = Sources::new();
    for (set, key) in sources {
        let has = table.socket().has_element(TABLE, set.name(), key);
        if has.map_err(|error| error.to_string())? {
            found.insert((*set, key.clone()));
        }
    }
    Ok(found)
}

/// Creates the filter, or replaces it in one transaction.
pub(crate) fn create(table: &mut OwnedTable, sources: &Sources) -> Result<(), String> {
    let mut content = layout::content();
    for (set, key) in sources {
        let elements = content.elements.entry(set.name().to_owned()).or_default();
        elements.insert(key.clone(), data(*set));
    }
    table.reconcile(&content).map_err(text)?;
    Ok(())
}

/// Adds and removes sources in one transaction.
pub(crate) fn change(
    table: &mut OwnedTable,
    add: &Sources,
    remove: &Sources,
) -> Result<(), String> {
    let mut batch = table.batch();
    each_set(&mut batch, remove, NftBatch::delete_map_elements);
    each_set(&mut batch, add, NftBatch::add_map_elements);
    table.commit(batch).map_err(text)
}

/// Returns the reason why this kernel cannot filter sources, if it cannot. Leaves a table in the namespace.
pub(crate) fn probe(netns: &Netns) -> Option<String> {
    let created = open(netns).and_then(|mut table| create(&mut table, &Sources::new()));
    created.err()
}

fn each_set(
    batch: &mut NftBatch,
    sources: &Sources,
    apply: impl Fn(&mut NftBatch, &str, &str, &[MapElement]),
) {
    for set in SourceSet::ALL {
        let elements = { sources.iter() }.filter(|(of, _)| *of == set);
        let elements = elements.map(|(_, key)| MapElement {
            key: key.clone(),
            data: data(set),
        });
        apply(batch, TABLE, set.name(), &elements.collect::<Vec<_>>());
    }
}

fn data(set: SourceSet) -> MapData {
    match set {
        SourceSet::Senders => MapData::Counter(Counter::default()),
        _ => MapData::Other,
    }
}

/// Opens the filter of a sandbox; changes nothing.
pub(crate) fn open(netns: &Netns) -> Result<OwnedTable, String> {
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
