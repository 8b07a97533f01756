//! The probes of a node without the address.

use std::time::Duration;

use super::{MISSES, QUICK_PACE, UNICAST_MISSES};
use crate::discovery::Question;
use crate::floating::spec::AddressSpec;
use crate::spec::Mac;

/// Interval of the first standby node's probes. The second one has twice that, and so on.
const PACE: Duration = Duration::from_millis(200);
const SLOWEST_PACE: Duration = Duration::from_secs(10);
/// Places by which a node that cannot serve the ports falls back.
const UNFIT_PLACES: usize = 2;

#[derive(Debug, Default)]
pub(super) struct Standby {
    pub(super) holder: Option<Mac>,
    /// Another node that claims the address. It may return from isolation, so it replaces only a silent holder.
    pub(super) challenger: Option<Mac>,
    /// Probes since the last answer.
    pub(super) misses: u32,
    /// Whether a whole series of probes has found no node.
    pub(super) has_searched: bool,
}

impl Standby {
    pub(super) fn interval(&self, spec: &AddressSpec) -> Duration {
        if self.challenger.is_some() {
            return QUICK_PACE;
        }
        let holder = self.holder.and_then(|it| spec.node_with(it));
        let ahead = spec.nodes.iter().take_while(|node| node.id != spec.this);
        let ahead = ahead.filter(|node| Some(*node) != holder).count();
        let place = 1 + ahead + if spec.is_fit { 0 } else { UNFIT_PLACES };
        let pace = (PACE * place as u32).min(SLOWEST_PACE);
        // An observer of an address without a holder has no reason to hurry.
        let is_searching = self.misses > 0 && (spec.is_candidate() || !self.has_searched);
        if is_searching { pace / 2 } else { pace }
    }

    pub(super) fn probe(&mut self) -> Question {
        if let Some(challenger) = self.challenger.take_if(|_| self.misses >= UNICAST_MISSES) {
            (self.holder, self.misses) = (Some(challenger), 0);
        }
        if self.misses >= MISSES {
            (self.holder, self.has_searched) = (None, true);
        }
        let holder = self.holder.filter(|_| self.misses < UNICAST_MISSES);
        self.misses = self.misses.saturating_add(1);
        holder.map_or(Question::Broadcast, Question::Unicast)
    }
}
