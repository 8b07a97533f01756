//! The addresses that ESP uses for each peer: those of the agents' last session, which both certificates have proven.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use tracing::warn;
use weft_base::route::source_towards;
use weft_encrypt::datapath::{ESP_PORT, PathSpec, PeerRoute};
use weft_encrypt::host::WirePath;
use weft_encrypt::steering::SteeredPeer;
use weft_host::files::PEER_ROUTES;
use weft_model::{NodeId, PathEnds, View, is_public};
use weft_overlay::host::Ways;

use super::{EncryptionSpec, SelectedDatapath};

/// The routes with their file, which lets a restarted agent continue before it has sessions.
#[derive(Debug)]
pub(super) struct Routes {
    sessions: BTreeMap<NodeId, PathEnds>,
    routes: BTreeMap<NodeId, PeerRoute>,
    file: PathBuf,
}

impl Routes {
    pub(super) fn open(run_dir: &Path) -> Self {
        let file = run_dir.join(PEER_ROUTES);
        let saved: Vec<(NodeId, PeerRoute)> =
            serde_json::from_slice(&fs::read(&file).unwrap_or_default()).unwrap_or_default();

        Self {
            sessions: saved
                .iter()
                .map(|(node, route)| (*node, ends(*route)))
                .collect(),
            routes: saved.into_iter().collect(),
            file,
        }
    }

    pub(super) fn of(&self, node: NodeId) -> Option<PeerRoute> {
        self.routes.get(&node).copied()
    }

    /// Returns the addresses of the last direct session with a node.
    pub(super) fn met_at(&self, node: NodeId) -> Option<PathEnds> {
        self.sessions.get(&node).copied()
    }

    /// Records the addresses of a new session. Returns whether they differ from those of the former one.
    pub(super) fn met(&mut self, node: NodeId, ends: PathEnds) -> bool {
        self.sessions.insert(node, ends) != Some(ends)
    }

    /// Returns a specification with the routes of its peers.
    pub(super) fn add_to(&mut self, mut wanted: EncryptionSpec, view: &View) -> EncryptionSpec {
        let encryption = &mut wanted.encryption;
        self.sessions
            .retain(|node, _| view.nodes.contains_key(node));
        let route = |(node, ends): (&NodeId, &PathEnds)| {
            Some((
                *node,
                weft_translate::route(view, wanted.node, *node, *ends)?,
            ))
        };
        let routes = self.sessions.iter().filter_map(route).collect();
        if routes != self.routes {
            self.routes = routes;
            let content = serde_json::to_vec(&Vec::from_iter(&self.routes)).unwrap_or_default();
            if let Err(error) = weft_base::files::replace(&self.file, content) {
                warn!(%error, "cannot save the addresses of other sites");
            }
        }
        for (node, vtep) in &encryption.peers {
            if let Some(peer) = encryption.path.peers.get_mut(vtep) {
                peer.route = self.of(*node);
                let pair = view.nodes.get(&wanted.node).zip(view.nodes.get(node));
                peer.is_local = pair.is_some_and(|(here, row)| {
                    weft_translate::is_local_pair(here, row, self.met_at(*node))
                });
            }
        }
        let met = |node| self.met_at(node);
        let is_exposed = exposure(encryption.path.local);
        encryption.path.steering =
            weft_translate::steering(view, wanted.node, &encryption.peers, met, is_exposed);
        if let (Some(steering), Ok(SelectedDatapath::Kernel)) =
            (&mut encryption.path.steering, &wanted.path)
        {
            steering.second = None;
        }
        wanted
    }
}

/// Returns the addresses that the host's firewall must see instead of the VTEPs, by the names of the peers.
pub(super) fn wire_paths(spec: &PathSpec) -> BTreeMap<Ipv4Addr, WirePath> {
    let (Some(steering), IpAddr::V4(vtep)) = (&spec.steering, spec.local) else {
        return BTreeMap::new();
    };
    let wire_path = |(name, peer): (&IpAddr, &SteeredPeer)| {
        let known = spec.peers.get(name)?.route;
        let (IpAddr::V4(name), IpAddr::V4(remote)) = (*name, wire_address(*name, peer)?) else {
            return None;
        };
        let route = PeerRoute {
            local: known.map_or(vtep, |route| route.local),
            remote,
        };
        let number = peer.number;
        (route.local != vtep || remote != name).then_some((name, WirePath { number, route }))
    };
    steering.peers.iter().filter_map(wire_path).collect()
}

/// Returns where the agents have met, or else a public address that the probes try. It does not follow a relay, so that
/// the rules stay the same when a path moves.
fn wire_address(name: IpAddr, peer: &SteeredPeer) -> Option<IpAddr> {
    let candidates = peer.candidates.iter().map(SocketAddr::ip);
    let public = candidates.filter(|ip| ip.is_ipv4() && is_public(*ip));
    peer.preferred
        .map(|address| address.ip())
        .or(public.min_by_key(|ip| *ip != name))
}

/// Returns a test whether packets from the tunnel address `local` to a private address would leave towards the
/// internet. An address whose route cannot be read counts as exposed.
fn exposure(local: IpAddr) -> impl FnMut(IpAddr) -> bool {
    // Read at the first address, and only once.
    let mut ways = LazyCell::new(move || Ways::open(local));
    move |address| {
        let Ok(ways) = &mut *ways else {
            return true;
        };
        // The host's own choice of a source shows the usual route, and the lookup any rule for the tunnel address.
        ways.has_address(is_public)
            && source_towards(SocketAddr::new(address, ESP_PORT)).is_some_and(is_public)
            && !ways.to(address).is_ok_and(|way| {
                let mut links = way.links.values();
                links.any(|own| own.contains(&local) || !own.iter().copied().any(is_public))
            })
    }
}

pub(super) fn ends(route: PeerRoute) -> PathEnds {
    PathEnds {
        local: route.local.into(),
        remote: route.remote.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn firewall_sees_a_public_address_of_a_relayed_peer() {
        let at = |ip: &str| SocketAddr::new(ip.parse().unwrap(), ESP_PORT);
        let mut peer = SteeredPeer::new(1.try_into().unwrap());
        let seen =
            |name, peer: &SteeredPeer| wire_address(at(name).ip(), peer).map(|ip| ip.to_string());
        assert_eq!(seen("10.0.0.2", &peer), None);
        peer.candidates = ["10.0.0.2", "192.0.2.1", "192.0.2.2"].map(at).into();
        assert_eq!(seen("10.0.0.2", &peer).unwrap(), "192.0.2.1");
        assert_eq!(seen("192.0.2.2", &peer).unwrap(), "192.0.2.2");
        peer.preferred = Some(at("10.0.0.2"));
        assert_eq!(seen("192.0.2.2", &peer).unwrap(), "10.0.0.2");
    }
}
