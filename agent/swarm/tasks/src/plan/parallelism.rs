//! Limits how many replicas an update or a drain takes away at a time.

use weft_model::workload::{Cause, Desired, Task, TaskState};

use super::millis;
use super::slot::SlotTasks;
use super::workload::WorkloadPlanner;

/// Time for which a drain waits for a replacement that does not get ready, and an update for one that has lost its node.
const PATIENCE_MS: u64 = 300_000;
/// Failed replacements after which a drain continues.
pub(super) const DRAIN_ATTEMPTS: u32 = 5;

/// Whether the planner has looked for a node, and found none.
fn fits_nowhere(task: &Task) -> bool {
    task.is_wanted() && task.plan.node.is_none() && !task.plan.reason.is_empty()
}

/// Whether a task waits for a node: any that fits, or its lost one.
pub(super) fn lacks_node(task: &Task) -> bool {
    fits_nowhere(task) || task.is_stranded()
}

impl WorkloadPlanner<'_, '_> {
    fn parallelism(&self) -> usize {
        let limit = self.config.parallelism.filter(|count| *count > 0);
        limit.map_or(usize::MAX, |count| count as usize)
    }

    /// Returns how many replacements with this cause may begin.
    pub(super) fn room(&mut self, slots: &[SlotTasks<'_>], cause: Cause) -> usize {
        let busy = slots
            .iter()
            .filter(|slot| self.is_busy(slot, cause))
            .count();
        self.parallelism().saturating_sub(busy)
    }

    /// Whether a slot counts against the parallelism of replacements with this cause.
    fn is_busy(&mut self, slot: &SlotTasks<'_>, cause: Cause) -> bool {
        let head = slot.head().map(|head| &*slot.tasks[head]);
        // Its node is back or lost within seconds. Until then, nobody knows whether the replica serves.
        if head.is_some_and(|task| task.is_serving() && !self.is_reachable(task)) {
            return true;
        }
        let starting = head.filter(|task| !task.is_serving() || slot.predecessor().is_some());
        if cause == Cause::Eviction {
            return starting.is_some_and(|task| !self.drain_gives_up_on(task));
        }
        starting.is_some_and(|task| self.delays_update(slot, task))
            || !self.has_settled_for(slot, millis(self.config.delay))
    }

    fn is_reachable(&self, task: &Task) -> bool {
        self.round.hosts.of(task).is_some_and(|host| host.is_up)
    }

    /// Whether an update waits for a head that has not taken over yet.
    fn delays_update(&mut self, slot: &SlotTasks<'_>, head: &Task) -> bool {
        match head.plan.cause {
            Cause::Update | Cause::Eviction if lacks_node(head) && slot.predecessor().is_none() => {
                // A slot that waits for the host of its data would not serve after any time.
                !self.is_held(slot.key)
                    && self.has_taken_replica(slot)
                    && !self.round.has_passed(head.plan.since_ms, PATIENCE_MS)
            }
            Cause::Update => true,
            Cause::Eviction => !lacks_node(head),
            // After a failure, the failure action decides whether the update continues.
            Cause::Restart => is_taking_over(slot),
            Cause::Vacancy => false,
        }
    }

    /// Whether this update has let a task of the slot start, and none has served since.
    fn has_taken_replica(&self, slot: &SlotTasks<'_>) -> bool {
        let own = || {
            let tasks = slot.tasks.iter();
            tasks.filter(|task| task.plan.cause == Cause::Update && !self.is_outdated(task))
        };
        own().any(|task| task.status.state >= TaskState::Ready)
            && !own().any(|task| task.status.has_started && task.plan.settled_ms.is_some())
    }

    /// Whether a time has passed since the slot's task of this update has settled.
    pub(super) fn has_settled_for(&mut self, slot: &SlotTasks<'_>, length_ms: u64) -> bool {
        let updated = slot
            .tasks
            .iter()
            .find(|task| task.plan.cause == Cause::Update && !self.is_outdated(task));
        updated
            .and_then(|task| task.plan.settled_ms)
            .is_none_or(|at| self.round.has_passed(at, length_ms))
    }

    /// Whether a drain no longer waits for a task.
    fn drain_gives_up_on(&mut self, task: &Task) -> bool {
        fits_nowhere(task)
            || task.plan.restarts.streak >= DRAIN_ATTEMPTS
            || self.round.has_passed(task.plan.since_ms, PATIENCE_MS)
    }

    /// Stops the predecessors whose time has come. Retries of several slots may become ready together, for example when
    /// a registry returns, so the parallelism applies here too.
    pub(super) fn hand_over(&mut self, slots: &mut [SlotTasks<'_>]) {
        let is_away = |slot: &&SlotTasks<'_>| {
            let head = slot.head().map(|head| &slot.tasks[head]);
            let replaces = head.is_some_and(|task| {
                matches!(task.plan.cause, Cause::Update | Cause::Eviction)
                    && task.plan.node.is_some()
                    && !task.is_stranded()
            });
            !slot.is_serving() && (replaces || is_taking_over(slot))
        };
        let away = slots.iter().filter(is_away).count();
        let mut room = self.parallelism().saturating_sub(away);
        for slot in slots {
            let Some((old, head)) = slot.predecessor().zip(slot.head()) else {
                continue;
            };
            let (former, new) = (&slot.tasks[old], &slot.tasks[head]);
            let interrupts = former.is_serving() && !new.is_serving();
            let is_replaced = self.can_take_over(new) && (room > 0 || !interrupts);
            let is_evicted = self.must_leave(former) && self.drain_gives_up_on(new);
            if (is_replaced || is_evicted) && self.round.has_room() {
                room = room.saturating_sub(interrupts.into());
                self.desire(slot, old, Desired::Shutdown);
            }
        }
    }

    /// Whether a task is far enough for its predecessor to stop.
    fn can_take_over(&mut self, new: &Task) -> bool {
        let needed = if new.plan.starts_first {
            TaskState::Running
        } else {
            TaskState::Ready
        };
        // After a failure, a moment of running proves nothing.
        let needs_monitoring = new.plan.starts_first && new.plan.cause == Cause::Restart;
        let monitor = millis(self.config.monitor);
        let is_unproven = needs_monitoring
            && !new
                .plan
                .settled_ms
                .is_some_and(|at| self.round.has_passed(at, monitor));
        new.status.state >= needed && self.is_reachable(new) && !is_unproven
    }
}

/// Whether the head is the first task after rejected ones that has a container, and its predecessor has given way.
fn is_taking_over(slot: &SlotTasks<'_>) -> bool {
    let (Some(head), None) = (slot.head(), slot.predecessor()) else {
        return false;
    };
    let (task, last) = (&slot.tasks[head], slot.tasks.get(head + 1));
    matches!(task.status.state, TaskState::Ready | TaskState::Starting)
        && !task.is_stranded()
        && last.is_some_and(|last| last.status.state == TaskState::Rejected)
}
