//! Tells which path the traffic of each bridge takes, and why.

use std::collections::BTreeMap;

use weft_bpf::Watch;

use super::{FastHost, KeptBridge};
use crate::fast::{FastPathState, GATEWAY};

const FORMER_UNOBSERVED: &str =
    "traffic on the fast path is not observed until the agent has started";

impl FastHost {
    pub(in crate::fast) fn states(&self) -> BTreeMap<String, FastPathState> {
        let bridges = { self.bridges.iter() }.map(|(id, kept)| (id.clone(), self.state(id, kept)));
        let failed = { self.failed.iter() }.map(|(id, why)| (id.clone(), inactive(why)));
        let former = self.watches.keys().filter(|id| self.may_have_former(id));
        let former = former.map(|id| (id.clone(), unobserved(FORMER_UNOBSERVED.to_owned())));
        bridges.chain(failed).chain(former).collect()
    }

    /// Whether a bridge may still have the programs of a former agent. They use its map, and ignore a watch.
    pub(super) fn may_have_former(&self, id: &str) -> bool {
        let is_known = self.bridges.contains_key(id) || self.failed.contains_key(id);
        let has_taken_over = if id == GATEWAY {
            self.hub.is_some()
        } else {
            self.has_taken_over
        };
        !has_taken_over && !is_known && !self.cleared.contains(id) && weft_bpf::probe().is_ok()
    }

    /// Whether the watch of a network may soon apply to more of its traffic.
    pub(in crate::fast) fn is_watch_pending(&self, id: &str) -> bool {
        let is_probed = |kept: &KeptBridge| kept.stations.awaits_probes(&self.uplinks.routes);
        self.may_have_former(id)
            || self.background.tester_error.is_none() && self.bridges.get(id).is_some_and(is_probed)
    }

    fn state(&self, id: &str, kept: &KeptBridge) -> FastPathState {
        let routes = &self.uplinks.routes;
        if let Some(why) = kept.obstacle(self.obstacle.as_deref()) {
            return inactive(why);
        }
        if let Some(watch) = self.watch_of(id) {
            if let Some(what) = kept.stations.unobserved(routes) {
                return unobserved(what);
            }
            if watch == Watch::Paused {
                return inactive("trace or capture watch it");
            }
        }
        let mut state = kept.stations.state(routes);
        let exceptions = [
            kept.deferred.first().map(|_| "not yet for new endpoints"),
            kept.deferred_exits
                .first()
                .map(|_| "not yet for endpoints with a policy"),
        ];
        let exception = exceptions.into_iter().flatten().next();
        state.reason = state.reason.or(exception.map(str::to_owned));
        state
    }
}

fn unobserved(what: String) -> FastPathState {
    FastPathState {
        is_active: true,
        reason: Some(what.clone()),
        unobserved: Some(what),
    }
}

fn inactive(reason: &str) -> FastPathState {
    FastPathState {
        is_active: false,
        reason: Some(reason.to_owned()),
        unobserved: None,
    }
}
