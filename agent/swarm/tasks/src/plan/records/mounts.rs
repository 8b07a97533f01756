//! Records the anonymous volumes and bound files that tasks have changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use weft_model::ServiceId;
use weft_model::workload::{
    AnonymousRole, AnonymousVolume, Found, MountStatus, Slot, Task, VolumeKey, VolumeRecord,
    VolumeUse,
};

use super::Records;
use crate::options::Reschedule;
use crate::plan::Input;
use crate::plan::claims::{self, VolumeClaim};
use crate::plan::hosts::{Host, Hosts};
use crate::version::Version;
use crate::volumes;

/// The keys of anonymous volumes, by [`VolumeKey::service`] and slot.
pub(super) type AnonymousKeys = BTreeMap<(String, Slot), Vec<VolumeKey>>;

impl Records<'_> {
    /// Returns all claims of a slot that runs `version` of a service that is now at `current`.
    pub(in crate::plan) fn claims(
        &self,
        hosts: &Hosts<'_>,
        current: &Version,
        version: &Version,
        slot: Slot,
    ) -> Vec<VolumeClaim> {
        let mut all = claims::of_spec(hosts, current, version, slot);
        let anonymous = self.anonymous_of(current, slot);
        all.extend(anonymous.filter_map(|(key, used)| VolumeClaim::anonymous(current, key, used)));
        all
    }

    /// Returns the anonymous volumes that a slot's next task takes over, by their paths in its container.
    pub(in crate::plan) fn inherited(
        &self,
        version: &Version,
        slot: Slot,
    ) -> BTreeMap<String, String> {
        let inherited = self.anonymous_of(version, slot).filter_map(|(key, used)| {
            VolumeClaim::anonymous(version, key, used)?;
            Some((
                used.data.anonymous.as_ref()?.target.clone(),
                key.volume.clone(),
            ))
        });
        inherited.collect()
    }

    /// Whether the tasks of a slot are known to write to an anonymous volume.
    pub(in crate::plan) fn writes_anonymous(&self, version: &Version, slot: Slot) -> bool {
        let mut roles = self
            .anonymous_of(version, slot)
            .filter_map(|(_, used)| used.anonymous_role());
        roles.any(|role| role != AnonymousRole::Unmounted)
    }

    /// Returns the records of a slot's anonymous volumes.
    pub(in crate::plan) fn anonymous_of(
        &self,
        version: &Version,
        slot: Slot,
    ) -> impl Iterator<Item = (&VolumeKey, &VolumeUse)> {
        let keys = if self.anonymous.is_empty() {
            None
        } else {
            self.anonymous
                .get(&(version.spec.name.to_lowercase(), slot))
        };
        keys.into_iter()
            .flatten()
            .filter_map(|key| Some((key, self.get(key)?)))
    }

    /// Records the changed mounts that tasks report. The tasks of removed services count too, because their data remains.
    pub(super) fn follow_mounts(
        &mut self,
        input: Input<'_>,
        hosts: &Hosts<'_>,
        tasks: &BTreeMap<ServiceId, Vec<&Task>>,
    ) {
        for slot in tasks.values().flat_map(|tasks| by_slot(tasks)) {
            let last = last_user(slot);
            for task in slot.iter().filter(|task| !task.status.mounts.is_empty()) {
                self.follow_changes(input, hosts, task, last);
            }
        }
        self.anonymous = self.index_anonymous();
        for (workload, version) in self.services.clone().into_values() {
            let slots = tasks
                .get(&workload.id)
                .into_iter()
                .flat_map(|tasks| by_slot(tasks));
            // Any other task may have outlasted its successors on a lost node.
            for task in slots.filter_map(last_user).filter(|task| task.is_wanted()) {
                self.follow_roles(version, task);
            }
        }
    }

    /// `last` is the [`last_user`] of the task's slot.
    fn follow_changes(
        &mut self,
        input: Input<'_>,
        hosts: &Hosts<'_>,
        task: &Task,
        last: Option<&Task>,
    ) {
        let Some((host, version)) = hosts.of(task).zip(input.versions.of_task(task)) else {
            return;
        };
        let service = version.spec.name.to_lowercase();
        let current = self
            .services
            .get(&service)
            .map_or(version, |(_, current)| *current);
        let is_last = last.is_some_and(|last| last.id == task.id);
        let is_overtaken = last.is_some_and(|last| {
            last.plan.serial > task.plan.serial && has_started_early(current, last)
        });
        for mount in task.status.mounts.iter().filter(|mount| mount.is_changed) {
            if volumes::is_path(&mount.source) {
                // An earlier task may have run where its slot no longer is.
                if !is_last && task.status.state.has_ended() {
                    continue;
                }
                let all = claims::of_spec(hosts, current, version, task.plan.slot);
                let is_file = |claim: &&VolumeClaim| {
                    volumes::name_on(&claim.key.volume, host.node) == mount.source
                };
                if let Some(claim) = all.iter().find(is_file) {
                    // A replica that is being scaled away has kept its number.
                    let numbered = VolumeKey {
                        slot: Some(claims::key_number(task.plan.slot)),
                        ..claim.key.clone()
                    };
                    let key = if self.all.contains_key(&numbered) {
                        &numbered
                    } else {
                        &claim.key
                    };
                    self.mark_changed(input, key, host);
                }
            } else if is_kept(version, mount) {
                let key = VolumeKey {
                    volume: mount.source.clone(),
                    service: service.clone(),
                    slot: None,
                };
                if self.get(&key).is_none() {
                    let mut used = host.use_by(task.plan.slot, current);
                    let is_current =
                        (is_last || is_overtaken) && !self.has_current(&service, &used, mount);
                    used.data.anonymous = Some(AnonymousVolume {
                        target: mount.target.clone(),
                        role: if is_current {
                            AnonymousRole::Mounted
                        } else {
                            AnonymousRole::Superseded
                        },
                    });
                    self.replace(key, used);
                }
            }
        }
    }

    /// Whether the slot of a new use has another volume at the same path.
    fn has_current(&self, service: &str, new: &VolumeUse, mount: &MountStatus) -> bool {
        self.uses().any(|(key, used)| {
            let volume = used.data.anonymous.as_ref();
            // All slots of a global service have the number 0.
            let is_same_slot = used.slot == new.slot && (used.slot > 0 || used.node == new.node);
            volume.is_some_and(|volume| {
                volume.role != AnonymousRole::Superseded && volume.target == mount.target
            }) && is_same_slot
                && key.service == service
        })
    }

    fn mark_changed(&mut self, input: Input<'_>, key: &VolumeKey, host: &Host<'_>) {
        let Some(record) = self.all.get_mut(key) else {
            return;
        };
        let is_new = |used: &VolumeUse| used.node == host.node.id && !used.data.is_changed;
        // Its successor may have been placed on another node while the file held nothing.
        let can_withdraw = record.reserved.as_ref().is_some_and(|(id, _)| {
            let task = input.workloads.tasks.get(id);
            task.is_some_and(|task| task.plan.data.is_withheld)
        });
        if can_withdraw && record.used.as_ref().is_some_and(is_new) {
            Arc::make_mut(record).reserved = None;
        }
        if record.current().is_some_and(is_new)
            && let Some(used) = Arc::make_mut(record).current_mut()
        {
            used.data.is_changed = true;
            used.data.identity.take_if(|found| *found == Found::NoData);
        }
    }

    /// Notes which anonymous volumes of its slot a task has.
    fn follow_roles(&mut self, version: &Version, task: &Task) {
        let mut changes = Vec::new();
        for (key, used) in self.anonymous_of(version, task.plan.slot) {
            let Some(volume) = &used.data.anonymous else {
                continue;
            };
            let mut mounts = task.status.mounts.iter();
            let role = match mounts
                .find(|mount| mount.target == volume.target && volumes::is_anonymous(&mount.source))
            {
                Some(mount) if mount.source == key.volume => AnonymousRole::Mounted,
                Some(mount) if !mount.is_changed && has_started_early(version, task) => volume.role,
                None if volume.role != AnonymousRole::Superseded => AnonymousRole::Unmounted,
                _ => AnonymousRole::Superseded,
            };
            if role != volume.role {
                changes.push((key.clone(), role));
            }
        }
        for (key, role) in changes {
            if let Some(volume) = self
                .get_mut(&key)
                .and_then(|used| used.data.anonymous.as_mut())
            {
                volume.role = role;
            }
        }
    }

    fn index_anonymous(&self) -> AnonymousKeys {
        let mut index = AnonymousKeys::new();
        for (key, used) in self
            .uses()
            .filter(|(_, used)| used.data.anonymous.is_some())
        {
            if let Some((_, version)) = self.services.get(&key.service) {
                let slot = (key.service.clone(), claims::slot_of(version, used));
                index.entry(slot).or_default().push(key.clone());
            }
        }
        index
    }

    pub(super) fn get_mut(&mut self, key: &VolumeKey) -> Option<&mut VolumeUse> {
        Arc::make_mut(self.all.get_mut(key)?).current_mut()
    }
}

/// `tasks` are sorted by slot, the newest first.
pub(super) fn by_slot<'s, 't>(
    tasks: &'s [&'t Task],
) -> impl Iterator<Item = &'s [&'t Task]> + Clone {
    tasks.chunk_by(|one, other| one.plan.slot == other.plan.slot)
}

/// Returns the task whose volumes the next one takes over. A predecessor counts for as long as it shall run.
fn last_user<'t>(slot: &[&'t Task]) -> Option<&'t Task> {
    let mut started = slot.iter().copied().filter(|task| task.status.has_started);
    let oldest_wanted = started.clone().rfind(|task| task.is_wanted());
    oldest_wanted.or_else(|| started.next())
}

/// Whether a task has started before its predecessor could save its files. Such a task gives way to them.
fn has_started_early(version: &Version, task: &Task) -> bool {
    task.plan.starts_first && version.options.reschedule != Reschedule::Always
}

/// A node's word must not give a service the named volumes of others.
fn is_kept(version: &Version, mount: &MountStatus) -> bool {
    volumes::is_anonymous(&mount.source) && volumes::keeps_anonymous(&version.spec, &mount.target)
}

/// Keeps the record of a deleted anonymous volume for as long as a task names it, or that task would bring it back.
pub(super) fn outlasts_volume(
    input: Input<'_>,
    key: &VolumeKey,
    record: &mut VolumeRecord,
) -> bool {
    let Some(volume) = record
        .current_mut()
        .and_then(|used| used.data.anonymous.as_mut())
    else {
        return false;
    };
    volume.role = AnonymousRole::Superseded;
    let tasks = input.workloads.tasks.values();
    let mut mounts = tasks.flat_map(|task| &task.status.mounts);
    mounts.any(|mount| mount.source == key.volume)
}
