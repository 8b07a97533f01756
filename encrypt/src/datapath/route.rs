//! The addresses of a pair's packets on the underlay. Inside each host, the VTEPs remain the names of both ends.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::PathSpec;
use crate::socket::Sources;

/// Time without a packet after which a learned address no longer counts. Keepalives are more frequent.
const SILENCE_MS: u64 = 25_000;

/// The addresses of the path to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PeerRoute {
    /// This host's address. It may differ from the VTEP.
    pub local: Ipv4Addr,
    /// Where packets go until the peer's own show its address and port. With NAT at both ends, none would arrive otherwise.
    pub remote: Ipv4Addr,
}

impl PathSpec {
    /// Returns the route of a peer.
    pub(crate) fn route(&self, peer: IpAddr) -> Option<PeerRoute> {
        self.peers.get(&peer)?.route
    }

    /// Returns the sources that the routes need.
    pub(crate) fn sources(&self) -> Sources {
        let routes = self.peers.values().filter_map(|peer| peer.route);
        let others = routes.filter(|route| route.local != self.local);
        others
            .map(|route| (route.remote.into(), route.local.into()))
            .collect()
    }

    /// Returns the address that replaces the `current` one of a peer, whose last packet is `silent_ms` old. An
    /// authenticated packet is newer than an unchanged route, and knows the port.
    pub(crate) fn redirect(
        &self,
        peer: IpAddr,
        former: Option<PeerRoute>,
        current: SocketAddr,
        silent_ms: Option<u64>,
    ) -> Option<SocketAddr> {
        if self.steering.is_some() {
            return None;
        }
        let route = self.route(peer);
        let wanted = SocketAddr::new(route.map_or(peer, |it| it.remote.into()), self.esp_port);
        let has_moved = route != former && wanted.ip() != current.ip();
        let is_stale = route.is_some() && silent_ms > Some(SILENCE_MS) && wanted != current;
        (has_moved || is_stale).then_some(wanted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn learned_address_yields_only_to_a_new_route_or_to_silence() {
        let spec: PathSpec = serde_json::from_str(
            r#"{"local": "10.0.0.1", "esp_port": 4500, "inner_port": 4790, "underlay_mtu": 1500,
                "peers": {"10.1.0.2": {"networks": [], "route": {"local": "10.0.0.1", "remote": "192.0.2.2"}}}}"#,
        ).unwrap();
        let peer = "10.1.0.2".parse().unwrap();
        let next = |former, current: &str, silent_ms| {
            spec.redirect(peer, former, current.parse().unwrap(), silent_ms)
        };
        let wanted = "192.0.2.2:4500".parse().ok();
        assert_eq!(next(None, "10.1.0.2:4500", None), wanted);
        assert_eq!(next(None, "192.0.2.2:1024", Some(0)), None);
        assert_eq!(next(spec.route(peer), "192.0.2.9:4500", Some(5000)), None);
        assert_eq!(
            next(spec.route(peer), "192.0.2.2:1024", Some(30_000)),
            wanted
        );
    }
}
