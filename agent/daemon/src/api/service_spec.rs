//! Converts service requests of the API into commands.

use std::collections::BTreeSet;
use std::net::IpAddr;

use weft_api::lookup;
use weft_api::types::{ApiError, Port, PortKey, ServiceUpdateRequest};
use weft_model::command::ServiceChange;
use weft_model::{Labels, NetworkId, PublishedPort, View};
use weft_node::this_host::own_addresses;
use weft_policy::labels::{coverage, is_policy_key};
use weft_policy::review;

use super::daemon::Daemon;

/// Maximum number of addresses listed in an error message.
const EXAMPLES: usize = 4;

/// Returns the ids of networks that are given by name or id.
pub(super) fn networks(daemon: &Daemon, wanted: &[String]) -> Result<Vec<NetworkId>, ApiError> {
    daemon.control.with_view(|view| {
        let ids = wanted
            .iter()
            .map(|name| Ok(lookup::network(view, name)?.id));
        ids.collect()
    })
}

/// Converts a request to update the service `row`.
pub(super) fn change(
    daemon: &Daemon,
    row: &weft_model::Service,
    mut request: ServiceUpdateRequest,
) -> Result<ServiceChange, ApiError> {
    weft_model::check_preference(&request.labels_add).map_err(ApiError::invalid)?;
    let settings = request.settings(row)?;
    let ports = match request.ports_add.is_empty() && request.ports_rm.is_empty() {
        true => None,
        false => Some(ports(row, request.ports_add, &request.ports_rm)?),
    };
    if ports.is_some()
        || request
            .labels_add
            .keys()
            .chain(&request.labels_rm)
            .any(|key| is_policy_key(key))
    {
        let mut labels = row.labels.clone();
        labels.retain(|key, _| !request.labels_rm.contains(key));
        labels.extend(request.labels_add.clone());
        check_policy(
            daemon,
            &row.name,
            &labels,
            ports.as_ref().unwrap_or(&row.ports),
        )?;
        request.labels_add.extend(coverage(&labels));
    }
    Ok(ServiceChange {
        // Ports and health check are replaced as a whole, computed from this revision.
        base: (ports.is_some() || settings.health.is_some()).then_some(row.revision),
        ports,
        settings,
        networks_add: networks(daemon, &request.networks_add)?,
        networks_remove: networks(daemon, &request.networks_rm)?,
        labels_add: request.labels_add,
        labels_remove: request.labels_rm,
        mode: request.mode,
    })
}

/// Rejects labels that make an invalid policy.
pub(super) fn check_policy(
    daemon: &Daemon,
    name: &str,
    labels: &Labels,
    ports: &[PublishedPort],
) -> Result<(), ApiError> {
    let checked = daemon
        .control
        .with_view(|view| review::admit_labels(view, name, labels, ports));
    checked.map(drop).map_err(ApiError::invalid)
}

/// Returns the ports of a service after removals and additions.
fn ports(
    row: &weft_model::Service,
    add: Vec<Port>,
    remove: &[PortKey],
) -> Result<Vec<PublishedPort>, ApiError> {
    let present: BTreeSet<_> = row
        .ports
        .iter()
        .map(|port| (port.published, port.protocol))
        .collect();
    if let Some(key) = remove
        .iter()
        .find(|key| !present.contains(&(key.published, key.protocol)))
    {
        return Err(ApiError::not_found(format!(
            "service `{}` does not publish {}/{}; 'weft service inspect {}' lists its ports",
            row.name, key.published, key.protocol, row.name
        )));
    }
    let removed: BTreeSet<_> = remove
        .iter()
        .map(|key| (key.published, key.protocol))
        .collect();
    let mut ports = row.ports.clone();
    ports.retain(|port| !removed.contains(&(port.published, port.protocol)));
    ports.extend(add.into_iter().map(PublishedPort::from));
    Ok(ports)
}

/// Rejects ports that are unreachable.
pub(crate) fn check_ports(daemon: &Daemon, ports: &[Port]) -> Result<(), ApiError> {
    let here = own_addresses();
    daemon.control.with_view(|view| {
        for port in ports {
            check_address(view, &here, port)?;
        }
        Ok(())
    })
}

/// Addresses of other nodes are known only as far as they have reported them.
fn check_address(view: &View, here: &[IpAddr], port: &Port) -> Result<(), ApiError> {
    let Some(ip) = port.ip else {
        return Ok(());
    };
    if here.contains(&ip) || weft_model::is_of_a_node(view, ip) {
        return Ok(());
    }
    let mut known: Vec<String> = Vec::new();
    for node in view.nodes.values() {
        let own = [node.addr.ip(), node.data_path_addr];
        let of_family = own.iter().chain(&node.addresses);
        let mut of_family = of_family.filter(|known| known.is_ipv4() == ip.is_ipv4());
        known.extend(of_family.next().map(|ip| format!("{ip} of {}", node.name)));
    }
    let known = match known.len() {
        0 => "no node has one of this IP version".to_owned(),
        1..=EXAMPLES => known.join(", "),
        _ => format!("{}, ..", known[..EXAMPLES].join(", ")),
    };
    Err(ApiError::invalid(format!(
        "no node has the address {ip}; use one that 'weft node inspect' shows ({known}), or create it with 'weft floating-ip create'"
    )))
}
