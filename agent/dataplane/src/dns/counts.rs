//! Counters of DNS queries.

use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};
use weft_lb::dns::ResponseKind;

/// Number of queries since the process started, by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsCounts {
    /// Answered with records.
    pub answered: u64,
    /// The name exists, but has no such records.
    pub no_data: u64,
    /// The name does not exist (NXDOMAIN).
    pub no_name: u64,
    /// Refused because of the kind of query.
    pub refused: u64,
    /// Malformed queries.
    pub malformed: u64,
    /// Forwarded and answered.
    pub forwarded: u64,
    /// Forwarded without a usable response.
    pub failed: u64,
    /// Not forwarded because of a limit.
    pub limited: u64,
    /// Packets from DNS servers that do not match the query.
    pub strays: u64,
}

/// The counters themselves.
#[derive(Debug, Default)]
pub(super) struct DnsCounters {
    answered: AtomicU64,
    no_data: AtomicU64,
    no_name: AtomicU64,
    refused: AtomicU64,
    pub(super) malformed: AtomicU64,
    pub(super) forwarded: AtomicU64,
    pub(super) failed: AtomicU64,
    pub(super) limited: AtomicU64,
    pub(super) strays: AtomicU64,
}

impl DnsCounters {
    /// Counts a response from this node's own data.
    pub(super) fn answer(&self, kind: ResponseKind) {
        add(match kind {
            ResponseKind::Answered => &self.answered,
            ResponseKind::NoData => &self.no_data,
            ResponseKind::NoName => &self.no_name,
            ResponseKind::Refused => &self.refused,
            ResponseKind::Malformed => &self.malformed,
        });
    }

    /// Returns the current values.
    pub(super) fn read(&self) -> DnsCounts {
        let read = |count: &AtomicU64| count.load(Ordering::Relaxed);
        DnsCounts {
            answered: read(&self.answered),
            no_data: read(&self.no_data),
            no_name: read(&self.no_name),
            refused: read(&self.refused),
            malformed: read(&self.malformed),
            forwarded: read(&self.forwarded),
            failed: read(&self.failed),
            limited: read(&self.limited),
            strays: read(&self.strays),
        }
    }
}

/// Increments a counter.
pub(super) fn add(count: &AtomicU64) {
    count.fetch_add(1, Ordering::Relaxed);
}
