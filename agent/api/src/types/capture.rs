//! Requests and results of `weft capture`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::Warning;

/// Selects packets. Exactly one of `endpoint`, `service` and `network` is required.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CaptureRequest {
    /// All interfaces of a container, or of the containers of a service or network with this name.
    pub endpoint: Option<String>,
    /// All interfaces of a service's containers.
    pub service: Option<String>,
    /// The interfaces of a network's endpoints.
    pub network: Option<String>,
    /// Only packets from or to this address.
    #[schema(value_type = Option<String>, example = "10.0.1.2")]
    pub host: Option<IpAddr>,
    /// Only packets from or to this port.
    pub port: Option<u16>,
    /// Only packets of this protocol.
    pub protocol: Option<CaptureProtocol>,
    /// Bytes to keep of each packet; all by default.
    pub snaplen: Option<u32>,
    /// Duration; ten minutes by default, at most an hour.
    pub duration_ms: Option<u64>,
}

/// Protocol of captured packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum CaptureProtocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
    /// ICMP and ICMPv6.
    Icmp,
}

/// One line of a capture's stream.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum CaptureItem {
    /// The first line: all sockets are open.
    Started {
        /// Names of the interfaces of each node.
        interfaces: BTreeMap<String, Vec<String>>,
        /// Names of addresses.
        #[schema(value_type = BTreeMap<String, String>)]
        names: BTreeMap<IpAddr, String>,
    },
    /// Packets of one node.
    Packets {
        /// Name of the node.
        node: String,
        /// The packets. Agents relay them without decoding.
        #[schema(value_type = Vec<CapturedPacket>)]
        packets: Box<RawValue>,
        /// Packets beyond the limit on the rate, since the node's last line.
        dropped: u64,
    },
    /// A node or container is missing from the capture.
    Warning(Warning),
    /// The last line.
    Ended {
        /// Whether the duration has passed. Otherwise no container is left.
        expired: bool,
    },
}

/// An Ethernet frame.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CapturedPacket {
    /// Index among the interfaces of its node.
    pub interface: usize,
    /// Nanoseconds since the Unix epoch, by its node's clock.
    pub time_ns: u64,
    /// Whether the container has sent it.
    pub outbound: bool,
    /// Original length in bytes.
    pub length: u32,
    /// Its first bytes in Base64.
    pub data: String,
}
