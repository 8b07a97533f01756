//! Finds the handler of each request that is no session.

use bytes::Bytes;
use hyper::StatusCode;
use weft_model::workload::FileKind;

use super::call::{Answer, Call, Failure};
use super::cluster::Cluster;
use super::{
    containers, events, exec, files, images, logs, membership, networks, nodes, proxy, prune,
    replica, services, sessions, settings, system, tasks,
};

/// Largest body of Swarm's routes: the largest config in base64, with room for labels.
const SPEC_BYTES: usize = 4 << 20;

pub(super) async fn answer(call: &Call, body: Bytes) -> Answer {
    let (method, path) = call.route();
    let is_deploying = matches!(
        (method, &path[..]),
        ("GET", ["distribution", ..]) | ("POST", ["services" | "secrets" | "configs", ..])
    );
    let _open = is_deploying.then(|| call.shared.activity.begin());
    match (method, &path[..]) {
        ("GET" | "HEAD", ["_ping"]) => system::ping(call).await,
        ("GET", ["version"]) => system::version(call).await,
        ("GET", ["info"]) => system::info(call).await,
        ("GET", ["events"]) => events::stream(call).await,
        ("GET", ["system", "df"]) => containers::usage(call).await,
        ("GET", ["containers", "json"]) => containers::list(call).await,
        ("GET", ["containers", .., "json"]) => match call.service {
            Some(service) => replica::inspect(call, service).await,
            // The task's node translates its answer.
            None if call.remote.is_some() => proxy::pass(call, body).await,
            None => containers::inspect(call).await,
        },
        ("POST", ["containers", id, "exec"]) => exec::create(call, id, body).await,
        ("GET", ["distribution", name @ .., "json"]) => {
            images::resolve(call, &name.join("/")).await
        }
        ("POST", ["containers", "create"]) => containers::create(call, body).await,
        ("GET", ["exec", id, "json"]) => sessions::inspect_exec(call, id).await,
        ("GET", ["networks"]) => networks::list(call).await,
        ("GET", ["networks", id]) => networks::inspect(call, id).await,
        ("POST", ["networks", "create"]) => networks::create(call, body).await,
        ("POST", ["volumes", "prune"]) => prune::volumes(call).await,
        ("POST", ["networks", "prune"]) => prune::networks(call).await,
        ("POST", ["networks", id, verb @ ("connect" | "disconnect")]) => {
            containers::connect(call, id, verb, body).await
        }
        ("DELETE", ["networks", id]) => networks::remove(call, id).await,
        ("POST", ["swarm", "init"]) => membership::init(call, &body).await,
        ("POST", ["swarm", "join"]) => membership::join(call, &body).await,
        ("POST", ["swarm", "leave"]) => membership::leave(call).await,
        ("POST", ["swarm", "unlock"]) => membership::unlock(call, &body).await,
        // Passing any of these on could change a real Swarm on this host.
        (
            _,
            [
                "swarm" | "nodes" | "services" | "tasks" | "secrets" | "configs",
                ..,
            ],
        ) => {
            if body.len() > SPEC_BYTES {
                let length = body.len();
                let message = format!(
                    "the request has {length} bytes; at most {SPEC_BYTES} bytes are accepted"
                );
                return Err(message.into());
            }
            of_cluster(call, Cluster::current(&call.shared).await?, &body).await
        }
        _ => proxy::pass(call, body).await,
    }
}

async fn of_cluster(call: &Call, cluster: Cluster, body: &[u8]) -> Answer {
    let (method, path) = call.route();
    let kind = if path.first() == Some(&"secrets") {
        FileKind::Secret
    } else {
        FileKind::Config
    };
    match (method, &path[..]) {
        ("GET", ["swarm"]) => settings::inspect(call, &cluster).await,
        ("POST", ["swarm", "update"]) => settings::update(call, &cluster, body).await,
        ("GET", ["swarm", "unlockkey"]) => settings::unlock_key(call).await,
        ("GET", ["nodes"]) => nodes::list(call, &cluster),
        ("GET", ["nodes", id]) => nodes::inspect(call, &cluster, id),
        ("GET", ["nodes", id, "task-containers"]) => {
            nodes::task_containers(call, &cluster, id).await
        }
        ("POST", ["nodes", id, "update"]) => nodes::update(call, &cluster, id, body).await,
        ("DELETE", ["nodes", id]) => nodes::remove(call, &cluster, id).await,
        ("GET", ["services"]) => services::list(call, &cluster),
        ("GET", ["services", id]) => services::inspect(call, &cluster, id),
        ("POST", ["services", "create"]) => services::create(call, &cluster, body).await,
        ("POST", ["services", id, "update"]) => services::update(call, &cluster, id, body).await,
        ("DELETE", ["services", id]) => services::remove(call, &cluster, id).await,
        ("GET", ["services", id, "logs"]) => logs::of_service(call, &cluster, id),
        ("GET", ["tasks"]) => tasks::list(call, &cluster),
        ("GET", ["tasks", id]) => tasks::inspect(&cluster, id),
        ("GET", ["tasks", id, "logs"]) => logs::of_task(call, &cluster, id),
        ("GET", ["secrets" | "configs"]) => files::list(call, &cluster, kind),
        ("GET", ["secrets" | "configs", id]) => files::inspect(&cluster, cluster.file(kind, id)?),
        ("POST", ["secrets" | "configs", "create"]) => files::create(call, kind, body).await,
        ("POST", ["secrets" | "configs", id, "update"]) => {
            files::update(call, &cluster, cluster.file(kind, id)?, body).await
        }
        ("DELETE", ["secrets" | "configs", id]) => {
            files::remove(call, cluster.file(kind, id)?).await
        }
        _ => Err(Failure::new(StatusCode::NOT_FOUND, "page not found")),
    }
}
