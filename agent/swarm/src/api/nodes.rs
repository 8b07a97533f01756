//! `/nodes`.

use axum::response::IntoResponse;
use hyper::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use weft_api::types::NodeUpdateRequest;
use weft_migrate::TaskContainers;
use weft_model::topic::Topic;
use weft_model::{Availability, Labels, Node, NodeId, NodeStatus, Role};
use weft_tasks::decode::decode;

use super::call::{Answer, Call, Failure, list_of, object, ok, without_nulls};
use super::cluster::{Cluster, stamp};
use super::settings::tls_info;

/// Label of a node with its `Spec.Name`, which only describes it.
const SPEC_NAME: &str = "weft.docker.name";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NodeSpec {
    name: Option<String>,
    #[serde(default)]
    labels: Labels,
    role: Role,
    availability: Availability,
}

pub(super) fn list(call: &Call, cluster: &Cluster) -> Answer {
    let filters = call.filters(&["id", "name", "role", "membership", "label", "node.label"])?;
    let (leader, tls) = (call.shared.backend.leader(), tls_info(&cluster.view));
    let nodes = cluster.view.nodes.values().filter(|node| {
        let engine = cluster
            .workloads
            .engines
            .get(&node.id)
            .cloned()
            .unwrap_or_default();
        filters.prefix("id", &node.id.to_string())
            && filters.prefix("name", &node.name)
            && filters.exact("role", &node.role.to_string())
            && filters.exact("membership", "accepted")
            && filters.labels("label", &engine.labels)
            && filters.labels("node.label", &node.labels)
    });
    list_of(nodes.map(|node| describe(cluster, node, leader, &tls)))
}

pub(super) fn inspect(call: &Call, cluster: &Cluster, id: &str) -> Answer {
    ok(describe(
        cluster,
        cluster.node(id)?,
        call.shared.backend.leader(),
        &tls_info(&cluster.view),
    ))
}

/// A route of weft's own. `weft migrate` cannot inspect the containers of other hosts.
pub(super) async fn task_containers(call: &Call, cluster: &Cluster, id: &str) -> Answer {
    let (shared, node) = (&call.shared, cluster.node(id)?);
    let unavailable = |why: String| Failure::new(StatusCode::SERVICE_UNAVAILABLE, why);
    let found: TaskContainers = if shared.backend.local_node() == Some(node.id) {
        let found = weft_migrate::task_containers(&shared.engine).await;
        found.map_err(|error| unavailable(error.to_string()))?
    } else {
        let answer = shared
            .backend
            .call(node.id, Topic::TaskContainers, Vec::new());
        crate::feed::decode(&answer.await?).map_err(unavailable)?
    };
    ok(json!(found))
}

pub(super) async fn update(call: &Call, cluster: &Cluster, id: &str, body: &[u8]) -> Answer {
    let (node, (mut spec, _)) = (cluster.node(id)?, decode::<NodeSpec>(body)?);
    spec.labels
        .extend(spec.name.map(|name| (SPEC_NAME.to_owned(), name)));
    if call.version()? != node.revision {
        let message = format!(
            "update out of sequence: node {} is at version {}",
            node.name, node.revision
        );
        return Err(Failure::new(StatusCode::INTERNAL_SERVER_ERROR, message));
    }
    let settings = NodeUpdateRequest {
        availability: Some(spec.availability).filter(|wanted| *wanted != node.availability),
        labels_rm: node
            .labels
            .keys()
            .filter(|key| !spec.labels.contains_key(*key))
            .cloned()
            .collect(),
        labels_add: Some(spec.labels)
            .filter(|labels| *labels != node.labels)
            .unwrap_or_default(),
        ..NodeUpdateRequest::default()
    };
    let role = NodeUpdateRequest {
        role: Some(spec.role).filter(|role| *role != node.role),
        ..NodeUpdateRequest::default()
    };
    for request in [settings, role] {
        if request != NodeUpdateRequest::default() {
            call.shared
                .backend
                .node_update(node.id.to_string(), request)
                .await?;
        }
    }
    Ok(().into_response())
}

pub(super) async fn remove(call: &Call, cluster: &Cluster, id: &str) -> Answer {
    let node = cluster.node(id)?;
    if node.role == Role::Manager && node.status == NodeStatus::Ready {
        return Err(format!(
            "node {} is a manager; it must be demoted to a worker before its removal",
            node.name
        )
        .into());
    }
    call.shared
        .backend
        .node_remove(node.id.to_string(), call.flag("force"))
        .await?;
    Ok(().into_response())
}

fn describe(cluster: &Cluster, node: &Node, leader: Option<NodeId>, tls: &Value) -> Value {
    let engine = cluster
        .workloads
        .engines
        .get(&node.id)
        .cloned()
        .unwrap_or_default();
    // This driver is weft's, so a node has it before its Docker has reported.
    let mut plugins = engine.plugins.clone();
    plugins.insert(("Network".to_owned(), "overlay".to_owned()));
    let plugins = plugins
        .iter()
        .map(|(kind, name)| json!({"Type": kind, "Name": name}));
    let reachability = if node.status == NodeStatus::Ready {
        "reachable"
    } else {
        "unreachable"
    };
    let manager =
        json!({"Leader": leader == Some(node.id), "Reachability": reachability, "Addr": node.addr});
    let message = if engine.is_hung {
        Some("Docker does not answer; this node takes no tasks")
    } else {
        (!engine.is_up).then_some("Docker is stopped or excluded; this node takes no tasks")
    };
    let mut labels = node.labels.clone();
    let name = labels.remove(SPEC_NAME);
    let spec = json!({"Name": name, "Labels": labels, "Role": node.role, "Availability": node.availability});
    let fields = json!({
        "Spec": without_nulls(spec),
        "Description": {
            "Hostname": node.name,
            "Platform": {"Architecture": engine.architecture, "OS": "linux"},
            "Resources": {"NanoCPUs": engine.nano_cpus, "MemoryBytes": engine.memory},
            "Engine": {"EngineVersion": engine.version, "Labels": engine.labels, "Plugins": Value::from_iter(plugins)},
            "TLSInfo": tls,
        },
        "Status": without_nulls(json!({"State": node.status, "Addr": node.addr.ip(), "Message": message})),
        "ManagerStatus": (node.role == Role::Manager).then_some(manager),
    });
    object(
        node.id,
        stamp(
            &cluster.view,
            node.revision,
            node.created_ms,
            node.updated_ms,
        ),
        fields,
    )
}

#[cfg(test)]
mod tests;
