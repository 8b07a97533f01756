//! `docker swarm init`, `join`, `leave` and `unlock`, which act on weft's cluster.

use std::time::Duration;

use axum::response::IntoResponse;
use hyper::StatusCode;
use ipnet::Ipv4Net;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::timeout;
use weft_api::types::{ApiError, ErrorCode, InitRequest, JoinRequest, LeaveRequest, UnlockRequest};
use weft_model::{Availability, NodeId, NodeStatus, Role, View};
use weft_tasks::decode::decode;

use super::call::{Answer, Call, Failure, ok};
use super::cluster::{current_view, this_node};
use super::settings::Wishes;
use crate::shared::Shared;

/// Values that the CLI sends for flags that were not given.
const DEFAULT_LISTEN_ADDR: &str = "0.0.0.0:2377";
const DEFAULT_SUBNET_SIZE: u8 = 24;
/// Time for a new node to receive its own row, for which clients ask next.
const ARRIVAL: Duration = Duration::from_secs(10);
const LEAVE_REMEDY: &str = "to leave Docker's Swarm, run 'docker --context default swarm leave'; to leave weft's cluster, run 'weft leave'";

/// Fields of the requests `init`, `join` and `unlock`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Body {
    listen_addr: Option<String>,
    advertise_addr: Option<String>,
    data_path_addr: Option<String>,
    availability: Option<Availability>,
    data_path_port: u16,
    default_addr_pool: Vec<Ipv4Net>,
    subnet_size: u8,
    force_new_cluster: bool,
    auto_lock_managers: bool,
    spec: Value,
    remote_addrs: Vec<String>,
    join_token: String,
    unlock_key: String,
}

impl Body {
    fn parse(bytes: &[u8]) -> Result<Self, String> {
        let (mut body, _): (Self, _) = decode(bytes)?;
        // weft's default also listens on IPv6, and on the port of the advertised address.
        body.listen_addr.take_if(|it| it == DEFAULT_LISTEN_ADDR);
        Ok(body)
    }
}

pub(super) async fn init(call: &Call, body: &[u8]) -> Answer {
    let (shared, body) = (&call.shared, Body::parse(body)?);
    let wishes = Wishes::of(&body.spec)?;
    if body.force_new_cluster
        && let Some(doubt) = may_mean_swarm(shared).await
    {
        return Err(refused(format!(
            "--force-new-cluster is refused, because {doubt}; run 'docker --context default swarm init' or 'weft init' with this flag"
        )));
    }
    let request = InitRequest {
        advertise_addr: body.advertise_addr,
        listen_addr: body.listen_addr,
        data_path_addr: body.data_path_addr,
        data_path_port: Some(body.data_path_port).filter(|port| *port != 0),
        default_addr_pools: body.default_addr_pool,
        default_addr_pool_mask_length: Some(body.subnet_size)
            .filter(|size| ![0, DEFAULT_SUBNET_SIZE].contains(size)),
        cert_expiry_s: wishes.cert_expiry_s,
        availability: body.availability,
        autolock: body.auto_lock_managers || wishes.autolock == Some(true),
        force_new_cluster: body.force_new_cluster,
        encryption: Default::default(),
        esp_port: None,
    };
    let joined = shared.backend.init(request).await.map_err(as_in_swarm)?;
    arrive(shared).await;
    ok(joined.node.into())
}

pub(super) async fn join(call: &Call, body: &[u8]) -> Answer {
    let (shared, body) = (&call.shared, Body::parse(body)?);
    let request = JoinRequest {
        token: body.join_token,
        remotes: body.remote_addrs,
        invited: false,
        advertise_addr: body.advertise_addr,
        listen_addr: body.listen_addr,
        data_path_addr: body.data_path_addr,
        availability: body.availability,
    };
    shared.backend.join(request).await.map_err(as_in_swarm)?;
    arrive(shared).await;
    Ok(().into_response())
}

pub(super) async fn unlock(call: &Call, body: &[u8]) -> Answer {
    let key = Body::parse(body)?.unlock_key;
    call.shared.backend.unlock(UnlockRequest { key }).await?;
    arrive(&call.shared).await;
    Ok(().into_response())
}

/// People type this command to remove Swarm after a migration, so it never deletes the last copy of weft's state.
pub(super) async fn leave(call: &Call) -> Answer {
    let (shared, backend) = (&call.shared, &call.shared.backend);
    let loss = match backend.local_node() {
        None if backend.has_state() => None,
        None => Some("this manager is locked, and may be weft's last one"),
        Some(node) => may_be_last(&*current_view(shared).await, node, backend.has_leader()),
    };
    if let Some(why) = may_mean_swarm(shared).await.or(loss) {
        return Err(refused(format!("refused, because {why}; {LEAVE_REMEDY}")));
    }
    if backend.local_node().is_none() {
        return Err(refused("This node is not part of a swarm".to_owned()));
    }
    let force = call.flag("force");
    if !force && this_node(shared).is_some_and(|node| node.role == Role::Manager) {
        return Err(refused(
            "this node is a manager; demote it first, or add --force".to_owned(),
        ));
    }
    let request = LeaveRequest {
        force,
        skip_backup: false,
    };
    backend.leave(request).await?;
    Ok(().into_response())
}

/// Returns why no other manager may have the cluster's state.
fn may_be_last(view: &View, this: NodeId, has_leader: bool) -> Option<&'static str> {
    let mut others = view.nodes.values().filter(|node| node.id != this);
    match view.nodes.get(&this).map(|node| node.role) {
        Some(Role::Worker) => None,
        _ if !others.any(|it| it.role == Role::Manager && it.status == NodeStatus::Ready) => {
            Some("this is weft's last running manager")
        }
        _ => (!has_leader).then_some("this manager has no quorum, and may be weft's last one"),
    }
}

/// Returns why a command may be meant for Docker's own Swarm.
async fn may_mean_swarm(shared: &Shared) -> Option<&'static str> {
    match shared.unless_hung(shared.engine.swarm()).await {
        Ok(swarm) => swarm
            .is_member()
            .then_some("this host's Docker is in a Swarm"),
        Err(_) => (shared.config.docker.socket.exists())
            .then_some("this host's Docker does not report whether it is in a Swarm"),
    }
}

async fn arrive(shared: &Shared) {
    let _ = timeout(ARRIVAL, shared.until(|| this_node(shared).is_some())).await;
}

/// Swarm has this status for requests that do not fit the node's state.
fn refused(message: String) -> Failure {
    Failure::new(StatusCode::SERVICE_UNAVAILABLE, message)
}

/// Clients recognise Swarm's first sentence.
fn as_in_swarm(error: ApiError) -> Failure {
    if error.code == ErrorCode::AlreadyMember {
        refused(format!("This node is already part of a swarm: {error}"))
    } else {
        error.into()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use weft_model::state::testing::node_id;

    use super::super::tests::World;
    use super::*;

    #[test]
    fn manager_leaves_only_beside_a_running_one() {
        let mut view = View::clone(&World::new().cluster().view);
        let [first, second] = [1, 2].map(node_id);
        assert_eq!(may_be_last(&view, second, false), None);
        assert!(may_be_last(&view, first, true).is_some());
        for (status, has_leader, is_refused) in [
            (NodeStatus::Ready, true, false),
            (NodeStatus::Ready, false, true),
            (NodeStatus::Down, true, true),
        ] {
            let other = Arc::make_mut(view.nodes.get_mut(&second).unwrap());
            (other.role, other.status) = (Role::Manager, status);
            assert_eq!(may_be_last(&view, first, has_leader).is_some(), is_refused);
        }
    }
}
