//! Conflicts of host ports. On each node, a port belongs to the container or service that had it first.

use super::State;
use super::ports::check_reserved;
use super::refuse::{conflict, invalid};
use crate::command::Refusal;
use crate::replay::ENDPOINT_PORTS;
use crate::rows::{Attachment, Endpoint, HostPort, Protocol, PublishMode, PublishedPort, View};

/// Checks whether the container at `place` can have host ports. `local` are the endpoints of its node.
///
/// # Errors
/// If weft itself, a service or another container uses one of the ports there.
fn check_host_ports<'a>(
    view: &View,
    local: impl Iterator<Item = &'a Endpoint>,
    place: &Attachment,
    ports: &[HostPort],
) -> Result<(), Refusal> {
    if ports.is_empty() {
        return Ok(());
    }
    let others: Vec<&Endpoint> = local.filter(|row| !row.attachment.is_same(place)).collect();
    for port in ports.iter().flat_map(|port| port.each()) {
        check_reserved(view, &port)?;
    }
    for (holder, held) in others.iter().copied().flat_map(with_ports) {
        if let Some(number) = ports.iter().find_map(|port| port.overlap(&held)) {
            return Err(taken(view, holder, held.protocol, number));
        }
    }
    for service in view.services.values() {
        let has_member = || others.iter().any(|row| row.service == Some(service.id));
        let obstructs = |held: &&PublishedPort| {
            ports.iter().any(|port| port.includes(held))
                && (held.mode == PublishMode::Ingress || has_member())
        };
        if let Some(held) = service.claimed_ports().iter().find(obstructs) {
            return Err(conflict(format_args!(
                "port {}/{} is already published by service {}; choose another host port",
                held.published, held.protocol, service.name
            )));
        }
    }
    Ok(())
}

impl State {
    /// Checks the ports that an endpoint needs on its node: its own, and those of its service in host mode.
    pub(super) fn check_endpoint_ports(&self, row: &Endpoint) -> Result<(), Refusal> {
        if !self.is_at(ENDPOINT_PORTS) {
            return Ok(());
        }
        let local = || {
            let ids = self.index.on_node(row.node);
            ids.filter_map(|id| self.view.endpoints.get(&id).map(AsRef::as_ref))
        };
        let own = HostPort::parse(&row.labels).map_err(invalid)?;
        check_host_ports(&self.view, local(), &row.attachment, &own)?;
        let service = row.service.and_then(|id| self.view.services.get(&id));
        let ports = service.into_iter().flat_map(|service| &service.ports);
        let ports: Vec<_> = ports
            .filter(|port| port.mode == PublishMode::Host)
            .collect();
        if ports.is_empty() {
            return Ok(());
        }
        let others = local().filter(|other| !other.attachment.is_same(&row.attachment));
        for (holder, held) in others.flat_map(with_ports) {
            if let Some(port) = ports.iter().find(|port| held.includes(port)) {
                return Err(taken(&self.view, holder, port.protocol, port.published));
            }
        }
        Ok(())
    }

    /// Returns the host ports of all nodes, which services must avoid.
    pub(super) fn host_ports(&self) -> impl Iterator<Item = (&Endpoint, HostPort)> {
        let ids = self.index.with_host_ports.iter();
        ids.filter(|_| self.is_at(ENDPOINT_PORTS))
            .filter_map(|id| self.view.endpoints.get(id))
            .flat_map(|row| with_ports(row))
    }
}

fn with_ports(row: &Endpoint) -> impl Iterator<Item = (&Endpoint, HostPort)> {
    row.host_ports().map(move |port| (row, port))
}

pub(super) fn taken(view: &View, holder: &Endpoint, protocol: Protocol, port: u16) -> Refusal {
    let node = view.nodes.get(&holder.node).map_or("?", |node| &node.name);
    conflict(format_args!(
        "port {port}/{protocol} is in use as a host port of endpoint {} on node {node}; choose another port, or \
         stop that container",
        holder.name
    ))
}
