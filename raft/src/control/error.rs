use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use weft_base::lock::LockError;
use weft_model::cause::{Advice, Cause};
use weft_model::command::Refusal;
use weft_model::protocol::{OLDEST_PEER_RELEASE, UPGRADE_STEP};
use weft_model::{ClusterId, NodeId, Revision, Role};
use weft_transport::identity::IdentityError;
use weft_transport::{BindError, CallError};

use crate::consensus::LEFT_BEHIND;
use crate::store::StoreError;
use crate::wire::Quorum;

/// Failure to open the control plane.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The data directory is locked by another agent, or unusable.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// The node's key or certificates cannot be used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The log cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A file is damaged or missing.
    #[error("{}: {problem}", path.display())]
    File {
        /// Path of the file.
        path: PathBuf,
        /// The problem and its remedy.
        problem: Advice,
    },
    /// The control port cannot be opened.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// Consensus could not be started.
    #[error("the control plane cannot start: {0}")]
    Raft(String),
}

impl OpenError {
    /// Describes the failure without its remedy, which assumes a stopped agent.
    pub fn reason(&self) -> String {
        match self {
            Self::File { path, problem } => format!("{}: {}", path.display(), problem.reason),
            other => other.to_string(),
        }
    }

    /// Creates the error of a file in `dir` that the node cannot do without.
    pub(super) fn damaged(dir: &Path, path: PathBuf, reason: impl Into<String>) -> Self {
        let remedy = format!(
            "restore {0} from a backup, or move its files aside and join the cluster again",
            dir.display()
        );
        let problem = Advice::new(Cause::Other, reason, remedy);
        Self::File { path, problem }
    }
}

/// Failure to create a cluster.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    /// This node belongs to a cluster.
    #[error(
        "this node is already a member of cluster {cluster}; 'weft status' shows it, and only a host without a cluster can create another"
    )]
    AlreadyMember {
        /// Cluster that this node belongs to.
        cluster: ClusterId,
    },
    /// A setting is invalid.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The control port cannot be opened.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// A key or certificate could not be made.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The data directory cannot be written.
    #[error("cannot write {}: {source}", path.display())]
    Write {
        /// Path that could not be written.
        path: PathBuf,
        /// Error from the operating system.
        source: io::Error,
    },
    /// The log cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Consensus could not be started.
    #[error("the control plane cannot start: {0}")]
    Raft(String),
}

/// Failure to join a cluster. The node is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// This node belongs to a cluster.
    #[error(
        "this node is already a member of cluster {cluster}; 'weft status' shows it, and only a host without a cluster can join another"
    )]
    AlreadyMember {
        /// Cluster that this node belongs to.
        cluster: ClusterId,
    },
    /// The manager's CA differs from the one in the token.
    #[error(
        "the manager at {remote} belongs to a different cluster than the token, or the cluster's \
         CA was replaced since; get a current token (weft token worker|manager on a manager)"
    )]
    OtherCluster {
        /// Address of the manager.
        remote: SocketAddr,
    },
    /// The manager's certificate is not valid at this host's time.
    #[error(transparent)]
    Clock(CallError),
    /// The cluster does not accept the token's secret, or no longer does.
    #[error(
        "the cluster does not accept this join token; if it was rotated, get the current one (weft \
         token worker|manager on a manager)"
    )]
    WrongSecret,
    /// The manager runs an incompatible version.
    #[error(
        "{remote} cannot read this agent's messages: {reason}; install the same version of weft on \
         both"
    )]
    Version {
        /// Address of the manager.
        remote: SocketAddr,
        /// Reason given by the manager.
        reason: String,
    },
    /// The manager is too old to admit this node.
    #[error("the manager at {remote} is older than weft {OLDEST_PEER_RELEASE}; {UPGRADE_STEP}")]
    OldCluster {
        /// Address of the manager.
        remote: SocketAddr,
    },
    /// The cluster refused this node.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// This host reaches the manager's tunnel address from another address than it has offered. Nothing has changed.
    #[error("this host reaches the cluster from {0}; advertise that address")]
    OtherSource(std::net::IpAddr),
    /// Another program has the port of ESP on this host. Nothing has changed.
    #[error("the cluster encrypts on port {port}/udp, which another program uses on this host")]
    EspPortTaken {
        /// The address of this host's tunnels.
        vtep: std::net::IpAddr,
        /// The port.
        port: u16,
    },
    /// No member answers on the port of ESP. Nothing has changed.
    #[error(
        "the cluster encrypts on port {port}/udp, but no test packet passes there between this host and a member"
    )]
    EspPortClosed {
        /// The port.
        port: u16,
    },
    /// No manager has knocked.
    #[error("no invitation from a manager has arrived on port {port}/udp")]
    NotInvited {
        /// The control port.
        port: u16,
    },
    /// No manager responded.
    #[error("no manager responded at {remotes}: {reason}")]
    Unreachable {
        /// Addresses that were tried.
        remotes: String,
        /// Reason for the last failure.
        reason: String,
    },
    /// Managers responded, but the cluster has no leader.
    #[error("the cluster has no leader: {} of {} managers reachable, {} needed", .0.reachable, .0.total, .0.needed)]
    NoLeader(Quorum),
    /// No remote was given.
    #[error("no manager address given; pass at least one HOST[:PORT]")]
    NoRemote,
    /// The control port cannot be opened.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// A key or certificate could not be made or used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The data directory cannot be written.
    #[error("cannot write {}: {source}", path.display())]
    Write {
        /// Path that could not be written.
        path: PathBuf,
        /// Error from the operating system.
        source: io::Error,
    },
    /// The log cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Consensus could not be started.
    #[error("the control plane cannot start: {0}")]
    Raft(String),
}

/// Error message of a locked manager.
pub(super) const LOCKED: &str =
    "this manager is locked; unlock it with `weft unlock` and the cluster's unlock key";

/// Failure to leave a cluster.
#[derive(Debug, thiserror::Error)]
pub enum LeaveError {
    /// This node belongs to no cluster.
    #[error("this node is not a member of a cluster")]
    NotMember,
    /// This node is a manager: leaving would remove a vote and a copy of the log.
    #[error("{}", manager_stays(*left))]
    Manager {
        /// Number of remaining managers.
        left: usize,
    },
    /// This manager is locked and cannot notify the cluster.
    #[error(
        "{LOCKED}; if the key is lost, --force saves its files and leaves without notifying the cluster"
    )]
    Locked,
    /// The cluster could not be notified.
    #[error("cannot notify the cluster: {0}; use --force to leave without notifying it")]
    Propose(#[from] ProposeError),
    /// The node's identity or store could not be removed.
    #[error("cannot remove this node's cluster data: {0}")]
    Files(String),
    /// Local files could not be removed.
    #[error("cannot remove {}: {source}", path.display())]
    Remove {
        /// Path that could not be removed.
        path: PathBuf,
        /// Error from the operating system.
        source: io::Error,
    },
}

fn manager_stays(left: usize) -> String {
    if left == 0 {
        return "this node is the only manager, so leaving would end the cluster; promote another node \
                first (weft node promote NODE); --force saves a backup and ends the cluster"
            .to_owned();
    }
    format!(
        "this node is a manager, and leaving would reduce the cluster to {left} managers; demote it \
         first (weft node demote self), or use --force"
    )
}

/// Failure to renew a node's certificate.
#[derive(Debug, thiserror::Error)]
pub enum RenewError {
    /// The cluster did not issue a certificate.
    #[error("the cluster did not issue a new certificate: {0}")]
    Ask(#[from] ProposeError),
    /// The clocks of this node and of the signing manager differ too much.
    #[error(
        "the new certificate is not valid by this node's clock; synchronise the clocks of this \
         node and the leader"
    )]
    Clocks,
    /// The certificate is for a role that the node has not taken yet.
    #[error("the new certificate is for a {0}, but this node has not changed its role yet")]
    Role(Role),
    /// The certificate cannot be used or saved.
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

/// Failure of a command.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ProposeError {
    /// The state machine refused it; nothing changed.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// Too few managers are reachable; as far as known, nothing changed.
    #[error(
        "no leader: {} of {} managers reachable, {} needed",
        .0.reachable, .0.total, .0.needed
    )]
    NoLeader(Quorum),
    /// The leader did not respond in time. The command may still be applied.
    #[error("no response from the leader within {0:?}; the change may still be applied")]
    TimedOut(Duration),
    /// This node belongs to no cluster.
    #[error("this node is not a member of a cluster; use weft init or weft join")]
    NotMember,
    /// This manager is locked.
    #[error("{LOCKED}")]
    Locked,
    /// The command is too large for a log entry.
    #[error("request of {len} bytes refused: at most {limit} bytes are accepted")]
    TooLarge {
        /// Size of the encoded command in bytes.
        len: usize,
        /// Maximum size in bytes.
        limit: usize,
    },
    /// The leader failed to carry out the command.
    #[error("the leader failed to process the request: {0}")]
    Failed(String),
    /// The reachable managers were left behind when the cluster was recovered without them.
    #[error("{LEFT_BEHIND}")]
    LeftBehind,
    /// This node's role does not permit the command.
    #[error("node {node} is not permitted to do this: {reason}")]
    Forbidden {
        /// Node that sent the command.
        node: NodeId,
        /// Reason for the refusal.
        reason: String,
    },
}

/// Timeout while waiting for the local view to reach a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("timeout waiting for revision {wanted}; this node is at revision {reached}")]
pub struct TimedOut {
    /// Requested revision.
    pub wanted: Revision,
    /// Current revision.
    pub reached: Revision,
}
