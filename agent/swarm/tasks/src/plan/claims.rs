//! Derives a slot's volume claims: the volumes and paths that restrict where its tasks run.
//!
//! A slot stays with the local files that its tasks write. Its spec names most of them. Only the records know its
//! anonymous volumes, and which of its bound paths are single files that no task has changed.

use weft_model::NodeId;
use weft_model::workload::{AnonymousRole, Found, Slot, VolumeKey, VolumeUse};

use super::hosts::Hosts;
use crate::options::Reschedule;
use crate::spec::MountKind;
use crate::version::Version;
use crate::volumes::{self, HOST_PATHS, NO_DATA, Place, Source};

/// A volume or a path of a slot, of which the cluster keeps a record.
pub(super) struct VolumeClaim {
    pub(super) key: VolumeKey,
    /// As far as the spec and the nodes' lists of volumes tell.
    pub(super) source: Source,
    /// Whether the spec lets Docker create it on any node, with the same data.
    pub(super) is_portable: bool,
    /// The directory that a volume binds.
    pub(super) device: Option<String>,
    pub(super) is_writable: bool,
    /// Whether no other replica uses this name.
    pub(super) is_exclusive: bool,
    reschedule: Reschedule,
}

/// The nodes that a claim permits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Affinity {
    /// Any node.
    None,
    /// The one node that has the data.
    Node,
    /// The nodes that reach its network storage. An exclusive claim also needs the end of the previous writer.
    Share,
}

impl VolumeClaim {
    /// Returns the claim on a changed anonymous volume, unless the spec has another mount in its place. The claim outlasts
    /// an image without that `VOLUME`, so that a rollback finds the data.
    pub(super) fn anonymous(version: &Version, key: &VolumeKey, used: &VolumeUse) -> Option<Self> {
        let volume = used.data.anonymous.as_ref()?;
        let is_in_use = volume.role != AnonymousRole::Superseded
            && volumes::keeps_anonymous(&version.spec, &volume.target);
        is_in_use.then(|| Self {
            key: key.clone(),
            source: Source::Volume,
            is_portable: false,
            device: None,
            is_writable: true,
            is_exclusive: true,
            reschedule: version.options.reschedule,
        })
    }

    pub(super) fn affinity(&self, used: Option<&VolumeUse>) -> Affinity {
        let is_shared = match used.and_then(|used| used.data.identity) {
            Some(Found::NoData) => return Affinity::None,
            Some(identity) => identity == Found::Shared,
            None => self.source == Source::Network && used.is_none_or(|used| !used.data.is_chosen),
        };
        match self.reschedule {
            Reschedule::Never if self.source == Source::Volume => Affinity::Node,
            _ if !is_shared => Affinity::Node,
            Reschedule::Safe | Reschedule::Never if self.is_writable => Affinity::Share,
            _ => Affinity::None,
        }
    }

    /// Whether a task starts only on the recorded data.
    pub(super) fn is_guarded(&self, used: Option<&VolumeUse>) -> bool {
        // Deleting an anonymous volume that no task mounts sets its slot free.
        let role = used.and_then(VolumeUse::anonymous_role);
        self.reschedule != Reschedule::Always
            && role.is_none_or(|role| role == AnonymousRole::Mounted)
            && volumes::is_examined(&self.key)
            && self.affinity(used) != Affinity::None
    }
}

/// Returns the claims in the spec of a slot that runs `version` of a service that is now at `current`.
pub(super) fn of_spec(
    hosts: &Hosts<'_>,
    current: &Version,
    version: &Version,
    slot: Slot,
) -> Vec<VolumeClaim> {
    let reschedule = current.options.reschedule;
    let key = |volume: &str, is_per_slot: bool| VolumeKey {
        volume: volume.to_owned(),
        service: current.spec.name.to_lowercase(),
        slot: is_per_slot.then_some(key_number(slot)),
    };
    let claim = |place: Place| VolumeClaim {
        key: key(
            &place.name,
            !place.is_exclusive || volumes::is_per_node(&place.name),
        ),
        source: if hosts.is_remote(&place.name) {
            Source::Network
        } else {
            place.source
        },
        is_portable: place.source == Source::Network,
        device: place.device,
        is_writable: place.is_writable,
        is_exclusive: place.is_exclusive,
        reschedule,
    };
    let is_global = matches!(slot, Slot::Node(_));
    let needs_record = |claim: &VolumeClaim| {
        if !claim.is_writable {
            // A reader follows the writer of its volume, which a global service cannot do.
            return claim.source == Source::Volume && !is_global;
        }
        claim.is_exclusive || !claim.is_portable
    };
    let places = volumes::places(&version.spec, slot, current.spec.mode.slots());
    let mut all: Vec<_> = places.into_iter().map(claim).filter(needs_record).collect();
    let has_volume = all.iter().any(|claim| claim.source == Source::Volume);
    if reschedule == Reschedule::Never && !has_volume && !is_global {
        let mut mounts = version.spec.container().mounts.iter();
        let binds = mounts.any(|mount| mount.kind == Some(MountKind::Bind) && !mount.read_only);
        all.push(VolumeClaim {
            key: key(if binds { HOST_PATHS } else { NO_DATA }, true),
            source: Source::Volume,
            is_portable: false,
            device: None,
            is_writable: false,
            is_exclusive: true,
            reschedule,
        });
    }
    all
}

/// Returns the claim of a record, if this version of its service still has it.
pub(super) fn of_record(
    hosts: &Hosts<'_>,
    version: &Version,
    key: &VolumeKey,
    used: &VolumeUse,
) -> Option<VolumeClaim> {
    if used.data.anonymous.is_some() {
        return VolumeClaim::anonymous(version, key, used);
    }
    let all = of_spec(hosts, version, version, slot_of(version, used));
    let claim = all
        .into_iter()
        .find(|claim| claim.key.volume == key.volume)?;
    // The record of a replica that was scaled away keeps its key.
    Some(VolumeClaim {
        key: key.clone(),
        is_exclusive: claim.is_exclusive && (key.slot.is_none() || claim.key.slot.is_some()),
        ..claim
    })
}

/// Returns the slot to which a use belongs.
pub(super) fn slot_of(version: &Version, used: &VolumeUse) -> Slot {
    if version.spec.mode.slots().is_some() {
        Slot::Number(used.slot)
    } else {
        Slot::Node(used.node)
    }
}

/// Returns the number of a slot in [`VolumeKey::slot`].
pub(super) fn key_number(slot: Slot) -> u64 {
    match slot {
        Slot::Number(number) => number,
        Slot::Node(node) => start_of(node),
    }
}

fn start_of(node: NodeId) -> u64 {
    u64::from_be_bytes(node.bytes().first_chunk().copied().unwrap_or_default())
}
