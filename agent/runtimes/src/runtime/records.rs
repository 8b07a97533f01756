//! Files by which the plugins work while the agent is stopped or has no leader.
//!
//! The agent keeps a record of each interface that a plugin has attached. A plugin that cannot have an endpoint
//! removed leaves a mark instead. Both are beside the agent's socket, the only path that a plugin knows.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use weft_base::{files, hex};
use weft_model::{CONTAINER, Endpoint, EndpointId, View};
use weft_overlay::NetnsRef;
use weft_plugins::ContainerInterface;

use crate::container;

/// Shortest prefix of a network's id that no name of another network matches by chance.
const ID_PREFIX_MIN: usize = 6;

/// An attached interface.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) endpoint: String,
    pub(super) netns: NetnsRef,
    network: String,
    network_id: String,
}

/// The records and marks of one agent.
#[derive(Clone, Debug)]
pub struct Records {
    attached: PathBuf,
    detached: PathBuf,
}

/// Files of the records that the agent has written.
pub type Written = BTreeMap<EndpointId, PathBuf>;

impl Records {
    /// Returns the files of the agent with this socket.
    pub fn of(socket: &Path) -> Self {
        Self {
            attached: socket.with_added_extension("attached"),
            detached: socket.with_added_extension("detached"),
        }
    }

    /// Returns the record of an interface, if it is on that network.
    pub(super) fn find(&self, interface: &ContainerInterface) -> Option<Record> {
        let text = fs::read(self.file(&interface.container, &interface.ifname)).ok()?;
        let record: Record = serde_json::from_slice(&text).ok()?;
        let wanted = &interface.network;
        let has_id = wanted.len() >= ID_PREFIX_MIN && record.network_id.starts_with(wanted);
        (has_id || record.network.eq_ignore_ascii_case(wanted)).then_some(record)
    }

    /// Asks the agent to remove an endpoint as soon as it can.
    pub(super) fn mark_detached(&self, record: &Record) -> io::Result<()> {
        files::make_dir(&self.detached)?;
        File::create(self.detached.join(&record.endpoint)).map(drop)
    }

    /// Returns the marked endpoints.
    pub fn detached(&self) -> BTreeSet<EndpointId> {
        let marks = files(&self.detached);
        marks
            .filter_map(|file| file.file_name()?.to_str()?.parse().ok())
            .collect()
    }

    /// Removes the mark of an endpoint.
    pub fn unmark(&self, id: EndpointId) -> io::Result<()> {
        files::remove(&self.detached.join(id.to_string())).map(drop)
    }

    /// Adds and removes records, for these local endpoints. With `full`, it also reads the directory back.
    pub fn keep<'a>(
        &self,
        written: &mut Written,
        view: &View,
        rows: impl Iterator<Item = &'a Endpoint>,
        full: bool,
    ) -> io::Result<()> {
        for (_, file) in written.extract_if(.., |id, _| !view.endpoints.contains_key(id)) {
            files::remove(&file)?;
        }
        let mut found: BTreeSet<PathBuf> = BTreeSet::new();
        if full {
            found.extend(self.record_files());
            written.retain(|_, file| found.remove(file));
        }
        for row in rows {
            let new = row
                .labels
                .get(CONTAINER)
                .filter(|_| !written.contains_key(&row.id));
            let Some((container, network)) = new.zip(view.networks.get(&row.network)) else {
                continue;
            };
            let record = Record {
                endpoint: row.id.to_string(),
                netns: container::netns(&row.attachment),
                network: network.name.clone(),
                network_id: network.id.to_string(),
            };
            let file = self.file(container, &row.ifname);
            files::make_dir(&self.attached)?;
            files::replace(&file, serde_json::to_string(&record)?)?;
            found.remove(&file);
            written.insert(row.id, file);
        }
        found
            .iter()
            .try_for_each(|file| files::remove(file).map(drop))
    }

    /// Removes all records and marks.
    pub fn clear(&self) -> io::Result<()> {
        for file in self.record_files() {
            files::remove(&file)?;
        }
        for id in self.detached() {
            self.unmark(id)?;
        }
        for dir in [&self.attached, &self.detached] {
            // It is missing, or has files of other programs.
            let _ = fs::remove_dir(dir);
        }
        Ok(())
    }

    /// Returns the files that are named like a record, or like an unfinished one.
    fn record_files(&self) -> impl Iterator<Item = PathBuf> {
        files(&self.attached).filter(|file| {
            let name = file.file_name().unwrap_or_default().as_encoded_bytes();
            let name = name.strip_suffix(b".new").unwrap_or(name);
            name.len() == 2 * ring::digest::SHA256_OUTPUT_LEN
                && name.iter().all(u8::is_ascii_hexdigit)
        })
    }

    /// A container's id may be any text, so the name is a digest.
    fn file(&self, container: &str, ifname: &str) -> PathBuf {
        let key = format!("{ifname}/{container}");
        let digest = ring::digest::digest(&ring::digest::SHA256, key.as_bytes());
        self.attached.join(hex::encode(digest.as_ref()))
    }
}

fn files(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_files_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let records = Records::of(&dir.path().join("weft.sock"));
        let foreign = [&records.attached, &records.detached].map(|dir| dir.join("notes"));
        let own = [
            records.file("c1", "eth0"),
            records.detached.join(EndpointId::MAX.to_string()),
        ];
        for file in foreign.iter().chain(&own) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "").unwrap();
        }
        records
            .keep(
                &mut Written::new(),
                &View::default(),
                std::iter::empty(),
                true,
            )
            .unwrap();
        assert!(!own[0].exists());
        fs::write(&own[0], "").unwrap();
        records.clear().unwrap();
        assert_eq!(own.map(|file| file.exists()), [false; 2]);
        assert_eq!(foreign.map(|file| fs::remove_file(file).is_ok()), [true; 2]);
        records.clear().unwrap();
        assert_eq!(files(dir.path()).count(), 0);
    }
}
