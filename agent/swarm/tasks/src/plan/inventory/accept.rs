//! `weft volume accept`: the operator declares that what a node has is the data.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use thiserror::Error;
use weft_model::NodeId;
use weft_model::workload::{
    Slot, VolumeKey, VolumeRecord, VolumeState, VolumeUse, WorkloadCommand,
};

use super::{Inventory, Owner, numbers};
use crate::plan::hosts::Host;
use crate::plan::{claims, identity};
use crate::version::Version;
use crate::volumes::{self, describe};

/// Why a volume is not accepted.
#[derive(Debug, Error, PartialEq, Eq)]
#[expect(missing_docs, reason = "the messages explain the variants")]
pub enum AcceptError {
    #[error("no service keeps data in {0}; 'weft volume ls' lists the names")]
    Unknown(String),
    #[error("the cluster cannot tell which node has the current {0}; add the name of that node")]
    NoNode(String),
    #[error("node {0} or its Docker is down; start it, or name another node")]
    Down(String),
    #[error("the constraints of service {service} exclude node {node}; change them first")]
    Excluded { service: String, node: String },
    #[error(
        "services on several nodes have their own {0}; move one of them with the label weft.home"
    )]
    Ambiguous(String),
    #[error(
        "service {service} may still write to its data on node {node}; stop it with 'docker service scale {service}=0' before you copy the data"
    )]
    InUse { service: String, node: String },
    #[error(
        "{0} is shared storage that the cluster still reaches, and needs no confirmation; 'docker service ps --no-trunc' says why a task waits"
    )]
    Shared(String),
    #[error(
        "node {0} is a member, and may still have its data; if its host is lost, first run 'weft node rm --force {0}'"
    )]
    Member(String),
    #[error("no removed node called {0} has data; 'weft volume ls' lists such data as orphaned")]
    NoOrphans(String),
}

/// An accepted volume.
#[derive(Debug)]
pub struct Acceptance {
    /// Changes the records.
    pub command: WorkloadCommand,
    /// Its node.
    pub node: NodeId,
    /// Name of that node.
    pub node_name: String,
    /// Its name there.
    pub name: String,
}

/// A service's interest in the volume.
struct User<'a> {
    owner: Owner<'a>,
    slot: Slot,
    /// `None` if it waits for its first node.
    used: Option<&'a VolumeUse>,
    condition: Option<VolumeState>,
}

impl User<'_> {
    fn is_on(&self, host: &Host<'_>) -> bool {
        self.used
            .is_some_and(|it| it.node_name.eq_ignore_ascii_case(&host.node.name))
    }

    fn is_content(&self) -> bool {
        self.condition.is_some_and(|it| it <= VolumeState::New)
            && self.used.is_some_and(|it| !it.is_doubtful)
    }
}

impl<'a> Inventory<'a> {
    /// Gives the services that own a volume or path whatever `node` has of that name. By default, the node remains.
    pub fn accept(&self, name: &str, node: Option<NodeId>) -> Result<Acceptance, AcceptError> {
        let name = &crate::storage::normalised(name);
        let users = self.users(name);
        if users.is_empty() {
            return self.accept_unowned(name, node);
        }
        let host = self.target(name, node, self.usual_host(&users))?;
        let mut changes = BTreeMap::new();
        // The copy on this node is no longer an old one, also for services that stay elsewhere.
        for (key, _) in self
            .namesakes(name)
            .filter(|(_, it)| it.data.old_copies.contains(&host.node.name))
        {
            let mut record = VolumeRecord::clone(&self.input.workloads.volumes[key]);
            if let Some(used) = record.current_mut() {
                used.data.old_copies.remove(&host.node.name);
            }
            changes.insert(key.clone(), record);
        }
        let mut accepted = String::new();
        for user in concerned(users, name, host)? {
            self.check_movable(&user, host)?;
            accepted = volumes::name_on(&user.owner.claim.key.volume, host.node).into_owned();
            changes.extend(self.records_on(host, &user));
        }
        Ok(self.acceptance(accepted, host, changes))
    }

    /// Accepts the data of removed services, for their next deployment.
    fn accept_unowned(&self, name: &str, node: Option<NodeId>) -> Result<Acceptance, AcceptError> {
        let uses = Vec::from_iter(self.uses().filter(|(key, _)| key.volume == name));
        let (_, first) = uses
            .first()
            .ok_or_else(|| AcceptError::Unknown(describe(name)))?;
        if uses.iter().any(|(_, it)| it.node_name != first.node_name) {
            return Err(AcceptError::Ambiguous(describe(name)));
        }
        let host = self.target(name, node, self.hosts.named(&first.node_name))?;
        let changes = uses.into_iter().map(|(key, former)| {
            let mut new = host.use_by(Slot::Number(former.slot), &Version::default());
            new.label.clone_from(&former.label);
            (key.clone(), chosen(new, Some(former)))
        });
        Ok(self.acceptance(name.to_owned(), host, changes.collect()))
    }

    fn target<'s>(
        &'s self,
        name: &str,
        node: Option<NodeId>,
        usual: Option<&'s Host<'a>>,
    ) -> Result<&'s Host<'a>, AcceptError> {
        match node.map_or(usual, |node| self.hosts.by_id.get(&node)) {
            Some(host) if host.is_up => Ok(host),
            Some(host) => Err(AcceptError::Down(host.node.name.clone())),
            None => Err(AcceptError::NoNode(describe(name))),
        }
    }

    fn acceptance(
        &self,
        name: String,
        host: &Host<'_>,
        changes: BTreeMap<VolumeKey, VolumeRecord>,
    ) -> Acceptance {
        let volumes = changes
            .into_iter()
            .map(|(key, record)| (key, Some(Arc::new(record))));
        Acceptance {
            command: WorkloadCommand::Plan {
                base: self.input.workloads.planned,
                plans: Vec::new(),
                volumes: volumes.collect(),
                transfers: Vec::new(),
            },
            node: host.node.id,
            node_name: host.node.name.clone(),
            name,
        }
    }

    fn users(&self, name: &str) -> Vec<User<'a>> {
        let recorded = self
            .uses()
            .filter(|(key, used)| key.volume == name || self.name(key, used) == name);
        let mut all = Vec::from_iter(recorded.filter_map(|(key, used)| {
            let owner = self.owner(key, used)?;
            Some(User {
                slot: claims::slot_of(owner.version, used),
                owner,
                used: Some(used),
                condition: Some(self.condition(key, used)),
            })
        }));
        for (workload, version) in self.services.values().copied() {
            for slot in numbers(version) {
                let owned = claims::of_spec(&self.hosts, version, version, Slot::Number(slot));
                let unrecorded = owned.into_iter().filter(|it| {
                    it.key.volume == name
                        && it.key.slot.is_none()
                        && !self.input.workloads.volumes.contains_key(&it.key)
                });
                all.extend(unrecorded.map(|claim| User {
                    owner: Owner {
                        workload,
                        version,
                        claim,
                    },
                    slot: Slot::Number(slot),
                    used: None,
                    condition: None,
                }));
            }
        }
        all
    }

    /// Returns the only node on which the volume needs a decision, or else its only node.
    fn usual_host(&self, users: &[User<'_>]) -> Option<&Host<'a>> {
        if users
            .iter()
            .any(|it| it.condition == Some(VolumeState::Uncertain))
        {
            return None;
        }
        let is_lost = |user: &User<'_>| user.condition >= Some(VolumeState::Orphaned);
        let any_lost = users.iter().any(is_lost);
        let uses = users
            .iter()
            .filter(|it| is_lost(it) == any_lost)
            .filter_map(|it| it.used);
        let names = BTreeSet::from_iter(uses.map(|it| &it.node_name));
        if names.len() > 1 {
            return None;
        }
        self.hosts.named(names.first()?)
    }

    /// Refuses to take a running task away from its current data: no copy could have its last writes.
    fn check_movable(&self, user: &User<'_>, host: &Host<'_>) -> Result<(), AcceptError> {
        let (Some(used), Some(VolumeState::Present)) = (user.used, user.condition) else {
            return Ok(());
        };
        let Owner {
            workload,
            version,
            claim,
        } = &user.owner;
        if claim.affinity(Some(used)) == claims::Affinity::Share {
            return Err(AcceptError::Shared(describe(&claim.key.volume)));
        }
        let mut tasks = self.input.workloads.tasks.values().filter(|task| {
            task.service == workload.id
                && task.plan.node == Some(used.node)
                && task.plan.slot == user.slot
        });
        let may_run =
            tasks.any(|task| !task.status.state.has_ended() && !task.plan.data.is_withheld);
        if may_run && claim.is_writable && !user.is_on(host) {
            return Err(AcceptError::InUse {
                service: version.spec.name.clone(),
                node: used.node_name.clone(),
            });
        }
        Ok(())
    }

    /// Returns a user's new record, and the one that stands for its `weft.reschedule=never`.
    fn records_on(&self, host: &Host<'_>, user: &User<'_>) -> Vec<(VolumeKey, VolumeRecord)> {
        let Owner { version, claim, .. } = &user.owner;
        let slot = user.slot;
        let all = claims::of_spec(&self.hosts, version, version, slot).into_iter();
        let stand_ins = all
            .map(|claim| claim.key)
            .filter(|key| !volumes::is_storage(key));
        let keys = stand_ins.chain([claim.key.clone()]);
        let records = keys.map(|key| {
            let former = if key == claim.key { user.used } else { None };
            (key, chosen(host.use_by(slot, version), former))
        });
        records.collect()
    }
}

/// Returns the record of a use that an operator has chosen.
fn chosen(mut new: VolumeUse, former: Option<&VolumeUse>) -> VolumeRecord {
    if let Some(former) = former {
        identity::inherit(former, &mut new);
        identity::forget(&mut new);
    }
    new.data.is_chosen = true;
    VolumeRecord {
        used: Some(new),
        reserved: None,
    }
}

/// Selects the users of one copy. Services on other nodes may have unrelated data of the same name.
fn concerned<'a>(
    users: Vec<User<'a>>,
    name: &str,
    host: &Host<'_>,
) -> Result<Vec<User<'a>>, AcceptError> {
    let (mut users, excluded): (Vec<_>, Vec<_>) = users
        .into_iter()
        .partition(|it| it.owner.version.violated(host.node, host.engine).is_none());
    if let ([], [first, ..]) = (&users[..], &excluded[..]) {
        return Err(AcceptError::Excluded {
            service: first.owner.version.spec.name.clone(),
            node: host.node.name.clone(),
        });
    }
    // The slot of a global service cannot leave its node.
    users.retain(|user| matches!(user.slot, Slot::Number(_)) || user.is_on(host));
    if users.is_empty() {
        return Err(AcceptError::Unknown(format!(
            "{} on node {}",
            describe(name),
            host.node.name
        )));
    }
    if users.iter().any(|it| it.is_on(host)) {
        // Slots on other nodes follow only if they use an old copy of this node's data, or have lost their replica's.
        let here = users
            .iter()
            .filter(|it| it.is_on(host))
            .filter_map(|it| it.used);
        let left = BTreeSet::from_iter(here.flat_map(|it| &it.data.old_copies));
        let is_lost_replica = |user: &User<'_>| {
            !user.owner.claim.is_exclusive && user.condition >= Some(VolumeState::Unreachable)
        };
        let follows = |user: &User<'_>| {
            user.used.is_none_or(|used| left.contains(&used.node_name)) || is_lost_replica(user)
        };
        users.retain(|it| it.is_on(host) || follows(it));
        return Ok(users);
    }
    if users.iter().any(|it| it.used.is_some() && !it.is_content()) {
        users.retain(|it| !it.is_content());
    }
    let nodes = BTreeSet::from_iter(users.iter().filter_map(|it| Some(&it.used?.node_name)));
    if nodes.len() > 1 {
        return Err(AcceptError::Ambiguous(describe(name)));
    }
    Ok(users)
}
