//! Remembers the image behind each deployed name, as a registry does for its tags.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Definition, Digest, ImagePin, Workloads};
use crate::codec::since::Since;
use crate::limits::FORMER_IMAGE_NAMES;
use crate::replay::SERVICE_ROLLBACKS;
use crate::rows::{Revision, ServiceId};

/// The image behind a name at one time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// With its tag, and without Docker Hub's host and a digest.
    pub name: String,
    /// As they were stored. Only the [images](Self::images) among them count.
    pub pins: Vec<Arc<ImagePin>>,
    /// The manager that had it under this name; empty if that is unknown.
    pub host: String,
    /// When it got the name there. This orders the releases of a name; 0 replaces no other.
    pub named_ms: u64,
    /// Whether the registry has another image of this name.
    pub hides_registry: bool,
}

/// The cluster's record of a name that a manager had at a deployment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageName {
    /// The newest release that was deployed.
    pub latest: Arc<Release>,
    /// The last rollback from `latest` in protocol 14, which lacks `rollbacks`.
    undone: Option<Undone>,
    /// When a service with this name was last removed.
    pub removed_ms: u64,
    /// The services that have gone back from `latest`, with the time.
    #[serde(with = "Since::<15>")]
    rollbacks: BTreeMap<ServiceId, u64>,
}

/// A rollback that does not name its service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Undone {
    at_ms: u64,
    /// The release that has returned, if it has the same name.
    restored: Option<Arc<Release>>,
}

impl Release {
    /// Returns its image for each architecture. Without any, the name follows its registry.
    pub fn images(&self) -> impl Iterator<Item = &Arc<ImagePin>> {
        self.pins.iter().filter(|pin| pin.is_image())
    }

    /// Whether both have the same images. Their layers may be compressed differently.
    pub fn has_content(&self, other: &Self) -> bool {
        configs(self.images()).eq(configs(other.images()))
    }

    /// Whether its images come from a manager instead of a registry.
    pub fn is_pinned(&self) -> bool {
        self.images().next().is_some()
    }
}

fn configs<'a>(pins: impl Iterator<Item = &'a Arc<ImagePin>>) -> impl Iterator<Item = Digest> {
    pins.map(|pin| pin.config)
}

impl ImageName {
    /// Returns the record of a release that was just deployed.
    pub fn new(latest: Arc<Release>) -> Self {
        Self {
            latest,
            ..Self::default()
        }
    }

    /// Whether a new service gets a build instead of the registry's image.
    pub fn is_pinned(&self) -> bool {
        self.latest.is_pinned()
    }

    /// Whether a service has gone back from the latest release to `running`.
    pub fn is_rolled_back(&self, service: ServiceId, running: &Release) -> bool {
        let is_restored = self
            .restored()
            .is_some_and(|release| release.has_content(running));
        is_restored || self.rollbacks.contains_key(&service)
    }

    /// Returns the time of the last rollback from the latest release.
    pub fn last_rollback_ms(&self) -> Option<u64> {
        let undone = self.undone.iter().map(|undone| undone.at_ms);
        undone.chain(self.rollbacks.values().copied()).max()
    }

    fn restored(&self) -> Option<&Arc<Release>> {
        self.undone.as_ref()?.restored.as_ref()
    }

    /// Returns the release that protocol 14 gives a new service.
    fn offered(&self) -> &Arc<Release> {
        self.restored().unwrap_or(&self.latest)
    }
}

impl Definition {
    /// Returns its pins as they were stored.
    pub fn pins(&self) -> &[Arc<ImagePin>] {
        match &self.release {
            Some(release) => &release.pins,
            None => self.pin.as_slice(),
        }
    }

    fn has_image_name(&self, name: &str) -> bool {
        self.release.as_ref().is_some_and(|own| own.name == name)
    }

    /// Compares all stored pins, because a log must lead to the same state in every release.
    fn runs(&self, release: &Release) -> bool {
        self.release.as_ref().is_some_and(|own| {
            own.name == release.name && configs(own.pins.iter()).eq(configs(release.pins.iter()))
        })
    }
}

impl Workloads {
    pub(super) fn convert_pin(
        &mut self,
        id: ServiceId,
        revision: Revision,
        release: &Arc<Release>,
    ) {
        if let Some(definition) = self.definitions.get_mut(&(id, revision)).map(Arc::make_mut)
            && definition.pin.take().is_some()
        {
            definition.release = Some(release.clone());
            self.publish(release);
        }
    }

    /// Makes a release the latest of its name, unless a newer one was deployed.
    pub(super) fn publish(&mut self, release: &Arc<Release>) {
        let known = self.image_names.get(&release.name);
        if release.named_ms > known.map_or(0, |it| it.latest.named_ms) {
            let record = Arc::new(ImageName::new(release.clone()));
            self.image_names.insert(release.name.clone(), record);
            self.forget_oldest_names(&release.name);
        }
    }

    /// Records that a service changes to the latest release of a name, or goes back from it.
    pub(super) fn note_switch(
        &mut self,
        old: Option<&Definition>,
        new: &Definition,
        is_rollback: bool,
        at_ms: u64,
        protocol: u16,
    ) {
        for (name, record) in &mut self.image_names {
            let had_latest = old.is_some_and(|old| old.runs(&record.latest));
            if had_latest == new.runs(&record.latest) {
                continue;
            }
            let record = Arc::make_mut(record);
            if protocol >= SERVICE_ROLLBACKS {
                if had_latest && is_rollback {
                    record.rollbacks.insert(new.service.id, at_ms);
                } else {
                    record.rollbacks.remove(&new.service.id);
                }
            } else if !had_latest {
                record.undone = None;
            } else if is_rollback || new.has_image_name(name) {
                let restored = new.release.clone().filter(|release| release.name == *name);
                record.undone = Some(Undone { at_ms, restored });
            }
        }
    }

    pub(super) fn note_removal(&mut self, definition: &Definition, at_ms: u64, protocol: u16) {
        let service = definition.service.id;
        for (name, record) in &mut self.image_names {
            let is_used = if protocol >= SERVICE_ROLLBACKS {
                definition.has_image_name(name)
            } else {
                definition.runs(record.offered())
            };
            if is_used {
                Arc::make_mut(record).removed_ms = at_ms;
            }
            if record.rollbacks.contains_key(&service) {
                Arc::make_mut(record).rollbacks.remove(&service);
            }
        }
    }

    /// Bounds the records: each deployment may have a tag of its own.
    fn forget_oldest_names(&mut self, newest: &str) {
        if self.image_names.len() <= FORMER_IMAGE_NAMES {
            return;
        }
        let releases = self
            .definitions
            .values()
            .filter_map(|it| it.release.as_ref());
        let used = BTreeSet::from_iter(releases.map(|it| it.name.as_str()).chain([newest]));
        let former = self
            .image_names
            .values()
            .filter(|it| !used.contains(it.latest.name.as_str()));
        let mut former = Vec::from_iter(former.cloned());
        former.sort_by_key(|record| {
            let has_pins = !record.offered().pins.is_empty();
            (has_pins, record.removed_ms.max(record.latest.named_ms))
        });
        for record in former.iter().rev().skip(FORMER_IMAGE_NAMES) {
            self.image_names.remove(&record.latest.name);
        }
    }
}
