//! Compares the workloads with the services of a Swarm on the same hosts.

use std::collections::BTreeMap;
use std::sync::Arc;

use weft_model::cause::{Advice, Cause};
use weft_model::workload::Workloads;
use weft_model::{Node, NodeId, NodeStatus, SwarmService};

use crate::version::Versions;

/// Label of a service that a migration has stopped, in either system.
pub const PARKED: &str = "weft.parked";

/// Returns the nodes that manage a Swarm and are up.
pub fn reporters(nodes: &BTreeMap<NodeId, Arc<Node>>) -> impl Iterator<Item = &Arc<Node>> {
    let nodes = nodes.values();
    nodes.filter(|node| node.status == NodeStatus::Ready && !node.swarm.is_empty())
}

/// Returns the services that run in both systems or in neither, each with its remedy.
pub fn problems(
    workloads: &Workloads,
    versions: &Versions,
    nodes: &BTreeMap<NodeId, Arc<Node>>,
) -> BTreeMap<String, Advice> {
    let specs = workloads
        .services
        .values()
        .filter_map(|row| Some(&versions.current(row)?.spec));
    let specs: BTreeMap<String, _> = specs.map(|spec| (spec.name.to_lowercase(), spec)).collect();
    let mut found = BTreeMap::new();
    for node in reporters(nodes) {
        for (name, state) in &node.swarm.services {
            let copy = specs.get(&name.to_lowercase());
            let is_parked = copy.map(|spec| spec.labels.contains_key(PARKED));
            let has_replicas = copy.is_some_and(|spec| spec.mode.slots() != Some(0));
            let host = &node.name;
            let (reason, remedy) = match (state, is_parked) {
                (SwarmService::Parked, None) => (
                    "runs neither in Swarm nor in weft, because its move is incomplete",
                    format!("run 'weft migrate {name}' on {host}, with --back to return it"),
                ),
                (SwarmService::Parked | SwarmService::Moved, Some(true)) => (
                    "runs neither in Swarm nor in weft, because its return is incomplete",
                    format!("run 'weft migrate --back {name}' on {host}"),
                ),
                (SwarmService::Active, Some(false)) if has_replicas => (
                    "runs both in Swarm and in weft, which can damage its data",
                    "remove it from one of them".to_owned(),
                ),
                _ => continue,
            };
            found
                .entry(name.clone())
                .or_insert(Advice::new(Cause::Task, reason, remedy));
        }
    }
    found
}
