//! Compares a path with the policies.

use std::net::IpAddr;

use weft_api::types::{PolicyCheck, TraceOutcome, TraceVerdict};
use weft_model::{Endpoint, EndpointIndex, View};
use weft_policy::check::{Checker, Client};
use weft_policy::{Directory, Outcome, Port, has_policies};

use super::TracePlan;
use crate::Scope;
use crate::place::Place;
use crate::trace::origin::Origin;
use crate::trace::resolve::Destination;

impl TracePlan {
    /// Returns the verdict of the policies. `resolvers` are the hosts' name servers.
    pub(in crate::trace) fn check(&self, scope: &Scope, resolvers: &[IpAddr]) -> PolicyCheck {
        let name = Destination::parse(&self.destination).map_or("", |to| to.name);
        // The lists are those of the container behind a published port.
        let name = match self.servers.first() {
            Some((row, _)) if self.published.is_some() => row.display_name(),
            _ => name,
        };
        let mut checker = Checker::new(&scope.view, &scope.surveys, [&self.source, name]);
        let (target, port) = (
            self.target.ip(),
            Port::new(self.protocol, self.target.port()),
        );
        if !has_policies(&scope.view) {
            return checker.finish();
        }
        if !self.check_network(&scope.view, &mut checker, port) && !target.is_loopback() {
            match (self.origin, self.own.first()) {
                (Origin::Inside(node, Place::Host), _) => checker.add_from_host(node, target, port),
                (_, Some(source)) => checker.add_egress(source, target, port, resolvers),
                _ => {}
            }
        }
        let client = match self.origin {
            Origin::Client(address) => Client::Address(address),
            Origin::Inside(node, _) => Client::Node(node),
        };
        if let Some((number, _)) = self.published {
            for (row, _) in &self.servers {
                checker.add_published(row, client, Port { number, ..port }, self.is_docker_port);
            }
        }
        let mut check = checker.finish();
        if self.is_ambiguous && check.outcome != Outcome::Allowed {
            check.reason += &format!(
                "; {name} has several meanings on this network, and others may be allowed"
            );
        }
        if self.may_be_service {
            check.reason += "; if this is a Service of Kubernetes, check its backend pod instead";
        }
        check
    }

    /// Returns whether the path stays on one of the source's networks.
    fn check_network(&self, view: &View, checker: &mut Checker<'_>, port: Port) -> bool {
        let target = self.target.ip();
        let address = |row: &Endpoint| row.addresses().find(|it| it.is_ipv6() == target.is_ipv6());
        let on = self.servers.first().and_then(|(_, network)| *network);
        let Some(network) = on.and_then(|id| view.networks.get(&id)) else {
            return false;
        };
        let index = EndpointIndex::of(view);
        let directory = Directory::of_network(view, network, index.endpoints(network.id));
        let client = self.own.iter().find(|row| row.network == network.id);
        let client = client.and_then(|row| Some((&**row, address(row)?)));
        for row in self
            .servers
            .iter()
            .map(|(row, _)| row)
            .chain(&self.backends)
        {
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
