//! Judges one tunnel by the replies to its probes.
//!
//! ```text
//!  healthy --a probe is overdue--> suspect --evidence, confirmed by the peer's agent--> faulty
//!     ^                               |                                                   |
//!     '-------100 clean probes--------'<------a reply that contradicts the fault----------'
//! ```
//!
//! Suspects and lossy tunnels get many probes, all other tunnels few. A fault that returns soon needs a longer clean time to
//! end, which damps flapping.
#![deny(clippy::disallowed_methods, reason = "a pure module")]

mod evidence;

use std::mem::discriminant;
use std::net::SocketAddr;
use std::time::Duration;

use weft_api::types::{PathFault, TestPackets};
use weft_base::backoff::Backoff;
use weft_overlay::reach::ProbeKind;

use self::evidence::{Evidence, Losses, Probe};

/// Time since the start of the monitor.
pub(super) type Moment = Duration;

/// Age at which an unanswered probe raises a suspicion, and at which it counts as lost.
const OVERDUE: Duration = Duration::from_millis(900);
const TIMEOUT: Duration = Duration::from_millis(1500);
/// Every so many probes, one is a full-sized echo, and one a timestamp. The rest are TCP connections.
const LARGE_EVERY: u16 = 5;
const TIMESTAMP_EVERY: u16 = 10;
/// Connections in a row that a tunnel loses, without losing ICMP, if it passes only that.
const OFFLOAD_PROBES: u32 = 21;
/// A tunnel is blocked after this many lost probes in a row that span this time.
const BLOCKED: (u32, Duration) = (10, Duration::from_millis(2500));
/// Results of connections that are kept.
const WINDOW: usize = 200;
/// A tunnel is lossy from this number and share of lost probes, in this many gaps. One interruption is no loss.
const LOSSY_PROBES: u64 = 8;
const LOSSY_PERCENT: u64 = 5;
const LOSSY_GAPS: usize = 3;
/// Loss from which another backend is better, and the probes that must show it.
const AVOIDED_PERCENT: u64 = 50;
const AVOIDED_PROBES: u64 = 50;
/// Full-sized probes in a row that a narrow tunnel loses.
const NARROW_PROBES: u32 = 8;
/// Connections with at most one loss that end a suspicion.
const CLEAN_PROBES: usize = 100;
/// Further clean time that a fault needs if it has returned within [`RELAPSE`].
const HOLD: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(120));
const RELAPSE: Duration = Duration::from_secs(300);

/// A blocked tunnel whose directions are unknown.
pub(super) const BLOCKED_FAULT: PathFault = PathFault::Blocked {
    arrives: None,
    returns: None,
};

/// State of the tunnel to one node.
#[derive(Debug, Default)]
pub(super) struct PathHealth {
    /// The destination on the underlay, if it can change.
    next_hop: Option<SocketAddr>,
    /// Size of full-sized probes inside the tunnel.
    pub(super) mtu: u32,
    sequence: u16,
    evidence: Evidence,
    fault: Option<PathFault>,
    is_avoided: bool,
    /// Since when a faulty tunnel has been clean.
    clean_since: Option<Moment>,
    /// End of the last fault, and the number of faults in a row that returned soon.
    recovered: Option<Moment>,
    relapses: u32,
}

/// A fault that only the absence of the peer's agent could explain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Suspicion {
    pub(super) fault: PathFault,
    /// Time of the first lost probe.
    pub(super) since: Moment,
}

fn is_large(sequence: u16) -> bool {
    sequence % LARGE_EVERY == LARGE_EVERY - 1
}

fn is_connection(sequence: u16) -> bool {
    !is_large(sequence) && !sequence.is_multiple_of(TIMESTAMP_EVERY)
}

impl PathHealth {
    /// Takes the current destination on the underlay, and forgets the probes of another one. Returns whether it did.
    pub(super) fn follow(&mut self, next_hop: SocketAddr) -> bool {
        let has_moved = self.next_hop.is_some_and(|former| former != next_hop);
        if has_moved {
            *self = Self {
                mtu: self.mtu,
                sequence: self.sequence,
                ..Self::default()
            };
        }
        self.next_hop = Some(next_hop);
        has_moved
    }

    /// Continues with a tunnel that an earlier agent has avoided.
    pub(super) fn avoided() -> Self {
        Self {
            fault: Some(BLOCKED_FAULT),
            is_avoided: true,
            ..Self::default()
        }
    }

    pub(super) fn fault(&self) -> Option<PathFault> {
        self.fault
    }

    pub(super) fn is_avoided(&self) -> bool {
        self.is_avoided
    }

    /// Whether probes show that it works. An untested tunnel has no fault either.
    pub(super) fn is_proven(&self) -> bool {
        self.evidence.has_passed && self.evidence.only_icmp.is_none() && !self.is_avoided
    }

    /// Whether it needs many probes.
    pub(super) fn is_suspect(&self) -> bool {
        self.evidence.is_suspect
    }

    /// Whether the latest probes of all sizes are lost.
    pub(super) fn is_silent(&self) -> bool {
        let is_silent = self.evidence.silence.is_some_and(|losses| losses.count > 1);
        is_silent || matches!(self.fault, Some(PathFault::Blocked { .. })) && !self.is_suspect()
    }

    /// Whether it has lost its last full-sized probe, but not the small ones.
    pub(super) fn loses_large(&self) -> bool {
        self.evidence.large.is_some() && self.evidence.silence.is_none()
    }

    /// Records a probe of one kind, whatever the size of an echo. Returns its number and its kind.
    pub(super) fn send_kind(&mut self, kind: ProbeKind, now: Moment) -> (u16, ProbeKind) {
        while discriminant(&self.kind_of(self.sequence)) != discriminant(&kind) {
            self.sequence = self.sequence.wrapping_add(1);
        }
        self.send(now)
    }

    fn kind_of(&self, sequence: u16) -> ProbeKind {
        if is_connection(sequence) {
            ProbeKind::Connection
        } else if is_large(sequence) {
            ProbeKind::Echo(self.mtu)
        } else {
            ProbeKind::Timestamp
        }
    }

    /// Records a probe. Returns its number and its kind.
    pub(super) fn send(&mut self, now: Moment) -> (u16, ProbeKind) {
        let sequence = self.sequence;
        self.sequence = sequence.wrapping_add(1);
        self.evidence.pending.push_back(Probe {
            sequence,
            sent: now,
            is_answered: false,
        });
        (sequence, self.kind_of(sequence))
    }

    /// Whether all probes have been answered.
    pub(super) fn is_answered(&self) -> bool {
        self.evidence.pending.iter().all(|probe| probe.is_answered)
    }

    /// Judges a burst of probes, without [`Self::advance`]. Also returns their round trips.
    pub(super) fn conclude(mut self) -> (Option<PathFault>, TestPackets) {
        self.evidence.suspect();
        let probes = std::mem::take(&mut self.evidence.pending);
        let lost = probes.iter().filter(|probe| !probe.is_answered).count();
        let packets = TestPackets {
            sent: probes.len() as u64,
            lost: lost as u64,
        };
        if lost == probes.len() {
            return (Some(BLOCKED_FAULT), packets);
        }
        probes
            .into_iter()
            .for_each(|probe| self.evidence.record(probe));
        (self.evidence.loss().map(|loss| loss.fault), packets)
    }

    pub(super) fn answered(&mut self, sequence: u16) {
        let mut pending = self.evidence.pending.iter_mut();
        if let Some(probe) = pending.find(|probe| probe.sequence == sequence) {
            probe.is_answered = true;
        }
    }

    /// Evaluates the probes. Call it after all replies that have arrived were passed to [`Self::answered`].
    pub(super) fn advance(&mut self, now: Moment) {
        let is_over = |probe: &mut Probe| probe.is_answered || now >= probe.sent + TIMEOUT;
        while let Some(probe) = self.evidence.pending.pop_front_if(is_over) {
            if self.is_unexpected(probe) {
                self.evidence.suspect();
            }
            self.clean_since.take_if(|_| !probe.is_answered);
            self.evidence.record(probe);
        }
        let oldest = self.evidence.pending.front();
        if self.fault.is_none() && oldest.is_some_and(|probe| now >= probe.sent + OVERDUE) {
            self.evidence.suspect();
        }
        if let (Some(PathFault::Lossy(_)), Some(loss)) = (self.fault, self.evidence.loss()) {
            self.set_fault(loss.fault);
        }
        if self.evidence.is_suspect
            && self.evidence.has_clean_window()
            && self.evidence.large_loss().is_none()
        {
            self.evidence.is_suspect = self.evidence.large.is_some() && !self.is_narrow();
            if self.evidence.large.is_none() {
                self.clean_since = self.fault.map(|_| now);
            }
        }
        let hold = self
            .relapses
            .checked_sub(1)
            .map(|earlier| HOLD.nth(earlier));
        if self
            .clean_since
            .is_some_and(|since| now >= since + hold.unwrap_or_default())
        {
            (self.fault, self.is_avoided, self.clean_since) = (None, false, None);
            self.recovered = Some(now);
        }
    }

    /// Returns a new fault that the evidence suggests. A blocked tunnel is reported again, because its direction may
    /// have changed.
    pub(super) fn suspicion(&self) -> Option<Suspicion> {
        let Evidence { silence, large, .. } = self.evidence;
        let is_blocked = |it: &Losses| it.count >= BLOCKED.0 && it.last >= it.first + BLOCKED.1;
        if let Some(silence) = silence.filter(is_blocked) {
            return Some(Suspicion {
                fault: BLOCKED_FAULT,
                since: silence.first,
            });
        }
        let passes_small = self
            .evidence
            .results
            .back()
            .is_some_and(|(_, is_answered)| *is_answered);
        let large = large.filter(|large| {
            large.count >= NARROW_PROBES
                && passes_small
                && !self.evidence.lacks_timestamp
                && !self.evidence.refutes_mtu()
        });
        let narrow = large.map(|large| Suspicion {
            fault: PathFault::Narrow { mtu: self.mtu },
            since: large.first,
        });
        let found = self
            .evidence
            .loss()
            .or(self.evidence.large_loss())
            .or(narrow)?;
        let is_known = self
            .fault
            .is_some_and(|known| discriminant(&known) == discriminant(&found.fault));
        (!is_known).then_some(found)
    }

    /// Accepts a fault.
    pub(super) fn confirm(&mut self, fault: PathFault, now: Moment) {
        if self.fault.is_none() {
            let is_relapse = self.recovered.is_some_and(|at| now < at + RELAPSE);
            self.relapses = if is_relapse { self.relapses + 1 } else { 0 };
        }
        if matches!(fault, PathFault::Blocked { .. }) || fault.passes_only_icmp() {
            self.dismiss();
        }
        self.clean_since = None;
        self.set_fault(fault);
    }

    /// Discards inconclusive evidence. A fault remains until probes contradict it.
    pub(super) fn dismiss(&mut self) {
        self.evidence = Evidence::default();
    }

    fn set_fault(&mut self, fault: PathFault) {
        self.fault = Some(fault);
        self.is_avoided |= match fault {
            PathFault::Lossy(TestPackets { sent, lost }) => {
                fault.passes_only_icmp()
                    || (sent >= AVOIDED_PROBES && lost * 100 >= sent * AVOIDED_PERCENT)
            }
            PathFault::Blocked { .. } | PathFault::Narrow { .. } => true,
        };
    }

    fn is_narrow(&self) -> bool {
        matches!(self.fault, Some(PathFault::Narrow { .. }))
    }

    /// Whether the fate of a probe contradicts the current verdict.
    fn is_unexpected(&self, probe: Probe) -> bool {
        let should_pass = match self.fault {
            _ if self.clean_since.is_some() => true,
            None => true,
            Some(PathFault::Blocked { .. }) => false,
            Some(PathFault::Narrow { .. }) => !is_large(probe.sequence),
            Some(fault) if fault.passes_only_icmp() => !is_connection(probe.sequence),
            Some(PathFault::Lossy(_)) => return true,
        };
        probe.is_answered != should_pass
    }
}

#[cfg(test)]
mod tests;
