//! Floating IPs, and the links on which nodes can hold them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{Availability, Labels, MacAddr, Node, NodeId, Revision};
use crate::codec::since::Since;

/// An address that one of several nodes holds. The nodes elect the holder on their segment, without the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FloatingIp {
    /// Identifies the row.
    pub address: IpAddr,
    /// Nodes that may hold it. Without these and `node_labels`, all may.
    pub nodes: BTreeSet<NodeId>,
    /// Nodes with all these labels may hold it too.
    pub node_labels: Labels,
    /// Last change.
    pub revision: Revision,
}

/// A host's Ethernet links, as its agent reports them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLinks {
    /// Its own addresses on them, with the lengths of their subnets.
    pub addresses: BTreeSet<IpNet>,
    /// The MAC addresses by which other nodes recognise it.
    pub macs: BTreeSet<MacAddr>,
    /// The floating IPs that it holds. Those of a node that is down may have moved.
    pub floating: BTreeSet<IpAddr>,
    /// Those of `addresses` whose links have a default route.
    #[serde(with = "Since::<14>")]
    pub routed: BTreeSet<IpNet>,
    /// Those of the node's addresses that are on its bridges for containers. They do not identify the host.
    #[serde(with = "Since::<14>")]
    pub of_containers: BTreeSet<IpAddr>,
}

impl FloatingIp {
    /// Whether the operator's selection includes a node.
    pub fn selects(&self, node: &Node) -> bool {
        let mut labels = self.node_labels.iter();
        let has_labels = labels.all(|(key, value)| node.labels.get(key) == Some(value));
        let is_by_label = !self.node_labels.is_empty() || self.nodes.is_empty();
        self.nodes.contains(&node.id) || (is_by_label && has_labels)
    }

    /// Whether a node may take the address.
    pub fn has_candidate(&self, node: &Node) -> bool {
        node.availability != Availability::Drain
            && self.selects(node)
            && node.links.subnet_of(self.address).is_some()
    }
}

impl NodeLinks {
    /// Returns the host's own address in the subnet that contains `address`.
    pub fn subnet_of(&self, address: IpAddr) -> Option<IpNet> {
        let mut own = self.addresses.iter().copied();
        own.find(|own| own.contains(&address))
    }

    /// Whether the host has a default route on the link of the subnet that contains `address`.
    pub fn has_router_at(&self, address: IpAddr) -> bool {
        self.routed.iter().any(|own| own.contains(&address))
    }

    pub(crate) fn bytes(&self) -> usize {
        (self.addresses.len() + self.routed.len() + self.of_containers.len()) * size_of::<IpNet>()
            + self.macs.len() * size_of::<MacAddr>()
            + self.floating.len() * size_of::<IpAddr>()
    }
}
