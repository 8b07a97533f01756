//! Finds a node for a slot that has no data yet, beside the replicas and services that share its volumes.

use std::collections::BTreeSet;

use weft_engine::labels::STACK;
use weft_model::NodeId;
use weft_model::workload::{Found, Slot, VolumeKey, VolumeUse};

use super::claims::Affinity;
use super::hosts::Host;
use super::workload::WorkloadPlanner;
use crate::version::Version;
use crate::volumes;

/// Time after a stack's last new service in which further ones may follow. `docker stack deploy` creates them one by one,
/// in a random order, and asks a registry for each.
const DEPLOYMENT_MS: u64 = 3000;

/// The other services of a stack that can only run where a service runs.
#[derive(Default)]
struct Companions<'a> {
    services: Vec<&'a Version>,
    /// The local volumes that connect them.
    volumes: BTreeSet<String>,
}

impl<'a> WorkloadPlanner<'_, 'a> {
    /// Returns the node with the only copy of a volume that replicas share. A further replica would miss its files
    /// anywhere else. An error is the reason to wait.
    pub(super) fn sole_copy(&self, key: &VolumeKey) -> Result<Option<NodeId>, String> {
        let hosts = &self.round.hosts;
        let records = &self.round.records;
        let fits = |host: &Host<'_>| self.version.violated(host.node, host.engine).is_none();
        // The replicas of a new service spread, unless another service of its stack needs their volume.
        let stays_together = self
            .stack()
            .any(|other| self.local_volumes(other).contains(&key.volume));
        let counts = |(other, used): &(&VolumeKey, &VolumeUse)| {
            let is_own = other.service == key.service;
            let has_data = used
                .data
                .identity
                .map_or(!is_own || stays_together, Found::is_local);
            has_data && hosts.by_id.get(&used.node).map_or(is_own, fits)
        };
        let uses: Vec<_> = records.namesakes(&key.volume).filter(counts).collect();
        let is_current = |host: &&Host<'_>| {
            let mut left = uses.iter().flat_map(|(_, used)| &used.data.old_copies);
            host.has(&key.volume) && fits(host) && !left.any(|name| *name == host.node.name)
        };
        let listed = hosts
            .by_id
            .values()
            .filter(is_current)
            .map(|host| host.node.id);
        let mut copies: BTreeSet<NodeId> = uses
            .iter()
            .map(|(_, used)| used.node)
            .chain(listed)
            .collect();
        if copies.len() > 1 {
            copies.retain(|node| {
                hosts
                    .by_id
                    .get(node)
                    .is_none_or(|host| !host.has_empty(&key.volume))
            });
        }
        let (Some(node), None) = (copies.pop_first(), copies.first()) else {
            return Ok(None);
        };
        let own = uses
            .iter()
            .find(|(other, used)| other.service == key.service && used.node == node);
        own.map_or(Ok(node), |(other, used)| self.host_of(other, used))
            .map(Some)
    }

    /// Whether a slot with new volumes waits for the rest of its stack, which may need them on another node.
    pub(super) fn awaits_stack(&mut self, slot: Slot) -> bool {
        let has_choice = self
            .round
            .hosts
            .by_id
            .values()
            .filter(|host| host.is_up)
            .count()
            > 1;
        if !has_choice || !self.has_only_new_volumes(slot) {
            return false;
        }
        let stack = self.version.spec.labels.get(STACK);
        let members = self.round.records.services.values();
        let members = members.filter(|(_, version)| version.spec.labels.get(STACK) == stack);
        let newest = members.map(|(workload, _)| workload.stamp.created_ms).max();
        // The clock of the manager that created it may be ahead.
        let since_ms = newest.unwrap_or_default();
        since_ms <= self.now_ms().saturating_add(DEPLOYMENT_MS)
            && !self.round.has_passed(since_ms, DEPLOYMENT_MS)
    }

    /// Returns the nodes on which a slot with new volumes lets its stack run. Empty if that does not matter.
    pub(super) fn nodes_of_companions(&self, slot: Slot) -> BTreeSet<NodeId> {
        if !self.has_only_new_volumes(slot) {
            return BTreeSet::new();
        }
        let Companions { services, volumes } = self.companions();
        if services.is_empty() {
            return BTreeSet::new();
        }
        let uses = volumes
            .iter()
            .flat_map(|name| self.round.records.namesakes(name));
        let chosen: BTreeSet<NodeId> = uses.map(|(_, used)| used.node).collect();
        let hosts = self.round.hosts.by_id.values().filter(|host| {
            let fits = |version: &&Version| version.violated(host.node, host.engine).is_none();
            (chosen.is_empty() || chosen.contains(&host.node.id)) && services.iter().all(fits)
        });
        hosts.map(|host| host.node.id).collect()
    }

    /// Whether a slot of a stack has local volumes, and no data on any node.
    fn has_only_new_volumes(&self, slot: Slot) -> bool {
        let is_new = |name: &String| {
            let mut hosts = self.round.hosts.by_id.values();
            !hosts.any(|host| host.has(name))
        };
        if matches!(slot, Slot::Node(_)) || !self.version.spec.labels.contains_key(STACK) {
            return false;
        }
        let names = self.local_volumes(self.version);
        let claims = self.claims(slot, Affinity::Node);
        !names.is_empty()
            && names.iter().all(is_new)
            && claims
                .iter()
                .all(|claim| self.round.records.get(&claim.key).is_none())
    }

    /// Follows shared volumes from service to service.
    fn companions(&self) -> Companions<'a> {
        let mut found = Companions {
            volumes: self.local_volumes(self.version),
            ..Companions::default()
        };
        let mut others: Vec<_> = self
            .stack()
            .map(|other| (other, self.local_volumes(other)))
            .collect();
        while let Some(place) = others
            .iter()
            .position(|(_, names)| !names.is_disjoint(&found.volumes))
        {
            let (version, names) = others.swap_remove(place);
            found.services.push(version);
            found.volumes.extend(names);
        }
        found
    }

    /// Returns the other services of this one's stack, except global ones, which run everywhere.
    fn stack(&self) -> impl Iterator<Item = &'a Version> {
        let stack = self.version.spec.labels.get(STACK);
        let services = self.round.records.services.values();
        let members = services.filter(move |(workload, version)| {
            stack.is_some()
                && workload.id != self.workload.id
                && version.spec.labels.get(STACK) == stack
                && version.spec.mode.slots().is_some()
        });
        members.map(|(_, version)| *version)
    }

    fn local_volumes(&self, version: &Version) -> BTreeSet<String> {
        let names = volumes::names(&version.spec, Slot::Number(1)).into_iter();
        names
            .filter(|name| !self.round.hosts.is_remote(name))
            .collect()
    }
}
