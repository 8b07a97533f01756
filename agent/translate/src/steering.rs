//! Derives where a node's ESP looks for each peer, in a cluster that is encrypted as a whole.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use weft_encrypt::steering::{NodeNumber, RelayRank, SteeredPeer, SteeringSpec};
use weft_model::{Node, NodeId, PathEnds, View, is_public};

use super::encryption::uses_vteps;

/// Returns the steering of `local`; `None` if the cluster has no relays. `peers` have their VTEPs, and `met` returns
/// the addresses of the last direct session with one. `is_exposed` tells whether the route to a private address leads
/// to the internet.
pub fn steering(
    view: &View,
    local: NodeId,
    peers: &BTreeMap<NodeId, IpAddr>,
    met: impl Fn(NodeId) -> Option<PathEnds>,
    mut is_exposed: impl FnMut(IpAddr) -> bool,
) -> Option<SteeringSpec> {
    if !view.has_relays() {
        return None;
    }
    let here = view.nodes.get(&local)?;
    let steered = |(node, vtep): (&NodeId, &IpAddr)| {
        let mut steered = peer(here, view.nodes.get(node)?, met(*node), view.esp_port())?;
        steered.is_down = view.is_down(*node);
        exclude(&mut steered, met(*node), &mut is_exposed);
        Some((*vtep, steered))
    };
    Some(SteeringSpec {
        number: number(here)?,
        is_relay: here.may_relay(),
        second: view.second_addr(here),
        peers: peers.iter().map(steered).collect::<Option<_>>()?,
    })
}

/// Moves the exposed private addresses of a peer to [`SteeredPeer::excluded`]. An address stays if the agents have met
/// there on that route.
fn exclude(
    peer: &mut SteeredPeer,
    met: Option<PathEnds>,
    mut is_exposed: impl FnMut(IpAddr) -> bool,
) {
    let is_proven = |ip| met.is_some_and(|ends| ends.remote == ip && is_public(ends.local));
    let addresses = peer.candidates.iter().chain(&peer.preferred);
    let addresses: BTreeSet<IpAddr> = addresses.map(SocketAddr::ip).collect();
    peer.excluded = addresses
        .into_iter()
        .filter(|ip| !is_public(*ip) && !is_proven(*ip) && is_exposed(*ip))
        .collect();
    let is_excluded = |address: &SocketAddr| peer.excluded.contains(&address.ip());
    peer.candidates.retain(|address| !is_excluded(address));
    peer.preferred.take_if(|address| is_excluded(address));
}

fn number(node: &Node) -> Option<NodeNumber> {
    node.site.number?.try_into().ok()
}

fn peer(here: &Node, peer: &Node, met: Option<PathEnds>, port: u16) -> Option<SteeredPeer> {
    let is_mixed = here.data_path_addr.is_ipv4() != peer.data_path_addr.is_ipv4();
    let tunnel_ends = |node: &Node| {
        let mut ends = vec![node.data_path_addr];
        if is_mixed {
            ends.extend(node.second_addr());
        }
        ends
    };
    let own = tunnel_ends(here);
    let source = |remote: IpAddr| {
        let mut own = own.iter().copied();
        own.find(|own| own.is_ipv4() == remote.is_ipv4())
    };
    let preferred = match met {
        Some(ends) if ends.is_translated(peer) => Some(ends.remote),
        _ if uses_vteps([here, peer]) => Some(peer.data_path_addr),
        Some(ends) if ends.remote.is_ipv4() => Some(ends.remote),
        // Over IPv6, a host has no socket at its further addresses.
        Some(_) if peer.data_path_addr.is_ipv4() => peer.second_addr(),
        Some(_) => Some(peer.data_path_addr),
        None => None,
    };
    let mut known = tunnel_ends(peer);
    known.extend(peer.site.public_addr.map(|it| it.ip()));
    known.extend(Some(peer.addr.ip()).filter(|ip| !peer.has_on_interface(*ip)));
    // Providers take packets to private addresses for a scan.
    let is_likely = |ip: &IpAddr| {
        !here.has_on_interface(*ip)
            && source(*ip).is_some_and(|own| is_public(*ip) || !is_public(own))
    };
    known.retain(is_likely);
    known.sort_unstable();
    known.dedup();
    let at = |ip| SocketAddr::new(ip, port);
    let rank = if peer.is_dialable() {
        RelayRank::Public
    } else {
        RelayRank::Private
    };
    let private = preferred.filter(|ip| !is_public(*ip) && peer.has_on_interface(*ip));
    Some(SteeredPeer {
        relay: peer.may_relay().then_some(rank),
        preferred: preferred.filter(|ip| source(*ip).is_some()).map(at),
        candidates: known.into_iter().map(at).collect(),
        local: private.and_then(source).map(at),
        ..SteeredPeer::new(number(peer)?)
    })
}

#[cfg(test)]
mod tests {
    use weft_model::limits::ESP_PORT;
    use weft_model::samples::node;

    use super::*;

    /// Returns node 2 as node 1 sees it. `public` is the address of its NAT.
    fn steered(public: Option<&str>) -> SteeredPeer {
        let mut other = node(2, 1500);
        other.site.number = Some(2);
        other.site.public_addr = public.map(|address| address.parse().unwrap());
        other.site.is_remote = public.is_some();
        peer(&node(1, 1500), &other, None, ESP_PORT).unwrap()
    }

    #[test]
    fn only_a_peer_on_the_private_network_is_local() {
        let own = SocketAddr::new(node(1, 1500).data_path_addr, ESP_PORT);
        assert_eq!(steered(None).local, Some(own));
        assert_eq!(steered(Some("203.0.113.1:2377")).local, None);
    }

    #[test]
    fn private_address_behind_a_public_link_is_excluded() {
        let private = node(2, 1500).data_path_addr;
        let mut home = steered(Some("203.0.113.1:2377"));
        exclude(&mut home, None, |_| true);
        assert_eq!(home.candidates, ["203.0.113.1:4500".parse().unwrap()]);
        assert_eq!(home.excluded, [private]);

        for (local, is_kept) in [("192.0.2.1", true), ("10.0.0.1", false)] {
            let met = PathEnds {
                local: local.parse().unwrap(),
                remote: private,
            };
            let mut neighbour = steered(None);
            exclude(&mut neighbour, Some(met), |_| true);
            assert_eq!(neighbour.preferred.is_some(), is_kept, "{local}");
        }
    }
}
