//! Runs this node's tasks.
//!
//! Level-triggered: a [`runner`] for each task compares it with its container, so a restarted agent adopts what runs.
//! Nothing is stopped without a current assignment from a manager.

mod bridge;
mod departure;
mod docker;
mod endpoints;
mod engine;
mod files;
mod image;
mod link;
mod listening;
mod mounts;
mod ports;
mod probe;
mod runner;
mod sightings;
mod survey;
mod sweep;
mod transfers;
mod volumes;
mod writers;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex};

use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use weft_base::mutex::lock;
use weft_model::TaskId;
use weft_model::workload::{EngineInfo, Sighting};

use self::docker::Docker;
use self::runner::{Statuses, TaskRunner};
use crate::feed::{Assigned, Assignment};
use crate::shared::Shared;

pub(crate) use self::transfers::{ImportReceipt, VolumeWorker};

struct Executor {
    shared: Arc<Shared>,
    docker: Arc<Docker>,
    /// `None` until it is known. A node without a cluster has an empty one.
    assignment: watch::Sender<Option<Arc<Assignment>>>,
    /// This host's Docker; `None` until it is known.
    engine: watch::Sender<Option<EngineInfo>>,
    /// Counts the starts and ends of containers, which show that Docker works.
    container_changes: AtomicUsize,
    statuses: Statuses,
    /// Of the volumes and paths that the assignment names.
    sightings: watch::Sender<BTreeMap<String, Sighting>>,
    /// `None` before the first sweep.
    forgotten: watch::Sender<Option<sweep::Forgotten>>,
    /// Of the tasks that have not ended.
    runners: Mutex<BTreeMap<TaskId, watch::Sender<Assigned>>>,
    /// Notified when containers may be left over.
    sweep_due: Notify,
}

/// Never returns.
pub(crate) async fn run(shared: Arc<Shared>, volumes: Arc<VolumeWorker>) {
    let assignment = watch::Sender::default();
    let executor = Executor {
        docker: Arc::new(Docker::new(shared.clone(), assignment.subscribe())),
        shared,
        assignment,
        engine: watch::Sender::default(),
        container_changes: AtomicUsize::new(0),
        statuses: Statuses::default(),
        sightings: watch::Sender::default(),
        forgotten: watch::Sender::default(),
        runners: Mutex::default(),
        sweep_due: Notify::new(),
    };
    tokio::join!(
        executor.receive(),
        executor.dispatch(),
        executor.report(),
        executor.report_ports(),
        executor.follow_engine(),
        executor.probe_engine(),
        executor.follow_departure(),
        executor.survey(),
        volumes.follow(executor.assignment.subscribe()),
        executor.sweep()
    );
}

impl Executor {
    fn assignment(&self) -> Option<Arc<Assignment>> {
        self.assignment.borrow().clone()
    }

    /// Keeps a runner for each task that has not ended.
    async fn dispatch(&self) {
        let (mut changes, mut running) = (self.assignment.subscribe(), JoinSet::new());
        let mut former: Option<Arc<Assignment>> = None;
        changes.mark_changed();
        while changes.changed().await.is_ok() {
            let Some(assignment) = self.assignment() else {
                continue;
            };
            let tasks = &assignment.tasks;
            let is_open = |id: &TaskId| {
                tasks
                    .get(id)
                    .is_some_and(|it| !it.task.status.state.has_ended())
            };
            let mut runners = lock(&self.runners);
            // Dropping its sender ends a runner.
            runners.retain(|id, _| is_open(id));
            self.statuses
                .send_modify(|all| all.retain(|id, _| is_open(id)));
            for (id, assigned) in tasks.iter().filter(|(id, _)| is_open(id)) {
                let assigned = if self.shared.is_leaving() {
                    departure::unwanted(assigned.clone())
                } else {
                    assigned.clone()
                };
                let runner = runners.entry(*id).or_insert_with(|| {
                    let (sender, receiver) = watch::channel(assigned.clone());
                    let runner =
                        TaskRunner::new(self.docker.clone(), receiver, self.statuses.clone());
                    running.spawn(weft_base::task::essential("task", runner.run()));
                    sender
                });
                // The runner always gets the new row, but wakes only for another desired state.
                runner.send_if_modified(|known| {
                    let is_changed = known.task.plan.desired != assigned.task.plan.desired;
                    *known = assigned;
                    is_changed
                });
            }
            while running.try_join_next().is_some() {}
            // Tasks may also have been forgotten before the first assignment, while the agent was away.
            let may_have_leftovers =
                former.is_none_or(|former| former.tasks.keys().any(|id| !tasks.contains_key(id)));
            former = Some(assignment.clone());
            if may_have_leftovers {
                self.docker.forget_unassigned(&assignment);
                self.sweep_due.notify_one();
                self.shared.transfers.cleanup_due.notify_one();
            }
        }
    }

    /// Makes the runner of a task look at its container. Returns whether there is one.
    fn wake(&self, id: TaskId) -> bool {
        lock(&self.runners)
            .get(&id)
            .inspect(|runner| runner.send_modify(|_| {}))
            .is_some()
    }

    fn wake_all(&self) {
        lock(&self.runners)
            .values()
            .for_each(|runner| runner.send_modify(|_| {}));
    }
}
