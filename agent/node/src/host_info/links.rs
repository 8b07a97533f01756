//! Selects the links on which this host can hold floating IPs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use weft_model::{MacAddr, NodeLinks, limits};
use weft_netns::Family;
use weft_overlay::host::HostFacts;

/// Returns the host's Ethernet links, except its bridges for containers. `own` are the node's advertised addresses,
/// and `reported` all in its row.
pub(super) fn of(facts: &HostFacts, own: [IpAddr; 2], reported: &[IpAddr]) -> NodeLinks {
    let mut found = Vec::from_iter(facts.on_ethernet());
    let of_containers = found.extract_if(.., |(address, link)| {
        !own.contains(&address.addr()) && facts.is_of_containers(link)
    });
    let of_containers = of_containers
        .map(|(address, _)| address.addr())
        .filter(|it| reported.contains(it))
        .collect();
    found.sort_by_key(|(address, _)| !own.contains(&address.addr()));

    let mut subnets: BTreeMap<IpNet, IpNet> = BTreeMap::new();
    for (address, _) in found
        .iter()
        .filter(|(it, _)| it.prefix_len() < it.max_prefix_len())
    {
        if subnets.len() < limits::NODE_ADDRESSES {
            subnets.entry(address.trunc()).or_insert(*address);
        }
    }
    // Linux answers ARP on every link of the segment, even on one without an address.
    let hardware = facts
        .links
        .iter()
        .filter(|link| link.kind.is_none() && link.up);
    let mut macs = BTreeSet::new();
    for link in found.iter().map(|(_, link)| *link).chain(hardware) {
        let mac = link.mac.filter(|_| macs.len() < limits::NODE_ADDRESSES);
        macs.extend(mac.map(|mac| MacAddr(mac.0)));
    }
    let floating = facts.floating.iter().map(|(address, _)| *address);
    let addresses: BTreeSet<IpNet> = subnets.into_values().collect();
    let routed = found.iter().filter(|(own, link)| {
        addresses.contains(own) && facts.has_default(Family::of(own.addr()), link.index)
    });
    NodeLinks {
        of_containers,
        routed: routed.map(|(own, _)| *own).collect(),
        addresses,
        macs,
        floating: floating.take(limits::FLOATING_IPS).collect(),
    }
}
