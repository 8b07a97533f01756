//! Derives DNS data from the cluster state: the zones of networks, and the containers of a node that use
//! them.

mod current;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use weft_lb::dns::{SrvTarget, Zone};
use weft_netns::NamespaceIdentity;
use weft_raft::model::{
    Change, Endpoint, EndpointMode, Network, NetworkId, Node, NodeId, NodeStatus, Service, View,
};

pub(crate) use self::current::{ContainerDns, container_key};
use super::services::{LocalNode, weight};
use super::{EndpointIndex, netns};
use crate::dataplane::dns::PlaceSpec;

/// Returns the networks whose zones may be affected by changes to `before`.
fn affected_networks(before: &View, changes: &[Change]) -> BTreeSet<NetworkId> {
    let mut networks = BTreeSet::new();
    for change in changes {
        match change {
            Change::Network(row) => {
                networks.insert(row.id);
            }
            Change::NetworkGone(id) => {
                networks.insert(*id);
            }
            Change::Endpoint(row) => {
                networks.insert(row.network);
                networks.extend(before.endpoints.get(&row.id).map(|row| row.network));
            }
            Change::EndpointGone(id) => {
                networks.extend(before.endpoints.get(id).map(|row| row.network));
            }
            Change::Service(row) => {
                networks.extend(row.networks.iter().map(|on| on.network));
                networks.extend(networks_of(before.services.get(&row.id).map(AsRef::as_ref)));
            }
            Change::ServiceGone(id) => {
                networks.extend(networks_of(before.services.get(id).map(AsRef::as_ref)));
            }
            Change::Node(row) => {
                let part = |node: &Node| (node.status, node.availability);
                let old = before.nodes.get(&row.id).map(|old| part(old));
                if old != Some(part(row)) {
                    networks.extend(networks_on(before, row.id));
                }
            }
            Change::NodeGone(id) => networks.extend(networks_on(before, *id)),
            Change::Cluster(_) => {}
        }
    }
    networks
}

fn networks_of(service: Option<&Service>) -> impl Iterator<Item = NetworkId> {
    let networks = service.into_iter().flat_map(|row| &row.networks);
    networks.map(|on| on.network)
}

fn networks_on(view: &View, node: NodeId) -> BTreeSet<NetworkId> {
    let rows = view.endpoints.values().filter(|row| row.node == node);
    rows.map(|row| row.network).collect()
}

/// Returns the DNS configuration of the containers of these endpoints, by network namespace.
fn places<'a>(
    view: &View,
    rows: impl Iterator<Item = &'a Endpoint>,
    here: LocalNode<'_>,
) -> BTreeMap<NamespaceIdentity, PlaceSpec> {
    let mut places: BTreeMap<NamespaceIdentity, PlaceSpec> = BTreeMap::new();
    let mut zones: BTreeMap<NamespaceIdentity, BTreeSet<(&str, NetworkId)>> = BTreeMap::new();
    let own = |row: &&Endpoint| row.node == here.node && row.attachment.boot_id == here.boot_id;
    for row in rows.filter(own) {
        let Some(network) = view.networks.get(&row.network).filter(|row| !row.ingress) else {
            continue;
        };
        let place = NamespaceIdentity {
            device: row.attachment.device,
            inode: row.attachment.inode,
        };
        if place == here.host {
            continue;
        }
        let on = zones.entry(place).or_default();
        on.insert((&network.name, network.id));
        let place = places.entry(place).or_default();
        place.netns.insert(netns(&row.attachment));
        // One network with external connectivity is enough for external DNS.
        place.forwards |= !network.settings.internal;
    }
    for (place, on) in zones {
        // If several networks have a name, the first network's meaning applies.
        let ids = on.into_iter().map(|(_, id)| id.to_string());
        places.entry(place).or_default().zones = ids.collect();
    }
    places
}

/// Returns the zone of a network as seen from `local`; `None` if the network does not exist.
fn zone(view: &View, index: &EndpointIndex, network: NetworkId, local: NodeId) -> Option<Zone> {
    let network = view.networks.get(&network)?;
    // On a shared segment, the host's DNS servers know the names of the other machines.
    let subnets = network
        .subnets
        .iter()
        .filter(|_| !network.driver.is_shared());
    let mut zone = Zone {
        name: network.name.clone(),
        subnets: subnets.map(|one| one.cidr).collect(),
        ..Zone::default()
    };
    let rows = index.endpoints(view, network.id);
    let rows: Vec<&Endpoint> = rows.filter(|row| is_listed(network, row, local)).collect();
    endpoints(view, &rows, &mut zone);
    let services = view.services.values().map(AsRef::as_ref);
    for row in services {
        service(view, network, row, &rows, &mut zone);
    }
    Some(zone)
}

/// Whether an endpoint has records in the zone that `local` serves.
fn is_listed(network: &Network, row: &Endpoint, local: NodeId) -> bool {
    // With a driver that is local to each node, endpoints on other nodes are unreachable.
    (!network.driver.is_local() || row.node == local) && !row.attachment.is_reserved()
}

/// Adds the names and aliases of endpoints. Endpoints on a node that is down have no address. An endpoint
/// that is not a ready backend of its service resolves only by its own name.
fn endpoints(view: &View, rows: &[&Endpoint], zone: &mut Zone) {
    for row in rows {
        let addresses = addresses(row);
        let is_up =
            { view.nodes.get(&row.node) }.is_some_and(|node| node.status != NodeStatus::Down);
        add(zone, &row.name, addresses.clone().filter(|_| is_up));
        let is_there = is_up && (row.service.is_none() || share(view, row).is_some());
        for alias in &row.aliases {
            add(zone, alias, addresses.clone().filter(|_| is_there));
        }
        for address in addresses {
            zone.reverse.insert(address, row.name.clone());
        }
    }
}

/// Adds a service's name, the `tasks` name of all its endpoints, and its SRV records.
fn service(view: &View, network: &Network, row: &Service, rows: &[&Endpoint], zone: &mut Zone) {
    let Some(on) = row.networks.iter().find(|on| on.network == network.id) else {
        return;
    };
    let members = rows.iter().filter(|member| member.service == Some(row.id));
    let ready: Vec<(&Endpoint, u16)> = members
        .filter_map(|member| Some((*member, share(view, member)?)))
        .collect();
    let tasks = format!("tasks.{}", row.name);
    let all = ready.iter().flat_map(|(member, _)| addresses(member));
    let all: Vec<IpAddr> = all.collect();
    let vips = on.vips().filter(|_| row.mode == EndpointMode::Vip);
    let vips: Vec<IpAddr> = vips.collect();
    let targets = |port: u16| -> Vec<SrvTarget> {
        let target = |(member, weight): &(&Endpoint, u16)| SrvTarget {
            port,
            weight: *weight,
            name: member.name.clone(),
        };
        ready.iter().map(target).collect()
    };
    for port in &row.ports {
        let label = format!("_{}._{}", port.target, port.protocol);
        let of_service = match vips.is_empty() {
            false => vec![SrvTarget {
                port: port.target,
                weight: 0,
                name: row.name.clone(),
            }],
            true => targets(port.target),
        };
        let name = format!("{label}.{}", row.name);
        zone.services.insert(name, of_service);
        let name = format!("{label}.{tasks}");
        zone.services.insert(name, targets(port.target));
    }
    for vip in &vips {
        zone.reverse.insert(*vip, row.name.clone());
    }
    let of_service = if vips.is_empty() { all.clone() } else { vips };
    // Services take precedence over endpoints with the same name.
    zone.names.insert(row.name.clone(), of_service);
    zone.names.insert(tasks, all);
}

/// Returns an endpoint's weight in its service; `None` if it receives no new flows.
fn share(view: &View, row: &Endpoint) -> Option<u16> {
    let node = view.nodes.get(&row.node)?;
    weight(row, node).filter(|weight| *weight > 0)
}

fn addresses(row: &Endpoint) -> impl Iterator<Item = IpAddr> + Clone + use<> {
    row.addresses()
}

fn add(zone: &mut Zone, name: &str, addresses: impl Iterator<Item = IpAddr>) {
    let mut known = zone.names.get(name).cloned().unwrap_or_default();
    for address in addresses {
        if !known.contains(&address) {
            known.push(address);
        }
    }
    zone.names.insert(name.to_owned(), known);
}

#[cfg(test)]
mod tests;
