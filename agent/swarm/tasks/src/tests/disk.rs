//! The storage of a simulated host. Names with `nas` are on a share.

use std::collections::{BTreeMap, BTreeSet};

use weft_model::workload::{EngineInfo, Found, Sighting};

use super::world::engine;
use crate::plan::Watched;
use crate::volumes::is_path;

#[derive(Default)]
pub(super) struct Disk {
    /// The generation of each copy.
    pub(super) copies: BTreeMap<String, u64>,
    /// Without the share, its mount point is an empty directory.
    pub(super) is_unmounted: bool,
    /// How often each name was deleted. Equal numbers on different hosts are the worst case.
    deletions: BTreeMap<String, u64>,
    installations: u64,
    /// The identities of copies that a move has installed.
    pub(super) markers: BTreeMap<String, Found>,
}

pub(super) fn is_on_share(name: &str) -> bool {
    name.contains("nas")
}

impl Disk {
    /// Provisioning has created each directory on every host.
    pub(super) fn find(&self, name: &str) -> Found {
        if !is_path(name) && !self.copies.contains_key(name) {
            Found::Missing
        } else if is_on_share(name) && !(is_path(name) && self.is_unmounted) {
            Found::Shared
        } else if let Some(marker) = self.markers.get(name) {
            *marker
        } else {
            Found::Local(Some(self.deletions.get(name).copied().unwrap_or(0)))
        }
    }

    pub(super) fn delete(&mut self, name: &str) {
        self.copies.remove(name);
        self.markers.remove(name);
        *self.deletions.entry(name.to_owned()).or_default() += 1;
    }

    pub(super) fn wipe(&mut self) {
        self.copies.clear();
        self.markers.clear();
        self.installations += 1;
    }

    pub(super) fn describe(&self, watched: &Watched) -> EngineInfo {
        let volumes = BTreeSet::from_iter(self.copies.keys().filter(|it| !is_path(it)).cloned());
        let sightings = watched.iter().map(|(name, asked)| {
            (
                name.clone(),
                Sighting {
                    asked: *asked,
                    found: self.find(name),
                    details: None,
                },
            )
        });
        EngineInfo {
            id: self.installations.to_string(),
            remote_volumes: volumes
                .iter()
                .filter(|it| is_on_share(it))
                .cloned()
                .collect(),
            volumes,
            storage: sightings.collect(),
            plugins: [("Volume".to_owned(), "rclone".to_owned())].into(),
            ..engine()
        }
    }
}
