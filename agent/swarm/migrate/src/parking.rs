//! Stops a service without removing it, so that it keeps its spec and its registry credentials.
//!
//! A label of the service records how to undo that. No other state exists, so a repeated command continues.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use weft_tasks::beside::PARKED;
use weft_tasks::{validate, volumes};

use crate::cluster::{Cluster, constraints, container, items, tasks_of, text};
use crate::objects::Node;

/// Lists the constraints that [`pin`] has added, separated by commas.
const PINS: &str = "weft.pinned";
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
    /// Versions of the contents of weft's secrets at that time, by name.
    #[serde(default)]
    pub(crate) secrets: BTreeMap<String, u64>,
}

impl Record {
    /// Returns the record of a parked service.
    pub(crate) fn stored(service: &Value) -> Option<Self> {
        serde_json::from_str(service["Spec"]["Labels"][PARKED].as_str()?).ok()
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
                .filter(|task| task.is_serving())
                .count(),
            has_moved: false,
            secrets: BTreeMap::new(),
        })
    }

    /// Returns the service's spec without tasks and ports.
    pub(crate) fn parked(&self, service: &Value) -> Value {
        let mut spec = self.resumed(service);
        if let Some(replicated) = spec["Mode"].get_mut("Replicated") {
            replicated["Replicas"] = 0.into();
        }
        spec["EndpointSpec"]["Ports"] = Value::Null;
        spec["Labels"][PARKED] = json!(self).to_string().into();
        constrain(&mut spec, &[], &[NOWHERE.to_owned()]);
        spec
    }

    /// Returns the service's spec as before, without the constraints that weft has added.
    pub(crate) fn resumed(&self, service: &Value) -> Value {
        let mut spec = service["Spec"].clone();
        spec["Mode"] = self.mode.clone();
        spec["EndpointSpec"]["Ports"] = self.ports.clone();
        if let Some(labels) = spec["Labels"].as_object_mut() {
            labels.remove(PARKED);
            labels.remove(PINS);
        }
        let pins = text(&service["Spec"]["Labels"][PINS]).split(',');
        constrain(&mut spec, &Vec::from_iter(pins.chain([NOWHERE])), &[]);
        spec
    }
}

fn constrain(spec: &mut Value, removed: &[&str], added: &[String]) {
    let others = constraints(spec)
        .iter()
        .map(text)
        .filter(|one| !removed.contains(one));
    spec["TaskTemplate"]["Placement"]["Constraints"] =
        others.chain(added.iter().map(String::as_str)).collect();
}

/// Whether a service has a named volume, or writes to a bound directory.
pub(crate) fn has_volume(spec: &Value) -> bool {
    let mounts = items(&container(spec)["Mounts"]);
    mounts
        .iter()
        .any(|mount| mount["Type"] == "volume" && mount["Source"].is_string())
        || validate::parse(spec.to_string().as_bytes())
            .is_ok_and(|(spec, _)| volumes::seems_to_have_data(&spec))
}

/// Restricts a service to these nodes, because Swarm ignores where volumes are.
pub(crate) fn pin(spec: &mut Value, homes: &[&Node], swarm: &Cluster) {
    let mut added: Vec<String> = if let [only] = homes {
        vec![format!("node.id=={}", only.id)]
    } else {
        // Constraints have no alternatives.
        let is_other = |node: &&Node| homes.iter().all(|home| home.id != node.id);
        let others = swarm.nodes.iter().filter(is_other);
        others.map(|node| format!("node.id!={}", node.id)).collect()
    };
    added.retain(|rule| constraints(spec).iter().all(|own| own != rule));
    if !added.is_empty() {
        spec["Labels"][PINS] = added.join(",").into();
        constrain(spec, &[], &added);
    }
}
