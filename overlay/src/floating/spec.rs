//! Desired and observed state of floating IPs on one host.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::spec::Mac;

/// The floating IPs of this host's subnets.
pub type FloatingSpec = BTreeMap<IpAddr, AddressSpec>;

/// The state of each address of a [`FloatingSpec`].
pub type FloatingState = BTreeMap<IpAddr, AddressState>;

/// The election of one address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressSpec {
    /// ID of this node.
    pub this: String,
    /// The nodes of the subnet, in the order in which they take over. Nodes may disagree about the order.
    pub nodes: Vec<SegmentNode>,
    /// Whether this node can serve the published ports. Otherwise it holds the address only if no other node does.
    pub is_fit: bool,
}

/// A node in the subnet of an address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SegmentNode {
    /// Its ID.
    pub id: String,
    /// MAC addresses of its links.
    pub macs: BTreeSet<Mac>,
    /// Whether it may take the address.
    pub is_candidate: bool,
}

/// One address as this host sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressState {
    /// The node that answers for it.
    pub holder: Holder,
    /// A machine outside the cluster that answers for it.
    pub foreign: Option<Mac>,
    /// Why this host takes no part in the election.
    pub error: Option<String>,
}

/// The result of this host's probes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Holder {
    /// There is none yet, or the host cannot send probes.
    #[default]
    Unknown,
    /// No node answers.
    Missing,
    /// The node with this ID answers.
    Node(String),
}

impl AddressSpec {
    pub(super) fn node_with(&self, mac: Mac) -> Option<&SegmentNode> {
        self.nodes.iter().find(|node| node.macs.contains(&mac))
    }

    /// Whether this node may take the address.
    pub fn is_candidate(&self) -> bool {
        self.nodes
            .iter()
            .any(|node| node.id == self.this && node.is_candidate)
    }

    /// Whether this node accepts an offer, and keeps the address.
    pub(super) fn is_willing(&self) -> bool {
        self.is_fit && self.is_candidate()
    }

    /// Returns the other candidates.
    pub fn successors(&self) -> impl Iterator<Item = &SegmentNode> + Clone {
        self.nodes
            .iter()
            .filter(|node| node.is_candidate && node.id != self.this)
    }
}
