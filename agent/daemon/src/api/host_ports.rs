//! Checks the host ports of a new endpoint against what only its node knows.

use std::sync::Arc;

use weft_api::types::{Advice, ApiError, ErrorCode, Port};
use weft_model::command::EndpointSpec;
use weft_model::{Endpoint, HostPort};
use weft_node::host_ports::HostPorts;
use weft_node::this_host::own_addresses;

use super::attach::{has_ended, remove_now};
use super::daemon::Daemon;
use super::idle_services;

/// Programs by which runtimes hold the host ports of their containers. nerdctl passes its sockets to `sleep`.
const RUNTIMES: [&str; 7] = [
    "conmon",
    "cri-dockerd",
    "crio",
    "kubelet",
    "nerdctl",
    "podman",
    "sleep",
];

/// Frees the ports of ended containers, and checks the requested ones.
pub(super) async fn prepare(
    daemon: &Daemon,
    spec: &EndpointSpec,
    are_reserved: bool,
) -> Result<(), ApiError> {
    let ports = HostPort::parse(&spec.labels).map_err(ApiError::invalid)?;
    remove_ended(daemon, spec, &ports).await?;
    if ports.is_empty() {
        return Ok(());
    }
    let each: Vec<Port> = ports
        .iter()
        .flat_map(|port| port.each())
        .map(|port| Port::from(&port))
        .collect();
    let checked = ports.clone();
    let checked = tokio::task::spawn_blocking(move || check_host(&checked, are_reserved)).await;
    checked.map_err(|error| ApiError::failed(error.to_string()))??;
    idle_services::make_room(daemon, None, &each, None).await
}

/// Removes ended containers that have one of the ports, or whose namespace number the kernel has reused: their
/// ports would lead to the new container.
async fn remove_ended(
    daemon: &Daemon,
    spec: &EndpointSpec,
    ports: &[HostPort],
) -> Result<(), ApiError> {
    let obstructs = |row: &&Arc<Endpoint>| {
        let is_wanted = |held: HostPort| ports.iter().any(|port| port.overlap(&held).is_some());
        row.attachment.is_same(&spec.attachment) && row.has_host_ports()
            || !ports.is_empty() && row.host_ports().any(is_wanted)
    };
    let rows: Vec<_> = { &daemon.control }.with_index(|_, index| {
        index
            .endpoints_on(spec.node)
            .filter(obstructs)
            .cloned()
            .collect()
    });
    for row in rows {
        if has_ended(&row, &spec.attachment.boot_id).await {
            remove_now(daemon, row.id).await?;
        }
    }
    Ok(())
}

/// Refuses addresses that the host lacks, and ports of its programs. Blocks.
fn check_host(ports: &[HostPort], are_reserved: bool) -> Result<(), ApiError> {
    let own = own_addresses();
    let mut addresses = ports.iter().filter_map(|port| port.ip);
    if let Some(ip) =
        addresses.find(|ip| !ip.is_unspecified() && !ip.is_loopback() && !own.contains(ip))
    {
        return Err(ApiError::invalid(format!(
            "this host does not have the address {ip} of a host port; use one of its addresses, or none for all"
        )));
    }
    if are_reserved {
        return Ok(());
    }
    let host = HostPorts::read()
        .map_err(|error| ApiError::failed(format!("cannot list this host's ports: {error}")))?;
    let mut displaced = host.displaced_by(ports).into_iter();
    match displaced.find(|listener| !RUNTIMES.contains(&listener.program.as_str())) {
        None => Ok(()),
        Some(listener) => {
            let remedy = "choose another host port, or stop that program";
            let advice = Advice::new(listener.cause(), format!("{listener} on this host"), remedy);
            Err(ApiError::advised(ErrorCode::Conflict, advice))
        }
    }
}
