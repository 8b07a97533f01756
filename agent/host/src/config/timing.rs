//! Completes and checks the timing of a configuration file.

use std::time::Duration;

use super::Timing;
use super::file::{ConfigDuration, FileTiming};

/// The values in the file that 0.1.0 and 0.2.0 install. Nobody chose them, and they fail on slow links and disks.
const EARLIER_DEFAULTS: Timing = Timing {
    heartbeat: Duration::from_millis(50),
    election_min: Duration::from_millis(150),
    election_max: Duration::from_millis(300),
    detection: Duration::from_secs(1),
};

impl FileTiming {
    /// Fills in the defaults, shortened as far as the other values require.
    pub(super) fn into_timing(self) -> Timing {
        let (default, earlier) = (Timing::default(), EARLIER_DEFAULTS);
        let chosen = |value: Option<ConfigDuration>, earlier| {
            value.map(|it| it.0).filter(|it| *it != earlier)
        };
        let heartbeat = chosen(self.heartbeat, earlier.heartbeat);
        let detection = chosen(self.detection, earlier.detection).unwrap_or(default.detection);
        let election_max = chosen(self.election_max, earlier.election_max).unwrap_or(
            default
                .election_max
                .min(detection)
                .max(earlier.election_max),
        );
        let shortest = heartbeat.map_or(earlier.election_min, |it| it * 2);
        let election_min = chosen(self.election_min, earlier.election_min).unwrap_or(
            (election_max * 2 / 3)
                .max(shortest)
                .min(default.election_min),
        );
        Timing {
            heartbeat: heartbeat
                .unwrap_or((election_min * 5 / 16).clamp(earlier.heartbeat, default.heartbeat)),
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
