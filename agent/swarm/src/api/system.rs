//! Routes that describe the engine and the cluster. They also work on a manager whose Docker is stopped or hangs.

use std::time::Duration;

use axum::response::IntoResponse;
use bytes::Bytes;
use hyper::header::HeaderValue;
use serde_json::{Value, json};
use tokio::time::timeout;
use weft_base::mutex::lock;
use weft_model::Role;

use super::call::{Answer, Call, ok};
use super::cluster::this_node;
use super::{proxy, settings};

/// The newest API whose Swarm fields weft knows.
const NEWEST_API: &str = "1.52";
/// Time for the engine to answer `/_ping`, with which every `docker` command begins.
const PING_TIMEOUT: Duration = Duration::from_secs(2);
/// Time for it to describe itself.
const DESCRIPTION_TIMEOUT: Duration = Duration::from_secs(5);

fn is_known(version: &str) -> bool {
    let numbers = |text: &str| {
        text.split('.')
            .map(|part| part.parse().ok())
            .collect::<Vec<Option<u32>>>()
    };
    numbers(version) <= numbers(NEWEST_API)
}

pub(super) async fn ping(call: &Call) -> Answer {
    let limit = if call.shared.is_engine_hung() {
        Duration::ZERO
    } else {
        PING_TIMEOUT
    };
    let mut answer = match timeout(limit, proxy::pass(call, Bytes::new())).await {
        Ok(Ok(answer)) => answer,
        _ => {
            // The client goes on to use this version with an engine that was only slow.
            let last = lock(&call.shared.engine_version)
                .clone()
                .unwrap_or_default();
            let api = last["ApiVersion"].as_str().unwrap_or(NEWEST_API);
            ([("ostype", "linux"), ("api-version", api)], "OK").into_response()
        }
    };
    let headers = answer.headers_mut();
    if !headers
        .get("api-version")
        .is_some_and(|version| version.to_str().is_ok_and(is_known))
    {
        headers.insert("api-version", HeaderValue::from_static(NEWEST_API));
    }
    let state = match this_node(&call.shared).map(|node| node.role) {
        Some(Role::Manager) => "active/manager",
        Some(Role::Worker) => "active/worker",
        None => "inactive",
    };
    headers.insert("swarm", HeaderValue::from_static(state));
    Ok(answer)
}

pub(super) async fn version(call: &Call) -> Answer {
    let own = json!({"Version": concat!("weft-", env!("CARGO_PKG_VERSION")), "MinAPIVersion": "1.24", "Os": "linux"});
    let mut version = proxy::ask(call, DESCRIPTION_TIMEOUT)
        .await?
        .or_else(|| lock(&call.shared.engine_version).clone())
        .filter(Value::is_object)
        .unwrap_or(own);
    if !version["ApiVersion"].as_str().is_some_and(is_known) {
        version["ApiVersion"] = NEWEST_API.into();
    }
    ok(version)
}

pub(super) async fn info(call: &Call) -> Answer {
    let mut info = proxy::ask(call, DESCRIPTION_TIMEOUT)
        .await?
        .filter(Value::is_object)
        .unwrap_or_else(|| json!({"OSType": "linux"}));
    let (node, view) = (this_node(&call.shared), call.shared.view().await);
    let is_manager = node.as_ref().is_some_and(|node| node.role == Role::Manager);
    let managers = view
        .nodes
        .values()
        .filter(|node| node.role == Role::Manager);
    let managers: Vec<_> = managers
        .map(|node| json!({"NodeID": node.id.to_string(), "Addr": node.addr}))
        .collect();
    let state = match (&node, call.shared.backend.local_node()) {
        (Some(_), _) => "active",
        (None, Some(_)) => "pending",
        (None, None) if call.shared.backend.has_state() => "inactive",
        (None, None) => "locked",
    };
    info["Swarm"] = json!({
        "NodeID": node.as_ref().map(|node| node.id.to_string()).unwrap_or_default(),
        "NodeAddr": node.map(|node| node.addr.ip().to_string()).unwrap_or_default(),
        "LocalNodeState": state,
        "ControlAvailable": is_manager,
        "Error": "",
        "RemoteManagers": managers,
    });
    if is_manager {
        info["Swarm"]["Nodes"] = view.nodes.len().into();
        info["Swarm"]["Managers"] = managers.len().into();
        info["Swarm"]["Cluster"] = settings::describe(&view);
    }
    ok(info)
}
