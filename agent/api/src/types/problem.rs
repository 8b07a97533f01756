//! Problems in a node's status.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use weft_model::fault::{SEE_LOG, SYNCHRONISE};

use super::{Advice, Cause, Fault};

/// An object that does not work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Problem {
    /// The object: `network web`, `endpoint api.web`, `guard`.
    pub object: String,
    /// The reason, in one line. It may end with the remedy.
    pub message: String,
    /// The cause.
    #[serde(default)]
    pub cause: Cause,
    /// The remedy; `null` from agents up to 0.3.0.
    #[serde(default)]
    pub remedy: Option<String>,
}

impl From<Fault> for Problem {
    fn from(Fault { subject, advice }: Fault) -> Self {
        // The general remedy would add nothing to the kernel's error.
        let message = match advice.cause {
            Cause::NotProgrammed => advice.reason,
            _ => advice.to_string(),
        };
        Self {
            object: subject.to_string(),
            message,
            cause: advice.cause,
            remedy: Some(advice.remedy),
        }
    }
}

impl Problem {
    /// Returns cause, reason and remedy, also for an agent that sends only object and message.
    pub fn advice(&self) -> Advice {
        let (cause, remedy) = match &self.remedy {
            Some(remedy) => (self.cause, Some(remedy.as_str())),
            None => of_earlier(&self.object),
        };
        Advice::of_message(cause, &self.message, remedy)
    }
}

/// Returns the cause of a problem from an agent up to 0.3.0, and its remedy unless the message ends with one.
fn of_earlier(object: &str) -> (Cause, Option<&'static str>) {
    match object {
        "disk" => (Cause::DiskFailing, None),
        "leader" => (Cause::NoLeader, None),
        "membership" => (Cause::Membership, None),
        "registration" => (Cause::Registration, None),
        "split" => (Cause::Split, None),
        "timing" => (Cause::Timing, None),
        "mtu" => (Cause::SmallMtu, None),
        "route" => (Cause::NoRoute, None),
        "identity" => (Cause::Identity, None),
        "certificate" => (Cause::Certificate, Some(SEE_LOG)),
        "clock" => (Cause::Clock, Some(SYNCHRONISE)),
        "Docker engine" => (Cause::EngineHung, Some("restart Docker")),
        _ => (Cause::NotProgrammed, Some(SEE_LOG)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Subject;

    #[test]
    fn earlier_problems_get_cause_and_remedy() {
        for problem in [
            Subject::Split.fault(Cause::Split, "two groups", "stop one"),
            Subject::Network("web".into()).not_programmed("no device; no route"),
        ]
        .map(Problem::from)
        {
            let earlier = serde_json::json!({"object": problem.object, "message": problem.message});
            let earlier: Problem = serde_json::from_value(earlier).unwrap();
            assert_eq!(earlier.advice(), problem.advice());
            assert_ne!(problem.cause, Cause::Other);
        }
    }
}
