use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;

use super::running::ActiveMembership;
use crate::codec;
use crate::model::NodeId;
use crate::state::limits;
use crate::wire::Request;

/// Interval of the search for unreachable managers.
const PERIOD: Duration = Duration::from_secs(1);
/// Timeout of a probe.
const PROBE_TIMEOUT: Duration = Duration::from_millis(700);
/// Timeout of a DNS lookup.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of addresses to try per name.
const MAX_RESOLVED: usize = 4;

/// Current addresses of members whose address in the cluster's state is outdated. Only addresses
/// verified by a certificate are used, so a wrong guess merely costs a dial. Clones share the table.
#[derive(Clone, Debug, Default)]
pub(crate) struct Locator {
    table: Arc<Mutex<KnownAddresses>>,
}

#[derive(Debug, Default)]
struct KnownAddresses {
    /// Verified addresses of nodes that did not respond at the address in the state.
    found: BTreeMap<NodeId, DiscoveredAddress>,
    /// Last source address of each node's calls.
    seen: BTreeMap<NodeId, SocketAddr>,
}

#[derive(Clone, Copy, Debug)]
struct DiscoveredAddress {
    instead_of: SocketAddr,
    at: SocketAddr,
}

impl Locator {
    /// Returns the address to dial for a node that the state lists at `told`.
    pub(crate) fn of(&self, node: NodeId, told: SocketAddr) -> SocketAddr {
        match self.lock().found.get(&node) {
            Some(found) if found.instead_of == told => found.at,
            _ => told,
        }
    }

    /// Records the source address of a member's call. Calls leave from the listening port, so the node
    /// can be dialled there.
    pub(super) fn saw(&self, node: NodeId, from: SocketAddr) {
        let mut table = self.lock();
        if table.seen.len() < limits::NODES || table.seen.contains_key(&node) {
            table.seen.insert(node, from);
        }
    }

    fn note(&self, node: NodeId, instead_of: SocketAddr, at: SocketAddr) {
        self.lock()
            .found
            .insert(node, DiscoveredAddress { instead_of, at });
    }

    fn seen(&self, node: NodeId) -> Option<SocketAddr> {
        self.lock().seen.get(&node).copied()
    }

    fn lock(&self) -> MutexGuard<'_, KnownAddresses> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ActiveMembership {
    /// Searches for unreachable managers at the addresses from which they called, and at those of their
    /// names.
    pub(super) async fn keep_searching(&self) {
        loop {
            tokio::time::sleep(PERIOD).await;
            // A worker needs only one manager, which reports the status of the others.
            if self.peers.is_told() {
                continue;
            }
            let managers = self.managers();
            let lost = managers.iter().filter(|(node, _)| {
                let health = self.peers.of(*node);
                *node != self.node && health.is_some_and(|health| !health.reachable)
            });
            join_all(lost.map(|(node, told)| self.search(*node, *told))).await;
        }
    }

    async fn search(&self, node: NodeId, told: SocketAddr) {
        let mut places = vec![told];
        places.extend(self.locator.seen(node));
        places.extend(self.resolve(node, told.port()).await);
        for place in places {
            if self.is_at(node, place).await {
                if place != told {
                    tracing::info!(
                        %node, %told, found = %place,
                        "found a manager at a new address"
                    );
                }
                self.locator.note(node, told, place);
                return;
            }
        }
    }

    /// Returns whether a node responds at an address; if so, it is dialled there from now on.
    pub(super) async fn meets(&self, node: NodeId, at: SocketAddr) -> bool {
        let answers = self.is_at(node, at).await;
        let managers = self.managers();
        let told = managers.iter().find(|(manager, _)| *manager == node);
        if let Some((_, told)) = told.filter(|_| answers) {
            self.locator.note(node, *told, at);
        }
        answers
    }

    async fn is_at(&self, node: NodeId, place: SocketAddr) -> bool {
        let Ok(body) = codec::encode(&Request::Probe) else {
            return false;
        };
        let answer =
            self.transport
                .call(place, Some(node), body, self.timing.scaled(PROBE_TIMEOUT));
        answer.await.is_ok()
    }

    /// Resolves the node's name, which is its host name unless the operator chose another.
    async fn resolve(&self, node: NodeId, port: u16) -> Vec<SocketAddr> {
        let Some(name) = self.name_of(node) else {
            return Vec::new();
        };
        let found = tokio::net::lookup_host((name.as_str(), port));
        match tokio::time::timeout(RESOLVE_TIMEOUT, found).await {
            Ok(Ok(found)) => found.take(MAX_RESOLVED).collect(),
            _ => Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn found_address_is_used_until_changed() {
        let places = Locator::default();
        let at = |port| SocketAddr::from(([192, 0, 2, 1], port));
        let node = NodeId::new([1; 10]);
        assert_eq!(places.of(node, at(1)), at(1));
        places.note(node, at(1), at(2));
        assert_eq!(places.of(node, at(1)), at(2));
        assert_eq!(places.of(node, at(3)), at(3));
        assert_eq!(places.of(NodeId::new([2; 10]), at(1)), at(1));
    }
}
