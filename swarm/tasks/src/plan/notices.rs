//! Warns of tasks whose data is not where their operator expects it.

use std::path::Path;

use weft_model::NodeId;
use weft_model::workload::{Found, Slot, Task, VolumeUse};

use super::holdings::{self, Bond};
use super::home::left_behind;
use super::slot::SlotTasks;
use super::workload::WorkloadPlanner;
use crate::options::{HOME, Reschedule};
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
            *last += &format!("; to end this warning, delete that copy or {verb} {HOME}");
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
            self.anonymous_volume(task),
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
        let is_reader = place.is_owned && place.source == Source::Path && !place.is_writable;
        let uses = self
            .round
            .records
            .namesakes(&place.name)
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
                let remedy = if place.is_owned && (place.is_writable || place.source == Source::Volume) {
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

    /// Names a `VOLUME` of the image that takes data which should last.
    fn anonymous_volume(&self, task: &Task) -> Option<String> {
        let spec = &self.version.spec;
        let is_sole = spec.mode.slots() == Some(1)
            && !spec.mode.is_job()
            && self.version.options.reschedule != Reschedule::Always;
        let unasked = task
            .status
            .anonymous
            .iter()
            .filter(|path| !self.mounts_at(path));
        let hiding = unasked.clone().find_map(|path| {
            let outer = volumes::hidden_by(spec, path)?;
            Some(format!(
                "loses the files in {path} with its container, because a VOLUME of its image hides that part of {}; copy them out, and add a mount at exactly that path",
                describe(&outer.source)
            ))
        });
        let paths = Vec::from_iter(unasked.map(String::as_str)).join(" and ");
        hiding.or_else(|| (is_sole && !paths.is_empty()).then(|| {
            format!(
                "loses the files in {paths} with its container, because its image has a VOLUME there; copy them out and mount a named volume, or mount an unnamed one if they may be lost"
            )
        }))
    }

    /// Returns the warnings of a task that a drain replaces. They include its unnamed mounts, unlike its notice.
    pub(super) fn departure_warning(&self, task: &Task) -> Option<String> {
        let unnamed = task.status.anonymous.iter().map(String::as_str);
        let paths = Vec::from_iter(unnamed.filter(|path| self.mounts_at(path))).join(" and ");
        let mut all =
            Vec::from_iter(Some(task.plan.data.notice.clone()).filter(|it| !it.is_empty()));
        if !paths.is_empty() {
            all.push(format!(
                "loses the files in {paths} with its container, because only a named volume can move"
            ));
        }
        (!all.is_empty()).then(|| short_line(&all.join("; ")))
    }

    fn mounts_at(&self, path: &str) -> bool {
        let mut mounts = self.version.spec.container().mounts.iter();
        mounts.any(|it| Path::new(&it.target) == Path::new(path))
    }

    /// Extends the warning about `start-first` to storage whose kind only the records know.
    fn second_writer(&self, task: &Task) -> Option<String> {
        if !volumes::starts_first(&self.version.spec) {
            return None;
        }
        let all = holdings::of_slot(
            &self.round.hosts,
            self.version,
            self.version,
            task.plan.slot,
        );
        let written = all.iter().find(|it| {
            let used = self
                .round
                .records
                .get(&it.key)
                .filter(|it| it.data.identity.is_some());
            let is_covered = it.source == Source::Volume && it.bond(used) == Bond::Node;
            used.is_some() && it.is_writable && it.is_guarded(used) && !is_covered
        })?;
        Some(volumes::two_writers(&written.key.volume))
    }
}
