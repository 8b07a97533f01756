//! Finds the ports on which this node's backends refuse or ignore their clients, and records them in the endpoints'
//! rows. All nodes then prefer the other backends on these ports.
//!
//! Only a backend's own node sees the attempts of all its clients, and the state of its sockets.

mod backend;
mod verdict;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures_util::future::join_all;
use tracing::{debug, info};
use weft_model::command::{Command, EndpointChange};
use weft_model::{
    BackendState, EndpointId, EndpointIndex, EndpointMode, LABEL_FAILING, NodeId, ServiceId,
    TargetPort, View,
};
use weft_raft::control::ControlPlane;

use self::backend::WatchedBackend;

/// Interval of looks, and of checks for backends while there are none.
const INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// Backends per interval, which bounds the cost. Further ones take turns.
const LOOKS_MAX: usize = 64;
/// Timeout for updating a row. The next look repeats what has failed.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(2);

/// Watches this node's backends. Never returns.
pub(crate) async fn watch(control: ControlPlane) {
    let mut backends = VecDeque::new();
    let mut followed = None;
    loop {
        weft_base::tick::sleep(if backends.is_empty() {
            IDLE_INTERVAL
        } else {
            INTERVAL
        })
        .await;
        let Some(member) = control.membership() else {
            backends.clear();
            continue;
        };
        control.with_index(|view, index| {
            if followed.replace(view.revision) != Some(view.revision) {
                follow(&mut backends, view, index, member.node);
            }
        });
        let mut due = Vec::from_iter(backends.drain(..LOOKS_MAX.min(backends.len())));
        if due.is_empty() {
            continue;
        }
        let looked = tokio::task::spawn_blocking(move || {
            due.iter_mut().for_each(WatchedBackend::look);
            due
        });
        // Fails only after a panic in the task.
        let due = looked.await.unwrap_or_default();
        join_all(due.iter().map(|backend| report(&control, backend))).await;
        backends.extend(due);
    }
}

/// Updates the list of the node's backends. Only those count whose service is balanced and has an alternative, and
/// those that have to return.
fn follow(
    backends: &mut VecDeque<WatchedBackend>,
    view: &View,
    index: &EndpointIndex,
    node: NodeId,
) {
    let ready = index
        .endpoints_on(node)
        .filter(|row| row.backend == BackendState::Ready);
    let mut rows: BTreeMap<EndpointId, _> = ready
        .filter_map(|row| Some((row.id, (row, view.services.get(&row.service?)?))))
        .collect();
    let mut members: BTreeMap<ServiceId, usize> =
        rows.values().map(|(_, service)| (service.id, 0)).collect();
    if !members.is_empty() {
        for service in view.endpoints.values().filter_map(|row| row.service) {
            members.entry(service).and_modify(|count| *count += 1);
        }
    }
    rows.retain(|_, (row, service)| {
        let is_balanced = service.mode == EndpointMode::Vip || !service.ports.is_empty();
        let has_alternative = members[&service.id] > 1;
        is_balanced && has_alternative || row.labels.contains_key(LABEL_FAILING)
    });
    backends.retain_mut(|backend| {
        let found = rows.remove(&backend.row.id);
        found
            .map(|(row, service)| backend.update(row, service))
            .is_some()
    });
    backends.extend(
        rows.into_values()
            .map(|(row, service)| WatchedBackend::new(row, service)),
    );
}

async fn report(control: &ControlPlane, backend: &WatchedBackend) {
    let row = &backend.row;
    let ports = TargetPort::label(&backend.verdicts.failing());
    if row.labels.get(LABEL_FAILING) == Some(&ports).filter(|ports| !ports.is_empty()) {
        return;
    }
    let mut change = EndpointChange::default();
    if ports.is_empty() {
        change.labels_remove.push(LABEL_FAILING.to_owned());
    } else {
        change
            .labels_add
            .insert(LABEL_FAILING.to_owned(), ports.clone());
    }
    let endpoint = row.display_name();
    match control
        .propose(
            Command::UpdateEndpoint {
                id: row.id,
                change: Box::new(change),
            },
            UPDATE_TIMEOUT,
        )
        .await
    {
        Ok(_) => info!(
            endpoint,
            ports, "the failing ports of a backend have changed"
        ),
        Err(error) => debug!(endpoint, %error, "cannot report failing ports to the cluster yet"),
    }
}
