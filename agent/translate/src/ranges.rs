//! Detects subnets that conflict with other addresses that a host needs.

use std::net::IpAddr;

use weft_model::state::overlap;
use weft_model::{Change, Network, NetworkId, Node, View};

/// Describes the addresses that a network's subnets hide from its hosts, one line per host.
pub fn hidden_by(view: &View, network: &Network) -> Vec<String> {
    let nodes = view.nodes.values();
    nodes.filter_map(|node| hidden(node, network)).collect()
}

/// Describes the addresses that networks hide from a host, one line per network.
pub fn hidden_from(view: &View, node: &Node) -> Vec<String> {
    let networks = view.networks.values();
    networks
        .filter_map(|network| hidden(node, network))
        .collect()
}

/// Returns the lines that changes of hosts added (`true`) or removed.
pub fn overlap_changes(before: &View, changes: &[Change]) -> Vec<(NetworkId, bool, String)> {
    let mut news = Vec::new();
    for change in changes {
        let Change::Node(now) = change else { continue };
        let ranges = |node: &Node| (node.host_routes.clone(), node.surroundings.clone());
        let known = before.nodes.get(&now.id);
        if known.is_some_and(|known| ranges(known) == ranges(now)) {
            continue;
        }
        for network in before.networks.values() {
            let was = known.and_then(|known| hidden(known, network));
            let is = hidden(now, network);
            if was != is {
                news.extend(was.map(|line| (network.id, false, line)));
                news.extend(is.map(|line| (network.id, true, line)));
            }
        }
    }
    news
}

/// Ignores networks with an explicitly permitted overlap, and segments of an interface.
fn hidden(node: &Node, network: &Network) -> Option<String> {
    if network.allow_overlap || network.driver.is_shared() {
        return None;
    }
    let has_host = network.ingress || network.driver.has_hosts();
    let (subnet, what) = network.subnets.iter().find_map(|subnet| {
        let mut routes = node.host_routes.iter().filter(|r| r.prefix_len() > 0);
        if let Some(route) = routes.find(|route| overlap(**route, subnet.cidr)) {
            return Some((subnet.cidr, format!("route {route}")));
        }
        // Containers use their host for name resolution and egress.
        let neighbours = { node.surroundings.iter() }.filter(|near| near.prefix_len() == 32);
        let mut addresses = neighbours.map(|near| IpAddr::V4(near.addr()));
        let address = addresses.find(|address| has_host && subnet.cidr.contains(address))?;
        Some((subnet.cidr, format!("name server or router {address}")))
    })?;
    let who = match has_host {
        true => "it and its containers",
        false => "its containers",
    };
    Some(format!(
        "subnet {subnet} of network {} overlaps {what} of node {}: {who} cannot reach \
         other machines with these addresses; create the network again with another --subnet",
        network.name, node.name
    ))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use weft_model::Driver;
    use weft_model::samples::{network, node};

    use super::*;

    #[test]
    fn later_route_overlap_is_reported_until_gone() {
        let mut ingress = network(2);
        ingress.ingress = true;
        let mut admitted = network(3);
        admitted.allow_overlap = true;
        let mut lan = network(4);
        lan.driver = Driver::Vlan(weft_model::Vlan {
            parent: "eth1".to_owned(),
            id: 7,
        });
        let networks = [network(1), ingress, admitted, lan];
        let rows = networks.map(|row| Change::Network(Arc::new(row)));
        let mut view = View::default();
        view.apply(1, &rows);
        view.apply(2, &[Change::Node(Arc::new(node(1, 1500)))]);

        let mut row = node(1, 1500);
        row.surroundings = vec![
            "10.0.0.0/16".parse().unwrap(),
            "10.0.2.2/32".parse().unwrap(),
        ];
        let line = "subnet 10.0.2.0/24 of network n2 overlaps name server or router 10.0.2.2 of node h1: it \
                    and its containers cannot reach other machines with these addresses; create the \
                    network again with another --subnet";
        let id = |number| network(number).id;
        let change = Change::Node(Arc::new(row.clone()));
        let news = overlap_changes(&view, std::slice::from_ref(&change));
        assert_eq!(news, [(id(2), true, line.to_owned())]);
        view.apply(3, &[change]);
        assert_eq!(hidden_from(&view, &view.nodes[&row.id]), [line]);

        row.surroundings.clear();
        row.host_routes = vec!["10.0.0.0/8".parse().unwrap()];
        let change = Change::Node(Arc::new(row.clone()));
        let news = overlap_changes(&view, std::slice::from_ref(&change));
        let told: BTreeSet<_> = news.iter().map(|(id, is, _)| (*id, *is)).collect();
        let wanted = [(id(1), true), (id(2), false), (id(2), true)];
        assert_eq!(told, BTreeSet::from(wanted));
        view.apply(4, &[change]);
        let found = hidden_by(&view, &network(1));
        assert!(found[0].contains("route 10.0.0.0/8 of node h1: its containers"));
    }
}
