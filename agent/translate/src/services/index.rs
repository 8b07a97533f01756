use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use weft_model::{
    Attachment, Availability, BackendState, Change, Endpoint, EndpointId, Network, NetworkId, Node,
    NodeId, NodeStatus, Scheduler, Service, ServiceId, View,
};
use weft_netns::NamespaceIdentity;

use super::failing::is_troubled;
use super::near::Distances;

/// A virtual IP address and its network.
pub type Vip = (NetworkId, IpAddr);
/// A container: its node and network namespace. After a reboot, another container may have the same identity.
pub type ContainerKey = (NodeId, NamespaceIdentity);

/// Nodes that this one cannot reach, each with whether that concerns encrypted or plain networks.
pub type Avoided = BTreeSet<(NodeId, bool)>;

/// Index of services, endpoints and containers by their relations. A change costs time only for the rows that it
/// affects. Updated with the changes of a [`View`].
#[derive(Clone, Debug, Default)]
pub struct ServiceIndex {
    rows: BTreeMap<EndpointId, Arc<Endpoint>>,
    members: BTreeMap<ServiceId, BTreeSet<EndpointId>>,
    members_on: BTreeSet<(NodeId, EndpointId)>,
    waiting: BTreeSet<(NodeId, EndpointId)>,
    on_network: BTreeSet<(NetworkId, NodeId, EndpointId)>,
    at_place: BTreeMap<(NodeId, NamespaceIdentity, EndpointId), Arc<Endpoint>>,
    vips: BTreeMap<Vip, ServiceId>,
    vips_of: BTreeMap<ServiceId, BTreeSet<Vip>>,
    by_load: BTreeSet<ServiceId>,
    avoided: Avoided,
    distances: Distances,
    /// Nodes with which this one has no keys.
    pub keyless: BTreeSet<NodeId>,
}

/// Parts of the services' configuration that a change may affect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServicesDirty {
    /// Everything.
    pub all: bool,
    /// Affected virtual IP addresses.
    pub vips: BTreeSet<Vip>,
    /// Virtual IP addresses that gained a backend. Their tables remain usable without it.
    pub grown: BTreeSet<Vip>,
    /// Containers whose endpoints have changed.
    pub places: BTreeSet<ContainerKey>,
    /// Containers of this node from which the backends' loads have changed.
    pub loads: BTreeSet<NamespaceIdentity>,
    /// Removed backends, each with a virtual IP address that led to it. If the endpoint is gone, also with its own.
    pub departed: BTreeSet<(Vip, IpAddr)>,
}

const FIRST_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
const LAST_ADDRESS: IpAddr = IpAddr::V6(Ipv6Addr::from_bits(u128::MAX));
const FIRST_PLACE: NamespaceIdentity = NamespaceIdentity {
    device: 0,
    inode: 0,
};
const LAST_PLACE: NamespaceIdentity = NamespaceIdentity {
    device: u64::MAX,
    inode: u64::MAX,
};

impl ServicesDirty {
    /// Marks everything as affected.
    pub fn everything() -> Self {
        Self {
            all: true,
            ..Self::default()
        }
    }

    /// Whether nothing is affected.
    pub fn is_clean(&self) -> bool {
        let has_vips = !self.vips.is_empty() || !self.grown.is_empty();
        !self.all && !has_vips && self.places.is_empty() && self.loads.is_empty()
    }

    /// Adds the effects of another change.
    pub fn merge(&mut self, other: Self) {
        self.all |= other.all;
        self.vips.extend(other.vips);
        self.grown.extend(other.grown);
        self.places.extend(other.places);
        self.loads.extend(other.loads);
        self.departed.extend(other.departed);
    }
}

impl ServiceIndex {
    /// Builds the index of a view.
    pub fn of(view: &View) -> Self {
        let mut index = Self::default();
        for service in view.services.values() {
            index.insert_service(service);
        }
        for endpoint in view.endpoints.values() {
            index.insert_endpoint(endpoint);
        }
        index
    }

    /// Updates the index for changes to the view `before`, and returns what they affect.
    pub fn apply(&mut self, before: &View, changes: &[Change]) -> ServicesDirty {
        let mut dirty = ServicesDirty::default();
        for change in changes {
            match change {
                Change::Node(node) => {
                    let old = before.nodes.get(&node.id).map(AsRef::as_ref);
                    if old.map(traffic_state) != Some(traffic_state(node)) {
                        self.dirty_members_on(node.id, &mut dirty);
                    }
                }
                Change::NodeGone(id) => self.dirty_members_on(*id, &mut dirty),
                Change::Endpoint(endpoint) => self.endpoint_changed(endpoint, &mut dirty),
                Change::EndpointGone(id) => {
                    if let Some(old) = self.remove_endpoint(*id) {
                        dirty.places.insert(container_of(&old));
                        if active_weight(&old).is_some() || is_troubled(&old) {
                            dirty.vips.extend(self.vips_of_member(&old));
                        }
                        self.depart(&old, &mut dirty);
                        let own = old.addresses().filter(|_| old.service.is_some());
                        dirty
                            .departed
                            .extend(own.map(|address| ((old.network, address), address)));
                    }
                }
                Change::Service(service) => {
                    self.remove_service(service.id, &mut dirty);
                    self.insert_service(service);
                    dirty.vips.extend(self.vips_of(service.id));
                }
                Change::ServiceGone(id) => self.remove_service(*id, &mut dirty),
                // Its tunnel may have changed, and with it the avoided backends.
                Change::Network(row) if !self.avoided.is_empty() => {
                    dirty.vips.extend(self.vips_on(row.id))
                }
                // The virtual IP addresses are in the rows of the services.
                Change::Cluster(_)
                | Change::Network(_)
                | Change::NetworkGone(_)
                | Change::Policy(_)
                | Change::PolicyGone(_)
                | Change::FloatingIp(_)
                | Change::FloatingIpGone(_) => {}
            }
        }
        dirty
    }

    /// Replaces the avoided nodes, and returns the affected services.
    pub fn avoid(&mut self, nodes: Avoided) -> ServicesDirty {
        let mut dirty = ServicesDirty::default();
        for (node, _) in self.avoided.symmetric_difference(&nodes) {
            self.dirty_members_on(*node, &mut dirty);
        }
        self.avoided = nodes;
        dirty
    }

    /// Whether a node has a backend of any service. Only then does it matter whether it is avoided or has keys.
    pub fn has_members_on(&self, node: NodeId) -> bool {
        self.members_on(node).next().is_some()
    }

    /// Replaces the distances, and returns the affected services.
    pub fn set_distances(&mut self, view: &View, distances: Distances) -> ServicesDirty {
        self.distances = distances;
        let near = view.services.values().filter(|row| row.prefers_near());
        ServicesDirty {
            vips: near.flat_map(|row| self.vips_of(row.id)).collect(),
            ..ServicesDirty::default()
        }
    }

    /// Returns the distances of the nodes.
    pub fn distances(&self) -> &Distances {
        &self.distances
    }

    /// Returns the avoided nodes.
    pub fn avoided(&self) -> &Avoided {
        &self.avoided
    }

    /// Whether a node is down, or this one cannot reach it through a network.
    pub(super) fn is_away(&self, view: &View, node: NodeId, network: Option<&Network>) -> bool {
        let is_cut = |it: &Network| {
            it.driver.has_tunnels() && self.avoided.contains(&(node, view.encrypts(it)))
        };
        view.is_down(node) || network.is_some_and(is_cut)
    }

    /// Whether a node is down, or published ports cannot reach it through a kind of tunnel.
    pub(super) fn is_off_mesh(&self, view: &View, node: NodeId, encrypted: bool) -> bool {
        view.is_down(node)
            || self.avoided.contains(&(node, encrypted))
            || encrypted && self.keyless.contains(&node)
    }

    /// Returns the service with a virtual IP address.
    pub(super) fn service_at(&self, vip: Vip) -> Option<ServiceId> {
        self.vips.get(&vip).copied()
    }

    /// Whether a service has this address.
    pub fn is_service(&self, vip: Vip) -> bool {
        self.vips.contains_key(&vip)
    }

    /// Returns all virtual IP addresses.
    pub fn vips(&self) -> impl Iterator<Item = Vip> {
        self.vips.keys().copied()
    }

    /// Returns the virtual IP addresses of a network.
    pub(super) fn vips_on(&self, network: NetworkId) -> impl Iterator<Item = Vip> {
        let range = self
            .vips
            .range((network, FIRST_ADDRESS)..=(network, LAST_ADDRESS));
        range.map(|(vip, _)| *vip)
    }

    /// Returns the virtual IP addresses of services with least-connection scheduling.
    pub fn vips_by_load(&self) -> impl Iterator<Item = Vip> {
        self.by_load
            .iter()
            .flat_map(|service| self.vips_of(*service))
    }

    /// Returns the endpoints of a service.
    pub fn members(&self, service: ServiceId) -> impl Iterator<Item = EndpointId> {
        self.members.get(&service).into_iter().flatten().copied()
    }

    /// Returns a node's endpoints that belong to a service.
    pub(super) fn members_on(&self, node: NodeId) -> impl Iterator<Item = &Endpoint> {
        let range = self
            .members_on
            .range((node, EndpointId::MIN)..=(node, EndpointId::MAX));
        range.filter_map(|(_, id)| self.rows.get(id).map(AsRef::as_ref))
    }

    /// Returns a node's service endpoints that are not ready but may become so.
    pub(super) fn waiting_on(&self, node: NodeId) -> impl Iterator<Item = EndpointId> {
        let range = self
            .waiting
            .range((node, EndpointId::MIN)..=(node, EndpointId::MAX));
        range.map(|(_, endpoint)| *endpoint)
    }

    /// Returns the containers of a node.
    pub fn places_on(&self, node: NodeId) -> BTreeSet<NamespaceIdentity> {
        let first = (node, FIRST_PLACE, EndpointId::MIN);
        let last = (node, LAST_PLACE, EndpointId::MAX);
        let range = self.at_place.range(first..=last);
        range.map(|((_, place, _), _)| *place).collect()
    }

    /// Returns the containers of a node that are on a network.
    pub fn places_on_network(
        &self,
        node: NodeId,
        network: NetworkId,
    ) -> BTreeSet<NamespaceIdentity> {
        let first = (network, node, EndpointId::MIN);
        let last = (network, node, EndpointId::MAX);
        let endpoints = self.on_network.range(first..=last);
        endpoints
            .filter_map(|(_, _, id)| Some(identity(&self.rows.get(id)?.attachment)))
            .collect()
    }

    /// Returns the endpoints of a container.
    pub fn endpoints_at(&self, (node, netns): ContainerKey) -> impl Iterator<Item = &Endpoint> {
        let first = (node, netns, EndpointId::MIN);
        let last = (node, netns, EndpointId::MAX);
        self.at_place.range(first..=last).map(|(_, row)| &**row)
    }

    /// Returns the endpoints of a node.
    pub fn endpoints_on(&self, node: NodeId) -> impl Iterator<Item = &Endpoint> {
        let first = (node, FIRST_PLACE, EndpointId::MIN);
        let last = (node, LAST_PLACE, EndpointId::MAX);
        self.at_place.range(first..=last).map(|(_, row)| &**row)
    }

    /// Returns the container of an endpoint.
    pub fn place_of(&self, endpoint: EndpointId) -> Option<ContainerKey> {
        self.rows.get(&endpoint).map(|row| container_of(row))
    }

    fn vips_of(&self, service: ServiceId) -> impl Iterator<Item = Vip> {
        self.vips_of.get(&service).into_iter().flatten().copied()
    }

    fn endpoint_changed(&mut self, new: &Arc<Endpoint>, dirty: &mut ServicesDirty) {
        let old = self.remove_endpoint(new.id);
        self.insert_endpoint(new);
        if let Some(old) = old.as_ref().filter(|old| !same_backend(old, new)) {
            self.depart(old, dirty);
        }
        let old = old.as_deref();
        if !old.is_some_and(|old| same_interface(old, new)) {
            let rows = old.into_iter().chain([new.as_ref()]);
            dirty.places.extend(rows.map(container_of));
        }
        let is_same = |old: &&Endpoint| same_backend(old, new) && old.node == new.node;
        if let Some(old) = old.filter(|old| !is_same(old) && active_weight(old).is_some()) {
            dirty.vips.extend(self.vips_of_member(old));
        }
        let before = old.filter(is_same).and_then(active_weight);
        let after = active_weight(new);
        let vips = self.vips_of_member(new);
        let is_troubled = old.into_iter().chain([new.as_ref()]).any(is_troubled);
        match (before.unwrap_or(0), after.unwrap_or(0)) {
            _ if before == after && !is_troubled => {}
            // Flows move from a troubled member only once all tables have its successor.
            (0, 1..) if !is_troubled && !self.has_troubled_peer(new) => dirty.grown.extend(vips),
            _ => dirty.vips.extend(vips),
        }
    }

    fn has_troubled_peer(&self, row: &Endpoint) -> bool {
        let mut peers = row
            .service
            .into_iter()
            .flat_map(|service| self.members(service));
        peers.any(|id| self.rows.get(&id).is_some_and(|peer| is_troubled(peer)))
    }

    fn depart(&self, row: &Endpoint, dirty: &mut ServicesDirty) {
        let vips = self.vips_of_member(row);
        let departed = vips.filter_map(|vip| Some((vip, address_behind(vip, row)?)));
        dirty.departed.extend(departed);
    }

    /// Returns the virtual IP addresses that lead to an endpoint, whether or not it is ready.
    pub(super) fn vips_of_member(&self, row: &Endpoint) -> impl Iterator<Item = Vip> {
        let network = row.network;
        let services = row.service.into_iter();
        services
            .flat_map(|service| self.vips_of(service))
            .filter(move |(on, _)| *on == network)
    }

    fn dirty_members_on(&self, node: NodeId, dirty: &mut ServicesDirty) {
        for row in self.members_on(node) {
            dirty.vips.extend(self.vips_of_member(row));
        }
    }

    fn insert_service(&mut self, service: &Service) {
        if service.settings.scheduler == Scheduler::LeastConnections {
            self.by_load.insert(service.id);
        }
        let networks = service.networks.iter();
        for vip in networks.flat_map(|on| on.vips().map(|vip| (on.network, vip))) {
            self.vips.insert(vip, service.id);
            self.vips_of.entry(service.id).or_default().insert(vip);
        }
    }

    fn remove_service(&mut self, id: ServiceId, dirty: &mut ServicesDirty) {
        self.by_load.remove(&id);
        for vip in self.vips_of.remove(&id).into_iter().flatten() {
            if self.vips.get(&vip) == Some(&id) {
                self.vips.remove(&vip);
            }
            dirty.vips.insert(vip);
        }
    }

    fn insert_endpoint(&mut self, row: &Arc<Endpoint>) {
        let (id, (node, netns)) = (row.id, container_of(row));
        self.on_network.insert((row.network, node, id));
        self.at_place.insert((node, netns, id), row.clone());
        if let Some(service) = row.service {
            self.members.entry(service).or_default().insert(id);
            self.members_on.insert((node, id));
            if matches!(
                row.backend,
                BackendState::Starting | BackendState::Unhealthy
            ) {
                self.waiting.insert((node, id));
            }
        }
        self.rows.insert(id, row.clone());
    }

    fn remove_endpoint(&mut self, id: EndpointId) -> Option<Arc<Endpoint>> {
        let row = self.rows.remove(&id)?;
        let (node, netns) = container_of(&row);
        self.on_network.remove(&(row.network, node, id));
        self.at_place.remove(&(node, netns, id));
        self.members_on.remove(&(node, id));
        self.waiting.remove(&(node, id));
        if let Some(service) = row.service
            && let Some(members) = self.members.get_mut(&service)
        {
            members.remove(&id);
            if members.is_empty() {
                self.members.remove(&service);
            }
        }
        Some(row)
    }
}

/// Returns the container of an endpoint.
pub fn container_of(row: &Endpoint) -> ContainerKey {
    (row.node, identity(&row.attachment))
}

/// Returns the namespace of an attachment.
pub(super) fn identity(attachment: &Attachment) -> NamespaceIdentity {
    NamespaceIdentity {
        device: attachment.device,
        inode: attachment.inode,
    }
}

/// Returns the endpoint's address in the family of a virtual IP address.
pub(super) fn address_behind((_, vip): Vip, row: &Endpoint) -> Option<IpAddr> {
    let mut addresses = row.addresses();
    addresses.find(|address| address.is_ipv4() == vip.is_ipv4())
}

/// Whether both rows describe the same interface of the same container.
fn same_interface(old: &Endpoint, new: &Endpoint) -> bool {
    (old.network, old.node, &old.attachment) == (new.network, new.node, &new.attachment)
        && old.addresses().eq(new.addresses())
}

/// Whether both rows describe the same backend of the same service.
fn same_backend(old: &Endpoint, new: &Endpoint) -> bool {
    (old.service, old.network) == (new.service, new.network) && old.addresses().eq(new.addresses())
}

/// Returns the endpoint's weight for new flows if its node is active; `None` if it is unavailable.
pub(super) fn active_weight(row: &Endpoint) -> Option<u16> {
    match row.backend {
        BackendState::Starting => None,
        BackendState::Ready => Some(row.weight),
        BackendState::Unhealthy | BackendState::Draining => Some(0),
    }
}

/// Returns the fields that decide whether a node's endpoints receive traffic.
fn traffic_state(node: &Node) -> (NodeStatus, Availability) {
    (node.status, node.availability)
}
