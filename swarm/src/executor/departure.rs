//! Stops this node's tasks before it leaves the cluster, which takes their networks away.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use weft_model::workload::Desired;

use super::Executor;
use crate::backend::Departure;
use crate::feed::Assigned;

/// Time for drains and stop delays, beyond the longest grace period.
const MARGIN: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_millis(100);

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
            if *changes.borrow_and_update() != Departure::Stopping {
                continue;
            }
            let overdue = async {
                let grace = weft_docker::longest_grace(&self.shared.config).await;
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
            departure.send_if_modified(|now| {
                let is_awaited = *now == Departure::Stopping;
                if is_awaited {
                    *now = Departure::Stopped;
                }
                is_awaited
            });
        }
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
