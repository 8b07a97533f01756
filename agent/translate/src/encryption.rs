//! Derives the encryption configuration of a node: its peers and their networks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use weft_encrypt::datapath::{DeviceForm, PathSpec, PeerRoute, PeerSpec, PortSpec, RemoteSpec};
use weft_model::limits::IPV6_MTU;
use weft_model::{
    EncryptionStage, IpFamily, Network, NetworkId, Node, NodeId, NodeStatus, PathEnds, View, Vni,
};
use weft_overlay::{Mac, SandboxSpec};

use super::EndpointIndex;
use super::services::published::{self, Mesh};
use crate::fitting_mtu;

/// Desired encryption of a node that has encrypted networks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeEncryption {
    /// Data path specification. It may have no peers: a network on a single node is protected, too.
    pub path: PathSpec,
    /// Nodes with a shared encrypted network, and their VTEPs. All VTEPs differ.
    pub peers: BTreeMap<NodeId, IpAddr>,
    /// Nodes that claim the same VTEP as another peer or as this node. They are excluded, because the key of
    /// one would be used for the other.
    pub clashing: BTreeMap<NodeId, IpAddr>,
    /// See [`HostSpec::as_esp_except`](weft_encrypt::host::HostSpec::as_esp_except).
    pub as_esp_except: Option<BTreeSet<u32>>,
}

impl NodeEncryption {
    /// Removes all peers. The host stays closed for cleartext traffic.
    pub fn without_peers(mut self) -> Self {
        self.path.peers.clear();
        self.path.ports.clear();
        self.peers.clear();
        self.clashing.clear();
        self
    }
}

/// Returns the desired encryption of `local`; `None` if it has no encrypted network.
pub fn encryption(view: &View, index: &EndpointIndex, local: NodeId) -> Option<NodeEncryption> {
    let (cluster, here) = (view.cluster.as_ref()?, view.nodes.get(&local)?);
    let mut path = PathSpec {
        local: here.data_path_addr,
        esp_port: cluster.esp_port(),
        inner_port: cluster.inner_port(),
        underlay_mtu: here.underlay_mtu,
        peers: BTreeMap::new(),
        form: DeviceForm::Vxlan,
        steering: None,
        test_vni: None,
        ports: BTreeMap::new(),
    };
    let mut networks: BTreeMap<NodeId, PeerSpec> = BTreeMap::new();
    let mut takes_part = cluster.encryption.stage.is_some() && view.nodes.len() > 1;
    if takes_part {
        // Every pair has keys, so that any node can relay, and can be called through its tunnel.
        networks.extend(
            view.nodes
                .keys()
                .filter(|node| **node != local)
                .map(|node| (*node, PeerSpec::default())),
        );
    }
    for network in view
        .networks
        .values()
        .filter(|network| has_encrypted_tunnels(view, network))
    {
        let Some(members) = other_nodes(view, index, network.id, local) else {
            continue;
        };
        takes_part = true;
        let is_fragmented = if network.ingress {
            Mesh::Encrypted.path_mtu(view) < IPV6_MTU
        } else {
            view.has_second_tunnel(network.id)
                && network.has(IpFamily::V6)
                && fitting_mtu(true, &[&members[..], &[here]].concat()) < IPV6_MTU
        };
        for node in members {
            let peer = networks.entry(node.id).or_default();
            peer.networks.extend(network.vni.map(Vni::get));
            if is_fragmented {
                peer.fragmented.extend(network.vni.map(Vni::get));
            }
        }
    }
    let mut peers = BTreeMap::new();
    let mut clashing = BTreeMap::new();
    let nodes = networks.keys().filter_map(|node| view.nodes.get(node));
    let mut by_vtep: BTreeMap<IpAddr, Vec<&Node>> = BTreeMap::new();
    for node in nodes {
        let end = here.vtep_of(node).to_canonical();
        by_vtep.entry(end).or_default().push(node);
    }
    for rivals in by_vtep.values() {
        for node in rivals {
            if has_unique_vtep(node, here, rivals) {
                peers.insert(node.id, here.vtep_of(node));
            } else {
                clashing.insert(node.id, node.data_path_addr);
            }
        }
    }
    for (node, end) in &peers {
        path.peers
            .insert(*end, networks.remove(node).unwrap_or_default());
    }
    takes_part.then_some(NodeEncryption {
        path,
        peers,
        clashing,
        as_esp_except: as_esp_except(view),
    })
}

/// Until the nodes have tested their firewalls, networks that work with a rule for the inner port keep that port.
fn as_esp_except(view: &View) -> Option<BTreeSet<u32>> {
    if view.encryption().stage? > EncryptionStage::Pending {
        return Some(BTreeSet::new());
    }
    let in_use = view
        .networks
        .values()
        .filter(|row| row.settings.encrypted || row.ingress && view.port_encryption().is_some());
    Some(in_use.filter_map(|row| row.vni.map(Vni::get)).collect())
}

/// Returns the route of ESP to a peer whose agent this node has met at `ends`; `None` if the pair uses its VTEPs.
pub fn route(view: &View, local: NodeId, peer: NodeId, ends: PathEnds) -> Option<PeerRoute> {
    view.encryption().stage?;
    let pair = [&**view.nodes.get(&local)?, view.nodes.get(&peer)?];
    if uses_vteps(pair) && !ends.is_translated(pair[1]) {
        return None;
    }
    // The session may be older than the loss of its address.
    if !pair[0].addresses.is_empty() && !pair[0].has_on_interface(ends.local) {
        return None;
    }
    match (ends.local, ends.remote, pair[0].data_path_addr) {
        (IpAddr::V4(local), IpAddr::V4(remote), IpAddr::V4(_)) => Some(PeerRoute { local, remote }),
        _ => None,
    }
}

/// Whether two nodes are on one private network, as far as their rows and the addresses of their last session show.
pub fn is_local_pair(here: &Node, peer: &Node, met: Option<PathEnds>) -> bool {
    !here.is_remote() && !peer.is_remote() && met.is_none_or(|ends| !ends.is_translated(peer))
}

/// Whether two nodes are on one private network, or the operator has given their tunnels a network of their own.
pub(super) fn uses_vteps(pair: [&Node; 2]) -> bool {
    let has_data_path = |node: &&Node| {
        node.addr.ip() != node.data_path_addr && node.has_on_interface(node.addr.ip())
    };
    pair.iter().all(|node| !node.is_remote()) || pair.iter().all(has_data_path)
}

/// Whether a network has encrypted tunnels, perhaps beside plain ones.
pub(super) fn has_encrypted_tunnels(view: &View, network: &Network) -> bool {
    view.has_second_tunnel(network.id)
        || network.settings.encrypted
        || network.ingress && Mesh::Encrypted.exists(view)
}

/// Returns the data path's configuration of a network whose frames it exchanges through a port in the
/// sandbox.
pub fn port(sandbox: &SandboxSpec, netns: PathBuf) -> PortSpec {
    let locals: BTreeSet<Mac> = sandbox.locals.values().map(|local| local.mac).collect();
    let remotes = { sandbox.remotes.iter() }
        // An endpoint that has moved here is local.
        .filter(|(mac, _)| !locals.contains(mac))
        .map(|(mac, remote)| {
            let known = RemoteSpec {
                addresses: remote.addresses.clone(),
                vtep: remote.vtep,
            };
            (mac.0, known)
        });
    PortSpec {
        netns,
        multicast: sandbox.multicast && sandbox.second.is_none_or(|it| it.sends),
        remotes: Arc::new(remotes.collect()),
        flood: sandbox.flood.clone(),
    }
}

/// Whether the VTEP of `node` is neither another peer's nor this host's. A reinstalled host may reuse the
/// VTEP of its former node, which is down.
fn has_unique_vtep(node: &Node, here: &Node, peers: &[&Node]) -> bool {
    let end = here.vtep_of(node).to_canonical();
    let mut others = peers
        .iter()
        .filter(|other| other.id != node.id && here.vtep_of(other).to_canonical() == end);
    let is_down = |node: &Node| node.status == NodeStatus::Down;
    let alone = match is_down(node) {
        true => others.next().is_none(),
        false => others.all(|other| is_down(other)),
    };
    alone && here.data_path_addr.to_canonical() != end
}

/// Returns the other nodes of a network; `None` if `local` has no part in it.
pub(super) fn other_nodes<'a>(
    view: &'a View,
    index: &EndpointIndex,
    network: NetworkId,
    local: NodeId,
) -> Option<Vec<&'a Node>> {
    if view.networks.get(&network)?.ingress {
        return published::mesh_members(view, local);
    }
    let mut nodes: BTreeSet<NodeId> = index.nodes(network).collect();
    if !nodes.remove(&local) {
        return None;
    }
    let rows = nodes.iter().filter_map(|id| view.nodes.get(id));
    Some(rows.map(AsRef::as_ref).collect())
}

#[cfg(test)]
mod tests;
