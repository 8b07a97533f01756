//! Tells the operator which mount holds a waiting slot, and the ways out.

use std::collections::BTreeSet;

use weft_model::NodeId;
use weft_model::workload::{Slot, VolumeKey};

use super::hosts::Host;
use super::workload::WorkloadPlanner;
use crate::options::{HOME, RESCHEDULE};
use crate::volumes::{accept_command, describe, is_name, is_path, is_storage};

/// Mounts that a message names. It must leave room for the remedies.
const LISTED: usize = 2;

impl WorkloadPlanner<'_, '_> {
    /// Returns why a slot with these volumes and paths stays on its node.
    pub(super) fn hold_reason<'k>(&self, keys: impl IntoIterator<Item = &'k VolumeKey>) -> String {
        let mut stored = keys.into_iter().filter(|key| is_storage(key));
        let mut mounts: Vec<String> = stored
            .by_ref()
            .take(LISTED)
            .map(|key| self.describe_mount(key))
            .collect();
        if mounts.is_empty() {
            return format!("{RESCHEDULE}=never");
        }
        if let rest @ 1.. = stored.count() {
            mounts.push(format!("{rest} more"));
        }
        format!("it has {}", mounts.join(" and "))
    }

    fn describe_mount(&self, key: &VolumeKey) -> String {
        let data = self.round.records.get(key).map(|used| &used.data);
        if let Some(volume) = data.and_then(|data| data.anonymous.as_ref()) {
            return format!("the anonymous volume at {}", volume.target);
        }
        if data.is_some_and(|data| data.is_changed) {
            return format!("the changed file {}", key.volume);
        }
        format!("the local {}", describe(&key.volume))
    }

    /// Adds the ways that end the wait of a held slot.
    pub(super) fn with_remedy(&self, slot: Slot, reason: &str) -> String {
        if let Some(command) = self.reunion(slot) {
            return format!("{reason}; to bring its data together, run {command}");
        }
        let keys = self.owned(slot);
        let mut text = reason.to_owned();
        if let Some(remedy) = self.acceptance(&keys).or_else(|| self.other_home(slot)) {
            text += &format!("; {remedy}");
        }
        // A volume would still hold it.
        if !keys.is_empty()
            && keys
                .iter()
                .all(|key| is_storage(key) && is_path(&key.volume))
        {
            text += "; if it only reads the path, mount that with :ro";
        }
        if keys.iter().any(is_storage) {
            text += &format!("; with the label {RESCHEDULE}=always, it leaves its data");
        }
        text
    }

    /// Returns the remedy that starts a slot on another node without a copy of its data.
    fn other_home(&self, slot: Slot) -> Option<String> {
        let Slot::Number(number) = slot else {
            return None;
        };
        // The same value would be no change.
        let first = if self.version.home(number).is_some() {
            format!(" (for the same node, first --label-rm {HOME})")
        } else {
            String::new()
        };
        Some(format!(
            "to start it with the data that another node has, run 'docker service update --label-add {HOME}={} {}'{first}",
            self.version.homes_with(number, "NODE"),
            self.version.spec.name
        ))
    }

    /// Returns the command that moves a volume to the rest of a slot's data.
    fn reunion(&self, slot: Slot) -> Option<String> {
        let (hosts, keys) = (&self.round.hosts, self.owned(slot));
        let only = |mut nodes: BTreeSet<NodeId>| nodes.pop_first().take_if(|_| nodes.is_empty());
        let present = keys.iter().filter(|key| is_storage(key)).filter_map(|key| {
            let node = only(self.candidates(key).ok()??)?;
            hosts.is_up(node).then_some((&key.volume, node))
        });
        let present: Vec<_> = present.collect();
        // weft moves no directory, so the volumes follow it.
        let (_, target) = present
            .iter()
            .find(|(name, _)| is_path(name))
            .or(present.first())?;
        let mut others = present.iter().filter(|(_, node)| node != target);
        let (volume, _) = others.find(|(name, _)| is_name(name))?;
        Some(format!(
            "'weft volume move {volume} {}'",
            hosts.name_of(*target)
        ))
    }

    /// Returns the remedy for a slot whose recorded data is gone.
    fn acceptance(&self, keys: &[VolumeKey]) -> Option<String> {
        let (hosts, records) = (&self.round.hosts, &self.round.records);
        keys.iter().filter(|key| is_storage(key)).find_map(|key| {
            let used = records
                .get(key)
                .or_else(|| Some(records.others(key).next()?.0))?;
            self.host_of(key, used).err()?;
            let Some(host) = hosts.named(&used.node_name) else {
                return Some(format!(
                    "after a restore, run {}; if all data of that host is lost, 'weft volume abandon {}'",
                    accept_command(&key.volume, "NODE"),
                    used.node_name
                ));
            };
            let command = accept_command(&key.volume, &host.node.name);
            Some(format!("to start with restored or empty data, run {command}"))
        })
    }

    /// Names the remedy that keeps the data, if a slot's node can still send it.
    pub(super) fn move_hint(&self, slot: Slot, host: &Host<'_>) -> Option<String> {
        let keys = self.owned(slot);
        let volume = &keys.first()?.volume;
        let can_move = host.is_up
            && matches!(slot, Slot::Number(_))
            && keys.iter().all(|key| is_name(&key.volume));
        can_move
            .then(|| format!("; to move it with its data, run 'weft volume move {volume} NODE'"))
    }
}
