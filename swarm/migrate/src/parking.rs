//! Stops a service without removing it, so that it keeps its spec and its registry credentials.
//!
//! A label of the service records how to undo that. No other state exists, so a repeated command continues.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cluster::{Cluster, constraints, container, id, is_serving, items, tasks_of, text};

const LABEL: &str = "weft.parked";
/// Stops global services, and keeps `docker service scale` from starting others.
const NOWHERE: &str = "node.id==parked-by-weft";

/// A service before it was parked.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) mode: Value,
    /// With the numbers that the cluster has chosen.
    pub(crate) ports: Value,
    /// See [`Cluster::homes`].
    pub(crate) homes: BTreeMap<u64, String>,
    /// Number of running tasks.
    pub(crate) running: usize,
    /// Whether weft has taken it over. If weft lacks it then, an operator has removed it.
    pub(crate) has_moved: bool,
}

impl Record {
    /// Returns the record of a parked service.
    pub(crate) fn stored(service: &Value) -> Option<Self> {
        serde_json::from_str(service["Spec"]["Labels"][LABEL].as_str()?).ok()
    }

    /// Returns the record that a service has, or would get now.
    pub(crate) fn of(cluster: &Cluster, service: &Value) -> Self {
        let spec = &service["Spec"];
        Self::stored(service).unwrap_or_else(|| Self {
            mode: spec["Mode"].clone(),
            ports: service["Endpoint"]
                .get("Ports")
                .unwrap_or(&spec["EndpointSpec"]["Ports"])
                .clone(),
            homes: cluster.homes(service),
            running: tasks_of(&cluster.tasks, service)
                .filter(|task| is_serving(task))
                .count(),
            has_moved: false,
        })
    }

    /// Returns the service's spec without tasks and ports.
    pub(crate) fn parked(&self, service: &Value) -> Value {
        let mut spec = self.resumed(service);
        if let Some(replicated) = spec["Mode"].get_mut("Replicated") {
            replicated["Replicas"] = 0.into();
        }
        spec["EndpointSpec"]["Ports"] = Value::Null;
        spec["Labels"][LABEL] = json!(self).to_string().into();
        constrain(&mut spec, NOWHERE, &[NOWHERE.to_owned()]);
        spec
    }

    /// Returns the service's spec as before.
    pub(crate) fn resumed(&self, service: &Value) -> Value {
        let mut spec = service["Spec"].clone();
        spec["Mode"] = self.mode.clone();
        spec["EndpointSpec"]["Ports"] = self.ports.clone();
        if let Some(labels) = spec["Labels"].as_object_mut() {
            labels.remove(LABEL);
        }
        constrain(&mut spec, NOWHERE, &[]);
        spec
    }
}

/// Replaces the constraints that begin with `prefix`.
fn constrain(spec: &mut Value, prefix: &str, added: &[String]) {
    let others = constraints(spec)
        .iter()
        .map(text)
        .filter(|one| !one.starts_with(prefix));
    spec["TaskTemplate"]["Placement"]["Constraints"] =
        others.chain(added.iter().map(String::as_str)).collect();
}

pub(crate) fn has_volume(spec: &Value) -> bool {
    let mounts = items(&container(spec)["Mounts"]);
    mounts
        .iter()
        .any(|mount| mount["Type"] == "volume" && mount["Source"].is_string())
}

/// Restricts a service to these nodes, because Swarm ignores where volumes are.
pub(crate) fn pin(spec: &mut Value, homes: &[&Value], swarm: &Cluster) {
    let added: Vec<String> = if let [only] = homes {
        vec![format!("node.id=={}", id(only))]
    } else {
        // Constraints have no alternatives.
        let others = swarm.nodes.iter().filter(|node| !homes.contains(node));
        others
            .map(|node| format!("node.id!={}", id(node)))
            .collect()
    };
    constrain(spec, "node.id", &added);
}
