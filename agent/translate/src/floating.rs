//! Translates floating IPs into the elections in which a node takes part.

pub mod ports;

use std::net::IpAddr;

use weft_model::{FloatingIp, Node, NodeId, View};
use weft_overlay::floating::{AddressSpec, AddressState, FloatingSpec, Holder, SegmentNode};

use crate::mac;

/// Returns the floating IPs in this node's subnets. A node that `is_leaving` is no candidate.
pub fn spec(view: &View, local: NodeId, is_leaving: bool) -> FloatingSpec {
    let rows = view.floating_ips.values().enumerate();
    let specs = rows.filter_map(|(number, row)| {
        view.nodes.get(&local)?.links.subnet_of(row.address)?;
        let node = |node: &Node| SegmentNode {
            id: node.id.to_string(),
            macs: node.links.macs.iter().copied().map(mac).collect(),
            is_candidate: row.has_candidate(node) && !(is_leaving && node.id == local),
        };
        let spec = AddressSpec {
            this: local.to_string(),
            nodes: succession(view, row, number)
                .into_iter()
                .map(node)
                .collect(),
            is_fit: true,
        };
        Some((row.address, spec))
    });
    specs.collect()
}

/// Orders the nodes in the subnet of the address with this number: first the candidates that are up, serve the most
/// ports and hold the fewest other addresses.
/// Each address starts at another node, which spreads them when all hosts start together.
fn succession<'a>(view: &'a View, row: &FloatingIp, number: usize) -> Vec<&'a Node> {
    let nodes = view.nodes.values().map(AsRef::as_ref);
    let mut nodes = Vec::from_iter(nodes.filter(|it| it.links.subnet_of(row.address).is_some()));
    let start = number % nodes.len().max(1);
    nodes.rotate_left(start);
    let host_ports = ports::in_host_mode(view, row.address);
    nodes.sort_by_key(|node| {
        let others = node.links.floating.iter().filter(|it| **it != row.address);
        (
            !row.has_candidate(node),
            view.is_down(node.id),
            ports::lacking(&host_ports, node.id),
            others.count(),
        )
    });
    nodes
}

/// Returns the holder of an address. This host's probes need no leader; hosts of other subnets rely on the reports of
/// the nodes.
pub fn holder(view: &View, address: IpAddr, seen: &AddressState, has_leader: bool) -> Holder {
    if seen.holder != Holder::Unknown || !has_leader {
        return seen.holder.clone();
    }
    let reporting = view
        .nodes
        .values()
        .filter(|node| node.links.floating.contains(&address));
    match reporting.min_by_key(|node| view.is_down(node.id)) {
        // The address may outlive its agent.
        Some(node) if view.is_down(node.id) => Holder::Unknown,
        Some(node) => Holder::Node(node.id.to_string()),
        None => Holder::Missing,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use weft_model::samples::node;
    use weft_model::state::testing::floating_ip;
    use weft_model::{Availability, NodeStatus};

    use super::*;

    const ADDRESS: &str = "192.0.2.100";

    /// Returns a view with four nodes in the subnet of [`ADDRESS`], of which the first has reported that it holds it.
    fn view(change: impl Fn(u8, &mut Node)) -> View {
        let mut view = View::default();
        for number in 1..=4 {
            let mut row = node(number, 1500);
            let links = Arc::make_mut(&mut row.links);
            links
                .addresses
                .extend(format!("192.0.2.{number}/24").parse::<ipnet::IpNet>());
            links
                .floating
                .extend(ADDRESS.parse::<IpAddr>().ok().filter(|_| number == 1));
            change(number, &mut row);
            view.nodes.insert(row.id, Arc::new(row));
        }
        view
    }

    #[test]
    fn idle_active_nodes_come_first() {
        let view = view(|number, row| match number {
            2 => row.availability = Availability::Drain,
            3 => row.status = NodeStatus::Down,
            _ => {}
        });
        let order = succession(&view, &floating_ip("192.0.2.101"), 0);
        assert_eq!(
            Vec::from_iter(order.iter().map(|it| it.id)),
            [4, 1, 3, 2].map(|it| node(it, 1500).id)
        );
    }

    #[test]
    fn reports_count_only_while_they_are_current() {
        let (address, unseen) = (ADDRESS.parse().unwrap(), AddressState::default());
        let first = Holder::Node(node(1, 1500).id.to_string());
        assert_eq!(holder(&view(|_, _| {}), address, &unseen, true), first);
        assert_eq!(
            holder(&view(|_, _| {}), address, &unseen, false),
            Holder::Unknown
        );
        let down = view(|_, row| row.status = NodeStatus::Down);
        assert_eq!(holder(&down, address, &unseen, true), Holder::Unknown);
    }
}
