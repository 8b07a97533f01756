//! Decides whether a task that cannot start is the fault of its release or of its node.

use std::collections::{BTreeMap, BTreeSet};

use weft_model::workload::{Cause, Slot, Task};
use weft_model::{NodeId, Revision};

use super::slot::SlotTasks;
use super::workload::WorkloadPlanner;

/// Nodes that a slot tries in an update before the failure counts.
const NODES_TO_TRY: usize = 3;

/// What the tasks of a workload reveal about nodes. Empty unless a task has failed to start.
#[derive(Default)]
pub(super) struct Evidence {
    /// Nodes whose last attempt has failed with a definition that has started on another node.
    pub(super) broken: BTreeSet<NodeId>,
    /// Nodes on which the current definition has failed to start.
    refusing: BTreeSet<NodeId>,
    /// Nodes with a task that shall run.
    used: BTreeSet<NodeId>,
}

impl Evidence {
    pub(super) fn of(tasks: &[&Task], current: Revision) -> Self {
        let mut evidence = Self::default();
        if !tasks.iter().any(|task| task.has_failed_to_start()) {
            return evidence;
        }
        let mut started: BTreeMap<Revision, BTreeSet<NodeId>> = BTreeMap::new();
        let mut last_start = BTreeMap::new();
        let placed = || {
            tasks
                .iter()
                .filter_map(|task| Some((task.plan.node?, task)))
        };
        for (node, task) in placed() {
            evidence.used.extend(task.is_wanted().then_some(node));
            if task.status.has_started {
                started
                    .entry(task.plan.definition)
                    .or_default()
                    .insert(node);
                let last = last_start.entry(node).or_default();
                *last = task.stamp.created_ms.max(*last);
            }
        }
        for (node, task) in placed().filter(|(_, task)| task.has_failed_to_start()) {
            let is_last = last_start.get(&node) <= Some(&task.stamp.created_ms);
            let nodes = started.get(&task.plan.definition);
            if is_last && nodes.is_some_and(|nodes| !nodes.contains(&node)) {
                evidence.broken.insert(node);
            }
            if task.plan.definition == current {
                evidence.refusing.insert(node);
            }
        }
        evidence
    }
}

impl WorkloadPlanner<'_, '_> {
    /// Whether the slot of a task that has failed to start in an update tries a further node first.
    pub(super) fn deserves_other_node(&self, slot: &SlotTasks<'_>, task: &Task) -> bool {
        let is_due = task.has_failed_to_start() && task.plan.cause == Cause::Update;
        if !is_due || !self.is_updating() || matches!(slot.key, Slot::Node(_)) {
            return false;
        }
        let failed = slot.tasks.iter().filter(|other| {
            other.has_failed_to_start() && other.plan.definition == task.plan.definition
        });
        let attempts: Vec<NodeId> = failed.filter_map(|other| other.plan.node).collect();
        // A slot that returns to a node has no choice, for example because of a volume.
        let is_new = attempts
            .iter()
            .filter(|it| Some(**it) == task.plan.node)
            .count()
            == 1;
        let mut nodes = self.round.hosts.by_id.keys();
        is_new
            && attempts.len() < NODES_TO_TRY
            && nodes.any(|node| !attempts.contains(node) && self.is_eligible(*node))
    }

    /// Whether a failure of the slot's task says nothing against the release.
    pub(super) fn is_fault_of_node(&self, slot: &SlotTasks<'_>, task: &Task) -> bool {
        let Evidence {
            broken,
            refusing,
            used,
        } = &self.evidence;
        // If the update has taken the replica away, it must not go on to take the next.
        let mut earlier = slot.tasks.iter().filter(|it| self.is_outdated(it));
        let last = earlier.find(|it| it.status.has_started || it.has_failed_to_start());
        let was_failing = last.is_none_or(|it| it.has_failed_to_start());
        let is_harmless = slot.is_serving() || was_failing;
        let is_alone = refusing.len() == 1 && used.len() > 1;
        let is_known = task.plan.node.is_some_and(|node| broken.contains(&node));
        task.has_failed_to_start() && is_harmless && (is_alone || is_known)
    }
}
