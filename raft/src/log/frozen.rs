//! Encoded forms of openraft's types, for the wire and the disk.
//!
//! openraft changes its structs between releases; other agents and stored logs must not notice. The
//! golden bytes in the tests pin these types, so fields are never changed, reordered or removed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use openraft::EntryPayload;
use openraft::raft::AppendError;
use serde::{Deserialize, Serialize};
use weft_model::command::Proposal;

use super::{RaftId, RaftMember};

/// Position of a log entry, and the leader that proposed it. Ordered as Raft compares logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LogId {
    pub(crate) term: u64,
    pub(crate) leader: RaftId,
    pub(crate) index: u64,
}

impl From<super::LogId> for LogId {
    fn from(id: super::LogId) -> Self {
        Self {
            term: id.leader_id.term,
            leader: id.leader_id.node_id,
            index: id.index,
        }
    }
}

impl From<LogId> for super::LogId {
    fn from(id: LogId) -> Self {
        let vote = super::Vote::new(id.term, id.leader);
        Self::new(vote.leader_id, id.index)
    }
}

/// A vote for a candidate; committed once a quorum has granted it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Vote {
    term: u64,
    candidate: RaftId,
    committed: bool,
}

impl From<super::Vote> for Vote {
    fn from(vote: super::Vote) -> Self {
        Self {
            term: vote.leader_id.term,
            candidate: vote.leader_id.node_id,
            committed: vote.committed,
        }
    }
}

impl From<Vote> for super::Vote {
    fn from(vote: Vote) -> Self {
        Self {
            committed: vote.committed,
            ..Self::new(vote.term, vote.candidate)
        }
    }
}

/// A log entry.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) id: LogId,
    payload: Payload,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Payload {
    Blank,
    Normal(Arc<Proposal>),
    Membership(Membership),
}

impl From<super::Entry> for Entry {
    fn from(entry: super::Entry) -> Self {
        Self {
            id: entry.log_id.into(),
            payload: match entry.payload {
                EntryPayload::Blank => Payload::Blank,
                EntryPayload::Normal(payload) => Payload::Normal(payload.0),
                EntryPayload::Membership(members) => Payload::Membership(Membership(members)),
            },
        }
    }
}

impl From<Entry> for super::Entry {
    fn from(entry: Entry) -> Self {
        Self {
            log_id: entry.id.into(),
            payload: match entry.payload {
                Payload::Blank => EntryPayload::Blank,
                Payload::Normal(proposal) => EntryPayload::Normal(super::Payload(proposal)),
                Payload::Membership(members) => EntryPayload::Membership(members.0),
            },
        }
    }
}

/// A valid Raft membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "EncodedMembership", into = "EncodedMembership")]
struct Membership(super::Membership);

/// Encoded form of a [`Membership`].
#[derive(Serialize, Deserialize)]
struct EncodedMembership {
    /// Two sets while one replaces the other.
    voters: Vec<BTreeSet<RaftId>>,
    /// Voters and learners.
    nodes: BTreeMap<RaftId, RaftMember>,
}

impl From<Membership> for EncodedMembership {
    fn from(Membership(members): Membership) -> Self {
        Self {
            voters: members.get_joint_config().clone(),
            nodes: members.nodes().map(|(id, peer)| (*id, *peer)).collect(),
        }
    }
}

impl TryFrom<EncodedMembership> for Membership {
    type Error = String;

    fn try_from(members: EncodedMembership) -> Result<Self, String> {
        let valid = super::Membership::new(members.voters, members.nodes);
        valid.map(Self).map_err(|error| error.to_string())
    }
}

/// Describes a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotMeta {
    pub(crate) last: Option<LogId>,
    changed: Option<LogId>,
    members: Membership,
    /// Ignored; formerly an identifier.
    name: String,
}

impl From<super::SnapshotMeta> for SnapshotMeta {
    fn from(meta: super::SnapshotMeta) -> Self {
        Self {
            last: meta.last_log_id.map(Into::into),
            changed: meta.last_membership.log_id().map(Into::into),
            members: Membership(meta.last_membership.membership().clone()),
            name: String::new(),
        }
    }
}

impl From<SnapshotMeta> for super::SnapshotMeta {
    fn from(meta: SnapshotMeta) -> Self {
        let changed = meta.changed.map(Into::into);
        Self {
            last_log_id: meta.last.map(Into::into),
            last_membership: super::StoredMembership::new(changed, meta.members.0),
        }
    }
}

/// Replicates entries. Without entries, it is a heartbeat.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AppendRequest {
    vote: Vote,
    pub(crate) previous: Option<LogId>,
    pub(crate) entries: Vec<Entry>,
    pub(crate) committed: Option<LogId>,
}

impl From<super::AppendRequest> for AppendRequest {
    fn from(request: super::AppendRequest) -> Self {
        Self {
            vote: request.vote.into(),
            previous: request.prev_log_id.map(Into::into),
            entries: request.entries.into_iter().map(Into::into).collect(),
            committed: request.leader_commit.map(Into::into),
        }
    }
}

impl From<AppendRequest> for super::AppendRequest {
    fn from(request: AppendRequest) -> Self {
        Self {
            vote: request.vote.into(),
            prev_log_id: request.previous.map(Into::into),
            entries: request.entries.into_iter().map(Into::into).collect(),
            leader_commit: request.committed.map(Into::into),
        }
    }
}

/// Answers an [`AppendRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum AppendResponse {
    /// All entries are stored.
    Success,
    /// Entries up to this one are stored.
    PartialSuccess(Option<LogId>),
    /// The log has no such previous entry.
    Conflict,
    /// Another leader has been elected.
    HigherVote(Vote),
}

impl From<super::AppendResult> for AppendResponse {
    fn from(result: super::AppendResult) -> Self {
        match result {
            // A follower stores all entries of a request, or none.
            Ok(_) => Self::Success,
            // Without the hint, the leader finds the last common entry by a binary search.
            Err(AppendError::Conflict { log_id: _, hint: _ }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote.into()),
        }
    }
}

impl AppendResponse {
    /// Returns the result of a request with the entries after `previous`, up to `last`; `None` if this response
    /// cannot answer that request.
    pub(crate) fn to_result(
        &self,
        previous: Option<super::LogId>,
        last: Option<super::LogId>,
    ) -> Option<super::AppendResult> {
        match *self {
            Self::Success => Some(Ok(last)),
            Self::PartialSuccess(stored) => {
                let stored = stored.map(Into::into);
                (previous..=last).contains(&stored).then_some(Ok(stored))
            }
            Self::Conflict => Some(Err(AppendError::Conflict {
                log_id: previous?,
                hint: None,
            })),
            Self::HigherVote(vote) => Some(Err(AppendError::HigherVote(vote.into()))),
        }
    }
}

/// Requests a vote.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct VoteRequest {
    vote: Vote,
    pub(crate) last: Option<LogId>,
    /// The leader asked the candidate to take over.
    transfer: bool,
}

impl From<super::VoteRequest> for VoteRequest {
    fn from(request: super::VoteRequest) -> Self {
        Self {
            vote: request.vote.into(),
            last: request.last_log_id.map(Into::into),
            transfer: request.leadership_transfer_from.is_some(),
        }
    }
}

impl From<VoteRequest> for super::VoteRequest {
    fn from(request: VoteRequest) -> Self {
        // openraft needs the leader that asked. It proposed the candidate's last entry: every leader appends one, and
        // its successor campaigns only with all of them.
        let leadership_transfer_from = if request.transfer
            && let Some(last) = request.last
        {
            Some(super::Vote::new_committed(last.term, last.leader))
        } else {
            None
        };
        Self {
            vote: request.vote.into(),
            last_log_id: request.last.map(Into::into),
            leadership_transfer_from,
        }
    }
}

/// Answers a [`VoteRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct VoteResponse {
    vote: Vote,
    granted: bool,
    last: Option<LogId>,
}

impl From<super::VoteResponse> for VoteResponse {
    fn from(response: super::VoteResponse) -> Self {
        Self {
            vote: response.vote.into(),
            granted: response.vote_granted,
            last: response.last_log_id.map(Into::into),
        }
    }
}

impl From<VoteResponse> for super::VoteResponse {
    fn from(response: VoteResponse) -> Self {
        Self {
            vote: response.vote.into(),
            vote_granted: response.granted,
            last_log_id: response.last.map(Into::into),
        }
    }
}

/// Asks a manager to become the leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TransferRequest {
    from: Vote,
    to: RaftId,
    last: Option<LogId>,
}

impl From<super::TransferLeaderRequest> for TransferRequest {
    fn from(request: super::TransferLeaderRequest) -> Self {
        Self {
            from: (*request.from_leader()).into(),
            to: *request.to_node_id(),
            last: request.last_log_id().copied().map(Into::into),
        }
    }
}

impl From<TransferRequest> for super::TransferLeaderRequest {
    fn from(request: TransferRequest) -> Self {
        let last = request.last.map(Into::into);
        Self::new(request.from.into(), request.to, last)
    }
}
