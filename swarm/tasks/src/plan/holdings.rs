//! Decides how each volume or path that a slot owns restricts its tasks.

use weft_model::workload::{Found, Slot, VolumeKey, VolumeUse};

use super::hosts::Hosts;
use crate::options::Reschedule;
use crate::spec::MountKind;
use crate::version::Version;
use crate::volumes::{self, HOST_PATHS, NO_DATA, Source};

/// Something of a slot that has a record.
pub(super) struct Holding {
    pub(super) key: VolumeKey,
    /// As far as the spec and the nodes' lists of volumes tell.
    pub(super) source: Source,
    /// Whether the spec lets Docker create it on any node, with the same data.
    pub(super) is_portable: bool,
    /// The directory that a volume binds.
    pub(super) device: Option<String>,
    pub(super) is_writable: bool,
    reschedule: Reschedule,
}

/// How a holding restricts tasks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Bond {
    None,
    /// The data is on one node.
    Node,
    /// Several nodes reach the data, and only one may write.
    Writer,
}

impl Holding {
    pub(super) fn bond(&self, used: Option<&VolumeUse>) -> Bond {
        let is_shared = match used.and_then(|it| it.data.identity) {
            Some(Found::NoData) => return Bond::None,
            Some(identity) => identity == Found::Shared,
            None => self.source == Source::Network && used.is_none_or(|it| !it.data.is_chosen),
        };
        match self.reschedule {
            Reschedule::Never if self.source == Source::Volume => Bond::Node,
            _ if !is_shared => Bond::Node,
            Reschedule::Safe | Reschedule::Never if self.is_writable => Bond::Writer,
            _ => Bond::None,
        }
    }

    /// Whether a task starts only on the recorded data.
    pub(super) fn is_guarded(&self, used: Option<&VolumeUse>) -> bool {
        self.reschedule != Reschedule::Always
            && volumes::is_examined(&self.key)
            && self.bond(used) != Bond::None
    }
}

/// Returns the holdings of a slot that runs `version` of a service that is now at `current`.
pub(super) fn of_slot(
    hosts: &Hosts<'_>,
    current: &Version,
    version: &Version,
    slot: Slot,
) -> Vec<Holding> {
    let Slot::Number(number) = slot else {
        return Vec::new();
    };
    let reschedule = current.options.reschedule;
    let key = |volume: &str, is_per_slot: bool| VolumeKey {
        volume: volume.to_owned(),
        service: current.spec.name.to_lowercase(),
        slot: is_per_slot.then_some(number),
    };
    let places = volumes::places(&version.spec, slot, current.spec.mode.slots());
    let owned = places.iter().filter(|it| it.is_owned).map(|place| Holding {
        key: key(&place.name, volumes::is_per_node(&place.name)),
        source: if hosts.is_remote(&place.name) {
            Source::Network
        } else {
            place.source
        },
        is_portable: place.source == Source::Network,
        device: place.device.clone(),
        is_writable: place.is_writable,
        reschedule,
    });
    let has_record = |it: &Holding| it.source == Source::Volume || it.is_writable;
    let mut all = Vec::from_iter(owned.filter(has_record));
    if reschedule == Reschedule::Never && all.iter().all(|it| it.source != Source::Volume) {
        let mut mounts = version.spec.container().mounts.iter();
        let binds = mounts.any(|it| it.kind == Some(MountKind::Bind) && !it.read_only);
        all.push(Holding {
            key: key(if binds { HOST_PATHS } else { NO_DATA }, true),
            source: Source::Volume,
            is_portable: false,
            device: None,
            is_writable: false,
            reschedule,
        });
    }
    all
}

/// Returns the holding of a record, if this version of its service still has it.
pub(super) fn of_record(
    hosts: &Hosts<'_>,
    version: &Version,
    key: &VolumeKey,
    used: &VolumeUse,
) -> Option<Holding> {
    let all = of_slot(hosts, version, version, Slot::Number(used.slot));
    all.into_iter().find(|it| it.key == *key)
}
