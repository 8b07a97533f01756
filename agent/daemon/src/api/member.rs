//! Creates and restores clusters, and selects the addresses of a new member.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use weft_api::types::{
    Advice, ApiError, Availability, Cause, InitRequest, Joined, RestoreQuery, Warning,
};
use weft_base::route::source_towards;
use weft_host::ports::{CONTROL_PORT, DATA_PATH_PORT};
use weft_model::PathEnds;
use weft_node::host_info::{other_overlay, surroundings};
use weft_node::this_host::host_name;
use weft_overlay::host::{self, HostFacts};
use weft_raft::control::{self, Member, NodeFacts, Recovered, RecoveryAddresses};

use super::daemon::{Daemon, PROPOSE_TIMEOUT};
use super::dns_names;

/// Prefix length of automatically assigned subnets.
const POOL_MASK_LENGTH: u8 = 24;
/// Lifetime of node certificates: 90 days.
const CERT_EXPIRY: Duration = Duration::from_secs(90 * 24 * 3600);
/// Shortest lifetime of node certificates, which leaves time for the renewal.
const MIN_CERT_EXPIRY: Duration = Duration::from_secs(10);
/// Maximum number of manager addresses in a join request.
const MAX_REMOTES: usize = 16;

pub(super) async fn init(daemon: Daemon, request: InitRequest) -> Result<Joined, ApiError> {
    if request.force_new_cluster {
        return take_over(daemon, request).await;
    }
    let availability = first_availability(request.availability)?;
    let facts = facts().await?;
    let place = NodeAddresses::choose(
        &daemon,
        &facts,
        address(&facts, request.advertise_addr.clone())
            .await?
            .as_deref(),
        address(&facts, request.listen_addr).await?.as_deref(),
        address(&facts, request.data_path_addr).await?.as_deref(),
        None,
    )?;
    let data_path_port = request.data_path_port.unwrap_or(DATA_PATH_PORT);
    if !(1024..=49151).contains(&data_path_port) {
        return Err(ApiError::invalid(format!(
            "data-path port {data_path_port} is out of range; use 1024-49151"
        )));
    }
    let cert_expiry = request
        .cert_expiry_s
        .map_or(CERT_EXPIRY, Duration::from_secs);
    if cert_expiry < MIN_CERT_EXPIRY {
        return Err(ApiError::invalid(format!(
            "a certificate lifetime of {}s is too short for renewal; use 10s or more",
            cert_expiry.as_secs()
        )));
    }
    other_overlay::refuse(&daemon.control, place.facts.data_path_addr, data_path_port).await?;
    let member = daemon
        .control
        .init(control::InitRequest {
            listen: place.listen,
            advertise: place.advertise,
            facts: place.facts,
            data_path_port,
            esp_port: request.esp_port,
            pools: request.default_addr_pools,
            pool_mask_length: request
                .default_addr_pool_mask_length
                .unwrap_or(POOL_MASK_LENGTH),
            cert_expiry,
            availability,
            autolock: request.autolock,
            encryption: request.encryption.unwrap_or_default(),
        })
        .await?;
    let joined = joined(&daemon, member, place.advertise).await?;
    Ok(with_name(&daemon, member, request.advertise_addr.as_deref(), joined).await)
}

/// Records whether the operator has advertised a DNS name. A failure becomes a warning, because the host is a member.
pub(super) async fn with_name(
    daemon: &Daemon,
    member: Member,
    advertise: Option<&str>,
    mut joined: Joined,
) -> Joined {
    let Some(wanted) = advertise else {
        return joined;
    };
    let recorded = async {
        let name = dns_names::advertised(&facts().await?, wanted);
        daemon.advertise_name(member.node, name).await
    };
    if let Err(error) = recorded.await {
        let advice = Advice::new(
            Cause::Other,
            format!("the cluster has not stored how this host is advertised: {error}"),
            "repeat it with 'weft node update self --advertise-addr'",
        );
        joined.warnings.push(Warning::advised(None, &advice));
    }
    joined
}

/// Continues the cluster with this manager alone, at its current addresses unless the request changes them.
async fn take_over(daemon: Daemon, request: InitRequest) -> Result<Joined, ApiError> {
    let kept = InitRequest {
        advertise_addr: request.advertise_addr.clone(),
        listen_addr: request.listen_addr.clone(),
        data_path_addr: request.data_path_addr.clone(),
        force_new_cluster: true,
        ..InitRequest::default()
    };
    if request != kept {
        return Err(ApiError::invalid(
            "force_new_cluster keeps the cluster's settings; give only addresses with it",
        ));
    }
    let addresses = [
        &request.advertise_addr,
        &request.listen_addr,
        &request.data_path_addr,
    ];
    let node_addresses = match addresses.iter().any(|address| address.is_some()) {
        true => Some(node_addresses(&daemon, addresses).await?),
        false => None,
    };
    let result = daemon.control.take_over(node_addresses).await?;
    let addr = daemon.control.status().addr;
    let addr = addr.ok_or_else(ApiError::not_member)?;
    recovered(&daemon, result, addr, request.advertise_addr.as_deref()).await
}

/// Restores a cluster from a backup.
pub(super) async fn restore(
    daemon: Daemon,
    file: Bytes,
    query: RestoreQuery,
) -> Result<Joined, ApiError> {
    let addresses = [
        &query.advertise_addr,
        &query.listen_addr,
        &query.data_path_addr,
    ];
    let node_addresses = node_addresses(&daemon, addresses).await?;
    let result = daemon.control.restore(&file, node_addresses).await?;
    recovered(
        &daemon,
        result,
        node_addresses.advertise,
        query.advertise_addr.as_deref(),
    )
    .await
}

async fn recovered(
    daemon: &Daemon,
    result: Recovered,
    addr: SocketAddr,
    advertise: Option<&str>,
) -> Result<Joined, ApiError> {
    let joined = joined(daemon, result.member, addr).await?;
    crate::upgrade::finished(&daemon.control).await;
    daemon.control.await_nodes().await;
    let joined = with_name(daemon, result.member, advertise, joined).await;
    Ok(Joined {
        lost_changes: super::lost_changes::list(daemon)?,
        discarded_managers: result.discarded_managers,
        discarded_revisions: Some(result.discarded_revisions),
        estranged_nodes: result.estranged,
        ..joined
    })
}

/// Determines this node's addresses from the given advertise, listen and data-path addresses.
async fn node_addresses(
    daemon: &Daemon,
    [advertise, listen, data_path]: [&Option<String>; 3],
) -> Result<RecoveryAddresses, ApiError> {
    let facts = facts().await?;
    let place = NodeAddresses::choose(
        daemon,
        &facts,
        address(&facts, advertise.clone()).await?.as_deref(),
        address(&facts, listen.clone()).await?.as_deref(),
        address(&facts, data_path.clone()).await?.as_deref(),
        None,
    )?;
    Ok(RecoveryAddresses {
        listen: place.listen,
        advertise: place.advertise,
        data_path_addr: place.facts.data_path_addr,
    })
}

/// Refuses `pause`, which only a change of a node can set.
pub(super) fn first_availability(
    requested: Option<Availability>,
) -> Result<Availability, ApiError> {
    match requested.unwrap_or_default() {
        Availability::Pause => Err(ApiError::invalid(
            "a new node cannot have availability pause; use active or drain, then 'weft node update'",
        )),
        availability => Ok(availability),
    }
}

/// Addresses at which this node listens and is reachable.
pub(super) struct NodeAddresses {
    pub(super) listen: SocketAddr,
    pub(super) advertise: SocketAddr,
    pub(super) facts: NodeFacts,
}

impl NodeAddresses {
    /// `source`: the address from which this host reaches a manager.
    pub(super) fn choose(
        daemon: &Daemon,
        facts: &HostFacts,
        advertise: Option<&str>,
        listen: Option<&str>,
        data_path: Option<&str>,
        source: Option<IpAddr>,
    ) -> Result<Self, ApiError> {
        let invalid = |error: host::PickError| ApiError::invalid(error.to_string());
        // Each address without a port takes that of the other. They differ only behind a forwarded port.
        let port = advertise.map_or(CONTROL_PORT, |it| facts.split_port(it, CONTROL_PORT).1);
        let all = SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
        let mut listen = facts.pick_listen(listen, all).map_err(invalid)?;
        let (advertise, port) = advertise
            .map(|it| facts.split_port(it, listen.port()))
            .unzip();
        if port == Some(0) {
            return Err(ApiError::invalid(
                "port 0 cannot be advertised; use 1 to 65535",
            ));
        }
        let behind = advertise.and_then(|it| behind_nat(facts, it));
        let advertise = match (advertise, source) {
            _ if let Some(ends) = behind => Ok(ends.remote),
            (None, Some(_)) => facts.pick_towards(source),
            _ => facts.pick_advertise_behind(advertise, listen.ip()),
        };
        let advertise = advertise.map_err(invalid)?;
        let own = match behind {
            _ if !listen.ip().is_unspecified() && !facts.is_local(advertise) => listen.ip(),
            Some(ends) => ends.local,
            None => advertise,
        };
        let data_path_addr = facts.pick_data_path(data_path, own).map_err(invalid)?;
        if listen.ip().is_unspecified() && advertise.is_ipv6() {
            // The IPv6 wildcard also accepts IPv4 (RFC 3493 section 5.3), the IPv4 wildcard accepts only
            // IPv4.
            listen.set_ip(std::net::Ipv6Addr::UNSPECIFIED.into());
        }
        let underlay_mtu = facts.mtu_for(data_path_addr).ok_or_else(|| {
            ApiError::invalid(format!(
                "data-path address {data_path_addr} is not on any interface of this host"
            ))
        })?;
        let name = match &daemon.node_name {
            Some(name) => name.clone(),
            None => host_name().ok_or_else(|| {
                ApiError::failed(
                    "this host has no name; set one, or start the agent with --node-name",
                )
            })?,
        };
        Ok(Self {
            advertise: SocketAddr::new(advertise, port.unwrap_or(listen.port())),
            listen,
            facts: NodeFacts {
                name,
                data_path_addr,
                underlay_mtu,
                host_routes: facts.routes.clone(),
                surroundings: surroundings::of(facts, daemon.gateway_subnet),
            },
        })
    }
}

/// Returns a public address that NAT may translate for this host, with the private one behind it.
pub(super) fn behind_nat(facts: &HostFacts, wanted: &str) -> Option<PathEnds> {
    let public: Ipv4Addr = wanted.parse().ok()?;
    let remote = IpAddr::V4(public);
    let ends = PathEnds {
        local: source_towards((remote, CONTROL_PORT).into())?,
        remote,
    };
    let is_unicast = !public.is_multicast() && !public.is_unspecified();
    (is_unicast && ends.hides_local() && !facts.is_local(remote)).then_some(ends)
}

/// Keeps `IP|IFACE`, with or without a port, and resolves a host name, which should belong to this host.
pub(super) async fn address(
    facts: &HostFacts,
    wanted: Option<String>,
) -> Result<Option<String>, ApiError> {
    let Some(wanted) = wanted else {
        return Ok(None);
    };
    let (host, port) = match wanted.rsplit_once(':') {
        Some((host, port)) if port.parse::<u16>().is_ok() && !host.contains(':') => {
            (host, Some(port))
        }
        _ => (wanted.as_str(), None),
    };
    let is_address = host.parse::<IpAddr>().is_ok() || host.starts_with('[') || host.contains(':');
    if is_address || facts.links.iter().any(|link| link.name == host) {
        return Ok(Some(wanted));
    }
    let Ok(found) = tokio::net::lookup_host((host, 0)).await else {
        // The selection among the host's addresses reports an error with the valid choices.
        return Ok(Some(wanted));
    };
    let found: Vec<IpAddr> = found.map(|addr| addr.ip()).collect();
    let own = found
        .iter()
        .find(|ip| facts.is_local(**ip) && !ip.is_loopback());
    let Some(ip) = own.or(found.first()) else {
        return Ok(Some(wanted));
    };
    Ok(Some(match port {
        Some(port) => SocketAddr::new(*ip, port.parse().unwrap_or(CONTROL_PORT)).to_string(),
        None => ip.to_string(),
    }))
}

pub(super) async fn facts() -> Result<HostFacts, ApiError> {
    host::facts()
        .await
        .map_err(|error| ApiError::failed(format!("cannot read this host's addresses: {error}")))
}

pub(super) async fn joined(
    daemon: &Daemon,
    member: Member,
    addr: SocketAddr,
) -> Result<Joined, ApiError> {
    // The response contains the node's name in the cluster, which arrives with its row.
    let mut changes = daemon.control.subscribe();
    let name = tokio::time::timeout(PROPOSE_TIMEOUT, async {
        loop {
            let row = daemon
                .control
                .with_view(|view| view.nodes.get(&member.node).cloned());
            if let Some(row) = row {
                return Some(row.name.clone());
            }
            changes.next().await?;
        }
    })
    .await;
    let Ok(Some(name)) = name else {
        return Err(super::underlay::missing_state(daemon));
    };
    Ok(Joined {
        node: member.node.to_string(),
        name,
        cluster: member.cluster.to_string(),
        role: member.role,
        addr,
        discarded_managers: Vec::new(),
        discarded_revisions: None,
        estranged_nodes: Vec::new(),
        lost_changes: Vec::new(),
        warnings: Vec::new(),
    })
}

/// `HOST[:PORT]`, where HOST is an address (IPv6 in brackets when a port follows) or a name.
pub(super) async fn resolve(remotes: &[String]) -> Result<Vec<SocketAddr>, ApiError> {
    let mut addresses = Vec::new();
    for remote in remotes.iter().take(MAX_REMOTES) {
        if let Ok(address) = remote.parse::<SocketAddr>() {
            addresses.push(address);
            continue;
        }
        let bare = remote.trim_start_matches('[').trim_end_matches(']');
        if let Ok(ip) = bare.parse() {
            addresses.push(SocketAddr::new(ip, CONTROL_PORT));
            continue;
        }
        let with_port = match remote.contains(':') {
            true => remote.clone(),
            false => format!("{remote}:{CONTROL_PORT}"),
        };
        let found = tokio::net::lookup_host(&with_port).await.map_err(|error| {
            ApiError::invalid(format!(
                "cannot resolve `{}` ({error}); use HOST[:PORT], such as 192.0.2.1:2377",
                remote.escape_debug()
            ))
        })?;
        addresses.extend(found);
    }
    Ok(addresses)
}
