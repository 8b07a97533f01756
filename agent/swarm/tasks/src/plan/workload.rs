//! Plans one workload. The steps of [`WorkloadPlanner::run`] have their own modules.

use std::borrow::Cow;
use std::collections::BTreeMap;

use weft_model::workload::{
    Cause, DataPlan, Desired, Restarts, Slot, Stamp, Task, TaskPlan, TaskStatus, Update, Workload,
    WorkloadPlan,
};
use weft_model::{NodeId, TaskId, limits};

use super::Round;
use super::blame::Evidence;
use super::guard::Wait;
use super::slot::SlotTasks;
use crate::short_line;
use crate::spec::{Order, UpdateConfig};
use crate::version::Version;
use crate::volumes;

/// Time within which hosts count as shutting down together, as by the same timer.
const COMMON_SHUTDOWN_MS: u64 = 10_000;

pub(super) struct WorkloadPlanner<'r, 'a> {
    pub(super) round: &'r mut Round<'a>,
    pub(super) workload: &'a Workload,
    pub(super) version: &'a Version,
    pub(super) update: Option<Update>,
    /// Settings of the update or rollback in progress.
    pub(super) config: UpdateConfig,
    /// New homes of slots whose tasks are elsewhere.
    pub(super) moves: BTreeMap<Slot, NodeId>,
    pub(super) evidence: Evidence,
}

impl<'r, 'a> WorkloadPlanner<'r, 'a> {
    pub(super) fn new(
        round: &'r mut Round<'a>,
        workload: &'a Workload,
        version: &'a Version,
    ) -> Self {
        let update = workload.update.clone();
        let config = version
            .spec
            .rolling(update.as_ref().is_some_and(super::rolling::is_rolling_back));
        Self {
            round,
            workload,
            version,
            update,
            config,
            moves: BTreeMap::new(),
            evidence: Evidence::default(),
        }
    }

    /// `tasks` are sorted by slot, the newest first.
    pub(super) fn run(mut self, tasks: &[&'a Task]) -> Option<WorkloadPlan> {
        let mut slots = SlotTasks::all(tasks);
        self.evidence = Evidence::of(tasks, self.workload.current);
        // Surplus slots end first, so that no later step restarts or updates them.
        let has_shrunk = self.shrink(&mut slots);
        // The next plan gives the last replica the records of its data.
        if has_shrunk && self.version.spec.mode.slots() == Some(1) && self.has_spec_claims() {
            return self.changes(slots);
        }
        // Before a moved volume makes its tasks outdated: an update could end in a rollback.
        self.each(&mut slots, Self::follow_transfers);
        self.moves = self.moves(&slots);
        self.begin_update(&slots);
        // After the update has begun, so that its failures count.
        self.each(&mut slots, Self::observe);
        self.grow(&mut slots);
        self.roll(&mut slots);
        // All new tasks exist now, and get their nodes in the same plan.
        self.place(&mut slots);
        self.hand_over(&mut slots);
        self.each(&mut slots, Self::advance);
        self.each(&mut slots, Self::warn);
        self.each(&mut slots, Self::give_notice);
        self.finish_update(&slots);
        self.changes(slots)
    }

    fn has_spec_claims(&self) -> bool {
        !volumes::places(&self.version.spec, Slot::Number(1), None).is_empty()
    }

    /// Applies a step to slots until the batch is full. A slot's step is never split.
    pub(super) fn each(
        &mut self,
        slots: &mut [SlotTasks<'_>],
        step: impl Fn(&mut Self, &mut SlotTasks<'_>),
    ) {
        for slot in slots {
            if self.round.has_room() {
                step(self, slot);
            }
        }
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.round.input.now_ms
    }

    pub(super) fn edit<'s>(
        &mut self,
        slot: &'s mut SlotTasks<'_>,
        place: usize,
    ) -> &'s mut TaskPlan {
        slot.edit(place, &mut self.round.changes)
    }

    /// Advances the desired state of a task.
    pub(super) fn desire(&mut self, slot: &mut SlotTasks<'_>, place: usize, desired: Desired) {
        if slot.tasks[place].plan.desired < desired {
            let plan = self.edit(slot, place);
            plan.desired = desired;
            plan.data.is_withheld &= desired != Desired::Running;
            plan.reason.clear();
        }
    }

    pub(super) fn explain(&mut self, slot: &mut SlotTasks<'_>, place: usize, reason: &str) {
        let reason = short_line(reason);
        if slot.tasks[place].plan.reason != reason {
            self.edit(slot, place).reason = reason;
        }
    }

    /// Adds a head with the current definition.
    pub(super) fn add<'s>(
        &mut self,
        slot: &'s mut SlotTasks<'_>,
        cause: Cause,
    ) -> &'s mut TaskPlan {
        let last = slot.current();
        // A task that never started has left no data on its node.
        let home = last.and_then(|task| {
            if task.status.has_started && !self.has_met_second_shutdown(task) {
                task.plan.node.or(task.plan.home)
            } else {
                task.plan.home
            }
        });
        let follows_listener = last.is_some_and(|task| self.has_listened(task));
        let is_job = self.version.spec.mode.is_job();
        let plan = TaskPlan {
            slot: slot.key,
            serial: slot.tasks.first().map_or(0, |task| task.plan.serial + 1),
            definition: self.workload.current,
            iteration: is_job.then_some(self.workload.stamp.version),
            node: None,
            home,
            desired: Desired::Ready,
            cause,
            starts_first: slot.head().is_some()
                && !is_job
                && self.config.order == Some(Order::StartFirst),
            is_final: false,
            restarts: Restarts::default(),
            since_ms: self.now_ms(),
            delay_ms: 0,
            settled_ms: None,
            reason: String::new(),
            warning: String::new(),
            data: DataPlan {
                is_withheld: true,
                ..DataPlan::default()
            },
            follows_listener,
        };
        let id = TaskId::new(std::array::from_fn(|_| self.round.random.u8(..)));
        let task = Task {
            id,
            service: self.workload.id,
            stamp: Stamp::default(),
            plan,
            status: TaskStatus::default(),
        };
        slot.tasks.insert(0, Cow::Owned(task));
        self.round.changes += 1;
        self.round.tasks += 1;
        self.edit(slot, 0)
    }

    /// Whether a task, or an earlier one of its slot, has listened on a published port. The earlier ones count, or a
    /// second broken release would pass for as good as the first.
    fn has_listened(&self, task: &Task) -> bool {
        let input = &self.round.input;
        let endpoint = input
            .versions
            .of_task(task)
            .and_then(|version| version.spec.endpoint_spec.as_ref());
        let publishes = endpoint.is_some_and(|endpoint| !endpoint.ports.is_empty());
        publishes && (task.plan.follows_listener || (input.listens)(task))
    }

    /// Whether a task has just left one host that shuts down for another. It returns to the first after the boot.
    fn has_met_second_shutdown(&self, task: &Task) -> bool {
        let shuts_down = |node: Option<NodeId>| {
            node.and_then(|id| self.round.hosts.by_id.get(&id))
                .is_some_and(|host| host.engine.is_shutting_down)
        };
        task.plan.cause == Cause::Eviction
            && self.now_ms().abs_diff(task.plan.since_ms) < COMMON_SHUTDOWN_MS
            && shuts_down(task.plan.home)
            && shuts_down(task.plan.node)
            && self.is_stateless(task.plan.slot)
    }

    /// Adds the successor of a task that has lost its node. If that task waited for its restart, the due time remains.
    pub(super) fn add_instead_of(&mut self, slot: &mut SlotTasks<'_>, task: &Task, cause: Cause) {
        if !self.is_delayed(task) {
            self.add(slot, cause);
            return;
        }
        // Updates and drains must not wait for it.
        let plan = self.add(slot, Cause::Restart);
        plan.restarts.clone_from(&task.plan.restarts);
        (plan.since_ms, plan.delay_ms) = (task.plan.since_ms, task.plan.delay_ms);
    }

    /// Whether a task with current settings waits for its restart delay.
    pub(super) fn is_delayed(&self, task: &Task) -> bool {
        let own = self.round.input.versions.of_task(task);
        task.plan.desired == Desired::Ready
            && self.now_ms() < task.plan.since_ms.saturating_add(task.plan.delay_ms)
            && own.is_some_and(|own| own.fingerprint == self.version.fingerprint)
            && (self.must_move(task) || !self.is_outdated(task))
    }

    /// Starts the head when its time has come.
    fn advance(&mut self, slot: &mut SlotTasks<'_>) {
        let Some(head) = slot.head() else { return };
        let task = &slot.tasks[head];
        if task.plan.node.is_none() {
            return;
        }
        if task.plan.desired == Desired::Ready {
            let verdict = match self.reason_to_wait(slot, task) {
                Some(reason) => Err(Wait::Passing(reason)),
                None => self.expected_data(task),
            };
            let mut hosts = self.round.hosts.by_id.values();
            if verdict.is_err() && hosts.any(|host| !host.engine.forgotten.is_empty()) {
                // No row changes when these reports cease to count.
                self.round.has_passed(0, self.forgotten_deadline_ms(task));
            }
            let is_blocked = matches!(verdict, Err(Wait::Blocked(_)));
            if task.plan.data.is_blocked != is_blocked {
                self.edit(slot, head).data.is_blocked = is_blocked;
            }
            match verdict {
                Ok(expected) => {
                    self.desire(slot, head, Desired::Running);
                    self.edit(slot, head).data.expected = expected;
                }
                Err(Wait::Passing(reason) | Wait::Blocked(reason)) => {
                    self.explain(slot, head, &reason)
                }
            }
        } else if !task.status.has_started
            && let Ok(expected) = self.expected_data(task)
            && expected != task.plan.data.expected
        {
            // An operator has accepted other data meanwhile.
            self.edit(slot, head).data.expected = expected;
        }
    }

    /// Returns why a placed task must not start yet.
    fn reason_to_wait(&mut self, slot: &SlotTasks<'_>, task: &Task) -> Option<String> {
        if !self
            .round
            .has_passed(task.plan.since_ms, task.plan.delay_ms)
        {
            let delay = std::time::Duration::from_millis(task.plan.delay_ms);
            return Some(format!(
                "waits for its restart delay of {}",
                weft_base::duration::text(delay)
            ));
        }
        if let Some(transfer) = self.round.transfer_before(task) {
            let names = Vec::from_iter(transfer.volumes.keys().map(String::as_str)).join(", ");
            return Some(format!("waits for the {} of volume {names}", transfer.kind));
        }
        let hosts = &self.round.hosts;
        let is_in_the_way = |old: &Task| {
            old.id != task.id
                // A removed task may still change a mount that this one would take over.
                && (old.plan.desired != Desired::Remove || !old.status.mounts.is_empty())
                && !hosts.is_over(old)
                && !hosts.has_lost(old)
        };
        if !task.plan.starts_first && slot.tasks.iter().any(|old| is_in_the_way(old)) {
            return Some("waits for the previous task to stop".to_owned());
        }
        let in_use = &hosts.of(task)?.volumes_of_removed;
        let volume = volumes::names(&self.version.spec, slot.key)
            .into_iter()
            .find(|name| in_use.contains(name))?;
        Some(format!(
            "waits for a removed task that still uses volume {volume}"
        ))
    }

    /// Collects the changed tasks, and forgets those beyond the history.
    fn changes(self, slots: Vec<SlotTasks<'_>>) -> Option<WorkloadPlan> {
        let (mut tasks, mut removals) = (Vec::new(), Vec::new());
        let history = if self.round.is_crowded() {
            1
        } else {
            limits::TASK_HISTORY
        };
        for (place, task) in slots
            .into_iter()
            .flat_map(|slot| slot.tasks.into_iter().enumerate())
        {
            let is_obsolete = place >= history
                || task.plan.desired == Desired::Remove
                || task.plan.node.is_none();
            if !task.is_wanted()
                && is_obsolete
                && self.round.hosts.is_over(&task)
                && self.round.has_room()
            {
                self.round.changes += 1;
                removals.push(task.id);
            } else if let Cow::Owned(task) = task {
                tasks.push((task.id, task.plan));
            }
        }
        let is_changed =
            !tasks.is_empty() || !removals.is_empty() || self.update != self.workload.update;
        self.round.changes += usize::from(is_changed);
        is_changed.then(|| WorkloadPlan {
            id: self.workload.id,
            base: Some(self.workload.basis()),
            update: self.update,
            tasks,
            removals,
        })
    }
}
