//! Creates an `exec`, and records those in tasks.

use axum::response::Response;
use bytes::Bytes;
use hyper::StatusCode;
use serde_json::Value;
use weft_api::types::{Event, EventType};
use weft_base::session::Marker;
use weft_model::{NodeId, TaskId};

use super::call::{Answer, Call};
use super::{proxy, remote};

pub(super) async fn create(call: &Call, container: &str, body: Bytes) -> Answer {
    let (shared, response) = (&call.shared, proxy::pass(call, body).await?);
    if response.status() != StatusCode::CREATED {
        return Ok(response);
    }
    let Some(remote) = &call.remote else {
        let container = shared.engine.container(container).await?;
        let task = shared.task_of(&container.name, &container.config.labels);
        if let Some((task, node)) = task.zip(shared.backend.local_node()) {
            record(call, task, container.name.trim_start_matches('/'), node);
        }
        return Ok(response);
    };
    let (head, body) = response.into_parts();
    let body = proxy::read(call, body).await?;
    let created: Value = serde_json::from_slice(&body).unwrap_or_default();
    let Some(id) = created["Id"].as_str().filter(|id| Marker::is_name(id)) else {
        return Err(remote::unreachable(shared, remote, "its answer has no ID"));
    };
    shared.execs.add(id.to_owned(), remote.clone());
    record(call, remote.task, &remote.name, remote.node);
    Ok(Response::from_parts(head, body.into()))
}

/// Omits the command, which may contain a password. `name` is `SERVICE.SLOT.TASK`.
fn record(call: &Call, task: TaskId, name: &str, node: NodeId) {
    fn parent(name: &str) -> &str {
        name.rsplit_once('.').map_or(name, |(front, _)| front)
    }
    let shared = &call.shared;
    let origin = call.manager.or(shared.backend.local_node());
    let reason = format!("exec from {}", shared.name_of(origin.unwrap_or(node)));
    shared.backend.record(Event {
        name: Some(parent(name).to_owned()),
        service: Some(parent(parent(name)).to_owned()),
        node: Some(shared.name_of(node)),
        ..shared.event(EventType::Task, task, reason)
    });
}
