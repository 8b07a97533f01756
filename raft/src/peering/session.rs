use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use tokio::sync::Notify;
use weft_base::mutex;
use weft_model::{NodeId, PathEnds};
use weft_transport::{ExportError, Exporter, MAX_PEER_MESSAGE};

use super::outbox::push_bounded;

/// Capacity of a session's send queue; when full, the oldest message is dropped.
pub(super) const SEND_QUEUE: usize = 64;
/// Label of the exporter output that becomes the session's id.
const ID_LABEL: &[u8] = b"EXPORTER-weft-peering-session-id";

/// A session with another node, from which both sides derive the same secrets. Clones share it.
#[derive(Clone)]
pub struct PeerSession {
    /// The peer, from its certificate.
    pub node: NodeId,
    /// Unique id, identical on both sides. Not secret.
    pub id: u64,
    /// The addresses at which both sides have met.
    pub ends: Option<PathEnds>,
    exporter: Exporter,
    queue: Arc<SendQueue>,
}

/// Messages to be sent.
#[derive(Default)]
pub(super) struct SendQueue {
    state: Mutex<SessionQueue>,
    filled: Notify,
}

#[derive(Default)]
struct SessionQueue {
    messages: VecDeque<Bytes>,
    closed: bool,
}

impl PeerSession {
    pub(super) fn new(
        node: NodeId,
        exporter: Exporter,
        ends: Option<PathEnds>,
    ) -> Result<Self, ExportError> {
        let mut id = [0; 8];
        exporter.export(&mut id, ID_LABEL, &[])?;
        Ok(Self {
            node,
            id: u64::from_be_bytes(id),
            ends,
            exporter,
            queue: Arc::default(),
        })
    }

    /// Fills `out` with a secret that only the two sides can derive, from the same label, context and length:
    /// TLS keying material (RFC 5705; TLS 1.3: RFC 8446 section 7.5). Works even after the session has ended.
    ///
    /// # Errors
    /// [`ExportError`] if `out` is longer than the available keying material.
    pub fn export(&self, out: &mut [u8], label: &[u8], context: &[u8]) -> Result<(), ExportError> {
        self.exporter.export(out, label, context)
    }

    /// Queues a message of at most 4 KiB. Messages arrive in order while the session lasts; a full queue
    /// drops the oldest. Never blocks. Returns false if the message is too long or the session has ended.
    pub fn send(&self, body: Bytes) -> bool {
        if body.len() > MAX_PEER_MESSAGE {
            tracing::error!(
                node = %self.node, len = body.len(),
                "message exceeds the size limit; not sent"
            );
            return false;
        }
        self.queue.push(body)
    }

    pub(super) fn queue(&self) -> &Arc<SendQueue> {
        &self.queue
    }
}

impl fmt::Debug for PeerSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PeerSession({}, {:016x})", self.node, self.id)
    }
}

impl PartialEq for PeerSession {
    fn eq(&self, other: &Self) -> bool {
        (self.node, self.id) == (other.node, other.id)
    }
}

impl Eq for PeerSession {}

impl SendQueue {
    pub(super) fn push(&self, body: Bytes) -> bool {
        let mut queue = self.lock();
        if queue.closed {
            return false;
        }
        push_bounded(&mut queue.messages, SEND_QUEUE, body);
        drop(queue);
        self.filled.notify_one();
        true
    }

    /// Discards all messages from here on.
    pub(super) fn close(&self) {
        let mut queue = self.lock();
        queue.closed = true;
        queue.messages.clear();
    }

    /// Returns the oldest message. For a single reader; cancel-safe.
    pub(super) async fn next(&self) -> Bytes {
        loop {
            let filled = self.filled.notified();
            if let Some(body) = self.lock().messages.pop_front() {
                return body;
            }
            filled.await;
        }
    }

    fn lock(&self) -> MutexGuard<'_, SessionQueue> {
        mutex::lock(&self.state)
    }
}
