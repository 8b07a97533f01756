//! Counts the tasks of workloads, and names their problems.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weft_model::workload::{
    Cause, Desired, Release, Task, TaskState, Update, UpdatePhase, Workload, Workloads,
};
use weft_model::{Node, NodeId, NodeStatus, ServiceId};

use crate::spec::Spec;
use crate::version::Versions;

/// Consecutive ends from which a slot counts as failing.
const FAILING: usize = 3;
/// Longest time between the failures of a crash loop.
const FAILURE_PERIOD_MS: u64 = 24 * 3_600_000;
/// Longest time between its ends with status 0. Workers and scheduled jobs end on purpose after longer times.
const COMPLETION_PERIOD_MS: u64 = 300_000;
/// Shortest run that ends a crash loop.
const RECOVERY_MS: u64 = 10_000;

/// A workload with its tasks.
pub struct Summary<'a> {
    /// Its row.
    pub workload: &'a Workload,
    /// Its current spec.
    pub spec: &'a Spec,
    /// Its current image.
    pub release: &'a Release,
    /// By slot, the newest first.
    pub tasks: Vec<&'a Task>,
    all: &'a Workloads,
}

/// Returns the summaries of all workloads.
pub fn all<'a>(
    workloads: &'a Workloads,
    versions: &'a Versions,
) -> BTreeMap<ServiceId, Summary<'a>> {
    let mut tasks = by_service(workloads);
    let summaries = workloads.services.values().filter_map(|workload| {
        let (version, tasks) = (
            versions.current(workload)?,
            tasks.remove(&workload.id).unwrap_or_default(),
        );
        Some((
            workload.id,
            Summary {
                workload,
                spec: &version.spec,
                release: &version.release,
                tasks,
                all: workloads,
            },
        ))
    });
    summaries.collect()
}

/// Groups tasks, and sorts them like [`Summary::tasks`].
pub(crate) fn by_service(workloads: &Workloads) -> BTreeMap<ServiceId, Vec<&Task>> {
    let mut all: BTreeMap<ServiceId, Vec<&Task>> = BTreeMap::new();
    for task in workloads.tasks.values() {
        all.entry(task.service).or_default().push(task);
    }
    for tasks in all.values_mut() {
        tasks.sort_unstable_by_key(|task| (task.plan.slot, std::cmp::Reverse(task.plan.serial)));
    }
    all
}

/// Returns the state of a task that Swarm has and no node reports, if any. It replaces the node's last report.
pub fn decided_state(task: &Task, nodes: &BTreeMap<NodeId, Arc<Node>>) -> Option<&'static str> {
    if task.status.state.has_ended() {
        return None;
    }
    let is_away = |node| match nodes.get(&node) {
        // The planner gives a reason once the node has been down for too long.
        Some(row) => row.status == NodeStatus::Down && !task.plan.reason.is_empty(),
        None => true,
    };
    match (task.status.state, task.plan.node) {
        (_, Some(node)) if !task.is_wanted() && is_away(node) => Some("orphaned"),
        _ if task.is_stranded() => Some("pending"),
        (TaskState::Pending, Some(_)) => Some("assigned"),
        _ => None,
    }
}

/// Returns Swarm's name for the state of an update.
pub fn update_state(update: &Update) -> &'static str {
    match (update.phase, update.is_rollback) {
        (UpdatePhase::Running | UpdatePhase::Failed, false) => "updating",
        (UpdatePhase::Running | UpdatePhase::Failed, true) => "rollback_started",
        (UpdatePhase::Paused, false) => "paused",
        (UpdatePhase::Paused, true) => "rollback_paused",
        (UpdatePhase::Completed(_), false) => "completed",
        (UpdatePhase::Completed(_), true) => "rollback_completed",
    }
}

/// Describes the state of an update.
pub fn update_message(update: &Update) -> String {
    let what = if update.is_rollback {
        "rollback"
    } else {
        "update"
    };
    let state = match update.phase {
        UpdatePhase::Running | UpdatePhase::Failed => "in progress",
        UpdatePhase::Paused => "paused",
        UpdatePhase::Completed(_) => "completed",
    };
    let colon = if update.reason.is_empty() { "" } else { ": " };
    format!("{what} {state}{colon}{}", update.reason)
}

impl Summary<'_> {
    /// Number of tasks that serve, or are still stopping on a node that is up.
    pub fn running(&self, nodes: &BTreeMap<NodeId, Arc<Node>>) -> u64 {
        let is_stopping = |task: &Task| {
            let node = task.plan.node.and_then(|id| nodes.get(&id));
            let is_alive = matches!(task.status.state, TaskState::Starting | TaskState::Running);
            !task.is_wanted() && is_alive && node.is_some_and(|node| self.all.is_up(node))
        };
        self.tasks
            .iter()
            .filter(|task| task.is_serving() || is_stopping(task))
            .count() as u64
    }

    /// Number of tasks that shall run. For a replicated job, this is the number of completions.
    pub fn desired(&self) -> u64 {
        self.spec.mode.slots().unwrap_or_else(|| {
            let wanted = self.tasks.iter().filter(|task| task.is_wanted());
            wanted
                .map(|task| task.plan.slot)
                .collect::<BTreeSet<_>>()
                .len() as u64
        })
    }

    /// Number of tasks that have completed the current run of a job.
    pub fn completed(&self) -> u64 {
        let own = self
            .tasks
            .iter()
            .filter(|task| task.plan.iteration == Some(self.workload.stamp.version));
        own.filter(|task| task.status.state == TaskState::Complete)
            .count() as u64
    }

    /// Number of slots whose task has completed and is not restarted.
    pub fn finished(&self) -> u64 {
        let slots = self
            .tasks
            .chunk_by(|one, other| one.plan.slot == other.plan.slot);
        let is_finished = |task: &&&Task| {
            task.plan.is_final
                && task.plan.desired != Desired::Remove
                && task.status.state == TaskState::Complete
        };
        slots.filter_map(<[_]>::first).filter(is_finished).count() as u64
    }

    /// Returns the problems that need an operator's attention, with at most one line for each slot.
    pub fn problems(&self, now_ms: u64) -> Vec<String> {
        let paused = self
            .workload
            .update
            .iter()
            .filter(|update| update.phase == UpdatePhase::Paused);
        let slots = self
            .tasks
            .chunk_by(|one, other| one.plan.slot == other.plan.slot);
        let slots = slots.filter_map(|tasks| {
            let problem = problem_of(tasks, now_ms)?;
            Some(format!(
                "task {}.{} {problem}",
                self.spec.name,
                tasks.first()?.plan.slot
            ))
        });
        let of_image = crate::release::warning(self.release);
        paused
            .map(update_message)
            .chain(slots)
            .chain(of_image)
            .collect()
    }
}

/// Whether the latest tasks of a slot have ended by themselves, and the current one has not clearly outlived them.
fn is_crash_loop(slot: &[&Task], now_ms: u64) -> bool {
    let periods = slot.windows(2).map_while(|pair| {
        let (successor, task) = (&pair[0].plan, pair[1]);
        let longest = match task.status.state {
            TaskState::Failed | TaskState::Rejected => FAILURE_PERIOD_MS,
            TaskState::Complete => COMPLETION_PERIOD_MS,
            _ => return None,
        };
        let period = successor.since_ms.saturating_sub(task.plan.since_ms);
        (successor.cause == Cause::Restart && period <= longest).then_some(period)
    });
    let periods: Vec<u64> = periods.take(FAILING).collect();
    let (Some(current), Some(longest)) = (slot.first(), periods.iter().max()) else {
        return false;
    };
    let age = now_ms.saturating_sub(current.plan.since_ms + current.plan.delay_ms);
    periods.len() == FAILING && (!current.is_serving() || age < RECOVERY_MS.max(2 * longest))
}

fn problem_of(slot: &[&Task], now_ms: u64) -> Option<String> {
    let task = slot.iter().find(|task| task.is_wanted()).or(slot.first())?;
    let error = slot
        .iter()
        .filter(|task| task.status.state != TaskState::Running && !task.status.is_progress)
        .map(|task| &task.status.error)
        .find(|error| !error.is_empty());
    let plan = &task.plan;
    if plan.desired == Desired::Remove {
        None
    } else if plan.node.is_none()
        || task.is_stranded()
        || (plan.data.is_blocked && task.is_wanted())
    {
        (!plan.reason.is_empty()).then(|| format!("is pending: {}", plan.reason))
    } else if plan.is_final && task.status.state != TaskState::Complete {
        Some(format!(
            "is not restarted, by its restart policy: {}",
            task.remark()?
        ))
    } else if !task.is_wanted() {
        None
    } else if is_crash_loop(slot, now_ms)
        || (plan.restarts.streak as usize >= FAILING && !task.is_serving())
    {
        // A crowded cluster keeps no history, only the streak.
        Some(match error {
            Some(error) => format!("keeps failing: {error}"),
            None => "keeps ending with status 0, and its restart policy starts it again".to_owned(),
        })
    } else if task.is_serving() {
        task.remark()
    } else if !task.status.error.is_empty()
        && !task.status.is_progress
        && !task.status.state.has_ended()
    {
        Some(format!("does not start: {}", task.status.error))
    } else {
        [&plan.warning, &plan.data.notice]
            .into_iter()
            .find(|warning| !warning.is_empty())
            .cloned()
    }
}
