//! Advances moves, exports and imports of volumes, and suspends the tasks that use them.
//!
//! ```text
//!  Preparing ───▶ Stopping ───▶ Finishing ───▶ Switching ───▶ Retiring ───▶ Done
//!      │              │             │       ▲
//!      ▼              ▼             ▼       one command changes the phase and the records
//!    Failed ◀─────────┴───────── Undoing
//! ```
//!
//! No task starts on the target before that command, so every earlier failure returns to the source. Nothing returns
//! after it. A stopped task's successor waits on the same node, which keeps its place there.

use weft_model::NodeId;
use weft_model::workload::TransferPhase::{
    Done, Failed, Finishing, Preparing, Retiring, Stopping, Switching, Undoing,
};
use weft_model::workload::{
    Cause, Desired, Slot, Task, TaskState, TransferKind, TransferPhase, TransferStatus,
    VolumeTransfer,
};

use super::slot::SlotTasks;
use super::transfer_error::TransferError;
use super::workload::WorkloadPlanner;
use super::{Round, identity};
use crate::{short_line, volumes};

/// Time for the containers of waiting tasks to be created. Docker changes an empty volume meanwhile.
const CREATION_MS: u64 = 10_000;

/// Returns an undecided transfer after its failure.
pub(super) fn failed(transfer: &VolumeTransfer, error: &TransferError) -> VolumeTransfer {
    let may_be_installed = transfer.kind == TransferKind::Move && transfer.phase == Finishing;
    VolumeTransfer {
        error: short_line(&error.to_string()),
        cause: transfer.status.cause,
        is_cancelled: *error == TransferError::Cancelled,
        ..entering(transfer, if may_be_installed { Undoing } else { Failed })
    }
}

fn entering(transfer: &VolumeTransfer, phase: TransferPhase) -> VolumeTransfer {
    let mut next = VolumeTransfer {
        phase,
        status: TransferStatus::default(),
        ..transfer.clone()
    };
    if let (Done, Some(Err(error))) = (phase, &transfer.status.result) {
        next.error = short_line(error);
    }
    next
}

impl<'a> Round<'a> {
    /// Returns the transfers that enter another phase.
    pub(super) fn advance_transfers(&mut self) -> Vec<VolumeTransfer> {
        let mut changed = Vec::new();
        for (place, transfer) in self.transfers.clone().iter().enumerate() {
            if !self.has_room() {
                break;
            }
            let next = match self.next_phase(transfer) {
                Ok(None) => continue,
                Ok(Some(phase)) => entering(transfer, phase),
                Err(error) => failed(transfer, &error),
            };
            if next.phase == Switching {
                self.switch_records(&next);
            }
            self.changes += next.volumes.len();
            self.transfers[place] = next.clone();
            changed.push(next);
        }
        changed
    }

    fn next_phase(
        &mut self,
        transfer: &VolumeTransfer,
    ) -> Result<Option<TransferPhase>, TransferError> {
        if transfer.phase.is_decided() {
            return Ok(self.next_cleanup(transfer));
        }
        self.check_nodes(transfer)?;
        if transfer.phase == Stopping {
            return Ok(self.have_users_stopped(transfer).then_some(Finishing));
        }
        if transfer.status.result.is_none() {
            return Ok(None);
        }
        if transfer.kind == TransferKind::Move {
            if !transfer.nodes().all(|node| self.hosts.is_up(node)) {
                return Ok(None);
            }
            // A copy may take hours, in which services and nodes change.
            self.check_move(transfer)?;
        }
        if transfer.phase == Preparing {
            self.check_stoppable(transfer)?;
            return Ok(Some(Stopping));
        }
        Ok(Some(if transfer.kind == TransferKind::Export {
            Done
        } else {
            Switching
        }))
    }

    /// Fails if a node has reported an error, or is lost.
    fn check_nodes(&self, transfer: &VolumeTransfer) -> Result<(), TransferError> {
        if let (Some(node), Some(Err(error))) = (transfer.actor(), &transfer.status.result) {
            return Err(TransferError::OnNode {
                node: self.hosts.name_of(node),
                error: error.clone(),
            });
        }
        for node in transfer.nodes().filter(|node| self.hosts.is_gone(*node)) {
            let is_replaced =
                transfer.kind == TransferKind::Import && transfer.source == Some(node);
            let is_awaited = transfer.is_irrevocable() && self.hosts.by_id.contains_key(&node);
            if !is_replaced && !is_awaited {
                return Err(TransferError::Down(self.hosts.name_of(node)));
            }
        }
        Ok(())
    }

    /// Only an import gets here with a lost node, whose data it gives up.
    fn have_users_stopped(&mut self, transfer: &VolumeTransfer) -> bool {
        self.users(transfer).into_iter().all(|task| {
            let is_created = task.status.state >= TaskState::Ready
                || self.has_passed(task.plan.since_ms, CREATION_MS);
            self.hosts.has_lost(task) || (task.plan.data.is_withheld && is_created)
        })
    }

    /// Follows the node whose copy does not count.
    fn next_cleanup(&self, transfer: &VolumeTransfer) -> Option<TransferPhase> {
        let node = transfer
            .nodes()
            .find(|node| transfer.occupies(*node) && self.hosts.by_id.contains_key(node));
        // An operator may have accepted that copy meanwhile.
        let is_chosen = self.records_of(transfer).any(|(key, used)| {
            Some(used.node) == node
                && used.data.is_chosen
                && self.records.services.contains_key(&key.service)
        });
        if node.is_none() || is_chosen || transfer.status.result.is_some() {
            return Some(if transfer.phase == Undoing {
                Failed
            } else {
                Done
            });
        }
        (transfer.phase == Switching && self.users(transfer).is_empty()).then_some(Retiring)
    }

    fn switch_records(&mut self, transfer: &VolumeTransfer) {
        let Some(target) = transfer.target.and_then(|node| self.hosts.by_id.get(&node)) else {
            return;
        };
        let records = self
            .records_of(transfer)
            .filter(|(_, used)| transfer.nodes().any(|node| node == used.node));
        for (key, mut used) in
            Vec::from_iter(records.map(|(key, used)| (key.clone(), used.clone())))
        {
            identity::relocate(
                &mut used,
                target,
                transfer.new_identity(&key.volume),
                self.input.workloads.revision,
            );
            self.records.replace(key, used);
            self.changes += 1;
        }
    }

    /// Returns the tasks that are in a transfer's way, and have not ended.
    pub(super) fn users(&self, transfer: &VolumeTransfer) -> Vec<&'a Task> {
        let all = self.input.workloads.tasks.values().map(AsRef::as_ref);
        all.filter(|task| !self.hosts.is_over(task) && self.is_user(transfer, task))
            .collect()
    }

    fn is_user(&self, transfer: &VolumeTransfer, task: &Task) -> bool {
        let Some(node) = task.plan.node.filter(|node| transfer.occupies(*node)) else {
            return false;
        };
        let Some(version) = self.input.versions.of_task(task) else {
            return false;
        };
        if transfer.volumes.keys().any(|name| task.has_anonymous(name)) {
            return true;
        }
        volumes::places(&version.spec, task.plan.slot, None)
            .iter()
            .any(|place| {
                let is_harmless = transfer.kind == TransferKind::Export && !place.is_writable;
                !is_harmless
                    && transfer
                        .volumes
                        .contains_key(&self.actual_name(place, task.service, node))
            })
    }

    /// Returns the transfer during which a task must not run.
    pub(super) fn transfer_before(&self, task: &Task) -> Option<&VolumeTransfer> {
        self.transfers
            .iter()
            .find(|it| it.phase != Preparing && self.is_user(it, task))
    }
}

impl WorkloadPlanner<'_, '_> {
    /// Stops the tasks of a slot that are in a transfer's way, and sends their successor after the data.
    pub(super) fn follow_transfers(&mut self, slot: &mut SlotTasks<'_>) {
        if self.round.transfers.is_empty() {
            return;
        }
        let mut stopped = None;
        for place in 0..slot.tasks.len() {
            let task = &slot.tasks[place];
            if task.is_wanted()
                && !task.status.state.has_ended()
                && let Some(transfer) = self.round.transfer_before(task)
                && (!task.plan.data.is_withheld || transfer.phase == Switching)
            {
                stopped.get_or_insert(Task::clone(task));
                self.desire(slot, place, Desired::Shutdown);
            }
        }
        if let Some(task) = stopped
            && slot.head().is_none()
        {
            self.add_instead_of(slot, &task, Cause::Restart);
            // Even a paused node takes it back.
            if let Some(node) = task.plan.node
                && self.round.hosts.is_up(node)
                && !self.has_left(node, slot.key)
                && !self.is_outdated(&task)
            {
                self.edit(slot, 0).node = Some(node);
                self.round.hosts.occupy(node, self.version);
            }
        }
        // Replicas that share a volume have no record to follow.
        if let (Slot::Number(_), Some(head)) = (slot.key, slot.head())
            && slot.tasks[head].plan.node.is_none()
            && let Some(target) = slot.tasks[head]
                .plan
                .home
                .and_then(|home| self.destination(home, slot.key))
        {
            self.edit(slot, head).home = Some(target);
        }
    }

    /// Whether a node is about to set aside a volume of a slot.
    pub(super) fn has_left(&self, node: NodeId, slot: Slot) -> bool {
        self.destination(node, slot).is_some()
    }

    fn destination(&self, source: NodeId, slot: Slot) -> Option<NodeId> {
        let mut switched = self
            .round
            .transfers
            .iter()
            .filter(|it| it.source == Some(source) && matches!(it.phase, Switching | Retiring));
        switched
            .find(|it| {
                volumes::names(&self.version.spec, slot)
                    .iter()
                    .any(|name| it.volumes.contains_key(name))
            })?
            .target
    }
}
