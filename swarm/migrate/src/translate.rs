//! Converts Swarm's objects to requests for weft.

use serde_json::{Value, json};
use weft_tasks::options::HOME;

use crate::cluster::{Cluster, by_id, connections, constraints, id, name, text};
use crate::parking::Record;

/// Returns a spec without Swarm's IDs, whose tasks start on their former hosts.
pub(crate) fn service(service: &Value, swarm: &Cluster, weft: &Cluster) -> Value {
    let record = Record::of(swarm, service);
    let mut spec = record.resumed(service);
    let mut networks = connections(&spec).to_vec();
    for one in &mut networks {
        if let Some(network) = by_id(&swarm.networks, text(&one["Target"])) {
            one["Target"] = name(network).into();
        }
    }
    let rules = constraints(&spec).iter().map(text);
    let rules: Value = rules
        .map(|rule| constraint(rule, swarm, weft).unwrap_or_else(|| rule.to_owned()))
        .collect();
    spec["Networks"] = Value::Null;
    let task = &mut spec["TaskTemplate"];
    task["Networks"] = networks.into();
    task["Placement"]["Constraints"] = rules;
    for (list, key) in [("Secrets", "SecretID"), ("Configs", "ConfigID")] {
        for file in task["ContainerSpec"][list]
            .as_array_mut()
            .into_iter()
            .flatten()
        {
            file[key] = Value::Null;
        }
    }
    let home = |node: &String| weft.counterpart(by_id(&swarm.nodes, node)?);
    let homes: Vec<&str> = record
        .homes
        .values()
        .map(|node| home(node).map_or("", name))
        .collect();
    if !homes.is_empty() {
        spec["Labels"][HOME] = homes.join(",").into();
    }
    spec
}

/// Converts a constraint that names a node.
fn constraint(rule: &str, swarm: &Cluster, weft: &Cluster) -> Option<String> {
    let (head, value) = rule.rsplit_once('=')?;
    let key = match head
        .trim_end_matches(['=', '!'])
        .trim()
        .to_lowercase()
        .as_str()
    {
        "node.id" => id,
        "node.hostname" => name,
        _ => return None,
    };
    let node = swarm
        .nodes
        .iter()
        .find(|node| key(node).eq_ignore_ascii_case(value.trim()))?;
    let new = key(weft.counterpart(node)?);
    (new != key(node)).then(|| format!("{head}={new}"))
}

pub(crate) fn network(network: &Value) -> Value {
    let mut request = json!({"IPAM": {"Config": network["IPAM"]["Config"]}});
    for key in [
        "Name",
        "Driver",
        "Internal",
        "Attachable",
        "EnableIPv6",
        "Labels",
        "Options",
    ] {
        request[key] = network[key].clone();
    }
    if let Some(options) = request["Options"].as_object_mut() {
        options.remove("com.docker.network.driver.overlay.vxlanid_list");
    }
    request
}

/// Returns the spec of weft's node `own` with the settings of Swarm's. Those that an operator has made in weft prevail.
pub(crate) fn node(node: &Value, own: &Value, weft: &Cluster) -> Value {
    let mut spec = own["Spec"].clone();
    for (key, value) in node["Spec"]["Labels"].as_object().into_iter().flatten() {
        if spec["Labels"].get(key).is_none() {
            spec["Labels"][key] = value.clone();
        }
    }
    if weft.services.is_empty() && spec["Availability"] == "active" {
        spec["Availability"] = node["Spec"]["Availability"].clone();
    }
    spec
}
