//! Limits the unacknowledged bytes of a pipe so that they cause little queueing, like LEDBAT (RFC 6817).

use std::time::Duration;

/// Queueing from which the window shrinks. Raft's default timing tolerates 150 ms.
const TARGET: Duration = Duration::from_millis(40);
/// The window is sent in this many frames, so that acknowledgements arrive steadily.
const PARTS: usize = 4;
pub(super) const SMALLEST_FRAME: usize = 8 << 10;
const SMALLEST: usize = PARTS * SMALLEST_FRAME;

#[derive(Debug)]
pub(super) struct Window {
    bytes: usize,
    limit: usize,
    /// The shortest round trip so far, which had no queue.
    base: Duration,
}

impl Window {
    pub(super) fn new(limit: usize) -> Self {
        Self {
            bytes: SMALLEST,
            limit,
            base: Duration::MAX,
        }
    }

    pub(super) fn has_room(&self, in_flight: usize) -> bool {
        in_flight < self.bytes
    }

    pub(super) fn frame_bytes(&self) -> usize {
        self.bytes / PARTS
    }

    /// Takes an acknowledgement of `length` bytes. The window changes by at most half in each round trip.
    pub(super) fn adjust(&mut self, length: usize, round_trip: Duration, in_flight: usize) {
        self.base = self.base.min(round_trip);
        if round_trip - self.base > TARGET {
            self.bytes = self.bytes.saturating_sub(length / 2).max(SMALLEST);
        } else if 2 * in_flight >= self.bytes {
            // An unused window says nothing about the link.
            self.bytes = (self.bytes + length / 2).min(self.limit);
        }
    }
}
