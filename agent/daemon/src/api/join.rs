//! Joins a cluster.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use weft_api::types::{Advice, ApiError, Cause, ErrorCode, JoinRequest, Joined};
use weft_base::route::source_towards;
use weft_host::ports::{CONTROL_PORT, DATA_PATH_PORT};
use weft_model::{Protocol, View};
use weft_node::host_info::other_overlay;
use weft_node::host_ports::HostPorts;
use weft_overlay::host::HostFacts;
use weft_raft::control::{self, DnsTarget, JoinError};
use weft_transport::identity::JoinToken;

use super::daemon::Daemon;
use super::dns_names;
use super::member::{
    NodeAddresses, address, facts, first_availability, joined, resolve, with_name,
};

pub(super) async fn join(daemon: Daemon, request: JoinRequest) -> Result<Joined, ApiError> {
    let availability = first_availability(request.availability)?;
    let token: JoinToken = request
        .token
        .parse()
        .map_err(|error| ApiError::invalid(format!("invalid join token: {error}")))?;
    let facts = facts().await?;
    let remotes = managers(&daemon, &facts, &request, &token).await?;
    let names = request
        .remotes
        .iter()
        .filter_map(|remote| dns_names::target(remote));
    let names: Vec<DnsTarget> = names.collect();
    if let Some((member, addr)) = daemon.control.reconnect(&remotes).await {
        daemon.control.remember_names(names);
        return joined(&daemon, member, addr).await;
    }
    let advertise = address(&facts, request.advertise_addr.clone()).await?;
    let listen = address(&facts, request.listen_addr).await?;
    let data_path = address(&facts, request.data_path_addr).await?;
    let mut source = remotes.iter().find_map(|remote| source_towards(*remote));
    let mut may_move = advertise.is_none() && data_path.is_none();
    loop {
        let place = NodeAddresses::choose(
            &daemon,
            &facts,
            advertise.as_deref(),
            listen.as_deref(),
            data_path.as_deref(),
            source,
        )?;
        let taken =
            other_overlay::find(&daemon.control, place.facts.data_path_addr, DATA_PATH_PORT).await;
        let attempt = control::JoinRequest {
            token: token.clone(),
            remotes: remotes.clone(),
            listen: place.listen,
            advertise: place.advertise,
            facts: place.facts,
            may_move,
            availability,
        };
        match daemon.control.join(attempt).await {
            // The hosts share a private network, such as a VPN, although the operator has named another address.
            Err(JoinError::OtherSource(better)) => {
                source = Some(better);
                may_move = false;
            }
            Err(JoinError::EspPortTaken { vtep, port }) => {
                return Err(esp_port_taken(vtep, port).await);
            }
            Err(error) => return Err(error.into()),
            Ok(member) => {
                let mut joined = joined(&daemon, member, place.advertise).await?;
                // A manager of 0.5.0 admits hosts while older nodes remain.
                if let Some(advice) = daemon.control.with_view(View::upgrade_delay) {
                    daemon.control.leave(true).await?;
                    return Err(ApiError::advised(ErrorCode::Conflict, advice));
                }
                other_overlay::leave_on_port_conflict(&daemon.control, taken).await?;
                daemon.control.remember_names(names);
                joined
                    .warnings
                    .extend(daemon.first_contact(member.node).await);
                return Ok(
                    with_name(&daemon, member, request.advertise_addr.as_deref(), joined).await,
                );
            }
        }
    }
}

/// Returns the addresses at which managers may answer.
async fn managers(
    daemon: &Daemon,
    facts: &HostFacts,
    request: &JoinRequest,
    token: &JoinToken,
) -> Result<Vec<SocketAddr>, ApiError> {
    if !request.invited {
        return resolve(&request.remotes).await;
    }
    if !request.remotes.is_empty() {
        return Err(ApiError::invalid(
            "an invited host learns its manager's address; give either invited or remotes",
        ));
    }
    // The manager's router admits only replies from the port at which it has knocked.
    let given = [&request.listen_addr, &request.advertise_addr]
        .into_iter()
        .flatten();
    let mut ports = given.map(|text| facts.split_port(text, CONTROL_PORT).1);
    let port = ports
        .find(|port| *port != CONTROL_PORT)
        .unwrap_or(CONTROL_PORT);
    let listen = SocketAddr::from((Ipv4Addr::UNSPECIFIED, port));
    Ok(vec![daemon.control.await_invitation(listen, token).await?])
}

/// Names the program that has the port of ESP.
async fn esp_port_taken(vtep: IpAddr, port: u16) -> ApiError {
    let find = move || HostPorts::read().ok()?.program(Protocol::Udp, port, vtep);
    let program = tokio::task::spawn_blocking(find).await.ok().flatten();
    let program = program.as_deref().unwrap_or("another program");
    let advice = Advice::new(
        Cause::PortInUse,
        format!("the cluster encrypts on port {port}/udp, which {program} uses on this host"),
        "select another port with 'weft encryption --port PORT' on a manager, or stop that program",
    );
    ApiError::advised(ErrorCode::Conflict, advice)
}
