use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use weft_model::{Change, Endpoint, NetworkId, NodeId, Service, ServiceId, View};

use super::ring::{FormerRow, RevisionChanges};

/// Filter for the endpoints that are relevant to a node: those on its networks, and those behind published
/// ports, which every node balances. All other rows are sent to every node.
///
/// Sender and receiver each keep a copy, which the transmitted changes keep in step. A network or service
/// stays relevant until it is deleted, or until the node starts again with a new snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EndpointFilter {
    networks: BTreeSet<NetworkId>,
    services: BTreeSet<ServiceId>,
}

impl EndpointFilter {
    /// Returns the filter for `node`. `view` must have at least the endpoints relevant to it.
    pub(crate) fn of(view: &View, node: NodeId) -> Self {
        let own = view.endpoints.values().filter(|row| row.node == node);
        let published = view.services.values().filter(|row| is_published(row));
        Self {
            networks: own.map(|row| row.network).collect(),
            services: published.map(|row| row.id).collect(),
        }
    }

    /// Whether an endpoint is included.
    pub(crate) fn has(&self, row: &Endpoint) -> bool {
        self.has_place(row.network, row.service)
    }

    /// Whether all endpoints of a service are included.
    pub(crate) fn has_all_of(&self, service: &Service) -> bool {
        let mut on = service.networks.iter();
        self.services.contains(&service.id) || on.all(|on| self.networks.contains(&on.network))
    }

    fn has_place(&self, network: NetworkId, service: Option<ServiceId>) -> bool {
        self.networks.contains(&network) || service.is_some_and(|id| self.services.contains(&id))
    }

    /// Filters a complete view.
    pub(crate) fn view(&self, whole: &View) -> View {
        let endpoints = whole.endpoints.iter().filter(|(_, row)| self.has(row));
        View {
            revision: whole.revision,
            cluster: whole.cluster.clone(),
            nodes: whole.nodes.clone(),
            networks: whole.networks.clone(),
            endpoints: endpoints.map(|(id, row)| (*id, row.clone())).collect(),
            services: whole.services.clone(),
            policies: whole.policies.clone(),
            floating_ips: whole.floating_ips.clone(),
        }
    }

    /// Adds the networks and services that the changes make relevant to `node`.
    pub(super) fn follow(&mut self, node: NodeId, changes: &[Change]) {
        for change in changes {
            self.begin(node, change);
        }
        self.end(changes);
    }

    /// Adds the networks and services that an entry makes relevant to `node`. Those that may already have
    /// endpoints are added to `new` as well.
    pub(super) fn grow(&mut self, node: NodeId, entry: &RevisionChanges, new: &mut Self) {
        for (change, former) in entry.rows() {
            // A new service has no endpoints yet.
            let bare = matches!((change, former), (Change::Service(_), FormerRow::Nothing));
            if self.begin(node, change) && !bare {
                new.begin(node, change);
            }
        }
    }

    /// Whether the filter includes no endpoints.
    pub(super) fn is_empty(&self) -> bool {
        self.networks.is_empty() && self.services.is_empty()
    }

    fn begin(&mut self, node: NodeId, change: &Change) -> bool {
        match change {
            Change::Endpoint(row) if row.node == node => self.networks.insert(row.network),
            Change::Service(row) if is_published(row) => self.services.insert(row.id),
            _ => false,
        }
    }

    /// Removes deleted networks and services, after the changes that delete them were sent.
    pub(super) fn end(&mut self, changes: &[Change]) {
        for change in changes {
            match change {
                Change::NetworkGone(id) => self.networks.remove(id),
                Change::ServiceGone(id) => self.services.remove(id),
                _ => false,
            };
        }
    }

    /// Returns an entry's changes for a follower that already has the endpoints of this filter.
    pub(super) fn changes<'a>(
        &'a self,
        entry: &'a RevisionChanges,
    ) -> impl Iterator<Item = Change> + 'a {
        entry.rows().filter_map(|(change, former)| {
            let id = match change {
                Change::Endpoint(row) if self.has(row) => return Some(change.clone()),
                Change::Endpoint(row) => row.id,
                Change::EndpointGone(id) => *id,
                _ => return Some(change.clone()),
            };
            let had = match former {
                FormerRow::Endpoint(network, service) => self.has_place(*network, *service),
                FormerRow::Nothing | FormerRow::Other => false,
            };
            had.then_some(Change::EndpointGone(id))
        })
    }
}

fn is_published(service: &Service) -> bool {
    !service.ports.is_empty()
}
