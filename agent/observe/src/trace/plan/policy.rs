//! Compares a path with the policies.

use std::net::IpAddr;
use std::sync::Arc;

use weft_api::types::{
    ApiError, ErrorCode, PolicyCheck, PolicyCheckRequest, TraceOutcome, TraceRequest, TraceVerdict,
};
use weft_model::{Endpoint, EndpointIndex, HostPort, View};
use weft_policy::gateway::GuardedContainer;
use weft_policy::{
    Direction, Directory, End, Identity, Outcome, Party, Peer, PolicySet, Port, Verdict, verdict,
};

use super::{Stop, TracePlan};
use crate::trace::origin::Origin;
use crate::trace::resolve::Destination;
use crate::{Scope, containers};

/// Stands for a client whose address lies in no subnet of a policy.
const ANY_CLIENT: &str = "0.0.0.0";

/// Collects the verdicts on the parts of a path.
struct Checker<'a> {
    view: &'a View,
    policies: PolicySet,
    /// Names of source and destination.
    names: [&'a str; 2],
    result: PolicyCheck,
}

impl<'a> Checker<'a> {
    fn new(view: &'a View, names: [&'a str; 2]) -> Self {
        Self {
            view,
            policies: PolicySet::of(view),
            names,
            result: describe(&Verdict::OPEN, names),
        }
    }

    /// Keeps the most restrictive verdict.
    fn add(&mut self, verdict: &Verdict<'_>) {
        let known = (self.result.outcome, self.result.policy.is_some());
        if (verdict.outcome, verdict.policy.is_some()) > known {
            self.result = describe(verdict, self.names);
        }
    }

    fn container(&self, row: &Endpoint, resolvers: &[IpAddr]) -> Option<GuardedContainer> {
        let rows = self.view.endpoints.values();
        let rows = rows.filter(|it| containers::key(it) == containers::key(row));
        let identities = rows.filter_map(|it| Identity::of(self.view, it));
        GuardedContainer::new(&self.policies, identities.collect(), resolvers)
    }

    /// Adds the passage of a network between two of its endpoints.
    fn add_network(&mut self, directory: &Directory, ends: [(&Endpoint, IpAddr); 2], port: Port) {
        let guard = |(row, _): (&Endpoint, _)| {
            let identity = Identity::of(self.view, row)?;
            (!identity.network.driver.is_shared()).then(|| self.policies.guard(&[identity]))
        };
        let guards = ends.map(guard);
        let [source, destination] = [0, 1].map(|index| End {
            guard: guards[index].as_ref(),
            peer: directory.peer(ends[index].1),
        });
        // A container's connections to itself do not leave it.
        if ends[0].0.id != ends[1].0.id {
            self.add(&verdict(source, destination, port));
        }
    }

    fn add_published(&mut self, server: &Endpoint, client: Option<IpAddr>, port: Port) {
        let peer = Peer {
            party: &Party::Outside,
            address: client.filter(|it| !it.is_unspecified()),
        };
        if let Some(container) = self.container(server, &[]) {
            self.add(&container.verdict(Direction::From, peer, port));
        }
    }
}

fn describe(verdict: &Verdict<'_>, [source, destination]: [&str; 2]) -> PolicyCheck {
    PolicyCheck {
        outcome: verdict.outcome,
        policy: verdict.policy_name(),
        reason: verdict.reason(source, destination),
    }
}

impl TracePlan {
    /// Returns the verdict of the policies. `resolvers` are the hosts' name servers.
    pub(in crate::trace) fn check(&self, view: &View, resolvers: &[IpAddr]) -> PolicyCheck {
        let name = Destination::parse(&self.destination).map_or("", |to| to.name);
        let mut checker = Checker::new(view, [&self.source, name]);
        let (target, port) = (
            self.target.ip(),
            Port::new(self.protocol, self.target.port()),
        );
        if checker.policies.all().is_empty() {
            return checker.result;
        }
        let is_on_network = self.check_network(&mut checker, port);
        if !is_on_network
            && !target.is_loopback()
            && let Some(source) = self.own.first()
            && let Some(source) = checker.container(source, resolvers)
        {
            let beyond = Directory::beyond_host(view);
            checker.add(&source.verdict(Direction::To, beyond.peer(target), port));
        }
        let client = match self.origin {
            Origin::Client(address) => Some(address),
            Origin::Inside(..) => None,
        };
        if let Some((number, _)) = self.published {
            for (row, _) in &self.servers {
                checker.add_published(row, client, Port { number, ..port });
            }
        }
        checker.result
    }

    /// Returns whether the path stays on one of the source's networks.
    fn check_network(&self, checker: &mut Checker<'_>, port: Port) -> bool {
        let (view, target) = (checker.view, self.target.ip());
        let address = |row: &Endpoint| row.addresses().find(|it| it.is_ipv6() == target.is_ipv6());
        let on = self.servers.first().and_then(|(_, network)| *network);
        let Some(network) = on.and_then(|id| view.networks.get(&id)) else {
            return false;
        };
        let index = EndpointIndex::of(view);
        let directory = Directory::of_network(view, network, index.endpoints(network.id));
        let client = self.own.iter().find(|row| row.network == network.id);
        let client = client.and_then(|row| Some((&**row, address(row)?)));
        for (row, _) in &self.servers {
            // A router receives the destination's address, and a backend its own.
            let to = network
                .subnet_of(target)
                .and(address(row))
                .unwrap_or(target);
            if let Some(client) = client {
                checker.add_network(&directory, [client, (row, to)], port);
            }
        }
        true
    }

    /// Names the policy in a verdict that it explains.
    pub(in crate::trace) fn blame(&self, check: &PolicyCheck, verdict: &mut TraceVerdict) {
        let is_of_policy = verdict.outcome == TraceOutcome::Explained
            || verdict
                .rule
                .iter()
                .any(|rule| rule.table == weft_policy::table::TABLE);
        let Some(name) = check
            .policy
            .as_ref()
            .filter(|_| check.outcome == Outcome::Denied && is_of_policy)
        else {
            return;
        };
        let remedy = format!("permit the connection; 'weft policy inspect {name}' shows the lists");
        *verdict = TraceVerdict {
            node: verdict.node.take(),
            place: verdict.place.take(),
            rule: verdict.rule.take(),
            policy: Some(name.clone()),
            ..self.failure(TraceOutcome::Denied, &check.reason, remedy)
        };
    }
}

/// Returns the request for the path of a check. An address stands for its container, or for a client outside.
pub(in crate::trace) fn path_of(view: &View, request: &PolicyCheckRequest) -> TraceRequest {
    let source = match request.source.as_str() {
        "outside" => ANY_CLIENT,
        other => other,
    };
    let address = source.parse::<IpAddr>().ok();
    let mut rows = view
        .endpoints
        .values()
        .filter(|row| containers::is_container(row));
    let owner = rows.find(|row| row.addresses().any(|own| Some(own) == address));
    TraceRequest {
        source: owner.map_or_else(|| source.to_owned(), |row| row.id.to_string()),
        destination: request.destination.clone(),
        ipv6: request.ipv6,
        dry_run: true,
        wait_ms: (address.is_some() && owner.is_none()).then_some(1),
    }
}

/// Decides about a client outside and a container or service. Returns `None` for other paths.
pub(in crate::trace) fn check_client(scope: &Scope, path: &TraceRequest) -> Option<PolicyCheck> {
    let (view, to) = (&scope.view, Destination::parse(&path.destination).ok()?);
    let client = path.source.parse().ok()?;
    let mut checker = Checker::new(view, [&path.source, to.name]);
    for row in containers::find(view, to.name).ok()? {
        let port = Port::new(to.protocol, target_port(view, row, &to));
        checker.add_published(row, Some(client), port);
    }
    Some(checker.result)
}

/// Translates a published port. Any other number is the container's.
fn target_port(view: &View, row: &Arc<Endpoint>, to: &Destination<'_>) -> u16 {
    let service = row.service.and_then(|id| view.services.get(&id));
    let of_service = service.into_iter().flat_map(|it| it.ports.clone());
    let mut ports = of_service.chain(row.host_ports().flat_map(HostPort::each));
    let found = ports.find(|port| (port.published, port.protocol) == (to.port, to.protocol));
    found.map_or(to.port, |port| port.target)
}

impl Stop {
    /// Returns the result of a check without a path.
    pub(in crate::trace) fn into_check(self) -> Result<PolicyCheck, ApiError> {
        let verdict = self.into_result()?.verdict;
        let code = match verdict.outcome {
            TraceOutcome::NoCommonNetwork => {
                return Ok(PolicyCheck {
                    outcome: Outcome::Denied,
                    policy: None,
                    reason: verdict.message,
                });
            }
            TraceOutcome::UnknownName => ErrorCode::NotFound,
            _ => ErrorCode::Conflict,
        };
        let remedy = verdict.remedy.unwrap_or_default();
        Err(ApiError::new(
            code,
            format!("{}; {remedy}", verdict.message),
        ))
    }
}
