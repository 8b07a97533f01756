//! Outbox of peering events. It keeps the latest state of each node instead of its history, so it stays
//! bounded however slow the reader is.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use tokio::sync::Notify;
use weft_base::mutex;
use weft_model::NodeId;

use super::{PeerEvent, PeerSession};

/// Capacity for unread messages of a session; when full, the oldest is dropped.
pub(super) const INBOX: usize = 64;

/// Filled by the sessions, and emptied by the reader of the events.
#[derive(Default)]
pub(super) struct Outbox {
    state: Mutex<OutboxState>,
    filled: Notify,
}

#[derive(Default)]
struct OutboxState {
    nodes: BTreeMap<NodeId, PendingEvents>,
    /// Nodes with unread events, each once.
    turns: VecDeque<NodeId>,
    closed: bool,
}

#[derive(Default)]
struct PendingEvents {
    /// A session that was reported to the reader and has ended since.
    down: Option<u64>,
    /// The current session.
    session: Option<PeerSession>,
    /// Whether the current session was reported to the reader.
    told: bool,
    messages: VecDeque<Bytes>,
    trouble: Option<String>,
    /// Whether the node is in `turns`.
    queued: bool,
}

impl Outbox {
    /// Records a new session with a node, which replaces the former one.
    pub(super) fn up(&self, session: PeerSession) {
        self.change(session.node, |waiting| {
            waiting.end();
            waiting.trouble = None;
            waiting.session = Some(session);
        });
    }

    /// Records the end of a session.
    pub(super) fn down(&self, node: NodeId, id: u64) {
        self.change(node, |waiting| {
            if waiting.session.as_ref().is_some_and(|own| own.id == id) {
                waiting.end();
            }
        });
    }

    /// Adds a message, unless its session has ended.
    pub(super) fn message(&self, node: NodeId, id: u64, body: Bytes) {
        self.change(node, |waiting| {
            if waiting.session.as_ref().is_some_and(|own| own.id == id) {
                push_bounded(&mut waiting.messages, INBOX, body);
            }
        });
    }

    /// Sets the reason for a missing session.
    pub(super) fn trouble(&self, node: NodeId, why: String) {
        self.change(node, |waiting| waiting.trouble = Some(why));
    }

    /// Ends the sequence of events.
    pub(super) fn close(&self) {
        self.lock().closed = true;
        self.filled.notify_one();
    }

    /// Returns the next event; `None` after [`Self::close`]. For a single reader; cancel-safe.
    pub(super) async fn next(&self) -> Option<PeerEvent> {
        loop {
            let filled = self.filled.notified();
            {
                let mut state = self.lock();
                if let Some(event) = state.next() {
                    return Some(event);
                }
                if state.closed {
                    return None;
                }
            }
            filled.await;
        }
    }

    fn change(&self, node: NodeId, change: impl FnOnce(&mut PendingEvents)) {
        let mut state = self.lock();
        let state = &mut *state;
        let waiting = state.nodes.entry(node).or_default();
        change(waiting);
        if waiting.is_idle() {
            state.nodes.remove(&node);
        } else if waiting.has_event() && !waiting.queued {
            waiting.queued = true;
            state.turns.push_back(node);
        }
        self.filled.notify_one();
    }

    fn lock(&self) -> MutexGuard<'_, OutboxState> {
        mutex::lock(&self.state)
    }
}

impl OutboxState {
    /// Serves the nodes in turn.
    fn next(&mut self) -> Option<PeerEvent> {
        loop {
            let node = self.turns.pop_front()?;
            let Some(waiting) = self.nodes.get_mut(&node) else {
                continue;
            };
            waiting.queued = false;
            let event = waiting.next(node);
            if waiting.is_idle() {
                self.nodes.remove(&node);
            } else if waiting.has_event() {
                waiting.queued = true;
                self.turns.push_back(node);
            }
            if event.is_some() {
                return event;
            }
        }
    }
}

impl PendingEvents {
    fn end(&mut self) {
        self.messages.clear();
        if let Some(session) = self.session.take()
            && std::mem::take(&mut self.told)
        {
            self.down = Some(session.id);
        }
    }

    fn next(&mut self, node: NodeId) -> Option<PeerEvent> {
        if let Some(session) = self.down.take() {
            return Some(PeerEvent::Down { node, session });
        }
        if let Some(session) = &self.session {
            if !self.told {
                self.told = true;
                return Some(PeerEvent::Up(session.clone()));
            }
            if let Some(body) = self.messages.pop_front() {
                let session = session.id;
                return Some(PeerEvent::Message {
                    node,
                    session,
                    body,
                });
            }
        }
        let why = self.trouble.take()?;
        Some(PeerEvent::Trouble { node, why })
    }

    fn has_event(&self) -> bool {
        let news = self.session.is_some() && (!self.told || !self.messages.is_empty());
        news || self.down.is_some() || self.trouble.is_some()
    }

    fn is_idle(&self) -> bool {
        self.session.is_none() && !self.has_event() && !self.queued
    }
}

/// Appends a message; at `limit`, drops the oldest one. Returns whether it did.
pub(super) fn push_bounded(queue: &mut VecDeque<Bytes>, limit: usize, body: Bytes) -> bool {
    let full = queue.len() >= limit;
    if full {
        queue.pop_front();
    }
    queue.push_back(body);
    full
}
