//! Table of incoming connections.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};

use quinn::Connection;
use weft_base::mutex;
use weft_model::NodeId;

use super::strangers::Strangers;
use super::{ConnectionInfo, TransportLimits, code, plain};
use crate::identity::PeerIdentity;

/// Open incoming connections, within limits.
pub(super) struct Inbound {
    limits: Arc<TransportLimits>,
    table: Mutex<InboundConnections>,
}

#[derive(Default)]
struct InboundConnections {
    next: u64,
    members: BTreeMap<NodeId, VecDeque<(u64, Connection)>>,
    member_count: usize,
    strangers: Strangers<Connection>,
}

/// A connection's entry in the table; removed on drop.
pub(super) struct InboundRegistration {
    inbound: Arc<Inbound>,
    entry: InboundKey,
    /// Number of older connections that were closed to make room.
    pub(super) evicted: u64,
}

enum InboundKey {
    Member(NodeId, u64),
    /// Identified by [`Connection::stable_id`].
    Stranger(usize),
}

/// A stranger's call in progress, which protects its connection from eviction.
pub(super) struct StrangerCall<'a> {
    inbound: &'a Inbound,
    key: usize,
}

impl Inbound {
    pub(super) fn new(limits: &Arc<TransportLimits>) -> Self {
        Self {
            limits: limits.clone(),
            table: Mutex::default(),
        }
    }

    /// Adds a connection; `None` if there is no capacity.
    pub(super) fn enter(
        self: &Arc<Self>,
        caller: PeerIdentity,
        connection: &Connection,
    ) -> Option<InboundRegistration> {
        let mut table = self.table();
        let PeerIdentity::Member { node, .. } = caller else {
            let key = connection.stable_id();
            let source = connection.remote_address().into();
            let entered = table
                .strangers
                .enter(key, source, connection.clone(), &self.limits);
            let gone = entered.ok()?;
            if let Some(gone) = &gone {
                gone.close(code::OVERLOADED, b"replaced by another connection");
            }
            return Some(self.place(InboundKey::Stranger(key), gone.is_some().into()));
        };
        if table.member_count >= self.limits.max_connections {
            return None;
        }
        table.member_count += 1;
        table.next += 1;
        let serial = table.next;
        let held = table.members.entry(node).or_default();
        let mut evicted = 0;
        // Only close them: their entries are removed on drop.
        let over = (held.len() + 1).saturating_sub(self.limits.max_connections_per_node);
        for (_, oldest) in held.iter().take(over) {
            evicted += u64::from(oldest.close_reason().is_none());
            oldest.close(code::DISCONNECTED, b"too many connections from this node");
        }
        held.push_back((serial, connection.clone()));
        Some(self.place(InboundKey::Member(node, serial), evicted))
    }

    /// Records the start of a stranger's call.
    pub(super) fn begin_call(&self, connection: &Connection) -> StrangerCall<'_> {
        let key = connection.stable_id();
        self.table().strangers.begin_call(key);
        StrangerCall { inbound: self, key }
    }

    fn place(self: &Arc<Self>, entry: InboundKey, evicted: u64) -> InboundRegistration {
        let inbound = self.clone();
        InboundRegistration {
            inbound,
            entry,
            evicted,
        }
    }

    pub(super) fn disconnect(&self, node: NodeId) {
        for (_, connection) in self.table().members.get(&node).into_iter().flatten() {
            connection.close(code::DISCONNECTED, b"disconnected");
        }
    }

    pub(super) fn count(&self) -> usize {
        let table = self.table();
        table.member_count + table.strangers.count()
    }

    pub(super) fn links(&self) -> Vec<ConnectionInfo> {
        let table = self.table();
        let links = table.members.iter().flat_map(|(node, connections)| {
            let open = connections
                .iter()
                .filter(|(_, c)| c.close_reason().is_none());
            open.map(|(_, connection)| ConnectionInfo {
                node: *node,
                addr: plain(connection.remote_address()),
                outbound: false,
                rtt: connection.rtt(),
            })
        });
        links.collect()
    }

    fn table(&self) -> MutexGuard<'_, InboundConnections> {
        mutex::lock(&self.table)
    }
}

impl Drop for StrangerCall<'_> {
    fn drop(&mut self) {
        self.inbound.table().strangers.end_call(self.key);
    }
}

impl Drop for InboundRegistration {
    fn drop(&mut self) {
        let mut table = self.inbound.table();
        let (node, serial) = match self.entry {
            InboundKey::Member(node, serial) => (node, serial),
            InboundKey::Stranger(key) => return table.strangers.leave(key),
        };
        table.member_count -= 1;
        if let Some(held) = table.members.get_mut(&node) {
            held.retain(|(other, _)| *other != serial);
            if held.is_empty() {
                table.members.remove(&node);
            }
        }
    }
}
