//! Adds subnets to networks before they are full.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{State, subnet};
use crate::limits;
use crate::replay::GROWING_NETWORKS;
use crate::rows::{Change, Cluster, IpFamily, Network, NetworkId, Revision};

/// Usage in percent at which a network grows. It precedes the warnings about a shortage.
const GROW_PERCENT: u64 = 75;
/// Addresses that one command may take: one each for an endpoint, its service and its host.
const PER_COMMAND: u64 = 3;

impl State {
    /// Extends `changes`, which the index already reflects and the view does not.
    pub(super) fn grow_networks(&mut self, index: Revision, changes: &mut Vec<Change>) {
        let raised = changes.iter().rev().find_map(|change| match change {
            Change::Cluster(cluster) => Some(cluster),
            _ => None,
        });
        let cluster = raised.or(self.view.cluster.as_ref());
        let Some(cluster) = cluster.filter(|it| it.protocol >= GROWING_NETWORKS) else {
            return;
        };
        let mut grown = Vec::new();
        for id in self.networks_to_check(changes) {
            if let Some(row) = self.grown(cluster, id) {
                let change = Change::Network(Arc::new(Network {
                    revision: index,
                    ..row
                }));
                self.index.absorb(&self.view, &change);
                grown.push(change);
            }
        }
        changes.extend(grown);
    }

    fn networks_to_check(&self, changes: &[Change]) -> BTreeSet<NetworkId> {
        let (mut found, mut changed) = (BTreeSet::new(), BTreeSet::new());
        for change in changes {
            match change {
                Change::Endpoint(row) => found.extend([row.network]),
                Change::Service(row) => found.extend(row.networks.iter().map(|on| on.network)),
                Change::Network(row) => changed.extend([row.id]),
                // A full network gets no endpoints, so it must grow as soon as the protocol or the pools permit.
                Change::Cluster(_) => found.extend(self.view.networks.keys()),
                Change::NetworkGone(id) => {
                    found.extend(self.view.networks.keys());
                    changed.insert(*id);
                }
                _ => {}
            }
        }
        &found - &changed
    }

    /// Returns a network with a further subnet, if it needs one and the pools have one.
    fn grown(&self, cluster: &Cluster, id: NetworkId) -> Option<Network> {
        let (network, used) = (
            self.view.networks.get(&id)?,
            self.index.members.get(&id)?.used4,
        );
        let total = network.capacity(IpFamily::V4);
        let is_short = used * 100 >= total * GROW_PERCENT || used + PER_COMMAND > total;
        if !is_short
            || !network.may_grow(cluster)
            || network.subnets.len() >= limits::SUBNETS_PER_NETWORK
        {
            return None;
        }
        // Doubling keeps the subnets few, and with them the routes of every container.
        let doubling = 32_u32.saturating_sub(total.next_power_of_two().ilog2()) as u8;
        let shortest = doubling.min(cluster.pool_mask_length);
        let subnet = subnet::further(cluster, &self.index, network, shortest)?;
        let mut grown = Network::clone(network);
        grown.subnets.push(subnet);
        Some(grown)
    }
}
