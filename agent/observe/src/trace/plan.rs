//! Explains a path from the cluster's state, and selects the namespaces on it.

#![deny(clippy::disallowed_methods, reason = "a pure module")]

mod named;
mod policy;
mod routed;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use weft_api::types::{ApiError, Trace, TraceOutcome, TraceRequest, TraceVerdict};
use weft_model::{
    Endpoint, Network, NetworkId, Node, NodeId, Protocol, SourceMode, View, has_address,
};

use super::origin::{Origin, permitted, source};
use super::resolve::Destination;
use super::rules::{ProbeSpec, Selector};
use crate::attempt::{Attempt, Responder, Way};
use crate::place::Place;
use crate::{Scope, containers};

/// Why there is no plan.
pub(super) enum Stop {
    Refused(ApiError),
    /// The cluster's state explains the failure.
    Verdict(Box<TraceVerdict>),
    /// The caller must resolve this name.
    External(String),
}

impl Stop {
    /// Returns the result of a trace that sends no probe.
    pub(super) fn into_result(self) -> Result<Trace, ApiError> {
        match self {
            Self::Refused(error) => Err(error),
            Self::Verdict(verdict) => Ok(Trace {
                verdict: *verdict,
                ..Trace::default()
            }),
            Self::External(name) => Err(ApiError::failed(format!("cannot resolve {name}"))),
        }
    }
}

impl From<ApiError> for Stop {
    fn from(error: ApiError) -> Self {
        Self::Refused(error)
    }
}

pub(super) struct TracePlan {
    /// Name of the source.
    pub(super) source: String,
    /// The destination as typed.
    pub(super) destination: String,
    pub(super) origin: Origin,
    pub(super) target: SocketAddr,
    pub(super) protocol: Protocol,
    pub(super) explanation: Vec<String>,
    /// The most important places come first.
    pub(super) places: BTreeMap<NodeId, Vec<Place>>,
    /// Endpoints of the source and of the possible servers.
    pub(super) endpoints: Vec<Arc<Endpoint>>,
    /// The backends of all meanings of the destination's name.
    pub(super) backends: Vec<Arc<Endpoint>>,
    /// The attempt that replaces the usual probe, with its slot of sequence numbers.
    pub(super) attempt: Option<(Box<Attempt>, u8)>,
    /// Endpoints of the source.
    own: Vec<Arc<Endpoint>>,
    /// The possible servers or routers, each with its network unless a published port leads to it.
    servers: Vec<(Arc<Endpoint>, Option<NetworkId>)>,
    /// Whether a network on the path is encrypted.
    encrypted: bool,
    /// Target port and source mode of a published port.
    published: Option<(u16, SourceMode)>,
    /// Whether Docker publishes that port.
    is_docker_port: bool,
    /// Whether the destination's name means several services or containers on one network.
    is_ambiguous: bool,
    /// Whether kube-proxy may translate the destination to any pod.
    may_be_service: bool,
}

impl TracePlan {
    /// `external` has the addresses of the name after [`Stop::External`].
    pub(super) fn new(
        scope: &Scope,
        request: &TraceRequest,
        external: Option<&[IpAddr]>,
    ) -> Result<Self, Stop> {
        let view = &scope.view;
        let to = Destination::parse(&request.destination)?;
        let (source, origin, own) = source(scope, request)?;
        let mut plan = Self {
            source,
            destination: request.destination.clone(),
            protocol: to.protocol,
            endpoints: own.clone(),
            own: own.clone(),
            ..Self::empty(origin, SocketAddr::from(([0; 4], to.port)))
        };
        let (node, place) = match origin {
            Origin::Inside(node, place) => (node, place),
            Origin::Client(client) => return plan.for_client(scope, client, &to),
        };
        plan.add(node, place);
        let mut networks: Vec<_> = own
            .iter()
            .filter_map(|row| view.networks.get(&row.network))
            .collect();
        networks.sort_by(|a, b| a.search_order(b));
        let mut meanings = networks.iter().flat_map(|network| to.on(view, network));
        if let Some(found) = meanings.next() {
            let network = found.network.id;
            plan.add_network(view, node, network);
            plan.add_resolved(scope, &to, found, request.ipv6)?;
            plan.add_meanings(&to, network, meanings);
            return Ok(plan);
        }
        let host = view
            .nodes
            .values()
            .find(|row| row.name.eq_ignore_ascii_case(to.name));
        let addresses = match (to.address(), host) {
            (None, Some(host)) => [&[host.addr.ip()], &host.addresses[..]].concat(),
            (address, _) => {
                plan.check_other_networks(view, &to, &networks)?;
                match (address, external) {
                    (Some(address), _) => vec![address],
                    (None, Some(found)) => found.to_vec(),
                    (None, None) => return Err(Stop::External(to.name.to_owned())),
                }
            }
        };
        plan.set_target(&to, &addresses, request.ipv6)?;
        plan.add_routed(scope, node, &networks)?;
        Ok(plan)
    }

    /// Plans the path of a node's attempt.
    pub(super) fn of_attempt(scope: &Scope, node: NodeId, attempt: &Attempt) -> Result<Self, Stop> {
        match &attempt.way {
            Way::Port(entry) => {
                let mut plan = Self::empty(Origin::Client(entry.client), attempt.target);
                plan.add_published(scope, &[node], Some(attempt.target.ip()))?;
                Ok(plan)
            }
            Way::Service(from) | Way::Egress(from) | Way::Name(from, _) => {
                let request = TraceRequest {
                    source: from.to_string(),
                    destination: attempt.target.to_string(),
                    ..TraceRequest::default()
                };
                Self::new(scope, &request, None)
            }
        }
    }

    /// Whether it is an attempt at a port whose backends are behind weft's links.
    pub(super) fn leads_to_own_links(&self) -> bool {
        matches!(self.way(), Some(Way::Port(entry)) if entry.responder != Responder::Docker)
    }

    pub(super) fn way(&self) -> Option<&Way> {
        self.attempt.as_ref().map(|(attempt, _)| &attempt.way)
    }

    fn empty(origin: Origin, target: SocketAddr) -> Self {
        Self {
            source: String::new(),
            destination: String::new(),
            origin,
            target,
            protocol: Protocol::Tcp,
            explanation: Vec::new(),
            places: BTreeMap::new(),
            endpoints: Vec::new(),
            backends: Vec::new(),
            attempt: None,
            own: Vec::new(),
            servers: Vec::new(),
            encrypted: false,
            published: None,
            is_docker_port: false,
            is_ambiguous: false,
            may_be_service: false,
        }
    }

    /// `mark` identifies the probe.
    pub(super) fn spec(&self, view: &View, mark: u32) -> ProbeSpec {
        let (target, mode) = self
            .published
            .unwrap_or((self.target.port(), SourceMode::Preserve));
        let selector = match self.origin {
            Origin::Inside(..) => Selector::Marked(mark),
            Origin::Client(address) => Selector::Client {
                address,

                is_translated: mode == SourceMode::Snat,
            },
        };
        let ports = view
            .cluster
            .iter()
            .flat_map(|it| [it.data_path_port, it.inner_port()]);
        ProbeSpec {
            selector,
            ipv6: self.target.is_ipv6(),
            protocol: self.protocol,
            ports: [self.target.port(), target],
            tunnel_ports: ports.collect(),
            encrypted: self.encrypted,
            esp_port: view
                .cluster
                .as_ref()
                .and_then(|cluster| cluster.custom_esp_port),
        }
    }

    pub(super) fn failure(
        &self,
        outcome: TraceOutcome,
        cause: &str,
        remedy: String,
    ) -> TraceVerdict {
        TraceVerdict {
            outcome,
            message: format!(
                "{} does not reach {}: {cause}",
                self.source, self.destination
            ),
            remedy: Some(remedy),
            ..TraceVerdict::default()
        }
    }

    fn stop(&self, outcome: TraceOutcome, cause: &str, remedy: String) -> Stop {
        Stop::Verdict(Box::new(self.failure(outcome, cause, remedy)))
    }

    /// Plans for a connection from outside, which may arrive at any node unless the destination names one.
    fn for_client(
        mut self,
        scope: &Scope,
        client: IpAddr,
        to: &Destination<'_>,
    ) -> Result<Self, Stop> {
        let view = &scope.view;
        // Only its family matters.
        self.target.set_ip(client);
        let is_meant = |row: &&Arc<Node>| {
            row.name.eq_ignore_ascii_case(to.name)
                || to.address().is_some_and(|ip| has_address(row, ip))
        };
        let entries: Vec<NodeId> = match view.nodes.values().find(is_meant) {
            Some(row) => vec![permitted(scope, row.id, &row.name)?],
            // A service, or the address of a load balancer.
            None => view.nodes.keys().copied().collect(),
        };
        // A load balancer's address says nothing about the address at which the port is published.
        let address = if entries.len() == 1 {
            to.address()
        } else {
            None
        };
        if !self.add_published(scope, &entries, address)? {
            self.explanation.push(format!(
                "weft does not publish port {}/{}.",
                to.port, to.protocol
            ));
            self.add_pods(view);
        }
        Ok(self)
    }

    /// Stops if the destination exists only on networks that the source lacks.
    fn check_other_networks(
        &self,
        view: &View,
        to: &Destination<'_>,
        own: &[&Arc<Network>],
    ) -> Result<(), Stop> {
        let mut routes = own.iter().flat_map(|network| &network.routes);
        let is_routed = to
            .address()
            .is_some_and(|ip| routes.any(|route| route.destination.contains(&ip)));
        if is_routed {
            return Ok(());
        }
        // Routers may lead to addresses on a physical segment.
        let isolated = view
            .networks
            .values()
            .filter(|it| to.address().is_none() || !it.driver.is_shared());
        let others: Vec<_> = isolated
            .filter(|network| !to.on(view, network).is_empty())
            .collect();
        let Some(first) = others.first() else {
            return Ok(());
        };
        let list = |networks: &[&Arc<Network>]| {
            let names: Vec<_> = networks.iter().map(|it| it.name.as_str()).collect();
            if names.is_empty() {
                "no network".to_owned()
            } else {
                names.join(", ")
            }
        };
        let (source, name) = (&self.source, to.name);
        let cause = format!(
            "they have no common network; {source} is on {}, {name} on {}",
            list(own),
            list(&others)
        );
        let remedy = match self.origin {
            Origin::Inside(_, Place::Host) => {
                format!("use a published port of {name}, as in {source}:PORT")
            }
            _ => format!(
                "add network {} to {source}, or use a published port of {name}",
                first.name
            ),
        };
        Err(self.stop(TraceOutcome::NoCommonNetwork, &cause, remedy))
    }

    /// Chooses among the addresses of a name: IPv4 first, unless the request wants IPv6.
    fn set_target(
        &mut self,
        to: &Destination<'_>,
        addresses: &[IpAddr],
        ipv6: bool,
    ) -> Result<(), Stop> {
        let usable = addresses.iter().copied().filter(|ip| ip.is_ipv6() || !ipv6);
        let Some(ip) = to.address().or(usable.min_by_key(IpAddr::is_ipv6)) else {
            let (cause, remedy) = if addresses.is_empty() {
                (
                    "is no service, container or node, and DNS does not resolve it",
                    "see 'weft service ls' and 'weft endpoint ls' for names",
                )
            } else {
                (
                    "has no IPv6 address",
                    "leave out --ipv6, or use a network with --ipv6",
                )
            };
            return Err(self.stop(
                TraceOutcome::UnknownName,
                &format!("{} {cause}", to.name),
                remedy.to_owned(),
            ));
        };
        if ip.is_unspecified() || ip.is_multicast() {
            return Err(ApiError::invalid(format!(
                "destination {ip} is no single host; use a unicast address"
            ))
            .into());
        }
        self.target.set_ip(ip);
        Ok(())
    }

    fn add_server(&mut self, view: &View, row: &Arc<Endpoint>, network: Option<NetworkId>) {
        if let Some(network) = network {
            self.add_network(view, row.node, network);
        }
        let is_new = !self
            .endpoints
            .iter()
            .any(|known| containers::key(known) == containers::key(row));
        if is_new && containers::is_container(row) {
            self.add(row.node, Place::Container(row.id));
        }
        self.endpoints.push(row.clone());
        self.servers.push((row.clone(), network));
    }

    fn add_network(&mut self, view: &View, node: NodeId, id: NetworkId) {
        self.encrypted |= view.is_sandbox_encrypted(id);
        self.add(node, Place::Sandbox(id));
    }

    fn add(&mut self, node: NodeId, place: Place) {
        let places = self
            .places
            .entry(node)
            .or_insert_with(|| vec![Place::Host, Place::Gateway]);
        if !places.contains(&place) {
            places.insert(if place.is_bridge() { 1 } else { places.len() }, place);
        }
    }
}

#[cfg(test)]
mod tests;
