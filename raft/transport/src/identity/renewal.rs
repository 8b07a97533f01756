//! Schedule of certificate renewals: pure functions of the validity and a seed.

use std::time::{Duration, SystemTime};

use weft_base::backoff::Backoff;

/// Start and end of the renewal window, in percent of the certificate's lifetime.
const EARLIEST: u64 = 50;
const LATEST: u64 = 80;
/// First and longest pause between attempts; doubled after each failure.
const PAUSE: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(3600));
/// Minimum number of attempts in the remaining lifetime, however long it is.
const ATTEMPTS: u32 = 16;

/// Validity of a certificate.
#[derive(Clone, Copy, Debug)]
pub struct Validity {
    /// Start of the validity.
    pub not_before: SystemTime,
    /// Time of the signature, which is later than `not_before`.
    pub issued: SystemTime,
    /// End of the validity.
    pub not_after: SystemTime,
}

/// Returns the time until a certificate's renewal, which is between 50 and 80 % of its lifetime. Different
/// seeds spread the renewals of certificates that were issued together. A certificate that is not valid yet
/// is due now: the clock was set back after it was signed.
pub fn wait(validity: Validity, now: SystemTime, seed: u64) -> Duration {
    let Validity {
        not_before,
        issued,
        not_after,
    } = validity;
    if now < not_before {
        return Duration::ZERO;
    }
    let life = not_after.duration_since(issued).unwrap_or_default();
    let share = seed as f64 / u64::MAX as f64;
    let due = issued + percent(life, EARLIEST) + percent(life, LATEST - EARLIEST).mul_f64(share);
    due.duration_since(now).unwrap_or_default()
}

fn percent(life: Duration, part: u64) -> Duration {
    life.mul_f64(part as f64 / 100.0)
}

/// Returns the pause after `failures` consecutive failures. `left` is the time until the certificate expires;
/// zero if it has.
pub fn pause(failures: u32, left: Duration) -> Duration {
    PAUSE
        .nth(failures.saturating_sub(1))
        .min((left / ATTEMPTS).max(PAUSE.first))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_secs(86_400);

    #[test]
    fn renewal_starts_in_the_right_window() {
        let issued = SystemTime::UNIX_EPOCH + DAY * 20_000;
        let validity = Validity {
            not_before: issued - DAY,
            issued,
            not_after: issued + DAY * 90,
        };
        let at = |now, seed| wait(validity, now, seed);
        assert_eq!(at(issued, 0), DAY * 45);
        assert_eq!(at(issued, u64::MAX), DAY * 72);
        let between = at(issued, u64::MAX / 3);
        assert!((DAY * 53..DAY * 55).contains(&between), "{between:?}");
        assert_eq!(at(issued + DAY * 44, 0), DAY);
        assert_eq!(at(issued + DAY * 400, u64::MAX), Duration::ZERO);
        assert_eq!(at(issued - DAY * 2, 0), Duration::ZERO);
    }

    #[test]
    fn retries_slow_down_but_fit() {
        let pauses: Vec<_> = (1..=14).map(|n| pause(n, DAY * 30).as_secs()).collect();
        assert_eq!(pauses[..5], [1, 2, 4, 8, 16]);
        assert_eq!(pauses[12..], [3600, 3600]);
        assert_eq!(
            pause(u32::MAX, Duration::from_secs(160)),
            Duration::from_secs(10)
        );
        // Without a valid certificate the node is locked out, so it retries at the shortest interval.
        assert_eq!(pause(9, Duration::ZERO), Duration::from_secs(1));
    }
}
