//! Finds overdue drains of stopping tasks, and retired services and networks that can be removed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weft_model::workload::{Desired, Task, Workloads};
use weft_model::{
    BackendState, Endpoint, EndpointId, EndpointIndex, EndpointKind, LABEL_TASK, NetworkId, NodeId,
    ServiceId, View,
};

use crate::plan::is_lost;
use crate::version::Versions;

/// Time for a node to begin the drain of a task, after its stop delay.
const NODES_TURN_MS: u64 = 3000;

/// Everything that the search reads.
#[derive(Clone, Copy)]
pub struct Input<'a> {
    /// Networks, services and endpoints.
    pub view: &'a View,
    /// The index of `view`.
    pub index: &'a EndpointIndex,
    /// Workloads and tasks.
    pub workloads: &'a Workloads,
    /// Their decoded definitions.
    pub versions: &'a Versions,
    /// As for the [planner](crate::plan::Input::down).
    pub down: &'a BTreeMap<NodeId, Duration>,
    /// Milliseconds since the Unix epoch.
    pub now_ms: u64,
}

/// The changes that are due.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Leftovers {
    /// Endpoints of tasks that shall not run, to take out of balancing and names.
    pub drains: Vec<EndpointId>,
    /// Endpoints on lost nodes that keep a retired network.
    pub endpoints: Vec<EndpointId>,
    /// Retired services whose remaining tasks are on lost nodes.
    pub services: Vec<ServiceId>,
    /// Retired networks without users.
    pub networks: Vec<NetworkId>,
    /// Whether more may become due without a change of tasks or nodes.
    pub is_waiting: bool,
}

/// Returns the changes that are due.
pub fn find(input: Input<'_>) -> Leftovers {
    let mut found = Leftovers::default();
    input.find_drains(&mut found);
    input.find_retired(&mut found);
    found
}

impl Input<'_> {
    fn find_drains(&self, found: &mut Leftovers) {
        let tasks = || self.workloads.tasks.values();
        let stopping = tasks().filter(|task| !task.is_wanted() && !task.status.state.has_ended());
        let nodes: BTreeSet<NodeId> = stopping.filter_map(|task| task.plan.node).collect();
        if nodes.is_empty() {
            return;
        }
        let serving = tasks().filter(|task| task.is_serving());
        let served: BTreeSet<ServiceId> = serving.map(|task| task.service).collect();
        for row in nodes.iter().flat_map(|node| self.index.endpoints_on(*node)) {
            let Some(task) = self.stopping_task(row) else {
                continue;
            };
            // A replaced task is better than none.
            let is_needed = row.backend == BackendState::Ready
                && task.plan.desired != Desired::Remove
                && !served.contains(&task.service);
            if is_needed {
                continue;
            }
            let options = self.versions.of_task(task).map(|it| &it.options);
            let delay_ms = options.map_or(0, |it| it.stop_delay.as_millis() as u64);
            let is_late = self.now_ms.abs_diff(task.stamp.updated_ms) >= delay_ms + NODES_TURN_MS;
            if is_late || is_lost(self.down, row.node) {
                found.drains.push(row.id);
            } else {
                found.is_waiting = true;
            }
        }
    }

    /// Returns the task of a backend that should drain.
    fn stopping_task(&self, row: &Endpoint) -> Option<&Task> {
        let task = self
            .workloads
            .tasks
            .get(&row.labels.get(LABEL_TASK)?.parse().ok()?)?;
        let is_its = task.plan.node == Some(row.node) && row.service == Some(task.service);
        (is_its && !task.is_wanted() && row.backend != BackendState::Draining).then_some(task)
    }

    fn find_retired(&self, found: &mut Leftovers) {
        let mut joined = BTreeSet::new();
        for service in self.view.services.values().filter(|row| row.is_retired()) {
            let networks = || service.networks.iter().map(|on| on.network);
            joined.extend(networks());
            let rows = networks().flat_map(|network| self.index.endpoints(network));
            let mut members = rows.filter(|row| row.service == Some(service.id));
            if members.all(|row| is_lost(self.down, row.node)) {
                found.services.push(service.id);
            }
            found.is_waiting = true;
        }
        for network in self.view.networks.values().filter(|row| row.is_retired()) {
            let rows = || {
                self.index
                    .endpoints(network.id)
                    .filter(|row| row.kind != EndpointKind::Host)
            };
            let lost = rows().filter(|row| row.is_of_task() && is_lost(self.down, row.node));
            found.endpoints.extend(lost.map(|row| row.id));
            if rows().next().is_none() && !joined.contains(&network.id) {
                found.networks.push(network.id);
            }
            found.is_waiting = true;
        }
    }
}
