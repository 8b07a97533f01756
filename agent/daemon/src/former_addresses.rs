//! Remembers the addresses of former endpoints, so that a restarted container gets its previous addresses.
//! A file keeps them over a reboot of the host, before which its containers end and their endpoints are removed.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::warn;
use weft_base::{files, mutex};
use weft_host::files::FORMER_ADDRESSES;
use weft_model::{Change, Endpoint, NetworkId, NodeId, Revision, WatchItem};
use weft_raft::control::ControlPlane;

/// Maximum number of names. Beyond it, the least recently changed endpoint is dropped.
const NAMES_MAX: usize = 4096;
/// Time from a change to writing the file, so that many changes are written at once.
const DELAY: Duration = Duration::from_secs(1);

/// Addresses of this node's current and former endpoints, by network and name. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct FormerAddresses {
    table: Arc<Mutex<AddressHistory>>,
    path: PathBuf,
}

/// Addresses of an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EndpointAddresses {
    pub(crate) ipv4: Option<Ipv4Addr>,
    pub(crate) ipv6: Option<Ipv6Addr>,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct AddressHistory {
    known: BTreeMap<(NetworkId, String), (Revision, EndpointAddresses)>,
}

impl FormerAddresses {
    /// Reads the addresses that an earlier agent stored in the data directory, if any.
    pub(crate) fn open(data_dir: &Path) -> Self {
        let path = data_dir.join(FORMER_ADDRESSES);
        let text = fs::read_to_string(&path).unwrap_or_default();
        Self {
            table: Arc::new(Mutex::new(AddressHistory::parse(&text))),
            path,
        }
    }

    /// Returns the addresses of the last endpoint with this name.
    pub(crate) fn of(&self, network: NetworkId, name: &str) -> Option<EndpointAddresses> {
        let table = self.table();
        let (_, addresses) = table.known.get(&(network, name.to_owned()))?;
        Some(*addresses)
    }

    /// Records and stores the addresses of this node's endpoints until `stop`.
    pub(crate) async fn keep(self, control: ControlPlane, stop: CancellationToken) {
        let mut subscription = control.subscribe();
        let mut due: Option<Instant> = None;
        loop {
            let write = async move {
                match due {
                    Some(at) => tokio::time::sleep_until(at).await,
                    None => std::future::pending().await,
                }
            };
            let item = tokio::select! {
                item = subscription.next() => item,
                () = write => {
                    due = None;
                    self.save().await;
                    continue;
                }
                () = stop.cancelled() => None,
            };
            let Some(item) = item else {
                break;
            };
            if let Some(member) = control.membership()
                && self.take(&item, member.node)
            {
                due.get_or_insert_with(|| Instant::now() + DELAY);
            }
        }
        if due.is_some() {
            self.save().await;
        }
    }

    /// Records the changed addresses. Returns whether there are any.
    fn take(&self, item: &WatchItem, this: NodeId) -> bool {
        let mut table = self.table();
        let mut changed = false;
        // A reserved endpoint gets its name with its container.
        let mut record = |row: &Endpoint| {
            changed |= row.node == this && !row.attachment.is_reserved() && table.record(row);
        };
        match item {
            WatchItem::Snapshot(view) => view.endpoints.values().for_each(|row| record(row)),
            WatchItem::Changes { changes, .. } => {
                for change in changes.iter() {
                    if let Change::Endpoint(row) = change {
                        record(row);
                    }
                }
            }
        }
        changed
    }

    async fn save(&self) {
        let (text, path) = (self.table().text(), self.path.clone());
        let written = tokio::task::spawn_blocking(move || files::replace(&path, &text)).await;
        if let Err(error) = written.map_err(io::Error::other).flatten() {
            warn!(path = %self.path.display(), %error, "cannot save the addresses of endpoints");
        }
    }

    fn table(&self) -> MutexGuard<'_, AddressHistory> {
        mutex::lock(&self.table)
    }
}

impl AddressHistory {
    /// Records an endpoint. Returns whether its addresses are new.
    fn record(&mut self, row: &Endpoint) -> bool {
        // No name of a task returns, and they would displace those of other containers.
        if row.is_of_task() {
            return false;
        }
        let addresses = EndpointAddresses {
            ipv4: row.ipv4,
            ipv6: row.ipv6,
        };
        let key = (row.network, row.name.clone());
        self.insert(key, (row.revision, addresses))
    }

    fn insert(&mut self, key: (NetworkId, String), value: (Revision, EndpointAddresses)) -> bool {
        let before = self.known.insert(key, value);
        if self.known.len() > NAMES_MAX {
            let first = self.known.iter().min_by_key(|(_, (revision, _))| *revision);
            if let Some(key) = first.map(|(key, _)| key.clone()) {
                self.known.remove(&key);
            }
        }
        before.is_none_or(|(_, addresses)| addresses != value.1)
    }

    fn text(&self) -> String {
        let line = |((network, name), (revision, addresses)): (&(NetworkId, String), &_)| {
            let EndpointAddresses { ipv4, ipv6 } = addresses;
            let (ipv4, ipv6) = (or_dash(*ipv4), or_dash(*ipv6));
            format!("{network} {revision} {ipv4} {ipv6} {name}\n")
        };
        self.known.iter().map(line).collect()
    }

    /// Reads the lines of [`Self::text`]. Damaged ones are skipped: their endpoints get new addresses.
    fn parse(text: &str) -> Self {
        let mut table = Self::default();
        for (key, value) in text.lines().filter_map(parse_line) {
            table.insert(key, value);
        }
        table
    }
}

fn or_dash(address: Option<impl ToString>) -> String {
    address.map_or_else(|| "-".to_owned(), |address| address.to_string())
}

fn parse_line(line: &str) -> Option<((NetworkId, String), (Revision, EndpointAddresses))> {
    let mut words = line.splitn(5, ' ');
    let network = words.next()?.parse().ok()?;
    let revision = words.next()?.parse().ok()?;
    let addresses = EndpointAddresses {
        ipv4: parse_address(words.next()?)?,
        ipv6: parse_address(words.next()?)?,
    };
    Some(((network, words.next()?.to_owned()), (revision, addresses)))
}

/// `None` for a word that is no address, `Some(None)` for a dash.
fn parse_address<A: FromStr>(word: &str) -> Option<Option<A>> {
    match word {
        "-" => Some(None),
        _ => word.parse().ok().map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let former = FormerAddresses::open(dir.path());
        let (web, db) = (NetworkId::new([1; 10]), NetworkId::new([2; 10]));
        let both = EndpointAddresses {
            ipv4: Some(Ipv4Addr::new(10, 0, 1, 5)),
            ipv6: Some("fd00::5".parse().unwrap()),
        };
        let one = EndpointAddresses { ipv6: None, ..both };
        former.table().insert((web, "api".to_owned()), (7, both));
        former.table().insert((db, "api".to_owned()), (9, one));
        files::replace(&former.path, former.table().text()).unwrap();
        let later = FormerAddresses::open(dir.path());
        assert_eq!(later.of(web, "api"), Some(both));
        assert_eq!(later.of(db, "api"), Some(one));
        assert_eq!(later.of(db, "web"), None);
        assert_eq!(*later.table(), *former.table());
    }

    #[test]
    fn damaged_lines_are_skipped() {
        let table = AddressHistory::parse(
            "\nx 1 - - a\naaaaaaaaaaaaaaaa 1 10.0.0 - a\naaaaaaaaaaaaaaaa 1 - -\n",
        );
        assert_eq!(table, AddressHistory::default());
    }

    #[test]
    fn least_recent_name_is_dropped() {
        let mut table = AddressHistory::default();
        let none = EndpointAddresses {
            ipv4: None,
            ipv6: None,
        };
        let network = NetworkId::new([1; 10]);
        for revision in 0..=NAMES_MAX as u64 {
            table.insert((network, revision.to_string()), (revision, none));
        }
        assert_eq!(table.known.len(), NAMES_MAX);
        assert!(!table.known.contains_key(&(network, "0".to_owned())));
    }

    #[test]
    fn tasks_are_not_remembered() {
        let mut row = Endpoint::clone(&weft_model::samples::endpoint(1, 1, 1));
        assert!(AddressHistory::default().record(&row));
        row.kind = weft_model::EndpointKind::Docker {
            endpoint: String::new(),
        };
        row.labels
            .insert(weft_model::LABEL_TASK.to_owned(), "task".to_owned());
        assert!(!AddressHistory::default().record(&row));
    }
}
