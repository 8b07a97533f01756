//! Derives the cause of a failure from its fate or its trace, and combines failures to findings.
#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use weft_api::types::{Cause, Finding, Subject, TraceOutcome, TraceVerdict};
use weft_diagnosis::finding;
use weft_model::cause::first_of;
use weft_model::{NodeId, View};
use weft_overlay::names::BALANCE_TABLE;

use super::plan::DISCARD_PORT;
use crate::Scope;
use crate::attempt::{Attempt, Fate, Responder, Way};
use crate::place::Place;
use crate::prober::Losses;
use crate::trace::{TraceEnd, misrouted};

/// Names in a list; a number stands for the rest.
const NAMES_MAX: usize = 5;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Failure {
    pub(super) attempt: Attempt,
    pub(super) losses: Losses,
    pub(super) blame: Blame,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Blame {
    Unknown,
    /// The path works, and the failure has this other reason.
    Excused(String),
    /// It has left for this node, at a port that the backend may filter.
    Doubted(NodeId),
    Fault(PathFailure),
}

/// Where and why an attempt fails.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PathFailure {
    node: NodeId,
    /// Whether it ends on the host that has sent it, outside containers.
    pub(super) is_of_entry: bool,
    /// Whether a manager's trace would see more.
    is_partial: bool,
    message: String,
    remedy: String,
}

const NO_SERVER: &str = "no server listens on the port, for this IP version";

impl Failure {
    pub(super) fn is_total(&self) -> bool {
        self.losses.count >= self.attempt.copies
    }

    /// Failures of one kind probably have one cause.
    pub(super) fn kind(&self) -> (Cause, Fate, bool) {
        (
            self.attempt.way.cause(),
            self.losses.fate.clone(),
            self.attempt.target.is_ipv6(),
        )
    }

    /// Returns the kind of request and the node at which it ends, if its trace is partial or complete as given.
    pub(super) fn place(&self, is_partial: bool) -> Option<(Cause, NodeId)> {
        match &self.blame {
            Blame::Fault(fault) if fault.is_partial == is_partial => {
                Some((self.attempt.way.cause(), fault.node))
            }
            Blame::Doubted(next) if is_partial => Some((self.attempt.way.cause(), *next)),
            _ => None,
        }
    }

    /// Explains the fates of this node's attempts that need no trace.
    pub(super) fn by_fate(&self, scope: &Scope) -> Blame {
        let host = scope.name(scope.this);
        let (cause, remedy) = match (&self.attempt.way, &self.losses.fate) {
            (_, Fate::Refused) => return Blame::Excused(NO_SERVER.to_owned()),
            (Way::Name(_, name), _) => (
                format!("its own name {name} does not resolve"),
                format!(
                    "see the line 'Names' of 'weft status' on {host}, and the container's firewall; or restart the container"
                ),
            ),
            (Way::Port(entry), Fate::Astray(link)) => (
                format!(
                    "host {host} sends the answer through {link} instead of {}",
                    entry.exits.join(" or ")
                ),
                misrouted(&host, entry.client),
            ),
            (_, Fate::Unmasked(source)) => (
                format!("its packets leave host {host} without masquerading, from {source}"),
                format!(
                    "restore the NAT rules on {host}: 'iptables -t nat -S POSTROUTING' shows them, \
                     and Docker adds its own when it restarts"
                ),
            ),
            (_, Fate::Unrouted) => (
                "it has no route there".to_owned(),
                "restart the container, which restores its interfaces and routes".to_owned(),
            ),
            _ => return Blame::Unknown,
        };
        Blame::Fault(self.at(scope.this, &cause, remedy))
    }

    /// Explains a lasting failure that no trace shows. A trace pauses the fast path.
    pub(super) fn without_place(&self, scope: &Scope) -> Blame {
        let remedy = "look for a filter before the usual hooks, with 'nft list tables netdev' and 'tc filter show dev \
                      UPLINK ingress'; otherwise try 'weft network update --fast-path=false'";
        Blame::Fault(PathFailure {
            is_of_entry: false,
            ..self.at(
                scope.this,
                "no probe succeeds, and a trace does not show why",
                remedy.to_owned(),
            )
        })
    }

    /// Explains the trace of an attempt of node `entry`.
    pub(super) fn by_trace(
        &self,
        scope: &Scope,
        entry: NodeId,
        verdict: TraceVerdict,
        end: TraceEnd,
    ) -> Blame {
        let way = &self.attempt.way;
        let is_inside = matches!(end.place, Place::Container(_));
        let is_of_entry = end.node == entry && !is_inside && end.next.is_none();
        if let (Way::Port(port), Some(address)) = (way, end.taken_at)
            && port.responder != Responder::Relay
        {
            // Docker publishes for IPv6 only through its optional proxy.
            if port.responder == Responder::Docker && address.is_ipv6() {
                return Blame::Excused(NO_SERVER.to_owned());
            }
            let host = scope.name(end.node);
            let remedy = if port.responder == Responder::Docker
                && address.port() == self.attempt.target.port()
            {
                format!(
                    "Docker's rules for the port are missing; run 'systemctl restart docker' on {host}"
                )
            } else {
                format!(
                    "look for a rule that redirects the port or exempts it from tracking, with 'iptables-save' and \
                     'nft list ruleset' on {host}"
                )
            };
            return Blame::Fault(PathFailure {
                is_of_entry,
                ..self.at(
                    end.node,
                    &format!("host {host} takes the connection itself, at {address}"),
                    remedy,
                )
            });
        }
        if let Some(reason) = self.excuse(&verdict, end) {
            return Blame::Excused(reason.to_owned());
        }
        if let Some(next) = end.next.filter(|next| !scope.includes(*next)) {
            // Only a manager could distinguish a fault from a firewall in the backend.
            if self.attempt.target.port() == DISCARD_PORT {
                return Blame::Doubted(next);
            }
            let cause = format!(
                "the probe leaves {} for {}, and no answer returns",
                scope.name(end.node),
                scope.name(next)
            );
            let remedy = "run 'weft doctor' on a manager, which follows it further".to_owned();
            return Blame::Fault(PathFailure {
                is_of_entry: false,
                is_partial: true,
                ..self.at(next, &cause, remedy)
            });
        }
        let mut remedy = verdict.remedy.unwrap_or_default();
        if verdict.outcome == TraceOutcome::Dropped {
            remedy += match way {
                Way::Port(_) => {
                    "; if the rule is intended, state it in the label weft.allow-from or in a policy too"
                }
                _ => "; if the rule is intended, state it in a policy too",
            };
        }
        Blame::Fault(PathFailure {
            node: end.next.filter(|next| *next != entry).unwrap_or(end.node),
            is_of_entry,
            is_partial: false,
            message: verdict.message,
            remedy,
        })
    }

    fn excuse(&self, verdict: &TraceVerdict, end: TraceEnd) -> Option<&'static str> {
        let is_inside = matches!(end.place, Place::Container(_));
        let table = verdict.rule.as_ref().map(|rule| rule.table.as_str());
        let is_at_client = self.attempt.way.container().map(Place::Container) == Some(end.place);
        match verdict.outcome {
            TraceOutcome::Refused | TraceOutcome::Loopback
                if is_inside || self.losses.fate == Fate::Reset =>
            {
                Some(NO_SERVER)
            }
            _ if table == Some(BALANCE_TABLE) => Some(NO_SERVER),
            _ if table == Some(weft_policy::table::TABLE) => {
                Some("a policy does not permit the probe")
            }
            // The container may never make such a request.
            TraceOutcome::Dropped
                if is_inside && (is_at_client || self.attempt.target.port() == DISCARD_PORT) =>
            {
                Some("a container's own firewall drops the probe")
            }
            _ => None,
        }
    }

    fn at(&self, node: NodeId, cause: &str, remedy: String) -> PathFailure {
        let Attempt {
            source,
            destination,
            ..
        } = &self.attempt;
        PathFailure {
            node,
            is_of_entry: true,
            is_partial: false,
            message: format!("{source} does not reach {destination}: {cause}"),
            remedy,
        }
    }
}

/// Returns a finding for each kind of request of node `entry`, and each node at which such requests end.
pub(super) fn findings(view: &View, entry: NodeId, failures: &[Failure]) -> Vec<Finding> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for Failure { attempt, blame, .. } in failures {
        if let Blame::Fault(fault) = blame {
            groups
                .entry((attempt.way.cause(), fault.node))
                .or_default()
                .push((label(attempt), fault));
        }
    }
    let findings = groups.into_iter().filter_map(|((cause, node), group)| {
        let &(first, fault) = group.iter().min_by_key(|(_, fault)| fault.is_partial)?;
        let further = BTreeSet::from_iter(
            group
                .iter()
                .map(|(label, _)| *label)
                .filter(|label| *label != first),
        );
        let mut message = fault.message.clone();
        if !further.is_empty() {
            message += &format!("; also failing: {}", list(further.into_iter()));
        }
        let name = &view.nodes.get(&node)?.name;
        let found = finding(cause, message).with_remedy(&fault.remedy);
        let found = found.about(&Subject::Node(name.clone())).of(name);
        Some(found.and(&view.nodes.get(&entry)?.name))
    });
    findings.collect()
}

/// Returns the end in which attempts of one kind differ.
fn label(attempt: &Attempt) -> &str {
    match attempt.way {
        Way::Port(_) | Way::Service(_) => &attempt.destination,
        Way::Egress(_) | Way::Name(..) => &attempt.source,
    }
}

/// Joins the first names, and counts the rest.
pub(super) fn list<'a>(names: impl ExactSizeIterator<Item = &'a str>) -> String {
    first_of(names, NAMES_MAX)
}
