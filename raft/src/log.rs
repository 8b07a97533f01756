//! Types of the Raft log and of the messages that replicate it.

pub(crate) mod frozen;

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use weft_model::NodeId;
use weft_model::command::{Outcome, Proposal};

openraft::declare_raft_types!(
    /// Type parameters of openraft.
    pub(crate) TypeConfig:
        D = Payload,
        R = Reply,
        Node = RaftMember,
);

/// A node's id in the Raft membership: 1 for the cluster's first manager, and the index of the log entry that
/// admitted it for every other one. Never reused.
pub(crate) type RaftId = u64;
pub(crate) type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub(crate) type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<RaftId, RaftMember>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type AppendRequest = openraft::raft::AppendEntriesRequest<TypeConfig>;
pub(crate) type AppendResult = openraft::raft::AppendResult<TypeConfig>;
pub(crate) type TransferLeaderRequest = openraft::raft::TransferLeaderRequest<TypeConfig>;
pub(crate) type VoteRequest = openraft::raft::VoteRequest<TypeConfig>;
pub(crate) type VoteResponse = openraft::raft::VoteResponse<TypeConfig>;

/// Contents of a log entry. Shared, because the log, replication and the state machine use it at the same
/// time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Payload(pub(crate) Arc<Proposal>);

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The command may contain secrets; the request id is sufficient to identify the entry.
        write!(f, "proposal {:032x}", u128::from_be_bytes(self.0.request))
    }
}

/// Result of applying an entry; `None` for Raft's internal entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reply(pub(crate) Option<Outcome>);

/// A manager's entry in the Raft membership. Its row in the replicated state is newer and takes precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RaftMember {
    /// Node id expected in the peer's certificate.
    pub(crate) node: NodeId,
    /// Control address.
    pub(crate) addr: SocketAddr,
}

#[cfg(test)]
impl Default for RaftMember {
    fn default() -> Self {
        let addr = SocketAddr::from(([127, 0, 0, 1], 1));
        Self {
            node: NodeId::new([0; 10]),
            addr,
        }
    }
}
