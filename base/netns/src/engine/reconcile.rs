//! Reads, plans and applies until a component matches its spec, and collects the failures.

use std::collections::BTreeMap;
use std::fmt;

use thiserror::Error;

use super::{Op, Session};

/// A component with objects in the kernel.
pub trait Reconciler {
    /// Changes that the engine does not know, such as those of a packet filter.
    type Custom: fmt::Display;

    /// Number of attempts: an obstacle may be temporary, such as a namespace that is being removed.
    const ROUNDS: usize = 2;

    /// Reads the component's state and returns the steps to its spec.
    ///
    /// # Errors
    /// If the state cannot be read.
    fn plan(&mut self, session: &mut Session) -> Result<Vec<Step<Self::Custom>>, ApplyError>;

    /// Performs a change of the component's own.
    ///
    /// # Errors
    /// The reason for a failure, which stops the plan.
    fn perform(&mut self, _session: &mut Session, custom: &Self::Custom) -> Result<(), String> {
        Err(format!("the component cannot {custom}"))
    }
}

/// Step of a plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<Custom> {
    /// An operation of the engine.
    Engine(Op),
    /// A change that the component performs itself.
    Custom(Custom),
}

/// A failed step.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{doing}: {reason}")]
pub struct ApplyError {
    /// The step, such as `create bridge br0`.
    pub doing: String,
    /// Reason for the failure.
    pub reason: String,
}

impl ApplyError {
    /// Describes a failed step.
    pub fn new(doing: &str, reason: impl ToString) -> Self {
        Self {
            doing: doing.to_owned(),
            reason: reason.to_string(),
        }
    }
}

/// Result of a reconciliation. The failures are those of its last attempt.
#[derive(Debug, Default)]
pub struct Outcome {
    /// Number of completed steps.
    pub done: usize,
    /// Whether steps beyond the limit were left out.
    pub is_cut: bool,
    /// First failure that affects more than one endpoint.
    pub failed: Option<ApplyError>,
    /// First failure of each endpoint.
    pub endpoints: BTreeMap<String, String>,
}

/// Makes the kernel match a component's spec, with at most `limit` steps. Blocks.
///
/// After a failure of one endpoint, the other endpoints proceed. Tests set a limit to imitate a crash.
pub fn reconcile<R: Reconciler>(session: &mut Session, component: &mut R, limit: usize) -> Outcome {
    let mut outcome = Outcome::default();
    for round in 1..=R::ROUNDS {
        outcome = Outcome {
            done: outcome.done,
            ..Outcome::default()
        };
        session.reset();
        let mut steps = match component.plan(session) {
            Ok(steps) => steps,
            Err(error) => {
                outcome.failed = Some(error);
                break;
            }
        };
        outcome.is_cut = steps.len() > limit - outcome.done;
        steps.truncate(limit - outcome.done);
        outcome.apply(session, component, &steps);
        if outcome.is_complete() {
            break;
        }
        outcome.log(round == R::ROUNDS);
    }
    outcome
}

impl Outcome {
    /// Whether all steps succeeded.
    fn is_complete(&self) -> bool {
        self.failed.is_none() && self.endpoints.is_empty()
    }

    fn apply<R: Reconciler>(
        &mut self,
        session: &mut Session,
        by: &mut R,
        steps: &[Step<R::Custom>],
    ) {
        let mut rest = steps;
        while let Some(step) = rest.first() {
            let entries = shared_entries(rest);
            rest = rest.get(entries.len().max(1)..).unwrap_or_default();
            let goes_on = match step {
                Step::Custom(custom) => self.note(custom, None, by.perform(session, custom)),
                Step::Engine(op) if entries.is_empty() => self.perform(session, op),
                Step::Engine(first) => {
                    let results = session.perform_entries(&first.place, &entries);
                    for (op, result) in entries.into_iter().zip(results) {
                        self.note(op, None, result);
                    }
                    true
                }
            };
            if !goes_on {
                return;
            }
        }
    }

    /// Returns whether the plan can continue.
    fn perform(&mut self, session: &mut Session, op: &Op) -> bool {
        let endpoint = op.endpoint.as_deref();
        let is_skipped = endpoint.is_some_and(|id| self.endpoints.contains_key(id));
        is_skipped || self.note(op, endpoint, session.perform(op)) || !op.is_required()
    }

    /// Returns whether the step succeeded.
    fn note(
        &mut self,
        step: &dyn fmt::Display,
        endpoint: Option<&str>,
        result: Result<(), String>,
    ) -> bool {
        let Err(reason) = result else {
            tracing::debug!(op = %step, "done");
            self.done += 1;
            return true;
        };
        if let Some(endpoint) = endpoint {
            let line = format!("cannot {step}: {reason}");
            self.endpoints.entry(endpoint.to_owned()).or_insert(line);
        } else if self.failed.is_none() {
            self.failed = Some(ApplyError::new(&step.to_string(), reason));
        }
        false
    }

    fn log(&self, is_final: bool) {
        let shared = { self.failed.iter() }.map(|error| (None, format!("cannot {error}")));
        let own = { self.endpoints.iter() }.map(|(id, line)| (Some(id), line.clone()));
        for (endpoint, error) in shared.chain(own) {
            match is_final {
                true => tracing::warn!(endpoint, error, "a change of the kernel's state failed"),
                false => tracing::debug!(endpoint, error, "reading the kernel's state again"),
            }
        }
    }
}

/// Returns the leading steps that change table entries in one namespace and belong to no endpoint.
fn shared_entries<Custom>(steps: &[Step<Custom>]) -> Vec<&Op> {
    let mut place = None;
    let entries = steps.iter().map_while(|step| match step {
        Step::Engine(op) if op.is_entry() && op.endpoint.is_none() => {
            (*place.get_or_insert(&op.place) == &op.place).then_some(op)
        }
        _ => None,
    });
    entries.collect()
}
