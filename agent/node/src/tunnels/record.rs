//! The record of each peer, from which the status, the diagnosis and the load balancers learn about its path.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use weft_api::types::PathFault;
use weft_base::mutex::lock;
use weft_base::route::source_towards;
use weft_model::{Cluster, Node, NodeId, NodeStatus, PathEnds, is_public};

use super::Tunnels;
use super::round_trips::RoundTrips;
use super::tunnel_state::TunnelState;
use crate::encryption::EncryptionReport;

/// Everything that this node knows about the path to another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerPath {
    /// Destination of its packets on the underlay: the node, its NAT or the relay.
    pub address: SocketAddr,
    /// Whether NAT translates this node's address on the path.
    pub has_local_nat: bool,
    /// Whether NAT translates the peer's address.
    pub has_remote_nat: bool,
    /// `None` for a direct path.
    pub relay: Option<Relay>,
    /// Bytes of ESP that this node has forwarded to the peer for others.
    pub forwarded_bytes: u64,
    /// Whether encrypted packets to the peer can leave this host.
    pub has_keys: bool,
    /// Whether the probes beside ESP get answers, which shows that its port is open.
    pub is_esp_port_open: bool,
    /// The path MTU, if it is below that of the interfaces at both ends.
    pub mtu: Option<u32>,
    /// The shortest recent round trip, if it is measured.
    pub round_trip: Option<Duration>,
    /// Milliseconds by which the peer's clock is ahead, if known.
    pub clock_ahead_ms: Option<i64>,
    /// The verdicts on the plain and on the encrypted tunnel; `None` if the tunnel is unused or the peer is down.
    verdicts: [Option<Verdict>; 2],
}

/// The member that forwards the packets of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Relay {
    /// That member.
    pub node: NodeId,
    /// Payload bytes that the path has sent through relays.
    pub bytes: u64,
    /// Whether another relay is known to work.
    pub has_spare: bool,
}

/// Result of the continuous probes of one tunnel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// The confirmed fault, if any.
    pub fault: Option<PathFault>,
    /// Whether new connections avoid the node's backends because of that fault.
    pub is_avoided: bool,
    /// Whether full-sized packets are known to pass in both directions.
    pub is_proven: bool,
    /// Whether any probes get answers.
    pub is_answering: bool,
}

/// The part of a peer's record that the probes maintain.
#[derive(Debug)]
pub(super) struct PeerRecord {
    /// Its address inside the tested tunnels.
    pub(super) address: IpAddr,
    /// Its tunnel address, as this host's kernel and data path name it.
    pub(super) vtep: IpAddr,
    pub(super) is_down: bool,
    /// The plain and the encrypted tunnel, as far as a shared network uses them.
    pub(super) tunnels: [Option<TunnelState>; 2],
    pub(super) round_trips: RoundTrips,
    pub(super) clock_ahead_ms: Option<i64>,
}

impl PeerPath {
    /// Returns the verdict on one tunnel; `None` if it is unused or the peer is down.
    pub fn verdict(&self, encrypted: bool) -> Option<Verdict> {
        self.verdicts[usize::from(encrypted)]
    }
}

impl PeerRecord {
    pub(super) fn tunnel(&self, encrypted: bool) -> Option<&TunnelState> {
        self.tunnels[usize::from(encrypted)].as_ref()
    }

    pub(super) fn tunnel_mut(&mut self, encrypted: bool) -> Option<&mut TunnelState> {
        self.tunnels[usize::from(encrypted)].as_mut()
    }

    fn verdict(&self, encrypted: bool) -> Option<Verdict> {
        if self.is_down {
            return None;
        }
        self.tunnel(encrypted).map(TunnelState::verdict)
    }

    /// Returns the shortest recent round trip, unless no tunnel answers any more.
    fn round_trip(&self) -> Option<Duration> {
        let mut verdicts = [false, true]
            .into_iter()
            .filter_map(|kind| self.verdict(kind));
        verdicts.find(|verdict| verdict.is_answering)?;
        self.round_trips.shortest()
    }
}

impl Tunnels {
    /// Returns the paths to all other nodes.
    pub fn peer_paths(&self) -> BTreeMap<NodeId, PeerPath> {
        let control = &self.0.control;
        let this = control.membership().map(|member| member.node);
        let rows = control.with_view(|view| {
            let here = view.nodes.get(&this?)?.clone();
            Some((view.cluster.clone()?, here, view.nodes.clone()))
        });
        let Some((cluster, here, nodes)) = rows else {
            return BTreeMap::new();
        };
        let report = self.encryption();
        let others = nodes.values().filter(|row| row.id != here.id);
        others
            .map(|peer| (peer.id, self.peer_path(&cluster, &here, peer, &report)))
            .collect()
    }

    /// Returns only the verdict of [`Self::peer_paths`] on one tunnel.
    pub fn verdict(&self, node: NodeId, encrypted: bool) -> Option<Verdict> {
        lock(&self.0.peers).get(&node)?.verdict(encrypted)
    }

    /// Whether a tunnel to a node has just lost a full-sized probe, but no small one.
    pub(crate) fn loses_large(&self, node: NodeId) -> bool {
        let peers = lock(&self.0.peers);
        let records = peers.get(&node).into_iter();
        let mut tunnels = records.flat_map(|peer| peer.tunnels.iter().flatten());
        tunnels.any(|tunnel| tunnel.health.loses_large())
    }

    fn peer_path(
        &self,
        cluster: &Cluster,
        here: &Node,
        peer: &Node,
        report: &EncryptionReport,
    ) -> PeerPath {
        let protected = report.peers.get(&peer.id);
        let steered = protected.and_then(|protected| protected.state.steered);
        let address = if cluster.encryption.sends() {
            let remote = protected.and_then(|protected| protected.state.remote);
            remote.unwrap_or(SocketAddr::new(peer.data_path_addr, cluster.esp_port()))
        } else {
            SocketAddr::new(peer.data_path_addr, cluster.data_path_port)
        };
        let relay = report.relay_to(peer.id).zip(steered);
        let ends = protected.and_then(|protected| protected.ends());
        let [has_local_nat, has_remote_nat] = match ends.or_else(|| self.control_ends(here, peer)) {
            Some(ends) if relay.is_none() => [ends.hides_local(), ends.hides(peer)],
            _ => [here, peer].map(|node| node.site.public_addr.is_some()),
        };
        let peers = lock(&self.0.peers);
        let record = match peer.status {
            NodeStatus::Ready => peers.get(&peer.id),
            _ => None,
        };
        PeerPath {
            address,
            has_local_nat,
            has_remote_nat,
            relay: relay.map(|(node, steered)| Relay {
                node,
                bytes: steered.relayed_bytes,
                has_spare: steered.has_spare_relay,
            }),
            forwarded_bytes: steered.map_or(0, |steered| steered.forwarded_bytes),
            has_keys: report.has_keys(peer.id),
            is_esp_port_open: steered.is_some_and(|steered| steered.is_answering),
            mtu: here.paths.get(&peer.id).copied(),
            round_trip: record.and_then(PeerRecord::round_trip),
            clock_ahead_ms: record.and_then(|record| record.clock_ahead_ms),
            verdicts: [false, true].map(|encrypted| record?.verdict(encrypted)),
        }
    }

    /// Returns the addresses of the last connection between both agents.
    fn control_ends(&self, here: &Node, peer: &Node) -> Option<PathEnds> {
        let remote = self.0.control.last_address(peer.id)?;
        // The source matters only towards a public address, which spares a LAN the lookups.
        let local = if is_public(remote.ip()) {
            source_towards(remote)?
        } else {
            here.data_path_addr
        };
        Some(PathEnds {
            local,
            remote: reached_at(here, peer, remote.ip()),
        })
    }
}

/// Returns the address of a peer whose last connection had the address `seen`.
///
/// On one private network, an unknown private address shows no NAT. The peer has a new address, which either its row or
/// that connection lacks.
fn reached_at(here: &Node, peer: &Node, seen: IpAddr) -> IpAddr {
    if is_public(seen) || here.is_remote() || peer.is_remote() {
        seen
    } else {
        peer.data_path_addr
    }
}

#[cfg(test)]
mod tests {
    use weft_model::samples::node;

    use super::*;

    #[test]
    fn new_address_on_a_lan_is_no_nat() {
        let (here, mut peer) = (node(1, 1500), node(2, 1500));
        let is_nat = |peer: &Node, seen: &str| {
            !peer.has_on_interface(reached_at(&here, peer, seen.parse().unwrap()))
        };
        assert!(!is_nat(&peer, "198.18.0.22"));
        assert!(is_nat(&peer, "203.0.113.2"));
        peer.site.is_remote = true;
        assert!(is_nat(&peer, "198.18.0.22"));
    }
}
