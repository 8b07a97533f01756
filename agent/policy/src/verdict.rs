//! Decides about a connection. Every other module derives its results from this one.

pub use weft_api::types::PolicyOutcome as Outcome;

use crate::identity::Assumption;
use crate::{Direction, Guard, Peer, PeerEntry, Policy, Port};

/// One end of a connection.
#[derive(Clone, Copy, Debug)]
pub struct End<'a> {
    /// Its policies; `None` if it is no container.
    pub guard: Option<&'a Guard>,
    /// The end as the other one sees it.
    pub peer: Peer<'a>,
}

/// The decision about a connection.
#[derive(Clone, Copy, Debug)]
pub struct Verdict<'a> {
    /// The result.
    pub outcome: Outcome,
    /// The deciding policy and the direction of its list; `None` if no list restricts the connection.
    pub policy: Option<(&'a Policy, Direction)>,
    /// The deciding entry; `None` if the allow lists lack one.
    pub entry: Option<&'a PeerEntry>,
}

impl Verdict<'_> {
    /// The verdict without any policy.
    pub const OPEN: Self = Self {
        outcome: Outcome::Allowed,
        policy: None,
        entry: None,
    };

    /// Returns the more restrictive verdict. Among equal ones, the first that names a policy.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        let rank = |it: &Self| (it.outcome, it.policy.is_some());
        if rank(&other) > rank(&self) {
            other
        } else {
            self
        }
    }

    /// Returns the name of the deciding policy.
    pub fn policy_name(&self) -> Option<String> {
        self.policy.map(|(policy, _)| policy.name.clone())
    }

    /// Explains the verdict about a connection between two names.
    pub fn reason(&self, source: &str, destination: &str) -> String {
        let Some((Policy { name, .. }, direction)) = self.policy else {
            return "no policy restricts it".to_owned();
        };
        let verb = match self.outcome {
            Outcome::Allowed => "allows",
            Outcome::Audited => "would deny",
            Outcome::Denied => "denies",
        };
        let list = if self.outcome == Outcome::Allowed {
            "allow"
        } else {
            "deny"
        };
        match (self.entry, direction) {
            (Some(entry), _) => format!(
                "policy {name} {verb} it with {list}-{direction} {}",
                entry.text
            ),
            (None, Direction::From) => {
                format!(
                    "policy {name} {verb} it, because no allow-from entry for {destination} covers it"
                )
            }
            (None, Direction::To) => {
                format!("policy {name} {verb} it, because no allow-to entry for {source} covers it")
            }
        }
    }
}

/// Decides about a new connection. Both ends must permit it.
pub fn verdict<'a>(source: End<'a>, destination: End<'a>, port: Port) -> Verdict<'a> {
    decide(source, destination, port, Assumption::Worst)
}

/// Decides about an open connection. It denies only what stays denied once the starting containers are identified.
pub fn final_verdict<'a>(source: End<'a>, destination: End<'a>, port: Port) -> Verdict<'a> {
    decide(source, destination, port, Assumption::Best)
}

/// Decides by the facts that have arrived. A short job may end before the others do.
pub fn likely_verdict<'a>(source: End<'a>, destination: End<'a>, port: Port) -> Verdict<'a> {
    decide(source, destination, port, Assumption::Absent)
}

fn decide<'a>(
    source: End<'a>,
    destination: End<'a>,
    port: Port,
    assumption: Assumption,
) -> Verdict<'a> {
    let of = |end: End<'a>, direction, peer| {
        let decide = |guard: &'a Guard| {
            guard
                .lists(direction, assumption)
                .towards(peer)
                .decide(port)
        };
        end.guard.map_or(Verdict::OPEN, decide)
    };
    let leaving = of(source, Direction::To, destination.peer);
    let entering = of(destination, Direction::From, source.peer);
    // The rules of the source see the packet first, but the list of the destination explains a success better.
    if leaving.outcome == Outcome::Allowed {
        entering.and(leaving)
    } else {
        leaving.and(entering)
    }
}
