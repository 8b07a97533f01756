//! Role reconciliation: promotes, demotes or removes this node as the cluster's state requires.

use std::sync::{Arc, Weak};
use std::time::Duration;

use weft_model::{Revision, View};

use super::running::ActiveMembership;
use super::saved_view::SavedView;
use super::storage_failure::{RaftParticipation, StorageFailure, StorageFailureCause};
use super::{Inner, LeaveError, local};
use crate::log::RaftId;

/// Retry interval after a failure.
const PAUSE: Duration = Duration::from_millis(200);
/// Retry interval while the disk rejects writes.
const DISK_PAUSE: Duration = Duration::from_secs(1);

const UNKNOWN_ROLE: &str = "no manager has sent the current state yet";

/// Reconciles the node's role for as long as the control plane exists.
pub(super) async fn keep(inner: Weak<Inner>) {
    let Some((mut items, told)) = inner.upgrade().map(|inner| {
        let items = inner.hub.subscribe(inner.hub.revision());
        (items, Arc::clone(&inner.astray))
    }) else {
        return;
    };
    let mut again = Some(PAUSE);
    let mut said = String::new();
    loop {
        tokio::select! {
            changed = items.next_node_change() => if changed.is_none() {
                return;
            },
            () = told.notified() => {}
            () = tokio::time::sleep(again.unwrap_or_default()), if again.is_some() => {}
        }
        let Some(inner) = inner.upgrade() else { return };
        again = match inner.take_place().await {
            Ok(()) => {
                said.clear();
                None
            }
            Err(error) => {
                if error != said {
                    tracing::info!(%error, "this node has not adopted its new role yet");
                    said = error;
                }
                let outage = inner.running().and_then(|running| running.outage());
                Some(outage.map_or(PAUSE, |_| DISK_PAUSE))
            }
        };
    }
}

impl Inner {
    async fn take_place(&self) -> Result<(), String> {
        let Some(running) = self.running() else {
            return Ok(());
        };
        match running.due() {
            RoleStep::Nothing => return Ok(()),
            RoleStep::Leave if running.doubts_removal().await => return Ok(()),
            _ => {}
        }
        let _changing = self.change.lock().await;
        // The node may have left or joined another cluster before the lock was acquired.
        let Some(running) = self.running() else {
            return Ok(());
        };
        match running.due() {
            RoleStep::Nothing => Ok(()),
            RoleStep::Work => {
                self.end_managing(&running).await?;
                // The node may have been promoted again in the meantime.
                match running.due() {
                    RoleStep::Manage(raft_id) => self.begin_managing(&running, raft_id).await,
                    _ => Ok(()),
                }
            }
            RoleStep::Manage(raft_id) => self.begin_managing(&running, raft_id).await,
            RoleStep::Replace => match running.group() {
                Some(group) => self.rebuild_diverged(&running, &group).await,
                None => Ok(()),
            },
            RoleStep::Retire(at) => {
                self.retire(&running, at).await;
                Err(UNKNOWN_ROLE.to_owned())
            }
            RoleStep::Await => Err(UNKNOWN_ROLE.to_owned()),
            RoleStep::Resume => self.resume_managing(&running).await,
            RoleStep::Rebuild(raft_id) => {
                // Until the former Raft id is released, messages to it still arrive here.
                if !running.is_released().await {
                    return Err(
                        "the Raft membership still contains this node's former Raft id".to_owned(),
                    );
                }
                self.begin_managing(&running, raft_id).await
            }
            RoleStep::Leave => self.be_dismissed(&running).await,
        }
    }

    async fn be_dismissed(&self, running: &ActiveMembership) -> Result<(), String> {
        if !running.is_released().await {
            return Err("the Raft membership still contains this node".to_owned());
        }
        let cluster = running.cluster;
        tracing::warn!(%cluster, "this node was removed from its cluster; removing its networks");
        // First, so that the removal is on record before the membership disappears.
        local::note_removal(&self.config.data_dir, Some(cluster)).map_err(|e| e.to_string())?;
        self.forget(running).await.map_err(|e| e.to_string())
    }

    /// Ends a membership and removes its files from the data directory.
    pub(super) async fn forget(&self, running: &ActiveMembership) -> Result<(), LeaveError> {
        self.set_running(None);
        running.stop().await;
        self.forget_files()
    }

    /// Removes the files of an ended membership from the data directory.
    pub(super) fn forget_files(&self) -> Result<(), LeaveError> {
        local::remove_all(&self.config.data_dir)?;
        SavedView::discard(self.config.view_file.as_deref());
        self.vault.clear();
        self.set_locked(None);
        self.hub.reset(View::default());
        Ok(())
    }
}

/// Next step from the node's current role to the one in the cluster's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RoleStep {
    Nothing,
    /// Leave: the node was removed.
    Leave,
    /// Stop Raft: the node was demoted, or has a new Raft id.
    Work,
    /// Start Raft with this id.
    Manage(RaftId),
    /// Stop Raft and watch another manager: the membership had dropped this one by this revision.
    Retire(Revision),
    /// Wait for the state from another manager.
    Await,
    /// Restart Raft with the same id and store.
    Resume,
    /// Restart Raft with the same id and an empty store.
    Replace,
    /// Start Raft with a new id and an empty store.
    Rebuild(RaftId),
}

impl ActiveMembership {
    fn due(&self) -> RoleStep {
        let part = self.part();
        let raft_id = match &part {
            RaftParticipation::Member(group) => group.id(),
            RaftParticipation::None | RaftParticipation::Out(_) => 0,
        };
        let row = self.hub.with_view(|view| {
            let cluster = view.cluster.as_ref().map(|cluster| cluster.id);
            // At start a manager replays its log, including entries from before its promotion.
            let known = cluster == Some(self.cluster) && view.revision >= raft_id;
            known.then(|| view.nodes.get(&self.node).map(|node| node.raft_id))
        });
        if self.was_dismissed(row.map(|row| row.is_some())) {
            return RoleStep::Leave;
        }
        let wanted = row.flatten();
        match part {
            RaftParticipation::Member(group) if group.replica().has_diverged() => {
                return RoleStep::Replace;
            }
            RaftParticipation::Member(group) if group.failure().is_some() => {
                return RoleStep::Resume;
            }
            RaftParticipation::Member(group) if let Some(&at) = group.released.get() => {
                return RoleStep::Retire(at);
            }
            RaftParticipation::Out(outage) => return self.due_without_store(&outage, wanted),
            RaftParticipation::None | RaftParticipation::Member(_) => {}
        }
        match wanted {
            None => RoleStep::Nothing,
            Some(wanted) if wanted == raft_id => RoleStep::Nothing,
            Some(wanted) if raft_id == 0 => RoleStep::Manage(wanted),
            Some(_) => RoleStep::Work,
        }
    }

    /// The next step for a manager that cannot use its store. `wanted` is its Raft id in the cluster's state, if
    /// known; 0 for a worker.
    fn due_without_store(&self, outage: &StorageFailure, wanted: Option<RaftId>) -> RoleStep {
        match (wanted, outage.cause()) {
            (Some(0), _) => RoleStep::Work,
            (Some(id), _) if outage.raft_id(id) != id => RoleStep::Rebuild(id),
            (_, StorageFailureCause::Released(at))
                if !self.is_led() || self.hub.revision() < at =>
            {
                RoleStep::Await
            }
            (_, StorageFailureCause::Disk | StorageFailureCause::Released(_)) => RoleStep::Resume,
            (_, StorageFailureCause::Damage | StorageFailureCause::Version) => RoleStep::Nothing,
        }
    }
}
