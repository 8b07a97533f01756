//! Guards against a majority of managers that has returned with older disks.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use weft_model::Revision;

use super::RaftGroup;
use crate::log::{AppendRequest, LogId};
use crate::wire::Position;

/// A manager's evidence about the other managers' logs.
#[derive(Debug, Default)]
pub(super) struct ReversionChecks {
    /// Position that the leader verifies next.
    checkpoint: Mutex<Option<Position>>,
    /// Highest revision that another manager has reported.
    committed: AtomicU64,
}

impl RaftGroup {
    /// Returns this manager's position at its start, or when its leader last verified one. A manager that started
    /// with an empty log takes its current one.
    pub(crate) fn checkpoint(&self) -> Option<Position> {
        if self.lock_checkpoint().is_none() {
            self.renew_checkpoint();
        }
        *self.lock_checkpoint()
    }

    pub(crate) fn renew_checkpoint(&self) {
        let replica = self.replica();
        let revision = replica.with(|state| state.view().revision);
        *self.lock_checkpoint() = replica.position(revision);
    }

    fn lock_checkpoint(&self) -> MutexGuard<'_, Option<Position>> {
        let checkpoint = self.checks.checkpoint.lock();
        checkpoint.unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a revision that another manager has applied.
    pub(crate) fn note_committed(&self, revision: Revision) {
        self.checks.committed.fetch_max(revision, Ordering::Relaxed);
    }

    /// Whether another manager has applied entries that this log lacks. Only reverted disks let such a manager win
    /// an election.
    pub(super) fn lacks_committed(&self) -> bool {
        self.store_status().last_log < self.checks.committed.load(Ordering::Relaxed)
    }

    /// Whether a leader sends a later entry for an index that this manager has applied. openraft must not see
    /// that. Records the divergence unless the request is outdated.
    pub(super) async fn contradicts_applied(&self, request: &AppendRequest) -> bool {
        let Some(applied) = self.replica().applied() else {
            return false;
        };
        let entries = request.entries.iter().map(|entry| entry.log_id);
        let mut ids = request.prev_log_id.into_iter().chain(entries);
        if !ids.any(|id: LogId| id.index <= applied.index && id > applied) {
            return false;
        }
        let own = self.raft.with_raft_state(|state| *state.vote_ref()).await;
        let is_current = own.is_ok_and(|own| request.vote.leader_id >= own.leader_id);
        if is_current {
            self.replica().note_divergence();
        }
        is_current
    }
}
