//! Translates published ports into kernel state: the ports that a node balances at its own addresses, and
//! the ingress mesh that forwards connections to nodes with a backend.
//!
//! A port is balanced in two steps, which preserves the client's address and limits a change of backends
//! to their node. The entry node chooses among its own backends and the other nodes, each weighted by its
//! backends; the chosen node chooses among its own.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::{IpNet, Ipv4Net};
use weft_host::facts::MESH_IF;
use weft_lb::ingress::{IngressSpec, PathsSpec, PeerAddress};
use weft_lb::relay::RelaySpec;
use weft_lb::spec::{Family, ServiceKey, Spec};
use weft_model::{
    Endpoint, EndpointKind, HostPort, MacAddr, Node, NodeId, Protocol, PublishMode, View,
};
use weft_netns::NamespaceIdentity;
use weft_overlay::NetnsRef;
use weft_overlay::fast::FastMode;
use weft_overlay::gateway::layout::HOST_END as GATEWAY_IF;
pub use weft_overlay::gateway::layout::leg_key;
use weft_overlay::gateway::layout::{MESH6, mesh6};
use weft_overlay::gateway::{LegAddresses, NODE_MAX, SUBNET6};
use weft_overlay::names::ENCRYPTED_MESH;

pub use self::mesh::{Mesh, encrypted_mesh, mesh, mesh_mtu, mesh_sandboxes, mesh_warnings, paths};
pub use self::site::Site;
use super::index::identity;
use super::{DownBackends, LocalNode, ServiceIndex, protocol};
use crate::{hosts, netns};

// `weft_lb` sets the marks that `weft_overlay` routes.
const _: () = assert!(
    weft_lb::ingress::MARK_NODES == weft_overlay::gateway::MARK_NODES
        && weft_lb::ingress::MARK_MESH == weft_overlay::gateway::MARK_MESH
        && weft_lb::ingress::MARK_OUTSIDE == weft_overlay::gateway::MARK_OUTSIDE
        && weft_lb::ingress::MARK_ENCRYPTED == weft_overlay::gateway::layout::MARK_ENCRYPTED
        && weft_lb::ingress::MARK_DECRYPTED == weft_overlay::gateway::layout::MARK_DECRYPTED
        && weft_lb::ingress::NODE_MAX == NODE_MAX
);
// The balancer takes every service that the state machine accepts.
const _: () = assert!(weft_model::limits::CONTAINERS_PER_SERVICE <= weft_lb::spec::BACKENDS_MAX);
// The state machine assigns the numbers that these marks contain.
const _: () = assert!(
    weft_model::limits::NODE_NUMBER == NODE_MAX
        && weft_model::limits::ENCRYPTED_NODE_NUMBER
            == weft_overlay::gateway::layout::ENCRYPTED_NODE_MAX
);

/// This node's configuration for published ports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Published {
    /// Services balanced at this node's addresses.
    pub balance: Spec,
    /// Ingress rules.
    pub rules: IngressSpec,
    /// The mesh that each port uses.
    pub paths: PathsSpec,
    /// Ports relayed by the data-plane process.
    pub relay: RelaySpec,
    /// Nodes that are down or avoided and have members of a service, as the backends that they would be if they were up.
    pub down: DownBackends,
    /// Keys of `balance` that yield to programs of this host.
    pub yielding: BTreeSet<ServiceKey>,
    /// Those of `yielding` that yield only single addresses, because a runtime may listen on all to reserve the port.
    pub reserved: BTreeSet<ServiceKey>,
}

/// Whether the cluster has any published port, so that this node must answer on it.
pub fn is_used(view: &View) -> bool {
    view.services
        .values()
        .any(|service| !service.ports.is_empty())
}

fn is_meshed(view: &View) -> bool {
    let mut ports = view.services.values().flat_map(|service| &service.ports);
    ports.any(|port| port.mode == PublishMode::Ingress)
}

/// A container of this node with a gateway interface (leg).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GatewayContainer {
    /// References to its namespace; endpoints may have been attached through different ones.
    pub netns: BTreeSet<NetnsRef>,
    /// Whether published ports lead to it.
    pub published: bool,
    /// The narrowest mesh through which its replies return.
    pub mesh: Option<Mesh>,
    /// Address families for which it has egress.
    pub egress: BTreeSet<Family>,
    /// Its addresses on networks where only the gateway interface connects it to the host.
    pub access: BTreeSet<IpAddr>,
    /// Its addresses on the networks from which it has published ports.
    pub listening: BTreeSet<IpAddr>,
    /// Those of `listening` whose interface has its default route.
    pub default_sources: BTreeSet<IpAddr>,
    /// Its own ports that are published over UDP.
    pub udp_ports: BTreeSet<u16>,
}

/// Returns the address families for which an endpoint gives its container egress.
pub fn egress(view: &View, row: &Endpoint) -> &'static [Family] {
    let network = view.networks.get(&row.network);
    // Shared networks have external routers.
    let is_open = network.is_some_and(|network| {
        !network.settings.internal && !network.ingress && !network.driver.is_shared()
    });
    match row.kind {
        _ if !is_open => &[],
        // Docker sets the default route for IPv4 itself, and would fail if there was one. Its gateway has no IPv6.
        EndpointKind::Docker { .. } if row.ipv6.is_some() => &[Family::V6],
        EndpointKind::Docker { .. } => &[],
        _ if network.is_some_and(|network| hosts::has_default_route(network, row)) => &[],
        _ => &Family::ALL,
    }
}

/// Containers of these local endpoints that need a gateway interface: for published ports, egress or host access.
pub fn targets<'a>(
    view: &View,
    rows: impl Iterator<Item = &'a Endpoint>,
    here: LocalNode<'_>,
) -> BTreeMap<NamespaceIdentity, GatewayContainer> {
    let mut targets: BTreeMap<NamespaceIdentity, GatewayContainer> = BTreeMap::new();
    for row in rows.filter(|row| row.attachment.boot_id == here.boot_id) {
        let place = identity(&row.attachment);
        let service = row.service.and_then(|id| view.services.get(&id));
        let own: Vec<_> = row.host_ports().flat_map(HostPort::each).collect();
        let ports = || {
            service
                .iter()
                .flat_map(|service| &service.ports)
                .chain(&own)
        };
        if ports().next().is_some() {
            let over_udp = ports().filter(|port| port.protocol == Protocol::Udp);
            let target = targets.entry(place).or_default();
            target.netns.insert(netns(&row.attachment));
            target.published = true;
            let meshes = service
                .iter()
                .flat_map(|it| it.ingress_ports().map(|port| Mesh::of(view, it, port)));
            target.mesh = meshes.max().max(target.mesh);
            target.listening.extend(row.addresses());
            target
                .default_sources
                .extend(hosts::default_sources(view, row));
            target.udp_ports.extend(over_udp.map(|port| port.target));
        }
        let network = view.networks.get(&row.network);
        let access = network.is_some_and(|network| network.driver.host_access());
        let egress = egress(view, row);
        if place != here.host && (!egress.is_empty() || access) {
            let target = targets.entry(place).or_default();
            target.netns.insert(netns(&row.attachment));
            target.egress.extend(egress);
            target.access.extend(row.addresses().filter(|_| access));
        }
    }
    targets
}

/// This host's interfaces in container networks.
fn own_devices(index: &ServiceIndex, here: LocalNode<'_>) -> BTreeSet<String> {
    let own = index.endpoints_at((here.node, here.host));
    own.map(|row| row.ifname.clone()).collect()
}

/// Whether this host has published ports, or is in a container network. Egress alone needs no packet marks.
fn needs_marks(view: &View, index: &ServiceIndex, here: LocalNode<'_>) -> bool {
    let mut own = index.endpoints_on(here.node);
    is_used(view) || own.any(|row| row.has_host_ports() || identity(&row.attachment) == here.host)
}

/// Subnets that this host routes to weft's interfaces. Outside clients may use them too. None without packet marks.
pub fn shadowed(
    view: &View,
    index: &ServiceIndex,
    here: LocalNode<'_>,
    gateway4: Ipv4Net,
) -> BTreeSet<IpNet> {
    if !needs_marks(view, index, here) {
        return BTreeSet::new();
    }
    let own = index.endpoints_at((here.node, here.host));
    let networks = own.filter_map(|row| view.networks.get(&row.network).map(AsRef::as_ref));
    // The subnet of a shared network is a real one of the outside.
    let networks = networks.filter(|network| !network.driver.is_shared());
    let networks = networks.chain(view.ingress());
    let subnets = networks.flat_map(|network| &network.subnets);
    let subnets = subnets.map(|subnet| subnet.cidr);
    let own = [gateway4.into(), SUBNET6.into(), MESH6.into()];
    subnets.chain(own).collect()
}

/// Tables in the host's namespace. `legs` are the gateway interface addresses of containers, within
/// `gateway4`; a backend without one is not ready yet.
pub fn published(
    view: &View,
    index: &ServiceIndex,
    here: LocalNode<'_>,
    gateway4: Ipv4Net,
    legs: &BTreeMap<NamespaceIdentity, LegAddresses>,
) -> Published {
    let site = Site {
        view,
        index,
        here,
        gateway4,
        legs,
    };
    let mut all = Published {
        rules: rules(view, index, here, gateway4),
        paths: paths(view),
        ..Published::default()
    };
    // A retired service may share its ports with a new one, and only adds its draining backends.
    let (retired, current): (Vec<_>, Vec<_>) =
        view.services.values().partition(|row| row.is_retired());
    for service in current.into_iter().chain(retired) {
        site.add_service(service, &mut all);
    }
    site.add_host_ports(&mut all);
    all
}

/// Rules that do not depend on services. `gateway4` contains the addresses of gateway interfaces.
fn rules(view: &View, index: &ServiceIndex, here: LocalNode<'_>, gateway4: Ipv4Net) -> IngressSpec {
    let local = here.node;
    let network = view.ingress();
    let own = own(view, local).filter(|_| is_meshed(view));
    let mut rules = IngressSpec {
        mesh_if: MESH_IF.to_owned(),
        encrypted_if: Some(ENCRYPTED_MESH.to_owned()),
        gateway_if: GATEWAY_IF.to_owned(),
        mesh4: own,
        mesh6: own.map(mesh6),
        returning4: view.returning_address(),
        returning6: view.returning_address().map(mesh6),
        gateway4: Some(gateway4),
        gateway6: Some(SUBNET6),
        marks: needs_marks(view, index, here),
        networks: own_devices(index, here),
        shadowed: shadowed(view, index, here, gateway4),
        ..IngressSpec::default()
    };
    for node in others(view, local) {
        let Some(address) = node.ingress else {
            continue;
        };
        if let Some(number) = network.and_then(|network| network.node_number(address)) {
            let mac = MacAddr::from_ipv4(address).0;
            rules.entries.insert(mac, number);
        }
        // An outside client may have the node's ingress address, which that node would reject as its own.
        let on_mesh = Family::ALL.map(|family| on_mesh(address, family));
        for host in addresses(node).chain(on_mesh) {
            let mesh = match host {
                IpAddr::V4(_) => address.into(),
                IpAddr::V6(_) => mesh6(address).into(),
            };
            rules.peers.insert(PeerAddress { host, mesh });
        }
    }
    rules
}

/// Addresses of the node in the cluster's state.
fn addresses(node: &Node) -> impl Iterator<Item = IpAddr> + '_ {
    let told = node.addresses.iter().copied();
    [node.addr.ip(), node.data_path_addr]
        .into_iter()
        .chain(told)
}

fn own(view: &View, local: NodeId) -> Option<Ipv4Addr> {
    view.nodes.get(&local)?.ingress
}

fn others(view: &View, local: NodeId) -> impl Iterator<Item = &Node> {
    view.nodes
        .values()
        .map(AsRef::as_ref)
        .filter(move |node| node.id != local)
}

fn on_mesh(address: Ipv4Addr, family: Family) -> IpAddr {
    match family {
        Family::V4 => address.into(),
        Family::V6 => mesh6(address).into(),
    }
}

/// Returns where published ports use the fast path.
pub fn fast_path(view: &View) -> FastMode {
    view.ingress()
        .map_or(FastMode::Off, |row| crate::fast_path(view, row))
}

/// The nodes at the other ends of the ingress network's tunnels; `None` if this node has none.
pub(crate) fn mesh_members(view: &View, local: NodeId) -> Option<Vec<&Node>> {
    own(view, local).filter(|_| is_meshed(view))?;
    let members = others(view, local).filter(|node| node.ingress.is_some());
    Some(members.collect())
}

mod backends;
mod host_ports;
mod mesh;
mod retired;
mod site;
#[cfg(test)]
mod tests;
