//! `/tasks`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use weft_model::workload::{Desired, Slot, Task, TaskState};
use weft_model::{Endpoint, LABEL_TASK, NodeId, PublishMode, ServiceId, TASK_NETWORK, TaskId};
use weft_policy::Port;
use weft_policy::mistakes::{Reviewer, TaskTemplate};
use weft_tasks::spec::Spec;
use weft_tasks::{release, summary};

use super::call::{Answer, Call, Failure, list_of, object, ok, time, without_nulls};
use super::cluster::{Cluster, with_prefix};
use super::identity::{self, BUILT_IN};
use super::networks;

/// Other rows that the description of a task needs.
#[derive(Default)]
struct Related<'a> {
    endpoints: BTreeMap<TaskId, Vec<&'a Endpoint>>,
    /// The last placed task of each slot that has an unplaced one.
    placed: BTreeMap<(ServiceId, Slot), &'a Task>,
    /// Mistakes in the policies of each listed service.
    mistakes: BTreeMap<ServiceId, Vec<String>>,
}

pub(super) fn list(call: &Call, cluster: &Cluster) -> Answer {
    let filters = call.filters(&[
        "id",
        "name",
        "service",
        "node",
        "label",
        "desired-state",
        "runtime",
        "_up-to-date",
    ])?;
    let services: Answer<BTreeSet<_>> = filters
        .values("service")
        .iter()
        .map(|id| Ok(cluster.service(id)?.id))
        .collect();
    let nodes: Answer<BTreeSet<_>> = filters
        .values("node")
        .iter()
        .map(|id| Ok(Some(cluster.node(id)?.id)))
        .collect();
    let (services, nodes, all) = (services?, nodes?, &cluster.workloads);
    let tasks = all.tasks.values().filter(|task| {
        let workload = all.services.get(&task.service);
        let version = || {
            workload.map_or_else(
                || cluster.versions.of_task(task),
                |row| cluster.versions.current(row),
            )
        };
        let host = |id| Some((&**cluster.view.nodes.get(&id)?, &**all.engines.get(&id)?));
        // Clients wait until removed tasks are gone, and a node that is down confirms nothing.
        let is_abandoned = task.plan.desired == Desired::Remove
            && task.plan.node.is_none_or(|node| cluster.view.is_down(node));
        (services.is_empty() || services.contains(&task.service))
            && (nodes.is_empty() || nodes.contains(&task.plan.node))
            && !is_abandoned
            && filters.exact("desired-state", desired_state(task))
            && filters.exact("runtime", "container")
            && version().is_some_and(|version| filters.labels("label", &version.spec.labels))
            && filters.prefix("id", &task.id.to_string())
            && filters.prefix("name", &all.name_of(task))
            && filters.any("_up-to-date", |_| {
                workload.is_some_and(|row| {
                    cluster
                        .versions
                        .is_up_to_date(row, task, task.plan.node.and_then(host))
                })
            })
    });
    let related = related(cluster, tasks.clone().map(|task| task.service).collect());
    list_of(tasks.filter_map(|task| describe(cluster, task, &related)))
}

pub(super) fn inspect(cluster: &Cluster, id: &str) -> Answer {
    let task = cluster.task(id)?;
    ok(
        describe(cluster, task, &related(cluster, [task.service].into()))
            .ok_or_else(|| Failure::not_found("task", id))?,
    )
}

/// `docker stack deploy` prints no warning of a new service, so its tasks show these.
fn policy_mistakes(
    cluster: &Cluster,
    reviewer: &Reviewer<'_>,
    id: ServiceId,
) -> Option<Vec<String>> {
    let spec = &cluster
        .versions
        .current(cluster.workloads.services.get(&id)?)?
        .spec;
    let ports = spec.ports(PublishMode::Host);
    let template = TaskTemplate {
        labels: &spec.container().labels,
        docker_ports: ports
            .map(|it| Port::new(it.protocol.unwrap_or_default(), it.target_port))
            .collect(),
        is_on_host: spec
            .task_template
            .networks
            .iter()
            .any(|it| it.target == "host"),
    };
    let found = reviewer.of_service(cluster.view.services.get(&id)?, &template);
    Some(found.iter().map(ToString::to_string).collect())
}

fn related(cluster: &Cluster, listed: BTreeSet<ServiceId>) -> Related<'_> {
    let (mut all, reviewer) = (Related::default(), Reviewer::new(&cluster.view));
    all.mistakes.extend(
        listed
            .into_iter()
            .filter_map(|id| Some((id, policy_mistakes(cluster, &reviewer, id)?))),
    );
    for row in cluster.view.endpoints.values() {
        if let Some(task) = row.labels.get(LABEL_TASK).and_then(|id| id.parse().ok()) {
            all.endpoints.entry(task).or_default().push(row);
        }
    }
    let tasks = cluster.workloads.tasks.values();
    let slot = |task: &Task| (task.service, task.plan.slot);
    let unplaced = tasks.clone().filter(|task| task.plan.node.is_none());
    let waiting: BTreeSet<_> = unplaced.map(|task| slot(task)).collect();
    for task in tasks.filter(|task| task.plan.node.is_some() && waiting.contains(&slot(task))) {
        let last = all.placed.entry(slot(task)).or_insert(task);
        if task.stamp.created_ms > last.stamp.created_ms {
            *last = task;
        }
    }
    all
}

/// Swarm shows `ready` only for a placed task, and wants the tasks of a job `complete` instead of `running`.
fn desired_state(task: &Task) -> &'static str {
    let is_job = task.plan.iteration.is_some();
    match task.plan.desired {
        Desired::Remove => "remove",
        Desired::Shutdown if is_job && task.status.state == TaskState::Complete => "complete",
        Desired::Shutdown => "shutdown",
        Desired::Ready if task.plan.node.is_some() => "ready",
        _ if is_job => "complete",
        _ => "running",
    }
}

/// Returns a spec's `TaskTemplate` with the empty objects that clients read without a check.
pub(super) fn template(spec: &Spec) -> Value {
    let task = &spec.task_template;
    let mut shown = json!(task);
    shown["Resources"] = json!(task.resources);
    shown["Placement"] = json!(task.placement);
    shown
}

/// Lists the networks of a task, also before it has addresses and after it has lost them.
fn attachments(cluster: &Cluster, task: &Task, spec: &Spec, related: &Related<'_>) -> Value {
    let view = &cluster.view;
    // Another node could put the label on its own endpoints.
    let own = related.endpoints.get(&task.id).into_iter().flatten();
    let own = Vec::from_iter(own.filter(|row| Some(row.node) == task.plan.node));
    let targets = spec
        .task_template
        .networks
        .iter()
        .map(|one| one.target.as_str());
    let mut ids = BTreeSet::from_iter(targets.clone().filter_map(|id| id.parse().ok()));
    if ids.is_empty() && spec.ports(PublishMode::Ingress).next().is_some() {
        ids.extend(identity::listed(view, TASK_NETWORK).map(|row| row.id));
    }
    ids.extend(own.iter().map(|row| row.network));
    let mut rows = Vec::from_iter(ids.iter().filter_map(|id| view.networks.get(id)));
    rows.sort_by(|one, other| one.search_order(other));
    let of_cluster = rows.into_iter().map(|network| {
        let here = own.iter().filter(|row| row.network == network.id);
        let addresses = here.flat_map(|row| row.addresses());
        let addresses = Value::from_iter(addresses.filter_map(|it| with_prefix(network, it)));
        json!({"Network": networks::of_task(view, network), "Addresses": addresses})
    });
    let built_in = targets.filter(|name| BUILT_IN.contains(name));
    let built_in = built_in.map(|name| json!({"Network": networks::built_in_of_task(view, name)}));
    of_cluster.chain(built_in).collect()
}

fn describe(cluster: &Cluster, task: &Task, related: &Related<'_>) -> Option<Value> {
    let spec = &cluster.versions.of_task(task)?.spec;
    let slot = match task.plan.slot {
        Slot::Number(number) => Some(number),
        Slot::Node(_) => None,
    };
    let node = match task.plan.slot {
        Slot::Node(node) => Some(node),
        Slot::Number(_) => task.plan.node.or_else(|| rejected_by(task, related)),
    };
    let fields = json!({
        "Labels": {},
        "Spec": template(spec),
        "ServiceID": task.service.to_string(),
        "Slot": slot,
        "NodeID": node.map(|node| node.to_string()),
        "DesiredState": desired_state(task),
        "Status": status(cluster, task, related),
        "NetworksAttachments": attachments(cluster, task, spec, related),
        "JobIteration": task.plan.iteration.map(|index| json!({"Index": index})),
    });
    let mut shown = object(task.id, task.stamp, fields);
    // Swarm's cluster volumes.
    shown["Volumes"] = Value::Null;
    Some(shown)
}

/// The successor of a rejected task stays unplaced during its delay. In Swarm it has a node, which clients read without a
/// check, so it shows its predecessor's node.
fn rejected_by(task: &Task, related: &Related<'_>) -> Option<NodeId> {
    let last = related.placed.get(&(task.service, task.plan.slot))?;
    let is_retry = last.status.state == TaskState::Rejected;
    is_retry.then_some(last.plan.node?)
}

/// A deployment can add warnings about a build or a policy without replacing its tasks.
fn remark(cluster: &Cluster, task: &Task, related: &Related<'_>) -> Option<String> {
    let mut texts = Vec::from_iter(task.remark());
    if task.is_wanted()
        && let Some(row) = cluster.workloads.services.get(&task.service)
    {
        let current = cluster.versions.current(row);
        texts.extend(current.and_then(|it| release::warning(&it.release)));
        texts.extend(
            related
                .mistakes
                .get(&task.service)
                .into_iter()
                .flatten()
                .cloned(),
        );
    }
    (!texts.is_empty()).then(|| texts.join("; "))
}

/// Adds the states that Swarm has and weft does not store: `assigned` and `orphaned`.
fn status(cluster: &Cluster, task: &Task, related: &Related<'_>) -> Value {
    let status = &task.status;
    let (state, since_ms) = match summary::decided_state(task, &cluster.view.nodes) {
        // No node reports these states, so they date from the planner's decision.
        Some(state) => (state.to_owned(), task.stamp.updated_ms),
        None => (status.state.to_string(), status.time_ms),
    };
    let ports = status.ports.iter().map(|(protocol, target, published)| {
        json!({"Protocol": protocol, "TargetPort": target, "PublishedPort": published, "PublishMode": "host"})
    });
    let container =
        json!({"ContainerID": status.container, "PID": status.pid, "ExitCode": status.exit_code});
    without_nulls(json!({
        "Timestamp": time(since_ms),
        "State": state,
        "Message": if status.state == TaskState::Running { "started" } else { &state },
        "Err": remark(cluster, task, related),
        // Swarm omits it for some tasks, on which Ansible then fails.
        "ContainerStatus": container,
        "PortStatus": if status.ports.is_empty() { json!({}) } else { json!({"Ports": Value::from_iter(ports)}) },
    }))
}

#[cfg(test)]
mod tests;
