use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::{ClientWriteError, Fatal, RaftError};
use openraft::network::RPCOption;
use openraft::raft::AppendError;
use openraft::{
    Instant as _, RaftMetrics, RaftNetworkFactory as _, RaftNetworkV2 as _, ReadPolicy,
};
use tokio::sync::watch;
use tokio::time::Instant;
use weft_model::command::{Outcome, Proposal};
use weft_model::timing::Timing;
use weft_model::{NodeId, Revision, codec};
use weft_transport::Transport;

use super::elections::{self, Election};
use super::machine::{Machine, Replica, Snapshot};
use super::network::RaftTransport;
use super::reversion::ReversionChecks;
use super::timers::settings;
use super::{Compaction, StoreStatus};
use crate::log::{Payload, RaftId, RaftMember, TypeConfig, VoteRequest, frozen};
use crate::store::{FlushTimes, Store};
use crate::watch::WatchHub;
use crate::wire::{Failure, Request, Response, SnapshotPiece};

pub(super) type Raft = openraft::Raft<TypeConfig, Machine>;
pub(super) type Metrics = RaftMetrics<TypeConfig>;

/// Error of a manager that was left behind when the cluster was recovered without it.
pub(crate) const LEFT_BEHIND: &str = "the cluster was recovered without this manager \
     (--force-new-cluster or restore), so this manager's state is obsolete; run `weft leave \
     --force` here, then join again";

/// One manager's membership of the Raft group.
pub(crate) struct RaftGroup {
    pub(super) raft: Raft,
    /// See [`elections::watch`].
    pub(super) elections: watch::Receiver<Election>,
    replica: Replica,
    pub(super) store: Store,
    pub(super) compaction: Compaction,
    pub(super) network: RaftTransport,
    /// The manager whose start the leader awaits, and since when.
    pub(super) awaited: Mutex<Option<(RaftId, Instant)>>,
    incoming: tokio::sync::Mutex<Incoming>,
    /// Whether other managers' requests are refused, because openraft stops.
    stopping: AtomicBool,
    pub(super) checks: ReversionChecks,
    /// A revision by which the leader's membership had dropped this manager, if no log entry has said so.
    pub(crate) released: OnceLock<Revision>,
}

/// Snapshot that is being received.
#[derive(Default)]
struct Incoming {
    piece_of: Option<(frozen::Vote, frozen::SnapshotMeta, u64)>,
    data: Vec<u8>,
}

/// Failure of a proposal.
#[derive(Debug)]
pub(crate) enum WriteError {
    /// Another manager leads, or none.
    NotLeader(Option<RaftMember>),
    /// The outcome is unknown; retry with the same request ID.
    Unknown,
    /// openraft has stopped after a failure.
    Stopped(String),
    /// The cluster was recovered without this manager, so its log is obsolete.
    LeftBehind,
}

/// Configuration of a [`RaftGroup`], besides the store.
pub(crate) struct GroupConfig {
    pub(crate) timing: Timing,
    pub(crate) compaction: Compaction,
    pub(crate) hub: WatchHub,
    pub(crate) transport: Transport,
}

impl RaftGroup {
    /// Starts the Raft node: loads the snapshot and applies the entries known to be committed.
    pub(crate) async fn start(store: Store, config: GroupConfig) -> Result<Self, String> {
        let replica = Replica::default();
        let machine = Machine::new(replica.clone(), config.hub, store.snapshots());
        let network = RaftTransport {
            transport: config.transport,
            replica: replica.clone(),
            timing: config.timing,
        };
        let settings = settings(&config.timing, &config.compaction)?;
        let id = store.header.raft_id;
        let raft = Raft::new(
            id,
            Arc::new(settings),
            network.clone(),
            store.log(),
            machine,
        )
        .await;
        let raft = match raft {
            Ok(raft) => raft,
            Err(error) => {
                store.close().await;
                return Err(error.to_string());
            }
        };
        let group = Self {
            elections: elections::watch(&raft),
            raft,
            replica,
            store,
            compaction: config.compaction,
            network,
            awaited: Mutex::default(),
            released: OnceLock::new(),
            incoming: tokio::sync::Mutex::default(),
            stopping: AtomicBool::new(false),
            checks: ReversionChecks::default(),
        };
        group.renew_checkpoint();
        Ok(group)
    }

    /// Initialises a new group with this manager as its only member.
    pub(crate) async fn bootstrap(&self, peer: RaftMember) -> Result<(), String> {
        let members = BTreeMap::from([(self.id(), peer)]);
        self.raft
            .initialize(members)
            .await
            .map_err(|error| error.to_string())
    }

    /// Requests a transfer of leadership to another manager, without waiting for it.
    pub(crate) async fn hand_over(&self, to: RaftId) {
        if let Err(error) = self.raft.trigger().transfer_leader(to).await {
            tracing::debug!(%error, "leadership transfer failed");
        }
    }

    /// Stops openraft's tasks and closes the store.
    pub(crate) async fn stop(&self) {
        // openraft logs an error for each request after its end.
        self.stopping.store(true, Ordering::Relaxed);
        if let Err(error) = self.raft.try_shutdown().await {
            tracing::warn!(%error, "Raft did not shut down cleanly");
        }
        self.store.close().await;
    }

    pub(crate) fn id(&self) -> RaftId {
        self.store.header.raft_id
    }

    pub(crate) fn replica(&self) -> &Replica {
        &self.replica
    }

    pub(super) fn timing(&self) -> &Timing {
        &self.network.timing
    }

    pub(crate) fn flush_times(&self) -> FlushTimes {
        self.store.flush_times()
    }

    /// Returns a copy of the metrics, because a borrowed reference would block openraft.
    pub(crate) fn metrics(&self) -> Metrics {
        self.raft.metrics().borrow_watched().clone()
    }

    /// Returns the voters known to this manager.
    pub(crate) fn voters(&self) -> Vec<NodeId> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let config = &metrics.membership_config;
        let peers = config.voter_ids().filter_map(|id| config.get_node(&id));
        peers.map(|peer| peer.node).collect()
    }

    /// Returns whether this manager leads. openraft considers an isolated leader as leading until it
    /// learns of the next one, so a quorum must also have responded recently.
    pub(crate) fn is_leader(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let alone = metrics.membership_config.voter_ids().eq([metrics.id]);
        let heard = metrics.last_quorum_acked;
        let is_followed = heard.is_some_and(|at| at.elapsed() < self.timing().contact());
        metrics.state.is_leader() && (alone || is_followed)
    }

    /// Confirms with a quorum that this manager leads, so that its state is current.
    pub(crate) async fn confirm_leadership(&self) -> bool {
        // The confirmation would send heartbeats.
        if self.is_paused() {
            return false;
        }
        let confirmed = self.raft.ensure_linearizable(ReadPolicy::ReadIndex);
        let confirmed = tokio::time::timeout(self.timing().contact(), confirmed).await;
        matches!(confirmed, Ok(Ok(_)))
    }

    /// Returns the leader known to this manager; an isolated leader returns itself.
    pub(crate) fn leader(&self) -> Option<(RaftId, Option<RaftMember>)> {
        // Same metrics as `leader_other_than`, so that both agree.
        let metrics = self.raft.server_metrics().borrow_watched().clone();
        let id = metrics.current_leader?;
        Some((id, metrics.membership_config.get_node(&id).copied()))
    }

    /// Resolves when the leader differs from `known`, or there is none.
    pub(crate) async fn leader_other_than(&self, known: Option<RaftId>) {
        let (mut elections, metrics) = (self.elections.clone(), self.raft.server_metrics());
        // The metrics are ahead of the channel, and `known` may be as well.
        let differs = |_: &Election| metrics.borrow_watched().current_leader != known;
        if elections.wait_for(differs).await.is_err() {
            // openraft has stopped, so the leader will never change.
            std::future::pending().await
        }
    }

    /// Commits and applies a proposal; only the leader can.
    pub(crate) async fn write(&self, proposal: Arc<Proposal>) -> Result<Outcome, WriteError> {
        if self.replica.is_left_behind() {
            return Err(WriteError::LeftBehind);
        }
        match self.raft.client_write(Payload(proposal)).await {
            Ok(response) => response.data.0.ok_or(WriteError::Unknown),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
                Err(WriteError::NotLeader(to.leader_node))
            }
            // An orderly stop is no failure, and the next leader may still commit the entry.
            Err(RaftError::APIError(_) | RaftError::Fatal(Fatal::Stopped)) => {
                Err(WriteError::Unknown)
            }
            Err(RaftError::Fatal(fatal)) => Err(WriteError::Stopped(fatal.to_string())),
        }
    }

    /// Handles another manager's Raft request; returns `None` for other requests.
    pub(crate) async fn answer(&self, request: Request) -> Option<Response> {
        if self.replica.is_left_behind() {
            return Some(Response::Failed(Failure::LeftBehind));
        }
        let stopping = self.stopping.load(Ordering::Relaxed);
        Some(match request {
            Request::Append(_)
            | Request::Vote(_)
            | Request::PreVote(_)
            | Request::Snapshot(_)
            | Request::TransferLeader(_)
                if stopping =>
            {
                other("this manager is shutting down")
            }
            Request::Append(request) => self.append(request).await,
            Request::Vote(request) => self
                .raft
                .vote(request.into())
                .await
                .map_or_else(other, |response| Response::Vote(response.into())),
            Request::PreVote(request) => self
                .raft
                .pre_vote(request.into())
                .await
                .map_or_else(other, |response| Response::Vote(response.into())),
            Request::Snapshot(piece) => self.take_piece(*piece).await,
            Request::TransferLeader(request) => {
                match self.raft.handle_transfer_leader(request.into()).await {
                    Ok(Ok(())) => Response::Done,
                    Ok(Err(error)) => other(error),
                    Err(error) => other(error),
                }
            }
            Request::Removed(id) => {
                let metrics = self.metrics();
                let gone = metrics.committed_membership_config.get_node(&id).is_none();
                // A new manager is in the state before it is in the membership.
                let is_wanted = self.replica.with(|state| state.raft_node(id).is_some());
                Response::Removed(self.is_leader() && gone && !is_wanted)
            }
            Request::Votes(id) => {
                let metrics = self.metrics();
                let config = &metrics.committed_membership_config;
                let settled = config.get_joint_config().len() == 1;
                let votes = settled && config.voter_ids().any(|voter| voter == id);
                Response::Votes(self.is_leader() && votes)
            }
            _ => return None,
        })
    }

    async fn append(&self, request: frozen::AppendRequest) -> Response {
        let request = request.into();
        if self.contradicts_applied(&request).await {
            return other("the entries contradict this manager's committed ones");
        }
        let response = match self.raft.append_entries(request).await {
            Ok(response) => response,
            Err(error) => return other(error),
        };
        if !matches!(response, Err(AppendError::HigherVote(_))) {
            self.replica.note_contact();
        }
        Response::Append(response.into())
    }

    async fn take_piece(&self, piece: SnapshotPiece) -> Response {
        let mut incoming = self.incoming.lock().await;
        if piece.total > codec::MAX_LEN as u64 {
            return other("the snapshot exceeds the size limit");
        }
        let key = (piece.vote, piece.meta, piece.total);
        if piece.offset == 0 {
            *incoming = Incoming {
                piece_of: Some(key.clone()),
                data: piece.data.0,
            };
        } else if incoming.piece_of.as_ref() == Some(&key)
            && incoming.data.len() as u64 == piece.offset
        {
            incoming.data.extend_from_slice(&piece.data.0);
        } else {
            return Response::SnapshotTaken(0);
        }
        let (vote, meta, total) = key;
        let taken = incoming.data.len() as u64;
        if taken > total {
            *incoming = Incoming::default();
            return other("the snapshot is longer than announced");
        }
        if taken < total {
            return Response::SnapshotTaken(taken);
        }
        let whole = std::mem::take(&mut *incoming);
        let snapshot = Snapshot {
            meta: meta.into(),
            snapshot: Bytes::from(whole.data),
        };
        match self.raft.install_full_snapshot(vote.into(), snapshot).await {
            Ok(response) => Response::SnapshotInstalled(response.vote.into()),
            Err(error) => other(error),
        }
    }

    /// Shows the last committed entry to a manager of a later history, whose answer may leave this one behind. An
    /// election would show the last entry of the log, which may never have been committed.
    pub(crate) async fn ask_if_left_behind(&self, node: NodeId) {
        let metrics = self.metrics();
        let mut members = metrics.membership_config.nodes();
        let Some((id, peer)) = members.find(|(_, peer)| peer.node == node) else {
            return;
        };
        let mut client = self.network.clone().new_client(*id, peer).await;
        let question = VoteRequest::new(metrics.vote, metrics.last_applied);
        // The client records the answer.
        let _ = client
            .pre_vote(question, RPCOption::new(self.timing().contact()))
            .await;
    }

    /// Returns why this manager no longer takes part in consensus, if so.
    pub(crate) fn fault(&self) -> Option<String> {
        if self.replica.is_left_behind() {
            return Some(LEFT_BEHIND.to_owned());
        }
        self.failure()
    }

    /// Returns why openraft has stopped, if so. It stops when the store fails; only a new group
    /// recovers from that.
    pub(crate) fn failure(&self) -> Option<String> {
        let ended = self.metrics().running_state.err()?;
        Some(self.store.failure().unwrap_or_else(|| ended.to_string()))
    }

    /// Resolves when openraft has stopped.
    pub(crate) async fn failed(&self) {
        let mut elections = self.elections.clone();
        while elections.changed().await.is_ok() {}
        // openraft publishes the reason of every end except a panic.
        if self.metrics().running_state.is_ok() {
            weft_base::task::TaskFailure::ended("Raft").report();
        }
    }

    pub(crate) fn store_status(&self) -> StoreStatus {
        let metrics = self.metrics();
        let index = |id: Option<crate::log::LogId>| id.map_or(0, |id| id.index);
        StoreStatus {
            last_log: metrics.last_log_index.unwrap_or(0),
            applied: index(metrics.last_applied),
            snapshot: index(metrics.snapshot),
            purged: index(metrics.purged),
        }
    }
}

fn other(error: impl ToString) -> Response {
    Response::Failed(Failure::Other(error.to_string()))
}
