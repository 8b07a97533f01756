//! The objects of a cluster, as Docker's API lists them. Those with specs stay JSON, so that an update keeps unknown
//! fields.

use std::collections::BTreeMap;

use serde_json::Value;
use weft_engine::labels::STACK;

use crate::objects::{Node, NodeState, Task, TaskContainers, TaskState};

#[derive(Clone, Default)]
pub(crate) struct Cluster {
    /// ID of the node that has answered.
    pub(crate) this: String,
    pub(crate) nodes: Vec<Node>,
    pub(crate) services: Vec<Value>,
    pub(crate) tasks: Vec<Task>,
    /// Swarm's tasks for the containers of `docker run`.
    pub(crate) attachments: Vec<Task>,
    pub(crate) networks: Vec<Value>,
    pub(crate) configs: Vec<Value>,
    pub(crate) secrets: Vec<Value>,
    /// Of the tasks on the hosts that have answered.
    pub(crate) containers: TaskContainers,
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
    text(&spec(object)["Name"])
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

pub(crate) fn is_on(spec: &Value, network: &Value) -> bool {
    connections(spec)
        .iter()
        .any(|one| one["Target"] == id(network))
}

pub(crate) fn tasks_of<'a>(tasks: &'a [Task], service: &Value) -> impl Iterator<Item = &'a Task> {
    tasks.iter().filter(|task| task.service == id(service))
}

/// Returns the last tasks of the slots that the restart policy leaves empty.
pub(crate) fn ended_slots<'a>(tasks: &'a [Task], service: &Value) -> Vec<&'a Task> {
    let mut all: Vec<&Task> = tasks_of(tasks, service).collect();
    all.sort_by_key(|task| (task.is_wanted(), &task.created_at));
    // A global service has one slot on each node.
    let key = |task: &'a Task| match task.slot {
        Some(slot) => (Some(slot), None),
        None => (None, task.node.as_ref()),
    };
    let last: BTreeMap<_, _> = all.into_iter().map(|task| (key(task), task)).collect();
    let has_ended = |task: &&Task| {
        task.has_exited() && !task.is_wanted() && task.desired_state != TaskState::Remove
    };
    last.into_values().filter(has_ended).collect()
}

/// Whether a service has run, and starts no further task.
pub(crate) fn has_ended(tasks: &[Task], service: &Value) -> bool {
    !tasks_of(tasks, service).any(Task::is_wanted) && !ended_slots(tasks, service).is_empty()
}

/// Returns the latest error of a service's tasks.
pub(crate) fn failure<'a>(tasks: &'a [Task], service: &Value) -> &'a str {
    let errors = tasks_of(tasks, service)
        .filter_map(|task| Some((&task.created_at, task.status.err.as_deref()?)));
    errors
        .max()
        .map_or("no task has reported an error", |(_, error)| error)
}

impl Cluster {
    pub(crate) fn node(&self, id: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id == id)
    }

    pub(crate) fn node_of(&self, task: &Task) -> Option<&Node> {
        self.node(task.node.as_ref()?)
    }

    /// A host that has joined Swarm again also has an outdated node, which is down.
    pub(crate) fn ready_nodes(&self) -> impl Iterator<Item = &Node> {
        let nodes = self.nodes.iter();
        nodes.filter(|node| node.status.state == NodeState::Ready)
    }

    /// Returns the ready node on the same host as a node of the other system.
    pub(crate) fn counterpart(&self, node: &Node) -> Option<&Node> {
        let only = |key: fn(&Node) -> &str| {
            let mut found = self
                .ready_nodes()
                .filter(|own| key(own).eq_ignore_ascii_case(key(node)));
            match (found.next(), found.next()) {
                (Some(only), None) => Some(only),
                _ => None,
            }
        };
        only(|node| &node.status.addr).or_else(|| only(Node::name))
    }

    /// Returns the ID of the node on which each slot runs, or ran last.
    pub(crate) fn homes(&self, service: &Value) -> BTreeMap<u64, String> {
        let mut started: Vec<&Task> = tasks_of(&self.tasks, service)
            .filter(|task| task.desired_state != TaskState::Remove && task.has_started())
            .collect();
        started.sort_by_key(|task| (task.is_serving(), &task.created_at));
        let home = |task: &&Task| Some((task.slot?, task.node.clone()?));
        started.iter().filter_map(home).collect()
    }

    /// Returns the secrets whose names a service's spec has.
    pub(crate) fn secrets_of(&self, spec: &Value) -> impl Iterator<Item = &Value> {
        let used = items(&container(spec)["Secrets"]);
        let all = self.secrets.iter();
        all.filter(move |secret| used.iter().any(|one| one["SecretName"] == name(secret)))
    }
}
