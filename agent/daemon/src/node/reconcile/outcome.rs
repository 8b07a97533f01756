//! Publishes the result of a reconciliation, and schedules another attempt after failures.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use weft_base::backoff::Backoff;
use weft_host::config::DEFAULT_RESYNC;
use weft_model::{EndpointId, NetworkId};
use weft_overlay::NetworkPart;

use super::Reconciler;
use crate::node::kernel_state::KernelState;

/// First and longest pause before a failed network is retried.
pub(super) const RETRY: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));

/// Time between full reconciliations, as a multiple of their duration: they use at most 1 % of a processor.
const PAUSE_PER_WORK: u32 = 100;

/// Returns the pause that a comparison of this duration requires. There is none with an interval below the
/// default, which is exact.
fn pause_after(resync: Duration, work: Duration) -> Option<Duration> {
    (resync >= DEFAULT_RESYNC).then(|| work * PAUSE_PER_WORK)
}

/// Returns the time of the next full reconciliation. Notifications report most changes earlier.
pub(super) fn next_full(resync: Duration, started: Instant, ended: Instant) -> Instant {
    let pause = pause_after(resync, ended.duration_since(started));
    ended + resync.max(pause.unwrap_or_default())
}

impl Reconciler {
    /// Limits comparisons after weft's own changes to the same share of a processor as full reconciliations.
    pub(super) fn pace_drift(&mut self, started: Instant, next: &KernelState) {
        let only_compared = next.ops == self.state.borrow().ops;
        if only_compared && let Some(pause) = pause_after(self.resync, started.elapsed()) {
            self.drift.pace(Instant::now() + pause);
        }
    }

    /// Marks all failed objects for another attempt.
    pub(super) fn mark_failed(&mut self) {
        let state = self.state.borrow().clone();
        let networks = state.failed.keys();
        let networks = networks.filter_map(|id| id.parse::<NetworkId>().ok());
        let endpoints = state.endpoints_failed.keys();
        let endpoints = endpoints.filter_map(|id| id.parse::<EndpointId>().ok());
        let rows = endpoints.filter_map(|id| self.view.endpoints.get(&id));
        let mut networks: BTreeSet<NetworkId> =
            networks.chain(rows.map(|row| row.network)).collect();
        let hosts = self.mesh.iter().flat_map(|mesh| mesh.locals.keys());
        if { hosts }.any(|host| state.endpoints_failed.contains_key(host)) {
            networks.extend(self.ingress());
        }
        self.recheck(networks, &NetworkPart::Sandbox);
        self.dirty.members |= state.guard_error.is_some();
        self.routing.retry(state.router_error.is_some());
        if let Some(member) = self.control.membership() {
            self.services.retry(member.node);
        }
    }

    /// Publishes `next`, the state after a reconciliation.
    pub(super) fn finish(&mut self, mut next: KernelState) {
        self.passes.record(next.has_failures());
        if next.is_all_applied() && !self.services.is_behind() {
            next.applied = next.seen;
            self.control.report_applied(next.applied);
        }
        if next.has_failures() {
            // Changes of other networks neither postpone a retry nor lengthen the pause.
            if self.retry_at.is_none() {
                self.retry_at = Some(Instant::now() + self.retry_pause);
                self.retry_pause = RETRY.after(self.retry_pause);
            }
        } else {
            self.retry_at = None;
            self.retry_pause = RETRY.first;
        }
        self.report_notices(&next);
        self.report_problems(&next);
        self.report_repairs(&mut next);
        self.state.send_if_modified(|state| {
            let changed = **state != next;
            *state = Arc::new(next);
            changed
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_reconciliations_are_less_frequent() {
        let after = |resync, took| {
            let started = Instant::now();
            let ended = started + Duration::from_millis(took);
            next_full(Duration::from_secs(resync), started, ended) - ended
        };
        assert_eq!(after(10, 20), Duration::from_secs(10));
        assert_eq!(after(10, 900), Duration::from_secs(90));
        assert_eq!(after(1, 900), Duration::from_secs(1));
    }
}
