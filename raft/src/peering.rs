//! Peering sessions: mutually authenticated QUIC connections between two nodes that both permit one. Both
//! sides export the same secrets from the connection (RFC 5705) and exchange small messages over it.
//!
//! Each session has a separate connection, and there is at most one per node. A node dials while it [needs](SessionNeed)
//! a session, and closes a session that it has dialled once that need ends. If both nodes dial, both keep the
//! connection that the lower id dialled.

mod better_path;
mod connection;
mod dial_queue;
mod link;
mod outbox;
mod session;
mod session_task;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use tokio::sync::{Notify, mpsc, watch};
use weft_base::mutex;
use weft_model::NodeId;

use outbox::Outbox;

pub use session::PeerSession;
pub(crate) use session_task::{PeerSessionTask, PeeringAcceptor, doorway};
pub use weft_transport::{ExportError, MAX_PEER_MESSAGE};

/// Events queued for the reader, in addition to the outbox.
const EVENTS: usize = 16;

/// How much this node needs a session with a peer. Greater needs are dialled first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SessionNeed {
    /// It accepts the peer's dial, and closes a session that it has dialled itself.
    Idle,
    /// It keeps an existing session, but does not dial.
    Passive,
    /// It dials until it has a session.
    Routine,
    /// Like `Routine`, and traffic waits for the session.
    Urgent,
}

/// Session event. The events of one node are ordered: `Up`, its messages in order, then `Down` before the
/// next `Up`. A session that ends before its `Up` was read is not reported, and messages of an ended session
/// may be lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerEvent {
    /// A session was established.
    Up(PeerSession),
    /// A message was received.
    Message {
        /// The sender.
        node: NodeId,
        /// The session's id.
        session: u64,
        /// Message of at most [`MAX_PEER_MESSAGE`] bytes.
        body: Bytes,
    },
    /// The session ended. A new one follows while either node needs it.
    Down {
        /// The peer.
        node: NodeId,
        /// The session's id.
        session: u64,
    },
    /// A requested session cannot be established. Sent when the reason changes; the attempts continue.
    Trouble {
        /// The peer.
        node: NodeId,
        /// The reason, in one line.
        why: String,
    },
}

/// Handle of this node's peering sessions. Clones share them.
#[derive(Clone)]
pub struct Peering {
    shared: Arc<PeeringRequests>,
}

/// Outlives memberships: requested sessions carry over to the next one.
struct PeeringRequests {
    wanted: watch::Sender<BTreeMap<NodeId, SessionNeed>>,
    renewals: Mutex<BTreeSet<NodeId>>,
    renew: Notify,
    outbox: Arc<Outbox>,
    taken: AtomicBool,
}

impl Default for Peering {
    fn default() -> Self {
        let shared = PeeringRequests {
            wanted: watch::Sender::default(),
            renewals: Mutex::default(),
            renew: Notify::new(),
            outbox: Arc::default(),
            taken: AtomicBool::new(false),
        };
        Self {
            shared: Arc::new(shared),
        }
    }
}

impl Peering {
    /// Sets the nodes with which sessions are permitted. A session also needs the other node's permission, and that
    /// both are members; the address comes from the cluster's state. Sessions with other nodes are closed.
    pub fn want(&self, peers: BTreeMap<NodeId, SessionNeed>) {
        self.shared.wanted.send_if_modified(|wanted| {
            let changed = *wanted != peers;
            *wanted = peers;
            changed
        });
    }

    /// Returns the receiver of events, which begins with the existing sessions. Only the first call gets one:
    /// later receivers are closed from the start. Must be called inside a tokio runtime. The queue is
    /// bounded, however slow the reader.
    pub fn events(&self) -> mpsc::Receiver<PeerEvent> {
        let (sender, receiver) = mpsc::channel(EVENTS);
        if !self.shared.taken.swap(true, Ordering::Relaxed) {
            let handing_on = hand_on(self.shared.outbox.clone(), sender);
            weft_base::task::spawn(weft_base::task::essential("peer events", handing_on));
        }
        receiver
    }

    /// Ends the session with a node. A new one with new secrets follows while it is needed.
    pub fn renew(&self, node: NodeId) {
        if !self.shared.wanted.borrow().contains_key(&node) {
            return;
        }
        self.shared.lock_renewals().insert(node);
        self.shared.renew.notify_one();
    }
}

impl fmt::Debug for Peering {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Peering(..)")
    }
}

impl PeeringRequests {
    fn lock_renewals(&self) -> std::sync::MutexGuard<'_, BTreeSet<NodeId>> {
        mutex::lock(&self.renewals)
    }
}

impl Drop for PeeringRequests {
    fn drop(&mut self) {
        self.outbox.close();
    }
}

async fn hand_on(outbox: Arc<Outbox>, sender: mpsc::Sender<PeerEvent>) {
    // Take an event out only when there is capacity, because the outbox keeps its queued events up to date.
    while let Ok(room) = sender.reserve().await {
        let event = tokio::select! {
            event = outbox.next() => event,
            () = sender.closed() => None,
        };
        match event {
            Some(event) => room.send(event),
            None => return,
        }
    }
}

#[cfg(test)]
mod tests;
