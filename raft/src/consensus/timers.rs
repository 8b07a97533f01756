//! Heartbeat and election timers, and openraft's settings.
//!
//! openraft's election timer starts only after the leader's lease, so values that suit slow links and disks would
//! delay every failover. Its heartbeat interval is fixed at the start, while weft's follows the cluster's protocol. So
//! [`RaftGroup::keep_time`] triggers the heartbeats and the first election after a silence. openraft's own timer elects
//! an only voter, repeats elections that fail, and ends a hand-over that fails.
//!
//! A leader without a quorum pauses its heartbeats, or it would keep the followers that it still reaches from electing
//! another. openraft's `quorum_loss_probe_interval` also stops entries and snapshots, which slow followers need to
//! restore the quorum. So weft times the pause too.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use openraft::{Config, Instant as _, SnapshotPolicy};
use tokio::time::Instant;
use weft_model::timing::Timing;

use super::{Compaction, RaftGroup};

/// Maximum number of log entries per replication request; the log limits their bytes.
const ENTRIES_PER_REQUEST: u64 = 512;
/// Pauses between attempts to reach an unresponsive follower, and their limit.
const BACKOFF: &str = "10ms 25ms 50ms ...100ms";
/// Leases without a quorum before a leader pauses. A stall of busy followers should not cause an election.
const GRACE_LEASES: u32 = 2;
/// Length of each pause in leases, and of the time between two pauses.
const PAUSE_LEASES: u32 = 4;

impl RaftGroup {
    /// Sends heartbeats while this manager leads, and starts an election when its leader falls silent.
    pub(crate) async fn keep_time(&self) {
        let started = Instant::now();
        let keys = RandomState::new();
        // Start of the silence that has already caused an election.
        let mut handled = None;
        let mut elections = self.elections.clone();
        loop {
            let server = self.raft.server_metrics().borrow_watched().clone();
            let (wait, is_silent) = if server.state.is_leader() {
                (self.beat().await, false)
            } else if self.defers_to_longer_log(started) {
                (self.timing().heartbeat, false)
            } else {
                let since = self.replica().last_contact().unwrap_or(started);
                // Each silence has one timeout, however often this loop looks at it.
                let draw = keys.hash_one(since.saturating_duration_since(started));
                let left = election_timeout(self.timing(), draw).saturating_sub(since.elapsed());
                if left.is_zero() {
                    if handled.replace(since) != Some(since) && server.vote.committed {
                        // Fails only if openraft has stopped, which `failed` reports.
                        let _ = self.raft.trigger().elect(true).await;
                    }
                    (self.timing().heartbeat, true)
                } else {
                    (left, false)
                }
            };
            // After a start, the other managers first get the time to report a longer log.
            let is_alone = server.membership_config.voter_ids().eq([server.id]);
            self.allow_elections(is_silent || is_alone || self.replica().last_contact().is_some());
            tokio::select! {
                Ok(()) = elections.changed() => {}
                () = tokio::time::sleep(wait) => {}
            }
        }
    }

    /// Switches openraft's election timer.
    fn allow_elections(&self, allowed: bool) {
        let config = self.raft.runtime_config();
        // Each switch wakes openraft.
        if config.is_elect_enabled() != allowed {
            config.elect(allowed);
        }
    }

    /// Whether this manager leaves the first election to one with more committed entries. It waits longer than a
    /// leader without a quorum pauses, but not for ever: the other one may be unable to win.
    fn defers_to_longer_log(&self, started: Instant) -> bool {
        self.replica().last_contact().is_none()
            && started.elapsed() < self.timing().election_min * PAUSE_LEASES * 3
            && self.lacks_committed()
    }

    /// Whether this leader withholds its heartbeats.
    pub(super) fn is_paused(&self) -> bool {
        if self.is_leader() {
            return false;
        }
        let acknowledged = self.raft.metrics().borrow_watched().last_quorum_acked;
        let without_quorum = match acknowledged {
            Some(at) => at.elapsed(),
            None => self.elections.borrow().noticed.elapsed(),
        };
        is_in_pause(self.timing(), without_quorum)
    }

    /// Sends one heartbeat to each follower; returns the time until the next.
    async fn beat(&self) -> Duration {
        if !self.is_paused() {
            // Fails only if openraft has stopped.
            let _ = self.raft.trigger().heartbeat().await;
        }
        if self.is_leader() {
            self.replica().note_contact();
        }
        self.timing().heartbeat
    }
}

/// Whether a leader pauses after this time without a quorum. Between the pauses, it can regain its followers.
fn is_in_pause(timing: &Timing, without_quorum: Duration) -> bool {
    let Some(overdue) = without_quorum.checked_sub(timing.election_min * GRACE_LEASES) else {
        return false;
    };
    overdue.div_duration_f64(timing.election_min * PAUSE_LEASES) % 2.0 < 1.0
}

/// Returns the election timeout for a random number.
fn election_timeout(timing: &Timing, draw: u64) -> Duration {
    let share = (draw % 1000) as f64 / 1000.0;
    let spread = timing.election_max.saturating_sub(timing.election_min);
    timing.election_min + spread.mul_f64(share)
}

pub(super) fn settings(timing: &Timing, compaction: &Compaction) -> Result<Config, String> {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let lease = timing.election_min;
    let config = Config {
        cluster_name: "weft".to_owned(),
        enable_heartbeat: false,
        enable_elect: false,
        // Without its own heartbeats, openraft passes this on as their timeout.
        heartbeat_interval: millis(timing.acknowledgement()),
        election_timeout_min: millis(lease * 7 / 8),
        election_timeout_max: millis(lease),
        enable_pre_vote: Some(true),
        // A manager may return with an older disk. The leader then sends it the lost entries again.
        allow_log_reversion: Some(true),
        // A restarted leader would campaign at once and without a pre-vote, although its disk may be an older one.
        enable_leader_restore: Some(false),
        max_payload_entries: ENTRIES_PER_REQUEST,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(compaction.snapshot_every),
        max_in_snapshot_log_to_keep: compaction.keep,
        purge_batch_size: 64,
        backoff: Some(BACKOFF.to_owned()),
        ..Config::default()
    };
    config.validate().map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_alternate_with_heartbeats() {
        let pauses = |ms| is_in_pause(&Timing::default(), Duration::from_millis(ms));
        assert_eq!([0, 1590, 4810, 7990].map(pauses), [false; 4]);
        assert_eq!([1610, 4790, 8010].map(pauses), [true; 3]);
    }
}
