//! Assigns the numbers and aliases of nodes.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use super::refuse::{conflict, in_use, invalid};
use super::{Change, Node, State};
use crate::command::Refusal;
use crate::limits;
use crate::protocol::Feature;
use crate::replay::SITES;
use crate::rows::{LABEL_RELAY, Labels, NodeId, Revision, View};

impl State {
    /// Gives a node the lowest free number, unless it has one. Nodes of old data get theirs with their next update.
    pub(super) fn assign_number(&self, node: &mut Node) {
        let is_first = self.view.cluster.is_none() && node.protocol >= SITES;
        if node.site.number.is_none() && (is_first || self.is_at(SITES)) {
            let taken = BTreeSet::from_iter(self.others(node).filter_map(|it| it.site.number));
            node.site.number = (0..limits::NODES as u16).find(|number| !taken.contains(number));
        }
    }

    /// Gives a node with a new VTEP an alias if it needs one. Only encrypted tunnels can use it.
    pub(super) fn assign_alias(&self, node: &mut Node) -> Result<(), Refusal> {
        node.site.alias = None;
        let is_apart = node.is_remote() || self.view.spans_sites();
        let mut other = self.other_version(node);
        if other.is_none() && is_apart {
            other = self.twin(node);
        }
        if self.view.encryption().protects_sites()
            && let Some(other) = other
        {
            node.site.alias = node.alias_like(other.test_addr());
        }
        self.check_tunnel_end(node)
    }

    /// Returns the changes that end all aliases, before the cluster stops encrypting.
    pub(super) fn drop_aliases(&self, index: Revision) -> Result<Vec<Change>, Refusal> {
        let aliased = self
            .view
            .nodes
            .values()
            .filter(|it| it.site.alias.is_some());
        let drop = |node: &Arc<Node>| {
            let own = node.data_path_addr;
            let is_apart = |it: &&Node| {
                it.data_path_addr == own || it.data_path_addr.is_ipv4() != own.is_ipv4()
            };
            if let Some(other) = self.others(node).find(is_apart) {
                return Err(conflict(format_args!(
                    "only encrypted tunnels connect {} ({own}) and {} ({}); remove one of them first",
                    node.name, other.name, other.data_path_addr
                )));
            }
            let mut row = Node::clone(node);
            row.site.alias = None;
            row.revision = index;
            Ok(Change::Node(Arc::new(row)))
        };
        aliased.map(drop).collect()
    }

    /// Checks that no other node uses the VTEP address: the other nodes could not distinguish the two.
    fn check_tunnel_end(&self, node: &Node) -> Result<(), Refusal> {
        let end = node.test_addr().to_canonical();
        match self.view.vtep_holder(node.id, end) {
            None => Ok(()),
            Some(holder) => Err(in_use(format_args!(
                "data-path address {end} is in use by node {}, which is up; choose an address of \
                 this host with --data-path-addr, or remove that node",
                holder.name
            ))),
        }
    }

    fn twin(&self, node: &Node) -> Option<&Node> {
        let end = node.data_path_addr.to_canonical();
        self.others(node).find(|other| other.is_named(end))
    }

    /// A cluster from before 0.5.0 may have both versions without aliases, so one node with the same version is enough.
    fn other_version(&self, node: &Node) -> Option<&Node> {
        let differs = |other: &Node| other.test_addr().is_ipv4() != node.data_path_addr.is_ipv4();
        let first = self.others(node).next()?;
        self.others(node).all(differs).then_some(first)
    }

    fn others(&self, node: &Node) -> impl Iterator<Item = &Node> + use<'_> {
        let (id, all) = (node.id, self.view.nodes.values());
        all.map(AsRef::as_ref).filter(move |other| other.id != id)
    }
}

impl View {
    /// Returns the other node whose tunnels keep `node` from using the address `end`.
    ///
    /// A node that is down does not count, because its host may have been reinstalled. Neither does one that has lost
    /// the address, or two hosts that exchange their DHCP leases would wait for each other.
    pub fn vtep_holder(&self, node: NodeId, end: IpAddr) -> Option<&Node> {
        let has_released = |other: &Node| self.has(Feature::MovedNodes) && other.has_lost_vtep();
        let mut nodes = self.nodes.values().map(AsRef::as_ref);
        nodes.find(|other| {
            other.id != node
                && other.is_named(end)
                && !self.is_down(other.id)
                && !has_released(other)
        })
    }
}

/// Refuses a misspelt exclusion, which would cost the operator money.
pub(super) fn check_relay_label(added: &Labels) -> Result<(), Refusal> {
    match added.get(LABEL_RELAY).map(String::as_str) {
        None | Some("true" | "false") => Ok(()),
        Some(value) => Err(invalid(format_args!(
            "invalid value {value:?} of label {LABEL_RELAY}; use true or false"
        ))),
    }
}
