//! An operator's commands about hosts. They consult the planner's own rules, and change nothing themselves.

mod drain;
mod rebalance;
mod transfer;

use std::collections::BTreeMap;

use weft_model::workload::{TaskState, VolumeTransfer, WorkloadCommand, WorkloadPlan};
use weft_model::{Revision, ServiceId};

pub use self::drain::{Fate, Leaving, LocalData, leaving};
pub(super) use self::rebalance::crowded;
pub use self::rebalance::{Rebalance, Replacement};
pub use self::transfer::TransferOrder;
use super::parallelism::{DRAIN_ATTEMPTS, lacks_node};
use super::slot::SlotTasks;
pub use super::transfer_error::TransferError;
use super::{Input, Round};
use crate::summary::by_service;

/// The cluster as the next plan would see it.
pub struct Upkeep<'a> {
    round: Round<'a>,
    slots: BTreeMap<ServiceId, Vec<SlotTasks<'a>>>,
}

/// How far a slot is from serving.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Recovery {
    /// It serves, or need not now.
    Settled,
    /// Its task is on the way.
    Starting,
    /// It may need an operator, for this reason.
    Stuck(String),
}

impl<'a> Upkeep<'a> {
    /// Reads a manager's state.
    pub fn new(input: Input<'a>) -> Self {
        let tasks = by_service(input.workloads);
        Self {
            round: Round::new(input, &tasks),
            slots: tasks
                .iter()
                .map(|(id, tasks)| (*id, SlotTasks::all(tasks)))
                .collect(),
        }
    }

    /// The command fails if the planner comes first.
    fn command(&self, plans: Vec<WorkloadPlan>, transfers: Vec<VolumeTransfer>) -> WorkloadCommand {
        WorkloadCommand::Plan {
            base: self.round.input.workloads.planned,
            plans,
            volumes: Vec::new(),
            transfers,
        }
    }
}

impl Recovery {
    /// Failures before the revision `changed` may be due to other data.
    fn of(slot: &SlotTasks<'_>, now_ms: u64, changed: Revision) -> Self {
        let last = slot.tasks.get(slot.head().map_or(0, |head| head + 1));
        let failure = last
            .filter(|task| task.status.state >= TaskState::Failed)
            .map(|task| task.status.error.clone());
        let Some(head) = slot.head().map(|head| &slot.tasks[head]) else {
            return failure.map_or(Self::Settled, Self::Stuck);
        };
        let is_delayed = now_ms < head.plan.since_ms.saturating_add(head.plan.delay_ms)
            && head.plan.delay_ms > 0;
        let keeps_failing = head.plan.restarts.streak >= DRAIN_ATTEMPTS
            && last.is_some_and(|task| task.stamp.version > changed);
        match failure {
            _ if head.is_serving() => Self::Settled,
            Some(error) if keeps_failing => Self::Stuck(error),
            Some(_) if is_delayed => Self::Starting,
            _ if lacks_node(head) || head.plan.data.is_blocked => {
                Self::Stuck(head.plan.reason.clone())
            }
            _ if is_delayed => Self::Settled,
            _ => Self::Starting,
        }
    }
}
