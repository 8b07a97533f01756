//! Receives this node's assignment, and reports its tasks and its Docker.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::debug;
use weft_base::backoff::Backoff;
use weft_model::topic::Topic;
use weft_model::workload::{Desired, EngineInfo, TaskState, TaskStatus, WorkloadCommand};
use weft_model::{NodeId, TaskId};

use super::Executor;
use crate::backend::Departure;
use crate::feed::{self, Assignment};

const RETRY: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
/// Delay of states that the planner does not wait for. Most are superseded meanwhile, which saves a flush.
const LAZY: Duration = Duration::from_millis(700);
/// Statuses per command, unless they have many ports or mounts.
const BATCH: usize = 128;

impl Executor {
    /// Follows a manager for as long as this node has Docker or tasks.
    pub(super) async fn receive(&self) {
        let (backend, mut failures) = (&self.shared.backend, 0);
        let mut changed = self.shared.changed.subscribe();
        loop {
            let node = backend.local_node();
            // A recovery interrupts the membership, but keeps the view.
            let has_no_view = self
                .shared
                .plugin()
                .with_view(|view| view.cluster.is_none());
            if node.is_none() && has_no_view && backend.has_state() {
                self.assignment.send_if_modified(clear);
            }
            let node = match node {
                Some(node) if self.cluster_runs_tasks() => node,
                _ => {
                    // The membership changes a moment after the view.
                    let _ = tokio::time::timeout(RETRY.longest, changed.changed()).await;
                    sleep(RETRY.first).await;
                    continue;
                }
            };
            for manager in feed::managers(&self.shared) {
                if self.follow(node, manager).await {
                    failures = 0;
                    break;
                }
            }
            let _ = self
                .engine
                .subscribe()
                .wait_for(|engine| !self.is_idle(engine.as_ref()))
                .await;
            sleep(RETRY.nth(failures)).await;
            failures += 1;
        }
    }

    /// Whether this node has a view on which it may act.
    fn cluster_runs_tasks(&self) -> bool {
        self.shared
            .plugin()
            .with_view(|view| view.cluster.is_some() && !view.awaits_upgrade())
    }

    /// Whether the cluster knows that this node takes no tasks, and has none for it.
    fn is_idle(&self, engine: Option<&EngineInfo>) -> bool {
        let is_absent = engine.is_none_or(|engine| !engine.is_up) && !self.shared.is_engine_hung();
        is_absent && self.assignment().is_some_and(|it| is_dormant(&it))
    }

    /// Returns whether the manager has sent anything.
    async fn follow(&self, node: NodeId, manager: NodeId) -> bool {
        if self.is_idle(self.engine.borrow().as_ref()) {
            return true;
        }
        let opened = if manager == node {
            Ok(feed::assignments(self.shared.clone(), node))
        } else {
            self.shared
                .backend
                .open(manager, Topic::Assignments, Vec::new())
                .await
        };
        let Ok(mut frames) = opened else { return false };
        let mut has_heard = false;
        while let Some(Ok(assignment)) = frames.next().await.map(|frame| feed::decode(&frame?)) {
            has_heard = true;
            self.assignment.send_replace(Some(Arc::new(assignment)));
            if self.is_idle(self.engine.borrow().as_ref()) {
                break;
            }
        }
        has_heard
    }

    /// Proposes whatever differs from the assignment.
    pub(super) async fn report(&self) {
        let (mut assignment, mut statuses, mut engine) = (
            self.assignment.subscribe(),
            self.statuses.subscribe(),
            self.engine.subscribe(),
        );
        let (mut sightings, mut forgotten) =
            (self.sightings.subscribe(), self.forgotten.subscribe());
        let mut due: Option<Instant> = None;
        loop {
            assignment.mark_unchanged();
            match self.news() {
                Some((command, is_urgent))
                    if is_urgent || due.is_some_and(|due| due <= Instant::now()) =>
                {
                    if let Err(error) = self.shared.backend.submit(command).await {
                        debug!(%error, "cannot report tasks yet");
                    }
                    let _ = tokio::time::timeout(RETRY.longest, assignment.changed()).await;
                    due = None;
                    continue;
                }
                Some(_) => _ = due.get_or_insert_with(|| Instant::now() + LAZY),
                None => due = None,
            }
            tokio::select! {
                _ = assignment.changed() => {}
                _ = statuses.changed() => {}
                _ = engine.changed() => {}
                _ = sightings.changed() => {}
                _ = forgotten.changed() => {}
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
            }
        }
    }

    /// Returns the next report, and whether the planner waits for it.
    fn news(&self) -> Option<(WorkloadCommand, bool)> {
        let node = self.shared.backend.local_node()?;
        if !self.cluster_runs_tasks() {
            return None;
        }
        let assignment = self.assignment()?;
        let (mut news, mut is_urgent, mut size): (Vec<(TaskId, TaskStatus)>, _, _) =
            (Vec::new(), false, 0);
        for (id, status) in self.statuses.borrow().iter() {
            let row = assignment.tasks.get(id).map(|it| &it.task);
            if size < BATCH
                && let Some(row) = row
                && status.follows(&row.status)
            {
                // The planner stops a predecessor once its successor is ready.
                let awaits_start =
                    status.state == TaskState::Ready && row.plan.desired == Desired::Ready;
                is_urgent |= status.state >= TaskState::Running || awaits_start;
                size += 1 + status.ports.len() / 16 + status.mounts.len();
                news.push((*id, status.clone()));
            }
        }
        // Urgent states go first: the planner believes the stored states as soon as Docker is up.
        if !is_urgent && let Some(engine) = self.engine_news(&assignment) {
            return Some((WorkloadCommand::SetEngine(node, Box::new(engine)), true));
        }
        (!news.is_empty()).then_some((WorkloadCommand::Report(node, news), is_urgent))
    }

    /// Returns the description of Docker, if the cluster has another.
    fn engine_news(&self, assignment: &Assignment) -> Option<EngineInfo> {
        let known = assignment.engine.as_deref();
        let is_hung = self.shared.is_engine_hung();
        let mut now = if is_hung || self.shared.is_leaving() {
            EngineInfo::default()
        } else {
            self.engine.borrow().clone()?
        };
        if !now.is_up {
            // A stopped Docker keeps its description.
            now = EngineInfo {
                is_up: false,
                is_hung,
                ..known?.clone()
            };
        } else if known.is_some_and(|known| !known.is_up) && !self.has_inspected(assignment) {
            return None;
        } else {
            now.storage = self.storage_report(assignment, &now.id);
            now.forgotten = self.forgotten_report(assignment)?;
            now.is_shutting_down =
                *self.shared.backend.departure().borrow() == Departure::Evacuating;
        }
        (Some(&now) != known).then_some(now)
    }

    /// Whether each task that counts as running has been compared with its container. The planner believes these
    /// states once Docker is up.
    fn has_inspected(&self, assignment: &Assignment) -> bool {
        let statuses = self.statuses.borrow();
        let mut running = assignment
            .tasks
            .iter()
            .filter(|(_, it)| it.task.is_wanted() && it.task.status.state == TaskState::Running);
        running.all(|(id, _)| statuses.contains_key(id))
    }
}

/// Empties the assignment of a node without a cluster, and returns whether it has changed.
///
/// The revision cannot tell: the last assignment of a removed node may have tasks at revision 0.
fn clear(known: &mut Option<Arc<Assignment>>) -> bool {
    let former = known.replace(Arc::default());
    former != *known
}

/// Whether the cluster knows of no task and no Docker on a node. A report is repeated until the assignment confirms it, so
/// a node must follow the cluster until its hang is over there too.
fn is_dormant(assignment: &Assignment) -> bool {
    let engine = assignment.engine.as_ref();
    assignment.tasks.is_empty() && engine.is_none_or(|it| !it.is_up && !it.is_hung)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clearing_notices_content_at_revision_zero() {
        let mut known = Some(Arc::new(Assignment {
            engine: Some(Arc::default()),
            ..Assignment::default()
        }));
        assert!(clear(&mut known));
        assert!(!clear(&mut known));
        assert!(clear(&mut None));
    }

    #[test]
    fn node_with_a_hung_docker_keeps_following() {
        for is_hung in [false, true] {
            let engine = EngineInfo {
                is_hung,
                ..EngineInfo::default()
            };
            let assignment = Assignment {
                engine: Some(Arc::new(engine)),
                ..Assignment::default()
            };
            assert_eq!(is_dormant(&assignment), !is_hung);
        }
    }
}
