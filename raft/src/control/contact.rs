//! Contact with the leader: whether this node has one, and whether a manager is fit to serve followers.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;
use weft_model::{NodeId, Revision};

use super::running::{ActiveMembership, hastens_return, lock};
use crate::wire::{Leader, ProbeAnswer, Request, Response};

/// Time limit for this node to catch up with the leader.
const CATCH_UP: Duration = Duration::from_secs(5);

/// A node's recent experience with the leader, besides that of its Raft group.
#[derive(Debug)]
pub(super) struct LeaderContact(Mutex<ContactTimes>);

#[derive(Debug)]
struct ContactTimes {
    /// Since when no watch session has reported a leader; `None` while one does.
    unled_since: Option<Instant>,
    /// The leader that this session has named.
    leader: Option<Leader>,
    /// Last delivery of this manager's reports.
    delivered: Instant,
    /// A revision of the leader that this manager lacked, and since when.
    lacking: Option<(Revision, Instant)>,
}

impl Default for LeaderContact {
    fn default() -> Self {
        let now = Instant::now();
        Self(Mutex::new(ContactTimes {
            unled_since: Some(now),
            leader: None,
            delivered: now,
            lacking: None,
        }))
    }
}

impl LeaderContact {
    /// Records whether the manager that this node follows has a leader, and which.
    pub(super) fn set_led(&self, is_led: bool, leader: Option<Leader>) {
        let times = &mut *lock(&self.0);
        times.unled_since = (!is_led).then(|| times.unled_since.unwrap_or_else(Instant::now));
        times.leader = leader.filter(|_| is_led);
    }

    pub(super) fn leader(&self) -> Option<Leader> {
        lock(&self.0).leader
    }

    pub(super) fn note_delivery(&self) {
        lock(&self.0).delivered = Instant::now();
    }

    /// Compares this manager's revision with the leader's.
    pub(super) fn note_revisions(&self, own: Revision, leader: Revision) {
        let lacking = &mut lock(&self.0).lacking;
        let still = lacking.filter(|(revision, _)| own < *revision);
        *lacking = still.or_else(|| (own < leader).then(|| (leader, Instant::now())));
    }
}

impl ActiveMembership {
    /// Returns for how long this node has had no leader; `None` while it has one.
    pub(super) fn leaderless_for(&self) -> Option<Duration> {
        let unled_since = lock(&self.contact.0).unled_since;
        let Some(group) = self.group() else {
            return unled_since.map(|since| since.elapsed());
        };
        let replica = group.replica();
        if group.is_leader() || replica.was_led_within(self.timing.contact()) {
            return None;
        }
        let since = replica.last_contact().or(unled_since);
        Some(since.map_or(Duration::ZERO, |since| since.elapsed()))
    }

    pub(super) fn is_led(&self) -> bool {
        self.leaderless_for().is_none()
    }

    /// Whether nodes that follow this manager get the leader's changes, and their reports reach the leader.
    pub(super) fn is_in_service(&self) -> bool {
        if self.group().is_none() {
            return self.is_led();
        }
        if self.is_leader() {
            return !self.is_left_behind();
        }
        let (patience, own) = (self.timing.detection, self.hub.revision());
        let is_current = {
            let times = lock(&self.contact.0);
            let lacking = times.lacking.filter(|(revision, _)| own < *revision);
            times.delivered.elapsed() < patience
                && lacking.is_none_or(|(_, since)| since.elapsed() < patience)
        };
        is_current && self.is_led() && !self.is_left_behind()
    }

    pub(super) fn probe_answer(&self) -> ProbeAnswer {
        ProbeAnswer {
            leader: self.leader().filter(|_| self.is_in_service()),
            revision: self.hub.revision(),
        }
    }

    /// Asks the leader for its revision.
    pub(super) async fn leader_state(&self) -> Option<ProbeAnswer> {
        if self.is_leader() {
            return Some(self.probe_answer());
        }
        let (confirm, timeout) = (Request::Confirm(()), self.timing.detection);
        let answer = if self.bypassed(&confirm).is_some() {
            let deadline = Instant::now() + timeout;
            self.ask_leader(&confirm, deadline).await.ok()?
        } else {
            let leader = self.leader()?;
            let asked = self.ask(leader.addr, leader.node, &Request::Probe, timeout);
            asked.await.ok()?
        };
        match answer {
            Response::Probe(state) => Some(state),
            _ => None,
        }
    }

    /// Waits until this node's view has the leader's current revision. Returns whether it has.
    pub(super) async fn catch_up(&self) -> bool {
        let Some(leader) = self.leader_state().await else {
            return false;
        };
        let caught_up = self.hub.wait_revision(leader.revision);
        tokio::time::timeout(self.timing.scaled(CATCH_UP), caught_up)
            .await
            .is_ok()
    }

    /// Whether this node has a view on which it may act.
    pub(super) fn is_upgraded(&self) -> bool {
        self.hub
            .with_view(|view| view.cluster.is_some() && !view.awaits_upgrade())
    }

    /// Returns the interval of this node's reports. A shorter one hastens its return.
    pub(super) fn report_interval(&self) -> Duration {
        let interval = self.timing.report_interval();
        if self.hub.with_view(|view| hastens_return(view, self.node)) {
            interval.min(self.timing.detection / 10)
        } else {
            interval
        }
    }

    pub(super) fn is_down(&self, node: NodeId) -> bool {
        self.hub.with_view(|view| view.is_down(node))
    }
}
