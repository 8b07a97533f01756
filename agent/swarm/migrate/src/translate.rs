//! Converts Swarm's objects to requests for weft.

use serde_json::{Value, json};
use weft_model::GROWS_OPTION;
use weft_tasks::options::HOME;

use crate::cluster::{Cluster, by_id, connections, constraints, id, items, name, text};
use crate::objects::{Availability, Node, NodeSpec};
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
    let home = |node: &String| weft.counterpart(swarm.node(node)?);
    let homes: Vec<&str> = record
        .homes
        .values()
        .map(|node| home(node).map_or("", Node::name))
        .collect();
    if !homes.is_empty() {
        spec["Labels"][HOME] = homes.join(",").into();
    }
    spec
}

/// A constraint on the ID or the name of a node.
pub(crate) struct NodeRule<'a> {
    /// Everything before the last `=`.
    head: &'a str,
    key: fn(&Node) -> &str,
    value: &'a str,
}

impl<'a> NodeRule<'a> {
    pub(crate) fn parse(rule: &'a str) -> Option<Self> {
        let (head, value) = rule.rsplit_once('=')?;
        let property = head.trim_end_matches(['=', '!']).trim().to_lowercase();
        let key: fn(&Node) -> &str = match property.as_str() {
            "node.id" => |node| &node.id,
            "node.hostname" => Node::name,
            _ => return None,
        };
        let value = value.trim();
        Some(Self { head, key, value })
    }

    fn names(&self, node: &Node) -> bool {
        (self.key)(node).eq_ignore_ascii_case(self.value)
    }

    pub(crate) fn permits(&self, node: &Node) -> bool {
        self.names(node) != self.head.ends_with('!')
    }
}

/// Converts a constraint that names a node.
fn constraint(rule: &str, swarm: &Cluster, weft: &Cluster) -> Option<String> {
    let rule = NodeRule::parse(rule)?;
    let node = swarm.nodes.iter().find(|node| rule.names(node))?;
    let new = (rule.key)(weft.counterpart(node)?);
    (new != (rule.key)(node)).then(|| format!("{}={new}", rule.head))
}

/// Whether Swarm has chosen the subnet of a network. Without a task that shows the spec, a block of Swarm's default pool
/// counts as chosen.
fn has_assigned_subnet(network: &Value, swarm: &Cluster) -> bool {
    let tasks = swarm.tasks.iter().chain(&swarm.attachments);
    let mut attached = tasks
        .flat_map(|task| items(&task.networks_attachments))
        .map(|it| &it["Network"]);
    let subnets = |configs| {
        items(configs)
            .iter()
            .map(|it| text(&it["Subnet"]))
            .filter(|it| it.contains('.'))
    };
    match attached.find(|it| it["ID"] == id(network)) {
        Some(shown) => subnets(&shown["Spec"]["IPAMOptions"]["Configs"])
            .next()
            .is_none(),
        None => subnets(&network["IPAM"]["Config"])
            .all(|it| it.starts_with("10.") && it.ends_with("/24")),
    }
}

pub(crate) fn network(network: &Value, swarm: &Cluster) -> Value {
    let mut request = json!({"IPAM": {"Config": network["IPAM"]["Config"]}});
    if has_assigned_subnet(network, swarm) {
        request["IPAM"]["Options"] = json!({GROWS_OPTION: "true"});
    }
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
pub(crate) fn node(node: &Node, own: &Node, weft: &Cluster) -> NodeSpec {
    let mut spec = own.spec.clone();
    let mut labels = node.spec.labels.clone().unwrap_or_default();
    labels.extend(spec.labels.unwrap_or_default());
    spec.labels = Some(labels);
    if weft.services.is_empty() && spec.availability == Availability::Active {
        spec.availability = node.spec.availability;
    }
    spec
}
