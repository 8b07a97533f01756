//! Finds the node that has a slot's data, or explains why the slot waits.

use std::collections::{BTreeMap, BTreeSet};

use weft_model::cause::first_of;
use weft_model::workload::{Found, Slot, VolumeKey, VolumeUse};
use weft_model::{NodeId, limits};

use super::claims::{Affinity, VolumeClaim};
use super::hosts::Host;
use super::records::new_home;
use super::slot::SlotTasks;
use super::workload::WorkloadPlanner;
use crate::options::{HOME, Reschedule};
use crate::volumes::{describe, is_path, is_per_node, is_storage};

/// Nodes that a message lists.
const LISTED: usize = 8;

/// The node on which a slot must start.
pub(super) struct Home {
    pub(super) node: NodeId,
    /// Why, for the reason of a waiting task.
    pub(super) why: String,
    /// Whether a task on another node must move there.
    pub(super) is_new: bool,
    /// Whether only other replicas have data there. The slot gets a copy of its own if that node may not take it.
    pub(super) is_joined: bool,
}

/// `Ok(None)` permits any node. An error is the reason to wait.
type Located<T> = Result<Option<T>, String>;

impl WorkloadPlanner<'_, '_> {
    /// Returns the keys of the data that a slot has on one node.
    pub(super) fn owned(&self, slot: Slot) -> Vec<VolumeKey> {
        let all = self.claims(slot, Affinity::Node).into_iter();
        all.map(|it| it.key).collect()
    }

    /// Whether a slot waits for its node instead of moving.
    pub(super) fn is_held(&self, slot: Slot) -> bool {
        match self.version.options.reschedule {
            Reschedule::Never => true,
            Reschedule::Always => false,
            Reschedule::Safe => !self.owned(slot).is_empty(),
        }
    }

    /// Whether a slot leaves nothing behind on its node, and is not the only writer of any storage.
    pub(super) fn is_stateless(&self, slot: Slot) -> bool {
        let (hosts, records) = (&self.round.hosts, &self.round.records);
        let is_data = |claim: &VolumeClaim| {
            let used = records.get(&claim.key);
            if claim.is_exclusive {
                return used.is_none_or(|used| used.data.identity != Some(Found::NoData));
            }
            claim.is_guarded(used) && claim.affinity(used) == Affinity::Node
        };
        matches!(slot, Slot::Number(_))
            && !self.all_claims(slot).iter().any(is_data)
            && crate::volumes::names(&self.version.spec, slot)
                .iter()
                .all(|name| hosts.is_remote(name))
    }

    /// Returns a slot's home according to its label, the records and the nodes' volumes.
    pub(super) fn locate(&self, slot: Slot) -> Located<Home> {
        let keys = self.owned(slot);
        let records = &self.round.records;
        let Slot::Number(number) = slot else {
            // A global service has no other node, but its data may be missing on this one.
            let mut uses = keys.iter().filter_map(|key| Some((key, records.get(key)?)));
            return uses
                .try_for_each(|(key, used)| self.host_of(key, used).map(drop))
                .map(|()| None);
        };
        let uses: Vec<_> = keys.iter().filter_map(|key| records.get(key)).collect();
        if uses.len() < keys.len() && records.len() >= limits::VOLUME_RECORDS {
            return Err(format!(
                "waits because the cluster remembers {0} of {0} volumes; delete unused volumes",
                limits::VOLUME_RECORDS
            ));
        }
        let shared = self.claims(slot, Affinity::Share);
        let mut all = shared
            .iter()
            .filter_map(|it| records.get(&it.key))
            .chain(uses.iter().copied());
        let is_changed = all.any(|used| new_home(self.version, used, number).is_some());
        // A label from a backup may name a copy that was left later.
        let label_decides = (is_changed || (!keys.is_empty() && uses.is_empty()))
            && self.workload.current > self.round.input.workloads.restored;
        let (Some(name), true) = (self.version.home(number), label_decides) else {
            return match self.find_data(&keys)? {
                None if self.is_held(slot) => self.find_replicas(&keys),
                home => Ok(home),
            };
        };
        let host = self.round.hosts.named(name).ok_or_else(|| {
            format!(
                "waits for node {name} ({HOME}), which is unknown; 'docker node ls' lists the names"
            )
        })?;
        Ok(Some(Home {
            node: host.node.id,
            why: HOME.to_owned(),
            is_new: true,
            is_joined: false,
        }))
    }

    /// Returns the node of a volume that a new slot shares with other replicas, while it has only one copy.
    fn find_replicas(&self, keys: &[VolumeKey]) -> Located<Home> {
        let is_shared = |key: &&VolumeKey| {
            key.slot.is_some()
                && is_storage(key)
                && !is_path(&key.volume)
                && !is_per_node(&key.volume)
        };
        for key in keys.iter().filter(is_shared) {
            if let Some(node) = self.sole_copy(key)? {
                return Ok(Some(Home {
                    node,
                    why: format!("it has the only copy of {}", describe(&key.volume)),
                    is_new: false,
                    is_joined: true,
                }));
            }
        }
        Ok(None)
    }

    /// Returns the only node that has the current copies of all these volumes.
    fn find_data(&self, keys: &[VolumeKey]) -> Located<Home> {
        let mut places = Vec::new();
        for key in keys {
            places.extend(self.candidates(key)?.map(|nodes| (key, nodes)));
        }
        let Some((first, nodes)) = places.first() else {
            return Ok(None);
        };
        let has_all = |node: &&NodeId| places.iter().all(|(_, nodes)| nodes.contains(node));
        if let [node] = nodes.iter().filter(has_all).collect::<Vec<_>>()[..] {
            let used = self.round.records.get(first);
            return Ok(Some(Home {
                node: *node,
                why: self.hold_reason(places.iter().map(|(key, _)| *key)),
                is_joined: false,
                is_new: used.is_some_and(|used| {
                    let successor = self.round.hosts.successor(first, used);
                    used.data.is_chosen || successor.is_some_and(|host| host.node.id == *node)
                }),
            }));
        }
        let lists = places
            .iter()
            .map(|(key, nodes)| format!("{} is on {}", describe(&key.volume), self.names(nodes)));
        Err(format!(
            "waits because no node is known to have its current data: {}",
            lists.collect::<Vec<_>>().join(" and ")
        ))
    }

    /// Returns the nodes that may have the current copy of a volume.
    pub(super) fn candidates(&self, key: &VolumeKey) -> Located<BTreeSet<NodeId>> {
        let (hosts, records) = (&self.round.hosts, &self.round.records);
        let fits = |host: &Host<'_>| self.version.violated(host.node, host.engine).is_none();
        let mut nodes = BTreeSet::new();
        if let Some(used) = records.get(key) {
            nodes.insert(self.host_of(key, used)?);
            // Replicas expect their directory on every node, so another one is no sign of a move.
            let may_have_moved = is_storage(key) && (key.slot.is_none() || !is_path(&key.volume));
            if !used.is_doubtful || !may_have_moved {
                return Ok(Some(nodes));
            }
        } else if !is_storage(key)
            || (key.slot.is_some() && !matches!(self.version.spec.mode.slots(), Some(0 | 1)))
        {
            // The copies on other nodes belong to other replicas.
            return Ok(None);
        } else {
            // A service that runs where this one cannot has other data under the same name.
            let is_related = |(used, exists): &(&VolumeUse, bool)| {
                let host = hosts.by_id.get(&used.node);
                // Unrelated services use a path such as /srv/data far more often than one volume's name.
                let may_be_renamed = !exists && !is_path(&key.volume);
                // A path that no node can examine any more may be a mere file.
                let is_data = !is_path(&key.volume)
                    || used.data.identity.is_some()
                    || host.is_some_and(|it| it.is_up);
                is_data && !used.is_doubtful && (may_be_renamed || host.map_or(*exists, fits))
            };
            for (used, _) in records.others(key).filter(is_related) {
                nodes.insert(self.host_of(key, used)?);
            }
            if !nodes.is_empty() {
                return Ok(Some(nodes));
            }
        }
        let unheard = &self.round.input.workloads.unheard;
        let fitting = hosts.by_id.values().filter(|host| fits(host));
        let ids = |test: &dyn Fn(&Host<'_>) -> bool| -> BTreeSet<NodeId> {
            fitting
                .clone()
                .filter(|host| test(host))
                .map(|host| host.node.id)
                .collect()
        };
        let silent = ids(&|host| unheard.contains(&host.node.id));
        if !silent.is_empty() {
            return Err(format!(
                "waits because the cluster was restored, and a newer copy of {} may be on {}; start or remove that node",
                describe(&key.volume),
                self.names(&silent)
            ));
        }
        if is_path(&key.volume) {
            // Nodes examine only recorded paths.
            if nodes.is_empty() {
                let running = ids(&|host| host.engine.forgotten.contains(&key.service));
                return Ok(Some(running).filter(|nodes| !nodes.is_empty()));
            }
            nodes.extend(ids(&|host| {
                host.is_up && host.sighting(&key.volume).is_none()
            }));
        }
        let has_replica = |host: &Host<'_>| {
            let mut uses = records.namesakes(&key.volume);
            uses.any(|(other, used)| {
                other.service == key.service && other != key && used.node == host.node.id
            })
        };
        nodes.extend(ids(&|host| host.has(&key.volume) && !has_replica(host)));
        Ok(Some(nodes).filter(|nodes| !nodes.is_empty()))
    }

    /// Returns the node that the host of a use is now.
    pub(super) fn host_of(&self, key: &VolumeKey, used: &VolumeUse) -> Result<NodeId, String> {
        let hosts = &self.round.hosts;
        if let Some(host) = hosts.successor(key, used) {
            return Ok(host.node.id);
        }
        let (name, what) = (&used.node_name, describe(&key.volume));
        let Some(host) = hosts.by_id.get(&used.node) else {
            let why = self.hold_reason([key]);
            return Err(if hosts.named(name).is_some() {
                format!("waits for {what} on node {name}, which has joined again without that data")
            } else {
                format!("waits for node {name} ({why}), which was removed; let it join again")
            });
        };
        let is_same_disk = is_path(&key.volume) || host.has_disk_of(used);
        let change = match host.difference(key, used) {
            None => return Ok(used.node),
            Some(_) if !is_same_disk => {
                "whose Docker now has another data directory; mount the former one"
            }
            Some(Found::Missing) => "where it was deleted, or its disk is not mounted",
            Some(_) => "where it was created anew, is another copy, or its disk is not mounted",
        };
        Err(format!("waits for {what} on node {name}, {change}"))
    }

    fn names(&self, nodes: &BTreeSet<NodeId>) -> String {
        let hosts = nodes.iter().filter_map(|id| self.round.hosts.by_id.get(id));
        let names: BTreeSet<&str> = hosts.map(|host| host.node.name.as_str()).collect();
        first_of(names, LISTED)
    }

    /// Returns the new homes of the slots whose tasks are elsewhere.
    pub(super) fn moves(&self, slots: &[SlotTasks<'_>]) -> BTreeMap<Slot, NodeId> {
        let moves = slots.iter().filter_map(|slot| {
            let node = slot.tasks[slot.head()?].plan.node?;
            let home = self.locate(slot.key).ok()??;
            (home.is_new && home.node != node).then_some((slot.key, home.node))
        });
        moves.collect()
    }

    /// Reserves a slot's volumes for its head, which has just been placed.
    pub(super) fn reserve(&mut self, slot: &SlotTasks<'_>, head: usize) {
        let task = &slot.tasks[head];
        for claim in self.all_claims(slot.key) {
            let (hosts, records) = (&self.round.hosts, &self.round.records);
            let Some(host) = hosts.of(task) else { return };
            let is_local = claim.affinity(records.get(&claim.key)) == Affinity::Node;
            let key = claim.key;
            let mut new = host.use_by(slot.key, self.version);
            let former = match records.get(&key) {
                Some(used)
                    if hosts
                        .successor(&key, used)
                        .is_some_and(|it| it.node.id == new.node) =>
                {
                    new.data.identity = used.data.identity;
                    None
                }
                Some(used) => Some(used.node_name.clone()),
                None => self.candidates(&key).ok().flatten().and_then(|nodes| {
                    if nodes.contains(&new.node) {
                        return None;
                    }
                    let other = nodes.first()?;
                    Some(hosts.by_id.get(other)?.node.name.clone())
                }),
            };
            new.left = former.filter(|name| is_local && is_storage(&key) && *name != new.node_name);
            // The data that it finds must not be forgotten if it never starts.
            let finds_data =
                records.get(&key).is_none() && new.left.is_none() && host.has(&key.volume);
            if finds_data && self.is_held(slot.key) {
                self.round.records.record(key, new);
            } else {
                self.round.records.reserve(self.round.input, key, task, new);
            }
            self.round.changes += 1;
        }
    }
}

pub(super) fn left_behind(volumes: &str, node: &str) -> String {
    format!(
        "moved without its local {}, which stays on node {node}",
        describe(volumes)
    )
}
