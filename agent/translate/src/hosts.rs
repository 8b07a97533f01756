//! Networks whose hosts have endpoints of their own: derives the routes that a host forwards on, and the
//! routes of endpoints on routed networks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use weft_model::{Driver, Endpoint, EndpointKind, Network, NetworkId, NodeId, View};
use weft_overlay::StaticRoute;
use weft_overlay::gateway::Family;
use weft_overlay::router::{Hop, PodNetwork, RouterSpec};

use super::EndpointIndex;

/// Whether this node routes packets for the endpoints of a network.
pub fn forwards<'a>(view: &View, mut here: impl Iterator<Item = &'a Endpoint>) -> bool {
    here.any(|row| {
        view.networks
            .get(&row.network)
            .is_some_and(|network| network.driver.is_routed())
    })
}

/// Whether an endpoint's default route leads through its host's. Pods need that, because weft does not know the addresses
/// of Services. Docker sets the default route of its containers itself.
pub(super) fn has_default_route(network: &Network, row: &Endpoint) -> bool {
    network.driver.is_for_pods()
        && matches!(row.kind, EndpointKind::Attached | EndpointKind::Run { .. })
}

/// Returns an endpoint's addresses if it has the default route. Its published UDP ports then lead there. Otherwise all
/// replies from these ports would leave through its leg, also those to the clients of a Service.
pub(super) fn default_sources(view: &View, row: &Endpoint) -> Vec<IpAddr> {
    match view.networks.get(&row.network) {
        Some(network) if has_default_route(network, row) => row.addresses().collect(),
        _ => Vec::new(),
    }
}

/// Returns the routing configuration of this node's host.
pub fn router(view: &View, index: &EndpointIndex, local: NodeId) -> RouterSpec {
    let mut spec = RouterSpec {
        local: view.nodes.get(&local).map(|node| node.data_path_addr),
        ..RouterSpec::default()
    };
    let networks = { view.networks.values() }.filter(|network| network.driver.has_hosts());
    for network in networks {
        let endpoints: Vec<&Endpoint> = index.endpoints(network.id).collect();
        let Some(host) = host_of(&endpoints, local) else {
            continue;
        };
        let passes = spec.devices.entry(host.ifname.clone()).or_default();
        if !network.driver.is_routed() {
            continue;
        }
        passes.extend(network.subnets.iter().map(|subnet| subnet.cidr));
        passes.extend(network.routes.iter().map(|route| route.destination));
        if network.driver.is_for_pods() {
            let here = endpoints.iter().filter(|row| row.node == local);
            let pods = PodNetwork {
                local: here.flat_map(|row| row.addresses()).collect(),
                is_internal: network.settings.internal,
            };
            spec.pods.insert(host.ifname.clone(), pods);
            if let Some(node) = view.nodes.get(&local) {
                spec.addresses.extend(&node.addresses);
                spec.addresses.extend([node.addr.ip(), node.data_path_addr]);
            }
            continue;
        }
        for row in endpoints.iter().filter(|row| row.node != local) {
            let Some(node) = view.nodes.get(&row.node) else {
                continue;
            };
            let own = row.addresses().map(IpNet::from);
            let behind = routes_via(network, row).map(|(destination, _)| destination);
            let all = own.chain(behind).map(|to| {
                let hop = Hop {
                    node: node.data_path_addr,
                    source: address_for(host, to),
                };
                (to, hop)
            });
            spec.routes.extend(all);
        }
    }
    spec
}

/// Returns why endpoints on `local` are cut off from nodes outside their network segment: one line per node,
/// by network. `apart` contains the addresses of these nodes.
pub fn blocked(
    view: &View,
    index: &EndpointIndex,
    local: NodeId,
    apart: &BTreeSet<IpAddr>,
) -> BTreeMap<NetworkId, BTreeSet<String>> {
    let mut found: BTreeMap<NetworkId, BTreeSet<String>> = BTreeMap::new();
    let own = view
        .nodes
        .get(&local)
        .map(|node| node.data_path_addr.to_string());
    let networks = view
        .networks
        .values()
        .filter(|network| network.driver == Driver::HostGw);
    for network in networks.filter(|_| !apart.is_empty()) {
        if index.host(network.id, local).is_none() {
            continue;
        }
        let nodes = index.nodes(network.id).filter_map(|id| view.nodes.get(&id));
        for node in nodes.filter(|node| apart.contains(&node.data_path_addr)) {
            let line = format!(
                "no traffic with {}: its address {} is not on the same segment as {}, which driver {} \
                 requires",
                node.name,
                node.data_path_addr,
                own.as_deref().unwrap_or("this node's"),
                network.driver
            );
            found.entry(network.id).or_default().insert(line);
        }
    }
    found
}

/// Finds the host's own endpoint among the endpoints of a network.
fn host_of<'a>(endpoints: &[&'a Endpoint], node: NodeId) -> Option<&'a Endpoint> {
    let mut here = { endpoints.iter() }.filter(|row| row.node == node);
    here.find(|row| row.kind == EndpointKind::Host).copied()
}

/// Returns the host's address in the family of a destination.
fn address_for(host: &Endpoint, destination: IpNet) -> Option<IpAddr> {
    let same = |address: &IpAddr| address.is_ipv4() == destination.addr().is_ipv4();
    host.addresses().find(same)
}

/// Returns the addresses of a routed endpoint. Each has a full-length prefix, because no other endpoint is on
/// its link.
pub(super) fn addresses(endpoint: &Endpoint) -> Vec<IpNet> {
    endpoint.addresses().map(IpNet::from).collect()
}

/// Returns the routes of a routed endpoint: to all others through its host, and for the host to each local
/// endpoint.
pub(super) fn routes(
    network: &Network,
    endpoint: &Endpoint,
    endpoints: &[&Endpoint],
) -> BTreeSet<StaticRoute> {
    if endpoint.kind == EndpointKind::Host {
        let here =
            { endpoints.iter() }.filter(|row| row.node == endpoint.node && row.id != endpoint.id);
        let mut routes: BTreeSet<_> = here.flat_map(|row| to_own(network, row)).collect();
        if network.driver.is_for_pods() {
            routes.extend(through_tunnels(network, endpoint, endpoints));
        }
        return routes;
    }
    let Some(host) = host_of(endpoints, endpoint.node) else {
        return BTreeSet::new();
    };
    let own: Vec<IpNet> = routes_via(network, endpoint).map(|(to, _)| to).collect();
    let subnets = network.subnets.iter().map(|subnet| subnet.cidr);
    let others = { network.routes.iter() }.map(|route| route.destination);
    let mut all: Vec<IpNet> = subnets
        .chain(others.filter(|to| !own.contains(to)))
        .collect();
    if has_default_route(network, endpoint) {
        all.extend(Family::ALL.map(Family::everything));
    }
    let by_host = all.into_iter().filter_map(|destination| {
        let via = Some(address_for(host, destination)?);
        Some(StaticRoute { destination, via })
    });
    by_host.collect()
}

/// Returns a host's routes to the other hosts of a network for pods, and through them to their pods. A packet then passes
/// both hosts in each direction, so that either can translate its addresses.
fn through_tunnels(
    network: &Network,
    host: &Endpoint,
    endpoints: &[&Endpoint],
) -> Vec<StaticRoute> {
    let remote = endpoints.iter().filter(|row| row.node != host.node);
    let (hosts, pods): (Vec<&Endpoint>, Vec<&Endpoint>) =
        remote.partition(|row| row.kind == EndpointKind::Host);
    let hosts: BTreeMap<NodeId, &Endpoint> = hosts.into_iter().map(|row| (row.node, row)).collect();
    let on_link = network.subnets.iter().map(|subnet| StaticRoute {
        destination: subnet.cidr,
        via: None,
    });
    let mut routes: Vec<StaticRoute> = on_link.collect();
    for pod in pods {
        routes.extend(pod.addresses().map(IpNet::from).filter_map(|destination| {
            let via = Some(address_for(hosts.get(&pod.node)?, destination)?);
            Some(StaticRoute { destination, via })
        }));
    }
    routes
}

/// Returns a host's routes to a local endpoint and to the ranges behind it. For IPv4, the endpoint is its own
/// next hop. Otherwise the kernel would send redirects that make endpoints bypass the host, and they would
/// not notice when one of them moves (`__mkroute_input` in `net/ipv4/route.c`).
fn to_own(network: &Network, row: &Endpoint) -> Vec<StaticRoute> {
    let own = row.addresses().map(|address| StaticRoute {
        destination: address.into(),
        via: Some(address).filter(IpAddr::is_ipv4),
    });
    let behind = routes_via(network, row).map(|(destination, via)| StaticRoute {
        destination,
        via: Some(via),
    });
    own.chain(behind).collect()
}

/// Returns the network's routes through an endpoint, with the next-hop address.
fn routes_via<'a>(
    network: &'a Network,
    row: &'a Endpoint,
) -> impl Iterator<Item = (IpNet, IpAddr)> + 'a {
    let by_it = { network.routes.iter() }.filter(|route| row.addresses().any(|a| a == route.via));
    by_it.map(|route| (route.destination, route.via))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use weft_model::samples::{endpoint, network, view};
    use weft_model::{Change, Route};

    use super::*;
    use crate::sandbox;

    const HERE: NodeId = NodeId::new([1; 10]);
    const NETWORK: NetworkId = NetworkId::new([1; 10]);

    /// Node 1 has endpoints 2 and 5 and the host endpoint 10. Node 3 has endpoint 3 and the host endpoint 11,
    /// which is the gateway to 10.99.0.0/16.
    fn with_hosts(driver: Driver) -> View {
        let host = |number, node| Endpoint {
            kind: EndpointKind::Host,
            ifname: "wfhaaa".to_owned(),
            ..endpoint(number, 1, node)
        };
        let mut routed = network(1);
        routed.driver = driver;
        routed.routes = vec![Route {
            destination: "10.99.0.0/16".parse().unwrap(),
            via: [10, 0, 1, 3].into(),
        }];
        let rows = [endpoint(5, 1, 1), host(10, 1), host(11, 3)];
        let rows = rows.map(|row| Change::Endpoint(Arc::new(row)));
        let mut view = view();
        let changes = [Change::Network(Arc::new(routed))].into_iter().chain(rows);
        view.apply(6, &changes.collect::<Vec<_>>());
        view
    }

    fn shown(routes: &BTreeSet<StaticRoute>) -> Vec<String> {
        let show = |route: &StaticRoute| match route.via {
            Some(via) => format!("route to {} via {via}", route.destination),
            None => format!("route to {}", route.destination),
        };
        routes.iter().map(show).collect()
    }

    #[test]
    fn host_gw_routes_lead_through_hosts() {
        let view = with_hosts(Driver::HostGw);
        let index = EndpointIndex::of(&view);
        let made = sandbox(&view, &index, NETWORK, HERE).unwrap();
        let local = |number| &made.locals[&endpoint(number, 1, 1).id.to_string()];
        assert_eq!(
            local(2).addresses,
            ["10.0.1.2/32".parse::<IpNet>().unwrap()]
        );
        assert_eq!(
            shown(&local(2).routes),
            [
                "route to 10.0.1.0/24 via 10.0.1.10",
                "route to 10.99.0.0/16 via 10.0.1.10"
            ]
        );
        assert_eq!(
            shown(&local(10).routes),
            [
                "route to 10.0.1.2/32 via 10.0.1.2",
                "route to 10.0.1.5/32 via 10.0.1.5"
            ]
        );
        assert!(local(10).forwards && made.remotes.is_empty());
        assert_eq!(made.mtu, 1500);

        let router = router(&view, &index, HERE);
        let node3 = view.nodes[&NodeId::new([3; 10])].data_path_addr;
        let routes = ["10.0.1.3/32", "10.0.1.11/32", "10.99.0.0/16"];
        let source = Some([10, 0, 1, 10].into());
        let hop = Hop {
            node: node3,
            source,
        };
        let routes = routes.map(|to| (to.parse().unwrap(), hop));
        assert_eq!(router.routes, routes.into());
        let passes = ["10.0.1.0/24", "10.99.0.0/16"].map(|p| p.parse().unwrap());
        assert_eq!(
            router.devices,
            [("wfhaaa".to_owned(), passes.into())].into()
        );
        let lines = blocked(&view, &index, HERE, &[node3].into());
        let [line] = &lines[&NETWORK].iter().collect::<Vec<_>>()[..] else {
            panic!("{lines:?}");
        };
        assert!(line.starts_with("no traffic with "), "{line}");
    }

    #[test]
    fn routes_of_pods_lead_through_both_hosts() {
        let mut view = with_hosts(Driver::PodOverlay(()));
        Arc::make_mut(view.networks.get_mut(&NETWORK).unwrap())
            .routes
            .clear();
        let index = EndpointIndex::of(&view);
        let made = sandbox(&view, &index, NETWORK, HERE).unwrap();
        let routes = |number| shown(&made.locals[&endpoint(number, 1, 1).id.to_string()].routes);
        assert_eq!(
            routes(2),
            [
                "route to 0.0.0.0/0 via 10.0.1.10",
                "route to 10.0.1.0/24 via 10.0.1.10"
            ]
        );
        assert_eq!(
            routes(10),
            [
                "route to 10.0.1.0/24",
                "route to 10.0.1.2/32 via 10.0.1.2",
                "route to 10.0.1.3/32 via 10.0.1.11",
                "route to 10.0.1.5/32 via 10.0.1.5"
            ]
        );
        let router = router(&view, &index, HERE);
        assert!(router.routes.is_empty());
        let local = [2, 5, 10].map(|last| IpAddr::from([10, 0, 1, last]));
        assert_eq!(router.pods["wfhaaa"].local, local.into());
    }

    #[test]
    fn host_endpoint_does_not_forward() {
        let view = with_hosts(Driver::HostOverlay);
        let index = EndpointIndex::of(&view);
        let router = router(&view, &index, HERE);
        assert_eq!(
            router.devices,
            [("wfhaaa".to_owned(), BTreeSet::new())].into()
        );
        assert!(router.routes.is_empty());
        let made = sandbox(&view, &index, NETWORK, HERE).unwrap();
        let host = &made.locals[&endpoint(10, 1, 1).id.to_string()];
        assert_eq!(host.addresses, ["10.0.1.10/24".parse::<IpNet>().unwrap()]);
        assert!(host.routes.is_empty() && !host.forwards);
        assert_eq!(made.remotes.len(), 2);
    }
}
