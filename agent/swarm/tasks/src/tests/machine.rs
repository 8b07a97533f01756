//! A host with volumes and containers, which the cluster knows only from its reports.

use std::collections::BTreeMap;
use std::sync::Arc;

use fastrand::Rng;
use weft_model::workload::*;
use weft_model::{NodeId, TaskId};

use super::disk::Disk;
use super::world::World;
use crate::plan::{Watched, watched};
use crate::volumes;
use crate::writers::{Origin, Storage, contested};

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Phase {
    Created,
    Running,
    Exited,
}

pub(super) struct Container {
    pub(super) phase: Phase,
    pub(super) service: String,
    pub(super) volume: String,
    node: NodeId,
}

#[derive(Default)]
pub(super) struct Machine {
    /// `None` while it is in no cluster.
    pub(super) node: Option<NodeId>,
    pub(super) is_off: bool,
    pub(super) is_cut_off: bool,
    pub(super) disk: Disk,
    watched: Watched,
    /// Those of the last assignment.
    pub(super) transfers: Vec<Arc<VolumeTransfer>>,
    pub(super) containers: BTreeMap<TaskId, Container>,
    /// Whether it starts tasks without looking for other writers.
    pub(super) is_careless: bool,
    /// The last assignment: each task with its service and its volume.
    assigned: BTreeMap<TaskId, (Arc<Task>, String, String)>,
}

impl Machine {
    pub(super) fn power_off(&mut self) {
        self.is_off = true;
        self.assigned.clear();
        self.transfers.clear();
        let running = self
            .containers
            .values_mut()
            .filter(|it| it.phase == Phase::Running);
        running.for_each(|container| container.phase = Phase::Exited);
    }

    pub(super) fn leave(&mut self) {
        self.node = None;
        self.assigned.clear();
        self.transfers.clear();
    }

    /// Does some of its work. Returns the containers that it has started.
    pub(super) fn step(&mut self, world: &mut World, random: &mut Rng) -> Vec<TaskId> {
        if self.is_off {
            return Vec::new();
        }
        let node = self.node.filter(|_| !self.is_cut_off);
        if let Some(node) = node {
            let own = world.tasks(|task| task.plan.node == Some(node)).into_iter();
            let assigned = own.map(|task| {
                let spec = &world.versions.of_task(&task).unwrap().spec;
                let volume = volumes::places(spec, task.plan.slot, None).remove(0).name;
                (task.id, (task, spec.name.clone(), volume))
            });
            self.assigned = assigned.collect();
            self.transfers = world
                .all()
                .transfers
                .values()
                .filter(|it| it.occupies(node))
                .cloned()
                .collect();
            self.watched = watched(world.all(), &world.state.view().nodes[&node]);
        }
        let mut started = Vec::new();
        for id in Vec::from_iter(self.assigned.keys().copied()) {
            if random.bool() && self.run(id, random) {
                started.push(id);
            }
        }
        self.sweep(world, random);
        if let Some(node) = node.filter(|_| random.bool()) {
            self.report(world, node);
        }
        started
    }

    /// Takes a container one phase further. Returns whether it has started.
    fn run(&mut self, id: TaskId, random: &mut Rng) -> bool {
        let (task, service, volume) = self.assigned[&id].clone();
        let is_wanted = task.is_wanted() && !task.status.state.has_ended();
        let phase = match self.containers.get(&id).map(|it| it.phase) {
            None if is_wanted && !task.status.has_started => Phase::Created,
            Some(Phase::Created) if !is_wanted => {
                self.containers.remove(&id);
                return false;
            }
            Some(Phase::Created)
                if task.plan.desired == Desired::Running && self.may_start(&task, &volume) =>
            {
                Phase::Running
            }
            // Databases stop slowly.
            Some(Phase::Running) if !is_wanted && random.u8(..4) == 0 => Phase::Exited,
            _ => return false,
        };
        self.disk.copies.entry(volume.clone()).or_default();
        let node = task.plan.node.unwrap();
        self.containers.insert(
            id,
            Container {
                phase,
                service,
                volume,
                node,
            },
        );
        phase == Phase::Running
    }

    fn may_start(&self, task: &Task, volume: &str) -> bool {
        let mut expected = task.plan.data.expected.iter();
        if !expected.all(|(name, identity)| self.disk.find(name).is(*identity)) {
            return false;
        }
        let storage = |name: &str| {
            [Storage {
                volume: Some(name.to_owned()),
                path: "".into(),
                is_writable: true,
                is_remote: false,
            }]
        };
        let mut others = self
            .containers
            .iter()
            .filter(|(id, it)| **id != task.id && it.phase != Phase::Exited);
        self.is_careless
            || others.all(|(id, other)| {
                let row = self.assigned.get(id);
                let origin = row.map_or(Origin::Forgotten, |(row, ..)| Origin::Known(row));
                contested(task, &storage(volume), origin, &storage(&other.volume)).is_none()
            })
    }

    /// Ends forgotten containers, except those whose service a restore has lost.
    fn sweep(&mut self, world: &World, random: &mut Rng) {
        self.containers.retain(|id, container| {
            let is_known = world
                .all()
                .all_current()
                .any(|it| it.service.name == container.service);
            let is_stray =
                container.phase == Phase::Running && Some(container.node) == self.node && !is_known;
            self.assigned.contains_key(id) || is_stray || self.is_cut_off || random.u8(..8) > 0
        });
    }

    /// Reports its tasks, and then its volumes.
    pub(super) fn report(&self, world: &mut World, node: NodeId) {
        let statuses = self.assigned.iter().filter_map(|(id, (task, ..))| {
            let phase = self.containers.get(id).map(|it| it.phase);
            let state = match phase {
                Some(Phase::Created) => TaskState::Ready,
                Some(Phase::Running) => TaskState::Running,
                _ if !task.is_wanted() => TaskState::Shutdown,
                None if !task.status.has_started => return None,
                _ => TaskState::Failed,
            };
            let status = TaskStatus {
                state,
                has_started: task.status.has_started
                    || phase.is_some_and(|it| it != Phase::Created),
                ..TaskStatus::default()
            };
            status.follows(&task.status).then_some((*id, status))
        });
        let statuses: Vec<_> = statuses.collect();
        if !statuses.is_empty() {
            world
                .submit(WorkloadCommand::Report(node, statuses))
                .unwrap();
        }
        let mut now = self.disk.describe(&self.watched);
        let forgotten = self
            .containers
            .iter()
            .filter(|(id, it)| it.phase == Phase::Running && !self.assigned.contains_key(id));
        now.forgotten = forgotten.map(|(_, it)| it.service.clone()).collect();
        if world
            .all()
            .engines
            .get(&node)
            .is_none_or(|known| **known != now)
        {
            world
                .submit(WorkloadCommand::SetEngine(node, Box::new(now)))
                .unwrap();
        }
    }
}
