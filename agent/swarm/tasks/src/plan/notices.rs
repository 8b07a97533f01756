//! Warns of tasks whose data is not where their operator expects it.

use weft_model::NodeId;
use weft_model::workload::{AnonymousRole, Found, Slot, Task, VolumeUse};

use super::claims::Affinity;
use super::home::left_behind;
use super::slot::SlotTasks;
use super::workload::WorkloadPlanner;
use crate::options::HOME;
use crate::short_line;
use crate::volumes::{self, Place, Source, accept_command, describe, is_storage};

impl WorkloadPlanner<'_, '_> {
    /// Keeps the warnings about a slot's data on its head.
    pub(super) fn warn(&mut self, slot: &mut SlotTasks<'_>) {
        let keys = self.owned(slot.key);
        let placed = slot
            .head()
            .filter(|head| slot.tasks[*head].plan.node.is_some());
        let (Some(head), Slot::Number(number)) = (placed, slot.key) else {
            return;
        };
        if !keys.iter().any(is_storage) {
            return;
        }
        let left = keys.iter().filter_map(|key| {
            let name = self.round.records.get(key)?.left.as_ref()?;
            Some(left_behind(&key.volume, name))
        });
        let mut warnings: Vec<String> = left.collect();
        if let Some(last) = warnings.last_mut() {
            let verb = if self.version.home(number).is_some() {
                "remove"
            } else {
                "set"
            };
            *last += &format!("; if you do not need that copy, {verb} {HOME} to end this warning");
        }
        let unknown = self
            .version
            .home(number)
            .filter(|name| self.round.hosts.named(name).is_none());
        warnings.extend(unknown.map(|name| format!("{HOME} names the unknown node {name}")));
        warnings.extend(volumes::start_first_warning(&self.version.spec));
        let warning = short_line(&warnings.join("; "));
        if slot.tasks[head].plan.warning != warning {
            self.edit(slot, head).warning = warning;
        }
    }

    /// Keeps the warnings on a slot's head that also concern data without a record.
    pub(super) fn give_notice(&mut self, slot: &mut SlotTasks<'_>) {
        let Some(head) = slot.head() else {
            return;
        };
        let task = &slot.tasks[head];
        let all = [
            self.other_copy(task),
            self.unused_volume(task),
            self.second_writer(task),
        ];
        let notice = short_line(&Vec::from_iter(all.into_iter().flatten()).join("; "));
        if task.plan.data.notice != notice {
            self.edit(slot, head).data.notice = notice;
        }
    }

    /// Returns the node on which another service writes to a directory that a slot only reads.
    pub(super) fn node_of_writer(&self, slot: Slot) -> Option<NodeId> {
        let places = self.places(slot);
        places
            .iter()
            .find_map(|it| Some(self.writers_of(it).next()?.node))
    }

    fn places(&self, slot: Slot) -> Vec<Place> {
        let spec = &self.version.spec;
        volumes::places(spec, slot, spec.mode.slots())
    }

    fn writers_of(&self, place: &Place) -> impl Iterator<Item = &VolumeUse> {
        let is_reader = place.is_exclusive && place.source == Source::Path && !place.is_writable;
        let uses = self
            .round
            .records
            .namesakes(&place.name)
            .filter(|(key, _)| key.slot.is_none())
            .map(|(_, used)| used);
        uses.filter(move |it| {
            is_reader && it.data.owner.is_some() && it.data.identity.is_some_and(Found::is_local)
        })
    }

    /// Names a volume or directory of which another service uses another copy.
    fn other_copy(&self, task: &Task) -> Option<String> {
        let (node, service) = (self.round.hosts.of(task)?.node, &self.version.spec.name);
        self.places(task.plan.slot).iter().find_map(|place| {
            let mut uses = self.round.records.namesakes(&place.name);
            let moved = uses.find(|(key, used)| {
                !key.service.eq_ignore_ascii_case(service) && used.data.old_copies.contains(&node.name)
            });
            let (what, here) = (describe(&place.name), &node.name);
            if let Some((key, used)) = moved {
                let there = &used.node_name;
                let remedy = if place.is_writable || place.source == Source::Volume {
                    format!("to follow it, run {}", accept_command(&place.name, there))
                } else {
                    format!("add the constraint node.hostname=={there}")
                };
                return Some(format!(
                    "uses the old copy of {what} on node {here}, which service {} has left for {there}; {remedy}",
                    key.service
                ));
            }
            if self.writers_of(place).any(|it| it.node == node.id) {
                return None;
            }
            let there = &self.writers_of(place).next()?.node_name;
            Some(format!(
                "reads {what} on node {here}, but another service writes to it on {there}; add the constraint node.hostname=={there}"
            ))
        })
    }

    /// Names an anonymous volume with files of a task's slot that the task lacks.
    fn unused_volume(&self, task: &Task) -> Option<String> {
        let mut all = self
            .round
            .records
            .anonymous_of(self.version, task.plan.slot);
        all.find_map(|(key, used)| {
            let volume = used.data.anonymous.as_ref()?;
            let host = self.round.hosts.by_id.get(&used.node)?;
            (volume.role != AnonymousRole::Mounted && host.has(&key.volume)).then(|| {
                format!(
                    "runs without the files that an earlier task has written to {}; 'weft volume export {}' saves them; if you do not need them, remove that volume on node {}",
                    volume.target, key.volume, used.node_name
                )
            })
        })
    }

    /// Extends the warning about `start-first` to storage whose kind only the records know.
    fn second_writer(&self, task: &Task) -> Option<String> {
        if !volumes::starts_first(&self.version.spec) {
            return None;
        }
        let all = self.all_claims(task.plan.slot);
        let written = all.iter().find(|it| {
            let used = self
                .round
                .records
                .get(&it.key)
                .filter(|it| it.data.identity.is_some());
            let is_covered = it.source == Source::Volume && it.affinity(used) == Affinity::Node;
            used.is_some()
                && it.is_writable
                && it.is_exclusive
                && it.is_guarded(used)
                && !is_covered
        })?;
        Some(volumes::two_writers(&written.key.volume))
    }
}
