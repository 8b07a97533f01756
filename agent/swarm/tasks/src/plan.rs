//! The planner: compares workloads with their tasks, and returns the next changes.
//!
//! It keeps nothing between calls. Its progress is in the rows, so a new leader continues.
//!
//! # A task
//! A task is one container, and runs once. The planner writes its desired state, and its node the observed one.
//!
//! ```text
//!  desired                                  observed
//!
//!  Ready                                    Pending
//!    |                                        |  its node has received it
//!    |  it is placed, its restart delay     Preparing ---no container can be created---> Rejected
//!    |  is over, and no earlier task          |  the container exists
//!    |  is in its way                       Ready
//!    v                                        |  desired is Running, and the container has started
//!  Running                                  Starting
//!    |  it has ended, is replaced, or         |  its health check, if any, passes; it gets requests
//!    v  its node is lost                    Running
//!  Shutdown                                   |
//!    |  its slot or its workload              +---the program exits with status 0------> Complete
//!    v  is removed                            +---desired is Shutdown or Remove--------> Shutdown
//!  Remove                                     +---its host stops it--------------------> Shutdown
//!                                             +---any other end------------------------> Failed
//! ```
//!
//! Both states only advance, and may skip steps: a task can fail before it runs. The one exception is a restore, which
//! returns desired `Running` to `Ready` for tasks that have not started. A task's row stays as history after its end,
//! unless the task is removed or was never placed.
//!
//! # A slot
//! A slot is the place that successive tasks take: a replica's number, or a node of a global service. Its state is not
//! stored, but follows from its tasks that shall run. The newest is the *head*, and a second one the *predecessor*.
//! The [cause](weft_model::workload::Cause) of each new task is in brackets.
//!
//! ```text
//!           empty <--- from any state: the slot is surplus, or a global service must leave its node
//!             |
//!             |  the mode needs the slot [Vacancy]
//!             v
//!  +-------> head ---it is outdated [Update], or must leave its node [Eviction]---> head and predecessor
//!  |         |  ^                                                                            |
//!  |         |  +---the new head is ready (start-first: it runs), or the old one has ended---+
//!  |         |
//!  |         |  the head has ended, or its node is lost
//!  |         v
//!  +--yes-- does the restart policy permit another task? [Restart]
//!  |         |  no
//!  |         v
//!  +----- finished, until its last task is outdated [Update]
//! ```
//!
//! - A head that must be replaced and does not serve is stopped at once, so it never becomes a predecessor.
//! - A predecessor serves on while new heads fail. It becomes the head again if the restart policy permits no more.
//! - A head that its host has ended uses no attempt. During an update, its successor belongs to the update.
//! - A drain also stops the predecessor if the head fits no node, keeps failing, or takes five minutes.
//! - A slot that has local data or `weft.reschedule=never` keeps its head while the node is lost.
//!
//! # An update
//! An update replaces the outdated tasks of a workload, as many at a time as its parallelism permits.
//!
//! ```text
//!           none <--- from any state: a client stores a new definition
//!             |
//!             |  a slot is outdated
//!             v
//!  +-----> Running ---no slot is outdated or starting, and the monitoring time is over---> Completed
//!  |          |
//!  |          |  more new tasks have ended early than the failure ratio permits; the failure action is
//!  |          +---continue---> Running
//!  |          +---pause------> Paused <--------------------+
//!  |          +---rollback---> Failed ---it is refused-----+
//!  |                              |
//!  +---the previous definition----+
//!      is current again
//! ```
//!
//! A rollback is an update with `is_rollback` and its own settings. It pauses instead of rolling back in turn. A client
//! can begin one in any state. `Completed` counts as none when a slot is outdated again.

mod blame;
mod claims;
mod companions;
mod group;
mod guard;
mod home;
mod hosts;
mod identity;
pub mod inventory;
mod notices;
mod parallelism;
mod placement;
mod records;
mod remedy;
mod restart;
mod rolling;
mod scale;
mod slot;
mod transfer_error;
mod transfers;
pub mod upkeep;
mod workload;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use weft_model::workload::{
    Task, UpdatePhase, VolumeTransfer, WorkloadCommand, WorkloadPlan, Workloads,
};
use weft_model::{Node, NodeId, ServiceId, TaskId, limits};

use self::hosts::Hosts;
use self::records::Records;
use self::workload::WorkloadPlanner;
use crate::summary::by_service;
use crate::version::Versions;

pub use self::identity::{Watched, watched};

/// Time for which a node or its Docker must be down before its tasks move. A restart or an upgrade takes less.
pub const LOST_AFTER: Duration = Duration::from_secs(15);
/// Changes after which a plan ends, so that it fits into one command. The next plan continues.
const BATCH: usize = 256;

/// Everything that the planner reads.
#[derive(Clone, Copy)]
pub struct Input<'a> {
    /// Workloads and tasks.
    pub workloads: &'a Workloads,
    /// Their decoded definitions.
    pub versions: &'a Versions,
    /// All nodes.
    pub nodes: &'a BTreeMap<NodeId, Arc<Node>>,
    /// For how long the nodes that are not [up](Workloads::is_up) have been so.
    pub down: &'a BTreeMap<NodeId, Duration>,
    /// Whether a task has opened any of the ports that its node watches. Never, until all nodes can store that.
    pub listens: &'a dyn Fn(&Task) -> bool,
    /// Milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// Source of the IDs of new tasks.
    pub seed: u64,
}

/// The planner's result.
#[derive(Debug, Default)]
pub struct Decisions {
    /// Commands to propose, before the next plan.
    pub commands: Vec<WorkloadCommand>,
    /// Time after which the same rows need another plan.
    pub again_in: Option<Duration>,
}

/// State of one call of [`plan`].
struct Round<'a> {
    input: Input<'a>,
    hosts: Hosts<'a>,
    records: Records<'a>,
    /// The open transfers of volumes, with this round's changes.
    transfers: Vec<VolumeTransfer>,
    random: fastrand::Rng,
    changes: usize,
    tasks: usize,
    again_in: Option<Duration>,
}

/// Whether a node has been down for [`LOST_AFTER`], according to [`Input::down`].
pub(crate) fn is_lost(down: &BTreeMap<NodeId, Duration>, node: NodeId) -> bool {
    down.get(&node).is_some_and(|time| *time >= LOST_AFTER)
}

/// Returns the next changes.
pub fn plan(input: Input<'_>) -> Decisions {
    let workloads = input.workloads;
    let mut tasks = by_service(workloads);
    let mut round = Round::new(input, &tasks);
    // Too many changed records fill this plan alone, so no decision precedes a record on which it rests.
    let is_behind = !round.has_room();
    let transfers = round.advance_transfers();
    let (mut plans, mut commands) = (Vec::new(), Vec::new());
    // A random start keeps one busy workload from filling every batch.
    let mut services: Vec<_> = workloads.services.values().collect();
    services.rotate_left(round.random.usize(..=workloads.services.len()));
    for workload in services {
        let tasks = tasks.remove(&workload.id).unwrap_or_default();
        let phase = workload.update.as_ref().map(|update| update.phase);
        if phase == Some(UpdatePhase::Failed) {
            commands.push(WorkloadCommand::Rollback {
                id: workload.id,
                base: workload.stamp.version,
            });
        } else if round.has_room()
            && let Some(version) = input.versions.current(workload)
        {
            plans.extend(WorkloadPlanner::new(&mut round, workload, version).run(&tasks));
        }
    }
    // The remaining tasks belong to removed workloads.
    for (id, tasks) in tasks {
        let over = tasks.iter().filter(|task| round.hosts.is_over(task));
        let removals: Vec<TaskId> = over.map(|task| task.id).take(BATCH).collect();
        if !removals.is_empty() && round.has_room() {
            round.changes += removals.len();
            plans.push(WorkloadPlan {
                id,
                base: None,
                update: None,
                tasks: Vec::new(),
                removals,
            });
        }
    }
    let mut volumes = round.records.changes(input);
    if is_behind {
        volumes.truncate(BATCH);
    }
    if !plans.is_empty() || !volumes.is_empty() || !transfers.is_empty() {
        commands.insert(
            0,
            WorkloadCommand::Plan {
                base: workloads.planned,
                plans,
                volumes,
                transfers,
            },
        );
    }
    Decisions {
        commands,
        again_in: round.again_in,
    }
}

impl<'a> Round<'a> {
    fn new(input: Input<'a>, tasks: &BTreeMap<ServiceId, Vec<&'a Task>>) -> Self {
        let hosts = Hosts::new(input, tasks.values().flatten().copied());
        let records = Records::new(input, &hosts, tasks);
        let waits = input.down.values().filter(|time| **time < LOST_AFTER);
        let waits = waits.map(|time| LOST_AFTER - *time);
        let open = input
            .workloads
            .transfers
            .values()
            .filter(|it| !it.phase.has_ended());
        Self {
            input,
            transfers: open.map(|it| VolumeTransfer::clone(it)).collect(),
            random: fastrand::Rng::with_seed(input.seed),
            changes: records.changes(input).len(),
            tasks: input.workloads.tasks.len(),
            again_in: waits.min(),
            hosts,
            records,
        }
    }

    fn has_room(&self) -> bool {
        self.changes < BATCH
    }

    /// Whether the cluster has so many tasks that slots keep no history.
    fn is_crowded(&self) -> bool {
        self.tasks >= limits::TASKS
    }

    /// Whether a period is over. Otherwise its end needs another plan.
    fn has_passed(&mut self, since_ms: u64, length_ms: u64) -> bool {
        let left = length_ms.saturating_sub(self.input.now_ms.saturating_sub(since_ms));
        if left > 0 {
            self.again_in = self
                .again_in
                .into_iter()
                .chain([Duration::from_millis(left)])
                .min();
        }
        left == 0
    }
}

/// Converts a duration of a spec.
fn millis(nanoseconds: u64) -> u64 {
    nanoseconds / 1_000_000
}
