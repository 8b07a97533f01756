use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weft_raft::model::{Change, Endpoint, EndpointId, NetworkId, Node, NodeId, View};

/// Endpoints by network, so that the cost of a change depends on the affected network and not on the size of
/// the cluster. Updated with the changes of a [`View`].
#[derive(Clone, Debug, Default)]
pub(crate) struct EndpointIndex {
    by_network: BTreeMap<NetworkId, BTreeMap<NodeId, BTreeSet<EndpointId>>>,
    location: BTreeMap<EndpointId, (NetworkId, NodeId)>,
}

/// Parts of this node's configuration that a change may affect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Dirty {
    /// Everything: cluster settings or tunnel parameters have changed.
    pub(crate) all: bool,
    /// Networks whose settings or nodes have changed.
    pub(crate) networks: BTreeSet<NetworkId>,
    /// Endpoints whose interfaces have changed, each with its row before the first change.
    pub(crate) endpoints: BTreeMap<EndpointId, Option<Arc<Endpoint>>>,
    /// Whether the set of nodes or their data-path addresses have changed.
    pub(crate) members: bool,
}

impl Dirty {
    /// Marks everything as affected.
    pub(crate) fn everything() -> Self {
        Self {
            all: true,
            members: true,
            ..Self::default()
        }
    }

    /// Whether nothing is affected.
    pub(crate) fn is_clean(&self) -> bool {
        !self.all && !self.members && self.networks.is_empty() && self.endpoints.is_empty()
    }

    /// Adds the effects of another change.
    pub(crate) fn merge(&mut self, other: Self) {
        self.all |= other.all;
        self.members |= other.members;
        self.networks.extend(other.networks);
        for (id, before) in other.endpoints {
            self.endpoints.entry(id).or_insert(before);
        }
    }
}

impl EndpointIndex {
    /// Builds the index of a view.
    pub(crate) fn of(view: &View) -> Self {
        let mut index = Self::default();
        for endpoint in view.endpoints.values() {
            index.insert(endpoint);
        }
        index
    }

    /// Returns the endpoints of a network.
    pub(crate) fn endpoints<'a>(
        &'a self,
        view: &'a View,
        network: NetworkId,
    ) -> impl Iterator<Item = &'a Endpoint> {
        self.by_network
            .get(&network)
            .into_iter()
            .flat_map(BTreeMap::values)
            .flatten()
            .filter_map(|id| view.endpoints.get(id))
            .map(AsRef::as_ref)
    }

    /// Returns the nodes with endpoints on a network.
    pub(crate) fn nodes(&self, network: NetworkId) -> impl Iterator<Item = NodeId> {
        self.by_network
            .get(&network)
            .into_iter()
            .flat_map(BTreeMap::keys)
            .copied()
    }

    /// Updates the index for changes to the view `before`, and returns what they affect.
    pub(crate) fn apply(&mut self, before: &View, changes: &[Change]) -> Dirty {
        let mut dirty = Dirty::default();
        for change in changes {
            match change {
                Change::Cluster(_) => dirty.all = true,
                Change::Node(node) => {
                    let old = before.nodes.get(&node.id).map(AsRef::as_ref);
                    self.node_changed(old, Some(node), &mut dirty);
                }
                Change::NodeGone(id) => {
                    let old = before.nodes.get(id).map(AsRef::as_ref);
                    self.node_changed(old, None, &mut dirty);
                }
                Change::Network(network) => {
                    dirty.networks.insert(network.id);
                }
                Change::NetworkGone(id) => {
                    dirty.networks.insert(*id);
                }
                Change::Endpoint(endpoint) => {
                    let old = before.endpoints.get(&endpoint.id);
                    let known =
                        self.location.get(&endpoint.id) == Some(&(endpoint.network, endpoint.node));
                    if known && old.is_some_and(|old| has_same_interface(old, endpoint)) {
                        continue;
                    }
                    dirty.endpoints.insert(endpoint.id, old.cloned());
                    if !known {
                        dirty.networks.extend(self.remove(endpoint.id));
                        dirty.networks.extend(self.insert(endpoint));
                    }
                }
                Change::EndpointGone(id) => {
                    if let Some(old) = before.endpoints.get(id) {
                        dirty.endpoints.insert(*id, Some(old.clone()));
                    }
                    dirty.networks.extend(self.remove(*id));
                }
                // Tunnels do not depend on services.
                Change::Service(_) | Change::ServiceGone(_) => {}
            }
        }
        dirty
    }

    /// Considers only the fields that tunnels use, not, for example, the status that heartbeats change.
    fn node_changed(&self, old: Option<&Node>, new: Option<&Node>, dirty: &mut Dirty) {
        let facts = |node: &'_ Node| (node.data_path_addr, node.underlay_mtu, node.paths.clone());
        if old.map(facts) == new.map(facts) {
            return;
        }
        dirty.members = true;
        if let Some(id) = old.or(new).map(|node| node.id) {
            dirty.networks.extend(self.networks_of(id));
        }
    }

    fn networks_of(&self, node: NodeId) -> impl Iterator<Item = NetworkId> {
        let networks = self.by_network.iter();
        networks.filter_map(move |(id, nodes)| nodes.contains_key(&node).then_some(*id))
    }

    /// Adds an endpoint. Returns its network if it is the first one of its node there.
    fn insert(&mut self, row: &Endpoint) -> Option<NetworkId> {
        self.location.insert(row.id, (row.network, row.node));
        let nodes = self.by_network.entry(row.network).or_default();
        let endpoints = nodes.entry(row.node).or_default();
        endpoints.insert(row.id);
        (endpoints.len() == 1).then_some(row.network)
    }

    /// Removes an endpoint. Returns its network if it was the last one of its node there.
    fn remove(&mut self, id: EndpointId) -> Option<NetworkId> {
        let (network, node) = self.location.remove(&id)?;
        let nodes = self.by_network.get_mut(&network)?;
        let endpoints = nodes.get_mut(&node)?;
        endpoints.remove(&id);
        if !endpoints.is_empty() {
            return None;
        }
        nodes.remove(&node);
        if nodes.is_empty() {
            self.by_network.remove(&network);
        }
        Some(network)
    }
}

/// Whether both rows lead to the same interface and tunnels. They may differ as members of a service.
fn has_same_interface(old: &Endpoint, new: &Endpoint) -> bool {
    let Endpoint {
        id: _,
        name: _,
        network,
        node,
        ipv4,
        ipv6,
        mac,
        ifname,
        aliases: _,
        labels: _,
        attachment,
        kind,
        service: _,
        weight: _,
        backend: _,
        revision: _,
    } = new;
    (old.network, old.node, old.ipv4, old.ipv6, old.mac) == (*network, *node, *ipv4, *ipv6, *mac)
        && (&old.ifname, &old.attachment, &old.kind) == (ifname, attachment, kind)
}
