//! Control-plane timing, and the limits that follow from it.

use std::time::Duration;

/// Default of [`Timing::election_min`], for which the fixed limits of the control plane are written.
const ELECTION_MIN: Duration = Duration::from_millis(800);

/// Heartbeat, election and failure detection timing. Must be identical on all nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Interval of the leader's heartbeats.
    pub heartbeat: Duration,
    /// Minimum election timeout: time without a heartbeat after which a manager starts an election.
    pub election_min: Duration,
    /// Maximum election timeout.
    pub election_max: Duration,
    /// Time without reports after which a node is marked down.
    pub detection: Duration,
}

impl Default for Timing {
    /// Serves 150 ms round trip together with 100 ms per flush, with some margin.
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(250),
            election_min: ELECTION_MIN,
            election_max: Duration::from_millis(1200),
            detection: Duration::from_secs(2),
        }
    }
}

impl Timing {
    /// Adapts a limit that suits the default timing. A faster timing does not shorten it.
    pub fn scaled(&self, limit: Duration) -> Duration {
        limit.mul_f64(self.election_min.div_duration_f64(ELECTION_MIN).max(1.0))
    }

    /// Returns the time in which a manager must acknowledge a write: one round trip and two flushes.
    pub fn acknowledgement(&self) -> Duration {
        self.election_min * 7 / 10
    }

    /// Returns the `election_min` that allows an acknowledgement to take twice as long as `measured`.
    pub fn election_min_for(measured: Duration) -> Duration {
        measured * 20 / 7
    }

    /// Returns the timeout of a probe, and the time for which one acknowledgement proves a leader.
    pub fn contact(&self) -> Duration {
        self.election_max.max(Duration::from_secs(1))
    }

    /// Returns the time in which the cluster overcomes the loss of a manager.
    pub fn settling(&self) -> Duration {
        self.detection * 2
    }

    /// Returns the interval of a node's reports, so that it is marked down only after four lost ones.
    pub fn report_interval(&self) -> Duration {
        self.detection / 5
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn limits_grow_with_the_timing() {
        let with = |election_min| Timing {
            election_min,
            ..Timing::default()
        };
        let limits = [100, 800, 2400].map(|ms| with(MS * ms).scaled(MS * 1000));
        assert_eq!(limits, [MS * 1000, MS * 1000, MS * 3000]);
        assert!(Timing::default().acknowledgement() > MS * (150 + 2 * 100) * 3 / 2);
        let advised = with(Timing::election_min_for(MS * 700));
        assert_eq!(advised.acknowledgement(), MS * 1400);
    }
}
