//! Makes a network with `--multicast` the default way to groups, for programs that name no interface.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use weft_model::{Endpoint, EndpointKind, Network};
use weft_overlay::StaticRoute;

/// Destinations that belong to every link, so that only a route selects one: all groups, and the limited broadcast.
const DESTINATIONS: [IpNet; 3] = [
    IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(224, 0, 0, 0)), 4),
    IpNet::new_assert(IpAddr::V4(Ipv4Addr::BROADCAST), 32),
    IpNet::new_assert(IpAddr::V6(Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0)), 8),
];

/// Returns an endpoint's routes to these destinations.
pub(super) fn routes(network: &Network, endpoint: &Endpoint) -> Vec<StaticRoute> {
    // A host's multicast belongs to its own segments.
    if !network.settings.multicast || endpoint.kind == EndpointKind::Host {
        return Vec::new();
    }
    let has_source = |destination: &IpNet| match destination {
        IpNet::V4(_) => endpoint.ipv4.is_some(),
        IpNet::V6(_) => endpoint.ipv6.is_some(),
    };
    let on_link = |destination| StaticRoute {
        destination,
        via: None,
    };
    DESTINATIONS
        .into_iter()
        .filter(has_source)
        .map(on_link)
        .collect()
}

#[cfg(test)]
mod tests {
    use weft_model::samples::{endpoint, network};

    use super::*;

    fn destinations(network: &Network, endpoint: &Endpoint) -> Vec<String> {
        let routes = routes(network, endpoint).into_iter();
        routes.map(|route| route.destination.to_string()).collect()
    }

    #[test]
    fn containers_get_the_routes_of_their_ip_versions() {
        let mut network = network(1);
        let mut endpoint = endpoint(2, 1, 1);
        assert!(destinations(&network, &endpoint).is_empty());

        network.settings.multicast = true;
        assert_eq!(
            destinations(&network, &endpoint),
            ["224.0.0.0/4", "255.255.255.255/32"]
        );
        endpoint.ipv4 = None;
        endpoint.ipv6 = "fd00::2".parse().ok();
        assert_eq!(destinations(&network, &endpoint), ["ff00::/8"]);

        endpoint.kind = EndpointKind::Host;
        assert!(destinations(&network, &endpoint).is_empty());
    }
}
