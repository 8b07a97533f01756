//! Storage failure: managers with a full, read-only or damaged disk. They stop voting and watch the other
//! managers like a worker, so their networks keep working.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use weft_model::Revision;
use weft_model::cause::{Advice, Cause};
use weft_model::command::Command;

use super::running::ActiveMembership;
use super::{Inner, OpenError, ProposeError};
use crate::consensus::RaftGroup;
use crate::log::RaftId;
use crate::store::{REBUILD, SAME_VERSION, StoreError, files};
use crate::wire::Quorum;

/// Interval of checks whether a manager has rejoined.
const LOOK: Duration = Duration::from_millis(20);

/// Time limit for the other managers to commit that this one starts again with an empty store.
const DECIDE: Duration = Duration::from_secs(10);

/// A node's participation in the Raft group.
#[derive(Clone, Default)]
pub(super) enum RaftParticipation {
    /// A worker: none.
    #[default]
    None,
    /// A manager that votes or is about to.
    Member(Arc<RaftGroup>),
    /// A manager that cannot use its store.
    Out(Arc<StorageFailure>),
}

impl From<Option<RaftGroup>> for RaftParticipation {
    fn from(group: Option<RaftGroup>) -> Self {
        group.map_or(Self::None, |group| Self::Member(Arc::new(group)))
    }
}

/// Reason why a manager cannot use its store.
#[derive(Debug)]
pub(super) struct StorageFailure {
    advice: Advice,
    cause: StorageFailureCause,
    /// The manager's Raft id before the failure, once known.
    raft_id: OnceLock<RaftId>,
}

/// Kind of store failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StorageFailureCause {
    /// Disk error, possibly temporary: the written data is intact as far as known.
    Disk,
    /// Data was lost; the other managers have copies.
    Damage,
    /// The data is intact, but a later version wrote it.
    Version,
    /// The data is intact, but the Raft membership had dropped this manager by this revision.
    Released(Revision),
}

impl StorageFailure {
    /// Creates an outage for a disk error.
    fn passing(why: &str) -> Self {
        Self {
            advice: Advice::new(
                Cause::Store,
                why,
                "free or repair the disk; it resumes by itself once the disk is writable",
            ),
            cause: StorageFailureCause::Disk,
            raft_id: OnceLock::new(),
        }
    }

    pub(super) fn advice(&self) -> &Advice {
        &self.advice
    }

    pub(super) fn why(&self) -> String {
        self.advice.to_string()
    }

    pub(super) fn cause(&self) -> StorageFailureCause {
        self.cause
    }

    /// The manager's Raft id before the failure. If unknown, it becomes `in_state`, the id in the cluster's
    /// state.
    pub(super) fn raft_id(&self, in_state: RaftId) -> RaftId {
        *self.raft_id.get_or_init(|| in_state)
    }

    /// The manager's Raft id before the failure, if known.
    pub(super) fn former(&self) -> Option<RaftId> {
        self.raft_id.get().copied()
    }
}

impl From<StoreError> for StorageFailure {
    fn from(error: StoreError) -> Self {
        let (cause, remedy) = match &error {
            StoreError::Io { .. } => return Self::passing(&error.to_string()),
            StoreError::Newer { .. } => (StorageFailureCause::Version, SAME_VERSION.to_owned()),
            StoreError::Missing { .. }
            | StoreError::Damaged { .. }
            | StoreError::Foreign { .. } => (StorageFailureCause::Damage, REBUILD.to_owned()),
        };
        Self {
            advice: Advice::of_message(Cause::Store, &error.to_string(), Some(&remedy)),
            cause,
            raft_id: OnceLock::new(),
        }
    }
}

/// Reason why a manager's copy of the cluster's state was not rebuilt.
#[derive(Debug, thiserror::Error)]
pub enum RejoinError {
    /// The node is not in a cluster.
    #[error("this node is not a member of a cluster; use weft init or weft join")]
    NotMember,
    /// Workers have no copy.
    #[error("this node is a worker and keeps no copy of the cluster's state")]
    Worker,
    /// The copy is intact.
    #[error("this manager's copy of the cluster's state is intact; there is nothing to rebuild")]
    Whole,
    /// The disk fails, and rebuilding needs it.
    #[error("cannot rebuild the copy while the disk fails: {0}")]
    Disk(String),
    /// No other manager has a copy.
    #[error(
        "this is the cluster's only manager, so there is no other copy; if you have a backup, \
         leave the cluster (weft leave --force), which saves the damaged files, and restore it (weft restore FILE)"
    )]
    Alone,
    /// The other managers have no quorum without this one.
    #[error(
        "the other managers have no quorum without this one: {} of {} reachable, {} needed; start \
         more managers, or recover the cluster on one of them (weft init --force-new-cluster)",
        .0.reachable, .0.total, .0.needed
    )]
    NoQuorum(Quorum),
    /// The cluster rejected the change.
    #[error(transparent)]
    Propose(ProposeError),
    /// The rebuild was committed but did not finish in time.
    #[error("the copy is not rebuilt after {0:?}; the rebuild continues, see weft status")]
    Unfinished(Duration),
}

impl From<ProposeError> for RejoinError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NoLeader(quorum) => Self::NoQuorum(quorum),
            other => Self::Propose(other),
        }
    }
}

impl Inner {
    /// Stops a Raft group that gets no more entries, so that the node learns its role from another manager.
    pub(super) async fn retire(&self, running: &Arc<ActiveMembership>, at: Revision) {
        let Some(group) = running.group() else { return };
        let why = "the cluster has changed this manager's role in its absence";
        tracing::info!("{why}");
        running.set_part(RaftParticipation::Out(Arc::new(StorageFailure {
            advice: Advice::new(Cause::Store, why, "it adopts the new role by itself"),
            cause: StorageFailureCause::Released(at),
            raft_id: group.id().into(),
        })));
        group.stop().await;
    }

    /// Restarts Raft with the existing store if the disk allows it.
    pub(super) async fn resume_managing(
        &self,
        running: &Arc<ActiveMembership>,
    ) -> Result<(), String> {
        let outage = match running.part() {
            RaftParticipation::None => return Ok(()),
            RaftParticipation::Member(group) => {
                let outage = StorageFailure::passing(&group.failure().unwrap_or_default());
                outage.raft_id(group.id());
                tracing::warn!(
                    why = outage.why(),
                    "this manager does not take part in Raft for now"
                );
                let why = outage.why();
                // First, so that the node watches the other managers from now on.
                running.set_part(RaftParticipation::Out(Arc::new(outage)));
                group.stop().await;
                return Err(why);
            }
            RaftParticipation::Out(outage) => outage,
        };
        match self.reopen(running).await {
            Ok(group) => {
                running.set_part(RaftParticipation::Member(Arc::new(group)));
                tracing::info!("this manager takes part in Raft again");
                Ok(())
            }
            Err(next) => {
                let why = next.why();
                if let Some(id) = outage.former() {
                    next.raft_id(id);
                }
                if next.advice != outage.advice {
                    running.set_part(RaftParticipation::Out(Arc::new(next)));
                }
                Err(why)
            }
        }
    }

    async fn reopen(&self, running: &ActiveMembership) -> Result<RaftGroup, StorageFailure> {
        let dir = self.config.data_dir.clone();
        let place = dir.display().to_string();
        let room = weft_base::task::blocking(move || files::try_room(&dir)).await;
        let room = room.unwrap_or_else(|error| Err(std::io::Error::other(error)));
        room.map_err(|error| {
            StorageFailure::passing(&format!("cannot write to {place}: {error}"))
        })?;
        let identity = running.transport.identity();
        let identity =
            identity.ok_or_else(|| StorageFailure::passing("the agent is shutting down"))?;
        let store = match self.open_store(&identity).await {
            Ok(store) => store,
            Err(OpenError::Store(error)) => return Err(error.into()),
            Err(error) => return Err(StorageFailure::passing(&error.to_string())),
        };
        let group = self.start_group(store, &running.transport).await;
        group.map_err(|error| StorageFailure::passing(&error))
    }

    /// See [`super::ControlPlane::rejoin`].
    pub(super) async fn rejoin(&self, timeout: Duration) -> Result<(), RejoinError> {
        let deadline = Instant::now() + timeout;
        let running = self.running().ok_or(RejoinError::NotMember)?;
        match running.part() {
            RaftParticipation::None => return Err(RejoinError::Worker),
            RaftParticipation::Member(_) => return Err(RejoinError::Whole),
            RaftParticipation::Out(outage) if outage.cause() != StorageFailureCause::Damage => {
                return Err(RejoinError::Disk(outage.why()));
            }
            RaftParticipation::Out(_) => {}
        }
        if running
            .managers()
            .iter()
            .all(|(node, _)| *node == running.node)
        {
            return Err(RejoinError::Alone);
        }
        let command = Command::RejoinManager { id: running.node };
        running
            .propose(command, timeout.min(self.config.timing.scaled(DECIDE)))
            .await?;
        // The rebuild continues even if this call is cancelled.
        let rebuilt = async {
            loop {
                match running.group() {
                    Some(group) => return group.voting().await,
                    None => tokio::time::sleep(LOOK).await,
                }
            }
        };
        let done = timeout_at(deadline, rebuilt).await;
        done.map_err(|_| RejoinError::Unfinished(timeout))
    }
}

impl ActiveMembership {
    /// Keeps the list of managers on disk up to date. Managers need it as well as workers: without the store
    /// it is the only way to find the others.
    pub(super) async fn keep_remembering(&self) {
        let mut items = self.hub.subscribe(None);
        while items.next_node_change().await.is_some() {
            self.remember_managers();
        }
    }
}
