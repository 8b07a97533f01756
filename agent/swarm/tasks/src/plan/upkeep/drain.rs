//! Predicts the effect of a drain or a shutdown on the tasks and the data of a node.

use std::collections::BTreeSet;
use std::sync::Arc;

use weft_model::workload::{Cause, Found, Slot, Task, TransferKind, VolumeTransfer};
use weft_model::{Availability, NodeId};

use super::{Recovery, TransferError, TransferOrder, Upkeep};
use crate::options::Reschedule;
use crate::plan::Input;
use crate::plan::group::Member;
use crate::plan::slot::SlotTasks;
use crate::plan::workload::WorkloadPlanner;
use crate::spec::Condition;
use crate::volumes::{self, Place};

/// Nodes that a drain tries for one volume. Only they know their free space.
const TARGETS: usize = 4;

/// A slot that has a task on the node, or has not served since it left.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leaving {
    /// `SERVICE.SLOT`.
    pub name: String,
    /// Its outcome.
    pub fate: Fate,
    /// Whether its task on the node has not ended.
    pub is_present: bool,
    /// Whether a shutdown moves it too.
    pub is_stateless: bool,
    /// A warning about its data, such as its use of an old copy.
    pub warning: Option<String>,
}

/// A slot's outcome in a drain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It continues on another node.
    Moves,
    /// It gets no successor.
    Ends,
    /// It cannot run elsewhere, for this reason.
    Stops(String),
}

/// Data of a node that can only move together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalData {
    /// Volumes, or one path.
    pub names: Vec<String>,
    /// The slots that follow it.
    pub users: Vec<String>,
    /// Names of the nodes that can take it, the best first.
    pub targets: Result<Vec<String>, TransferError>,
    /// Whether the node may go without it, like the copy of a global service that continues elsewhere.
    pub is_dispensable: bool,
}

/// Returns the slots that a drain of a node concerns, before or after it has begun.
pub fn leaving(input: Input<'_>, node: NodeId) -> Vec<Leaving> {
    let mut nodes = input.nodes.clone();
    if let Some(row) = nodes.get_mut(&node) {
        Arc::make_mut(row).availability = Availability::Drain;
    }
    let Upkeep { mut round, slots } = Upkeep::new(Input {
        nodes: &nodes,
        ..input
    });
    let mut all = Vec::new();
    for (service, slots) in &slots {
        let workload = input.workloads.services.get(service);
        let Some((workload, version)) =
            workload.and_then(|it| Some((it, input.versions.current(it)?)))
        else {
            // The tasks of a removed service may still be stopping.
            let tasks = slots
                .iter()
                .flat_map(|slot| &slot.tasks)
                .filter(|task| is_on(task, node) && !round.hosts.is_gone(node));
            all.extend(tasks.map(|task| Leaving {
                name: input.workloads.name_of(task),
                fate: Fate::Ends,
                is_present: true,
                is_stateless: false,
                warning: None,
            }));
            continue;
        };
        let mut planner = WorkloadPlanner::new(&mut round, workload, version);
        let mut reasons = planner.unplaceable(slots, node);
        all.extend(
            slots
                .iter()
                .filter_map(|slot| planner.leaving(slot, node, reasons.remove(&slot.key))),
        );
    }
    all.sort_by(|one, other| one.name.cmp(&other.name));
    all
}

fn is_on(task: &Task, node: NodeId) -> bool {
    task.plan.node == Some(node) && !task.status.state.has_ended()
}

/// Whether a slot has come from a node, perhaps with failed attempts since.
fn has_come_from(slot: &SlotTasks<'_>, node: NodeId) -> bool {
    let mut attempts = slot.tasks.iter().filter(|task| {
        task.is_wanted() || task.plan.cause == Cause::Eviction || task.plan.restarts.streak > 0
    });
    attempts.any(|task| task.plan.home == Some(node) || task.plan.node == Some(node))
}

impl WorkloadPlanner<'_, '_> {
    /// `obstacle` tells why a head on the node would find no other.
    fn leaving(
        &self,
        slot: &SlotTasks<'_>,
        node: NodeId,
        obstacle: Option<String>,
    ) -> Option<Leaving> {
        let is_present =
            slot.tasks.iter().any(|task| is_on(task, node)) && !self.round.hosts.is_gone(node);
        let recovery = Recovery::of(slot, self.now_ms(), 0);
        let head = slot.head().map(|head| &slot.tasks[head]);
        if !is_present
            && (head.is_none() || recovery == Recovery::Settled || !has_come_from(slot, node))
        {
            return None;
        }
        let is_here = head.is_some_and(|task| task.plan.node == Some(node));
        let is_last = is_here && self.policy().condition == Some(Condition::None);
        let is_tied = self.is_held(slot.key)
            && matches!(self.locate(slot.key), Ok(Some(home)) if home.node == node);
        let fate = match recovery {
            _ if head.is_none() || is_last || matches!(slot.key, Slot::Node(_)) => Fate::Ends,
            _ if is_tied => Fate::Stops(self.hold_reason(&self.owned(slot.key))),
            Recovery::Stuck(reason) => Fate::Stops(reason),
            _ => obstacle.map_or(Fate::Moves, Fate::Stops),
        };
        Some(Leaving {
            name: format!("{}.{}", self.version.spec.name, slot.key),
            fate,
            is_present,
            is_stateless: self.is_stateless(slot.key),
            warning: head
                .map(|task| task.plan.data.notice.clone())
                .filter(|notice| !notice.is_empty()),
        })
    }
}

impl Upkeep<'_> {
    /// Returns the data that the cluster would lose with a node.
    pub fn local_data(&mut self, node: NodeId) -> Vec<LocalData> {
        let members = self.round.members(node);
        let mut names = self.sole_copies(node, &members);
        let mut all = Vec::new();
        while let Some(name) = names.pop_first() {
            let users_of = |name: &String| -> Vec<&Member<'_>> {
                members
                    .iter()
                    .filter(|member| member.places.contains_key(name))
                    .collect()
            };
            let mut data = self.plan_move(name.clone(), &users_of(&name), node);
            data.is_dispensable = data
                .names
                .iter()
                .all(|name| self.is_dispensable(name, &users_of(name), node));
            names.retain(|name| !data.names.contains(name));
            all.push(data);
        }
        all
    }

    /// Returns the group of volumes that must move with this one, and the nodes that can take them.
    fn plan_move(&mut self, volume: String, users: &[&Member<'_>], node: NodeId) -> LocalData {
        let order = TransferOrder {
            kind: TransferKind::Move,
            volume,
            from: Some(node),
            ..TransferOrder::default()
        };
        let is_global = |member: &&Member<'_>| matches!(member.slot, Slot::Node(_));
        let draft = match users.first() {
            Some(first) if users.iter().all(is_global) && !volumes::is_path(&order.volume) => {
                Err(TransferError::Global(first.version.spec.name.clone()))
            }
            _ => self.draft(&order),
        };
        match draft {
            Ok(transfer) => LocalData {
                names: transfer.volumes.keys().cloned().collect(),
                users: self.users(&transfer).into_keys().collect(),
                targets: self.targets(transfer),
                is_dispensable: false,
            },
            Err(error) => LocalData {
                names: vec![order.volume],
                users: Vec::new(),
                targets: Err(error),
                is_dispensable: false,
            },
        }
    }

    /// Returns the names of the local data that any service has used on a node, whatever its mode, and also after its
    /// removal.
    fn sole_copies(&self, node: NodeId, members: &[Member<'_>]) -> BTreeSet<String> {
        let round = &self.round;
        let Some(host) = round.hosts.by_id.get(&node) else {
            return BTreeSet::new();
        };
        let recorded = round.records.uses().filter(|(key, used)| {
            used.node == node
                && volumes::is_storage(key)
                && used.data.identity.is_none_or(Found::is_local)
                && !round.is_shared(&key.volume, node)
                && volumes::is_examined(key)
                && !host.lacks(&key.volume)
        });
        let mut names: BTreeSet<String> = recorded
            .map(|(key, _)| round.hosts.name_on(&key.volume, node))
            .collect();
        // Nodes do not examine a name that contains the ID of its service.
        for member in members {
            let places = round.local_places(member, node);
            let is_own =
                |place: &Place| place.is_writable || matches!(member.slot, Slot::Number(_));
            names.extend(
                places
                    .filter(|(_, place)| is_own(place))
                    .map(|(name, _)| name.clone()),
            );
        }
        names
    }

    /// Whether a drain may leave data behind: its services continue without it, or it is empty and unused.
    fn is_dispensable(&self, name: &str, users: &[&Member<'_>], node: NodeId) -> bool {
        if users.is_empty() {
            return self
                .round
                .hosts
                .by_id
                .get(&node)
                .is_some_and(|host| host.has_empty(name));
        }
        users.iter().all(|member| {
            let mut slots = self.slots.get(&member.workload.id).into_iter().flatten();
            let continues = matches!(member.slot, Slot::Node(_))
                && slots.any(|slot| slot.key != member.slot && slot.is_serving());
            continues || member.version.options.reschedule == Reschedule::Always
        })
    }

    fn targets(&mut self, mut transfer: VolumeTransfer) -> Result<Vec<String>, TransferError> {
        self.round.check_stoppable(&transfer)?;
        let is_under_way = |node| {
            self.round
                .transfers
                .iter()
                .any(|it| it.moves_to(node) && it.volumes == transfer.volumes)
        };
        let mut hosts = Vec::from_iter(self.round.hosts.by_id.values().filter(|host| {
            host.is_up
                && host.node.availability == Availability::Active
                && Some(host.node.id) != transfer.source
        }));
        let slots = transfer
            .services()
            .into_iter()
            .filter_map(|id| self.slots.get(&id))
            .flatten();
        let replicas = Vec::from_iter(slots.filter_map(|slot| slot.current()?.plan.node));
        hosts.sort_by_cached_key(|host| {
            (
                !is_under_way(host.node.id),
                // That node refuses unless its volume is empty, or an old copy of this one.
                transfer.volumes.keys().any(|name| host.has(name)),
                replicas
                    .iter()
                    .filter(|node| **node == host.node.id)
                    .count(),
                host.usage.tasks,
                &host.node.name,
            )
        });
        let mut names = Vec::new();
        let mut refusal = TransferError::NoOtherNode;
        for node in Vec::from_iter(hosts.iter().map(|host| host.node.id)) {
            transfer.target = Some(node);
            match self.round.check_move(&transfer) {
                Ok(()) => names.push(self.round.hosts.name_of(node)),
                Err(error) => refusal = error,
            }
            if names.len() == TARGETS {
                break;
            }
        }
        if names.is_empty() {
            Err(refusal)
        } else {
            Ok(names)
        }
    }
}
