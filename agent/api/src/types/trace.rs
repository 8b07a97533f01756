//! Requests and results of `weft trace`.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Warning;

/// A path to examine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TraceRequest {
    /// A container, a service for one of its containers, or a node. With `wait_ms`, a client's address.
    pub source: String,
    /// `NAME:PORT` or `ADDRESS:PORT`, and `/udp` for a datagram, which the server's program receives.
    pub destination: String,
    /// Use the IPv6 address of a name.
    #[serde(default)]
    pub ipv6: bool,
    /// Only explain the path.
    #[serde(default)]
    pub dry_run: bool,
    /// Send nothing, and wait this long for the client's next connection to a published port; at most an hour.
    pub wait_ms: Option<u64>,
}

/// The path of one probe and of its answer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Trace {
    /// The path according to the cluster's state, in sentences.
    pub explanation: Vec<String>,
    /// Places that saw the probe, in order, then those that saw its answer.
    pub hops: Vec<Hop>,
    /// Nodes that may be on the path and were not fully observed.
    pub warnings: Vec<Warning>,
    /// The result.
    pub verdict: TraceVerdict,
    /// Further probes, if source or destination have several hosts. After a failure, `hops` and `verdict` describe
    /// the first pair that failed.
    #[serde(default)]
    pub pairs: Vec<ProbedPair>,
}

/// Result of a probe between two hosts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProbedPair {
    /// Name of the source's node.
    pub from: String,
    /// Name of the backend's node.
    pub to: String,
    /// The result.
    pub outcome: TraceOutcome,
}

/// One passage of a packet through a container, a bridge or a host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Hop {
    /// Name of the node.
    pub node: String,
    /// `container NAME`, `network NAME`, `gateway`, `host` or `tunnel`.
    pub place: String,
    /// Whether the packet is the answer.
    pub answer: bool,
    /// The packet's fate there.
    pub result: String,
}

/// Where and why a trace ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TraceVerdict {
    /// The cause.
    pub outcome: TraceOutcome,
    /// Name of the node; `null` if the cause is in the cluster's state.
    pub node: Option<String>,
    /// Place on that node, as in a hop.
    pub place: Option<String>,
    /// The rule that dropped the packet, if known.
    pub rule: Option<DropRule>,
    /// Name of the policy that denies the connection.
    #[serde(default)]
    pub policy: Option<String>,
    /// The result in one line.
    pub message: String,
    /// `null` after a success.
    pub remedy: Option<String>,
}

/// Cause of a trace's end. Later versions may add values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum TraceOutcome {
    /// The server has answered, or its socket has received the datagram.
    Reached,
    /// The cluster's state permits the path; no probe was sent.
    Explained,
    /// The destination's name does not exist.
    UnknownName,
    /// Source and destination share no network.
    NoCommonNetwork,
    /// The service has no ready backend.
    NoBackend,
    /// A host on the path is down or does not respond.
    HostDown,
    /// A packet filter has dropped the packet.
    Dropped,
    /// A network policy denies the connection.
    Denied,
    /// The reverse path filter has probably dropped the packet.
    ReversePath,
    /// There is no route.
    NoRoute,
    /// The packet has left one host and missed the next.
    Underlay,
    /// The server listens only on a loopback address.
    Loopback,
    /// No server accepts the connection.
    Refused,
    /// The packet or its answer has disappeared without a known cause.
    #[default]
    #[serde(other)]
    Lost,
}

/// A rule of nftables, which includes iptables-nft.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DropRule {
    /// Family of the table, such as `inet`.
    pub family: String,
    /// The table.
    pub table: String,
    /// The chain.
    pub chain: String,
    /// Handle, as `nft -a` shows it; `null` for the chain's policy.
    pub handle: Option<u64>,
    /// Position in the chain from 1, as iptables counts, if known.
    pub position: Option<usize>,
}

impl fmt::Display for DropRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "table {} {}, chain {}, ",
            self.family, self.table, self.chain
        )?;
        match (self.position, self.handle) {
            (Some(position), Some(handle)) => write!(f, "rule {position} (handle {handle})"),
            (None, Some(handle)) => write!(f, "rule with handle {handle}"),
            (_, None) => f.write_str("policy"),
        }
    }
}
