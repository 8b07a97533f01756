use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::{IpNet, Ipv4Net};

use super::name_map::NameMap;
use super::pool::AddressPool;
use super::ports::PortTable;
use super::prefix::PrefixIndex;
use super::{cost, subnet};
use crate::rows::{
    Attachment, Change, Endpoint, EndpointId, MacAddr, Network, NetworkId, Node, NodeId, PolicyId,
    Protocol, Role, Service, ServiceId, View, Vni,
};

/// Indexes of the state's rows by their contents. Derived from the rows (and, for released addresses,
/// from their history) and updated with every change, so the indexes cannot disagree with the rows.
#[derive(Clone, Debug, Default)]
pub(super) struct StateIndex {
    pub(super) node_names: NameMap<NodeId>,
    pub(super) raft_ids: BTreeMap<u64, NodeId>,
    pub(super) managers: usize,
    pub(super) routes: PrefixIndex<NodeId>,
    /// Prefixes of nodes' name servers and routers.
    pub(super) neighbours: PrefixIndex<NodeId>,
    /// Nodes' other surroundings.
    pub(super) surroundings: PrefixIndex<NodeId>,
    pub(super) network_names: NameMap<NetworkId>,
    pub(super) vnis: BTreeMap<Vni, NetworkId>,
    pub(super) subnets: PrefixIndex<NetworkId>,
    pub(super) members: BTreeMap<NetworkId, NetworkIndex>,
    /// The ingress network, if there is one.
    pub(super) ingress: Option<NetworkId>,
    pub(super) service_names: NameMap<ServiceId>,
    pub(super) published: PortTable,
    /// See [`Service::mesh_port`]. Services of earlier releases may share one.
    pub(super) mesh_ports: BTreeSet<(Protocol, u16, ServiceId)>,
    pub(super) with_host_ports: BTreeSet<EndpointId>,
    backends: BTreeSet<(ServiceId, EndpointId)>,
    namespaces: BTreeSet<(NodeId, NamespaceKey, EndpointId)>,
    pub(super) floors: Floors,
    /// Approximate memory use of all rows in bytes.
    pub(super) bytes: usize,
}

/// Owner of a network address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AddressOwner {
    Endpoint(EndpointId),
    Service(ServiceId),
    Node(NodeId),
}

/// Names, addresses and services of one network.
#[derive(Clone, Debug, Default)]
pub(super) struct NetworkIndex {
    pub(super) names: NameMap<EndpointId>,
    /// In lower case.
    aliases: BTreeSet<(String, EndpointId)>,
    pub(super) addresses: BTreeMap<IpAddr, AddressOwner>,
    /// Number of IPv4 addresses among them.
    pub(super) used4: u64,
    /// Endpoints by MAC address, without addresses that are derived from an IPv4 address.
    pub(super) macs: BTreeMap<MacAddr, EndpointId>,
    pub(super) pool: AddressPool,
    pub(super) services: BTreeSet<ServiceId>,
}

impl NetworkIndex {
    /// Returns the endpoints with an alias.
    pub(super) fn aliased(&self, alias: &str) -> impl Iterator<Item = &EndpointId> {
        let first = (alias.to_ascii_lowercase(), EndpointId::MIN);
        let last = (alias.to_ascii_lowercase(), EndpointId::MAX);
        self.aliases.range(first..=last).map(|(_, id)| id)
    }
}

/// Device and inode of a namespace file; the boot ID is compared on the row.
type NamespaceKey = (u64, u64);

/// Start positions for searches of free values. Only an optimisation: nothing before them is free.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Floors {
    pub(super) vni: u32,
    pub(super) subnet: SubnetCandidate,
    /// Like `subnet`, but within the surroundings of nodes.
    pub(super) nearby: SubnetCandidate,
    /// Number of a /64 in the cluster's IPv6 prefix.
    pub(super) subnet6: u32,
}

/// Position in the address pools: the pool, and the first address of a subnet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SubnetCandidate {
    pub(super) pool: usize,
    pub(super) first: u32,
}

impl StateIndex {
    /// Builds the index from the rows of a snapshot and its address pools.
    pub(super) fn rebuild(view: &View, mut pools: BTreeMap<NetworkId, AddressPool>) -> Self {
        let mut index = Self::default();
        for network in view.networks.values() {
            index.link_network(network);
            if let Some(pool) = pools.remove(&network.id) {
                index.members.entry(network.id).or_default().pool = pool;
            }
        }
        for node in view.nodes.values() {
            index.link_node(node);
        }
        for endpoint in view.endpoints.values() {
            index.link_endpoint(endpoint);
        }
        for service in view.services.values() {
            index.link_service(service);
        }
        index.bytes += view
            .policies
            .values()
            .map(|row| cost::of_policy(row))
            .sum::<usize>();
        index
    }

    /// Applies a change that `view` does not contain yet.
    pub(super) fn absorb(&mut self, view: &View, change: &Change) {
        match change {
            Change::Cluster(_) | Change::FloatingIp(_) | Change::FloatingIpGone(_) => {}
            Change::Node(node) => {
                self.unlink_node(view, view.nodes.get(&node.id), Some(node));
                self.link_node(node);
            }
            Change::NodeGone(id) => self.unlink_node(view, view.nodes.get(id), None),
            Change::Network(network) => {
                if let Some(old) = view.networks.get(&network.id) {
                    self.unlink_network(view, old);
                }
                self.link_network(network);
            }
            Change::NetworkGone(id) => {
                if let Some(old) = view.networks.get(id) {
                    self.unlink_network(view, old);
                    self.members.remove(id);
                }
            }
            Change::Endpoint(endpoint) => {
                let old = view.endpoints.get(&endpoint.id);
                self.unlink_endpoint(old, Some(endpoint));
                self.link_endpoint(endpoint);
            }
            Change::EndpointGone(id) => self.unlink_endpoint(view.endpoints.get(id), None),
            Change::Service(service) => {
                let old = view.services.get(&service.id);
                self.unlink_service(old, Some(service));
                self.link_service(service);
            }
            Change::ServiceGone(id) => self.unlink_service(view.services.get(id), None),
            Change::Policy(policy) => {
                self.unlink_policy(view, policy.id);
                self.bytes += cost::of_policy(policy);
            }
            Change::PolicyGone(id) => self.unlink_policy(view, *id),
        }
    }

    /// Returns a node's endpoints, ordered by namespace.
    pub(super) fn on_node(&self, node: NodeId) -> impl Iterator<Item = EndpointId> + '_ {
        self.namespaces
            .range((node, (0, 0), EndpointId::MIN)..=(node, (u64::MAX, u64::MAX), EndpointId::MAX))
            .map(|(_, _, endpoint)| *endpoint)
    }

    /// Returns the endpoints of a service.
    pub(super) fn backends(&self, service: ServiceId) -> impl Iterator<Item = EndpointId> + '_ {
        self.backends
            .range((service, EndpointId::MIN)..=(service, EndpointId::MAX))
            .map(|(_, endpoint)| *endpoint)
    }

    /// Returns the endpoints of one namespace.
    pub(super) fn in_namespace<'a>(
        &'a self,
        view: &'a View,
        node: NodeId,
        attachment: &'a Attachment,
    ) -> impl Iterator<Item = &'a Arc<Endpoint>> {
        let namespace = (attachment.device, attachment.inode);
        self.namespaces
            .range((node, namespace, EndpointId::MIN)..=(node, namespace, EndpointId::MAX))
            .filter_map(|(_, _, endpoint)| view.endpoints.get(endpoint))
            .filter(|endpoint| endpoint.attachment.boot_id == attachment.boot_id)
    }

    fn link_node(&mut self, node: &Node) {
        self.bytes += cost::of_node(node);
        self.node_names.insert(&node.name, node.id);
        if node.role == Role::Manager {
            self.managers += 1;
            self.raft_ids.insert(node.raft_id, node.id);
        }
        for route in routes_that_count(&node.host_routes) {
            self.routes.insert(route, node.id);
        }
        for near in &node.surroundings {
            self.near(*near).insert(IpNet::V4(*near), node.id);
        }
        if let (Some(network), Some(address)) = (self.ingress, node.ingress) {
            self.take(network, address.into(), AddressOwner::Node(node.id));
        }
    }

    /// Removes a node from the index. Frees its ingress address unless `next` keeps it.
    fn unlink_node(&mut self, view: &View, node: Option<&Arc<Node>>, next: Option<&Node>) {
        let Some(node) = node else { return };
        self.bytes = self.bytes.saturating_sub(cost::of_node(node));
        self.node_names.remove(&node.name);
        if node.role == Role::Manager {
            self.managers = self.managers.saturating_sub(1);
            self.raft_ids.remove(&node.raft_id);
        }
        for route in routes_that_count(&node.host_routes) {
            self.routes.remove(route, node.id);
            self.lower_subnet_floor(view, route);
        }
        for near in &node.surroundings {
            self.near(*near).remove(IpNet::V4(*near), node.id);
            self.lower_subnet_floor(view, IpNet::V4(*near));
        }
        if let (Some(network), Some(address)) = (self.ingress, node.ingress)
            && next.and_then(|next| next.ingress) != Some(address)
        {
            self.free(network, address.into());
        }
    }

    fn link_network(&mut self, network: &Network) {
        self.bytes += cost::of_network(network);
        self.network_names.insert(&network.name, network.id);
        if let Some(vni) = network.vni {
            self.vnis.insert(vni, network.id);
        }
        if network.ingress {
            self.ingress = Some(network.id);
        }
        for subnet in &network.subnets {
            self.subnets.insert(subnet.cidr, network.id);
        }
        let members = self.members.entry(network.id).or_default();
        members.pool.cover(network);
    }

    fn unlink_network(&mut self, view: &View, network: &Network) {
        self.bytes = self.bytes.saturating_sub(cost::of_network(network));
        self.network_names.remove(&network.name);
        if let Some(vni) = network.vni {
            self.vnis.remove(&vni);
            self.floors.vni = self.floors.vni.min(vni.get());
        }
        if network.ingress {
            self.ingress = None;
        }
        for subnet in &network.subnets {
            self.subnets.remove(subnet.cidr, network.id);
            self.lower_subnet_floor(view, subnet.cidr);
        }
    }

    fn link_endpoint(&mut self, endpoint: &Endpoint) {
        self.bytes += cost::of_endpoint(endpoint);
        let attachment = &endpoint.attachment;
        let namespace = (attachment.device, attachment.inode);
        self.namespaces
            .insert((endpoint.node, namespace, endpoint.id));
        if let Some(members) = self.members.get_mut(&endpoint.network) {
            members.names.insert(&endpoint.name, endpoint.id);
            let aliases = endpoint.aliases.iter();
            let aliases = aliases.map(|alias| (alias.to_ascii_lowercase(), endpoint.id));
            members.aliases.extend(aliases);
            if Some(endpoint.mac) != endpoint.ipv4.map(MacAddr::from_ipv4) {
                members.macs.insert(endpoint.mac, endpoint.id);
            }
        }
        if let Some(service) = endpoint.service {
            self.backends.insert((service, endpoint.id));
        }
        if endpoint.has_host_ports() {
            self.with_host_ports.insert(endpoint.id);
        }
        let holder = AddressOwner::Endpoint(endpoint.id);
        for address in endpoint.addresses() {
            self.take(endpoint.network, address, holder);
        }
    }

    /// Removes an endpoint from the index. Frees its addresses except those that `next` keeps.
    fn unlink_endpoint(&mut self, endpoint: Option<&Arc<Endpoint>>, next: Option<&Endpoint>) {
        let Some(endpoint) = endpoint else { return };
        self.bytes = self.bytes.saturating_sub(cost::of_endpoint(endpoint));
        let attachment = &endpoint.attachment;
        let namespace = (attachment.device, attachment.inode);
        self.namespaces
            .remove(&(endpoint.node, namespace, endpoint.id));
        if let Some(members) = self.members.get_mut(&endpoint.network) {
            members.names.remove(&endpoint.name);
            for alias in &endpoint.aliases {
                members
                    .aliases
                    .remove(&(alias.to_ascii_lowercase(), endpoint.id));
            }
            members.macs.remove(&endpoint.mac);
        }
        if let Some(service) = endpoint.service {
            self.backends.remove(&(service, endpoint.id));
        }
        self.with_host_ports.remove(&endpoint.id);
        let kept = |address| next.is_some_and(|next| next.addresses().any(|a| a == address));
        for address in endpoint.addresses().filter(|address| !kept(*address)) {
            self.free(endpoint.network, address);
        }
    }

    fn link_service(&mut self, service: &Service) {
        self.bytes += cost::of_service(service);
        self.service_names.insert(&service.name, service.id);
        for port in service.claimed_ports() {
            self.published.insert(port, service.id);
            self.mesh_ports
                .insert((port.protocol, service.mesh_port(port), service.id));
        }
        for on in &service.networks {
            if let Some(members) = self.members.get_mut(&on.network) {
                members.services.insert(service.id);
            }
            for vip in on.vips() {
                self.take(on.network, vip, AddressOwner::Service(service.id));
            }
        }
    }

    /// Removes a service from the index. Frees its addresses except those that `next` keeps.
    fn unlink_service(&mut self, service: Option<&Arc<Service>>, next: Option<&Service>) {
        let Some(service) = service else { return };
        self.bytes = self.bytes.saturating_sub(cost::of_service(service));
        self.service_names.remove(&service.name);
        for port in service.claimed_ports() {
            self.published.remove(port);
            self.mesh_ports
                .remove(&(port.protocol, service.mesh_port(port), service.id));
        }
        for on in &service.networks {
            if let Some(members) = self.members.get_mut(&on.network) {
                members.services.remove(&service.id);
            }
            // A service's addresses on a network are assigned and released together.
            if next.is_none_or(|next| !next.networks.contains(on)) {
                on.vips().for_each(|vip| self.free(on.network, vip));
            }
        }
    }

    fn unlink_policy(&mut self, view: &View, id: PolicyId) {
        let bytes = view.policies.get(&id).map_or(0, |row| cost::of_policy(row));
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    fn take(&mut self, network: NetworkId, address: IpAddr, holder: AddressOwner) {
        if let Some(members) = self.members.get_mut(&network) {
            let is_new = members.addresses.insert(address, holder).is_none();
            members.used4 += u64::from(is_new && address.is_ipv4());
            members.pool.take(address);
        }
    }

    fn free(&mut self, network: NetworkId, address: IpAddr) {
        if let Some(members) = self.members.get_mut(&network)
            && members.addresses.remove(&address).is_some()
        {
            members.used4 -= u64::from(address.is_ipv4());
            members.pool.free(address);
        }
    }

    fn near(&mut self, prefix: Ipv4Net) -> &mut PrefixIndex<NodeId> {
        match prefix.prefix_len() == prefix.max_prefix_len() {
            true => &mut self.neighbours,
            false => &mut self.surroundings,
        }
    }

    fn lower_subnet_floor(&mut self, view: &View, released: IpNet) {
        let Some(cluster) = &view.cluster else { return };
        let IpNet::V4(released) = released else {
            if let Some(number) = subnet::ula_number(cluster, released) {
                self.floors.subnet6 = self.floors.subnet6.min(number);
            }
            return;
        };
        for (number, pool) in cluster.pools.iter().enumerate() {
            if pool.contains(&released) || released.contains(pool) {
                let first = Ipv4Net::new(released.network(), cluster.pool_mask_length)
                    .map_or(0, |candidate| candidate.network().into());
                let candidate = SubnetCandidate {
                    pool: number,
                    first,
                };
                self.floors.subnet = self.floors.subnet.min(candidate);
                self.floors.nearby = self.floors.nearby.min(candidate);
                return;
            }
        }
    }
}

/// Returns the routes that a subnet must not overlap: all except default routes.
pub(super) fn routes_that_count(routes: &[IpNet]) -> impl Iterator<Item = IpNet> + '_ {
    let routes = routes.iter().filter(|route| route.prefix_len() > 0);
    routes.map(IpNet::trunc)
}
