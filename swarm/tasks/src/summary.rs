//! Counts the tasks of workloads, and names their problems.

use std::collections::{BTreeMap, BTreeSet};

use weft_model::ServiceId;
use weft_model::workload::{Desired, Task, TaskState, Update, UpdatePhase, Workload, Workloads};

use crate::spec::Spec;
use crate::version::Versions;

/// Consecutive short runs from which a slot counts as failing.
const FAILING: u32 = 3;

/// A workload with its tasks.
pub struct Summary<'a> {
    /// Its row.
    pub workload: &'a Workload,
    /// Its current spec.
    pub spec: &'a Spec,
    /// By slot, the newest first.
    pub tasks: Vec<&'a Task>,
}

/// Returns the summaries of all workloads.
pub fn all<'a>(
    workloads: &'a Workloads,
    versions: &'a Versions,
) -> BTreeMap<ServiceId, Summary<'a>> {
    let mut tasks = by_service(workloads);
    let summaries = workloads.services.values().filter_map(|workload| {
        let (spec, tasks) = (
            &versions.current(workload)?.spec,
            tasks.remove(&workload.id).unwrap_or_default(),
        );
        Some((
            workload.id,
            Summary {
                workload,
                spec,
                tasks,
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
    /// Number of tasks that serve.
    pub fn running(&self) -> u64 {
        self.tasks.iter().filter(|task| task.is_serving()).count() as u64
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

    /// Returns what needs an operator's attention, with at most one line for each slot.
    pub fn problems(&self) -> Vec<String> {
        let paused = self
            .workload
            .update
            .iter()
            .filter(|update| update.phase == UpdatePhase::Paused);
        let slots = self
            .tasks
            .chunk_by(|one, other| one.plan.slot == other.plan.slot);
        let slots = slots.filter_map(|tasks| {
            let problem = problem_of(tasks)?;
            Some(format!(
                "task {}.{} {problem}",
                self.spec.name,
                tasks.first()?.plan.slot
            ))
        });
        paused.map(update_message).chain(slots).collect()
    }
}

fn problem_of(slot: &[&Task]) -> Option<String> {
    let task = slot.iter().find(|task| task.is_wanted()).or(slot.first())?;
    let error = slot
        .iter()
        .filter(|task| task.status.state != TaskState::Running)
        .map(|task| &task.status.error)
        .find(|error| !error.is_empty());
    let plan = &task.plan;
    if plan.desired == Desired::Remove {
        None
    } else if plan.node.is_none() || task.is_stranded() {
        Some(format!("is pending: {}", plan.reason))
    } else if plan.is_final && task.status.state != TaskState::Complete {
        Some(format!(
            "is not restarted, by its restart policy: {}",
            task.remark()?
        ))
    } else if !task.is_wanted() {
        None
    } else if plan.restarts.streak >= FAILING && !task.is_serving() {
        Some(format!("keeps failing: {}", error?))
    } else if task.is_serving() {
        task.remark().cloned()
    } else if !task.status.error.is_empty() && !task.status.state.has_ended() {
        Some(format!("does not start: {}", task.status.error))
    } else {
        Some(plan.warning.clone()).filter(|warning| !warning.is_empty())
    }
}
