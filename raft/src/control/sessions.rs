use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::Notify;
use weft_base::mutex;
use weft_model::NodeId;

/// Scope of a watch session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SessionScope {
    /// Only the endpoints relevant to the node.
    Part,
    /// The complete state: for a manager that is behind, and for a worker while a reader needs it.
    Whole,
}

/// Watch sessions served by this manager. Each node has at most one per kind: a new session ends the former
/// one, so no node can exhaust the capacity.
#[derive(Debug, Default)]
pub(super) struct Sessions {
    current: Mutex<BTreeMap<(NodeId, SessionScope), Arc<Notify>>>,
}

/// Registration of a session; removed on drop.
pub(super) struct SessionRegistration<'a> {
    sessions: &'a Sessions,
    key: (NodeId, SessionScope),
    ended: Arc<Notify>,
}

impl Sessions {
    /// Registers a session, and ends the node's former one.
    pub(super) fn enter(&self, node: NodeId, kind: SessionScope) -> SessionRegistration<'_> {
        let ended = Arc::new(Notify::new());
        let key = (node, kind);
        if let Some(before) = self.lock().insert(key, Arc::clone(&ended)) {
            before.notify_one();
        }
        SessionRegistration {
            sessions: self,
            key,
            ended,
        }
    }

    /// Number of sessions.
    pub(super) fn count(&self) -> usize {
        self.lock().len()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(NodeId, SessionScope), Arc<Notify>>> {
        mutex::lock(&self.current)
    }
}

impl SessionRegistration<'_> {
    /// Resolves when a new session of the node replaces this one.
    pub(super) async fn taken(&self) {
        self.ended.notified().await;
    }
}

impl Drop for SessionRegistration<'_> {
    fn drop(&mut self) {
        let mut current = self.sessions.lock();
        if current
            .get(&self.key)
            .is_some_and(|own| Arc::ptr_eq(own, &self.ended))
        {
            current.remove(&self.key);
        }
    }
}
