//! The evidence about one way to a peer.

use std::collections::VecDeque;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::NodeNumber;
use super::load::Load;

/// Pause after a probe while a way is in doubt. It is below a tick, so that each tick sends one.
const RETRY_MS: u64 = 200;
/// Time without an answer after which other ways are tried, and after which this one has failed.
const SUSPECT_MS: u64 = 1_000;
pub(super) const LOST_MS: u64 = 2_500;
/// Answers that a way needs to replace one that works.
const STEADY: u8 = 3;
/// Probes whose answers still count: those of a few seconds.
const OUTSTANDING: usize = 12;
/// One in so many probes is large, and every second one during an examination.
const LARGE_EVERY: u64 = 16;
/// Probes that a verdict on a way's quality needs, and the loss from which it is poor.
const SAMPLE: u64 = 16;
const POOR_PERCENT: u64 = 30;

/// How packets reach a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Way {
    Direct(SocketAddr),
    Relayed(NodeNumber),
}

impl Way {
    pub(super) fn relay(self) -> Option<NodeNumber> {
        match self {
            Self::Direct(_) => None,
            Self::Relayed(relay) => Some(relay),
        }
    }
}

/// Counts the answered and the lost probes of a working way.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tally {
    answered: u64,
    /// A later probe has an answer. Mere delay loses none.
    pub(super) lost: u64,
}

impl Tally {
    pub(super) fn is_clean(self) -> bool {
        self.answered >= SAMPLE && self.lost == 0
    }

    pub(super) fn is_poor(self) -> bool {
        let total = self.answered + self.lost;
        total >= SAMPLE && 100 * self.lost >= POOR_PERCENT * total
    }

    pub(super) fn is_as_good_as(self, other: Self) -> bool {
        self.answered >= SAMPLE && self.lost <= other.lost
    }
}

/// A probe to send.
#[derive(Clone, Copy, Debug)]
pub(super) struct Due {
    pub(super) way: Way,
    pub(super) sequence: u64,
    pub(super) is_large: bool,
}

/// A way that gets probes.
#[derive(Debug)]
pub(super) struct Trial {
    pub(super) way: Way,
    /// When it ends, unless it is in use.
    pub(super) until_ms: u64,
    /// Of the last answer.
    pub(super) round_trip_ms: u64,
    pub(super) tally: Tally,
    pub(super) load: Load,
    /// Until then it gets a probe with each tick.
    examined_until_ms: u64,
    probes: u64,
    /// Answers since it last failed.
    answers: u8,
    /// The probes after the last one that was answered, the oldest first.
    outstanding: VecDeque<Sent>,
    /// When the first of them left.
    silent_since_ms: Option<u64>,
    sent_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    sequence: u64,
    at_ms: u64,
}

impl Trial {
    pub(super) fn new(way: Way) -> Self {
        Self {
            way,
            until_ms: 0,
            round_trip_ms: 0,
            tally: Tally::default(),
            load: Load::default(),
            examined_until_ms: 0,
            probes: 0,
            answers: 0,
            outstanding: VecDeque::new(),
            silent_since_ms: None,
            sent_ms: None,
        }
    }

    /// Continues with a way that worked for another process.
    pub(super) fn proven(way: Way) -> Self {
        Self {
            answers: STEADY,
            ..Self::new(way)
        }
    }

    pub(super) fn works(&self, now_ms: u64) -> bool {
        self.answers > 0 && self.silence_ms(now_ms) < LOST_MS
    }

    /// Whether it works, and has missed no more than a few probes.
    pub(super) fn is_sound(&self, now_ms: u64) -> bool {
        self.answers > 0 && self.silence_ms(now_ms) < SUSPECT_MS
    }

    pub(super) fn is_steady(&self, now_ms: u64) -> bool {
        self.answers >= STEADY && self.is_sound(now_ms)
    }

    /// Whether it works, and all its probes have been answered.
    pub(super) fn is_settled(&self) -> bool {
        self.answers >= STEADY && self.silent_since_ms.is_none() && self.tally.lost == 0
    }

    fn silence_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.silent_since_ms.unwrap_or(now_ms))
    }

    /// Whether a probe is due. A way that has failed gets no more than one that works. Without an
    /// interval, it gets no routine probes.
    pub(super) fn is_due(&self, now_ms: u64, interval_ms: Option<u64>) -> bool {
        // On a long path, the last probe may merely be on its way. Repeating it would keep one on its way for ever.
        let is_overdue = self.silence_ms(now_ms) > self.round_trip_ms.min(SUSPECT_MS / 2) * 3 / 2;
        let is_in_doubt = self.answers < STEADY || is_overdue || now_ms < self.examined_until_ms;
        let pause_ms = if is_in_doubt && self.silence_ms(now_ms) < LOST_MS {
            Some(RETRY_MS)
        } else {
            interval_ms
        };
        self.sent_ms
            .is_none_or(|at| pause_ms.is_some_and(|pause_ms| now_ms >= at + pause_ms))
    }

    /// Whether a train follows its next probe. A line that merely queues them gets no more than it carries.
    pub(super) fn takes_train(&self, now_ms: u64) -> bool {
        self.load.is_running(now_ms) && self.silence_ms(now_ms) < SUSPECT_MS / 2
    }

    /// Whether it has got a probe so recently that its answer may still be on the way.
    pub(super) fn is_fresh(&self, now_ms: u64) -> bool {
        self.sent_ms.is_some_and(|at| now_ms < at + SUSPECT_MS)
    }

    /// Brings the next probe forward.
    pub(super) fn hasten(&mut self, now_ms: u64) {
        self.sent_ms.take_if(|at| now_ms >= *at + RETRY_MS);
    }

    /// Starts a new tally with frequent probes.
    pub(super) fn examine(&mut self, until_ms: u64) {
        self.tally = Tally::default();
        self.load = Load::default();
        self.examined_until_ms = until_ms;
        self.until_ms = self.until_ms.max(until_ms + LOST_MS);
    }

    pub(super) fn send(&mut self, now_ms: u64, sequence: u64) -> Due {
        if self.silence_ms(now_ms) >= LOST_MS {
            self.answers = 0;
            self.outstanding.clear();
        }
        if self.outstanding.len() == OUTSTANDING {
            self.outstanding.pop_front();
        }
        let at_ms = now_ms;
        self.outstanding.push_back(Sent { sequence, at_ms });
        self.silent_since_ms.get_or_insert(now_ms);
        self.sent_ms = Some(now_ms);
        self.probes += 1;
        let is_examined = now_ms < self.examined_until_ms;
        let large_every = if is_examined { 2 } else { LARGE_EVERY };
        Due {
            way: self.way,
            sequence,
            is_large: self.probes.is_multiple_of(large_every),
        }
    }

    /// Records an answer; `None` if no such probe waits for one.
    pub(super) fn answered(&mut self, now_ms: u64, sequence: u64) -> Option<()> {
        if self.load.answered(sequence) {
            return Some(());
        }
        let mut outstanding = self.outstanding.iter();
        let overtaken = outstanding.position(|it| it.sequence == sequence)?;
        let sent = self.outstanding[overtaken];
        // Probes are expected to get lost until NAT is open.
        if self.answers > 0 {
            self.tally.answered += 1;
            self.tally.lost += overtaken as u64;
        }
        self.outstanding.retain(|it| it.sequence > sequence);
        self.silent_since_ms = self.outstanding.front().map(|it| it.at_ms);
        self.round_trip_ms = now_ms.saturating_sub(sent.at_ms);
        self.answers = self.answers.saturating_add(1);
        Some(())
    }
}
