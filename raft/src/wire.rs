//! Messages between agents on the control port. Enum variants are only ever appended; the codec adds a
//! version prefix.

pub(crate) mod approach;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use weft_model::codec::since::{Requires, Since};
use weft_model::command::{Outcome, Proposal, Refusal};
use weft_model::topic::Topic;
use weft_model::{Availability, Change, NodeId, NodeSite, Revision, Role};

use self::approach::{ApproachStep, Invitation, Meeting};
use crate::log::RaftId;
use crate::log::frozen::{
    AppendRequest, AppendResponse, SnapshotMeta, TransferRequest, Vote, VoteRequest, VoteResponse,
};
use crate::watch::EndpointFilter;

/// Request of a call.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// The join request of releases before 0.5.0, which get the reason for their refusal.
    Join(Box<JoinAsk>),
    /// A join request forwarded by another manager.
    RelayedJoin(Box<JoinAsk>),
    /// Raft AppendEntries: replication and heartbeats.
    Append(AppendRequest),
    /// Raft RequestVote.
    Vote(VoteRequest),
    /// Asks whether the sender would win an election.
    PreVote(VoteRequest),
    /// One piece of a Raft snapshot.
    Snapshot(Box<SnapshotPiece>),
    /// Leadership transfer from the leader.
    TransferLeader(TransferRequest),
    /// A command for the leader, from a node without an upgraded view.
    Propose(Arc<Proposal>),
    /// Node reports that a manager received, for the leader.
    Reports(Vec<(NodeId, ProgressReport)>),
    /// Asks the leader for the applied revisions of all ready nodes.
    Applied,
    /// Asks the leader for the join secret of a role.
    Token(Role),
    /// Checks that the manager responds, and asks for its leader and revision.
    Probe,
    /// Asks the leader whether a membership without this Raft id is committed.
    Removed(RaftId),
    /// Keeps the positions of the later variants.
    Unused13,
    /// Keeps the positions of the later variants.
    Unused14,
    /// Asks the leader for a new certificate for the caller's key, with a certificate request (PKCS #10,
    /// DER).
    Renew(Blob),
    /// Asks the leader whether a membership in which this Raft id votes is committed.
    Votes(RaftId),
    /// Keeps the positions of the later variants.
    Unused17,
    /// Asks a manager whether its history contains the caller's position.
    Verify(#[serde(with = "Requires::<12>")] Position),
    /// Like [`Request::Probe`], for the leader, which first confirms with a quorum that its revision is current.
    Confirm(#[serde(with = "Requires::<12>")] ()),
    /// Like [`Request::Propose`], but only for a leader of the sender's history.
    ProposeIn(
        #[serde(with = "Requires::<12>")] ProposalOrigin,
        Arc<Proposal>,
    ),
    /// Reports to the leader that this node has registered its endpoints again, and asks whether all have.
    Registered(#[serde(with = "Requires::<12>")] NodeId, ProgressReport),
    /// An encoded request of this worker for the leader. A follower forwards it.
    Relay(#[serde(with = "Requires::<12>")] NodeId, Blob),
    /// A call to the agent.
    Agent(#[serde(with = "Requires::<12>")] Topic, Blob),
    /// Asks any manager to admit a new node, which tests its paths if the manager asks for it.
    Approach(#[serde(with = "Requires::<14>")] Box<JoinAsk>, ApproachStep),
    /// Asks for the source address of this call.
    Mirror(#[serde(with = "Requires::<14>")] ()),
    /// Asks a member to dial a joining host.
    Meet(#[serde(with = "Requires::<14>")] Box<Meeting>),
    /// Asks where a member has last met these nodes.
    Locate(#[serde(with = "Requires::<14>")] Vec<NodeId>),
    /// Asks a member to which of these nodes it would relay.
    Reach(#[serde(with = "Requires::<14>")] Vec<NodeId>),
    /// Asks a member to test a port for ESP with the caller.
    CheckPort(#[serde(with = "Requires::<15>")] PortTest),
    /// Asks a member whether a program has this UDP port on its VTEP.
    BindPort(#[serde(with = "Requires::<15>")] u16),
}

/// What both hosts use in a [`Request::CheckPort`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PortTest {
    pub(crate) port: u16,
    pub(crate) cookie: [u8; 16],
}

impl Request {
    /// Returns the proposal, if this request has one.
    pub(crate) fn proposal_mut(&mut self) -> Option<&mut Arc<Proposal>> {
        match self {
            Self::Propose(proposal) | Self::ProposeIn(_, proposal) => Some(proposal),
            _ => None,
        }
    }
}

/// See [`Request::ProposeIn`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ProposalOrigin {
    /// Number of the history.
    pub(crate) history: u64,
    /// A position that it must contain.
    pub(crate) position: Option<Position>,
    /// Whether the command registers a row of a former history again.
    pub(crate) is_claim: bool,
}

/// Answer to a [`Request`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    /// To [`Request::Approach`].
    Joined(Box<JoinAnswer>),
    /// To [`Request::Append`].
    Append(AppendResponse),
    /// To [`Request::Vote`] and [`Request::PreVote`].
    Vote(VoteResponse),
    /// To [`Request::Snapshot`]: number of bytes received so far.
    SnapshotTaken(u64),
    /// To the last [`Request::Snapshot`].
    SnapshotInstalled(Vote),
    /// To [`Request::Propose`].
    Outcome(Outcome),
    /// To [`Request::Applied`].
    Applied(BTreeMap<NodeId, Revision>),
    /// To [`Request::Token`].
    Token(Secret),
    /// To [`Request::Probe`].
    Probe(ProbeAnswer),
    /// To [`Request::Removed`].
    Removed(bool),
    /// Success without data.
    Done,
    /// Failure.
    Failed(Failure),
    /// Keeps the positions of the later variants.
    Unused12,
    /// To [`Request::Renew`].
    Issued(Box<Issued>),
    /// To [`Request::Votes`].
    Votes(bool),
    /// Keeps the positions of the later variants.
    Unused15,
    /// To [`Request::Verify`].
    Verified {
        /// Whether the manager's history lacks the position.
        diverged: bool,
        /// The manager's state.
        state: ProbeAnswer,
    },
    /// To [`Request::Registered`].
    AllRegistered(bool),
    /// To [`Request::Agent`].
    Agent(Blob),
    /// To [`ApproachStep::Begin`], unless the host has joined at once.
    Invited(Box<Invitation>),
    /// To [`ApproachStep::Introduce`] and [`Request::Locate`]: public addresses of members.
    Addresses(BTreeMap<NodeId, SocketAddr>),
    /// To [`Request::Approach`], while the members change to encryption. The refusal applies if that takes too long.
    Preparing(Refusal),
    /// To [`Request::Mirror`]: the caller's address. To [`Request::Meet`]: the member's public one, if it has found it.
    Source(Option<SocketAddr>),
    /// To [`Request::Reach`] and [`ApproachStep::FindRelays`].
    Reached(Vec<NodeId>),
    /// To [`Request::CheckPort`]: whether the member has got an answer; `None` if it could not take part.
    PortChecked(Option<bool>),
    /// To [`Request::BindPort`].
    PortTaken(bool),
}

/// Reason for a failed request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Failure {
    /// This version cannot decode the message.
    Undecodable(String),
    /// The caller is not allowed to send this request.
    Unauthorised(String),
    /// Another manager leads, as far as known; with the number of managers that respond.
    NotLeader(Option<Leader>, Quorum),
    /// The secret matches no join token.
    WrongSecret,
    /// The state machine rejected the command.
    Refused(Refusal),
    /// Any other error.
    Other(String),
    /// The cluster was recovered with a new history; the log of the caller or of this manager is obsolete.
    LeftBehind,
    /// The caller was removed from the cluster.
    Removed,
}

/// The Raft leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Leader {
    /// Its id.
    pub(crate) node: NodeId,
    /// Its control address.
    pub(crate) addr: SocketAddr,
}

/// 128-bit secret, hidden in debug output.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Secret(pub(crate) [u8; 16]);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// See [`Request::Approach`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct JoinAsk {
    /// From the join token.
    pub(crate) secret: Secret,
    /// Certificate request, PKCS #10 DER.
    pub(crate) csr: Blob,
    /// Requested node name.
    pub(crate) name: String,
    /// Control address.
    pub(crate) addr: SocketAddr,
    /// VTEP.
    pub(crate) data_path_addr: IpAddr,
    /// MTU of the device that carries the VTEP, in bytes.
    pub(crate) underlay_mtu: u32,
    /// Prefixes in the host's routing table.
    pub(crate) host_routes: Vec<IpNet>,
    /// Requested availability.
    pub(crate) availability: Availability,
    /// Agent version.
    pub(crate) version: String,
    /// Newest protocol version that the node supports.
    pub(crate) protocol: u16,
    /// Result of its tests.
    #[serde(with = "Since::<14>")]
    pub(crate) site: NodeSite,
}

/// Answer to an admitted node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct JoinAnswer {
    /// Node certificate, DER.
    pub(crate) cert: Blob,
    /// CA certificate, DER.
    pub(crate) ca_cert: Blob,
    /// Raft id, if the node joins as a manager.
    pub(crate) raft_id: RaftId,
    /// Revision that includes the new node.
    pub(crate) revision: Revision,
    /// All managers.
    pub(crate) managers: Vec<(NodeId, SocketAddr)>,
}

/// Renewed certificate for a member.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Issued {
    /// Node certificate, DER.
    pub(crate) cert: Blob,
    /// Certificate of the CA that signed it, DER.
    pub(crate) ca_cert: Blob,
}

/// See [`Request::Snapshot`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SnapshotPiece {
    /// The leader's vote.
    pub(crate) vote: Vote,
    /// Metadata of the whole snapshot.
    pub(crate) meta: SnapshotMeta,
    /// Size of the whole snapshot in bytes.
    pub(crate) total: u64,
    /// Offset of this piece.
    pub(crate) offset: u64,
    /// Bytes of this piece.
    pub(crate) data: Blob,
}

/// Progress report of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ProgressReport {
    /// Revision that the node's kernel reflects.
    pub(crate) applied: Revision,
    /// Random number, new for every start of the agent.
    pub(crate) start: u64,
    /// Increases with every report: with the same `start`, the larger one is newer, whichever path it took.
    pub(crate) sequence: u64,
}

/// See [`Request::Probe`].
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ProbeAnswer {
    /// The leader, while this node is in contact with it.
    pub(crate) leader: Option<Leader>,
    /// Revision of the local view.
    pub(crate) revision: Revision,
}

/// First frame of a stream.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Opening {
    /// Watches the complete state.
    Watch {
        /// The revision that the caller reflects; `None` starts with a snapshot.
        from: Option<Revision>,
    },
    /// Watches the state with only the endpoints relevant to the caller.
    WatchPart {
        /// The revision and endpoint filter that the caller reflects; `None` starts with a snapshot.
        from: Option<Box<(Revision, EndpointFilter)>>,
    },
    /// A stream to the agent. The first frame back is [`Response::Done`] or a failure.
    Agent(#[serde(with = "Requires::<12>")] Topic, Blob),
    /// Asks a member for a circuit to this node. The first frame back is [`Response::Done`], and QUIC packets follow.
    CircuitTo(#[serde(with = "Requires::<14>")] NodeId),
    /// The second leg of a circuit, which this node has opened. Its frames are the same.
    CircuitFrom(#[serde(with = "Requires::<14>")] NodeId),
}

/// Frames of a watch session, manager to node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum ManagerFrame {
    /// A piece of an encoded [`View`](weft_model::View); the last one completes it.
    Snapshot {
        /// Whether another piece follows.
        more: bool,
        /// The piece.
        data: Blob,
    },
    /// Changed rows up to a revision.
    Changes {
        /// Revision after the changes.
        revision: Revision,
        /// Changed rows.
        changes: Arc<[Change]>,
    },
    /// Heartbeat.
    Alive {
        /// The leader, as far as the manager knows.
        leader: Option<Leader>,
        /// Whether the manager is in contact with a leader.
        quorum: bool,
    },
    /// The manager rejects the session.
    Refused(Failure),
    /// Managers that the sender reaches, itself included. Sent to partial watches whenever the set changes.
    Managers(BTreeSet<NodeId>),
    /// Position that the next snapshot and changes lead to.
    Position(#[serde(with = "Requires::<12>")] Position),
}

/// Frames of a watch session, node to manager.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum NodeFrame {
    /// Heartbeat with the node's progress.
    Report(ProgressReport),
}

/// First frame of a peering connection in each direction. Raw messages follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PeerGreeting {
    /// From the dialling side.
    Offer,
    /// From the accepting side.
    Accept,
}

/// Bytes that serde encodes in bulk instead of one by one.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Blob(pub(crate) Vec<u8>);

impl fmt::Debug for Blob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Bytes;
        impl serde::de::Visitor<'_> for Bytes {
            type Value = Blob;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }

            fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Blob, E> {
                Ok(Blob(bytes.to_vec()))
            }

            fn visit_byte_buf<E>(self, bytes: Vec<u8>) -> Result<Blob, E> {
                Ok(Blob(bytes))
            }
        }
        deserializer.deserialize_byte_buf(Bytes)
    }
}

/// Number of managers in a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quorum {
    /// Total number of managers.
    pub total: usize,
    /// Managers that this node can reach, including itself.
    pub reachable: usize,
    /// Quorum size: managers needed to commit a change.
    pub needed: usize,
}

/// A revision in one particular history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Position {
    pub(crate) revision: Revision,
    /// See [`weft_model::state::State::stamp`].
    pub(crate) stamp: u64,
}

#[cfg(test)]
mod tests {
    use weft_model::codec;

    use super::*;

    fn place<T: Serialize>(message: &T) -> u8 {
        codec::encode(message).unwrap()[2]
    }

    #[test]
    fn message_numbers_are_stable() {
        let secret = Secret([0; 16]);
        assert_eq!(place(&Request::Reports(Vec::new())), 8);
        assert_eq!(place(&Request::Applied), 9);
        assert_eq!(place(&Request::Token(Role::Worker)), 10);
        assert_eq!(place(&Request::Probe), 11);
        assert_eq!(place(&Request::Removed(0)), 12);
        assert_eq!(place(&Request::Renew(Blob(Vec::new()))), 15);
        assert_eq!(place(&Request::Votes(0)), 16);
        assert_eq!(place(&Request::Confirm(())), 19);
        assert_eq!(place(&Response::AllRegistered(true)), 17);
        assert_eq!(place(&Response::SnapshotTaken(0)), 3);
        assert_eq!(place(&Response::Applied(BTreeMap::new())), 6);
        assert_eq!(place(&Response::Token(secret)), 7);
        assert_eq!(place(&Response::Done), 10);
        assert_eq!(place(&Response::Failed(Failure::WrongSecret)), 11);
        assert_eq!(place(&Response::Votes(true)), 14);
        assert_eq!(place(&PeerGreeting::Offer), 0);
        assert_eq!(place(&PeerGreeting::Accept), 1);
        assert_eq!(place(&Failure::NotLeader(None, Quorum::default())), 2);
        assert_eq!(place(&Failure::Other(String::new())), 5);
        assert_eq!(place(&Failure::LeftBehind), 6);
        assert_eq!(place(&Failure::Removed), 7);
        assert_eq!(
            place(&ManagerFrame::Alive {
                leader: None,
                quorum: true
            }),
            2
        );
        assert_eq!(place(&ManagerFrame::Managers(BTreeSet::new())), 4);
        assert_eq!(place(&Opening::Watch { from: None }), 0);
        assert_eq!(place(&Opening::WatchPart { from: None }), 1);
    }

    proptest::proptest! {
        #[test]
        fn arbitrary_request_never_panics(
            mut bytes in proptest::collection::vec(proptest::num::u8::ANY, 0..300),
            versioned: bool,
        ) {
            if versioned && bytes.len() >= 2 {
                bytes[..2].copy_from_slice(&codec::NEWEST_VERSION.to_be_bytes());
            }
            let _ = codec::decode::<Request>(&bytes);
        }
    }

    #[test]
    fn debug_hides_secrets() {
        assert_eq!(format!("{:?}", Secret([7; 16])), "Secret(..)");
    }
}
