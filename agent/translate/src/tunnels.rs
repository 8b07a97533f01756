//! Derives the tunnels that a node tests.

use std::collections::BTreeMap;

use weft_model::{Node, NodeId, View};

use super::encryption::{has_encrypted_tunnels, other_nodes};
use super::services::published::Mesh;
use super::{EndpointIndex, network_mtu, tunnel_mtu};
use crate::MIN_MTU;

/// Returns the nodes that share a plain or an encrypted network with `local`, each
/// with the size of the longest packet that these networks send without fragmentation.
pub fn tested_peers<'a>(
    view: &'a View,
    index: &EndpointIndex,
    local: NodeId,
    encrypted: bool,
) -> Vec<(&'a Node, u32)> {
    let Some(here) = view.nodes.get(&local) else {
        return Vec::new();
    };
    let is_tested = |node: &&Node| node.test_addr().is_ipv4() == here.test_addr().is_ipv4();
    let own = index
        .networks_of(local)
        .filter_map(|id| view.networks.get(&id));
    let networks = own.chain(view.networks.values().filter(|row| row.ingress));
    let mut peers: BTreeMap<NodeId, (&Node, u32)> = BTreeMap::new();
    for network in networks.filter(|row| row.driver.has_tunnels()) {
        let mtu = if view.encrypts(network) == encrypted {
            network_mtu(view, index, network, Some(local))
        } else if encrypted && has_encrypted_tunnels(view, network) {
            Mesh::Encrypted.path_mtu(view)
        } else {
            continue;
        };
        let nodes = other_nodes(view, index, network.id, local).unwrap_or_default();
        for node in nodes.into_iter().filter(is_tested) {
            let (_, longest) = peers.entry(node.id).or_insert((node, 0));
            *longest = mtu.min(pair_mtu(encrypted, here, node)).max(*longest);
        }
    }
    if encrypted && view.encryption().sends() {
        // An operator must learn of a missing path before a task needs it.
        for node in view
            .nodes
            .values()
            .map(AsRef::as_ref)
            .filter(is_tested)
            .filter(|node| node.id != local)
        {
            peers.entry(node.id).or_insert((node, MIN_MTU));
        }
    }
    peers.into_values().collect()
}

/// Returns the nodes whose encrypted tunnel from `here` carries IP packets of this size.
pub fn peers_carrying<'a>(
    view: &'a View,
    here: &'a Node,
    size: u32,
) -> impl Iterator<Item = &'a Node> {
    let others = view.nodes.values().filter(|node| node.id != here.id);
    others
        .map(AsRef::as_ref)
        .filter(move |node| pair_mtu(true, here, node) >= size)
}

/// Returns the size of the longest IP packet that a pair's tunnel is known to carry.
fn pair_mtu(encrypted: bool, here: &Node, node: &Node) -> u32 {
    let measured = [here.paths.get(&node.id), node.paths.get(&here.id)];
    let devices = here.underlay_mtu.min(node.underlay_mtu);
    let carried = measured
        .into_iter()
        .flatten()
        .fold(devices, |least, mtu| least.min(*mtu));
    tunnel_mtu(encrypted, here, carried).min(tunnel_mtu(encrypted, node, carried))
}
