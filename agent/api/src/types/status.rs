use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{
    ClusterEncryption, Finding, FloatingIp, LostChange, NodePath, NodeStatus, Problem, Role,
    TasksStatus, Unexamined, Warning,
};

/// State of an agent and its view of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Status {
    /// Id of this node; `null` while it is in no cluster, as are `name`, `cluster` and `role`.
    pub node: Option<String>,
    /// Name of this node.
    pub name: Option<String>,
    /// Id of the cluster.
    pub cluster: Option<String>,
    /// Id of the cluster that removed this node, until it joins one again.
    pub removed_from: Option<String>,
    /// Whether this manager waits for its unlock key. Until then, it cannot read its cluster's state.
    pub locked: bool,
    /// Role of this node. Only managers vote.
    pub role: Option<Role>,
    /// Id of the leader; `null` if this node knows none.
    pub leader: Option<String>,
    /// Process ID of the agent.
    pub pid: u32,
    /// Version of the agent.
    pub version: String,
    /// UDP port of the cluster's VXLAN tunnels; `null` while this node knows no cluster.
    pub data_path_port: Option<u16>,
    /// Log index of this node's copy of the cluster state.
    pub revision: u64,
    /// Log index up to which this node's kernel is programmed.
    pub applied: u64,
    /// Number of managers.
    pub managers: Managers,
    /// The other nodes.
    pub peers: Vec<Peer>,
    /// Results of the kernel feature checks.
    pub features: Vec<Feature>,
    /// Objects that could not be programmed on this node; the agent keeps trying.
    pub problems: Vec<Problem>,
    /// Obstacles on this host to reaching services, one line each.
    pub warnings: Vec<String>,
    /// Names of other nodes whose Docker does not answer. Only managers know them.
    #[serde(default)]
    pub hung_engines: Vec<String>,
    /// Refused requests and dropped packets, by counter name.
    pub drops: BTreeMap<String, u64>,
    /// This node's certificate.
    pub certificate: Option<Certificate>,
    /// Process for tasks outside the kernel; `null` while none is needed.
    pub dataplane: Option<DataplaneStatus>,
    /// Encrypted networks on this node; `null` if there are none.
    pub encryption: Option<EncryptionStatus>,
    /// DNS inside this node's containers; `null` if there are none.
    pub dns: Option<DnsStatus>,
    /// Tasks of the cluster; `null` on workers, and if no service has tasks.
    pub tasks: Option<TasksStatus>,
    /// Networks whose `fast_path_mode` is `on`, and those with `auto` that this host takes part in, by name.
    #[serde(default)]
    pub fast_path: Vec<FastPathStatus>,
    /// All floating IPs, by address.
    #[serde(default)]
    pub floating_ips: Vec<FloatingIp>,
    /// Problems of the whole cluster, the most severe first. A worker lacks those that only other nodes know.
    #[serde(default)]
    pub findings: Vec<Finding>,
    /// Nodes whose own problems are missing from `findings`.
    #[serde(default)]
    pub unexamined: Vec<Unexamined>,
    /// The encryption of the whole cluster.
    #[serde(default)]
    pub cluster_encryption: ClusterEncryption,
    /// The paths from this node. A manager of up to 12 nodes at several sites adds those from the others.
    #[serde(default)]
    pub paths: Vec<NodePath>,
}

/// A network's fast path on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FastPathStatus {
    /// Name of the network.
    pub network: String,
    /// Whether it forwards packets.
    pub active: bool,
    /// Why all traffic, or that to some hosts, takes the ordinary path.
    pub reason: Option<String>,
}

/// Number of managers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Managers {
    /// All managers.
    pub total: u32,
    /// Managers that this node can reach, itself included.
    pub reachable: u32,
    /// Managers required for a majority.
    pub needed: u32,
}

/// Another node as seen from this one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Peer {
    /// Id of the node.
    pub node: String,
    /// Name of the node.
    pub name: String,
    /// Control address.
    #[schema(value_type = String)]
    pub addr: SocketAddr,
    /// Role of the node. Only managers vote.
    pub role: Role,
    /// Whether it responds; `null` if this node has no connection to it.
    pub reachable: Option<bool>,
    /// Whether it is a manager that runs, but cannot vote. `reachable` is then false. Only managers know it.
    #[serde(default)]
    pub abstains: bool,
    /// Whether it responds with a certificate of an authority that this node does not know, as after the restore of a
    /// backup from before a rotation.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_other_authority: bool,
    /// Round-trip time of the control connection in microseconds.
    pub rtt_us: Option<u64>,
    /// Log index up to which its kernel is programmed; `null` if unknown to this node.
    pub applied: Option<u64>,
}

/// A kernel feature that weft uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Feature {
    /// Name of the feature.
    pub name: String,
    /// Whether this kernel supports it.
    pub present: bool,
    /// Consequence of its absence, and the remedy.
    pub hint: Option<String>,
    /// The remedy alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
}

/// Validity of a node certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Certificate {
    /// Seconds since the Unix epoch.
    pub not_after: i64,
    /// Seconds from now until `not_after`; negative once it has expired.
    pub expires_in_s: i64,
}

/// The cluster's certificate authority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Ca {
    /// SHA-256 digest of the certificate, as in join tokens.
    pub digest: String,
    /// Root certificate, PEM.
    pub certificate: String,
    /// Expiry, in seconds since the Unix epoch.
    pub not_after: i64,
    /// Number of nodes in the cluster.
    pub nodes: u32,
    /// During a replacement of the authority: the nodes that still use a certificate of the previous
    /// authority, which remains trusted until none is left. Otherwise `null`.
    pub waiting_for: Option<Vec<CaHolder>>,
}

/// A node that still uses a certificate of the previous authority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CaHolder {
    /// Name of the node.
    pub name: String,
    /// Status of the node. A node that is down gets its new certificate when it returns.
    pub status: NodeStatus,
}

/// A node's data-plane process. The counters include predecessors that still have connections.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DataplaneStatus {
    /// Process ID.
    pub pid: u32,
    /// Version of the process.
    pub version: String,
    /// Relayed connections (`source=proxy-v2`), as of some seconds ago.
    pub connections: u64,
    /// Connections refused because of the connection limit.
    pub refused: u64,
    /// Connections reset because no backend accepted them.
    pub unreachable: u64,
    /// Unexpected exits since the agent started. The process was restarted each time.
    pub lost: u64,
}

/// DNS service inside a node's containers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DnsStatus {
    /// Containers with working DNS.
    pub serving: u32,
    /// Containers without working DNS; `weft endpoint inspect` shows the reason.
    pub failed: u32,
    /// DNS servers of the host to which external names are forwarded.
    pub upstreams: Vec<String>,
    /// Why external names or all queries fail, if they do.
    pub error: Option<String>,
    /// Queries since the data-plane process started, by outcome.
    pub queries: BTreeMap<String, u64>,
    /// External queries without an answer since most of them were last answered.
    #[serde(default)]
    pub recent_failures: u64,
}

/// Data path of encrypted networks on a node, and its peers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EncryptionStatus {
    /// Data path in use: `userspace` or `kernel`.
    pub path: String,
    /// Variant of the user-space data path: `vxlan` receives frames from the kernel's VXLAN devices, `port`
    /// from a port of each network's bridge.
    pub form: Option<String>,
    /// Why the data path does not work, if so.
    pub error: Option<String>,
    /// Nodes that share an encrypted network with this one.
    pub peers: Vec<ProtectedPeer>,
    /// Dropped packets that match no peer's key or are not counted by peer, by cause.
    pub strays: BTreeMap<String, u64>,
    /// Incoming cleartext datagrams of encrypted networks that were dropped.
    pub clear_dropped_in: u64,
    /// Outgoing cleartext datagrams of encrypted networks that were dropped.
    pub clear_dropped_out: u64,
}

/// Encrypted traffic between this node and another one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProtectedPeer {
    /// Id of the node.
    pub node: String,
    /// Name of the node.
    pub name: String,
    /// VTEP address of the node.
    #[schema(value_type = String)]
    pub vtep: IpAddr,
    /// Source of its packets, once one was received. Differs from `vtep` and the usual port behind NAT.
    #[schema(value_type = Option<String>)]
    pub remote: Option<SocketAddr>,
    /// `protected`, or `blocked`: no traffic in either direction.
    pub state: ProtectionState,
    /// Why it is blocked.
    pub reason: Option<String>,
    /// Number of the outbound key.
    pub epoch_out: Option<u64>,
    /// Number of the newest inbound key.
    pub epoch_in: Option<u64>,
    /// Age of the outbound key in seconds; `null` if it is older than this agent process.
    pub age_s: Option<u64>,
    /// Packets sent.
    pub packets_out: u64,
    /// Payload bytes sent, before encryption.
    pub bytes_out: u64,
    /// Packets received and accepted.
    pub packets_in: u64,
    /// Payload bytes received and accepted, after decryption.
    pub bytes_in: u64,
    /// Dropped packets in both directions, by cause. `null`: not counted by node. The kernel data path counts
    /// packets without a key (`no_key`) for all nodes together, in `strays`.
    pub drops: BTreeMap<String, Option<u64>>,
    /// Milliseconds since the last accepted packet; `null` before the first.
    pub last_received_ms: Option<u64>,
}

/// Whether traffic with a node is protected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ProtectionState {
    /// Traffic is encrypted.
    Protected,
    /// Traffic cannot be encrypted and is dropped.
    Blocked,
}

impl std::fmt::Display for ProtectionState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Protected => "protected",
            Self::Blocked => "blocked",
        })
    }
}

/// Result of `init` and `join`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Joined {
    /// Id of this node.
    pub node: String,
    /// Name of this node.
    pub name: String,
    /// Id of the cluster.
    pub cluster: String,
    /// Role of this node. Only managers vote.
    pub role: Role,
    /// Control address that this node advertises.
    #[schema(value_type = String)]
    pub addr: SocketAddr,
    /// After a recovery: names of the managers that have lost their role.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub discarded_managers: Vec<String>,
    /// After a recovery: number of later revisions that other nodes have seen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub discarded_revisions: Option<u64>,
    /// After a recovery: names of the nodes that must join again, because they have a later certificate authority.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub estranged_nodes: Vec<String>,
    /// After a recovery: the changes that the returning nodes know, and that the cluster has lost.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_changes: Vec<LostChange>,
    /// After a join: members that its tunnels do not reach, and traffic in clear between sites.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
}

/// A join token, and the managers that accept it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Token {
    /// Role of nodes that join with it.
    pub role: Role,
    /// `WFTKN-1-<digest of the CA>-<secret>`.
    pub token: String,
    /// Managers that a new node can contact, this node first if it is a manager.
    #[schema(value_type = Vec<String>)]
    pub managers: Vec<SocketAddr>,
    /// The DNS name that the first of them advertises.
    #[serde(default)]
    pub dns_name: Option<String>,
    /// Whether the first of them has only a private address, although the cluster has several sites.
    #[serde(default)]
    pub is_behind_nat: bool,
}

/// Key that unlocks managers after their agents have restarted.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UnlockKey {
    /// `WFKEY-1-<cluster>-<secret>`; `null` if managers are not locked.
    pub key: Option<String>,
}

impl std::fmt::Debug for UnlockKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("UnlockKey(..)")
    }
}

/// Progress of one node in programming its kernel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Applied {
    /// Id of the node.
    pub node: String,
    /// Name of the node.
    pub name: String,
    /// Log index up to which its kernel is programmed.
    pub revision: u64,
}

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Token")
            .field("role", &self.role)
            .field("managers", &self.managers)
            .finish_non_exhaustive()
    }
}
