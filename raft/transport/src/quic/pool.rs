//! Pool of outgoing connections: one per address and node, shared by all callers. Hosts at different sites may
//! advertise the same address.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::{BoxFuture, Shared};
use quinn::Connection;
use tokio::time::Instant;
use weft_base::mutex;
use weft_model::NodeId;

use super::{CallError, ConnectionInfo, code};

/// An outgoing connection.
#[derive(Clone, Debug)]
pub(super) struct PooledConnection {
    pub(super) connection: Connection,
    pub(super) node: NodeId,
}

/// A dial in progress, which any number of callers can await.
pub(super) type Dial = Shared<BoxFuture<'static, Result<PooledConnection, CallError>>>;

/// The advertised address, and the node that callers expect there.
pub(super) type PoolKey = (SocketAddr, Option<NodeId>);

enum PoolSlot {
    /// The number distinguishes this dial from later ones to the same address.
    Dialling(u64, Dial),
    /// Open connection, with the time of its last use.
    Open(PooledConnection, Instant),
}

/// Has one slot per key, at most `limit`.
pub(super) struct Pool {
    limit: usize,
    table: Mutex<PoolSlots>,
}

#[derive(Default)]
struct PoolSlots {
    next: u64,
    slots: BTreeMap<PoolKey, PoolSlot>,
}

/// Result of a lookup.
pub(super) enum PoolLookup {
    Open(PooledConnection),
    /// A dial in progress, started by this or another caller.
    Dialling(Dial),
    /// Every slot is in use.
    Full,
}

impl Pool {
    pub(super) fn new(limit: usize) -> Self {
        let table = Mutex::default();
        Self { limit, table }
    }

    /// Returns the open connection or the dial in progress to `to`; otherwise starts `dial` with a new
    /// number. A connection that is not `usable` is retired.
    pub(super) fn find(
        &self,
        to: PoolKey,
        usable: impl Fn(&PooledConnection) -> bool,
        dial: impl FnOnce(u64) -> Dial,
    ) -> PoolLookup {
        let mut table = self.table();
        match table.slots.get_mut(&to) {
            Some(PoolSlot::Open(peer, used)) if is_open(peer) && usable(peer) => {
                *used = Instant::now();
                return PoolLookup::Open(peer.clone());
            }
            Some(PoolSlot::Dialling(_, dial)) => return PoolLookup::Dialling(dial.clone()),
            _ => {}
        }
        if table.slots.len() >= self.limit {
            table.slots.retain(|_, slot| slot.is_used());
        }
        if table.slots.len() >= self.limit {
            return PoolLookup::Full;
        }
        table.next += 1;
        let number = table.next;
        let dial = dial(number);
        table
            .slots
            .insert(to, PoolSlot::Dialling(number, dial.clone()));
        PoolLookup::Dialling(dial)
    }

    /// Stores the result of a dial.
    pub(super) fn dialled(
        &self,
        to: PoolKey,
        number: u64,
        result: &Result<PooledConnection, CallError>,
    ) {
        let mut table = self.table();
        match table.slots.get(&to) {
            Some(PoolSlot::Dialling(current, _)) if *current == number => {}
            _ => return,
        }
        match result {
            Ok(peer) => table.slots.insert(to, PoolSlot::open(peer.clone())),
            Err(_) => table.slots.remove(&to),
        };
    }

    pub(super) fn disconnect(&self, node: NodeId) {
        self.table().slots.retain(|_, slot| match slot {
            PoolSlot::Open(peer, _) if peer.node == node => {
                peer.connection.close(code::DISCONNECTED, b"disconnected");
                false
            }
            _ => true,
        });
    }

    /// Stops using all connections. Each one closes after its last stream has ended.
    pub(super) fn retire(&self) {
        self.table().slots.clear();
    }

    /// Like [`Self::retire`], only for connections unused for `age`, and never the one to `except`.
    pub(super) fn retire_unused(&self, age: Duration, except: NodeId) {
        self.table().slots.retain(|_, slot| match slot {
            PoolSlot::Open(peer, used) => peer.node == except || used.elapsed() < age,
            PoolSlot::Dialling(..) => true,
        });
    }

    pub(super) fn links(&self) -> Vec<ConnectionInfo> {
        let table = self.table();
        let links = table
            .slots
            .iter()
            .filter_map(|((addr, _), slot)| match slot {
                PoolSlot::Open(peer, _) if is_open(peer) => Some(ConnectionInfo {
                    node: peer.node,
                    addr: *addr,
                    outbound: true,
                    rtt: peer.connection.rtt(),
                }),
                _ => None,
            });
        links.collect()
    }

    fn table(&self) -> MutexGuard<'_, PoolSlots> {
        mutex::lock(&self.table)
    }
}

impl PoolSlot {
    fn open(peer: PooledConnection) -> Self {
        Self::Open(peer, Instant::now())
    }

    fn is_used(&self) -> bool {
        match self {
            Self::Dialling(..) => true,
            Self::Open(peer, _) => is_open(peer),
        }
    }
}

fn is_open(peer: &PooledConnection) -> bool {
    peer.connection.close_reason().is_none()
}
