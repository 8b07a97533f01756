use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Change, Endpoint, EndpointId, EndpointKind, NetworkId, NodeId, View};

type Rows = BTreeMap<EndpointId, Arc<Endpoint>>;

/// Endpoints by network and node, so that the cost of a request or change does not grow with the cluster.
/// Updated with the changes of a [`View`].
#[derive(Clone, Debug, Default)]
pub struct EndpointIndex {
    by_network: BTreeMap<NetworkId, BTreeMap<NodeId, Rows>>,
    location: BTreeMap<EndpointId, (NetworkId, NodeId)>,
}

impl EndpointIndex {
    /// Builds the index of a view.
    pub fn of(view: &View) -> Self {
        let mut index = Self::default();
        for endpoint in view.endpoints.values() {
            index.insert(endpoint);
        }
        index
    }

    /// Returns the endpoints of a network.
    pub fn endpoints(&self, network: NetworkId) -> impl Iterator<Item = &Endpoint> {
        let nodes = self.by_network.get(&network).into_iter();
        let rows = nodes.flat_map(BTreeMap::values).flat_map(Rows::values);
        rows.map(AsRef::as_ref)
    }

    /// Returns the nodes with endpoints on a network.
    pub fn nodes(&self, network: NetworkId) -> impl Iterator<Item = NodeId> {
        self.by_network
            .get(&network)
            .into_iter()
            .flat_map(BTreeMap::keys)
            .copied()
    }

    /// Returns the endpoints of a node.
    pub fn endpoints_on(&self, node: NodeId) -> impl Iterator<Item = &Arc<Endpoint>> {
        let networks = self.by_network.values();
        let rows = networks.filter_map(move |nodes| nodes.get(&node));
        rows.flat_map(Rows::values)
    }

    /// Returns the endpoint of a node's own host on a network.
    pub fn host(&self, network: NetworkId, node: NodeId) -> Option<&Endpoint> {
        let mut rows = self.by_network.get(&network)?.get(&node)?.values();
        let host = rows.find(|row| row.kind == EndpointKind::Host)?;
        Some(host)
    }

    /// Whether the index has an endpoint on the network and node of this row.
    pub fn has(&self, row: &Endpoint) -> bool {
        self.location.get(&row.id) == Some(&(row.network, row.node))
    }

    /// Updates the index for a change of its view. Returns the networks that a node has joined or left.
    pub fn apply(&mut self, change: &Change) -> impl Iterator<Item = NetworkId> + use<> {
        let networks = match change {
            Change::Endpoint(row) if self.has(row) => [None, self.insert(row)],
            Change::Endpoint(row) => [self.remove(row.id), self.insert(row)],
            Change::EndpointGone(id) => [self.remove(*id), None],
            _ => [None; 2],
        };
        networks.into_iter().flatten()
    }

    /// Returns the networks on which a node has endpoints.
    pub fn networks_of(&self, node: NodeId) -> impl Iterator<Item = NetworkId> {
        let networks = self.by_network.iter();
        networks.filter_map(move |(id, nodes)| nodes.contains_key(&node).then_some(*id))
    }

    /// Adds or replaces an endpoint. Returns its network if its node had none there.
    fn insert(&mut self, row: &Arc<Endpoint>) -> Option<NetworkId> {
        self.location.insert(row.id, (row.network, row.node));
        let nodes = self.by_network.entry(row.network).or_default();
        let endpoints = nodes.entry(row.node).or_default();
        let is_first = endpoints.is_empty();
        endpoints.insert(row.id, row.clone());
        is_first.then_some(row.network)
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
