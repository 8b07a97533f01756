//! Decides on which ports a backend fails.
//!
//! The counters of real traffic only select the ports to examine. A verdict needs several looks at the container's
//! sockets, and probes that go unanswered as well. So neither a banned client nor a rate limit takes a backend out.
#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;
use weft_base::backoff::Backoff;
use weft_model::{FAILING_PORTS_MAX, Protocol, TargetPort};

/// Consecutive looks after which a closed port fails.
const CLOSED_LOOKS: u32 = 2;
/// The same for a port that ignores its clients, which a busy server also does for a moment.
const IGNORING_LOOKS: u32 = 5;
/// Looks from one examination without a reason to the next.
const ROUTINE_LOOKS: u32 = 5;
/// A port that is not expected to be open is examined if it turns clients away twice within this time. A port scan or
/// the last packets of a call do so only once.
const MISS_MEMORY: Duration = Duration::from_secs(60);
/// A port that fails again within this time must work for a while before it returns, longer after each relapse.
const RELAPSE_MEMORY: Duration = Duration::from_secs(300);
const PROBATION: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(120));
/// Limit for the remembered misses.
const MISSES_MAX: usize = 1024;

/// The ports with packets since the previous look.
#[derive(Debug, Default)]
pub(super) struct Traffic {
    pub(super) attempted: BTreeSet<TargetPort>,
    pub(super) answered: BTreeSet<TargetPort>,
}

/// The sockets of a container.
#[derive(Debug, Default)]
pub(super) struct Sockets {
    /// Ports that clients can reach.
    pub(super) open: BTreeSet<TargetPort>,
    /// The numbers of the connections that the server has not accepted yet.
    pub(super) waiting: BTreeMap<TargetPort, BTreeSet<u64>>,
}

/// The expected and the exempt ports of a service's backends.
#[derive(Debug, Default)]
pub(super) struct Expectation {
    /// Ports that should be open at all times.
    pub(super) steady: BTreeSet<TargetPort>,
    /// Ports that never count as failing.
    pub(super) exempt: BTreeSet<TargetPort>,
}

/// The state of one backend's ports.
#[derive(Debug, Default)]
pub(super) struct Verdicts {
    suspects: BTreeMap<TargetPort, Suspect>,
    /// When each port has last turned a client away.
    misses: BTreeMap<TargetPort, Instant>,
    recoveries: BTreeMap<TargetPort, Recovery>,
    looks: u32,
    has_traffic: bool,
}

#[derive(Debug, Default)]
struct Suspect {
    failing_since: Option<Instant>,
    bad_looks: u32,
    works_since: Option<Instant>,
    /// Failures of the port shortly before this one.
    relapses: u32,
    /// Its unaccepted connections at the previous look.
    waiting: BTreeSet<u64>,
    /// Whether it was probed after the previous look.
    is_probed: bool,
}

#[derive(Clone, Copy, Debug)]
struct Recovery {
    at: Instant,
    relapses: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Finding {
    Works,
    Closed,
    Ignores,
    Undecided,
}

impl Verdicts {
    /// Starts with the verdicts that the cluster knows.
    pub(super) fn new(failing: impl Iterator<Item = TargetPort>, now: Instant) -> Self {
        let suspect = || Suspect {
            failing_since: Some(now),
            ..Suspect::default()
        };
        Self {
            suspects: failing.map(|port| (port, suspect())).collect(),
            ..Self::default()
        }
    }

    /// Takes a look. `read` is called only if there is a reason, and nothing is decided without its result. Returns the
    /// TCP ports to probe before the next look.
    pub(super) fn look(
        &mut self,
        expected: &Expectation,
        traffic: &Traffic,
        read: impl FnOnce() -> Option<Sockets>,
        now: Instant,
    ) -> Vec<u16> {
        self.note_misses(expected, traffic, now);
        self.looks = self.looks.wrapping_add(1);
        self.has_traffic |= !traffic.attempted.is_empty();
        let is_routine = self.looks.is_multiple_of(ROUTINE_LOOKS)
            && (std::mem::take(&mut self.has_traffic) || !expected.steady.is_empty());
        let Some(sockets) = (is_routine || !self.suspects.is_empty())
            .then(read)
            .flatten()
        else {
            return Vec::new();
        };
        for port in expected
            .steady
            .difference(&sockets.open)
            .chain(sockets.waiting.keys())
        {
            self.suspect(*port);
        }
        self.recoveries
            .retain(|_, recovery| now < recovery.at + RELAPSE_MEMORY);
        self.suspects.retain(|port, suspect| {
            let finding = suspect.examine(*port, traffic, &sockets);
            !expected.exempt.contains(port)
                && suspect.record(*port, finding, &mut self.recoveries, now)
        });
        self.make_room(expected);
        let probed = self
            .suspects
            .iter()
            .filter(|(_, suspect)| suspect.is_probed);
        probed.map(|(port, _)| port.number).collect()
    }

    pub(super) fn failing(&self) -> BTreeSet<TargetPort> {
        let failing = self
            .suspects
            .iter()
            .filter(|(_, suspect)| suspect.failing_since.is_some());
        failing.map(|(port, _)| *port).collect()
    }

    fn note_misses(&mut self, expected: &Expectation, traffic: &Traffic, now: Instant) {
        self.misses.retain(|_, at| now < *at + MISS_MEMORY);
        for port in traffic.attempted.difference(&traffic.answered) {
            if expected.exempt.contains(port) {
                continue;
            }
            if expected.steady.contains(port) || self.misses.remove(port).is_some() {
                self.suspect(*port);
            } else if self.misses.len() < MISSES_MAX {
                self.misses.insert(*port, now);
            }
        }
    }

    fn suspect(&mut self, port: TargetPort) {
        if self.suspects.len() < 2 * FAILING_PORTS_MAX {
            self.suspects.entry(port).or_default();
        }
    }

    /// Forgets the oldest failures beyond the limit, those of steady ports last.
    fn make_room(&mut self, expected: &Expectation) {
        let mut failing = Vec::from_iter(self.failing());
        let excess = failing.len().saturating_sub(FAILING_PORTS_MAX);
        failing.sort_by_key(|port| {
            (
                expected.steady.contains(port),
                self.suspects[port].failing_since,
            )
        });
        // Steady ports come back at once, so the same ones must stay.
        if failing
            .first()
            .is_some_and(|port| expected.steady.contains(port))
        {
            failing.reverse();
        }
        for port in &failing[..excess] {
            self.suspects.remove(port);
        }
    }
}

impl Suspect {
    fn examine(&mut self, port: TargetPort, traffic: &Traffic, sockets: &Sockets) -> Finding {
        let is_open = sockets.open.contains(&port);
        let was_asked = self.is_probed || traffic.attempted.contains(&port);
        let before = std::mem::replace(
            &mut self.waiting,
            sockets.waiting.get(&port).cloned().unwrap_or_default(),
        );
        self.is_probed = is_open && port.protocol == Protocol::Tcp;
        if !is_open {
            Finding::Closed
        } else if port.protocol == Protocol::Udp {
            Finding::Works
        } else if !before.is_empty() {
            // The kernel of a stalled server still answers, until the queue is full.
            if before.is_subset(&self.waiting) {
                Finding::Ignores
            } else {
                Finding::Works
            }
        } else if !self.waiting.is_empty() {
            Finding::Undecided
        } else if traffic.answered.contains(&port) {
            Finding::Works
        } else if was_asked {
            Finding::Ignores
        } else {
            Finding::Undecided
        }
    }

    /// Returns whether the port remains a suspect.
    fn record(
        &mut self,
        port: TargetPort,
        finding: Finding,
        recoveries: &mut BTreeMap<TargetPort, Recovery>,
        now: Instant,
    ) -> bool {
        let limit = match finding {
            Finding::Undecided => return true,
            Finding::Closed => CLOSED_LOOKS,
            Finding::Ignores => IGNORING_LOOKS,
            Finding::Works if self.failing_since.is_none() => return false,
            Finding::Works => {
                let relapses = self.relapses;
                let probation = relapses
                    .checked_sub(1)
                    .map_or(Duration::ZERO, |earlier| PROBATION.nth(earlier));
                let has_recovered = now >= *self.works_since.get_or_insert(now) + probation;
                if has_recovered {
                    recoveries.insert(port, Recovery { at: now, relapses });
                }
                return !has_recovered;
            }
        };
        self.works_since = None;
        self.bad_looks = self.bad_looks.saturating_add(1);
        if self.bad_looks >= limit && self.failing_since.is_none() {
            self.failing_since = Some(now);
            self.relapses = recoveries
                .get(&port)
                .map_or(0, |recovery| recovery.relapses.saturating_add(1));
        }
        true
    }
}

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    reason = "the tests need an instant to count from"
)]
mod tests;
