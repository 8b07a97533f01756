//! Notices tasks that run, have ended or are lost, and applies the restart policy.

use std::time::Duration;

use weft_base::backoff::Backoff;
use weft_model::NodeStatus;
use weft_model::workload::{Cause, Desired, Restarts, Task, TaskState};

use super::claims::Affinity;
use super::guard::silent_writer;
use super::millis;
use super::slot::SlotTasks;
use super::workload::WorkloadPlanner;
use crate::spec::{Condition, RestartPolicy};

/// Delays of the restarts after the first, unless the policy has one.
const DELAYS: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(30));
/// Shortest such delay if the attempts are limited. It is Swarm's, on which stack files count.
const LIMITED_DELAY_MS: u64 = 5000;
/// A run of this length ends a streak of failures.
const STABLE_MS: u64 = 10_000;
/// Restarts that a slot remembers within the policy's window.
const REMEMBERED: usize = 100;

/// Whether the host has ended a task that was given up while it should run: its node is lost, or has stopped it.
fn is_interrupted(task: &Task) -> bool {
    !task.status.state.has_ended() || task.status.state == TaskState::Shutdown
}

impl WorkloadPlanner<'_, '_> {
    pub(super) fn policy(&self) -> RestartPolicy {
        self.version
            .spec
            .task_template
            .restart_policy
            .clone()
            .unwrap_or_default()
    }

    /// Gives up the tasks of a slot that have ended or are lost, and adds the successor of its head.
    pub(super) fn observe(&mut self, slot: &mut SlotTasks<'_>) {
        self.record_times(slot);
        if self.awaits_node(slot) {
            return;
        }
        let is_gone = |this: &Self, task: &Task| {
            task.status.state.has_ended() || this.round.hosts.has_lost(task)
        };
        if let Some(old) = slot
            .predecessor()
            .filter(|old| is_gone(self, &slot.tasks[*old]))
        {
            self.desire(slot, old, Desired::Shutdown);
        }
        let Some(head) = slot.head().filter(|head| is_gone(self, &slot.tasks[*head])) else {
            return;
        };
        let task = Task::clone(&slot.tasks[head]);
        self.desire(slot, head, Desired::Shutdown);
        if !task.status.state.has_ended() {
            let reason = match self.round.hosts.of(&task).map(|host| host.node) {
                Some(node) if node.status == NodeStatus::Ready => {
                    format!("Docker on node {} was down", node.name)
                }
                Some(node) => format!("node {} was down", node.name),
                None => "its node was removed".to_owned(),
            };
            self.explain(slot, head, &reason);
        } else if task.status.state == TaskState::Shutdown && task.status.error.is_empty() {
            self.explain(
                slot,
                head,
                "its node was shutting down, or leaving the cluster",
            );
        }
        if is_interrupted(&task) && self.is_delayed(&task) {
            return self.add_instead_of(slot, &task, Cause::Restart);
        }
        // The restart policy does not apply: the successor runs another definition, or on another node.
        if self.is_outdated(&task) {
            if slot.head().is_none() {
                self.add(slot, Cause::Update);
            }
            return;
        }
        if self.deserves_other_node(slot, &task) {
            self.add(slot, Cause::Update).restarts = task.plan.restarts;
            return;
        }
        let restart = self.restart(&task);
        // Status 0 is a failure too if the program shall keep running.
        let is_finished = restart.is_none() && task.status.state == TaskState::Complete;
        if !is_finished && !is_interrupted(&task) && !self.is_fault_of_node(slot, &task) {
            self.count_failure(&task);
        }
        // The update waits for this successor, or it would take a further replica away.
        let cause = if is_interrupted(&task) && self.is_updating() {
            Cause::Update
        } else {
            Cause::Restart
        };
        match restart {
            Some((restarts, delay_ms)) => {
                let plan = self.add(slot, cause);
                (plan.restarts, plan.delay_ms) = (restarts, delay_ms);
            }
            None => self.edit(slot, head).is_final = true,
        }
    }

    /// Keeps the task of a slot that must not move while its node is lost: perhaps only the agent is away.
    fn awaits_node(&mut self, slot: &mut SlotTasks<'_>) -> bool {
        let Some(head) = slot
            .head()
            .filter(|head| slot.tasks[*head].plan.desired == Desired::Running)
        else {
            return false;
        };
        let task = &slot.tasks[head];
        let may_run = task.status.has_started && !task.status.state.has_ended();
        let lost = self
            .round
            .hosts
            .of(task)
            .filter(|host| host.is_lost && may_run && !self.must_move(task));
        let reason = lost.and_then(|host| {
            let name = &host.node.name;
            if !self.is_held(slot.key) {
                let shared = self.claims(slot.key, Affinity::Share);
                let claim = shared.iter().find(|claim| claim.is_exclusive)?;
                return Some(silent_writer(name, &claim.key));
            }
            let reason = self.locate(slot.key).err().unwrap_or_else(|| {
                let why = self.hold_reason(&self.owned(slot.key));
                format!("waits for node {name} ({why}): it or its Docker is down")
            });
            Some(self.with_remedy(slot.key, &reason))
        });
        self.explain(slot, head, reason.as_deref().unwrap_or_default());
        reason.is_some()
    }

    /// Records when tasks have settled. Times from a leader whose clock was ahead begin anew.
    fn record_times(&mut self, slot: &mut SlotTasks<'_>) {
        let now = self.now_ms();
        for place in 0..slot.tasks.len() {
            let Task { plan, status, .. } = &*slot.tasks[place];
            let has_settled =
                plan.desired <= Desired::Running && status.state >= TaskState::Running;
            let times = (
                plan.since_ms.min(now),
                plan.settled_ms
                    .map(|at| at.min(now))
                    .or(has_settled.then_some(now)),
            );
            if times != (plan.since_ms, plan.settled_ms) {
                let plan = self.edit(slot, place);
                (plan.since_ms, plan.settled_ms) = times;
            }
        }
    }

    /// Returns the counters and the delay of a task's successor; `None` if the policy permits none.
    fn restart(&self, task: &Task) -> Option<(Restarts, u64)> {
        let (policy, now) = (self.policy(), self.now_ms());
        let mut restarts = task.plan.restarts.clone();
        // It has used no attempt. Only a program that must never run twice stays down.
        if is_interrupted(task) {
            let has_never_run = task.plan.desired == Desired::Ready
                || (task.status.state.has_ended() && !task.status.has_started);
            let may_repeat = policy.condition != Some(Condition::None);
            return (has_never_run || may_repeat).then_some((restarts, 0));
        }
        let is_due = match policy.condition.unwrap_or_default() {
            Condition::None => false,
            Condition::Any if !self.version.spec.mode.is_job() => true,
            _ => task.status.state != TaskState::Complete,
        };
        let (limit, window) = (
            policy.max_attempts.unwrap_or(0),
            millis(policy.window.unwrap_or(0)),
        );
        restarts.recent_ms.retain(|at| now.abs_diff(*at) < window);
        let attempts = if window > 0 {
            restarts.recent_ms.len() as u64
        } else {
            restarts.count
        };
        // A limit of 0 means none.
        let is_exhausted = limit > 0 && attempts >= limit;
        if !is_due || is_exhausted {
            return None;
        }
        if window > 0 && limit > 0 && restarts.recent_ms.len() < REMEMBERED {
            restarts.recent_ms.push(now);
        }
        if task.plan.settled_ms.is_some_and(|at| now - at >= STABLE_MS) {
            restarts.streak = 0;
        }
        let growing = restarts
            .streak
            .checked_sub(1)
            .map_or(0, |earlier| DELAYS.nth(earlier).as_millis() as u64);
        let least = if limit > 0 { LIMITED_DELAY_MS } else { 0 };
        restarts.count += 1;
        restarts.streak = restarts.streak.saturating_add(1);
        // Clients send 0 for no setting, and a loop of failures must not occupy the cluster.
        let delay = policy
            .delay
            .filter(|delay| *delay > 0)
            .map_or(growing.max(least), millis);
        Some((restarts, delay))
    }
}
