//! Measures how long the disk takes to flush.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;
use weft_base::mutex;

/// Flushes per transaction, because of redb's two-phase commit.
pub(crate) const FLUSHES_PER_WRITE: u32 = 2;

/// Durations of the store's transactions. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct FlushMeter(Arc<Mutex<Transactions>>);

#[derive(Debug, Default)]
struct Transactions {
    running_since: Option<Instant>,
    /// Newest first.
    latest: [Duration; 3],
}

/// Measured speed of a store's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FlushTimes {
    /// Time per flush in the last transaction.
    pub(crate) last: Duration,
    /// Shortest time per flush in the last three transactions, which ignores single delays.
    pub(crate) sustained: Duration,
    /// Age of the transaction in progress.
    pub(crate) pending: Duration,
}

impl FlushMeter {
    /// Runs and measures a transaction.
    pub(super) fn measure<R>(&self, transaction: impl FnOnce() -> R) -> R {
        let began = Instant::now();
        self.lock().running_since = Some(began);
        let result = transaction();
        let mut known = self.lock();
        known.running_since = None;
        known.latest.rotate_right(1);
        known.latest[0] = began.elapsed();
        result
    }

    pub(super) fn read(&self) -> FlushTimes {
        let known = self.lock();
        let shortest = known.latest.into_iter().min().unwrap_or_default();
        FlushTimes {
            last: known.latest[0] / FLUSHES_PER_WRITE,
            sustained: shortest / FLUSHES_PER_WRITE,
            pending: known
                .running_since
                .map_or(Duration::ZERO, |at| at.elapsed()),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Transactions> {
        mutex::lock(&self.0)
    }
}
