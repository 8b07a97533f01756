//! Keeps the records of where volumes and paths were used.
//!
//! ```text
//!           a task is placed           it has started, or may have
//! (none) ──────────────────▶ reserved ────────────────────────────▶ used ──▶ (none)
//!    ▲                          │ ▲                                  │   service and volume are deleted
//!    └── it ends before that ───┘ └── a task is placed elsewhere ────┘
//! ```
//!
//! A reservation is committed together with the placement, so no task writes before the cluster knows where.

mod keys;
mod mounts;
mod tasks;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weft_model::ServiceId;
use weft_model::workload::{
    Desired, Found, Slot, Task, VolumeKey, VolumeRecord, VolumeUse, Workload,
};

use self::mounts::AnonymousKeys;
use super::hosts::Hosts;
use super::{Input, claims, identity};
use crate::options::{Reschedule, home_of};
use crate::version::Version;
use crate::volumes::{NO_DATA, is_examined, is_path, is_per_node, is_storage};

/// The existing services, by [`VolumeKey::service`].
pub(super) type Services<'a> = BTreeMap<String, (&'a Workload, &'a Version)>;

/// The stored records with this round's changes.
pub(super) struct Records<'a> {
    all: BTreeMap<VolumeKey, Arc<VolumeRecord>>,
    pub(super) services: Services<'a>,
    anonymous: AnonymousKeys,
}

pub(super) fn services(input: Input<'_>) -> Services<'_> {
    let services = input.workloads.services.values().filter_map(|workload| {
        let version = input.versions.current(workload)?;
        Some((version.spec.name.to_lowercase(), (&**workload, version)))
    });
    services.collect()
}

/// Returns the uses of a name that is the same on all nodes.
pub(super) fn namesakes<'r>(
    all: &'r BTreeMap<VolumeKey, Arc<VolumeRecord>>,
    name: &str,
) -> impl Iterator<Item = (&'r VolumeKey, &'r VolumeUse)> {
    let first = VolumeKey {
        volume: name.to_owned(),
        service: String::new(),
        slot: None,
    };
    all.range(first..)
        .take_while(move |(key, _)| key.volume == name)
        .filter(|(key, _)| !is_per_node(&key.volume))
        .filter_map(|(key, record)| Some((key, record.current()?)))
}

/// Returns the node that a changed `weft.home` names for a use.
pub(super) fn new_home<'v>(version: &'v Version, used: &VolumeUse, slot: u64) -> Option<&'v str> {
    let former = home_of(&used.label, &version.spec.mode, slot);
    version
        .home(slot)
        .filter(|name| former.is_none_or(|former| !former.eq_ignore_ascii_case(name)))
}

impl<'a> Records<'a> {
    /// Brings the stored records up to date with the tasks and the nodes' reports.
    pub(super) fn new(
        input: Input<'a>,
        hosts: &Hosts<'_>,
        tasks: &BTreeMap<ServiceId, Vec<&Task>>,
    ) -> Self {
        let mut records = Self {
            all: input.workloads.volumes.clone(),
            services: services(input),
            anonymous: AnonymousKeys::new(),
        };
        records.settle_reservations(input, hosts);
        records.follow_replicas(hosts, tasks);
        records.follow_mounts(input, hosts, tasks);
        for (key, stored) in std::mem::take(&mut records.all) {
            let mut record = VolumeRecord::clone(&stored);
            if records.review(input, hosts, &key, &mut record)
                || mounts::outlasts_volume(input, &key, &mut record)
            {
                let kept = if record == *stored {
                    stored
                } else {
                    Arc::new(record)
                };
                records.all.insert(key, kept);
            }
        }
        let mut in_use = BTreeSet::new();
        for (workload, version) in records.services.clone().into_values() {
            let tasks = tasks.get(&workload.id).map_or(&[][..], Vec::as_slice);
            in_use.extend(records.follow_tasks(input, hosts, version, tasks));
        }
        records
            .all
            .retain(|key, _| key.volume != NO_DATA || in_use.contains(key));
        records
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn get(&self, key: &VolumeKey) -> Option<&VolumeUse> {
        self.all.get(key)?.current()
    }

    pub(super) fn uses(&self) -> impl Iterator<Item = (&VolumeKey, &VolumeUse)> {
        self.all
            .iter()
            .filter_map(|(key, record)| Some((key, record.current()?)))
    }

    pub(super) fn namesakes(&self, name: &str) -> impl Iterator<Item = (&VolumeKey, &VolumeUse)> {
        namesakes(&self.all, name)
    }

    /// Returns the uses of a name for local data that may be the data of a key without a record, and whether their
    /// services still exist. The replicas of another service have copies of their own.
    pub(super) fn others(&self, key: &VolumeKey) -> impl Iterator<Item = (&VolumeUse, bool)> {
        self.namesakes(&key.volume)
            .filter(|(other, used)| {
                let is_related = (other.service == key.service) == other.slot.is_some();
                is_related && used.data.identity.is_none_or(Found::is_local)
            })
            .map(|(other, used)| (used, self.services.contains_key(&other.service)))
    }

    /// Returns the records that differ from the stored ones.
    pub(super) fn changes(&self, input: Input<'_>) -> Vec<(VolumeKey, Option<Arc<VolumeRecord>>)> {
        let stored = &input.workloads.volumes;
        let deleted = stored.keys().filter(|key| !self.all.contains_key(key));
        self.all
            .iter()
            .filter(|(key, record)| stored.get(key) != Some(record))
            .map(|(key, record)| (key.clone(), Some(record.clone())))
            .chain(deleted.map(|key| (key.clone(), None)))
            .collect()
    }

    pub(super) fn record(&mut self, key: VolumeKey, mut used: VolumeUse) {
        if let Some(former) = self.get(&key) {
            identity::inherit(former, &mut used);
        }
        self.replace(key, used);
    }

    pub(super) fn replace(&mut self, key: VolumeKey, used: VolumeUse) {
        let record = VolumeRecord {
            used: Some(used),
            reserved: None,
        };
        self.all.insert(key, Arc::new(record));
    }

    /// Records that a task will use a volume, unless the record has that already.
    pub(super) fn reserve(
        &mut self,
        input: Input<'_>,
        key: VolumeKey,
        task: &Task,
        mut new: VolumeUse,
    ) {
        let record = Arc::make_mut(self.all.entry(key).or_default());
        if let Some(former) = record.current().filter(|it| it.node_name == new.node_name) {
            if (former.node, &former.label) == (new.node, &new.label) {
                return;
            }
            new.left.clone_from(&former.left);
        }
        if let Some(former) = record.current() {
            identity::inherit(former, &mut new);
        }
        if let Some((earlier, reserved)) = record.reserved.replace((task.id, new))
            && input
                .workloads
                .tasks
                .get(&earlier)
                .is_some_and(|it| may_have_started(it))
        {
            record.used = Some(reserved);
        }
    }

    /// Turns reservations into uses, and withdraws those of tasks that never ran.
    fn settle_reservations(&mut self, input: Input<'_>, hosts: &Hosts<'_>) {
        let mut overridden = Vec::new();
        for (key, record) in &mut self.all {
            let Some((id, reserved)) = &record.reserved else {
                continue;
            };
            // The plan that placed it may have been stale.
            let task = input.workloads.tasks.get(id);
            let task = task.filter(|task| task.plan.node == Some(reserved.node));
            let task = task.filter(|task| task.is_wanted() || !task.plan.data.is_withheld);
            if task.is_some_and(|task| !task.status.has_started && !hosts.is_over(task)) {
                continue;
            }
            let record = Arc::make_mut(record);
            let reserved = record.reserved.take().map(|(_, reserved)| reserved);
            // A restored task may have run after the backup, and no list of volumes would show its directory.
            let is_restored = reserved
                .as_ref()
                .is_some_and(|it| it.is_doubtful && it.data.identity.is_some());
            let may_have_written = task.is_some_and(|it| may_have_started(it))
                || (is_restored && is_path(&key.volume));
            if may_have_written && let Some(used) = reserved {
                let is_override = used
                    .label
                    .split(',')
                    .any(|name| name.trim().eq_ignore_ascii_case(&used.node_name));
                if is_override && let Some(left) = &used.left {
                    overridden.push((key.volume.clone(), left.clone()));
                }
                record.used = Some(used);
            }
        }
        // Other services must not return unnoticed to the copy that an operator has left.
        for (volume, left) in overridden {
            let namesakes = self.all.iter_mut().filter(|(key, _)| key.volume == volume);
            for (_, record) in namesakes {
                if let Some(used) = Arc::make_mut(record).current_mut() {
                    used.is_doubtful |= used.node_name == left;
                }
            }
        }
    }

    /// Follows the label and the node's volumes. Returns whether the record remains.
    fn review(
        &self,
        input: Input<'_>,
        hosts: &Hosts<'_>,
        key: &VolumeKey,
        record: &mut VolumeRecord,
    ) -> bool {
        let service = self.services.get(&key.service);
        let Some(used) = record.current_mut() else {
            return false;
        };
        let is_removed = !hosts.by_id.contains_key(&used.node);
        if is_removed && let Some(host) = hosts.successor(key, used) {
            (used.node, used.engine) = (host.node.id, None);
        } else if is_removed
            && service.is_none()
            && let Some(host) = hosts
                .named(&used.node_name)
                .filter(|it| it.has(&key.volume))
        {
            // No task can start during this restore, and the next deployment confirms it.
            (used.node, used.engine) = (host.node.id, None);
        }
        match service {
            Some((workload, version)) if version.spec.mode.slots().is_some() => {
                follow_label(hosts, workload, version, used);
            }
            // The slot of a global service ends with its node, and does not follow a move.
            Some(_) if used.slot == 0 && key.slot.is_some() => {
                let number = claims::key_number(Slot::Node(used.node));
                if key.slot != Some(number) || !hosts.by_id.contains_key(&used.node) {
                    return false;
                }
            }
            _ => {}
        }
        if !is_storage(key) {
            return service.map_or(hosts.by_id.contains_key(&used.node), |(_, version)| {
                version.options.reschedule == Reschedule::Never
            });
        }
        used.left.take_if(|name| {
            hosts
                .named(name)
                .is_some_and(|host| host.lacks(&key.volume))
        });
        let host = hosts.by_id.get(&used.node);
        if let Some(host) = host {
            used.node_name.clone_from(&host.node.name);
            used.address = host.node.addr.ip();
        }
        if is_examined(key) {
            return identity::review(hosts, input.workloads.revision, service.copied(), key, used);
        }
        let Some(host) = host else { return true };
        if host.has(&key.volume) {
            used.engine = Some(host.engine.id.clone());
        }
        let is_deleted = host.lacks(&key.volume) && used.engine.as_ref() == Some(&host.engine.id);
        !is_deleted && !hosts.is_remote(&key.volume)
    }
}

/// Whether a task has run, or its node could have started it without a report.
fn may_have_started(task: &Task) -> bool {
    task.status.has_started
        || (!task.status.state.has_ended()
            && task.plan.desired != Desired::Ready
            && !task.plan.data.is_withheld)
}

/// Notes a label that has changed without asking for another node.
fn follow_label(hosts: &Hosts<'_>, workload: &Workload, version: &Version, used: &mut VolumeUse) {
    if used.label == version.options.homes {
        return;
    }
    let is_here = |name: &str| {
        hosts
            .named(name)
            .is_some_and(|host| host.node.id == used.node)
    };
    let named = new_home(version, used, used.slot);
    // A rollback restores an old label, which may name an old copy.
    let is_rollback = workload.update.as_ref().is_some_and(|it| it.is_rollback);
    if !is_rollback {
        if named.is_some_and(|name| !is_here(name)) {
            return;
        }
        let was_here = home_of(&used.label, &version.spec.mode, used.slot).is_some_and(is_here);
        if named.is_some() {
            // The operator accepts this node with the data that it has.
            identity::forget(used);
        } else if was_here && version.home(used.slot).is_none() {
            used.left = None;
        }
    }
    used.label.clone_from(&version.options.homes);
}
