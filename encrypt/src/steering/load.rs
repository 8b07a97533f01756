//! Loads a way with trains of large probes. A provider's rate limit passes single probes, but drops most of a train.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// Probes in each train. With one train per tick, that is about 600 kbit/s.
pub(super) const TRAIN: u64 = 16;
/// Probes that a verdict needs, the loss from which a way is throttled, and the loss up to which it is free.
const SAMPLE: u64 = 4 * TRAIN;
const THROTTLED_PERCENT: u64 = 30;
const FREE_PERCENT: u64 = 10;

/// The trains on one way. They end in time, which limits their number.
#[derive(Clone, Debug, Default)]
pub(super) struct Load {
    until_ms: u64,
    sent: u64,
    unanswered: BTreeSet<u64>,
}

impl Load {
    pub(super) fn until(until_ms: u64) -> Self {
        Self {
            until_ms,
            ..Self::default()
        }
    }

    pub(super) fn has_begun(&self) -> bool {
        self.until_ms > 0
    }

    pub(super) fn is_running(&self, now_ms: u64) -> bool {
        now_ms < self.until_ms
    }

    /// Records a train with these numbers.
    pub(super) fn send(&mut self, sequences: RangeInclusive<u64>) {
        self.sent += TRAIN;
        self.unanswered.extend(sequences);
    }

    /// Records an answer. Returns whether it belongs to a train.
    pub(super) fn answered(&mut self, sequence: u64) -> bool {
        self.unanswered.remove(&sequence)
    }

    fn loss_percent(&self) -> Option<u64> {
        (self.sent >= SAMPLE).then(|| 100 * self.unanswered.len() as u64 / self.sent)
    }

    pub(super) fn is_throttled(&self) -> bool {
        self.loss_percent()
            .is_some_and(|loss| loss >= THROTTLED_PERCENT)
    }

    pub(super) fn is_free(&self) -> bool {
        self.loss_percent().is_some_and(|loss| loss <= FREE_PERCENT)
    }
}
