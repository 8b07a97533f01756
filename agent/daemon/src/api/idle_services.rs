//! Services that containers' labels made, and that have no endpoints. They wait for their containers for a while, but
//! never obstruct a request.

use std::collections::BTreeSet;

use weft_api::types::{ApiError, Port};
use weft_model::command::Command;
use weft_model::{LABEL_PORTS, Network, Service, ServiceId, View};

use super::daemon::Daemon;

/// Removes idle services that have this name or one of these ports, except `spared`.
pub(crate) async fn make_room(
    daemon: &Daemon,
    name: Option<&String>,
    ports: &[Port],
    spared: Option<ServiceId>,
) -> Result<(), ApiError> {
    let ports: BTreeSet<_> = ports
        .iter()
        .map(|port| (port.published, port.protocol))
        .collect();
    let obstructs = |service: &Service| {
        let mut own = service.ports.iter();
        name.is_some_and(|name| name.eq_ignore_ascii_case(&service.name))
            || own.any(|port| ports.contains(&(port.published, port.protocol)))
    };
    remove(daemon, |service| {
        Some(service.id) != spared && obstructs(service)
    })
    .await
}

/// Removes the idle services that need a network.
pub(super) async fn clear_network(daemon: &Daemon, network: &Network) -> Result<(), ApiError> {
    let needs = |service: &Service| service.networks.iter().any(|on| on.network == network.id);
    remove(daemon, |service| network.ingress || needs(service)).await
}

async fn remove(daemon: &Daemon, is_wanted: impl Fn(&Service) -> bool) -> Result<(), ApiError> {
    for id in daemon.control.with_view(|view| idle(view, is_wanted)) {
        daemon.propose(Command::ExpireService(id)).await?;
    }
    Ok(())
}

/// Returns the wanted services that wait for containers. Every node knows the members of services with ports.
pub(crate) fn idle(view: &View, is_wanted: impl Fn(&Service) -> bool) -> BTreeSet<ServiceId> {
    let waits = |row: &Service| row.ends_with_endpoints && row.labels.contains_key(LABEL_PORTS);
    let services = view
        .services
        .values()
        .filter(|row| is_wanted(row) && waits(row));
    let mut idle: BTreeSet<ServiceId> = services.map(|row| row.id).collect();
    if idle.is_empty() {
        return BTreeSet::new();
    }
    for service in view.endpoints.values().filter_map(|row| row.service) {
        idle.remove(&service);
    }
    idle
}
