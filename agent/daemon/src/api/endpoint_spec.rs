//! Converts attach requests of the API into commands.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use weft_api::lookup;
use weft_api::types::{ApiError, AttachRequest, ErrorCode};
use weft_model::command::EndpointSpec;
use weft_model::{Attachment, EndpointId, EndpointKind, NetworkId, NodeId, ServiceId};
use weft_node::this_host::host_netns;
use weft_overlay::gateway::layout::LEG;
use weft_runtimes::container::{self, NetnsIdentity};

use super::daemon::Daemon;
use super::services;

/// Default weight of an endpoint.
const WEIGHT: u16 = 1;

/// Converts a request to attach a namespace of this node. Opens the namespace to identify it.
pub(super) fn spec(
    daemon: &Daemon,
    this: NodeId,
    request: AttachRequest,
) -> Result<EndpointSpec, ApiError> {
    let on = membership(daemon, &request)?;
    // Rejects ambiguous namespace references before opening anything.
    request.netns_path()?;
    let identity = identify(daemon, request.pid, request.netns.as_deref())?;
    if request.name.is_none() && request.container.is_none() {
        check_second(daemon, this, on.network, &identity)?;
    }
    if let Some(ifname) = &request.ifname {
        check_ifname(daemon, this, ifname, &identity)?;
    }
    let ifname = { request.ifname.clone() }.or_else(|| free_ifname(daemon, this, &identity));
    let id = EndpointId(daemon.random_id()?);
    let kind = request.kind.clone().into();
    Ok(EndpointSpec {
        ifname,
        ..complete_spec(daemon, this, request, on, (id, identity.into(), kind))?
    })
}

/// Converts a request for an endpoint whose namespace is not known yet.
pub(super) fn reserved(
    daemon: &Daemon,
    this: NodeId,
    request: AttachRequest,
    kind: EndpointKind,
) -> Result<EndpointSpec, ApiError> {
    let on = membership(daemon, &request)?;
    let id = EndpointId(daemon.random_id()?);
    complete_spec(
        daemon,
        this,
        request,
        on,
        (id, Attachment::reserved(id), kind),
    )
}

/// Network and service that an endpoint joins.
#[derive(Clone, Copy)]
struct Membership {
    network: NetworkId,
    service: Option<ServiceId>,
}

fn membership(daemon: &Daemon, request: &AttachRequest) -> Result<Membership, ApiError> {
    daemon.control.with_view(|view| {
        let network = lookup::network(view, &request.network)?;
        if network.ingress {
            return Err(ApiError::invalid(format!(
                "network {} is reserved for published ports and accepts no endpoints; choose another network",
                network.name
            )));
        }
        check_ipv6(network, daemon.has_ipv6())?;
        let service = match &request.service {
            Some(wanted) => Some(lookup::service(view, wanted)?.id),
            None => None,
        };
        Ok(Membership {
            network: network.id,
            service,
        })
    })
}

/// Identifies the namespace of a container. Opens it.
pub(super) fn identify(
    daemon: &Daemon,
    pid: Option<u32>,
    netns: Option<&Path>,
) -> Result<NetnsIdentity, ApiError> {
    let identity =
        container::identify(pid, netns).map_err(|error| ApiError::invalid(error.to_string()))?;
    if is_sandbox(&daemon.netns_dir, &identity) {
        return Err(ApiError::invalid(format!(
            "`{}` is one of weft's own sandboxes; only a container's namespace can be attached",
            identity.path
        )));
    }
    Ok(identity)
}

fn complete_spec(
    daemon: &Daemon,
    this: NodeId,
    request: AttachRequest,
    Membership { network, service }: Membership,
    (id, attachment, kind): (EndpointId, Attachment, EndpointKind),
) -> Result<EndpointSpec, ApiError> {
    let name = request.name.unwrap_or_else(|| format!("e-{id}"));
    let new_service = match request.publish {
        Some(publish) => {
            Some(services::with_endpoint(daemon, publish, &name, vec![network])?.into())
        }
        None => None,
    };
    Ok(EndpointSpec {
        id,
        name,
        network,
        node: this,
        ipv4: request.ip,
        ipv6: request.ip6,
        mac: request.mac,
        ifname: request.ifname,
        aliases: request.aliases,
        labels: request.labels,
        attachment,
        kind,
        service,
        weight: request.weight.unwrap_or(WEIGHT),
        new_service,
        host: Some(host_attachment()?),
    })
}

pub(crate) fn host_attachment() -> Result<Attachment, ApiError> {
    let failed = |error: &dyn Display| {
        ApiError::failed(format!(
            "cannot identify this host's network namespace: {error}"
        ))
    };
    let host = host_netns().map_err(|error| failed(&error))?;
    Ok(Attachment {
        path: host.path.to_string_lossy().into_owned(),
        device: host.device,
        inode: host.inode,
        boot_id: container::boot_id().map_err(|error| failed(&error))?,
    })
}

/// Refuses a network with IPv6 on a host without: its endpoints would have addresses that do not work.
pub(crate) fn check_ipv6(
    network: &weft_model::Network,
    host_has_ipv6: bool,
) -> Result<(), ApiError> {
    if host_has_ipv6 || !network.has(weft_model::IpFamily::V6) {
        return Ok(());
    }
    Err(ApiError::new(
        ErrorCode::Unsupported,
        format!(
            "network {} has IPv6, which is disabled in this host's kernel; boot it without ipv6.disable=1, \
             or use a network without --ipv6",
            network.name
        ),
    ))
}

/// Requires a name for a second endpoint of the same namespace on a network: without one, the command was
/// probably repeated by mistake.
fn check_second(
    daemon: &Daemon,
    this: NodeId,
    network: NetworkId,
    identity: &NetnsIdentity,
) -> Result<(), ApiError> {
    let there =
        |row: &&Arc<weft_model::Endpoint>| row.network == network && is_in_namespace(row, identity);
    let first = daemon.control.with_index(|view, index| {
        let first = &index.endpoints_on(this).find(there)?.name;
        let node = &view.nodes.get(&this)?.name;
        let network = &view.networks.get(&network)?.name;
        Some(format!("{network} as endpoint {first} on node {node}"))
    });
    match first {
        None => Ok(()),
        Some(place) => Err(ApiError::new(
            ErrorCode::Conflict,
            format!(
                "this namespace is already on network {place}; use --name to add another endpoint"
            ),
        )),
    }
}

/// Refuses the name of a foreign interface in the container. The cluster refuses those of endpoints.
fn check_ifname(
    daemon: &Daemon,
    this: NodeId,
    ifname: &str,
    identity: &NetnsIdentity,
) -> Result<(), ApiError> {
    let has_it =
        |row: &Arc<weft_model::Endpoint>| row.ifname == ifname && is_in_namespace(row, identity);
    let exists = ifname == LEG || identity.interfaces.iter().any(|name| name == ifname);
    if !exists
        || daemon
            .control
            .with_index(|_, index| index.endpoints_on(this).any(has_it))
    {
        return Ok(());
    }
    Err(ApiError::new(
        ErrorCode::Conflict,
        format!(
            "interface name {ifname} is already taken in this namespace; choose another, or omit \
             --ifname to get a free one"
        ),
    ))
}

/// Whether an endpoint of this node is in this namespace.
fn is_in_namespace(row: &weft_model::Endpoint, identity: &NetnsIdentity) -> bool {
    let place = &row.attachment;
    (place.device, place.inode) == (identity.device, identity.inode)
        && place.boot_id == identity.boot_id
}

/// Finds a free interface name. The cluster avoids only the names of its own endpoints; other interfaces of
/// the container, such as a runtime's `eth0`, are known only to this host. `None` if there is no conflict.
fn free_ifname(daemon: &Daemon, this: NodeId, identity: &NetnsIdentity) -> Option<String> {
    let numbered = |number: usize| format!("eth{number}");
    let taken = daemon.control.with_index(|_, index| {
        let own: BTreeSet<&str> = index
            .endpoints_on(this)
            .filter(|row| is_in_namespace(row, identity))
            .map(|row| row.ifname.as_str())
            .collect();
        let there = identity.interfaces.iter().map(String::as_str);
        let foreign: BTreeSet<&str> = there.filter(|name| !own.contains(name)).collect();
        let wanted = (0..)
            .map(numbered)
            .find(|name| !own.contains(name.as_str()))?;
        let all: BTreeSet<String> = own.union(&foreign).map(|name| (*name).to_owned()).collect();
        foreign.contains(wanted.as_str()).then_some(all)
    })?;
    (0..).map(numbered).find(|name| !taken.contains(name))
}

/// Whether a namespace is a network's sandbox created by this agent, regardless of the path.
fn is_sandbox(netns_dir: &Path, identity: &NetnsIdentity) -> bool {
    let Ok(entries) = std::fs::read_dir(netns_dir) else {
        return false;
    };
    entries
        .filter_map(|entry| std::fs::metadata(entry.ok()?.path()).ok())
        .any(|found| (found.dev(), found.ino()) == (identity.device, identity.inode))
}

#[cfg(test)]
mod tests {
    use weft_model::samples::network;
    use weft_model::{Network, Subnet};

    use super::*;

    #[test]
    fn ipv6_network_needs_host_ipv6() {
        let subnet = Subnet {
            cidr: "fd00::/64".parse().unwrap(),
            gateway: "fd00::1".parse().unwrap(),
            range: None,
        };
        let dual = Network {
            subnets: vec![subnet],
            ..network(1)
        };
        let refused = check_ipv6(&dual, false).unwrap_err();
        assert_eq!(refused.code, ErrorCode::Unsupported);
        assert!(refused.message.contains("ipv6.disable=1"), "{refused}");
        assert_eq!(check_ipv6(&dual, true), Ok(()));
        assert_eq!(check_ipv6(&network(1), false), Ok(()));
    }
}
