//! Decides how often a peer gets connectivity checks (RFC 8445 section 7), so that their cost follows the traffic.
//!
//! | peer | checks |
//! |---|---|
//! | active: containers send to it | every 2 to 4 s |
//! | idle, and behind NAT, at a public address or without a working path | one per second for all such peers, but one in 20 s for each |
//! | idle, and on one private network with this host | only on request |
//! | idle, down and silent | none, until its own checks arrive |

use super::Peer;
use crate::steering::trial::Way;

/// Interval between the checks of an active peer, and its growth with each peer.
const INTERVAL_MS: u64 = 2_000;
const PER_PEER_MS: u64 = 4;
/// Limit of that interval, which leaves time to change the relay within 10 s.
const INTERVAL_MAX_MS: u64 = 4_000;
/// Interval between the checks of all idle peers together.
const IDLE_SPACING_MS: u64 = 1_000;
/// Longest pause in which NAT must keep a mapping (RFC 3948 section 4). Some routers drop it after 30 s.
pub(super) const KEEPALIVE_MS: u64 = 20_000;

/// The intervals between checks on one host.
#[derive(Clone, Copy, Debug)]
pub(in crate::steering) struct Pace {
    active_ms: u64,
    idle_ms: u64,
}

impl Pace {
    /// Returns the pace for so many `peers`, of which so many need `keepalives`.
    pub(in crate::steering) fn new(peers: usize, keepalives: usize) -> Self {
        Self {
            active_ms: INTERVAL_MAX_MS.min(INTERVAL_MS + PER_PEER_MS * peers as u64),
            idle_ms: (IDLE_SPACING_MS * keepalives as u64).clamp(INTERVAL_MS, KEEPALIVE_MS),
        }
    }
}

impl Default for Pace {
    fn default() -> Self {
        Self::new(0, 0)
    }
}

impl Peer {
    /// Records a packet of a container.
    pub(in crate::steering) fn note_traffic(&mut self, now_ms: u64) {
        self.activity.note_traffic(now_ms);
    }

    pub(super) fn is_active(&self, now_ms: u64) -> bool {
        self.activity.is_active(now_ms)
    }

    /// Whether it needs routine checks even without traffic.
    pub(in crate::steering) fn needs_keepalives(&self, now_ms: u64) -> bool {
        if !self.works(now_ms) {
            return !self.spec.is_down;
        }
        let is_local = self.spec.local.is_some()
            && self.observed == self.spec.local
            && self.selected == self.spec.preferred.map(Way::Direct);
        !is_local || self.is_diverted()
    }

    /// Whether a missing or better path is worth a search.
    pub(super) fn is_worth_search(&self, now_ms: u64) -> bool {
        !self.spec.is_down || self.is_active(now_ms)
    }

    /// Returns the interval between its routine checks; `None` if it gets none.
    pub(in crate::steering) fn interval_ms(&self, now_ms: u64, pace: Pace) -> Option<u64> {
        if self.is_active(now_ms) {
            return Some(pace.active_ms);
        }
        self.needs_keepalives(now_ms).then_some(pace.idle_ms)
    }

    /// Returns the factor by which the pauses between its searches grow while it is idle.
    pub(super) fn slowdown(&self, now_ms: u64, pace: Pace) -> u64 {
        if self.is_active(now_ms) {
            return 1;
        }
        pace.idle_ms / INTERVAL_MS
    }

    /// Whether it has the best possible path, and nothing is due. That holds for most peers of a large cluster.
    pub(in crate::steering) fn is_resting(&self, now_ms: u64, pace: Pace) -> bool {
        let [trial] = &self.trials[..] else {
            return false;
        };
        let is_best = self.selected == Some(trial.way) && self.rank(trial.way) <= self.best_rank();
        is_best
            && self.troubled_ms.is_none()
            && !self.is_reviewed()
            && !self.needs_load(now_ms)
            && trial.is_settled()
            && !trial.is_due(now_ms, self.interval_ms(now_ms, pace))
    }
}
