//! Traces the attempts that have failed, and compares attempts with the policies.

use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use weft_api::types::{TraceOutcome, TraceVerdict};
use weft_model::NodeId;
use weft_netns::half_open::Signature;
use weft_policy::Outcome;

use super::origin::Origin;
use super::plan::TracePlan;
use super::verdict::TraceEnd;
use crate::attempt::{Attempt, Way};
use crate::place::Place;
use crate::{Observer, Scope};

/// Whether an attempt of this node passes all policies without a record.
pub(crate) fn is_permitted(scope: &Scope, attempt: &Attempt) -> bool {
    if matches!(attempt.way, Way::Name(..)) {
        return true;
    }
    let plan = TracePlan::of_attempt(scope, scope.this, attempt);
    plan.is_ok_and(|plan| plan.check(scope, &[]).outcome == Outcome::Allowed)
}

impl Observer {
    /// Follows one probe of a node's attempt. Returns `None` if it succeeds, or cannot be followed.
    pub(crate) async fn trace_attempt(
        &self,
        scope: &Scope,
        node: NodeId,
        attempt: &Attempt,
    ) -> Option<(TraceVerdict, TraceEnd)> {
        static TURN: AtomicU8 = AtomicU8::new(0);
        let mut plan = TracePlan::of_attempt(scope, node, attempt).ok()?;
        if let Origin::Client(_) = plan.origin {
            plan.origin = Origin::Inside(node, Place::Host);
        }
        plan.source.clone_from(&attempt.source);
        plan.destination.clone_from(&attempt.destination);
        // Untraced probes have the first slot.
        let slot = 1 + TURN.fetch_add(1, Ordering::Relaxed) % (Signature::SLOTS - 1);
        plan.attempt = Some((Box::new(attempt.clone()), slot));
        let evidence = self
            .gather(scope, &plan, Duration::ZERO, &mut Vec::new())
            .await
            .ok()?;
        let verdict = evidence.conclude().verdict;
        if evidence.sent.round_trip.is_some() || verdict.outcome == TraceOutcome::Reached {
            return None;
        }
        Some((verdict, evidence.end()?))
    }
}
