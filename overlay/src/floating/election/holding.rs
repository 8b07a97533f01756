//! The probes and offers of the holder, and its standing against a second one.

use std::time::Duration;

use tokio::time::Instant;

use super::{FIRST_REPEAT, HOLDER_PACE, Outgoing, QUICK_PACE, Sighting};
use crate::discovery::Question;
use crate::floating::spec::{AddressSpec, SegmentNode};

/// Offers at the quick pace.
const QUICK_OFFERS: usize = 20;
/// Time for which a unicast probe shows that a node follows this holder.
const FOLLOWED: Duration = Duration::from_millis(700);
/// Unit of [`Holding::patience`]. It exceeds the time in which two holders notice each other.
const PATIENCE_STEP: Duration = Duration::from_millis(400);

#[derive(Debug)]
pub(super) struct Holding {
    /// The former holder, until it is seen as a standby node.
    pub(super) predecessor: Option<String>,
    /// Time of the last unicast probe of a node.
    pub(super) followed: Option<Instant>,
    /// Another node with the address, and since when.
    pub(super) rival: Option<(Sighting, Instant)>,
    /// Time of the next announcement, and the pause after it.
    pub(super) announcement: (Instant, Duration),
    offers: usize,
}

impl Holding {
    pub(super) fn new(predecessor: Option<&SegmentNode>, first_announcement: Instant) -> Self {
        Self {
            predecessor: predecessor.map(|node| node.id.clone()),
            followed: None,
            rival: None,
            announcement: (first_announcement, FIRST_REPEAT),
            offers: 0,
        }
    }

    pub(super) fn interval(&self, spec: &AddressSpec) -> Duration {
        let is_offering = !spec.is_willing() && self.offers < QUICK_OFFERS;
        if is_offering || self.rival.is_some() {
            QUICK_PACE
        } else {
            HOLDER_PACE
        }
    }

    /// A holder that must go keeps the address until another node has it, and asks one node after the other.
    pub(super) fn probes(&mut self, spec: &AddressSpec) -> Vec<Outgoing> {
        let mut questions = vec![Question::Broadcast];
        if spec.is_willing() {
            self.offers = 0;
        } else {
            let count = spec.successors().count().max(1);
            let next = spec.successors().nth(self.offers % count);
            questions.extend(
                next.into_iter()
                    .flat_map(|node| &node.macs)
                    .copied()
                    .map(Question::Offer),
            );
            self.offers += 1;
        }
        questions.into_iter().map(Outgoing::Question).collect()
    }

    /// Returns how long this node keeps the address beside a rival. The node that was cut off or paused has the shorter
    /// patience, so that its return moves nothing. The IDs break a tie.
    pub(super) fn patience(
        &self,
        spec: &AddressSpec,
        rival: &SegmentNode,
        now: Instant,
    ) -> Duration {
        if !spec.is_willing() {
            return Duration::ZERO;
        }
        let standing = if self.followed.is_some_and(|at| now < at + FOLLOWED) {
            3
        } else if self.predecessor.as_ref() == Some(&rival.id) {
            2
        } else {
            u32::from(self.followed.is_some())
        };
        PATIENCE_STEP * (2 * standing + u32::from(spec.this < rival.id))
    }
}
