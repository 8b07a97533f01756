//! Published ports of services: conflicts and allocation.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};

use super::host_ports::taken;
use super::refuse::{conflict, conflict_by, exhausted, invalid};
use super::{State, check};
use crate::command::Refusal;
use crate::limits;
use crate::protocol::Feature;
use crate::replay::{ENDPOINT_PORTS, HOST_PORTS};
use crate::rows::{
    Endpoint, EndpointMode, HostPort, Listener, Node, NodeId, PortKey, Protocol, PublishMode,
    PublishedPort, ServiceId, SourceMode, View,
};

/// The purpose of a UDP port that weft itself uses on the hosts. Publishing the port would send the
/// cluster's own packets to a container.
pub fn reserved_port(view: &View, port: u16) -> Option<&'static str> {
    let tunnels = view.cluster.as_ref().map(|cluster| cluster.data_path_port);
    if tunnels == Some(port) {
        Some("tunnels")
    } else if port == view.esp_port() || tunnels.and_then(|port| port.checked_add(1)) == Some(port)
    {
        Some("encrypted tunnels")
    } else if view.nodes.values().any(|node| node.addr.port() == port) {
        Some("control plane")
    } else {
        None
    }
}

/// Rejects a port that weft itself needs.
pub(super) fn check_reserved(view: &View, port: &PublishedPort) -> Result<(), Refusal> {
    if port.protocol == Protocol::Udp
        && let Some(used_for) = reserved_port(view, port.published)
    {
        return Err(conflict(format_args!(
            "port {}/udp is in use by weft's own {used_for}; publish another port",
            port.published
        )));
    }
    Ok(())
}

/// Maps each published port to its service.
#[derive(Clone, Debug, Default)]
pub(super) struct PortTable {
    holders: BTreeMap<PortKey, ServiceId>,
}

impl PortTable {
    pub(super) fn insert(&mut self, port: &PublishedPort, holder: ServiceId) {
        self.holders.insert(port.key(), holder);
    }

    pub(super) fn remove(&mut self, port: &PublishedPort) {
        self.holders.remove(&port.key());
    }

    /// The service that publishes a port on any address.
    pub(super) fn holder(&self, protocol: Protocol, port: u16) -> Option<ServiceId> {
        self.holders((protocol, port, None)).next()
    }

    /// Services that publish the port on an address that overlaps with `key`.
    fn holders(&self, (protocol, port, ip): PortKey) -> impl Iterator<Item = ServiceId> + '_ {
        self.holders
            .range((protocol, port, None)..=(protocol, port, Some(LAST_ADDRESS)))
            .filter(move |((_, _, held), _)| ip.is_none() || held.is_none() || *held == ip)
            .map(|(_, holder)| *holder)
    }
}

const LAST_ADDRESS: IpAddr = IpAddr::V6(Ipv6Addr::from_bits(u128::MAX));

impl State {
    /// Returns the service's published ports: the requested ones, with free port numbers allocated where none
    /// is given. `first` is the node of the endpoint that is created along with the service.
    pub(super) fn published(
        &self,
        service: ServiceId,
        mode: EndpointMode,
        wanted: &[PublishedPort],
        first: Option<NodeId>,
    ) -> Result<Vec<PublishedPort>, Refusal> {
        self.check_port_count(wanted.len())?;
        let relayed = wanted
            .iter()
            .filter(|port| port.source == SourceMode::ProxyV2)
            .count();
        if relayed > limits::SOCKETS_PER_SERVICE {
            return Err(check::too_many(
                "ports with source=proxy-v2",
                relayed,
                limits::SOCKETS_PER_SERVICE,
            ));
        }
        if wanted.is_empty() {
            return Ok(Vec::new());
        }
        let host_ports: Vec<_> = self.host_ports().collect();
        let before = self.view.services.get(&service);
        let mut choice = PortAllocation {
            state: self,
            service,
            chosen: PortTable::default(),
            before: before.map_or_else(Vec::new, |service| service.ports.clone()),
            in_use: match wanted.iter().any(|port| port.published == 0) {
                true => self.dynamic_ports_in_use(),
                false => BTreeSet::new(),
            },
        };
        let former = before.into_iter().flat_map(|service| &service.ports);
        let former: BTreeMap<PortKey, &PublishedPort> =
            former.map(|port| (port.key(), port)).collect();
        let mut ports = wanted.to_vec();
        // Requested and existing port numbers take precedence, so allocate new ones last.
        for port in &ports {
            check_port(mode, port)?;
            self.check_carried(port)?;
            choice.claim(port)?;
            if !former
                .get(&port.key())
                .is_some_and(|old| self.is_kept(old, port))
            {
                self.check_unused(service, port, first, &host_ports)?;
            }
        }
        for same_address in [true, false] {
            for port in open(&mut ports) {
                choice.keep(port, same_address);
            }
        }
        let mut floors = BTreeMap::new();
        for port in open(&mut ports) {
            let floor = (floors.entry((port.protocol, port.ip)))
                .or_insert_with(|| *limits::DYNAMIC_PORTS.start());
            *floor = choice.assign(port, *floor)?;
        }
        Ok(ports)
    }

    /// Refuses more published ports than a service can have.
    pub(super) fn check_port_count(&self, count: usize) -> Result<(), Refusal> {
        if count > limits::PORTS_PER_SERVICE {
            return Err(check::too_many(
                "published ports",
                count,
                limits::PORTS_PER_SERVICE,
            ));
        }
        if count > limits::SOCKETS_PER_SERVICE && !self.view.has(Feature::PortRanges) {
            return Err(conflict(format_args!(
                "{count} published ports need weft 0.6.0 on all nodes; upgrade them, or publish at most {}",
                limits::SOCKETS_PER_SERVICE
            )));
        }
        Ok(())
    }

    /// Whether a port needs nothing that the earlier one with its key did not have.
    fn is_kept(&self, old: &PublishedPort, new: &PublishedPort) -> bool {
        let spreads = (old.mode, new.mode) == (PublishMode::Host, PublishMode::Ingress);
        !(spreads && self.is_at(ENDPOINT_PORTS))
    }

    /// Returns the node of each endpoint of a service.
    fn nodes_of(&self, service: ServiceId) -> impl Iterator<Item = NodeId> {
        let endpoints = self.index.backends(service);
        endpoints.filter_map(|id| Some(self.view.endpoints.get(&id)?.node))
    }

    /// Rejects a port that weft itself or a container has. Also rejects one on which a program of a host listens,
    /// unless the request forces it.
    fn check_unused(
        &self,
        service: ServiceId,
        port: &PublishedPort,
        first: Option<NodeId>,
        host_ports: &[(&Endpoint, HostPort)],
    ) -> Result<(), Refusal> {
        if port.published == 0 || !self.is_at(HOST_PORTS) {
            return Ok(());
        }
        check_reserved(&self.view, port)?;
        let is_published_on = |node| {
            port.mode == PublishMode::Ingress
                || self
                    .nodes_of(service)
                    .chain(first)
                    .any(|other| other == node)
        };
        let mut holders = host_ports.iter().filter(|(_, held)| held.includes(port));
        if let Some((holder, _)) = holders.find(|(holder, _)| is_published_on(holder.node)) {
            return Err(taken(&self.view, holder, port.protocol, port.published));
        }
        match self
            .program_on(service, port, first)
            .filter(|_| !port.force)
        {
            None => Ok(()),
            Some((node, listener)) => Err(conflict_by(
                listener.cause(),
                format_args!("{listener} on {}", node.name),
                "publish another port, or take over the port with --force",
            )),
        }
    }

    /// Returns a program that listens on the port, on a node that would publish it. In host mode these are
    /// the nodes with endpoints of the service, if there are any.
    fn program_on(
        &self,
        service: ServiceId,
        port: &PublishedPort,
        first: Option<NodeId>,
    ) -> Option<(&Node, &Listener)> {
        let answering: BTreeSet<NodeId> = match port.mode {
            PublishMode::Host => self.nodes_of(service).chain(first).collect(),
            PublishMode::Ingress => BTreeSet::new(),
        };
        let nodes = self.view.nodes.values();
        let mut nodes = nodes.filter(|node| answering.is_empty() || answering.contains(&node.id));
        nodes.find_map(|node| Some((&**node, node.listener_on(port)?)))
    }

    /// Ports of the dynamic range that are in use on a host.
    fn dynamic_ports_in_use(&self) -> BTreeSet<(Protocol, u16)> {
        if !self.is_at(HOST_PORTS) {
            return BTreeSet::new();
        }
        let nodes = self.view.nodes.values();
        let listeners = nodes.flat_map(|node| &node.listeners);
        let programs = listeners.map(|listener| (listener.protocol, listener.port));
        let own = limits::DYNAMIC_PORTS.filter(|port| reserved_port(&self.view, *port).is_some());
        let own = own.map(|port| (Protocol::Udp, port));
        let containers = self.host_ports().flat_map(|(_, port)| port.each());
        let used = programs
            .chain(own)
            .chain(containers.map(|port| (port.protocol, port.published)));
        used.filter(|(_, port)| limits::DYNAMIC_PORTS.contains(port))
            .collect()
    }
}

/// Ports without a number.
fn open(ports: &mut [PublishedPort]) -> impl Iterator<Item = &mut PublishedPort> {
    ports.iter_mut().filter(|port| port.published == 0)
}

/// Allocation of port numbers for one request.
struct PortAllocation<'a> {
    state: &'a State,
    service: ServiceId,
    chosen: PortTable,
    /// Ports that the service already publishes and that were not reused yet.
    before: Vec<PublishedPort>,
    /// Ports of the dynamic range that are in use on a host.
    in_use: BTreeSet<(Protocol, u16)>,
}

impl PortAllocation<'_> {
    /// Reserves the requested port number, if any.
    fn claim(&mut self, port: &PublishedPort) -> Result<(), Refusal> {
        let PublishedPort {
            published,
            protocol,
            ..
        } = port;
        if *published == 0 {
            return Ok(());
        }
        if self.chosen.holders(port.key()).next().is_some() {
            return Err(invalid(format_args!(
                "port {published}/{protocol} is specified twice; publish it once, or on different \
                 addresses (ip=)"
            )));
        }
        if let Some(holder) = self.other(port.key()) {
            return Err(conflict(format_args!(
                "port {published}/{protocol} is already published by service {}; choose another, \
                 or omit it to get a free one",
                self.state.service_name(holder)
            )));
        }
        self.chosen.insert(port, self.service);
        Ok(())
    }

    /// Reuses the service's existing port number for the same target, if any.
    fn keep(&mut self, port: &mut PublishedPort, same_address: bool) {
        let at = self.before.iter().position(|old| {
            (old.target, old.protocol) == (port.target, port.protocol)
                && (!same_address || old.ip == port.ip)
                && self.is_free((old.protocol, old.published, port.ip))
        });
        if let Some(at) = at {
            port.published = self.before.remove(at).published;
            self.chosen.insert(port, self.service);
        }
    }

    /// Allocates the lowest free port number from `floor` up; returns the start of the next search.
    fn assign(&mut self, port: &mut PublishedPort, floor: u16) -> Result<u16, Refusal> {
        let range = limits::DYNAMIC_PORTS;
        port.published = (floor..=*range.end())
            .filter(|number| !self.in_use.contains(&(port.protocol, *number)))
            .find(|number| self.is_free((port.protocol, *number, port.ip)))
            .ok_or_else(|| {
                exhausted(format_args!(
                    "no free {} port from {} to {}; specify a port outside this range, or remove a \
                     service",
                    port.protocol,
                    range.start(),
                    range.end()
                ))
            })?;
        self.chosen.insert(port, self.service);
        Ok(port.published.saturating_add(1))
    }

    fn is_free(&self, key: PortKey) -> bool {
        self.chosen.holders(key).next().is_none() && self.other(key).is_none()
    }

    /// Returns another service that publishes the port.
    fn other(&self, key: PortKey) -> Option<ServiceId> {
        let mut holders = self.state.index.published.holders(key);
        holders.find(|holder| *holder != self.service)
    }
}

/// Checks that do not depend on the state.
fn check_port(mode: EndpointMode, port: &PublishedPort) -> Result<(), Refusal> {
    if port.target == 0 {
        return Err(invalid(
            "target port 0 is invalid; use the port on which the service listens, 1 to 65535",
        ));
    }
    if mode == EndpointMode::DnsRr && port.mode == PublishMode::Ingress {
        return Err(invalid(
            "endpoint mode dnsrr has no virtual IP for published ports; use endpoint mode vip, or \
             publish with mode=host",
        ));
    }
    if port.source == SourceMode::ProxyV2 && port.protocol != Protocol::Tcp {
        return Err(invalid(format_args!(
            "source=proxy-v2 supports only TCP; use preserve or snat for {}",
            port.protocol
        )));
    }
    if let Some(ip) = port.ip {
        check::publish_ip(ip)?;
    }
    check_clients(port)
}

fn check_clients(port: &PublishedPort) -> Result<(), Refusal> {
    if port.allow_from.len() > limits::ALLOW_FROM {
        return Err(check::too_many(
            "client ranges of one port",
            port.allow_from.len(),
            limits::ALLOW_FROM,
        ));
    }
    match port
        .allow_from
        .iter()
        .find(|range| **range != range.trunc())
    {
        None => Ok(()),
        Some(range) => Err(invalid(format_args!(
            "client range {range} has host bits set; use {}",
            range.trunc()
        ))),
    }
}
