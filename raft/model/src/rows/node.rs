use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use clap::ValueEnum;
use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{
    CaDigest, EncryptionReadiness, EncryptionStage, Labels, NodeId, NodeLinks, NodeSite, Protocol,
    PublishedPort, Revision, ServiceId, SwarmNames, TaskPorts,
};
use crate::cause::{Advice, Cause, Explanation};
use crate::codec::since::Since;
use crate::limits::NOTICE_BYTES;

/// Host in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Derived from the node's public key.
    pub id: NodeId,
    /// Unique in the cluster; the host's name unless the operator chose another.
    pub name: String,
    /// Role of the node; managers vote.
    pub role: Role,
    /// Raft ID of a manager: the index of the log entry that added it, and therefore never reused. Zero
    /// for workers.
    pub raft_id: u64,
    /// Control address that peers dial (UDP).
    pub addr: SocketAddr,
    /// VTEP: underlay address of the node's tunnels.
    pub data_path_addr: IpAddr,
    /// MTU in bytes of the device that carries `data_path_addr`.
    pub underlay_mtu: u32,
    /// Prefixes in the host's routing table; networks must not overlap them.
    pub host_routes: Vec<IpNet>,
    /// The node's address on the ingress network, to which other nodes forward traffic for published
    /// ports; `None` if that network has no free address or does not exist.
    pub ingress: Option<Ipv4Addr>,
    /// Whether the node's endpoints receive load-balanced traffic.
    pub availability: Availability,
    /// Whether the node's reports arrive.
    pub status: NodeStatus,
    /// Operator annotations.
    pub labels: Labels,
    /// Version of the agent.
    pub version: String,
    /// Revision of the last change.
    pub revision: Revision,
    /// Addresses at which other hosts may reach this one, sorted; those on weft's own links are left
    /// out.
    pub addresses: Vec<IpAddr>,
    /// Host conditions found by the agent that make services unreachable there.
    pub notices: Vec<Notice>,
    /// Path MTUs to other nodes' VTEPs in bytes, as measured by the agent, where they are below the
    /// `underlay_mtu` of both ends.
    pub paths: BTreeMap<NodeId, u32>,
    /// Certificate in use, as reported by the node.
    pub certificate: Option<NodeCertificate>,
    /// Newest protocol version that the agent supports, see [`Cluster::protocol`](super::Cluster).
    pub protocol: u16,
    /// Host ports used by the host's own programs, sorted.
    #[serde(with = "Since::<9>")]
    pub listeners: Vec<Listener>,
    /// Revision at which this worker was demoted; 0 if it was never a manager. Manager certificates
    /// issued before are invalid.
    #[serde(with = "Since::<9>")]
    pub demoted: Revision,
    /// Prefixes to avoid when assigning subnets from the address pools: those of the host's addresses
    /// and, as /32, its name servers and routers. Operators may still choose such a subnet.
    #[serde(with = "Since::<9>")]
    pub surroundings: Vec<Ipv4Net>,
    /// Interfaces of `addr` and `data_path_addr`, by which the host finds its address again after a
    /// change. Addresses of other hosts, such as a NAT gateway's, have none.
    #[serde(with = "Since::<9>")]
    pub interfaces: BTreeMap<IpAddr, String>,
    /// Empty unless the host manages a Docker Swarm.
    #[serde(with = "Since::<13>")]
    pub swarm: Arc<SwarmNames>,
    /// When it joined, in milliseconds since the Unix epoch; 0 if that is unknown.
    #[serde(with = "Since::<13>")]
    pub created_ms: u64,
    /// Time of `revision`, likewise.
    #[serde(with = "Since::<13>")]
    pub updated_ms: u64,
    /// Its links, for floating IPs.
    #[serde(with = "Since::<13>")]
    pub links: Arc<NodeLinks>,
    /// The stage for which it is ready. Ports advance when all nodes are.
    #[serde(with = "Since::<14>")]
    pub port_encryption: EncryptionStage,
    /// The ports that Docker publishes for its tasks.
    #[serde(with = "Since::<14>")]
    pub task_ports: Arc<TaskPorts>,
    /// How hosts at other sites see it.
    #[serde(with = "Since::<14>")]
    pub site: NodeSite,
    /// Its report on the stage of the cluster's encryption.
    #[serde(with = "Since::<14>")]
    pub readiness: EncryptionReadiness,
    /// The DNS name that the operator has given instead of the address in `addr`.
    #[serde(with = "Since::<15>")]
    pub dns_name: Option<String>,
    /// Whether all its tunnels fail, as its agent reports.
    #[serde(with = "Since::<15>")]
    pub is_isolated: bool,
}

/// Program that listens on a host port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Listener {
    /// Host port.
    pub port: u16,
    /// Transport protocol.
    pub protocol: Protocol,
    /// Address that the program listens on; `None` for all addresses.
    pub ip: Option<IpAddr>,
    /// Name of the program.
    pub program: String,
}

impl Node {
    /// Returns the host program that uses a port to be published. A port published on all addresses
    /// does not conflict with a program that listens on a loopback address only, which remains
    /// reachable there.
    pub fn listener_on(&self, port: &PublishedPort) -> Option<&Listener> {
        let is_here = |ip: IpAddr| {
            let own = [self.addr.ip(), self.data_path_addr];
            ip.is_loopback() || own.contains(&ip) || self.addresses.contains(&ip)
        };
        if !port.ip.is_none_or(is_here) {
            return None;
        }
        let is_taken = |at: Option<IpAddr>| match (port.ip, at) {
            (_, None) => true,
            (None, Some(at)) => !at.is_loopback(),
            (Some(ip), Some(at)) => ip == at,
        };
        self.listeners.iter().find(|listener| {
            (listener.port, listener.protocol) == (port.published, port.protocol)
                && is_taken(listener.ip)
        })
    }
}

/// Properties of a node's certificate that other nodes use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCertificate {
    /// Digest of the CA that signed it.
    pub ca: CaDigest,
    /// End of its validity, seconds since the Unix epoch.
    pub not_after_s: u64,
}

impl Node {
    /// Returns whether the node has reported a certificate signed by this CA.
    pub fn is_certified_by(&self, ca: CaDigest) -> bool {
        self.certificate
            .is_some_and(|certificate| certificate.ca == ca)
    }
}

/// Host condition that makes services unreachable there.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Notice {
    /// Affected service; `None` for all services.
    pub service: Option<ServiceId>,
    /// Problem and remedy, in one line.
    pub message: String,
    /// `None` until the cluster has reached protocol 13.
    #[serde(with = "Since::<13>")]
    pub explanation: Option<Explanation>,
}

impl Notice {
    /// Creates a notice within the limit of its length.
    pub fn new(service: Option<ServiceId>, advice: &Advice) -> Self {
        let mut message = advice.to_string();
        let mut explanation = advice.explanation();
        for text in [&mut message, &mut explanation.remedy] {
            text.truncate(text.floor_char_boundary(NOTICE_BYTES));
        }
        Self {
            service,
            message,
            explanation: Some(explanation),
        }
    }

    /// Returns the message and the separate remedy.
    pub(crate) fn texts(&self) -> impl Iterator<Item = &str> {
        let remedy = self.explanation.iter().map(|it| it.remedy.as_str());
        remedy.chain([self.message.as_str()])
    }
}

/// Role of a node.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema, ValueEnum,
)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Stores the cluster state and votes.
    Manager,
    /// Receives the cluster state from a manager.
    Worker,
}

/// Whether a node's endpoints receive new flows.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, ValueEnum,
)]
#[serde(rename_all = "lowercase")]
pub enum Availability {
    /// Its endpoints receive new flows.
    #[default]
    Active,
    /// Its endpoints continue to run, but are excluded from VIPs, DNS and ingress. Its tasks move.
    Drain,
    /// Like active, but it gets no new tasks.
    Pause,
}

/// Whether a node's agent is reachable, as the leader determines. An unreachable node keeps its endpoints and
/// services.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum NodeStatus {
    /// The agent sends heartbeats.
    Ready,
    /// No heartbeat arrived within the detection time.
    Down,
}

impl Listener {
    /// Returns the cause of a conflict with this program.
    pub fn cause(&self) -> Cause {
        match self.program.as_str() {
            "dockerd" | "docker-proxy" => Cause::PortInUseByDocker,
            _ => Cause::PortInUse,
        }
    }
}

impl fmt::Display for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (program, port, protocol) = (&self.program, self.port, self.protocol);
        write!(f, "{program} listens on port {port}/{protocol}")?;
        self.ip.map_or(Ok(()), |ip| write!(f, " of {ip}"))
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Manager => "manager",
            Self::Worker => "worker",
        })
    }
}

impl fmt::Display for Availability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Active => "active",
            Self::Drain => "drain",
            Self::Pause => "pause",
        })
    }
}

impl fmt::Display for NodeStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Ready => "ready",
            Self::Down => "down",
        })
    }
}
