//! Length of the log.

use weft_model::Revision;

/// Log compaction settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compaction {
    /// Number of log entries between snapshots.
    pub snapshot_every: u64,
    /// Entries to keep before the snapshot, so that a follower that was briefly disconnected does not
    /// need a snapshot.
    pub keep: u64,
}

impl Default for Compaction {
    /// A snapshot every 4,096 entries, with 1,024 kept: a few megabytes of log.
    fn default() -> Self {
        Self {
            snapshot_every: 4096,
            keep: 1024,
        }
    }
}

/// Status of the log and its snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreStatus {
    /// Index of the last entry in the log.
    pub last_log: Revision,
    /// Index of the last applied entry.
    pub applied: Revision,
    /// Index of the last entry in the snapshot.
    pub snapshot: Revision,
    /// Index of the last entry purged from the log.
    pub purged: Revision,
}
