//! The objects of a cluster, as Docker's API lists them. They stay JSON, so that an update keeps unknown fields.

use std::collections::BTreeMap;

use serde_json::Value;

const STACK: &str = "com.docker.stack.namespace";

#[derive(Clone, Default)]
pub(crate) struct Cluster {
    /// ID of the node that has answered.
    pub(crate) this: Value,
    pub(crate) nodes: Vec<Value>,
    pub(crate) services: Vec<Value>,
    pub(crate) tasks: Vec<Value>,
    /// Swarm's tasks for the containers of `docker run`.
    pub(crate) attachments: Vec<Value>,
    pub(crate) networks: Vec<Value>,
    pub(crate) configs: Vec<Value>,
    pub(crate) secrets: Vec<Value>,
}

pub(crate) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(crate) fn id(object: &Value) -> &str {
    text(object.get("ID").unwrap_or(&object["Id"]))
}

/// Networks have these fields at the top.
fn spec(object: &Value) -> &Value {
    object.get("Spec").unwrap_or(object)
}

pub(crate) fn name(object: &Value) -> &str {
    text(
        object["Description"]
            .get("Hostname")
            .unwrap_or(&spec(object)["Name"]),
    )
}

pub(crate) fn stack(object: &Value) -> Option<&str> {
    spec(object)["Labels"][STACK].as_str()
}

pub(crate) fn by_id<'a>(all: &'a [Value], wanted: &str) -> Option<&'a Value> {
    all.iter().find(|one| id(one) == wanted)
}

pub(crate) fn namesake<'a>(all: &'a [Value], object: &Value) -> Option<&'a Value> {
    all.iter()
        .find(|one| name(one).eq_ignore_ascii_case(name(object)))
}

pub(crate) fn state(object: &Value) -> &str {
    text(&object["Status"]["State"])
}

pub(crate) fn is_job(service: &Value) -> bool {
    let mode = &service["Spec"]["Mode"];
    mode["ReplicatedJob"].is_object() || mode["GlobalJob"].is_object()
}

pub(crate) fn container(spec: &Value) -> &Value {
    &spec["TaskTemplate"]["ContainerSpec"]
}

pub(crate) fn constraints(spec: &Value) -> &[Value] {
    items(&spec["TaskTemplate"]["Placement"]["Constraints"])
}

/// Returns the networks in the spec of a service or a task. Old clients put those of a service at the top.
pub(crate) fn connections(spec: &Value) -> &[Value] {
    items(
        spec["TaskTemplate"]
            .get("Networks")
            .unwrap_or(&spec["Networks"]),
    )
}

pub(crate) fn is_on(object: &Value, network: &Value) -> bool {
    connections(&object["Spec"])
        .iter()
        .any(|one| one["Target"] == id(network))
}

pub(crate) fn tasks_of<'a>(
    tasks: &'a [Value],
    service: &'a Value,
) -> impl Iterator<Item = &'a Value> {
    tasks.iter().filter(|task| task["ServiceID"] == id(service))
}

pub(crate) fn is_serving(task: &Value) -> bool {
    state(task) == "running" && task["DesiredState"] == "running"
}

/// Returns the latest error of a service's tasks.
pub(crate) fn failure<'a>(tasks: &'a [Value], service: &'a Value) -> &'a str {
    let errors = tasks_of(tasks, service)
        .filter_map(|task| Some((text(&task["CreatedAt"]), task["Status"]["Err"].as_str()?)));
    errors
        .max()
        .map_or("no task has reported an error", |(_, error)| error)
}

impl Cluster {
    /// A host that has joined Swarm again also has an outdated node, which is down.
    pub(crate) fn ready_nodes(&self) -> impl Iterator<Item = &Value> {
        self.nodes.iter().filter(|node| state(node) == "ready")
    }

    /// Returns the ready node on the same host as a node of the other system.
    pub(crate) fn counterpart(&self, node: &Value) -> Option<&Value> {
        let only = |key: fn(&Value) -> &str| {
            let mut found = self
                .ready_nodes()
                .filter(|own| key(own).eq_ignore_ascii_case(key(node)));
            found.next().filter(|_| found.next().is_none())
        };
        only(|node| text(&node["Status"]["Addr"])).or_else(|| only(name))
    }

    /// Returns the ID of the node on which each slot runs, or ran last.
    pub(crate) fn homes(&self, service: &Value) -> BTreeMap<u64, String> {
        let mut started: Vec<&Value> = tasks_of(&self.tasks, service)
            .filter(|task| {
                task["DesiredState"] != "remove"
                    && matches!(
                        state(task),
                        "starting" | "running" | "complete" | "failed" | "shutdown"
                    )
                    && !text(&task["Status"]["ContainerStatus"]["ContainerID"]).is_empty()
            })
            .collect();
        started.sort_by_key(|task| (is_serving(task), text(&task["CreatedAt"])));
        let home = |task: &&Value| Some((task["Slot"].as_u64()?, text(&task["NodeID"]).to_owned()));
        started.iter().filter_map(home).collect()
    }
}
