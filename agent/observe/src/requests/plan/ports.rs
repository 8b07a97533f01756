//! Attempts from outside: for each published TCP port, each entrance of the host, and a near and a far client.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use weft_model::{
    Endpoint, HostPort, Protocol, PublishMode, PublishedPort, Revision, SourceMode, TaskPortState,
    has_address,
};
use weft_netns::Family;
use weft_overlay::host::{HostAddress, is_own_link};

use super::{COPIES_MAX, RequestPlan, revision, services};
use crate::attempt::{Attempt, Entry, Responder, Way};
use crate::containers;

/// The service or container behind a port.
struct PortOwner {
    name: String,
    responder: Responder,
    backends: usize,
    revision: Revision,
}

/// An address at which clients arrive, and the host's own one on that link.
struct Entrance<'a> {
    target: IpAddr,
    own: &'a HostAddress,
}

impl<'a> RequestPlan<'a> {
    pub(super) fn add_ports(&mut self, own: &[&Endpoint]) {
        for service in services(&self.scope.view) {
            for port in &service.ports {
                let mut backends = self.backends_of(service);
                backends
                    .retain(|row| port.mode == PublishMode::Ingress || row.node == self.scope.this);
                let containers =
                    BTreeSet::from_iter(backends.iter().map(|row| containers::key(row)));
                if !containers.is_empty() {
                    self.add_port(
                        port,
                        &PortOwner {
                            name: format!("service {}", service.name),
                            responder: Responder::Backend,
                            backends: containers.len(),
                            revision: revision(service, &backends),
                        },
                    );
                }
            }
        }
        self.add_task_ports();
        for row in own {
            let owner = PortOwner {
                name: format!("container {}", row.display_name()),
                responder: Responder::Backend,
                backends: 1,
                revision: row.revision,
            };
            for port in row.host_ports().flat_map(HostPort::each) {
                self.add_port(&port, &owner);
            }
        }
    }

    fn add_task_ports(&mut self) {
        let view = &self.scope.view;
        let ports = view
            .nodes
            .get(&self.scope.this)
            .into_iter()
            .flat_map(|node| node.task_ports.iter());
        for (&(protocol, published), task) in
            ports.filter(|(_, task)| task.state == TaskPortState::Serving)
        {
            let Some(service) = view.services.get(&task.service) else {
                continue;
            };
            // Docker's proxy listens there.
            let port = PublishedPort {
                published,
                target: task.target,
                protocol,
                mode: PublishMode::Host,
                ip: None,
                source: SourceMode::Preserve,
                allow_from: Vec::new(),
                force: true,
            };
            self.add_port(
                &port,
                &PortOwner {
                    name: format!("service {}", service.name),
                    responder: Responder::Docker,
                    backends: 1,
                    revision: service.revision,
                },
            );
        }
    }

    fn add_port(&mut self, port: &PublishedPort, owner: &PortOwner) {
        let view = &self.scope.view;
        let name = format!("port {}/{}", port.published, port.protocol);
        if port.protocol == Protocol::Udp {
            return self
                .untested
                .add("a datagram would reach the application", name);
        }
        let has_program = view
            .nodes
            .get(&self.scope.this)
            .is_some_and(|node| node.listener_on(port).is_some());
        if has_program && !port.force && !view.is_floating(port.ip) {
            return self
                .untested
                .add("a program of the host listens there", name);
        }
        if port.ip.is_some_and(|ip| ip.is_loopback()) {
            return self.untested.add("on a loopback address", name);
        }
        let (entrances, planned) = (self.entrances(port), self.attempts.len());
        for Entrance { target, own } in &entrances {
            let subnet = self.host.facts.subnet_of(own);
            let target = SocketAddr::new(*target, port.published);
            let family = Family::of(target.ip());
            if !self.host.facts.has_default(family, own.ifindex)
                && self
                    .host
                    .facts
                    .defaults
                    .iter()
                    .any(|it| it.family == family)
            {
                self.untested.add(
                    "the default route uses another link",
                    format!("clients of {} behind a router", target.ip()),
                );
            }
            for client in self.clients(own, &port.allow_from) {
                let entry = Entry {
                    client,
                    link: own.ifindex,
                    own: subnet,
                    exits: self.exits(own, client),
                    is_bound: port.ip.is_some_and(|ip| !ip.is_unspecified()),
                    responder: if port.source == SourceMode::ProxyV2 {
                        Responder::Relay
                    } else {
                        owner.responder
                    },
                };
                let source = if subnet.contains(&client) {
                    format!("a client in {}", subnet.trunc())
                } else {
                    "a client behind the router".to_owned()
                };
                self.attempts.push(Attempt {
                    way: Way::Port(entry),
                    target,
                    source,
                    destination: format!("{} at {target}", owner.name),
                    copies: owner.backends.min(COPIES_MAX),
                    revision: owner.revision,
                });
            }
        }
        if self.attempts.len() == planned && (port.ip.is_none() || !entrances.is_empty()) {
            self.untested.add(
                "no permitted client is on an uplink or behind its router",
                name,
            );
        }
    }

    fn entrances(&self, port: &PublishedPort) -> Vec<Entrance<'a>> {
        let (facts, floating) = (&self.host.facts, &self.host.beside_floating);
        let mut targets = BTreeSet::from_iter(port.ip.filter(|ip| !ip.is_unspecified()));
        if targets.is_empty() {
            targets.extend(
                self.scope
                    .view
                    .nodes
                    .get(&self.scope.this)
                    .map(|node| node.addr.ip()),
            );
            targets.extend(floating.values());
            targets.extend(facts.floating.iter().map(|(address, _)| *address));
            for family in Family::ALL {
                let link = facts
                    .defaults
                    .iter()
                    .find(|it| it.family == family)
                    .map(|it| it.ifindex);
                let usable = facts
                    .addresses
                    .iter()
                    .filter(|it| Some(it.ifindex) == link && it.global && it.stable);
                let own = Vec::from_iter(
                    usable
                        .map(|it| it.address.addr())
                        .filter(|it| Family::of(*it) == family),
                );
                if !own.iter().any(|it| targets.contains(it)) {
                    targets.extend(own.first());
                }
            }
            targets.retain(|it| port.ip.is_none_or(|ip| Family::of(ip) == Family::of(*it)));
        }
        let entrance = |target: IpAddr| {
            let wanted = *floating.get(&target).unwrap_or(&target);
            let own = facts
                .addresses
                .iter()
                .find(|it| it.address.addr() == wanted && !is_own_link(&it.ifname))?;
            (!facts.link(own.ifindex)?.loopback).then_some(Entrance { target, own })
        };
        targets.into_iter().filter_map(entrance).collect()
    }

    /// Returns a client on the link and one behind its router, as far as `allowed` has such ones.
    fn clients(&self, own: &HostAddress, allowed: &[IpNet]) -> Vec<IpAddr> {
        let (facts, view) = (&self.host.facts, &self.scope.view);
        let subnet = facts.subnet_of(own);
        let family = Family::of(subnet.addr());
        let is_allowed =
            |client: &IpAddr| allowed.is_empty() || allowed.iter().any(|it| it.contains(client));
        // Nodes have their own rules.
        let is_stranger = |client: &IpAddr| {
            !facts.is_local(*client)
                && !view.is_floating(Some(*client))
                && !view.nodes.values().any(|node| has_address(node, *client))
        };
        let last_of = |prefix: &IpNet| prefix.hosts().rev().find(is_stranger);
        let listed = allowed
            .iter()
            .filter(|it| Family::of(it.addr()) == family && !it.addr().is_loopback())
            .filter_map(last_of);
        let near = last_of(&subnet)
            .filter(is_allowed)
            .or_else(|| listed.clone().find(|it| subnet.contains(it)));
        // Replies take the preferred default route, so a spare uplink serves no far client.
        let best = facts
            .defaults
            .iter()
            .find(|it| it.family == family)
            .map(|it| it.metric);
        if !facts
            .defaults
            .iter()
            .any(|it| it.family == family && it.ifindex == own.ifindex && Some(it.metric) == best)
        {
            return Vec::from_iter(near);
        }
        // The range of a VPN may be routed in another table.
        let is_far = |client: &IpAddr| {
            !subnet.contains(client)
                && !facts.routes.iter().any(|route| route.contains(client))
                && !allowed.iter().any(|it| {
                    it.contains(client)
                        && facts
                            .addresses
                            .iter()
                            .any(|own| it.contains(&own.address.addr()))
                })
        };
        let far = self
            .far(family)
            .filter(is_allowed)
            .or_else(|| listed.clone().find(is_far));
        near.into_iter().chain(far).collect()
    }

    fn exits(&self, own: &HostAddress, client: IpAddr) -> Vec<String> {
        let facts = &self.host.facts;
        let leads_back = |other: &&HostAddress| {
            if facts.subnet_of(own).contains(&client) {
                facts.subnet_of(other).contains(&client)
                    && !facts
                        .link(other.ifindex)
                        .is_some_and(|link| facts.is_of_containers(link))
            } else {
                facts.has_default(Family::of(client), other.ifindex)
            }
        };
        let links = facts.addresses.iter().filter(leads_back).chain([own]);
        Vec::from_iter(BTreeSet::from_iter(links.map(|it| it.ifname.clone())))
    }
}
