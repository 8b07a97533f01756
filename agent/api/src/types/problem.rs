//! Problems in a node's status.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Advice, Cause};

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

impl Problem {
    /// The data-plane process.
    pub const DATAPLANE: &str = "data-plane process";
    /// Depends on the data-plane process.
    pub const ENCRYPTION: &str = "encrypted networks";
    /// Depends on the data-plane process.
    pub const NAMES: &str = "names in containers";
    /// Depends on the data-plane process.
    pub const PORTS: &str = "published ports";
    /// The underlay's MTU.
    pub const MTU: &str = "mtu";
    /// The route to another host.
    pub const ROUTE: &str = "route";
    /// This host's Docker hangs.
    pub const ENGINE: &str = "Docker engine";
    /// Remedy for a wrong clock.
    pub const SYNCHRONISE: &str = "synchronise the clock: 'timedatectl set-ntp true'";

    /// Creates a problem with the usual remedy of its object.
    pub fn new(object: impl Into<String>, message: impl Into<String>) -> Self {
        let object = object.into();
        let (cause, remedy) = usual(&object);
        Self {
            object,
            message: message.into(),
            cause,
            remedy: remedy.map(str::to_owned),
        }
    }

    /// Creates a problem whose message ends with this remedy.
    pub fn with_remedy(object: &str, reason: &str, remedy: &str) -> Self {
        Self::advised(object, Advice::new(usual(object).0, reason, remedy))
    }

    /// Creates a problem with its own cause and remedy.
    pub fn advised(object: &str, advice: Advice) -> Self {
        Self {
            object: object.to_owned(),
            message: advice.to_string(),
            cause: advice.cause,
            remedy: Some(advice.remedy),
        }
    }

    /// Returns cause, reason and remedy, also for an agent that sends only object and message.
    pub fn advice(&self) -> Advice {
        let (cause, remedy) = match &self.remedy {
            Some(remedy) => (self.cause, Some(remedy.as_str())),
            None => usual(&self.object),
        };
        Advice::of_message(cause, &self.message, remedy)
    }
}

/// Returns the cause of an object's problems, and their remedy unless each has its own.
fn usual(object: &str) -> (Cause, Option<&'static str>) {
    let (cause, remedy) = match object {
        "disk" => return (Cause::DiskFailing, None),
        "leader" => return (Cause::NoLeader, None),
        "membership" => return (Cause::Membership, None),
        "registration" => return (Cause::Registration, None),
        "split" => return (Cause::Split, None),
        "timing" => return (Cause::Timing, None),
        Problem::MTU => return (Cause::SmallMtu, None),
        Problem::ROUTE => return (Cause::NoRoute, None),
        "certificate" => (
            Cause::Certificate,
            "make a manager reachable from this host, and correct the clocks of both if they differ; the agent \
             retries automatically",
        ),
        "identity" => (Cause::Identity, "run 'weft join' on the host with the copy"),
        "clock" => (Cause::Clock, Problem::SYNCHRONISE),
        Problem::ENGINE => (
            Cause::EngineHung,
            "see 'journalctl -u docker -u containerd', and restart them",
        ),
        _ => (
            Cause::NotProgrammed,
            "remove the cause, which 'journalctl -u weft' shows; the agent retries automatically",
        ),
    };
    (cause, Some(remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_problems_get_cause_and_remedy() {
        for problem in [
            Problem::with_remedy("split", "two groups", "stop one"),
            Problem::new("network web", "no device; no route"),
        ] {
            let earlier = serde_json::json!({"object": problem.object, "message": problem.message});
            let earlier: Problem = serde_json::from_value(earlier).unwrap();
            assert_eq!(earlier.advice(), problem.advice());
            assert_ne!(problem.cause, Cause::Other);
        }
    }
}
