//! Finds the volumes and slots that can only move together, and checks whether they can.

use std::collections::{BTreeMap, BTreeSet};

use weft_model::workload::{
    Found, Slot, TransferKind, VolumeKey, VolumeTransfer, VolumeUse, Workload,
};
use weft_model::{NodeId, ServiceId};

use super::Round;
use super::claims::{self, Affinity};
use super::transfer_error::TransferError;
use super::workload::WorkloadPlanner;
use crate::version::Version;
use crate::volumes::{self, Place, Source};

/// A slot that runs on a node, or has its data there.
pub(super) struct Member<'a> {
    pub(super) workload: &'a Workload,
    pub(super) version: &'a Version,
    pub(super) slot: Slot,
    /// By their names on that node.
    pub(super) places: BTreeMap<String, Place>,
    /// The nodes of its volumes and paths whose current data is not on that node.
    elsewhere: BTreeMap<String, NodeId>,
}

impl Member<'_> {
    pub(super) fn uses(&self, transfer: &VolumeTransfer) -> bool {
        transfer
            .volumes
            .keys()
            .any(|name| self.places.contains_key(name))
    }

    fn service(&self) -> String {
        self.version.spec.name.clone()
    }
}

impl<'a> Round<'a> {
    pub(super) fn actual_name(&self, place: &Place, service: ServiceId, node: NodeId) -> String {
        self.hosts
            .name_on(&place.name, node)
            .replace(volumes::SERVICE_ID, &service.to_string())
    }

    /// Returns the records of a transfer's names, on any node.
    pub(super) fn records_of(
        &self,
        transfer: &VolumeTransfer,
    ) -> impl Iterator<Item = (&VolumeKey, &VolumeUse)> {
        self.records.uses().filter(|(key, used)| {
            transfer
                .volumes
                .contains_key(&self.hosts.name_on(&key.volume, used.node))
        })
    }

    pub(super) fn members(&self, node: NodeId) -> Vec<Member<'a>> {
        let all = self.input.workloads;
        let running = all
            .tasks
            .values()
            .filter(|task| task.is_wanted() && task.plan.node == Some(node));
        let mut slots = BTreeSet::from_iter(running.map(|task| (task.service, task.plan.slot)));
        for (key, used) in self.records.uses().filter(|(_, used)| used.node == node) {
            if let Some((workload, version)) = self.records.services.get(&key.service)
                && claims::of_record(&self.hosts, version, key, used).is_some()
            {
                slots.insert((workload.id, claims::slot_of(version, used)));
            }
        }
        let members = slots.into_iter().filter_map(|(service, slot)| {
            let workload = all.services.get(&service)?;
            let version = self.input.versions.current(workload)?;
            let places = self.data_places(version, slot).into_iter();
            let places = places
                .map(|it| (self.actual_name(&it, service, node), it))
                .collect();
            Some(Member {
                workload,
                version,
                slot,
                places,
                elsewhere: self.data_elsewhere(version, slot, node),
            })
        });
        members.collect()
    }

    /// Returns the places of a slot, with its changed anonymous volumes and without the paths that hold no data.
    fn data_places(&self, version: &Version, slot: Slot) -> Vec<Place> {
        let mut places = volumes::places(&version.spec, slot, version.spec.mode.slots());
        for claim in self.records.claims(&self.hosts, version, version, slot) {
            let Some(used) = self.records.get(&claim.key) else {
                continue;
            };
            if used.data.identity == Some(Found::NoData) {
                places.retain(|place| place.name != claim.key.volume);
            } else if used.data.anonymous.is_some() {
                places.push(Place {
                    name: claim.key.volume,
                    source: claim.source,
                    device: claim.device,
                    is_writable: claim.is_writable,
                    is_exclusive: claim.is_exclusive,
                });
            }
        }
        places
    }

    /// Returns the volumes and paths that hold a slot on other nodes, as after `weft volume accept`.
    fn data_elsewhere(
        &self,
        version: &Version,
        slot: Slot,
        node: NodeId,
    ) -> BTreeMap<String, NodeId> {
        let mut all = BTreeMap::new();
        for claim in self.records.claims(&self.hosts, version, version, slot) {
            if let Some(used) = self.records.get(&claim.key)
                && used.node != node
                && claim.affinity(Some(used)) == Affinity::Node
            {
                all.insert(claim.key.volume, used.node);
            }
        }
        all
    }

    /// Returns the slots that must leave the source with a transfer. A global service stays.
    pub(super) fn followers(&self, transfer: &VolumeTransfer) -> Vec<Member<'a>> {
        let members = transfer
            .source
            .into_iter()
            .flat_map(|node| self.members(node));
        members
            .filter(|it| matches!(it.slot, Slot::Number(_)) && it.uses(transfer))
            .collect()
    }

    /// Returns the places of a slot with current data that only this node reaches.
    pub(super) fn local_places<'m>(
        &self,
        member: &'m Member<'_>,
        node: NodeId,
    ) -> impl Iterator<Item = (&'m String, &'m Place)> {
        let host = self.hosts.by_id.get(&node);
        member.places.iter().filter(move |(name, place)| {
            let is_local = match place.source {
                Source::Volume => !self.is_shared(name, node),
                Source::Path => place.is_writable,
                Source::Network => false,
            };
            is_local
                && host.is_some_and(|it| it.has(name))
                && !member.elsewhere.contains_key(&place.name)
        })
    }

    pub(super) fn is_shared(&self, name: &str, node: NodeId) -> bool {
        self.hosts.by_id.get(&node).is_some_and(|host| {
            host.engine.remote_volumes.contains(name)
                || host
                    .sighting(name)
                    .is_some_and(|it| it.found == Found::Shared)
        })
    }

    /// Returns what the source must find under a name.
    pub(super) fn identity(
        &self,
        name: &str,
        node: NodeId,
        kind: TransferKind,
    ) -> Result<Found, TransferError> {
        let absent = || TransferError::Absent {
            volume: name.to_owned(),
            node: self.hosts.name_of(node),
        };
        let host = self
            .hosts
            .by_id
            .get(&node)
            .filter(|host| !host.lacks(name))
            .ok_or_else(absent)?;
        let mut identity = Found::Local(None);
        for (key, used) in self
            .records
            .namesakes(name)
            .filter(|(_, used)| used.node == node)
        {
            // After a restore, a move would decide between the copies.
            let is_uncertain = kind == TransferKind::Move
                && used.is_doubtful
                && (!self.input.workloads.unheard.is_empty() || self.holders(name).len() > 1);
            if is_uncertain || host.difference(key, used).is_some() {
                return Err(absent());
            }
            identity = used.data.identity.unwrap_or(identity);
        }
        Ok(identity)
    }

    /// Returns the nodes that list a volume.
    pub(super) fn holders(&self, name: &str) -> BTreeSet<NodeId> {
        self.hosts
            .by_id
            .values()
            .filter(|host| host.has(name))
            .map(|host| host.node.id)
            .collect()
    }

    /// Fails unless the users of a transfer's volumes can leave its source, and run on its target.
    pub(super) fn check_move(&mut self, transfer: &VolumeTransfer) -> Result<(), TransferError> {
        let Some((source, target)) = transfer.source.zip(transfer.target) else {
            return Ok(());
        };
        let followers = self.followers(transfer);
        // The volumes of a lost host are imported one by one.
        if self.hosts.is_up(source) {
            followers
                .iter()
                .try_for_each(|it| self.check_ties(it, transfer, source, target))?;
        }
        let owns = |member: &&Member<'_>| {
            let is_follower = followers
                .iter()
                .any(|it| it.workload.id == member.workload.id && it.slot == member.slot);
            let mut places = transfer
                .volumes
                .keys()
                .filter_map(|name| member.places.get(name));
            !is_follower && places.any(|place| place.is_writable || place.is_exclusive)
        };
        if let Some(owner) = self.members(target).iter().find(owns) {
            return Err(TransferError::Taken {
                service: owner.service(),
                node: self.hosts.name_of(target),
            });
        }
        let usage = self.hosts.by_id.get(&target).map(|host| host.usage.clone());
        let fits = self.occupy_target(&followers, target);
        if let Some((host, usage)) = self.hosts.by_id.get_mut(&target).zip(usage) {
            host.usage = usage;
        }
        fits
    }

    fn check_ties(
        &self,
        member: &Member<'_>,
        transfer: &VolumeTransfer,
        source: NodeId,
        target: NodeId,
    ) -> Result<(), TransferError> {
        for (name, place) in self.local_places(member, source) {
            let is_bound = place.source == Source::Path || place.device.is_some();
            if is_bound {
                return Err(TransferError::Bound {
                    service: member.service(),
                    name: name.clone(),
                    place: place.device.as_ref().unwrap_or(name).clone(),
                });
            }
            // A name with a placeholder would be another one on the target.
            if !transfer.volumes.contains_key(name) || *name != place.name {
                return Err(TransferError::Tied {
                    service: member.service(),
                    name: place.name.clone(),
                });
            }
        }
        for (name, node) in &member.elsewhere {
            if *node != target && !self.hosts.is_gone(*node) && !transfer.volumes.contains_key(name)
            {
                return Err(TransferError::Misfit {
                    service: member.service(),
                    node: self.hosts.name_of(target),
                    reason: format!(
                        "its {} is on {}",
                        volumes::describe(name),
                        self.hosts.name_of(*node)
                    ),
                });
            }
        }
        Ok(())
    }

    /// Adds the followers to the target's usage, for as long as they fit.
    fn occupy_target(
        &mut self,
        followers: &[Member<'a>],
        target: NodeId,
    ) -> Result<(), TransferError> {
        let tasks = self
            .input
            .workloads
            .tasks
            .values()
            .filter(|task| task.is_wanted() && task.plan.node == Some(target));
        let mut present = Vec::from_iter(tasks.map(|task| task.service));
        for member in followers {
            let slots = present
                .iter()
                .filter(|service| **service == member.workload.id)
                .count();
            let needs_room = self.needs_room(member);
            if let Some(reason) = WorkloadPlanner::new(self, member.workload, member.version)
                .misfit(member.slot, target, slots, needs_room)
            {
                return Err(TransferError::Misfit {
                    service: member.service(),
                    node: self.hosts.name_of(target),
                    reason,
                });
            }
            if needs_room {
                self.hosts.occupy(target, member.version);
                present.push(member.workload.id);
            }
        }
        Ok(())
    }

    /// A replica that was scaled away leaves only its data. A stopped service will probably start again.
    fn needs_room(&self, member: &Member<'_>) -> bool {
        let mut tasks = self.input.workloads.tasks.values();
        member.version.spec.mode.slots() == Some(0)
            || tasks.any(|task| {
                task.is_wanted()
                    && task.service == member.workload.id
                    && task.plan.slot == member.slot
            })
    }

    /// Fails if a transfer would stop a task without permission.
    pub(super) fn check_stoppable(&self, transfer: &VolumeTransfer) -> Result<(), TransferError> {
        for task in self
            .users(transfer)
            .into_iter()
            .filter(|task| !task.plan.data.is_withheld)
        {
            let Some((host, version)) = self.hosts.of(task).zip(self.input.versions.of_task(task))
            else {
                continue;
            };
            if !host.is_up {
                continue;
            }
            let service = version.spec.name.clone();
            // The transfer waits for a task that is stopping already.
            if !transfer.may_stop && task.is_wanted() {
                return Err(TransferError::InUse {
                    service,
                    node: host.node.name.clone(),
                });
            }
        }
        Ok(())
    }
}
