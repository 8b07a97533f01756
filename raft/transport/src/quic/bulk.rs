//! Connections for streams that a client reads at its own pace, such as logs.
//!
//! An unread stream fills its flow-control window, and counts against that of its connection. Such streams therefore
//! share no connection with Raft, and theirs has a window for each of them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Weak};

use quinn::Connection;
use weft_base::mutex::lock;
use weft_model::NodeId;
use weft_model::topic::Topic;

use super::shared::Core;
use super::tls::ConnectionPurpose;
use super::{CallError, code};

/// The legs of circuits have no topic.
type Key = (NodeId, SocketAddr, Option<Topic>);

/// One connection for each peer and topic with open streams. One for each stream would make the peer close the oldest,
/// which is Raft's.
#[derive(Default)]
pub(super) struct BulkPool(Mutex<BTreeMap<Key, Weak<Lease>>>);

/// Keeps a connection in the pool. Each stream has a reference.
#[derive(Debug, Default)]
pub(super) struct Lease {
    dialling: tokio::sync::Mutex<()>,
    connection: Mutex<Option<Connection>>,
}

impl BulkPool {
    fn lease(&self, key: Key) -> Arc<Lease> {
        let mut all = lock(&self.0);
        all.retain(|_, lease| lease.strong_count() > 0);
        let known = all.entry(key).or_default();
        let lease = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&lease);
        lease
    }

    /// Makes new streams dial again. Open ones continue.
    pub(super) fn retire(&self) {
        lock(&self.0).clear();
    }

    pub(super) fn disconnect(&self, node: NodeId) {
        let all = lock(&self.0);
        let leases = all.iter().filter(|((peer, ..), _)| *peer == node);
        for connection in leases.filter_map(|(_, lease)| lease.upgrade()?.open()) {
            connection.close(code::DISCONNECTED, b"disconnected");
        }
    }
}

impl Lease {
    fn open(&self) -> Option<Connection> {
        let connection = lock(&self.connection).clone();
        connection.filter(|connection| connection.close_reason().is_none())
    }
}

impl Core {
    pub(super) async fn bulk_connection(
        &self,
        to: SocketAddr,
        node: NodeId,
        topic: Option<Topic>,
    ) -> Result<(Connection, Arc<Lease>), CallError> {
        let lease = self.bulk.lease((node, to, topic));
        let _turn = lease.dialling.lock().await;
        if let Some(connection) = lease.open() {
            return Ok((connection, lease.clone()));
        }
        let dialled = match topic {
            Some(topic) => self.dial_for(to, Some(node), purpose(topic)).await,
            None => self.dial_directly(to, node, ConnectionPurpose::Calls).await,
        };
        let connection = dialled?.connection;
        *lock(&lease.connection) = Some(connection.clone());
        Ok((connection, lease.clone()))
    }
}

/// The small windows are only for streams that may remain unread.
fn purpose(topic: Topic) -> ConnectionPurpose {
    if topic == Topic::Container {
        ConnectionPurpose::Sessions
    } else if topic.is_paced_by_agents() {
        ConnectionPurpose::Calls
    } else {
        ConnectionPurpose::Bulk
    }
}
