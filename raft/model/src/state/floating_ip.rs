//! Stores and removes floating IPs. The proposing agent has checked that no other machine answers for the address.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;

use super::refuse::{conflict, exhausted, in_use, invalid, name_taken, not_found, outdated};
use super::{Change, CommandDecision, Object, Revision, State, check, subnet};
use crate::command::Refusal;
use crate::limits::{FLOATING_IPS, NODE_ADDRESSES};
use crate::replay::REQUESTS;
use crate::rows::{FloatingIp, Node, NodeLinks, View, has_address};

/// Subnets that a refusal names.
const EXAMPLES: usize = 4;

impl State {
    pub(super) fn put_floating_ip(
        &self,
        index: Revision,
        wanted: &FloatingIp,
    ) -> Result<CommandDecision, Refusal> {
        check_floating_ip(&self.view, wanted)?;
        let row = Arc::new(FloatingIp {
            revision: index,
            ..wanted.clone()
        });
        Ok(CommandDecision::new(
            Object::None,
            vec![Change::FloatingIp(row)],
        ))
    }

    pub(super) fn remove_floating_ip(&self, address: IpAddr) -> Result<CommandDecision, Refusal> {
        if !self.view.floating_ips.contains_key(&address) {
            return Err(removed(address));
        }
        let mut services = self.view.services.values();
        let user = services.find(|row| row.claimed_ports().iter().any(|it| it.ip == Some(address)));
        if let Some(service) = user {
            return Err(in_use(format_args!(
                "service {} publishes a port on floating IP {address}; remove the service, or publish the port on \
                 another address first",
                service.name
            )));
        }
        Ok(CommandDecision::new(
            Object::None,
            vec![Change::FloatingIpGone(address)],
        ))
    }
}

/// Checks a new or changed floating IP against the cluster's state.
///
/// # Errors
/// The refusal of [`Command::PutFloatingIp`](crate::command::Command::PutFloatingIp).
pub fn check_floating_ip(view: &View, wanted: &FloatingIp) -> Result<(), Refusal> {
    let address = wanted.address;
    match view.floating_ips.get(&address).map(|old| old.revision) {
        Some(_) if wanted.revision == 0 => {
            return Err(name_taken(format_args!(
                "floating IP {address} already exists; change it with 'weft floating-ip update'"
            )));
        }
        Some(revision) if revision != wanted.revision => {
            return Err(outdated(format_args!(
                "floating IP {address} has just changed; repeat the command"
            )));
        }
        Some(_) => {}
        None if wanted.revision > 0 => return Err(removed(address)),
        None if view.floating_ips.len() >= FLOATING_IPS => {
            return Err(exhausted(format_args!(
                "the cluster has {FLOATING_IPS} of {FLOATING_IPS} floating IPs; remove one first"
            )));
        }
        None => {
            check_unused(view, address)?;
            check_subnet(view, address)?;
        }
    }
    check::labels(&wanted.node_labels)?;
    check_selection(view, wanted)
}

/// Returns the node on which another program has put an address. A node may still report a floating IP that was just removed.
pub fn address_owner(view: &View, address: IpAddr) -> Option<&Node> {
    view.nodes
        .values()
        .map(AsRef::as_ref)
        .find(|it| has_address(it, address) && !it.links.floating.contains(&address))
}

fn removed(address: IpAddr) -> Refusal {
    not_found(format_args!("floating IP {address} has been removed"))
}

fn check_unused(view: &View, address: IpAddr) -> Result<(), Refusal> {
    if let Some((range, purpose)) = subnet::reserved(address.into()) {
        return Err(invalid(format_args!(
            "address {address} lies in {range}, which is reserved ({purpose}); use a free address of the hosts' subnet"
        )));
    }
    // From this protocol on, the proposer decides about a node's other addresses.
    if let Some(node) = address_owner(view, address)
        && (!view.is_at(REQUESTS) || [node.addr.ip(), node.data_path_addr].contains(&address))
    {
        return Err(conflict(format_args!(
            "address {address} belongs to node {}; use a free address of the hosts' subnet",
            node.name
        )));
    }
    for network in view.networks.values() {
        let Some(subnet) = network.subnet_of(address) else {
            continue;
        };
        let remedy = if !network.driver.is_shared() {
            "use a free address of the hosts' subnet"
        } else if subnet::is_assignable(network, subnet, address)
            || view.held_addresses(network.id).any(|it| it == address)
        {
            "use a free address outside its --ip-range, or one of its --aux-address"
        } else {
            continue;
        };
        return Err(conflict(format_args!(
            "address {address} lies in subnet {} of network {}; {remedy}",
            subnet.cidr, network.name
        )));
    }
    Ok(())
}

fn check_subnet(view: &View, address: IpAddr) -> Result<(), Refusal> {
    let own = view.nodes.values().flat_map(|node| &node.links.addresses);
    let subnets: BTreeSet<IpNet> = own.map(IpNet::trunc).collect();
    let mut containing = subnets.iter().filter(|it| it.contains(&address)).peekable();
    if containing.peek().is_none() {
        let of_family = subnets
            .iter()
            .filter(|it| it.addr().is_ipv4() == address.is_ipv4());
        let known = Vec::from_iter(of_family.take(EXAMPLES).map(ToString::to_string));
        let remedy = if known.is_empty() {
            "give the hosts addresses of its subnet first".to_owned()
        } else {
            format!("use a free address of {}", known.join(" or "))
        };
        return Err(invalid(format_args!(
            "address {address} lies in no node's subnet on an Ethernet link; {remedy}"
        )));
    }
    let is_edge =
        |it: &&IpNet| address == it.network() || (address.is_ipv4() && address == it.broadcast());
    match containing.find(is_edge) {
        None => Ok(()),
        Some(subnet) => Err(invalid(format_args!(
            "address {address} is the network or broadcast address of {subnet}; use another address of this subnet"
        ))),
    }
}

fn check_selection(view: &View, wanted: &FloatingIp) -> Result<(), Refusal> {
    let address = wanted.address;
    for id in &wanted.nodes {
        let Some(node) = view.nodes.get(id) else {
            return Err(not_found(format_args!("node {id} has been removed")));
        };
        if node.links.subnet_of(address).is_none() {
            return Err(invalid(format_args!(
                "node {} is not in the subnet of {address}; name only nodes of this subnet",
                node.name
            )));
        }
    }
    if view.nodes.values().any(|node| wanted.has_candidate(node)) {
        return Ok(());
    }
    Err(invalid(format_args!(
        "no node could hold {address}: the nodes of its subnet are drained or not selected; select an active node of \
         this subnet"
    )))
}

/// Checks the size of a node's report.
pub(super) fn check_links(links: &NodeLinks) -> Result<(), Refusal> {
    let lists = [
        ("subnets", links.addresses.len(), NODE_ADDRESSES),
        ("routed subnets", links.routed.len(), NODE_ADDRESSES),
        (
            "addresses of bridges",
            links.of_containers.len(),
            NODE_ADDRESSES,
        ),
        ("MAC addresses", links.macs.len(), NODE_ADDRESSES),
        ("floating IPs", links.floating.len(), FLOATING_IPS),
    ];
    match lists.into_iter().find(|(_, count, most)| count > most) {
        None => Ok(()),
        Some((items, count, most)) => Err(check::too_many(items, count, most)),
    }
}
