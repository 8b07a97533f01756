use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{
    CaDigest, Cluster, EncryptionStage, Endpoint, EndpointId, FloatingIp, Network, NetworkId, Node,
    NodeId, NodeStatus, Policy, PolicyId, PublishedPort, Revision, Role, Service, ServiceId,
    ServiceNetwork,
};
use crate::codec::since::{Requires, Since};

/// State of the cluster that every node may read, at one revision. Contains no secrets.
///
/// Rows are shared: cloning a view copies its maps, not its rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    /// The log index that the rows reflect; 0 before the first command.
    pub revision: Revision,
    /// `None` before `weft init` or `weft join`.
    pub cluster: Option<Cluster>,
    /// All nodes.
    pub nodes: BTreeMap<NodeId, Arc<Node>>,
    /// All networks, the ingress network included.
    pub networks: BTreeMap<NetworkId, Arc<Network>>,
    /// All endpoints.
    pub endpoints: BTreeMap<EndpointId, Arc<Endpoint>>,
    /// All services.
    pub services: BTreeMap<ServiceId, Arc<Service>>,
    /// All stored policies.
    #[serde(with = "Since::<13>")]
    pub policies: BTreeMap<PolicyId, Arc<Policy>>,
    /// All floating IPs.
    #[serde(with = "Since::<13>")]
    pub floating_ips: BTreeMap<IpAddr, Arc<FloatingIp>>,
}

/// One row of a [`View`] that a command changed. Applying a change twice is harmless.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Cluster settings.
    Cluster(Cluster),
    /// A node was added or changed.
    Node(Arc<Node>),
    /// A node was removed.
    NodeGone(NodeId),
    /// A network was added or changed.
    Network(Arc<Network>),
    /// A network was removed.
    NetworkGone(NetworkId),
    /// An endpoint was added or changed.
    Endpoint(Arc<Endpoint>),
    /// An endpoint was removed.
    EndpointGone(EndpointId),
    /// A service was added or changed.
    Service(Arc<Service>),
    /// A service was removed.
    ServiceGone(ServiceId),
    /// A policy was added or changed.
    Policy(#[serde(with = "Requires::<13>")] Arc<Policy>),
    /// A policy was removed.
    PolicyGone(#[serde(with = "Requires::<13>")] PolicyId),
    /// A floating IP was added or changed.
    FloatingIp(#[serde(with = "Requires::<13>")] Arc<FloatingIp>),
    /// A floating IP was removed.
    FloatingIpGone(#[serde(with = "Requires::<13>")] IpAddr),
}

impl View {
    /// Whether an endpoint is a backend that gets new connections, on a node that is up.
    pub fn is_serving(&self, row: &Endpoint) -> bool {
        // A task serves until the planner replaces it.
        let is_active = self.nodes.get(&row.node).is_some_and(|node| {
            node.availability != super::Availability::Drain || row.is_of_task()
        });
        row.service.is_some()
            && row.backend == super::BackendState::Ready
            && row.weight > 0
            && is_active
            && !self.is_down(row.node)
    }

    /// Applies the changes that lead to `revision`. Older revisions are ignored, so changes may be sent
    /// twice.
    pub fn apply(&mut self, revision: Revision, changes: &[Change]) {
        if revision <= self.revision {
            return;
        }
        self.revision = revision;
        for change in changes {
            self.apply_one(change);
        }
    }

    /// Addresses of the nodes, and floating IPs, on a network that is a shared physical segment.
    pub fn hosts_on<'a>(&'a self, network: &'a Network) -> impl Iterator<Item = IpAddr> + 'a {
        let is_shared = network.driver.is_shared();
        let nodes = self.nodes.values().filter(move |_| is_shared);
        let floating = self.floating_ips.keys().filter(move |_| is_shared);
        let addresses = nodes
            .flat_map(|node| &node.addresses)
            .chain(floating)
            .copied();
        addresses.filter(|address| network.subnet_of(*address).is_some())
    }

    /// Addresses in use on a network: of endpoints and services, and also of nodes on the ingress network and
    /// on shared segments. Iterates over every row.
    pub fn held_addresses(&self, network: NetworkId) -> impl Iterator<Item = IpAddr> + '_ {
        let row = self.networks.get(&network).into_iter();
        let hosts = row.flat_map(|network| self.hosts_on(network));
        let ingress = (self.networks.get(&network)).is_some_and(|network| network.ingress);
        let endpoints = (self.endpoints.values())
            .filter(move |endpoint| endpoint.network == network)
            .flat_map(|endpoint| endpoint.addresses());
        let vips = (self.services.values())
            .flat_map(|service| &service.networks)
            .filter(move |on| on.network == network)
            .flat_map(ServiceNetwork::vips);
        let nodes = (self.nodes.values())
            .filter(move |_| ingress)
            .filter_map(|node| node.ingress.map(IpAddr::V4));
        endpoints.chain(vips).chain(nodes).chain(hosts)
    }

    /// Whether a port's address is a floating IP. No program of a host competes for such a port.
    pub fn is_floating(&self, address: Option<IpAddr>) -> bool {
        address.is_some_and(|it| self.floating_ips.contains_key(&it))
    }

    /// Returns the ingress network, if there is one.
    pub fn ingress(&self) -> Option<&Network> {
        self.networks
            .values()
            .find(|row| row.ingress)
            .map(AsRef::as_ref)
    }

    /// Returns the source address of a host's connections that return to it through another node. It is the gateway of the
    /// ingress network, which no node has, so that policies can distinguish that host from the other node.
    pub fn returning_address(&self) -> Option<std::net::Ipv4Addr> {
        self.ingress()?
            .subnets
            .iter()
            .find_map(|subnet| match subnet.gateway {
                IpAddr::V4(address) => Some(address),
                IpAddr::V6(_) => None,
            })
    }

    /// Whether a network exists and has the option `encrypted`.
    pub fn is_encrypted(&self, network: NetworkId) -> bool {
        self.networks
            .get(&network)
            .is_some_and(|row| row.settings.encrypted)
    }

    /// Returns the earliest stage of any port that needs encryption.
    pub fn port_encryption(&self) -> Option<EncryptionStage> {
        let services = self.services.values();
        services
            .flat_map(|row| row.encrypted_ports.values())
            .min()
            .copied()
    }

    /// Whether any network or published port needs ESP.
    pub fn uses_encryption(&self) -> bool {
        self.networks.values().any(|row| row.settings.encrypted)
            || self.port_encryption().is_some()
            || self.encryption().stage.is_some()
    }

    /// Returns the ID of the ingress network's second sandbox, which carries encrypted ports.
    pub fn encrypted_ingress(&self) -> Option<NetworkId> {
        Some(NetworkId::new(
            self.ingress()?.id.0.bytes().map(|byte| !byte),
        ))
    }

    /// Returns the IDs of all sandboxes that a node may have.
    pub fn sandboxes(&self) -> impl Iterator<Item = NetworkId> {
        self.networks
            .keys()
            .copied()
            .chain(self.encrypted_ingress())
    }

    /// Returns the sandbox that carries a published port between nodes.
    pub fn port_sandbox(&self, service: &Service, port: &PublishedPort) -> Option<NetworkId> {
        let ingress = self.ingress()?;
        if self.encrypts_port(service, port) && !ingress.settings.encrypted {
            return self.encrypted_ingress();
        }
        Some(ingress.id)
    }

    /// Returns the network to which a sandbox belongs.
    pub fn sandbox_network(&self, sandbox: NetworkId) -> Option<&Network> {
        match self.networks.get(&sandbox) {
            None if self.encrypted_ingress() == Some(sandbox) => self.ingress(),
            row => row.map(AsRef::as_ref),
        }
    }

    /// Whether a sandbox has only encrypted tunnels, whatever the cluster's setting.
    pub fn is_always_encrypted(&self, sandbox: NetworkId) -> bool {
        let network = self.sandbox_network(sandbox);
        network.is_some_and(|row| row.settings.encrypted || row.id != sandbox)
    }

    /// Whether a sandbox sends through encrypted tunnels.
    pub fn is_sandbox_encrypted(&self, sandbox: NetworkId) -> bool {
        self.is_always_encrypted(sandbox)
            || self.has_second_tunnel(sandbox) && self.encryption().sends()
    }

    /// Whether the cluster's encryption gives the sandbox of a plain network an encrypted tunnel. The ingress network
    /// gets a second sandbox instead.
    pub fn has_second_tunnel(&self, sandbox: NetworkId) -> bool {
        let is_plain = |row: &Arc<Network>| {
            row.driver.has_tunnels() && !row.settings.encrypted && !row.ingress
        };
        self.encryption().stage.is_some() && self.networks.get(&sandbox).is_some_and(is_plain)
    }

    /// Returns whether a node is marked down. An unknown node is not.
    pub fn is_down(&self, node: NodeId) -> bool {
        let row = self.nodes.get(&node);
        row.is_some_and(|row| row.status == NodeStatus::Down)
    }

    /// Hint for a worker whose request only managers may make.
    pub fn ask_a_manager(&self) -> String {
        let is_up =
            |node: &&Arc<Node>| node.role == Role::Manager && node.status == NodeStatus::Ready;
        let names = self.nodes.values().filter(is_up).map(|node| &node.name);
        match names.min() {
            Some(name) => format!("run this on a manager, such as {name}"),
            None => "run this on a manager".to_owned(),
        }
    }

    /// Nodes that have not reported a certificate of the cluster's current CA. The former CA stays trusted
    /// until there are none.
    pub fn awaited(&self) -> impl Iterator<Item = &Arc<Node>> {
        let ca = self
            .cluster
            .as_ref()
            .map(|cluster| CaDigest::of(&cluster.ca_cert));
        let moved = move |node: &Node| ca.is_some_and(|ca| node.is_certified_by(ca));
        self.nodes.values().filter(move |node| !moved(node))
    }

    pub(crate) fn apply_one(&mut self, change: &Change) {
        match change {
            Change::Cluster(cluster) => self.cluster = Some(cluster.clone()),
            Change::Node(node) => {
                self.nodes.insert(node.id, node.clone());
            }
            Change::NodeGone(id) => {
                self.nodes.remove(id);
            }
            Change::Network(network) => {
                self.networks.insert(network.id, network.clone());
            }
            Change::NetworkGone(id) => {
                self.networks.remove(id);
            }
            Change::Endpoint(endpoint) => {
                self.endpoints.insert(endpoint.id, endpoint.clone());
            }
            Change::EndpointGone(id) => {
                self.endpoints.remove(id);
            }
            Change::Service(service) => {
                self.services.insert(service.id, service.clone());
            }
            Change::ServiceGone(id) => {
                self.services.remove(id);
            }
            Change::Policy(policy) => {
                self.policies.insert(policy.id, policy.clone());
            }
            Change::PolicyGone(id) => {
                self.policies.remove(id);
            }
            Change::FloatingIp(row) => {
                self.floating_ips.insert(row.address, row.clone());
            }
            Change::FloatingIpGone(address) => {
                self.floating_ips.remove(address);
            }
        }
    }
}

/// Update for a subscriber. Revisions strictly increase, except that a snapshot of another cluster or
/// history may have any.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchItem {
    /// The complete view; replaces the subscriber's copy.
    Snapshot(Arc<View>),
    /// Changes between the previous item's revision and this one.
    Changes {
        /// Revision after the changes.
        revision: Revision,
        /// Changed rows; empty if the log entries changed none.
        changes: Arc<[Change]>,
    },
}

impl WatchItem {
    /// The subscriber's revision after this item.
    pub fn revision(&self) -> Revision {
        match self {
            Self::Snapshot(view) => view.revision,
            Self::Changes { revision, .. } => *revision,
        }
    }
}

/// Whether any node has reported the address, or it is a floating IP. Every node has the loopback addresses.
pub fn is_of_a_node(view: &View, ip: IpAddr) -> bool {
    ip.is_loopback()
        || view.floating_ips.contains_key(&ip)
        || view.nodes.values().any(|node| has_address(node, ip))
}

/// Whether a node has reported the address, which may be a floating IP.
pub fn has_address(node: &Node, ip: IpAddr) -> bool {
    node.addr.ip() == ip
        || node.data_path_addr == ip
        || node.addresses.contains(&ip)
        || node.links.floating.contains(&ip)
}
