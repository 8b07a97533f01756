//! Serves Docker's API: answers Swarm's routes, and passes the others to this host's engine.

mod call;
mod cluster;
mod definition;
mod events;
mod files;
mod logs;
mod network_spec;
mod networks;
mod nodes;
mod proxy;
mod services;
mod system;
mod tasks;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::response::IntoResponse;
use futures_util::FutureExt;
use hyper::StatusCode;
use tokio::net::UnixListener;
use weft_base::http::server::{Clients, Server};
use weft_model::workload::FileKind;

use self::call::{Answer, Call, Failure};
use self::cluster::Cluster;
use crate::shared::Shared;

const SERVER: Server = Server {
    name: "Docker socket",
    connections: 4096,
    header_timeout: None,
    clients: Clients::Trusted,
};

/// Never returns.
pub(crate) async fn serve(shared: Arc<Shared>, listener: UnixListener) {
    let router = Router::new().fallback(move |request: Request| {
        answer(shared.clone(), request).map(IntoResponse::into_response)
    });
    let accept = |context: &mut std::task::Context<'_>| {
        listener
            .poll_accept(context)
            .map_ok(|(stream, _)| (stream, ()))
    };
    SERVER.serve(accept, router, std::future::pending()).await;
}

async fn answer(shared: Arc<Shared>, request: Request) -> Answer {
    let (head, body) = request.into_parts();
    let call = Call::new(shared, head);
    let (method, path) = call.route();
    let is_deploying = matches!(
        (method, &path[..]),
        ("GET", ["distribution", ..]) | ("POST", ["services" | "secrets" | "configs", ..])
    );
    let _open = is_deploying.then(|| call.shared.activity.begin());
    match (method, &path[..]) {
        ("GET" | "HEAD", ["_ping"]) => system::ping(&call).await,
        ("GET", ["version"]) => system::version(&call).await,
        ("GET", ["info"]) => system::info(&call).await,
        ("GET", ["events"]) => events::stream(&call).await,
        ("GET", ["networks"]) => networks::list(&call).await,
        ("GET", ["networks", id]) => networks::inspect(&call, id).await,
        ("POST", ["networks", "create"]) => networks::create(&call, call::read(body).await?).await,
        ("POST", ["networks", id, verb]) => networks::connect(&call, id, verb, body).await,
        ("DELETE", ["networks", id]) => networks::remove(&call, id).await,
        // Passing these on would change a real Swarm on this host.
        (_, ["swarm", _, ..]) => Err(Failure::new(
            StatusCode::NOT_IMPLEMENTED,
            "weft manages this cluster; use 'weft init', 'join', 'leave', 'token', 'ca' or 'unlock-key'",
        )),
        (
            _,
            [
                "swarm" | "nodes" | "services" | "tasks" | "secrets" | "configs",
                ..,
            ],
        ) => {
            let body = call::read(body).await?;
            of_cluster(&call, Cluster::current(&call.shared).await?, &body).await
        }
        _ => proxy::pass(&call, body).await,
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
        ("GET", ["swarm"]) => system::swarm(call, &cluster).await,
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
