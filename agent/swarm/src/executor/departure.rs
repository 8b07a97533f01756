//! Stops this node's tasks before it leaves the cluster, which takes their networks away, and before its host
//! shuts down.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use weft_model::workload::Desired;

use super::Executor;
use crate::backend::Departure;
use crate::feed::{self, Assigned, Question};

/// Time for drains and stop delays, beyond the longest grace period.
const MARGIN: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_millis(100);
/// Time for tasks to move before a shutdown. Providers cut the power after some minutes, and databases stop later.
const EVACUATION: Duration = Duration::from_secs(45);
const EVACUATION_POLL: Duration = Duration::from_millis(250);

/// Returns a task as it is on a node that leaves.
pub(super) fn unwanted(mut assigned: Assigned) -> Assigned {
    let plan = &mut Arc::make_mut(&mut assigned.task).plan;
    plan.desired = plan.desired.max(Desired::Shutdown);
    assigned
}

impl Executor {
    pub(super) async fn follow_departure(&self) {
        let departure = self.shared.backend.departure();
        let mut changes = departure.subscribe();
        while changes.changed().await.is_ok() {
            // The report and the runners depend on it.
            self.engine.send_modify(|_| {});
            self.assignment.send_modify(|_| {});
            let now = *changes.borrow_and_update();
            if now == Departure::Evacuating {
                self.evacuate().await;
                self.advance_departure(now, Departure::Stopping);
            }
            if now != Departure::Stopping {
                continue;
            }
            let overdue = async {
                // A database may need all the time that systemd allows.
                let grace = weft_docker::longest_grace(&self.shared.config).await;
                let grace = grace.unwrap_or(Duration::MAX);
                sleep(grace.saturating_add(MARGIN)).await;
            };
            let stopped = async {
                while self.can_stop_tasks() {
                    sleep(POLL).await;
                }
            };
            tokio::select! {
                () = overdue => {}
                () = stopped => {}
            }
            self.advance_departure(now, Departure::Stopped);
        }
    }

    /// Does nothing if the daemon has given the departure up.
    fn advance_departure(&self, from: Departure, to: Departure) {
        self.shared.backend.departure().send_if_modified(|now| {
            let is_awaited = *now == from;
            if is_awaited {
                *now = to;
            }
            is_awaited
        });
    }

    /// Waits until the stateless tasks serve elsewhere. They may need this node's databases, images and vote to start.
    async fn evacuate(&self) {
        if !self.can_stop_tasks() {
            return;
        }
        info!("the host is shutting down; moving its stateless tasks");
        let moved = async {
            // Even if nothing moves, the planner must know that this is no failure.
            while !self.is_shutdown_known() && self.can_stop_tasks() {
                sleep(POLL).await;
            }
            while feed::ask(&self.shared, &Question::IsEvacuated).await != Ok(true) {
                sleep(EVACUATION_POLL).await;
            }
        };
        if timeout(EVACUATION, moved).await.is_err() {
            warn!(limit = ?EVACUATION, "not all tasks have moved in time; stopping the others");
        }
    }

    fn is_shutdown_known(&self) -> bool {
        let assignment = self.assignment().unwrap_or_default();
        assignment
            .engine
            .as_ref()
            .is_some_and(|it| it.is_shutting_down)
    }

    /// Whether a task has not ended, and Docker can end it.
    fn can_stop_tasks(&self) -> bool {
        let (assignment, statuses) = (
            self.assignment().unwrap_or_default(),
            self.statuses.borrow(),
        );
        let is_open = |it: &Assigned| {
            let local = statuses.get(&it.task.id);
            !local.unwrap_or(&it.task.status).state.has_ended()
        };
        let report = self.shared.backend.docker_report();
        let works = report.borrow().revision.is_some() && !self.shared.is_engine_hung();
        works && assignment.tasks.values().any(is_open)
    }
}
