//! Derives load balancing from the cluster state: the virtual IP addresses and backends of each container.

pub mod counted;
mod failing;
mod index;
pub mod near;
pub mod published;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::num::NonZeroU16;
use std::time::Duration;

use weft_lb::flows::ServiceBackends;
use weft_lb::spec::{self as lb, Address, Backend, MaglevSize, ServiceKey, ServicePorts, Spec};
use weft_model::{
    Availability, Endpoint, EndpointId, NetworkId, NodeId, Protocol, Scheduler, Service,
    TargetPort, View,
};
use weft_netns::NamespaceIdentity;
use weft_overlay::NetnsRef;

use super::netns;
use index::address_behind;

pub use index::{Avoided, ContainerKey, ServiceIndex, ServicesDirty, Vip, container_of};

/// Identity of this node and its current boot.
#[derive(Clone, Copy, Debug)]
pub struct LocalNode<'a> {
    /// The node.
    pub node: NodeId,
    /// Boot ID. Namespaces of an earlier boot no longer exist, even if their numbers are in use again.
    pub boot_id: &'a str,
    /// The host's own namespace, which may have endpoints, too.
    pub host: NamespaceIdentity,
    /// Whether its kernel supports IPv6.
    pub ipv6: bool,
}

/// A container of this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalContainer {
    /// Its endpoints.
    pub endpoints: BTreeSet<EndpointId>,
    /// Its networks.
    pub networks: BTreeSet<NetworkId>,
    /// References to its namespace. Its endpoints may have been attached through different paths.
    pub netns: BTreeSet<NetnsRef>,
}

/// Backend addresses of virtual IP addresses.
pub type VipBackends = BTreeMap<ServiceKey, BTreeSet<IpAddr>>;

/// Backends on nodes that are down or avoided, each with whether it receives new flows because its service has no other.
pub type DownBackends = BTreeMap<(ServiceKey, Backend), bool>;

/// Returns the container with this namespace; `None` if it has no endpoint of the current boot.
pub fn container(
    index: &ServiceIndex,
    here: LocalNode<'_>,
    place: NamespaceIdentity,
) -> Option<LocalContainer> {
    let mut container = LocalContainer::default();
    for row in index.endpoints_at((here.node, place)) {
        if row.attachment.boot_id == here.boot_id {
            container.endpoints.insert(row.id);
            container.networks.insert(row.network);
            container.netns.insert(netns(&row.attachment));
        }
    }
    (!container.endpoints.is_empty()).then_some(container)
}

/// Returns the load balancing of a container: all virtual IP addresses on its networks.
///
/// If networks overlap and two services have the same address, the one on the container's first network is
/// used. The container could not distinguish them either.
pub fn container_services(view: &View, index: &ServiceIndex, container: &LocalContainer) -> Spec {
    let mut spec = Spec::new();
    for network in &container.networks {
        for vip in index.vips_on(*network) {
            if !spec.contains_key(&key(vip)) {
                spec.extend(services_at(view, index, vip));
            }
        }
    }
    spec
}

/// Returns the load balancing of a container for one address; a part of [`container_services`].
pub fn container_service(
    view: &View,
    index: &ServiceIndex,
    container: &LocalContainer,
    (_, address): Vip,
) -> Spec {
    let mut vips = container.networks.iter().map(|network| (*network, address));
    let first = vips.find(|vip| index.is_service(*vip));
    first
        .map(|vip| services_at(view, index, vip))
        .unwrap_or_default()
}

/// Returns the backends whose flows through a virtual IP address should move to another one, as far as they can.
pub fn deserted(view: &View, index: &ServiceIndex, vip: Vip) -> ServiceBackends {
    let mut deserted = ServiceBackends::new();
    if !members(view, index, vip).any(failing::is_troubled) {
        return deserted;
    }
    let available = available(view, index, vip);
    for port in failing_ports(view, index, vip)
        .into_iter()
        .map(Some)
        .chain([None])
    {
        if port.is_some_and(|port| port.protocol != Protocol::Udp) {
            continue;
        }
        let kept = failing::avoid(
            available.clone(),
            Protocol::Udp,
            port.map(|port| port.number),
        );
        let kept: BTreeSet<EndpointId> = kept.iter().map(|(row, _)| row.id).collect();
        let left = available.iter().filter(|(row, _)| !kept.contains(&row.id));
        deserted.extend(
            left.filter_map(|(row, _)| {
                Some((port_key(vip, port), backend_behind(vip, port, row)?))
            }),
        );
    }
    deserted
}

/// Returns all existing backends of each address that a container balances, including those that are draining
/// or on a node that is down. Any other backend has been removed.
pub fn container_members(
    view: &View,
    index: &ServiceIndex,
    container: &LocalContainer,
) -> VipBackends {
    let mut members = VipBackends::new();
    for network in &container.networks {
        for vip in index.vips_on(*network) {
            let addresses =
                self::members(view, index, vip).filter_map(|row| address_behind(vip, row));
            members.entry(key(vip)).or_default().extend(addresses);
        }
    }
    members
}

/// Whether the container's networks have any virtual IP addresses.
pub fn has_services(index: &ServiceIndex, container: &LocalContainer) -> bool {
    let mut networks = container.networks.iter();
    networks.any(|network| index.vips_on(*network).next().is_some())
}

/// Returns the key of a virtual IP address in a container's table: all ports and protocols.
pub fn key((_, address): Vip) -> ServiceKey {
    ServiceKey {
        address: Address::Vip(address),
        ports: ServicePorts::All,
    }
}

/// Returns the backend for an address in a container's table: all ports and protocols.
pub fn backend(address: IpAddr) -> Backend {
    Backend {
        address,
        port: None,
    }
}

/// Returns the backends on nodes that are down or avoided, by network, each with whether it receives new flows. Each one
/// also has the key of its own address, for the clients that connect to it directly.
pub fn on_down_nodes(view: &View, index: &ServiceIndex) -> BTreeMap<NetworkId, DownBackends> {
    let mut found: BTreeMap<NetworkId, DownBackends> = BTreeMap::new();
    let mut balanced = BTreeMap::new();
    let is_avoided = |node| {
        [false, true]
            .iter()
            .any(|kind| index.avoided().contains(&(node, *kind)))
    };
    for &node in view
        .nodes
        .keys()
        .filter(|node| view.is_down(**node) || is_avoided(**node))
    {
        let is_away = |row: &&Endpoint| {
            index.is_away(
                view,
                node,
                view.networks.get(&row.network).map(AsRef::as_ref),
            )
        };
        for row in index.members_on(node).filter(is_away) {
            let direct = row
                .addresses()
                .map(|address| ((key((row.network, address)), backend(address)), false));
            found.entry(row.network).or_default().extend(direct);
            for vip in index.vips_of_member(row) {
                let Some(address) = address_behind(vip, row) else {
                    continue;
                };
                let service = balanced
                    .entry(vip)
                    .or_insert_with(|| service_at(view, index, vip, None));
                let backend = backend(address);
                let is_used = { service.iter() }.any(|it| it.backends.contains_key(&backend));
                let of_network = found.entry(row.network).or_default();
                of_network.insert((key(vip), backend), is_used);
            }
        }
    }
    found
}

/// Returns this node's endpoints that become ready once the kernel is programmed: members of services that
/// have no health check, or no longer have one.
pub fn ready_once_there<'a>(
    view: &'a View,
    index: &'a ServiceIndex,
    here: LocalNode<'a>,
) -> impl Iterator<Item = &'a Endpoint> {
    let rows = index
        .waiting_on(here.node)
        .filter_map(|id| view.endpoints.get(&id));
    rows.map(AsRef::as_ref).filter(move |row| {
        let service = row.service.and_then(|id| view.services.get(&id));
        row.attachment.boot_id == here.boot_id
            && row.hold.is_none()
            && service.is_some_and(|service| service.settings.health.is_none())
    })
}

/// Returns a virtual IP address with all its ports, and each port on which a backend fails.
fn services_at(view: &View, index: &ServiceIndex, vip: Vip) -> Spec {
    let ports = failing_ports(view, index, vip)
        .into_iter()
        .map(Some)
        .chain([None]);
    ports
        .filter_map(|port| Some((port_key(vip, port), service_at(view, index, vip, port)?)))
        .collect()
}

fn service_at(
    view: &View,
    index: &ServiceIndex,
    vip: Vip,
    port: Option<TargetPort>,
) -> Option<lb::VirtualService> {
    let service = view.services.get(&index.service_at(vip)?)?;
    let mut weights = available(view, index, vip);
    if let Some(port) = port {
        weights = failing::avoid(weights, port.protocol, Some(port.number));
    }
    let backends: BTreeMap<Backend, u16> = near::prefer(service, index.distances(), weights)
        .into_iter()
        .filter_map(|(row, weight)| Some((backend_behind(vip, port, row)?, weight)))
        .collect();
    Some(lb::VirtualService {
        scheduler: scheduler(service, backends.len()),
        affinity: affinity(service),
        idle: idle(service),
        backends,
    })
}

/// Returns the endpoints behind a virtual IP address.
fn members<'a>(
    view: &'a View,
    index: &ServiceIndex,
    vip: Vip,
) -> impl Iterator<Item = &'a Endpoint> {
    let ids = index
        .service_at(vip)
        .into_iter()
        .flat_map(|service| index.members(service));
    let rows = ids.filter_map(|id| view.endpoints.get(&id).map(AsRef::as_ref));
    rows.filter(move |row| row.network == vip.0)
}

fn available<'a>(view: &'a View, index: &ServiceIndex, vip: Vip) -> Vec<(&'a Endpoint, u16)> {
    let via = view.networks.get(&vip.0).map(AsRef::as_ref);
    weights(view, members(view, index, vip), |node| {
        index.is_away(view, node, via)
    })
}

fn failing_ports(view: &View, index: &ServiceIndex, vip: Vip) -> BTreeSet<TargetPort> {
    members(view, index, vip)
        .flat_map(Endpoint::failing_ports)
        .collect()
}

/// Returns the key of one port of a virtual IP address, or of all.
fn port_key(vip: Vip, port: Option<TargetPort>) -> ServiceKey {
    let one = port.and_then(|port| {
        Some(ServicePorts::One(
            protocol(port.protocol),
            NonZeroU16::new(port.number)?,
        ))
    });
    ServiceKey {
        ports: one.unwrap_or(ServicePorts::All),
        ..key(vip)
    }
}

fn backend_behind(vip: Vip, port: Option<TargetPort>, row: &Endpoint) -> Option<Backend> {
    Some(Backend {
        address: address_behind(vip, row)?,
        port: port.and_then(|port| NonZeroU16::new(port.number)),
    })
}

/// Returns a protocol in the balancer's terms.
pub fn protocol(protocol: Protocol) -> lb::Protocol {
    match protocol {
        Protocol::Tcp => lb::Protocol::Tcp,
        Protocol::Udp => lb::Protocol::Udp,
    }
}

fn affinity(service: &Service) -> Option<lb::Affinity> {
    let affinity = service.settings.affinity?;
    Some(lb::Affinity::new(Duration::from_secs(
        affinity.timeout_s.into(),
    )))
}

/// Returns how long an idle flow keeps its backend.
fn idle(service: &Service) -> Option<Duration> {
    Some(Duration::from_secs(service.settings.idle_timeout_s?.into()))
}

/// Returns the available members of a service with their weights. Members on nodes that are away are the last
/// resort: only their agent may have stopped, and an address that does not respond is no worse than none.
pub(super) fn weights<'a>(
    view: &View,
    members: impl Iterator<Item = &'a Endpoint>,
    is_away: impl Fn(NodeId) -> bool,
) -> Vec<(&'a Endpoint, u16)> {
    let available = members.filter_map(|row| Some((row, weight(view, row)?)));
    let mut available: Vec<_> = available.collect();
    let is_served = { available.iter() }.any(|(row, weight)| *weight > 0 && !is_away(row.node));
    available.retain(|(row, weight)| !is_away(row.node) || (!is_served && *weight > 0));
    available
}

/// Returns the endpoint's weight for new flows, even if its node is down; with 0 it keeps existing flows. `None`
/// if it is unavailable.
pub(super) fn weight(view: &View, row: &Endpoint) -> Option<u16> {
    let node = view.nodes.get(&row.node)?;
    let weight = index::active_weight(row)?;
    Some(match node.availability {
        // A task serves until the planner replaces it.
        Availability::Drain if !row.is_of_task() => 0,
        _ => weight,
    })
}

fn scheduler(service: &Service, backends: usize) -> lb::Scheduler {
    match service.settings.scheduler {
        Scheduler::RoundRobin => lb::Scheduler::RoundRobin,
        Scheduler::WeightedRoundRobin => lb::Scheduler::WeightedRoundRobin,
        Scheduler::Random => lb::Scheduler::Random,
        // The hash of a client must not depend on the load.
        Scheduler::LeastConnections if service.settings.affinity.is_some() => lb::Scheduler::Random,
        Scheduler::LeastConnections => lb::Scheduler::LeastConnections,
        Scheduler::SourceHash => lb::Scheduler::SourceHash,
        Scheduler::Maglev => lb::Scheduler::Maglev(maglev_size(backends)),
    }
}

/// Changing the table size moves most flows, so a growing service should rarely need it.
fn maglev_size(backends: usize) -> MaglevSize {
    let medium = usize::from(MaglevSize::Medium.slots()) / lb::MAGLEV_SLOTS_PER_BACKEND;
    match backends <= medium {
        true => MaglevSize::Medium,
        false => MaglevSize::Large,
    }
}

#[doc(hidden)]
pub mod testing;
#[cfg(test)]
mod tests;
