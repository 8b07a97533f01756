//! Decides which ways to one peer get probes, and which carries its packets.

mod detour;
mod pace;

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use self::detour::Detour;
use self::pace::KEEPALIVE_MS;
pub(super) use self::pace::Pace;
use super::load::TRAIN;
use super::trial::{Due, LOST_MS, Trial, Way};
use super::{NodeNumber, SteeredPeer};
use crate::activity::Activity;

/// Length of an attempt on a way.
const ATTEMPT_MS: u64 = 3_000;
/// Pause after the first attempt at a better path, and after further ones. A router may take an early probe for the start
/// of a flow to itself, and then gives its host another port. It forgets that only if the probes pause.
const FIRST_PAUSE_MS: u64 = 5_000;
const PAUSE_MS: u64 = 65_000;
/// Time for which a pair stays away from a better path after a failure. It doubles while such paths do not last.
const HOLD_MS: u64 = 4_000;
const HOLD_MAX_MS: u64 = 256_000;
const LASTING_MS: u64 = 120_000;
/// Time for which a way stays proven after the peer's last probe on it. A relay accepts the peer's packets from there.
const IN_USE_MS: u64 = KEEPALIVE_MS + 2 * LOST_MS;
/// Relays that are tried together, and the pauses between such rounds: without a path, and for a spare one.
const RELAYS_AT_ONCE: usize = 4;
const ROUND_MS: u64 = 500;
const SPARE_ROUND_MS: u64 = 10_000;
/// Time without a path after which the peer is probably down. Its probes end the slower search.
const ABSENT_MS: u64 = 30_000;
/// Limit for the ways under trial.
const TRIALS_MAX: usize = 48;

/// The kind of a way, the best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Preferred,
    Direct,
    Relayed,
}

#[derive(Debug)]
pub(super) struct Peer {
    pub(super) name: IpAddr,
    pub(super) spec: SteeredPeer,
    /// Where the peer sees this host.
    pub(super) observed: Option<SocketAddr>,
    pub(super) counters: PeerCounters,
    trials: Vec<Trial>,
    /// It stays after a failure, until another way answers.
    selected: Option<Way>,
    selected_ms: u64,
    detour: Detour,
    /// Where a relay sees the peer.
    told: Option<SocketAddr>,
    sequence: u64,
    activity: Activity,
    /// Since when no way is sound.
    troubled_ms: Option<u64>,
    /// Start of the last attempt at a better path, and the pause after it.
    punched_ms: Option<u64>,
    pause_ms: u64,
    hold_ms: u64,
    held_until_ms: u64,
    /// Start of the last round of relays, and the place of the next one in their list.
    round_ms: Option<u64>,
    next_relay: usize,
}

/// See [`super::CarriedSteering`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct CarriedPeer {
    selected: Option<Way>,
    detour: Option<Way>,
    observed: Option<SocketAddr>,
    sequence: u64,
    counters: PeerCounters,
}

/// See [`super::SteeredState`].
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct PeerCounters {
    pub(super) forwarded_bytes: u64,
    pub(super) relayed_bytes: u64,
    /// Bytes on any path, when they were last read.
    pub(super) sent_bytes: u64,
    pub(super) moves: u64,
}

impl Peer {
    pub(super) fn new(name: IpAddr, spec: SteeredPeer) -> Self {
        Self {
            name,
            spec,
            observed: None,
            counters: PeerCounters::default(),
            trials: Vec::new(),
            selected: None,
            selected_ms: 0,
            detour: Detour::default(),
            told: None,
            sequence: 0,
            activity: Activity::default(),
            troubled_ms: None,
            punched_ms: None,
            pause_ms: 0,
            hold_ms: 0,
            held_until_ms: 0,
            round_ms: None,
            next_relay: 0,
        }
    }

    pub(super) fn carried(&self) -> CarriedPeer {
        CarriedPeer {
            selected: self.selected,
            detour: self.detour.way,
            observed: self.observed,
            sequence: self.sequence,
            counters: self.counters,
        }
    }

    pub(super) fn resume(&mut self, carried: CarriedPeer) {
        if let Some(way) = carried.selected {
            self.continue_on(way);
        }
        self.detour.way = carried.detour.filter(|way| self.selected != Some(*way));
        self.trials.extend(self.detour.way.map(Trial::proven));
        self.observed = carried.observed;
        self.sequence = carried.sequence;
        self.counters = carried.counters;
    }

    pub(super) fn continue_on(&mut self, way: Way) {
        self.trials = vec![Trial::proven(way)];
        self.selected = Some(way);
    }

    pub(super) fn want(&mut self, spec: &SteeredPeer) {
        if (spec.preferred, &spec.candidates) != (self.spec.preferred, &self.spec.candidates) {
            self.punched_ms = None;
        }
        if spec.is_down != self.spec.is_down {
            self.troubled_ms = None;
        }
        self.spec.clone_from(spec);
    }

    pub(super) fn direct_address(&self) -> Option<SocketAddr> {
        match self.selected? {
            Way::Direct(address) => Some(address),
            Way::Relayed(_) => None,
        }
    }

    pub(super) fn may_relay(&self) -> bool {
        self.spec.relay.is_some() && self.direct_address().is_some()
    }

    pub(super) fn works(&self, now_ms: u64) -> bool {
        self.current().is_some_and(|it| it.works(now_ms))
    }

    pub(super) fn answers_at(&self, now_ms: u64, address: SocketAddr) -> bool {
        self.trial(Way::Direct(address))
            .is_some_and(|it| it.works(now_ms))
    }

    pub(super) fn direct_round_trip(&self, now_ms: u64) -> Option<u64> {
        let current = self.current().filter(|it| it.way.relay().is_none())?;
        current.works(now_ms).then_some(current.round_trip_ms)
    }

    /// Whether the path would outlast its relay.
    pub(super) fn has_spare(&self, now_ms: u64) -> bool {
        self.spare_relay(now_ms).is_some() || self.is_diverted() && self.works(now_ms)
    }

    /// Returns a way through another relay than the one in use.
    fn spare_relay(&self, now_ms: u64) -> Option<Way> {
        let used = self.selected?.relay()?;
        let mut working = self.trials.iter().filter(|it| it.works(now_ms));
        let spare = working.find(|it| it.way.relay().is_some_and(|relay| relay != used));
        spare.map(|it| it.way)
    }

    pub(super) fn is_punching(&self, now_ms: u64) -> bool {
        self.punched_ms.is_some_and(|at| now_ms < at + ATTEMPT_MS)
    }

    /// Starts the trials that the state of the path calls for. `relays` are the possible ones, the best first.
    pub(super) fn search(&mut self, now_ms: u64, relays: &[NodeNumber], pace: Pace) {
        if !self.is_worth_search(now_ms) {
            return;
        }
        let slowdown = self.slowdown(now_ms, pace);
        let sound = self.current().filter(|it| it.is_sound(now_ms));
        let Some(rank) = sound.map(|it| self.rank(it.way)) else {
            return self.search_any(now_ms, relays, slowdown);
        };
        self.troubled_ms = None;
        let is_rested = |at| now_ms >= at + ATTEMPT_MS + self.pause_ms * slowdown;
        if rank > self.best_rank()
            && now_ms >= self.held_until_ms
            && self.punched_ms.is_none_or(is_rested)
        {
            self.punch(now_ms);
        }
        if rank == Rank::Relayed && self.spare_relay(now_ms).is_none() {
            self.try_relays(now_ms, relays, SPARE_ROUND_MS * slowdown);
        }
    }

    fn best_rank(&self) -> Rank {
        match self.spec.preferred {
            Some(_) => Rank::Preferred,
            None => Rank::Direct,
        }
    }

    fn search_any(&mut self, now_ms: u64, relays: &[NodeNumber], slowdown: u64) {
        if self.troubled_ms.is_none() {
            self.round_ms = None;
            self.next_relay = 0;
        }
        let troubled_ms = now_ms - *self.troubled_ms.get_or_insert(now_ms);
        self.try_addresses(now_ms);
        // A new peer's direct answer need not compete with relays.
        if self.selected.is_none() && self.spec.preferred.is_some() && troubled_ms < ROUND_MS {
            return;
        }
        if troubled_ms < ABSENT_MS {
            self.try_relays(now_ms, relays, ROUND_MS * slowdown);
        } else {
            self.try_relays(now_ms, relays, SPARE_ROUND_MS * slowdown);
        }
    }

    fn punch(&mut self, now_ms: u64) {
        self.punched_ms = Some(now_ms);
        self.pause_ms = match self.pause_ms {
            0 => FIRST_PAUSE_MS,
            _ => PAUSE_MS,
        };
        self.try_addresses(now_ms);
        // That probe asks the peer to take part.
        self.hasten_selected(now_ms);
    }

    fn try_addresses(&mut self, now_ms: u64) {
        let known = self.spec.candidates.iter().copied();
        for address in Vec::from_iter(known.chain(self.spec.preferred).chain(self.told)) {
            self.try_way(Way::Direct(address), now_ms + ATTEMPT_MS);
        }
    }

    fn try_relays(&mut self, now_ms: u64, relays: &[NodeNumber], pause_ms: u64) {
        if relays.is_empty() || self.round_ms.is_some_and(|at| now_ms < at + pause_ms) {
            return;
        }
        self.round_ms = Some(now_ms);
        for _ in 0..RELAYS_AT_ONCE.min(relays.len()) {
            let relay = relays[self.next_relay % relays.len()];
            self.next_relay = (self.next_relay + 1) % relays.len();
            if relay != self.spec.number {
                self.try_way(Way::Relayed(relay), now_ms + LOST_MS);
            }
        }
    }

    fn try_way(&mut self, way: Way, until_ms: u64) {
        let is_excluded = is_excluded(&self.spec, way);
        if self.trial(way).is_none() && self.trials.len() < TRIALS_MAX && !is_excluded {
            self.trials.push(Trial::new(way));
        }
        if let Some(trial) = self.trial_mut(way) {
            trial.until_ms = trial.until_ms.max(until_ms);
        }
    }

    /// Handles an authentic and new request of the peer.
    pub(super) fn probed(
        &mut self,
        now_ms: u64,
        way: Way,
        told: Option<SocketAddr>,
        wants_direct: bool,
    ) {
        let is_new = !self.trial(way).is_some_and(|it| it.works(now_ms));
        if way.relay().is_none() || !self.works(now_ms) {
            self.try_way(way, now_ms + IN_USE_MS);
        }
        if is_new {
            // The peer may have lost the path in use. If it merely uses another relay, the two hosts must not answer
            // each other's probes with further ones for ever.
            if !self.current().is_some_and(|trial| trial.is_fresh(now_ms)) {
                self.hasten_selected(now_ms);
            }
            if let Some(trial) = self.trial_mut(way) {
                trial.hasten(now_ms);
            }
        }
        if way.relay().is_none() {
            return;
        }
        self.told = told.or(self.told);
        // The last requests of a joint attempt must not start the next one.
        let is_over = |at| now_ms >= at + 2 * ATTEMPT_MS;
        if wants_direct && self.punched_ms.is_none_or(is_over) {
            self.punch(now_ms);
        } else if self.is_punching(now_ms)
            && let Some(told) = told
            && self.trial(Way::Direct(told)).is_none()
        {
            self.try_way(Way::Direct(told), now_ms + ATTEMPT_MS);
        }
    }

    /// Handles an authentic answer; `None` if it belongs to no probe on that way.
    pub(super) fn answered(
        &mut self,
        now_ms: u64,
        way: Way,
        sequence: u64,
        observed: Option<SocketAddr>,
    ) -> Option<()> {
        self.trial_mut(way)?.answered(now_ms, sequence)?;
        if self.selected.is_none_or(|selected| selected == way) {
            self.observed = observed;
        }
        Some(())
    }

    /// Ends the trials that are over, and selects the path.
    pub(super) fn select(&mut self, now_ms: u64, may_relay: impl Fn(NodeNumber) -> bool) {
        self.trials
            .retain(|it| it.way.relay().is_none_or(&may_relay));
        self.trials
            .retain(|trial| trial.works(now_ms) || !is_excluded(&self.spec, trial.way));
        self.check_detour(now_ms);
        let kept = [self.selected, self.detour.way, self.spare_relay(now_ms)];
        self.trials
            .retain(|it| now_ms < it.until_ms || kept.contains(&Some(it.way)));

        let working = self.current().filter(|it| it.works(now_ms));
        let working = working.map(|it| self.rank(it.way));
        let is_better = |trial: &&Trial| match working {
            None => trial.is_sound(now_ms),
            Some(rank) => {
                self.rank(trial.way) < rank
                    && trial.is_steady(now_ms)
                    && now_ms >= self.held_until_ms
            }
        };
        let better = self.trials.iter().filter(is_better);
        if let Some(best) = better.min_by_key(|it| (self.rank(it.way), it.round_trip_ms)) {
            self.move_to(now_ms, best.way);
        } else if self.current().is_none() {
            // The relay or the address is excluded or gone.
            self.selected = None;
        }
    }

    fn move_to(&mut self, now_ms: u64, way: Way) {
        if let Some(former) = self.selected.replace(way) {
            if self.rank(way) > self.rank(former) {
                if now_ms >= self.selected_ms + LASTING_MS {
                    self.hold_ms = 0;
                }
                self.hold_ms = (2 * self.hold_ms).clamp(HOLD_MS, HOLD_MAX_MS);
                self.held_until_ms = now_ms + self.hold_ms;
                self.punched_ms = None;
                self.pause_ms = 0;
            }
            // Its answer tells where the peer sees this host now.
            self.hasten_selected(now_ms);
        }
        self.selected_ms = now_ms;
        self.detour.follow(way);
    }

    pub(super) fn take_due(&mut self, now_ms: u64, pace: Pace) -> Vec<Due> {
        let interval_ms = self.interval_ms(now_ms, pace);
        let mut due = Vec::new();
        for trial in &mut self.trials {
            if !trial.is_due(now_ms, interval_ms) {
                continue;
            }
            self.sequence += 1;
            due.push(trial.send(now_ms, self.sequence));
            if trial.takes_train(now_ms) {
                let sequences = self.sequence + 1..=self.sequence + TRAIN;
                self.sequence += TRAIN;
                trial.load.send(sequences.clone());
                due.extend(sequences.map(|sequence| Due {
                    way: trial.way,
                    sequence,
                    is_large: true,
                }));
            }
        }
        due
    }

    pub(super) fn hasten_selected(&mut self, now_ms: u64) {
        if let Some(trial) = self.selected.and_then(|way| self.trial_mut(way)) {
            trial.hasten(now_ms);
        }
    }

    /// NAT may give the preferred address another port.
    fn rank(&self, way: Way) -> Rank {
        match way {
            Way::Direct(at) if self.spec.preferred.is_some_and(|it| it.ip() == at.ip()) => {
                Rank::Preferred
            }
            Way::Direct(_) => Rank::Direct,
            Way::Relayed(_) => Rank::Relayed,
        }
    }

    fn current(&self) -> Option<&Trial> {
        self.trial(self.selected?)
    }

    fn trial(&self, way: Way) -> Option<&Trial> {
        self.trials.iter().find(|it| it.way == way)
    }

    fn trial_mut(&mut self, way: Way) -> Option<&mut Trial> {
        self.trials.iter_mut().find(|it| it.way == way)
    }
}

fn is_excluded(spec: &SteeredPeer, way: Way) -> bool {
    matches!(way, Way::Direct(address) if spec.excluded.contains(&address.ip()))
}
