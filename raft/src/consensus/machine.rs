use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use tokio::sync::watch;
use tokio::time::Instant;
use weft_base::mutex;
use weft_model::state::State;
use weft_model::{Revision, codec};

use super::history::{self, Positions};
use crate::log::{Entry, LogId, Reply, SnapshotMeta, StoredMembership, TypeConfig};
use crate::store::SnapshotStore;
use crate::watch::WatchHub;
use crate::wire::Position;

pub(crate) type Snapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, Bytes>;

/// State machine for openraft. The state is in memory; a restart rebuilds it from the last snapshot and the
/// committed part of the log.
#[derive(Debug)]
pub(crate) struct Machine {
    replica: Replica,
    hub: WatchHub,
    snapshots: SnapshotStore,
}

/// Shared read access to the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replica {
    inner: Arc<RwLock<AppliedState>>,
    /// Whether the cluster was recovered without this manager's history, see [`super::history`].
    left_behind: Arc<AtomicBool>,
    /// Whether the leader's log lacks entries that this manager has applied.
    diverged: watch::Sender<bool>,
    /// Last time that this manager led a quorum or accepted a message of a leader.
    contact: Arc<Mutex<Option<Instant>>>,
    /// Size of the latest snapshot.
    snapshot_bytes: Arc<AtomicUsize>,
}

#[derive(Debug, Default)]
struct AppliedState {
    state: State,
    applied: Option<LogId>,
    membership: StoredMembership,
    positions: Positions,
}

impl Replica {
    /// Reads the state in place. `look` must be short, because applying entries waits for it.
    pub(crate) fn with<R>(&self, look: impl FnOnce(&State) -> R) -> R {
        look(&self.read().state)
    }

    /// Returns a copy of the state and its last log entry.
    pub(crate) fn copy(&self) -> (State, Option<LogId>) {
        let inner = self.read();
        (inner.state.clone(), inner.applied)
    }

    /// Returns the position of a revision; `None` if it is not applied yet, or too old.
    pub(crate) fn position(&self, revision: Revision) -> Option<Position> {
        let inner = self.read();
        let is_applied = revision <= inner.state.view().revision;
        inner.positions.at(revision).filter(|_| is_applied)
    }

    /// Whether the applied entries include a position, as far as they are remembered; `None` if it is ahead.
    pub(crate) fn contains(&self, position: Position) -> Option<bool> {
        let inner = self.read();
        let revision = inner.state.view().revision;
        let own = inner.positions.at(position.revision);
        let is_same = history::number(revision) == history::number(position.revision);
        (position.revision <= revision).then(|| is_same && own.is_none_or(|own| own == position))
    }

    /// Returns the last applied entry.
    pub(super) fn applied(&self) -> Option<LogId> {
        self.read().applied
    }

    /// Returns the size of the latest snapshot; 0 if there is none.
    pub(super) fn snapshot_bytes(&self) -> usize {
        self.snapshot_bytes.load(Ordering::Relaxed)
    }

    /// Records that the leader's log lacks entries that this manager has applied.
    pub(crate) fn note_divergence(&self) {
        self.diverged.send_replace(true);
    }

    pub(crate) fn has_diverged(&self) -> bool {
        *self.diverged.borrow()
    }

    /// Resolves after [`Self::note_divergence`].
    pub(crate) async fn diverged(&self) {
        // Cannot fail, because this value holds a sender.
        let _ = self
            .diverged
            .subscribe()
            .wait_for(|diverged| *diverged)
            .await;
    }

    pub(super) fn note_contact(&self) {
        *mutex::lock(&self.contact) = Some(Instant::now());
    }

    /// Returns when this manager last led a quorum or accepted a message of a leader.
    pub(crate) fn last_contact(&self) -> Option<Instant> {
        *mutex::lock(&self.contact)
    }

    /// Whether [`Self::last_contact`] is younger than `age`.
    pub(crate) fn was_led_within(&self, age: Duration) -> bool {
        self.last_contact().is_some_and(|at| at.elapsed() < age)
    }

    /// Records that the cluster was recovered without this manager, as another manager reported.
    pub(super) fn leave_behind(&self) {
        if !self.left_behind.swap(true, Ordering::Relaxed) {
            tracing::error!("{}", super::group::LEFT_BEHIND);
        }
    }

    /// Whether the cluster was recovered without this manager.
    pub(crate) fn is_left_behind(&self) -> bool {
        self.left_behind.load(Ordering::Relaxed)
    }

    fn read(&self) -> RwLockReadGuard<'_, AppliedState> {
        self.inner.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, AppliedState> {
        self.inner.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Machine {
    /// Creates an empty state machine that publishes its changes to `hub`.
    pub(crate) fn new(replica: Replica, hub: WatchHub, snapshots: SnapshotStore) -> Self {
        Self {
            replica,
            hub,
            snapshots,
        }
    }

    fn apply_one(&self, entry: &Entry) -> Reply {
        let index = entry.log_id.index;
        let mut inner = self.replica.write();
        inner.applied = Some(entry.log_id);
        let former = inner.state.view().revision;
        let (reply, changes) = match &entry.payload {
            EntryPayload::Blank => {
                inner.state.advance(index);
                (Reply(None), Vec::new())
            }
            EntryPayload::Normal(payload) => {
                let (outcome, changes) = inner.state.apply(index, &payload.0);
                (Reply(Some(outcome)), changes)
            }
            EntryPayload::Membership(membership) => {
                inner.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
                inner.state.advance(index);
                (Reply(None), Vec::new())
            }
        };
        let applied = &mut *inner;
        applied.positions.push(&applied.state);
        drop(inner);
        if self.hub.revision() < former {
            // The hub has ignored entries while it had a worker's part of the state, so these changes would not fit.
            self.hub
                .reset(self.replica.with(|state| state.view().clone()));
        } else {
            self.hub.publish(index, changes.into());
        }
        reply
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = SnapshotWriter;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let inner = self.replica.read();
        Ok((inner.applied, inner.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let reply = self.apply_one(&entry);
            if let Some(responder) = responder {
                responder.send(reply);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotWriter {
        let inner = self.replica.read();
        SnapshotWriter {
            state: inner.state.clone(),
            meta: SnapshotMeta {
                last_log_id: inner.applied,
                last_membership: inner.membership.clone(),
            },
            snapshots: self.snapshots.clone(),
            bytes: self.replica.snapshot_bytes.clone(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: Bytes) -> io::Result<()> {
        let encoded = data.clone();
        let state = weft_base::task::blocking(move || codec::decode::<State>(&encoded))
            .await
            .map_err(io::Error::other)?
            .map_err(io::Error::other)?;
        self.replica
            .snapshot_bytes
            .store(data.len(), Ordering::Relaxed);
        // At start, this is the snapshot that was just read from the disk.
        let known = self.snapshots.load().await?;
        if known.is_none_or(|(known, _)| known.last_log_id != meta.last_log_id) {
            self.snapshots.save(meta, data).await?;
        }
        let view = state.view().clone();
        {
            let mut inner = self.replica.write();
            inner.positions = Positions::default();
            inner.positions.push(&state);
            inner.state = state;
            inner.applied = meta.last_log_id;
            inner.membership = meta.last_membership.clone();
        }
        self.hub.reset(view);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let loaded = self.snapshots.load().await?;
        Ok(loaded.map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}

/// Writes a snapshot from a copy of the state (copies the maps; rows are shared).
#[derive(Debug)]
pub(crate) struct SnapshotWriter {
    state: State,
    meta: SnapshotMeta,
    snapshots: SnapshotStore,
    /// Receives the snapshot's size.
    bytes: Arc<AtomicUsize>,
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotWriter {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let state = std::mem::take(&mut self.state);
        let data = weft_base::task::blocking(move || codec::encode(&state))
            .await
            .map_err(io::Error::other)?
            .map_err(io::Error::other)?;
        let data = Bytes::from(data);
        self.snapshots.save(&self.meta, data.clone()).await?;
        self.bytes.store(data.len(), Ordering::Relaxed);
        Ok(Snapshot {
            meta: self.meta.clone(),
            snapshot: data,
        })
    }
}

#[cfg(test)]
mod tests {
    use openraft::vote::leader_id_adv::LeaderId;
    use weft_model::View;
    use weft_model::command::Command;
    use weft_model::state::testing::{init_cluster, network_spec, node_id, proposal};

    use super::*;
    use crate::log::Payload;
    use crate::store::Store;
    use crate::store::tests::{claim, header};
    use crate::watch::WatchLimits;

    #[tokio::test]
    async fn promoted_worker_misses_no_change() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::create(dir.path(), header(), claim(dir.path())).unwrap();
        let hub = WatchHub::new(View::default(), WatchLimits::default());
        let machine = Machine::new(Replica::default(), hub.clone(), store.snapshots());
        let apply = |index, command| {
            machine.apply_one(&Entry {
                log_id: LogId::new(
                    LeaderId {
                        term: 1,
                        node_id: 1,
                    },
                    index,
                ),
                payload: EntryPayload::Normal(Payload(Arc::new(proposal(index, command)))),
            });
            machine.replica.with(|state| state.view().clone())
        };
        let create = |number, name| Command::CreateNetwork(Box::new(network_spec(number, name)));
        let first = apply(1, Command::Init(Box::new(init_cluster())));
        hub.reset_part(first.clone(), node_id(1));
        apply(2, create(7, "missed"));
        // Another manager's complete view arrives late.
        hub.reset(first);
        let last = apply(3, create(8, "next"));
        assert_eq!(*hub.view(), last);
    }
}
