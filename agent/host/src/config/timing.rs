//! Completes and checks the timing of a configuration file.

use std::time::Duration;

use super::Timing;
use super::file::{ConfigDuration, FileTiming};

/// Shortest values that are derived from others.
const SHORTEST_HEARTBEAT: Duration = Duration::from_millis(50);
const SHORTEST_ELECTION_MIN: Duration = Duration::from_millis(150);
const SHORTEST_ELECTION_MAX: Duration = Duration::from_millis(300);

impl FileTiming {
    /// Fills in the defaults, shortened as far as the other values require.
    pub(super) fn into_timing(self) -> Timing {
        let default = Timing::default();
        let chosen = |value: Option<ConfigDuration>| value.map(|duration| duration.0);
        let heartbeat = chosen(self.heartbeat);
        let detection = chosen(self.detection).unwrap_or(default.detection);
        let election_max = chosen(self.election_max)
            .unwrap_or(detection.clamp(SHORTEST_ELECTION_MAX, default.election_max));
        let shortest = heartbeat.map_or(SHORTEST_ELECTION_MIN, |interval| interval * 2);
        let election_min = chosen(self.election_min).unwrap_or(
            (election_max * 2 / 3)
                .max(shortest)
                .min(default.election_min),
        );
        Timing {
            heartbeat: heartbeat
                .unwrap_or((election_min * 5 / 16).clamp(SHORTEST_HEARTBEAT, default.heartbeat)),
            election_min,
            election_max,
            detection,
        }
    }
}

pub(super) fn check(timing: &Timing) -> Result<(), String> {
    let millis = |duration: Duration| duration.as_millis();
    if timing.heartbeat < Duration::from_millis(5) {
        return Err("timing.heartbeat is too short; the minimum is 5ms".to_owned());
    }
    if timing.election_min < timing.heartbeat * 2 {
        return Err(format!(
            "timing.election-min must be at least twice timing.heartbeat ({}ms)",
            millis(timing.heartbeat)
        ));
    }
    if timing.election_max <= timing.election_min {
        return Err(format!(
            "timing.election-max must be longer than timing.election-min ({}ms)",
            millis(timing.election_min)
        ));
    }
    if timing.detection < timing.election_max {
        return Err(format!(
            "timing.detection must not be shorter than timing.election-max ({}ms)",
            millis(timing.election_max)
        ));
    }
    Ok(())
}
