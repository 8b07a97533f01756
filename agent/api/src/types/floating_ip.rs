//! Floating IPs.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Warning;

/// An address that moves to another node when its holder fails.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FloatingIp {
    /// The address, which identifies it.
    #[schema(example = "192.168.1.100")]
    pub address: String,
    /// Name of the node that answers for it; `null` if none is known to.
    pub holder: Option<String>,
    /// Names of the nodes that may take it: the selected ones of its subnet that are not drained.
    pub candidates: Vec<String>,
    /// Names of the selected nodes, see `NodeSelection`.
    pub nodes: Vec<String>,
    /// See `NodeSelection`.
    pub node_labels: BTreeMap<String, String>,
    /// Problems that this node knows.
    pub warnings: Vec<Warning>,
    /// Log index of the last change of the selection.
    pub revision: u64,
}

impl fmt::Display for FloatingIp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.holder {
            Some(holder) => write!(f, "{} is held by {holder}", self.address),
            None => write!(f, "{} has no known holder", self.address),
        }
    }
}

/// The nodes that may hold a floating IP. An empty selection includes all nodes of its subnet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct NodeSelection {
    /// Nodes by name, id or unique id prefix.
    pub nodes: Vec<String>,
    /// Also selects the nodes that have all these labels.
    pub node_labels: BTreeMap<String, String>,
}

/// Creates a floating IP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FloatingIpCreateRequest {
    /// A free address of the nodes' subnet.
    #[schema(value_type = String, example = "192.168.1.100")]
    pub address: IpAddr,
    /// See `NodeSelection`.
    #[serde(default)]
    pub nodes: Vec<String>,
    /// See `NodeSelection`.
    #[serde(default)]
    pub node_labels: BTreeMap<String, String>,
    /// Accept an address that another program, such as keepalived, has put on a node. weft takes it when that releases it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub take_over: bool,
}

impl From<IpAddr> for FloatingIpCreateRequest {
    /// Selects all nodes.
    fn from(address: IpAddr) -> Self {
        Self {
            address,
            take_over: false,
            nodes: Vec::new(),
            node_labels: BTreeMap::new(),
        }
    }
}
