//! Chooses the backends of a service's published ports: containers of this node, and other nodes.

mod relay;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::num::{NonZeroU16, NonZeroU32};
use std::sync::Arc;

use weft_lb::ingress::IngressSpec;
use weft_lb::spec::{self as lb, Address, Backend, Family, ServiceKey, ServicePorts};
use weft_model::{
    Endpoint, NodeId, Protocol, PublishMode, PublishedPort, Scheduler, Service, SourceMode,
};
use weft_netns::{NamespaceIdentity, fnv1a};
use weft_overlay::gateway::{LegAddresses, SUBNET6, host_addresses};

pub(super) use self::relay::is_relayed;
use super::{Site, addresses, on_mesh, own, protocol};
use crate::services::index::{ContainerKey, container_of, identity};
use crate::services::{DownBackends, affinity, failing, idle, near, scheduler, weights};

/// Ports of a service up to which each gets a counter of round robin. A table has a few hundred counters, and a wide
/// range must leave them to other services.
const COUNTED_PORTS_MAX: usize = 64;

/// What the ports of a service have in common if they have the same [`Backends`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PortKind {
    pub(super) is_encrypted: bool,
    pub(super) is_in_host_mode: bool,
    pub(super) is_relayed: bool,
    pub(super) protocol: Protocol,
    /// The target port, if a backend fails on it.
    pub(super) failing: Option<u16>,
}

/// Backends of a service's published ports.
pub(super) struct Backends {
    local: NodeId,
    /// The address of this node on the mesh.
    own: Option<Ipv4Addr>,
    /// This node's gateway addresses.
    gateway: (Ipv4Addr, Ipv6Addr),
    /// Addresses of this node in the cluster's state.
    addresses: BTreeSet<IpAddr>,
    /// The floating IPs of the service's ports. Every node has their rules, so that it is ready to hold them.
    floating: BTreeSet<IpAddr>,
    /// Containers of this node, with their weights.
    here: Vec<(LegAddresses, u16)>,
    /// All containers of this node that are members, regardless of weight and health.
    members: BTreeMap<NamespaceIdentity, LegAddresses>,
    /// Whether this node has members, even without a gateway interface.
    has_local: bool,
    /// Mesh addresses of other nodes, with the total weight of their backends.
    nodes: BTreeMap<Ipv4Addr, u16>,
    /// Mesh addresses of other nodes that have members and are down or avoided.
    down: BTreeSet<Ipv4Addr>,
    /// The service's affinity, if it has one.
    affinities: BTreeMap<Family, lb::Affinity>,
}

impl Backends {
    pub(super) fn of(site: &Site<'_>, service: &Service, kind: PortKind) -> Self {
        let Site {
            view, index, legs, ..
        } = *site;
        let local = site.here.node;
        // A container on several of the service's networks is one backend.
        let mut containers: BTreeMap<ContainerKey, u16> = BTreeMap::new();
        let rows = index.members(service.id);
        let rows: Vec<&Endpoint> = rows
            .filter_map(|id| Some(&**view.endpoints.get(&id)?))
            .filter(|row| !kind.is_in_host_mode || row.node == local)
            .collect();
        let is_away = |node| node != local && index.is_off_mesh(view, node, kind.is_encrypted);
        let weights = weights(view, rows.iter().copied(), is_away);
        let weights = failing::avoid(weights, kind.protocol, kind.failing);
        for (row, weight) in near::prefer(service, index.distances(), weights) {
            let known = containers.entry(container_of(row)).or_default();
            // Round robin ignores weights.
            let most = if service.settings.scheduler == Scheduler::RoundRobin {
                1
            } else {
                u16::MAX
            };
            *known = weight.min(most).max(*known);
        }
        let places = rows.iter().filter(|row| row.node == local);
        let places = places.map(|row| identity(&row.attachment));
        let own_members = places.filter_map(|place| Some((place, *legs.get(&place)?)));
        let down = rows.iter().filter(|row| is_away(row.node));
        let row = view.nodes.get(&local);
        let mut backends = Self {
            local,
            own: own(view, local),
            gateway: host_addresses(site.gateway4, SUBNET6),
            addresses: row
                .map(|node| addresses(node).collect())
                .unwrap_or_default(),
            floating: { service.ports.iter() }
                .filter_map(|port| port.ip)
                .filter(|ip| view.floating_ips.contains_key(ip))
                .collect(),
            here: Vec::new(),
            members: own_members.collect(),
            has_local: rows.iter().any(|row| row.node == local),
            nodes: BTreeMap::new(),
            down: down.filter_map(|row| own(view, row.node)).collect(),
            affinities: BTreeMap::new(),
        };
        for (&(node, place), &weight) in &containers {
            if node == local {
                backends
                    .here
                    .extend(legs.get(&place).map(|leg| (*leg, weight)));
            } else if let Some(address) = own(view, node) {
                let sum = backends.nodes.entry(address).or_default();
                *sum = sum.saturating_add(weight);
            }
        }
        if let Some(affinity) = affinity(service) {
            // Ports of different kinds reach a container through different addresses.
            let name = [
                &service.id.bytes()[..],
                &[kind.is_in_host_mode.into(), kind.is_relayed.into()],
            ]
            .concat();
            for family in Family::ALL {
                let affinity = lb::Affinity {
                    group: NonZeroU32::new(fnv1a(&name) | 1),
                    order: backends.order(site, &containers, kind, family),
                    ..affinity.clone()
                };
                backends.affinities.insert(family, affinity);
            }
        }
        backends
    }

    /// Returns the next hop towards each container, in an order that is the same on all nodes. The entry node and the
    /// container's node therefore derive the same container from the hash of a client.
    fn order(
        &self,
        site: &Site<'_>,
        containers: &BTreeMap<ContainerKey, u16>,
        kind: PortKind,
        family: Family,
    ) -> Arc<[IpAddr]> {
        let next_hop = |(node, place): ContainerKey| {
            if node != self.local {
                Some(on_mesh(own(site.view, node)?, family))
            } else if kind.is_relayed {
                Some(self.gateway_address(family))
            } else {
                leg_address(site.legs.get(&place)?, family)
            }
        };
        let active = containers.iter().filter(|(_, weight)| **weight > 0);
        // A container that this node cannot reach yet keeps its place.
        let hops = active.map(|(container, weight)| {
            (
                next_hop(*container).unwrap_or(family.unspecified()),
                *weight,
            )
        });
        weft_lb::in_proportion(&Vec::from_iter(hops)).into()
    }

    fn gateway_address(&self, family: Family) -> IpAddr {
        match family {
            Family::V4 => self.gateway.0.into(),
            Family::V6 => self.gateway.1.into(),
        }
    }

    /// Whether this node handles a port. Otherwise a container or program may have it here.
    pub(super) fn is_needed(&self, port: &PublishedPort) -> bool {
        port.mode == PublishMode::Ingress || self.has_local
    }

    pub(super) fn of_port(
        &self,
        service: &Service,
        port: &PublishedPort,
        family: Family,
    ) -> BTreeMap<ServiceKey, lb::VirtualService> {
        let mut made = BTreeMap::new();
        let Some((published, mesh)) = numbers(service, port) else {
            return made;
        };
        let key = |address| port_key(address, port, published);
        let here = self.here(service, port, family);
        if port.mode == PublishMode::Host {
            if let Some(address) = self.address(port, family).filter(|_| !here.is_empty()) {
                made.insert(key(address), self.service(service, family, here));
            }
            return made;
        }
        if let Some(own) = self.own {
            let own = Address::Vip(on_mesh(own, family));
            let handed_on = self.forwarded_backends(port, family, &here);
            made.insert(
                port_key(own, port, mesh),
                self.service(service, family, handed_on),
            );
        }
        if let Some(address) = self.address(port, family) {
            let nodes = self.nodes.iter();
            let nodes = nodes.map(|(node, weight)| (by_mesh(*node, mesh, family), *weight));
            let all = here.into_iter().chain(nodes).collect();
            made.insert(key(address), self.service(service, family, all));
        }
        made
    }

    pub(super) fn at_down_nodes(
        &self,
        service: &Service,
        port: &PublishedPort,
        family: Family,
    ) -> DownBackends {
        let address = self
            .address(port, family)
            .filter(|_| port.mode == PublishMode::Ingress);
        let Some((address, (published, mesh))) = address.zip(numbers(service, port)) else {
            return DownBackends::new();
        };
        let key = port_key(address, port, published);
        let entry = |node: &Ipv4Addr| {
            let backend = by_mesh(*node, mesh, family);
            ((key, backend), self.nodes.contains_key(node))
        };
        self.down.iter().map(entry).collect()
    }

    fn here(
        &self,
        service: &Service,
        port: &PublishedPort,
        family: Family,
    ) -> BTreeMap<Backend, u16> {
        if is_relayed(port) {
            return self.by_relay(service, port, family);
        }
        let backends = self.here.iter();
        backends
            .filter_map(|(leg, weight)| Some((by_leg(leg, port, family)?, *weight)))
            .collect()
    }

    /// Backends for connections forwarded by other nodes. Those nodes may see a backend here become available
    /// or unavailable a moment before or after this node does: any member is then better than a refusal.
    fn forwarded_backends(
        &self,
        port: &PublishedPort,
        family: Family,
        here: &BTreeMap<Backend, u16>,
    ) -> BTreeMap<Backend, u16> {
        if here.values().any(|weight| *weight > 0) {
            return here.clone();
        }
        if is_relayed(port) {
            let any = u16::from(!self.members.is_empty());
            return here.keys().map(|relay| (*relay, any)).collect();
        }
        let members = self.members.values();
        members
            .filter_map(|leg| Some((by_leg(leg, port, family)?, 1)))
            .collect()
    }

    pub(super) fn is_floating(&self, port: &PublishedPort) -> bool {
        port.ip.is_some_and(|ip| self.floating.contains(&ip))
    }

    /// Adds the port's restriction of clients and its source NAT. They must not affect another service with the same
    /// number, and cover the addresses by which other nodes and the relay reach the port.
    pub(super) fn add_rules(
        &self,
        service: &Service,
        port: &PublishedPort,
        rules: &mut IngressSpec,
    ) {
        let Some((published, mesh)) = numbers(service, port) else {
            return;
        };
        let name = (protocol(port.protocol), published);
        if name.0 == lb::Protocol::Tcp {
            rules.counted_ports.insert(port.published);
        }
        let is_snat = port.source == SourceMode::Snat;
        let is_restricted = !port.allow_from.is_empty();
        let allowed = || port.allow_from.iter().copied();
        if port.ip.is_none() {
            if is_snat {
                rules.snat_ports.insert(name);
            }
            if is_restricted {
                rules.allowed.insert(name, allowed().collect());
            }
            if mesh == published {
                return;
            }
        }
        let on_mesh = self
            .own
            .into_iter()
            .flat_map(|own| Family::ALL.map(|family| on_mesh(own, family)));
        let internal = on_mesh.chain([self.gateway.0.into(), self.gateway.1.into()]);
        let internal = internal.map(|address| ((name.0, mesh), address));
        for at in port.ip.map(|ip| (name, ip)).into_iter().chain(internal) {
            if is_snat {
                rules.snat_at.insert(at);
            }
            if is_restricted {
                let of_family = allowed().filter(|it| it.addr().is_ipv4() == at.1.is_ipv4());
                rules.allowed_at.insert(at, of_family.collect());
            }
        }
    }

    /// Address at which this node answers; `None` if only other nodes do.
    pub(super) fn address(&self, port: &PublishedPort, family: Family) -> Option<Address> {
        match port.ip {
            None => Some(Address::Local(family)),
            Some(ip) if ip.is_ipv4() != (family == Family::V4) => None,
            Some(ip) => {
                let here =
                    ip.is_loopback() || self.addresses.contains(&ip) || self.is_floating(port);
                here.then_some(Address::Vip(ip))
            }
        }
    }

    fn service(
        &self,
        service: &Service,
        family: Family,
        backends: BTreeMap<Backend, u16>,
    ) -> lb::VirtualService {
        lb::VirtualService {
            scheduler: match service.settings.scheduler {
                Scheduler::RoundRobin | Scheduler::WeightedRoundRobin
                    if service.ports.len() > COUNTED_PORTS_MAX =>
                {
                    lb::Scheduler::Random
                }
                // A node is chosen once per backend.
                Scheduler::RoundRobin => lb::Scheduler::WeightedRoundRobin,
                _ => scheduler(service, backends.len()),
            },
            affinity: self.affinities.get(&family).cloned(),
            idle: idle(service),
            backends,
        }
    }
}

/// Returns the port's number for clients, and its number between nodes.
fn numbers(service: &Service, port: &PublishedPort) -> Option<(NonZeroU16, NonZeroU16)> {
    NonZeroU16::new(port.published).zip(NonZeroU16::new(service.mesh_port(port)))
}

pub(super) fn port_key(
    address: Address,
    port: &PublishedPort,
    published: NonZeroU16,
) -> ServiceKey {
    let ports = ServicePorts::One(protocol(port.protocol), published);
    ServiceKey { address, ports }
}

/// Backend address of another node on the mesh.
fn by_mesh(node: Ipv4Addr, number: NonZeroU16, family: Family) -> Backend {
    Backend {
        address: on_mesh(node, family),
        port: Some(number),
    }
}

/// Backend address of a local container at its gateway interface.
pub(super) fn by_leg(leg: &LegAddresses, port: &PublishedPort, family: Family) -> Option<Backend> {
    Some(Backend {
        address: leg_address(leg, family)?,
        port: NonZeroU16::new(port.target),
    })
}

fn leg_address(leg: &LegAddresses, family: Family) -> Option<IpAddr> {
    match family {
        Family::V4 => Some(leg.v4.into()),
        Family::V6 => leg.v6.map(IpAddr::V6),
    }
}
