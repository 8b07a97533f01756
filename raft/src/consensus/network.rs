use std::future::Future;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{AppendError, SnapshotResponse, TransferLeaderResponse};
use openraft::{RaftNetworkFactory, RaftNetworkV2};
use weft_model::codec;
use weft_model::timing::Timing;
use weft_transport::{CallError, Transport};

use super::machine::{Replica, Snapshot};
use crate::log::{
    AppendRequest, AppendResult, LogId, RaftId, RaftMember, TransferLeaderRequest, TypeConfig,
    Vote, VoteRequest, VoteResponse, frozen,
};
use crate::wire::{Blob, Failure, Request, Response, SnapshotPiece};

/// Longer than a heartbeat, because the entries may be large and the follower writes them to disk.
const APPEND_TIMEOUT: Duration = Duration::from_secs(2);
/// Further time per byte, for 1 Mbit/s. An entry that never arrives in time would block all later ones.
const BYTE_TIME: Duration = Duration::from_micros(8);
/// Bytes of a snapshot per request.
const SNAPSHOT_PIECE: usize = 1 << 20;
/// Time limit per piece; the last one includes installing the snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);

/// Sends openraft's messages over the transport.
#[derive(Clone)]
pub(crate) struct RaftTransport {
    pub(super) transport: Transport,
    pub(super) replica: Replica,
    pub(super) timing: Timing,
}

impl RaftNetworkFactory<TypeConfig> for RaftTransport {
    type Network = RaftClient;

    async fn new_client(&mut self, target: RaftId, peer: &RaftMember) -> RaftClient {
        RaftClient {
            network: self.clone(),
            target,
            peer: *peer,
            acknowledged: None,
        }
    }
}

/// Sends messages to one other manager.
pub(crate) struct RaftClient {
    network: RaftTransport,
    target: RaftId,
    peer: RaftMember,
    /// Last log entry that the manager has confirmed to this client.
    acknowledged: Option<LogId>,
}

impl RaftClient {
    /// Current address of the manager: its row in the state is newer than the Raft membership.
    fn addr(&self) -> SocketAddr {
        let row = self
            .network
            .replica
            .with(|state| state.raft_node(self.target).map(|n| n.addr));
        row.unwrap_or(self.peer.addr)
    }

    async fn ask(&self, request: &Request, timeout: Duration) -> Result<Response, Failed> {
        // A leader that continued would keep the other managers from contacting it, and so from reporting
        // that the cluster was recovered without it.
        if self.network.replica.is_left_behind() {
            return Err(Failed::Unreachable(
                "the cluster was recovered without this manager".to_owned(),
            ));
        }
        let body = codec::encode(request).map_err(|error| Failed::Other(error.to_string()))?;
        let timeout = timeout + BYTE_TIME * body.len() as u32;
        let answer = self
            .network
            .transport
            .call(self.addr(), Some(self.peer.node), body, timeout)
            .await
            .map_err(|error| match error {
                CallError::TimedOut { .. } | CallError::Lost { .. } => {
                    Failed::Other(error.to_string())
                }
                other => Failed::Unreachable(other.to_string()),
            })?;
        let answer =
            codec::decode(&answer).map_err(|error| Failed::Unreachable(error.to_string()))?;
        // A group that has a leader has continued, and only the operator may give it up. Appends do not count,
        // because a new leader's first ones may show less of its log than it has.
        let RaftTransport {
            replica, timing, ..
        } = &self.network;
        if matches!(answer, Response::Failed(Failure::LeftBehind))
            && matches!(request, Request::PreVote(_))
            && !replica.was_led_within(timing.detection)
        {
            replica.leave_behind();
        }
        Ok(answer)
    }

    /// Logs a follower that lacks entries which it has confirmed.
    fn check_reversion(&mut self, result: &AppendResult) {
        match *result {
            Ok(stored) => self.acknowledged = stored,
            Err(AppendError::Conflict { log_id, .. }) if Some(log_id) <= self.acknowledged => {
                self.acknowledged = None;
                tracing::warn!(
                    node = %self.peer.node,
                    "a manager has returned with an older disk; sending it the lost changes"
                );
            }
            _ => {}
        }
    }
}

/// `Unreachable` makes openraft pause before the next attempt.
enum Failed {
    Unreachable(String),
    Other(String),
}

impl Failed {
    fn unexpected(response: &Response) -> Self {
        Self::Unreachable(match response {
            Response::Failed(failure) => format!("refused: {failure:?}"),
            _ => "unexpected response".to_owned(),
        })
    }
}

impl From<Failed> for RPCError<TypeConfig> {
    fn from(failed: Failed) -> Self {
        match failed {
            Failed::Unreachable(reason) => Unreachable::from_string(reason).into(),
            Failed::Other(reason) => NetworkError::from_string(reason).into(),
        }
    }
}

impl From<Failed> for StreamingError<TypeConfig> {
    fn from(failed: Failed) -> Self {
        RPCError::from(failed).into()
    }
}

impl RaftNetworkV2<TypeConfig> for RaftClient {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        request: AppendRequest,
        option: RPCOption,
    ) -> Result<AppendResult, RPCError<TypeConfig>> {
        let timeout = if request.entries.is_empty() {
            option.hard_ttl()
        } else {
            self.network.timing.scaled(APPEND_TIMEOUT)
        };
        let previous = request.prev_log_id;
        let last = request
            .entries
            .last()
            .map(|entry| entry.log_id)
            .or(previous);
        let response = self.ask(&Request::Append(request.into()), timeout).await?;
        let result = match &response {
            Response::Append(response) => response.to_result(previous, last),
            _ => None,
        };
        let result = result.ok_or_else(|| Failed::unexpected(&response))?;
        self.check_reversion(&result);
        Ok(result)
    }

    async fn vote(
        &mut self,
        request: VoteRequest,
        option: RPCOption,
    ) -> Result<VoteResponse, RPCError<TypeConfig>> {
        match self
            .ask(&Request::Vote(request.into()), option.hard_ttl())
            .await?
        {
            Response::Vote(response) => Ok(response.into()),
            other => Err(Failed::unexpected(&other).into()),
        }
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest,
        option: RPCOption,
    ) -> Result<VoteResponse, RPCError<TypeConfig>> {
        match self
            .ask(&Request::PreVote(request.into()), option.hard_ttl())
            .await?
        {
            Response::Vote(response) => Ok(response.into()),
            other => Err(Failed::unexpected(&other).into()),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let sending = send_snapshot(self, vote, &snapshot);
        tokio::select! {
            sent = sending => Ok(SnapshotResponse::new(sent?)),
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        match self
            .ask(&Request::TransferLeader(request.into()), option.hard_ttl())
            .await?
        {
            Response::Done => Ok(Ok(())),
            other => Err(Failed::unexpected(&other).into()),
        }
    }
}

async fn send_snapshot(link: &RaftClient, vote: Vote, snapshot: &Snapshot) -> Result<Vote, Failed> {
    let data = &snapshot.snapshot;
    let total = data.len() as u64;
    let (vote, meta) = (
        vote.into(),
        frozen::SnapshotMeta::from(snapshot.meta.clone()),
    );
    let mut offset = 0;
    loop {
        let rest = usize::try_from(offset)
            .ok()
            .and_then(|at| data.get(at..))
            .unwrap_or_default();
        let piece = rest.get(..SNAPSHOT_PIECE).unwrap_or(rest);
        let request = Request::Snapshot(Box::new(SnapshotPiece {
            vote,
            meta: meta.clone(),
            total,
            offset,
            data: Blob(piece.to_vec()),
        }));
        match link
            .ask(&request, link.network.timing.scaled(SNAPSHOT_TIMEOUT))
            .await?
        {
            Response::SnapshotTaken(taken) if taken > offset && taken < total => offset = taken,
            // The receiver lost its data: start again.
            Response::SnapshotTaken(0) if offset > 0 => offset = 0,
            Response::SnapshotInstalled(vote) => return Ok(vote.into()),
            other => return Err(Failed::unexpected(&other)),
        }
    }
}
