//! Connects tasks to their networks, and moves them into and out of load balancing.
//!
//! Docker's plugin reserves a task's endpoints from its driver options, with name and service, and held back.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::{sleep, timeout};
use tracing::warn;
use weft_api::name::to_alias;
use weft_api::plugin::is_refusal;
use weft_docker::{TaskOption, task_network};
use weft_engine::objects::{Connection, Container};
use weft_model::command::EndpointChange;
use weft_model::name::SHORT_ID;
use weft_model::workload::{Definition, Task};
use weft_model::{
    BackendState, Endpoint, Hold, LABEL_LISTED, LABEL_TASK, Labels, NetworkId, NodeId, TaskId,
};
use weft_tasks::plan::LOST_AFTER;
use weft_tasks::spec::Spec;

use super::listening;
use super::runner::{Fault, Progress, Step, transient};
use crate::feed::Assigned;
use crate::shared::Shared;

/// Time for the plugin to offer a new network, and for endpoints to become ready.
const PATIENCE: Duration = Duration::from_secs(5);
/// Longest drain of a service's last task, as in Swarm. New connections have nowhere to go meanwhile.
const LAST_DRAIN: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(100);

/// Returns Docker's networks for a task, each with its options.
pub(super) async fn connections(
    shared: &Shared,
    assigned: &Assigned,
    definition: &Definition,
    spec: &Spec,
) -> Step<Vec<(String, Connection)>> {
    let given = spec.task_template.networks.iter();
    let mut targets: Vec<(String, Labels)> = given
        .map(|one| (one.target.clone(), one.driver_opts.clone()))
        .collect();
    for id in definition.service.networks.iter().map(NetworkId::to_string) {
        if !targets.iter().any(|(target, _)| *target == id) {
            targets.push((id, Labels::new()));
        }
    }
    let task = TaskOption {
        service: assigned.task.service,
        task: assigned.task.id,
        name: assigned.name.clone(),
        digest: Some(weft_policy::labels::digest(&spec.container().labels)),
    };
    let mut connections = Vec::new();
    for (mut name, mut options) in targets {
        // Others are Docker's own, such as `host`.
        if let Ok(id) = name.parse() {
            name = docker_network(shared, id).await?;
            options.insert(LABEL_TASK.to_owned(), task.to_string());
        }
        connections.push((
            name,
            Connection {
                options,
                ..Connection::default()
            },
        ));
    }
    Ok(connections)
}

async fn docker_network(shared: &Shared, id: NetworkId) -> Step<String> {
    let row = shared
        .plugin()
        .with_view(|view| view.networks.get(&id).cloned());
    let row = row.ok_or_else(|| Fault::Final(format!("network {id} was removed")))?;
    let mut plugin = shared.backend.docker_report().subscribe();
    let offered = timeout(
        PATIENCE,
        plugin.wait_for(|report| report.revision >= Some(row.revision)),
    )
    .await
    .is_ok();
    if !offered {
        return Err(transient(
            "weft's Docker plugin is not ready; see 'weft status'",
        ));
    }
    task_network(shared.plugin(), &shared.engine, &row)
        .await
        .map_err(transient)
}

pub(super) fn rows(shared: &Shared, task: TaskId) -> Vec<Arc<Endpoint>> {
    let (this, id) = (shared.backend.local_node(), task.to_string());
    shared.plugin().with_index(|_, index| {
        let local = this.into_iter().flat_map(|this| index.endpoints_on(this));
        local
            .filter(|row| row.labels.get(LABEL_TASK) == Some(&id))
            .cloned()
            .collect()
    })
}

/// Whether a task has neither lost its service nor begun to drain.
pub(super) fn is_in_service(shared: &Shared, task: &Task) -> bool {
    shared
        .plugin()
        .with_view(|view| view.services.contains_key(&task.service))
        && rows(shared, task.id)
            .iter()
            .all(|row| row.service.is_none() || row.backend == BackendState::Ready)
}

/// Removes the endpoints of an interrupted start, which have the task's name.
pub(super) async fn remove_stale(shared: &Shared, task: TaskId) -> Step {
    for row in rows(shared, task) {
        shared
            .backend
            .detach(row.id.to_string(), true)
            .await
            .map_err(transient)?;
    }
    Ok(())
}

/// Releases a task's endpoints, and waits until they get requests.
pub(super) async fn admit(
    shared: &Shared,
    assigned: &Assigned,
    container: &Container,
    progress: &Progress,
) -> Step {
    let task = &assigned.task;
    let labels = listening::wait(shared, task, container, progress).await?;
    let own = rows(shared, task.id);
    let releases = own.iter().map(|row| {
        let change = EndpointChange {
            hold: (row.hold == Some(Hold::Starting)).then_some(None),
            labels_add: labels.clone(),
            ..EndpointChange::default()
        };
        shared.plugin().change(row, change)
    });
    try_join_all(releases).await.map_err(transient)?;
    let is_waiting = |row: &Arc<Endpoint>| {
        let is_starting = row.service.is_some() && row.backend == BackendState::Starting;
        row.attachment.is_reserved() || is_starting
    };
    let ready = shared.until(|| !rows(shared, task.id).iter().any(is_waiting));
    timeout(PATIENCE, ready)
        .await
        .map_err(|_| transient("its endpoints are not ready; see 'weft endpoint ls'"))
}

/// Lets peers find a task that has started. Requests to its service still wait for [`admit`].
pub(super) async fn announce(shared: &Shared, task: &Task, container: &Container) -> Step {
    if !shared.backend.has_state() {
        return Err(transient(
            "this node has not received the cluster's state yet",
        ));
    }
    let own = rows(shared, task.id);
    let named = try_join_all(own.iter().map(|row| add_names(shared, row, container)));
    named.await.map(drop)
}

/// Adds the names that Docker has chosen.
async fn add_names(shared: &Shared, row: &Arc<Endpoint>, container: &Container) -> Step {
    let id = container.id.get(..SHORT_ID).unwrap_or_default();
    if row.aliases.iter().any(|alias| alias == id) {
        return Ok(());
    }
    let label = (LABEL_LISTED.to_owned(), "true".to_owned());
    let change = |names: &[&str]| EndpointChange {
        aliases_add: names.iter().copied().filter_map(to_alias).collect(),
        labels_add: Labels::from_iter((!container.has_health_check()).then(|| label.clone())),
        ..EndpointChange::default()
    };
    let plugin = shared.plugin();
    match plugin
        .change(row, change(&[id, &container.config.hostname]))
        .await
    {
        Err(error) if is_refusal(&error) => {
            warn!(endpoint = row.name, %error, "the hostname of a task does not resolve");
            plugin.change(row, change(&[])).await
        }
        changed => changed,
    }
    .map(drop)
    .map_err(transient)
}

/// Takes a task out of load balancing on all nodes, and lets its connections end.
pub(super) async fn drain(shared: &Shared, task: &Task) -> Step {
    let mut own = rows(shared, task.id);
    own.retain(|row| {
        row.service.is_some() && matches!(row.backend, BackendState::Ready | BackendState::Draining)
    });
    let Some(network) = own.first().map(|row| row.network) else {
        return Ok(());
    };
    let is_lost = |node| shared.is_lost(node);
    let drained = try_join_all(own.iter().map(|row| shared.backend.drain(row, &is_lost)));
    let has_others = shared.plugin().with_index(|view, index| {
        let is_other = |row: &Endpoint| {
            row.service == Some(task.service)
                && row.backend == BackendState::Ready
                && own.iter().all(|own| own.id != row.id)
        };
        index.endpoints(network).any(is_other) || view.endpoints.values().any(|row| is_other(row))
    });
    if !has_others {
        let _ = timeout(LAST_DRAIN, drained).await;
        return Ok(());
    }
    await_agents(shared).await;
    drained.await.map(drop).map_err(transient)
}

/// Waits until each node that is down is ready again or lost. The drain starts afterwards, because the service's other
/// tasks may be on those nodes.
async fn await_agents(shared: &Shared) {
    let is_awaited = || {
        let down: Vec<NodeId> = shared.plugin().with_view(|view| {
            let nodes = view.nodes.keys().copied();
            nodes.filter(|node| view.is_down(*node)).collect()
        });
        down.into_iter().any(|node| !shared.is_lost(node))
    };
    let _ = timeout(LOST_AFTER, async {
        while is_awaited() {
            sleep(POLL).await;
        }
    })
    .await;
}
