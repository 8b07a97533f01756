//! Leads a peer's packets around a path that answers, but loses many probes or all large ones.
//!
//! A lost probe starts a review, which counts the losses for some seconds. If the path is poor, a second review compares
//! it with relays. Congestion of a host's own line affects these too, so it causes no detour.
//!
//! A rate limit shows only under load. So if the containers' packets get lost too, both reviews add trains of probes.
//!
//! The selected way keeps its probes. They hold NAT open, and let either host still relay for the other.

use super::Peer;
use crate::steering::NodeNumber;
use crate::steering::load::Load;
use crate::steering::trial::{Tally, Trial, Way};

const REVIEW_MS: u64 = 6_000;
/// Pause between the reviews of one peer.
const REST_MS: u64 = 54_000;
/// The pause between reviews with load doubles up to this limit, because each sends about 400 kB on a way.
const LOAD_REST_MAX_MS: u64 = 4 * REST_MS;
/// Time at the end of a review in which the answers to the last train can arrive.
const LAST_ANSWERS_MS: u64 = 1_000;
/// Time for which the agent's report of lost packets counts.
const SUSPECTED_MS: u64 = 3_000;

#[derive(Debug, Default)]
pub(super) struct Detour {
    /// It carries the packets instead of the selected way.
    pub(super) way: Option<Way>,
    review: Option<Review>,
    rested_ms: u64,
    /// Until then, packets inside the tunnel count as getting lost.
    suspected_ms: u64,
    /// Whether the selected way has failed its last review under load.
    is_throttled: bool,
    /// Earliest time of the next review with load, and the pause before it.
    load_rested_ms: u64,
    load_rest_ms: u64,
}

#[derive(Clone, Copy, Debug)]
struct Review {
    until_ms: u64,
    has_rivals: bool,
    has_load: bool,
}

impl Detour {
    /// Follows the selection of another way.
    ///
    /// A poor path also fails entirely at times. Its relay then counts as a detour, so that the return needs a review.
    pub(super) fn follow(&mut self, selected: Way) {
        if selected.relay().is_some() && (self.way.is_some() || self.review.is_some()) {
            self.way = Some(selected);
        }
        self.review = None;
        self.rested_ms = 0;
    }
}

impl Peer {
    /// Returns the way that carries the packets.
    pub(in crate::steering) fn route(&self) -> Option<Way> {
        self.detour.way.or(self.selected)
    }

    /// Whether the packets avoid the selected way.
    pub(super) fn is_diverted(&self) -> bool {
        self.route() != self.selected
    }

    /// Makes a change. Returns whether it has moved the route or the selected way, which other peers may use as a relay.
    pub(in crate::steering) fn moves_by(&mut self, change: impl FnOnce(&mut Self)) -> bool {
        let (route, selected) = (self.route(), self.selected);
        change(self);
        if route.zip(self.route()).is_some_and(|(from, to)| from != to) {
            self.counters.moves += 1;
        }
        (route, selected) != (self.route(), self.selected)
    }

    pub(in crate::steering) fn is_reviewed(&self) -> bool {
        self.detour.review.is_some()
    }

    /// Checks the selected way soon, because packets inside the tunnel get lost.
    pub(in crate::steering) fn suspect(&mut self, now_ms: u64) {
        self.detour.suspected_ms = now_ms + SUSPECTED_MS;
        self.hasten_selected(now_ms);
    }

    /// Whether a rate limit may explain lost packets, or may have ended.
    fn doubts_rate(&self, now_ms: u64) -> bool {
        let has_reason = if self.is_diverted() {
            self.detour.is_throttled
        } else {
            now_ms < self.detour.suspected_ms
        };
        has_reason && self.is_active(now_ms)
    }

    /// Whether a review with load is due.
    pub(super) fn needs_load(&self, now_ms: u64) -> bool {
        self.doubts_rate(now_ms) && now_ms >= self.detour.load_rested_ms
    }

    /// Returns since when a review may start, if one is needed.
    pub(in crate::steering) fn review_due_ms(&self, now_ms: u64) -> Option<u64> {
        let has_losses = self.current()?.tally.lost > 0;
        if self.is_reviewed() || !self.works(now_ms) {
            return None;
        }
        if self.needs_load(now_ms) {
            return Some(self.detour.load_rested_ms);
        }
        // A review without load would take a throttled way for a good one.
        let has_doubts = if self.is_diverted() {
            !self.doubts_rate(now_ms)
        } else {
            has_losses
        };
        (has_doubts && now_ms >= self.detour.rested_ms).then_some(self.detour.rested_ms)
    }

    pub(in crate::steering) fn begin_review(&mut self, now_ms: u64) {
        let has_load = self.needs_load(now_ms);
        if has_load {
            let detour = &mut self.detour;
            detour.load_rest_ms = (2 * detour.load_rest_ms).clamp(REST_MS, LOAD_REST_MAX_MS);
            detour.load_rested_ms = now_ms + detour.load_rest_ms;
        }
        self.examine(Review {
            until_ms: now_ms + REVIEW_MS,
            has_rivals: false,
            has_load,
        });
    }

    fn examine(&mut self, review: Review) {
        let used = [self.selected, self.detour.way];
        for trial in &mut self.trials {
            if used.contains(&Some(trial.way)) || review.has_rivals && trial.way.relay().is_some() {
                trial.examine(review.until_ms);
            }
        }
        self.detour.review = Some(review);
        if let Some(way) = self.selected {
            self.load(way, review);
        }
    }

    fn load(&mut self, way: Way, review: Review) {
        if review.has_load
            && let Some(trial) = self.trial_mut(way)
        {
            trial.load = Load::until(review.until_ms - LAST_ANSWERS_MS);
        }
    }

    /// Applies the result of a finished review. `relays` are the possible ones, the best first.
    pub(in crate::steering) fn conclude_review(&mut self, now_ms: u64, relays: &[NodeNumber]) {
        self.load_rival(now_ms);
        let Some(review) = self.detour.review.take_if(|it| now_ms >= it.until_ms) else {
            return;
        };
        self.detour.rested_ms = now_ms + REST_MS;
        let selected = self.tally(self.selected);
        let is_throttled = self
            .current()
            .is_some_and(|trial| trial.load.is_throttled());
        self.detour.is_throttled = is_throttled;
        if self.is_diverted() {
            let detour = self.tally(self.detour.way);
            if detour.is_poor() || selected.is_as_good_as(detour) && !is_throttled {
                self.detour.way = None;
            }
        }
        if (selected.is_poor() || is_throttled) && !self.is_diverted() {
            if !review.has_rivals {
                self.try_relays(now_ms, relays, 0);
                return self.examine(Review {
                    until_ms: now_ms + REVIEW_MS,
                    has_rivals: true,
                    ..review
                });
            }
            let suits = |trial: &Trial| {
                trial.load.is_free() || selected.is_poor() && !trial.load.is_throttled()
            };
            self.detour.way = self.clean_relay(now_ms, suits);
        }
        for trial in &mut self.trials {
            trial.tally = Tally::default();
            trial.load = Load::default();
        }
    }

    /// Loads the first relay that has answered in a comparison. Loading all of them could fill this host's own line.
    fn load_rival(&mut self, now_ms: u64) {
        let Some(review) = self.detour.review.filter(|review| review.has_rivals) else {
            return;
        };
        let is_rival =
            |trial: &&Trial| trial.way.relay().is_some() && Some(trial.way) != self.selected;
        let mut rivals = self.trials.iter().filter(is_rival);
        if rivals.clone().all(|trial| !trial.load.has_begun())
            && let Some(rival) = rivals.find(|trial| trial.is_sound(now_ms))
        {
            self.load(rival.way, review);
        }
    }

    /// Ends a detour that has failed.
    pub(super) fn check_detour(&mut self, now_ms: u64) {
        let trial = self.detour.way.and_then(|way| self.trial(way));
        if !trial.is_some_and(|it| it.works(now_ms)) {
            self.detour.way = None;
        }
    }

    fn clean_relay(&self, now_ms: u64, suits: impl Fn(&Trial) -> bool) -> Option<Way> {
        let relayed = self.trials.iter().filter(|it| it.way.relay().is_some());
        let clean = relayed.filter(|it| it.tally.is_clean() && it.is_sound(now_ms) && suits(it));
        clean.min_by_key(|it| it.round_trip_ms).map(|it| it.way)
    }

    fn tally(&self, way: Option<Way>) -> Tally {
        let trial = way.and_then(|way| self.trial(way));
        trial.map(|it| it.tally).unwrap_or_default()
    }
}
