//! Specification and state of a node's encrypted data path, common to the kernel and user-space paths.
//!
//! [`PathSpec`] is complete except for keys. Keys are installed individually
//! ([`crate::rotation::RotationAction`]), and no value that can be printed or stored contains them.

mod port;
mod route;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::esp::Spi;
use crate::offload::RejectionCounters;
use crate::rotation::KeyId;
use crate::steering::{SteeredState, SteeringSpec};
use crate::{InboundCounters, OutboundCounters};

pub use crate::forwarding::RemoteSpec;
pub use port::{PortSpec, PortState, Remotes};
pub use route::PeerRoute;

/// Default UDP port of ESP in UDP (RFC 3948 section 2).
pub const ESP_PORT: u16 = 4500;

/// Specification of one node's data path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathSpec {
    /// This node's VTEP address: source of sent ESP, and destination of accepted ESP.
    pub local: IpAddr,
    /// UDP port of ESP in both directions.
    pub esp_port: u16,
    /// Destination port of the VXLAN datagrams to encrypt. No datagram to it may appear on the underlay.
    pub inner_port: u16,
    /// MTU of the underlay in bytes.
    pub underlay_mtu: u32,
    /// Peers by VTEP address, or by the alias that replaces it on this host. Packets to and from other addresses are dropped.
    pub peers: BTreeMap<IpAddr, PeerSpec>,
    /// How the user-space path exchanges frames with containers.
    #[serde(default)]
    pub form: DeviceForm,
    /// Ports by VNI for [`DeviceForm::Port`], which drops frames of networks without one. Empty for
    /// [`DeviceForm::Vxlan`].
    #[serde(default)]
    pub ports: BTreeMap<u32, PortSpec>,
    /// In a cluster that is encrypted as a whole, probes select the address of each peer. Otherwise its newest packet does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub steering: Option<SteeringSpec>,
    /// VNI of the agents' own probes, whose packets do not count as traffic.
    #[serde(default)]
    pub test_vni: Option<u32>,
}

/// How the user-space path exchanges frames with containers. The wire format is the same for both forms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DeviceForm {
    /// As VXLAN datagrams, through one device of the host that connects to the kernel's VXLAN devices. Linux
    /// 6.17 and later.
    #[default]
    Vxlan,
    /// As Ethernet frames, through a port on each network's bridge; VXLAN is added in user space.
    Port,
}

impl fmt::Display for DeviceForm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Vxlan => "vxlan",
            Self::Port => "port",
        })
    }
}

/// Specification of a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerSpec {
    /// VNIs of the encrypted networks that the peer shares with this node. Frames of other networks are
    /// dropped and counted, whichever key sealed them.
    pub networks: BTreeSet<u32>,
    /// Those whose MTU exceeds what the path carries. The user-space path lets the underlay fragment their packets, as
    /// the kernel's ESP does for all.
    #[serde(default)]
    pub fragmented: BTreeSet<u32>,
    /// The addresses at which the agents have met; `None` for a pair that uses its VTEPs on one network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route: Option<PeerRoute>,
    /// Whether both hosts are on one private network, where no NAT needs keepalives.
    #[serde(default)]
    pub is_local: bool,
}

/// Identifies an SA with a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SaName {
    /// VTEP address of the peer.
    pub peer: IpAddr,
    /// ID of its key.
    pub key: KeyId,
    /// SPI, chosen by the receiver.
    pub spi: Spi,
}

/// Current state of a data path.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathState {
    /// Inbound SAs.
    pub inbound: Vec<InboundSaState>,
    /// Outbound SAs, at most one per peer.
    pub outbound: Vec<Outbound>,
    /// State of each peer in the specification.
    pub peers: BTreeMap<IpAddr, PeerState>,
    /// Counters of packets that matched no SA.
    pub strays: InboundCounters,
    /// Outgoing packets that could not be parsed, or had no peer as destination.
    #[serde(default)]
    pub rejected: RejectionCounters,
    /// Packets that found no room on their way to or through the path.
    #[serde(default)]
    pub queues: QueueDrops,
    /// Opened packets that the kernel did not accept.
    #[serde(default)]
    pub undelivered: u64,
    /// Outgoing packets dropped for lack of a key, if they are counted for all peers together, as by the
    /// kernel.
    #[serde(default)]
    pub no_key: u64,
    /// Opened packets of a shared network without an open port.
    #[serde(default)]
    pub no_port: u64,
    /// Form of the running user-space path, if any.
    #[serde(default)]
    pub form: Option<DeviceForm>,
    /// State of the specification's ports, by VNI.
    #[serde(default)]
    pub ports: BTreeMap<u32, PortState>,
    /// Reason why the path carries no traffic, if it carries none.
    pub error: Option<String>,
}

/// Packets dropped at the queues of a data path, for all peers together. [`RejectionCounters::crowded`] counts
/// those of the backlog before sealing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueDrops {
    /// Outgoing packets that the kernel dropped at the full queue of a device.
    pub device_queue: u64,
    /// Incoming datagrams that the kernel dropped at the full buffer of a socket.
    pub receive_buffer: u64,
    /// Incoming packets of flows that would have filled that buffer.
    pub throttled: u64,
}

/// State of an inbound SA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InboundSaState {
    /// Its ID.
    pub name: SaName,
    /// Its counters.
    pub counters: InboundCounters,
}

/// State of an outbound SA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outbound {
    /// Its ID.
    pub name: SaName,
    /// Its counters.
    pub counters: OutboundCounters,
    /// Whether it has reached a soft limit.
    pub rekey_due: bool,
}

/// State of a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerState {
    /// Address and port of the peer's ESP packets in both directions: its VTEP address, unless NAT changes it
    /// (RFC 3948 section 4).
    pub remote: Option<SocketAddr>,
    /// Milliseconds since its last packet was opened; none before the first.
    pub last_received_ms: Option<u64>,
    /// Packets to the peer dropped for lack of a key; none if [`PathState::no_key`] counts them.
    pub no_key: Option<u64>,
    /// Packets from the peer for networks that it does not share with this node.
    pub foreign_network: u64,
    /// Packets to the peer that were not sent: too long for the path, or no buffer space.
    pub send_failed: u64,
    /// Inbound counters, summed over all SAs with the peer, including removed ones.
    pub inbound: InboundCounters,
    /// Outbound counters, summed in the same way.
    pub outbound: OutboundCounters,
    /// Its path, with [`PathSpec::steering`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub steered: Option<SteeredState>,
}
