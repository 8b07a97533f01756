//! Explains a path from the cluster's state, and selects the namespaces on it.

#![deny(clippy::disallowed_methods, reason = "a pure module")]

mod routed;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use weft_api::types::{ApiError, TraceOutcome, TraceRequest, TraceVerdict};
use weft_model::{
    BackendState, Endpoint, Network, NetworkId, Node, NodeId, Protocol, Service, SourceMode, View,
    has_address,
};

use super::origin::{Origin, permitted, source};
use super::resolve::{Destination, Resolved};
use super::rules::{ProbeSpec, Selector};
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
    /// Whether a network on the path is encrypted.
    encrypted: bool,
    /// Target port and source mode of a published port.
    published: Option<(u16, SourceMode)>,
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
            origin,
            target: SocketAddr::from(([0; 4], to.port)),
            protocol: to.protocol,
            explanation: Vec::new(),
            places: BTreeMap::new(),
            endpoints: own.clone(),
            encrypted: false,
            published: None,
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
        if let Some(found) = networks.iter().find_map(|network| to.on(view, network)) {
            plan.add_network(view, node, found.network.id);
            plan.add_resolved(scope, &to, found, request.ipv6)?;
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
        plan.add_routed(view, node, &networks)?;
        Ok(plan)
    }

    /// `mark` is a random number.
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
        if !self.add_published(view, &entries, address)? {
            self.explanation.push(format!(
                "weft does not publish port {}/{}.",
                to.port, to.protocol
            ));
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
            .filter(|network| to.on(view, network).is_some())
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

    fn add_resolved(
        &mut self,
        scope: &Scope,
        to: &Destination<'_>,
        found: Resolved<'_>,
        ipv6: bool,
    ) -> Result<(), Stop> {
        let Resolved {
            network,
            service,
            mut vips,
            mut endpoints,
        } = found;
        let (meaning, detail) = match service {
            Some(service) => (
                format!("service {}", service.name),
                self.keep_ready(&scope.view, service, &mut endpoints)?,
            ),
            None => (
                format!("container {}", endpoints[0].display_name()),
                format!("on {}", scope.name(endpoints[0].node)),
            ),
        };
        if vips.is_empty() {
            endpoints.truncate(1);
            vips.extend(endpoints[0].addresses());
        }
        self.set_target(to, &vips, ipv6)?;
        let kind = if network.settings.encrypted {
            "encrypted network"
        } else {
            "network"
        };
        let (name, ip) = (&network.name, self.target.ip());
        self.explanation.push(format!(
            "{} is {meaning} on {kind} {name}: {ip}, {detail}.",
            to.name
        ));
        if network.driver.is_local()
            && let Origin::Inside(node, _) = self.origin
            && endpoints.iter().all(|row| row.node != node)
        {
            let cause = format!(
                "network {name} has driver {}, which does not connect hosts",
                network.driver.name()
            );
            return Err(self.stop(
                TraceOutcome::NoCommonNetwork,
                &cause,
                "use an overlay network".to_owned(),
            ));
        }
        for row in endpoints {
            self.add_server(&scope.view, row, Some(network.id));
        }
        Ok(())
    }

    /// Keeps the backends that may get a connection, those on ready nodes first. Returns a summary.
    fn keep_ready(
        &self,
        view: &View,
        service: &Service,
        rows: &mut Vec<&Arc<Endpoint>>,
    ) -> Result<String, Stop> {
        let state = |row: &&Arc<Endpoint>| match row.weight {
            0 => "of weight 0".to_owned(),
            _ => row.backend.to_string(),
        };
        let (total, states) = (rows.len(), rows.iter().map(state).collect::<BTreeSet<_>>());
        rows.retain(|row| row.backend == BackendState::Ready && row.weight > 0);
        rows.sort_by_key(|row| view.is_down(row.node));
        if rows.is_empty() {
            let name = &service.name;
            let detail = match total {
                0 => "it has no container".to_owned(),
                _ => format!("its containers are {}", Vec::from_iter(states).join(" or ")),
            };
            let cause = format!("service {name} has no ready backend; {detail}");
            let remedy = format!(
                "start or repair a container; 'weft events --since 1h {name}' shows reasons"
            );
            return Err(self.stop(TraceOutcome::NoBackend, &cause, remedy));
        }
        let ready = rows.iter().filter(|row| !view.is_down(row.node)).count();
        Ok(format!("{ready} of {total} backends ready"))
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
    }

    fn add_network(&mut self, view: &View, node: NodeId, id: NetworkId) {
        self.encrypted |= view
            .networks
            .get(&id)
            .is_some_and(|it| it.settings.encrypted);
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
