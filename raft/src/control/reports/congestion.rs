//! Notices when the reports of many nodes are late, but arrive. The managers are then too busy, and silence says little
//! about a worker.

#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

/// Late reports within the detection time that a few lossy links do not explain.
const LATE_REPORTS: usize = 10;
/// Silence after which a worker is down despite congestion, in multiples of the detection time.
const PATIENCE: u32 = 30;

#[derive(Debug, Default)]
pub(super) struct Congestion {
    /// Arrival of the last late reports.
    late: VecDeque<Instant>,
    noticed: Option<Instant>,
}

impl Congestion {
    /// Records a report of a ready node that follows its last one after `gap`.
    pub(super) fn hear(&mut self, gap: Duration, now: Instant, detection: Duration) {
        if gap <= detection * 3 / 4 {
            return;
        }
        self.late.push_back(now);
        if self.late.len() == LATE_REPORTS {
            let first = self.late.pop_front();
            if first.is_some_and(|first| now.duration_since(first) <= detection) {
                self.noticed = Some(now);
            }
        }
    }

    /// Whether a worker's `silence` may be due to congestion, which nodes overcome within `recovery`.
    pub(super) fn excuses(
        &self,
        silence: Duration,
        now: Instant,
        (detection, recovery): (Duration, Duration),
    ) -> bool {
        let is_recent = self
            .noticed
            .is_some_and(|at| now.duration_since(at) < recovery);
        is_recent && silence < detection * PATIENCE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "any start will do")]
    fn many_late_reports_excuse_silence_for_a_while() {
        let (start, seconds) = (Instant::now(), Duration::from_secs);
        let (detection, recovery) = (seconds(2), seconds(8));
        let mut congestion = Congestion::default();
        let excuses = |it: &Congestion, silence, at| {
            it.excuses(seconds(silence), start + seconds(at), (detection, recovery))
        };
        // One node with a bad link, among many punctual ones.
        for at in (0..100).map(|second| start + seconds(second)) {
            congestion.hear(seconds(2), at, detection);
            (0..20).for_each(|_| congestion.hear(seconds(1), at, detection));
        }
        assert!(!excuses(&congestion, 3, 100));
        (0..LATE_REPORTS)
            .for_each(|_| congestion.hear(seconds(2), start + seconds(100), detection));
        assert!(excuses(&congestion, 3, 107) && excuses(&congestion, 59, 107));
        assert!(!excuses(&congestion, 3, 108) && !excuses(&congestion, 60, 107));
    }
}
