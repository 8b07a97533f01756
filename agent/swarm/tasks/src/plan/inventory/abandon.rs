//! `weft volume abandon`: the operator declares that all data of a removed node is lost.

use std::collections::BTreeSet;

use weft_model::workload::{Found, VolumeKey, VolumeUse, WorkloadCommand};

use super::{AcceptError, Inventory};
use crate::plan::BATCH;
use crate::volumes;

/// The end of some records of a removed node.
#[derive(Debug)]
pub struct Abandonment {
    /// Deletes the records.
    pub command: WorkloadCommand,
    /// The volumes and paths that the cluster gives up.
    pub names: BTreeSet<String>,
    /// Whether the node has no further records.
    pub is_complete: bool,
}

impl Inventory<'_> {
    /// Forgets the data of the removed nodes with this name, so that its slots start like new ones.
    pub fn abandon(&self, node: &str) -> Result<Abandonment, AcceptError> {
        let records = self.input.workloads.volumes.iter();
        let uses = records.filter_map(|(key, record)| Some((key, record.current()?)));
        let is_lost = |(_, used): &(&VolumeKey, &VolumeUse)| {
            used.node_name.eq_ignore_ascii_case(node)
                && !self.hosts.by_id.contains_key(&used.node)
                && used.data.identity.is_none_or(Found::is_local)
        };
        let mut lost = uses.filter(is_lost).map(|(key, _)| key);
        let keys: Vec<&VolumeKey> = lost.by_ref().take(BATCH).collect();
        if keys.is_empty() {
            return Err(match self.hosts.named(node) {
                Some(host) => AcceptError::Member(host.node.name.clone()),
                None => AcceptError::NoOrphans(node.to_owned()),
            });
        }
        let stored = keys.iter().filter(|key| volumes::is_storage(key));
        Ok(Abandonment {
            names: stored.map(|key| key.volume.clone()).collect(),
            command: WorkloadCommand::Plan {
                base: self.input.workloads.planned,
                plans: Vec::new(),
                volumes: keys.into_iter().map(|key| (key.clone(), None)).collect(),
                transfers: Vec::new(),
            },
            is_complete: lost.next().is_none(),
        })
    }
}
