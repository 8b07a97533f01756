use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};
use weft_model::fault::Fault;
use weft_model::timing::Timing;
use weft_model::{Availability, ClusterId, EncryptionMode, NodeId, Revision, Role};
use weft_transport::identity::{JoinToken, NodeKey};
use weft_transport::{
    BindError, HostNetwork, SystemNetwork, Transport, TransportCounters, TransportLimits,
};

use crate::consensus::{Compaction, StoreStatus};
use crate::watch::WatchLimits;
use crate::wire::Quorum;

/// Configuration of a control plane.
#[derive(Clone, Debug)]
pub struct ControlConfig {
    /// Directory for persistent data; created if missing.
    pub data_dir: PathBuf,
    /// File for the last view, in a directory that does not survive a reboot.
    pub view_file: Option<PathBuf>,
    /// File for a manager's newest commit index, in such a directory too.
    pub commit_file: Option<PathBuf>,
    /// Heartbeats, elections, failure detection.
    pub timing: Timing,
    /// Version of the agent, shown in the node's row.
    pub version: String,
    /// Resource limits for peers.
    pub limits: TransportLimits,
    /// Amount of history from which watchers can resume.
    pub watch: WatchLimits,
    /// Log compaction settings.
    pub compaction: Compaction,
    /// The host's sockets, routes and DNS.
    pub host: Arc<dyn HostNetwork>,
}

impl ControlConfig {
    /// Returns the default configuration for a data directory.
    pub fn new(data_dir: impl Into<PathBuf>, version: impl Into<String>) -> Self {
        Self {
            data_dir: data_dir.into(),
            view_file: None,
            commit_file: None,
            timing: Timing::default(),
            version: version.into(),
            limits: TransportLimits::default(),
            watch: WatchLimits::default(),
            compaction: Compaction::default(),
            host: Arc::new(SystemNetwork),
        }
    }

    /// Opens the control port of the node with this key.
    pub(super) fn bind(&self, listen: SocketAddr, key: &NodeKey) -> Result<Transport, BindError> {
        Transport::bind_as(self.host.clone(), listen, self.limits.clone(), key)
    }
}

/// This node's membership in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    /// Node ID.
    pub node: NodeId,
    /// Role in the cluster; managers vote.
    pub role: Role,
    /// Cluster ID.
    pub cluster: ClusterId,
}

/// Properties that a node reports when it becomes a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeFacts {
    /// Requested name.
    pub name: String,
    /// VTEP address.
    pub data_path_addr: IpAddr,
    /// MTU in bytes of the device with the VTEP address.
    pub underlay_mtu: u32,
    /// Prefixes in the host's routing table, except default routes.
    pub host_routes: Vec<IpNet>,
    /// See [`Node::surroundings`](weft_model::Node::surroundings). A joining node reports them once
    /// it is a member.
    pub surroundings: Vec<Ipv4Net>,
}

/// Settings of a new cluster.
#[derive(Clone, Debug)]
pub struct InitRequest {
    /// Listen address. Port 0 selects a free port, which then replaces the advertised port too.
    pub listen: SocketAddr,
    /// Address that peers dial.
    pub advertise: SocketAddr,
    /// Properties of the first manager.
    pub facts: NodeFacts,
    /// UDP port of every node's VXLAN device.
    pub data_path_port: u16,
    /// UDP port of ESP on every node; `None` for the default.
    pub esp_port: Option<u16>,
    /// Address pools for subnets; empty selects 10.0.0.0/8.
    pub pools: Vec<Ipv4Net>,
    /// Prefix length of a subnet from `pools`.
    pub pool_mask_length: u8,
    /// Lifetime of node certificates.
    pub cert_expiry: Duration,
    /// Availability of the first manager.
    pub availability: Availability,
    /// Whether managers must be unlocked with a key after a restart.
    pub autolock: bool,
    /// When all networks are encrypted.
    pub encryption: EncryptionMode,
}

/// Parameters for joining a cluster.
#[derive(Clone, Debug)]
pub struct JoinRequest {
    /// Join token, which identifies the cluster's CA and grants the role.
    pub token: JoinToken,
    /// Managers to contact, in order.
    pub remotes: Vec<SocketAddr>,
    /// Listen address. Port 0 selects a free port, which then replaces the advertised port too.
    pub listen: SocketAddr,
    /// Address that peers dial.
    pub advertise: SocketAddr,
    /// Properties of this node.
    pub facts: NodeFacts,
    /// Whether the caller selects other addresses after [`JoinError::OtherSource`](super::JoinError::OtherSource).
    pub may_move: bool,
    /// Availability of this node.
    pub availability: Availability,
}

/// A DNS name and a port at which a manager has answered.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DnsTarget {
    /// The name.
    pub name: String,
    /// UDP port.
    pub port: u16,
}

/// Status of the control plane, as seen by this node.
#[derive(Clone, Debug, Default)]
pub struct ControlStatus {
    /// Membership; `None` before init or join.
    pub member: Option<Member>,
    /// Whether this manager is locked, and idle until an operator unlocks it.
    pub locked: bool,
    /// Cluster that removed this node, until the node joins or creates one again.
    pub removed_from: Option<ClusterId>,
    /// This node's control address.
    pub addr: Option<SocketAddr>,
    /// Current leader, if known.
    pub leader: Option<NodeId>,
    /// Raft term; 0 on workers.
    pub term: u64,
    /// Revision of the local view.
    pub revision: Revision,
    /// Last reported revision of the local kernel's state.
    pub applied: Revision,
    /// Reachable managers and the quorum size.
    pub managers: Quorum,
    /// Other managers; on the leader, workers too.
    pub peers: Vec<PeerStatus>,
    /// Number of nodes that follow the state through this one.
    pub followers: usize,
    /// Counters of the control port.
    pub transport: TransportCounters,
    /// Counters of refused requests.
    pub requests: RequestCounters,
    /// Status of the store; `None` on workers.
    pub store: Option<StoreStatus>,
    /// End of validity of this node's certificate.
    pub certificate_not_after: Option<SystemTime>,
    /// The faults of the control plane.
    pub problems: Vec<Fault>,
}

/// Status of another node, as seen by this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// Node ID.
    pub node: NodeId,
    /// Control address.
    pub addr: SocketAddr,
    /// Role in the cluster; managers vote.
    pub role: Role,
    /// Whether the node responded recently.
    pub reachable: bool,
    /// Whether it is a manager that responds, but cannot vote. It does not count as reachable.
    pub abstains: bool,
    /// Whether it responds with a certificate of an authority that this node does not know.
    pub has_other_authority: bool,
    /// Round-trip time of the last successful probe.
    pub rtt: Option<Duration>,
}

/// Refused requests from other nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequestCounters {
    /// Messages that this version cannot read.
    pub undecodable: u64,
    /// Requests that the caller's role does not allow.
    pub unauthorised: u64,
    /// Join requests with an invalid secret.
    pub bad_tokens: u64,
}
