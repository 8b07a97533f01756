//! The election of one address on one host.
//!
//! A standby node probes the holder, and takes the address after [`MISSES`] unanswered probes. Later nodes probe more
//! slowly, so the first one that is alive wins. Timeouts count probes instead of time: a host that was stalled has
//! learnt nothing. The holder probes for a second holder, and offers the address to other nodes when it must go.
#![deny(clippy::disallowed_methods, reason = "a pure module")]

mod holding;
mod standby;

use std::time::Duration;

use tokio::time::Instant;

use self::holding::Holding;
use self::standby::Standby;
use super::spec::{AddressSpec, AddressState, Holder};
use crate::discovery::{Message, Question};
use crate::spec::Mac;

/// Unanswered probes before a takeover. At 2 % loss in each direction, this many fail in a row once in 40 years.
const MISSES: u32 = 7;
/// The first of these go to the holder alone, which keeps the segment quiet.
const UNICAST_MISSES: u32 = 2;
/// Probes after which a rival or a foreign machine that has not answered is gone.
const GONE_AFTER: u32 = 4;
/// Interval of the holder's probes.
const HOLDER_PACE: Duration = Duration::from_secs(1);
/// Interval of probes while two nodes claim the address, and of the first offers.
const QUICK_PACE: Duration = Duration::from_millis(100);
/// Announcements repeat at doubling intervals, because some routers miss the first ones.
const FIRST_REPEAT: Duration = Duration::from_millis(250);
const LONGEST_REPEAT: Duration = Duration::from_mins(1);

/// A frame to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outgoing {
    Question(Question),
    Announcement,
}

/// State of one address on one link.
#[derive(Debug)]
pub(super) struct Election {
    role: ElectionRole,
    foreign: Option<Sighting>,
    last_probe: Option<Instant>,
}

#[derive(Debug)]
enum ElectionRole {
    Standby(Standby),
    Holding(Holding),
}

/// Another machine that has claimed the address.
#[derive(Clone, Copy, Debug)]
struct Sighting {
    mac: Mac,
    /// Probes since its last claim.
    misses: u32,
}

impl Sighting {
    fn new(mac: Mac) -> Self {
        Self { mac, misses: 0 }
    }

    /// Counts a probe, and returns whether the machine is gone.
    fn miss(&mut self) -> bool {
        self.misses += 1;
        self.misses > GONE_AFTER
    }
}

impl Election {
    /// Starts as the holder if the kernel has the address.
    pub(super) fn new(is_held: bool, now: Instant) -> Self {
        let role = if is_held {
            // The first probe may find another holder.
            ElectionRole::Holding(Holding::new(None, now + HOLDER_PACE / 2))
        } else {
            ElectionRole::Standby(Standby::default())
        };
        Self {
            role,
            foreign: None,
            last_probe: None,
        }
    }

    /// Whether the kernel must have the address.
    pub(super) fn holds(&self) -> bool {
        matches!(self.role, ElectionRole::Holding(_))
    }

    pub(super) fn state(&self, spec: &AddressSpec) -> AddressState {
        let holder = match &self.role {
            ElectionRole::Holding(_) => Holder::Node(spec.this.clone()),
            ElectionRole::Standby(standby) => {
                match standby.holder.and_then(|it| spec.node_with(it)) {
                    Some(node) => Holder::Node(node.id.clone()),
                    None if standby.has_searched || self.foreign.is_some() => Holder::Missing,
                    None => Holder::Unknown,
                }
            }
        };
        AddressState {
            holder,
            // A node's links may become known after its first claim.
            foreign: self
                .foreign
                .map(|it| it.mac)
                .filter(|it| spec.node_with(*it).is_none()),
            error: None,
        }
    }

    /// Returns the time of the next [`tick`](Self::tick).
    pub(super) fn due(&self, spec: &AddressSpec, now: Instant) -> Instant {
        let probe = self.probe_due(spec, now);
        match &self.role {
            ElectionRole::Holding(holding) if self.is_alone() => probe.min(holding.announcement.0),
            _ => probe,
        }
    }

    /// Returns the frames that are due. The caller must first pass all received frames to [`hear`](Self::hear).
    pub(super) fn tick(&mut self, spec: &AddressSpec, now: Instant) -> Vec<Outgoing> {
        let probe_due = self.probe_due(spec, now);
        let mut frames = Vec::new();
        if now >= probe_due {
            self.last_probe = Some(now);
            let is_foreign_gone = self.foreign.take_if(Sighting::miss).is_some();
            match &mut self.role {
                ElectionRole::Holding(holding) => {
                    if holding.rival.take_if(|(rival, _)| rival.miss()).is_some() || is_foreign_gone
                    {
                        holding.announcement = (now, FIRST_REPEAT);
                    }
                    // After a pause of the host, another node may serve the clients.
                    if now > probe_due + HOLDER_PACE / 2 {
                        holding.announcement.0 = holding.announcement.0.max(now + HOLDER_PACE / 2);
                    }
                    frames = holding.probes(spec);
                }
                ElectionRole::Standby(standby) => {
                    if standby.misses >= MISSES && spec.is_candidate() && self.foreign.is_none() {
                        let former = standby.holder.and_then(|it| spec.node_with(it));
                        self.role = ElectionRole::Holding(Holding::new(former, now));
                    } else {
                        frames.push(Outgoing::Question(standby.probe()));
                    }
                }
            }
        }
        let is_alone = self.is_alone();
        if let ElectionRole::Holding(holding) = &mut self.role {
            holding.is_accepting = false;
            let (at, pause) = holding.announcement;
            if is_alone && now >= at {
                holding.announcement = (now + pause, (pause * 2).min(LONGEST_REPEAT));
                // Behind an offer, it could take the clients back from the successor.
                frames.insert(0, Outgoing::Announcement);
            }
        }
        frames
    }

    /// Handles a frame of another machine.
    pub(super) fn hear(&mut self, spec: &AddressSpec, from: Mac, message: Message, now: Instant) {
        let Some(node) = spec.node_with(from) else {
            if message == Message::Claim {
                self.hear_foreign(from);
            } else if matches!(message, Message::Question(Question::Offer(_)))
                && spec.is_willing()
                && !self.holds()
            {
                // Only weft makes offers, so this is a node that was removed while its agent was away.
                self.role = ElectionRole::Holding(Holding::new(None, now));
                self.foreign = None;
                self.last_probe = Some(now);
            }
            return;
        };
        // Linux answers on all its links.
        if node.id == spec.this {
            return;
        }
        match (&mut self.role, message) {
            (ElectionRole::Standby(standby), Message::Claim) => {
                let holder = standby.holder.and_then(|it| spec.node_with(it));
                if holder.is_none_or(|it| it == node) || standby.misses >= UNICAST_MISSES {
                    self.follow(from);
                } else if standby.challenger.replace(from).is_none() {
                    self.last_probe = None;
                }
            }
            (ElectionRole::Standby(_), Message::Question(Question::Offer(_)))
                if spec.is_willing() =>
            {
                self.role = ElectionRole::Holding(Holding::accept(node, now));
                // A probe would find the former holder before it has heard the announcement.
                self.last_probe = Some(now);
            }
            (ElectionRole::Standby(_), Message::Question(_))
            | (ElectionRole::Holding(_), Message::Question(Question::Offer(_))) => {}
            (ElectionRole::Holding(holding), Message::Claim) => {
                // The sender of an offer is no rival: it waits for the announcement.
                if holding.is_accepting && holding.predecessor.as_ref() == Some(&node.id) {
                    return;
                }
                let since = holding.rival.map_or(now, |(_, since)| since);
                holding.rival = Some((Sighting::new(from), since));
                if now >= since + holding.patience(spec, node, now) {
                    self.follow(from);
                    // The next probe tells the winner to fetch this node's clients.
                    self.last_probe = None;
                }
            }
            // The sender may be a second holder. Both must notice that at about the same time.
            (ElectionRole::Holding(_), Message::Question(Question::Broadcast)) => {
                self.last_probe.take_if(|last| now >= *last + QUICK_PACE);
            }
            (ElectionRole::Holding(holding), Message::Question(Question::Unicast(_))) => {
                holding.hear_follower(node, now);
            }
        }
    }

    /// A foreign machine never takes the address from a holder, and no node takes it from that machine.
    fn hear_foreign(&mut self, from: Mac) {
        self.foreign = Some(Sighting::new(from));
        if let ElectionRole::Standby(standby) = &mut self.role
            && standby.holder.is_none_or(|holder| holder == from)
        {
            (standby.holder, standby.misses) = (Some(from), 0);
        }
    }

    fn follow(&mut self, holder: Mac) {
        self.role = ElectionRole::Standby(Standby {
            holder: Some(holder),
            ..Standby::default()
        });
    }

    /// Whether no other machine claims the address. An announcement would take its clients.
    fn is_alone(&self) -> bool {
        let has_rival = matches!(&self.role, ElectionRole::Holding(it) if it.rival.is_some());
        !has_rival && self.foreign.is_none()
    }

    fn probe_due(&self, spec: &AddressSpec, now: Instant) -> Instant {
        let interval = match &self.role {
            ElectionRole::Standby(standby) => standby.interval(spec),
            ElectionRole::Holding(holding) => holding.interval(spec),
        };
        self.last_probe.map_or(now, |last| last + interval)
    }
}

#[cfg(test)]
mod tests;
