//! Replaces tasks a few at a time: outdated ones, and those that must leave their node.

use weft_model::Availability;
use weft_model::workload::{Cause, Desired, Slot, Task, Update, UpdatePhase};

use super::millis;
use super::parallelism::lacks_node;
use super::slot::SlotTasks;
use super::workload::WorkloadPlanner;
use crate::short_line;
use crate::spec::{Condition, FailureAction};
use crate::version::Version;

/// Time by which the monitoring outlasts the delay, as in Swarm.
const BEYOND_DELAY_MS: u64 = 1000;

pub(super) fn is_rolling_back(update: &Update) -> bool {
    update.is_rollback && update.phase == UpdatePhase::Running
}

impl WorkloadPlanner<'_, '_> {
    pub(super) fn is_outdated(&self, task: &Task) -> bool {
        let host = || {
            self.round
                .hosts
                .of(task)
                .map(|host| (host.node, host.engine))
        };
        let is_old = || {
            let versions = self.round.input.versions;
            task.plan.definition != self.workload.current
                && !versions.is_up_to_date(self.workload, task, host())
        };
        task.plan.iteration.is_none()
            && (self.must_move(task) || self.is_displaced(task) || is_old())
    }

    /// Whether `weft service rebalance` is replacing a task.
    fn is_displaced(&self, task: &Task) -> bool {
        self.is_updating()
            && self
                .update
                .as_ref()
                .is_some_and(|it| it.displaced.contains(&task.id))
    }

    /// Whether a task's slot has got a new home elsewhere.
    pub(super) fn must_move(&self, task: &Task) -> bool {
        let home = self.moves.get(&task.plan.slot);
        home.zip(task.plan.node)
            .is_some_and(|(home, node)| *home != node)
    }

    /// Whether a task's node is drained, shuts down, or has ceased to satisfy its constraints.
    /// New constraints cause an update instead.
    pub(super) fn must_leave(&self, task: &Task) -> bool {
        self.round.hosts.of(task).is_some_and(|host| {
            let excludes = |version: &Version| version.violated(host.node, host.engine).is_some();
            let own_version = self.round.input.versions.of_task(task);
            let has_ceased_to_fit = excludes(self.version) && own_version.is_none_or(excludes);
            let avoids_shutdown = host.engine.is_shutting_down && self.is_stateless(task.plan.slot);
            host.node.availability == Availability::Drain || has_ceased_to_fit || avoids_shutdown
        })
    }

    /// A finished slot counts too, because a new definition may work. A global slot waits until its node takes tasks.
    fn needs_update(&self, slot: &SlotTasks<'_>) -> bool {
        slot.current()
            .is_some_and(|task| (task.is_wanted() || task.plan.is_final) && self.is_outdated(task))
            && !self.has_final_replacement(slot)
            && !matches!(slot.key, Slot::Node(node) if !self.is_eligible(node))
    }

    /// Whether the replacement of a task that still serves has failed for good.
    fn has_final_replacement(&self, slot: &SlotTasks<'_>) -> bool {
        slot.tasks
            .first()
            .is_some_and(|task| task.plan.is_final && task.plan.definition == self.workload.current)
    }

    pub(super) fn is_updating(&self) -> bool {
        self.update
            .as_ref()
            .is_some_and(|update| update.phase == UpdatePhase::Running)
    }

    /// Returns the time for which the end of a new task counts as a failure.
    fn monitor_ms(&self) -> u64 {
        let (monitor, delay) = (millis(self.config.monitor), millis(self.config.delay));
        if delay >= monitor {
            delay + BEYOND_DELAY_MS
        } else {
            monitor
        }
    }

    /// Begins an update if slots need one. The number of slots, on which the failure ratio rests, only grows.
    pub(super) fn begin_update(&mut self, slots: &[SlotTasks<'_>]) {
        // A task without a node may outlast its update.
        let phase = self.update.as_ref().map(|update| update.phase);
        let is_completed = matches!(phase, Some(UpdatePhase::Completed(_)));
        // A repeated deployment clears the status while tasks are still being replaced.
        let is_under_way = |task: &Task| {
            let is_new = task.plan.cause == Cause::Update && task.plan.settled_ms.is_none();
            task.is_wanted() && is_new && !is_completed
        };
        let affected = slots
            .iter()
            .filter(|slot| self.needs_update(slot) || slot.current().is_some_and(is_under_way));
        let count = affected.count() as u64;
        let started_ms = self.now_ms();
        match &mut self.update {
            Some(update) if update.phase <= UpdatePhase::Paused => {
                update.slots = update.slots.max(count)
            }
            update if count > 0 => {
                *update = Some(Update {
                    started_ms,
                    slots: count,
                    ..Update::default()
                })
            }
            _ => {}
        }
    }

    /// Applies the failure action if too many new tasks have ended early.
    pub(super) fn count_failure(&mut self, task: &Task) {
        let is_early = task
            .plan
            .settled_ms
            .is_none_or(|at| self.now_ms() - at <= self.monitor_ms());
        let counts = is_early && task.plan.cause == Cause::Update && self.is_updating();
        if !counts {
            return;
        }
        let Some(update) = &mut self.update else {
            return;
        };
        update.failures += 1;
        let ratio = update.failures as f64 / update.slots.max(1) as f64;
        // Clients keep the limit in 32 bits, so it may arrive rounded down.
        let limit = self.config.max_failure_ratio.unwrap_or(0.0) + f64::from(f32::EPSILON);
        if ratio <= limit {
            return;
        }
        update.phase = match self.config.failure_action.unwrap_or_default() {
            FailureAction::Continue => return,
            // A rebalance must not change the release.
            FailureAction::Rollback if !update.is_rollback && update.displaced.is_empty() => {
                UpdatePhase::Failed
            }
            _ => UpdatePhase::Paused,
        };
        let error = Some(task.status.error.as_str()).filter(|error| !error.is_empty());
        update.reason = short_line(&format!(
            "task {} ended early: {}",
            task.id,
            error.unwrap_or("exit status 0")
        ));
    }

    /// Begins as many replacements as the parallelism allows.
    pub(super) fn roll(&mut self, slots: &mut [SlotTasks<'_>]) {
        self.each(slots, Self::replace_idle);
        for cause in [Cause::Eviction, Cause::Update] {
            let mut due: Vec<usize> = (0..slots.len())
                .filter(|place| self.is_due(&slots[*place], cause))
                .collect();
            if due.is_empty() {
                continue;
            }
            // Slots that do not serve go first, because replacing them interrupts nothing.
            due.sort_by_key(|place| slots[*place].is_serving());
            for place in due.into_iter().take(self.room(slots, cause)) {
                if self.round.has_room() {
                    self.replace(&mut slots[place], cause);
                }
            }
        }
    }

    /// Whether a slot needs a replacement with this cause, and has none under way.
    fn is_due(&self, slot: &SlotTasks<'_>, cause: Cause) -> bool {
        slot.predecessor().is_none()
            && match cause {
                Cause::Update => {
                    (self.is_updating() && self.needs_update(slot)) || self.has_missed_volume(slot)
                }
                _ => slot
                    .head()
                    .is_some_and(|head| self.must_leave(&slot.tasks[head])),
            }
    }

    /// Whether a head has taken over with `start-first`, and its predecessor then changed an anonymous volume as it stopped.
    fn has_missed_volume(&self, slot: &SlotTasks<'_>) -> bool {
        let head = slot.head().map(|head| &slot.tasks[head]);
        head.is_some_and(|task| {
            task.plan.starts_first && task.is_serving() && self.lacks_anonymous(task)
        }) && !self.has_final_replacement(slot)
    }

    /// Withdraws a head that is outdated or misplaced before it serves. That interrupts nothing, so it need not wait.
    fn replace_idle(&mut self, slot: &mut SlotTasks<'_>) {
        let Some(head) = slot.head().filter(|head| !slot.tasks[*head].is_serving()) else {
            return;
        };
        let cause = if self.is_updating() && self.needs_update(slot) {
            Cause::Update
        } else if self.must_leave(&slot.tasks[head]) || self.has_lost_home(&slot.tasks[head]) {
            Cause::Eviction
        } else if self.has_outdated_volumes(slot, head) {
            // Its successor takes its place in the update.
            slot.tasks[head].plan.cause
        } else {
            return;
        };
        let task = Task::clone(&slot.tasks[head]);
        self.desire(slot, head, Desired::Shutdown);
        if slot.head().is_none() {
            self.add_instead_of(slot, &task, cause);
        }
    }

    /// Whether a head would replace a task without its anonymous volumes. Programs often write only when they stop.
    fn has_outdated_volumes(&self, slot: &SlotTasks<'_>, head: usize) -> bool {
        let task = &slot.tasks[head];
        (!task.status.has_started || slot.predecessor().is_some()) && self.lacks_anonymous(task)
    }

    /// Whether a task that has not started was placed on knowledge that no longer holds, or that a restore has put in doubt.
    fn has_lost_home(&self, task: &Task) -> bool {
        // An import replaces the data a moment before its record.
        let is_suspended = self.round.transfer_before(task).is_some();
        if task.status.has_started || task.plan.node.is_none() || is_suspended {
            return false;
        }
        let is_prepared = task.plan.desired == Desired::Ready;
        // Its predecessor may have changed a file while it stopped.
        let is_misplaced = || match self.locate(task.plan.slot) {
            Ok(home) => home.is_some_and(|home| !home.is_new && Some(home.node) != task.plan.node),
            Err(_) => true,
        };
        self.lacks_data(task) || (is_prepared && self.is_held(task.plan.slot) && is_misplaced())
    }

    /// Adds a head beside the present one. An evicted task that must not restart gets no successor.
    fn replace(&mut self, slot: &mut SlotTasks<'_>, cause: Cause) {
        let is_last =
            self.policy().condition == Some(Condition::None) || self.has_final_replacement(slot);
        match slot.head() {
            Some(head) if cause == Cause::Eviction && is_last => {
                self.desire(slot, head, Desired::Shutdown);
                self.explain(slot, head, "it had to leave its node");
                self.edit(slot, 0).is_final = true;
            }
            // Its failure must count, whatever else has caused the replacement.
            Some(head) if self.is_outdated(&slot.tasks[head]) => _ = self.add(slot, Cause::Update),
            _ => _ = self.add(slot, cause),
        }
    }

    pub(super) fn finish_update(&mut self, slots: &[SlotTasks<'_>]) {
        if !self.is_updating() || !self.round.has_room() {
            return;
        }
        let monitor = self.monitor_ms();
        let is_done = slots.iter().all(|slot| {
            let is_starting = |task: &Task| {
                let is_awaited = !lacks_node(task) || slot.predecessor().is_some();
                task.is_wanted()
                    && task.plan.cause == Cause::Update
                    && !task.is_serving()
                    && is_awaited
            };
            !self.needs_update(slot)
                && !slot.current().is_some_and(is_starting)
                && self.has_settled_for(slot, monitor)
        });
        // Without any new task that runs, nothing shows that the release works.
        let is_untried = slots
            .iter()
            .any(|slot| slot.current().is_some_and(lacks_node))
            && !slots.iter().any(SlotTasks::is_serving);
        if !is_done || is_untried {
            return;
        }
        let (now, obstacle) = (self.now_ms(), self.obstacle_to_completion(slots));
        if let Some(update) = &mut self.update {
            match obstacle {
                Some(reason) => (update.phase, update.reason) = (UpdatePhase::Paused, reason),
                None => update.phase = UpdatePhase::Completed(now),
            }
        }
    }

    /// Returns why an old task still serves, unless the update's settings have accepted failures.
    fn obstacle_to_completion(&self, slots: &[SlotTasks<'_>]) -> Option<String> {
        let is_lenient = self.config.failure_action == Some(FailureAction::Continue)
            || self
                .config
                .max_failure_ratio
                .is_some_and(|ratio| ratio > 0.0);
        if is_lenient {
            return None;
        }
        let keeps_old_task = |slot: &&SlotTasks<'_>| {
            slot.tasks
                .iter()
                .any(|task| task.is_serving() && self.is_outdated(task))
        };
        let mut tasks = slots
            .iter()
            .filter(keeps_old_task)
            .flat_map(|slot| &slot.tasks);
        let failed = tasks.find(|task| task.has_failed_to_start() && !self.is_outdated(task))?;
        Some(short_line(&format!(
            "node {} keeps its old task, because the new one cannot start there: {}",
            self.round.hosts.of(failed)?.node.name,
            failed.status.error
        )))
    }
}
