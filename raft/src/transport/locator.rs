//! Addresses at which members respond.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use weft_base::mutex;
use weft_model::{NodeId, limits};

/// Current addresses of members whose address in the cluster's state is outdated. Only addresses
/// verified by a certificate are used, so a wrong guess merely costs a dial. Clones share the table.
#[derive(Clone, Debug, Default)]
pub(crate) struct Locator {
    table: Arc<Mutex<KnownAddresses>>,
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
    pub(crate) fn saw(&self, node: NodeId, from: SocketAddr) {
        let mut table = self.lock();
        if table.seen.len() < limits::NODES || table.seen.contains_key(&node) {
            table.seen.insert(node, from);
        }
    }

    pub(crate) fn note(&self, node: NodeId, instead_of: SocketAddr, at: SocketAddr) {
        self.lock()
            .found
            .insert(node, DiscoveredAddress { instead_of, at });
    }

    pub(crate) fn seen(&self, node: NodeId) -> Option<SocketAddr> {
        self.lock().seen.get(&node).copied()
    }

    fn lock(&self) -> MutexGuard<'_, KnownAddresses> {
        mutex::lock(&self.table)
    }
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
