//! Paths through hosts: routes, egress and published ports.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::lookup;
use weft_api::types::TraceOutcome;
use weft_model::{Endpoint, Network, NodeId, PublishMode, SourceMode, View, has_address};
use weft_policy::is_private;

use super::{Stop, TracePlan};
use crate::place::Place;
use crate::trace::origin::Origin;
use crate::{Scope, containers};

impl TracePlan {
    /// Adds the path to an address that no endpoint of the source's networks has.
    pub(super) fn add_routed(
        &mut self,
        scope: &Scope,
        node: NodeId,
        networks: &[&Arc<Network>],
    ) -> Result<(), Stop> {
        let (view, ip) = (&scope.view, self.target.ip());
        for network in networks {
            let is_inside = network.subnet_of(ip).is_some_and(|it| it.gateway != ip);
            // Addresses on a physical segment and on the ingress network need no endpoint.
            let knows_all_addresses = !network.driver.is_shared() && !network.ingress;
            if is_inside && knows_all_addresses {
                let cause = format!(
                    "no container or service on network {} has this address",
                    network.name
                );
                return Err(self.stop(
                    TraceOutcome::UnknownName,
                    &cause,
                    "use a name; addresses change with containers".to_owned(),
                ));
            }
            self.add_network(view, node, network.id);
            for route in network
                .routes
                .iter()
                .filter(|it| it.destination.contains(&ip))
            {
                let mut rows = view
                    .endpoints
                    .values()
                    .filter(|row| row.network == network.id);
                if let Some(router) = rows.find(|row| row.addresses().any(|own| own == route.via)) {
                    self.add_server(view, router, Some(network.id));
                }
            }
        }
        let is_hosts_loopback =
            ip.is_loopback() && matches!(self.origin, Origin::Inside(_, Place::Host));
        let hosts = view
            .nodes
            .values()
            .filter(|row| has_address(row, ip) || (is_hosts_loopback && row.id == node));
        // Other containers reach only the NodePorts.
        let may_use_services = matches!(self.origin, Origin::Inside(_, Place::Host))
            || networks.iter().any(|it| it.driver.is_for_pods());
        // Several hosts may have an address, such as that of docker0, or a floating IP that has left a failed host.
        if let Some(host) = hosts.min_by_key(|row| (row.id != node, view.is_down(row.id))) {
            self.explanation
                .push(format!("{ip} is an address of node {}.", host.name));
            if !self.add_published(scope, &[host.id], Some(ip))? {
                self.add_pods(view);
            }
        } else if let Some((row, _)) = scope.surveys.owner(view, node, ip) {
            self.explanation.push(format!(
                "{ip} is container {} on a bridge of its host.",
                row.display_name()
            ));
            self.add_server(view, row, None);
        } else if !ip.is_loopback() {
            self.explanation.push(format!(
                "{ip} is no address of a node, service or container."
            ));
            if may_use_services && is_private(ip.into()) {
                self.add_pods(view);
            }
        }
        Ok(())
    }

    /// Observes the networks for pods, for a destination that may be a Service of Kubernetes.
    pub(super) fn add_pods(&mut self, view: &View) {
        let is_of_pods = |row: &&Arc<Endpoint>| {
            let network = view.networks.get(&row.network);
            network.is_some_and(|it| it.driver.is_for_pods())
        };
        let known = BTreeSet::from_iter(self.endpoints.iter().map(|row| row.id));
        for row in view.endpoints.values().filter(is_of_pods) {
            self.may_be_service = true;
            self.add_network(view, row.node, row.network);
            if !known.contains(&row.id) && containers::is_container(row) {
                self.add(row.node, Place::Container(row.id));
                self.endpoints.push(row.clone());
            }
        }
    }

    /// Adds the path from entry nodes to the backends of their port. Returns whether the port is published.
    pub(super) fn add_published(
        &mut self,
        scope: &Scope,
        entries: &[NodeId],
        ip: Option<IpAddr>,
    ) -> Result<bool, Stop> {
        let wanted = (self.target.port(), self.protocol);
        for node in entries {
            self.add(*node, Place::Host);
        }
        self.add_host_ports(scope, entries, ip);
        let view = &scope.view;
        let mut ports = view
            .services
            .values()
            .flat_map(|it| it.ports.iter().map(move |port| (it, port)));
        let found = ports.find(|(_, port)| {
            let is_at_address = match (port.ip, ip) {
                (Some(bound), Some(ip)) => bound == ip || bound.is_unspecified(),
                _ => true,
            };
            (port.published, port.protocol) == wanted && is_at_address
        });
        let Some((service, port)) = found else {
            return Ok(self.published.is_some());
        };
        self.published = Some((port.target, port.source));
        let mut seen = BTreeSet::new();
        let mut rows: Vec<_> = lookup::members(view, service.id)
            .filter(|row| seen.insert(containers::key(row)))
            .collect();
        let (name, ready) = (&service.name, self.keep_ready(view, service, &mut rows)?);
        if port.mode == PublishMode::Host && !rows.iter().any(|row| entries.contains(&row.node)) {
            let cause = format!(
                "service {name} publishes this port with mode=host and has no ready backend on that node"
            );
            return Err(self.stop(
                TraceOutcome::NoBackend,
                &cause,
                "connect to a node with a backend, or use mode=ingress".to_owned(),
            ));
        }
        self.explanation.push(format!(
            "Port {} leads to port {} of service {name}: {ready}.",
            port.published, port.target
        ));
        if port.source == SourceMode::ProxyV2 {
            self.explanation.push(
                "With source=proxy-v2 the host answers; the trace does not include the backend."
                    .to_owned(),
            );
        }
        for row in rows {
            self.add_server(view, row, None);
        }
        if let Some(sandbox) = view.port_sandbox(service, port) {
            for node in Vec::from_iter(self.places.keys().copied()) {
                self.add_network(view, node, sandbox);
            }
        }
        Ok(true)
    }

    fn add_host_ports(&mut self, scope: &Scope, entries: &[NodeId], ip: Option<IpAddr>) {
        let view = &scope.view;
        let wanted = (self.target.port(), self.protocol);
        for row in view
            .endpoints
            .values()
            .filter(|row| entries.contains(&row.node))
        {
            let of_task = view
                .nodes
                .get(&row.node)
                .and_then(|node| node.task_ports.get(&(self.protocol, self.target.port())));
            let of_task = of_task.filter(|port| row.service == Some(port.service));
            let mut surveyed = scope
                .surveys
                .ports(row)
                .iter()
                .filter(|port| ip.is_none_or(|ip| port.is_at(ip)));
            let surveyed = surveyed.find(|port| (port.published, port.protocol) == wanted);
            if let Some(target) = surveyed.map(|it| it.target).or(of_task.map(|it| it.target)) {
                self.is_docker_port = true;
                self.published = Some((target, SourceMode::Preserve));
                self.add_server(view, row, None);
            }
            let mut ports = row.host_ports().flat_map(|range| range.each());
            if let Some(port) = ports.find(|port| (port.published, port.protocol) == wanted) {
                self.published = Some((port.target, port.source));
                self.add_server(view, row, None);
            }
        }
    }
}
