//! Plans the changes of a source filter.
#![deny(clippy::disallowed_methods, reason = "planners are pure")]

use std::fmt;

use weft_netns::engine::{Change, Step};

use super::Sources;

/// State of a bridge's source filter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum SourceFilter {
    /// This kernel cannot filter bridged frames.
    Unsupported,
    /// There is none, or its rules differ from ours.
    #[default]
    Missing,
    /// It accepts these sources.
    Accepts(Sources),
}

/// Change of a source filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FilterStep {
    /// Creates the filter, or replaces it.
    Create(Sources),
    /// Adds sources.
    Accept(Sources),
    /// Removes sources.
    Reject(Sources),
}

impl SourceFilter {
    /// Adds the steps that make the filter accept exactly `wanted` to the plan of its namespace.
    pub(crate) fn plan<Custom>(
        &self,
        wanted: Sources,
        steps: &mut Vec<Step<Custom>>,
        custom: fn(FilterStep) -> Custom,
    ) {
        let some = |sources: Sources| (!sources.is_empty()).then_some(sources);
        let (accept, reject) = match self {
            Self::Unsupported => return,
            Self::Missing => (Some(FilterStep::Create(wanted)), None),
            Self::Accepts(present) => (
                some(&wanted - present).map(FilterStep::Accept),
                some(present - &wanted).map(FilterStep::Reject),
            ),
        };
        // The filter precedes the ports, so that none can send unfiltered.
        if let Some(accept) = accept {
            let created = steps.iter().position(
                |step| matches!(step, Step::Engine(op) if op.change == Change::CreateNamespace),
            );
            steps.insert(created.map_or(0, |at| at + 1), Step::Custom(custom(accept)));
        }
        // Packets that an interface sends until its removal are legitimate.
        steps.extend(reject.map(custom).map(Step::Custom));
    }

    /// Changes this state like the kernel.
    #[cfg(test)]
    pub(crate) fn apply(&mut self, step: &FilterStep) {
        let sources = match (step, &*self) {
            (FilterStep::Create(all), Self::Missing) => all.clone(),
            (FilterStep::Accept(new), Self::Accepts(all)) => all | new,
            (FilterStep::Reject(old), Self::Accepts(all)) => all - old,
            _ => panic!("cannot {step} in state {self:?}"),
        };
        *self = Self::Accepts(sources);
    }
}

impl fmt::Display for FilterStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Create(_) => f.write_str("filter source addresses"),
            Self::Accept(new) => write!(f, "add {} entries to the source filter", new.len()),
            Self::Reject(old) => write!(f, "remove {} entries from the source filter", old.len()),
        }
    }
}
