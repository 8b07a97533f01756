use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Finding, Warning};

/// Results of tests that an agent runs on request, in addition to its status.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Diagnosis {
    /// Tunnels to other nodes that could be tested.
    pub tunnels: Vec<TunnelReport>,
    /// Why tunnels could not be tested, if applicable.
    pub tunnels_error: Option<String>,
    /// Firewall rules of this host that drop weft's packets, one per line. The node's `warnings` are updated
    /// later.
    pub firewall: Vec<String>,
    /// Disk space for the agent's state.
    pub disk: Option<Disk>,
    /// Encrypted tunnels that lose packets. Partial loss is measured over the round trip, and given for both directions.
    #[serde(default)]
    pub esp: Vec<EspReport>,
    /// Name of another program that uses the port of ESP while encrypted networks need it.
    #[serde(default)]
    pub esp_port_user: Option<String>,
    /// Process ID of the data-plane process, if it does not respond.
    #[serde(default)]
    pub stalled_dataplane: Option<u32>,
    /// Addresses of other nodes to which this host has no usable route.
    #[serde(default)]
    pub missing_routes: Vec<MissingRoute>,
    /// Interfaces and paths whose MTU is too small for connections between agents.
    #[serde(default)]
    pub small_mtus: Vec<SmallMtu>,
    /// The lines of `firewall` with their causes and remedies.
    #[serde(default)]
    pub obstacles: Vec<Warning>,
    /// Further warnings about this host.
    #[serde(default)]
    pub warnings: Vec<Warning>,
    /// Faulty tunnels.
    #[serde(default)]
    pub paths: Vec<PathReport>,
    /// On a manager: the problems that the other nodes have reported, and overdue reports.
    #[serde(default)]
    pub reports: Vec<Finding>,
}

/// Results of test requests: to published ports, to services, for names, and to the outside.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct RequestTests {
    /// Names of the nodes that have sent them.
    pub nodes: Vec<String>,
    /// The failures.
    pub findings: Vec<Finding>,
    /// Requests that were not tested, one line for each reason.
    pub untested: Vec<String>,
}

/// A faulty tunnel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PathReport {
    /// Id of the node.
    pub node: String,
    /// Whether it is the tunnel of encrypted networks.
    pub encrypted: bool,
    /// UDP port of its packets on the underlay.
    pub port: u16,
    /// The fault.
    pub fault: PathFault,
    /// Whether new connections avoid the node's backends.
    pub avoided: bool,
    /// Whether probes show that the port is open.
    #[serde(default)]
    pub is_port_open: bool,
}

/// Fault of a tunnel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum PathFault {
    /// No packets pass in at least one direction.
    Blocked {
        /// Whether packets of this node reach the other one; `null` if unknown.
        arrives: Option<bool>,
        /// Whether packets of the other node reach this one; `null` if unknown.
        returns: Option<bool>,
    },
    /// Some round trips of TCP fail. If all do, the tunnel passes only ICMP.
    Lossy(TestPackets),
    /// Only full-sized packets are lost.
    Narrow {
        /// Their size inside the tunnel, in bytes.
        mtu: u32,
    },
}

impl PathFault {
    /// Whether the tunnel passes ICMP, but no TCP.
    pub fn passes_only_icmp(self) -> bool {
        matches!(self, Self::Lossy(packets) if packets.lost == packets.sent)
    }
}

/// Test of the tunnel to a node and back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TunnelReport {
    /// Id of the node.
    pub node: String,
    /// UDP port of the tunnels.
    pub port: u16,
    /// Whether packets pass in both directions.
    pub works: bool,
    /// If packets are lost: whether those of this node reach the other one; `null` if unknown.
    pub arrives: Option<bool>,
    /// If packets are lost: whether those of the other node reach this one; `null` if unknown.
    pub returns: Option<bool>,
    /// Milliseconds by which the node's clock is ahead of this node's, modulo whole days; `null` if unknown.
    pub clock_ahead_ms: Option<i64>,
    /// Test packets to the node and back; `null` unless the tunnel works.
    #[serde(default)]
    pub round_trips: Option<TestPackets>,
}

/// Test of the encrypted tunnel to a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EspReport {
    /// Id of the node.
    pub node: String,
    /// UDP port of ESP.
    pub port: u16,
    /// Test packets to the node.
    pub outbound: TestPackets,
    /// Test packets from the node.
    pub inbound: TestPackets,
}

/// Packet counts of a test.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TestPackets {
    /// Packets that were sent.
    pub sent: u64,
    /// Those of them that did not arrive.
    pub lost: u64,
}

/// An address without a usable route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MissingRoute {
    /// Address of a node.
    #[schema(value_type = String, example = "192.0.2.2")]
    pub address: IpAddr,
    /// Route of the main table that discards its packets, such as `blackhole 192.0.2.0/24`; `null` if none does.
    pub rejected_by: Option<String>,
}

/// An MTU that is too small for connections between agents.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SmallMtu {
    /// Address of the other host, or of this one if its own interface is the cause.
    #[schema(value_type = String, example = "192.0.2.2")]
    pub address: IpAddr,
    /// Interface of this host that has the MTU; `null` if a path has it.
    pub interface: Option<String>,
    /// The MTU in bytes.
    pub mtu: u32,
}

impl SmallMtu {
    /// Returns the smallest usable MTU: QUIC's 1200 bytes (RFC 9000 section 14) with the headers of UDP and IPv4, or
    /// the minimum of IPv6, which is larger (RFC 8200 section 5).
    pub fn needed(address: IpAddr) -> u32 {
        match address.to_canonical() {
            IpAddr::V4(_) => 1228,
            IpAddr::V6(_) => 1280,
        }
    }

    /// Describes the problem.
    pub fn message(&self) -> String {
        let (address, mtu, needed) = (self.address, self.mtu, Self::needed(self.address));
        let place = match &self.interface {
            Some(interface) => format!("interface {interface}"),
            None => format!("the path to {address}"),
        };
        let version = if address.is_ipv4() { 4 } else { 6 };
        format!(
            "{place} has an MTU of {mtu} bytes, but connections between agents need at least {needed} over \
             IPv{version}"
        )
    }

    /// Describes its remedy.
    pub fn remedy(&self) -> String {
        let needed = Self::needed(self.address);
        match &self.interface {
            Some(interface) if self.address.is_ipv6() => format!(
                "raise it with 'ip link set {interface} mtu {needed}' if its network permits that, and add its \
                 IPv6 addresses again, which the kernel has removed"
            ),
            Some(interface) => format!(
                "raise it with 'ip link set {interface} mtu {needed}' if its network permits that, or use \
                 another interface"
            ),
            None => format!(
                "raise the MTU of the routes, tunnels and interfaces between both hosts to at least {needed}"
            ),
        }
    }
}

/// Free space on a file system.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Disk {
    /// A directory on the file system.
    pub path: String,
    /// Bytes that the agent can still write.
    pub free: u64,
}
