//! Lists what a return to Swarm would undo.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use weft_tasks::options::HOME;
use weft_tasks::validate;

use crate::cluster::{Cluster, container, items, name, text};
use crate::parking::Record;
use crate::translate;

/// Fields whose values are shown. Others may contain passwords.
const SHOWN: [&str; 2] = ["Image", "Replicas"];

/// Compares a parked service with its copy in weft.
pub(super) fn undone(parked: &Value, copy: &Value, swarm: &Cluster, weft: &Cluster) -> Vec<String> {
    let old = comparable(translate::service(parked, swarm, weft));
    let new = comparable(translate::service(copy, weft, weft));
    let mut found = Vec::new();
    compare("", &old, &new, &mut found);
    let record = Record::of(swarm, parked);
    for reference in items(&container(&old)["Configs"]) {
        let data = |cluster: &Cluster| {
            let mut all = cluster.configs.iter();
            let file = all.find(|file| reference["ConfigName"] == name(file));
            file.map(|file| file["Spec"]["Data"].clone())
        };
        if data(weft).is_some_and(|now| Some(now) != data(swarm)) {
            found.push(format!(
                "config {} would get its former content",
                text(&reference["ConfigName"])
            ));
        }
    }
    for secret in weft.secrets_of(&old) {
        let is_changed = match record.secrets.get(name(secret)) {
            Some(version) => data_version(secret) != Some(*version),
            // 0.3.0 has recorded no versions.
            None => record.has_moved && secret["UpdatedAt"] != secret["CreatedAt"],
        };
        if is_changed {
            found.push(format!(
                "secret {} would get its former content",
                name(secret)
            ));
        }
    }
    found
}

/// Returns the version of the content of one of weft's secrets.
pub(crate) fn data_version(secret: &Value) -> Option<u64> {
    secret["DataVersion"]["Index"].as_u64()
}

/// Fills in defaults, and drops what changes without an operator.
fn comparable(spec: Value) -> Value {
    let parsed = validate::parse(spec.to_string().as_bytes());
    let mut spec = parsed.map_or(spec, |(spec, _)| json!(spec.with_defaults()));
    for (object, key) in [
        ("/Labels", HOME),
        ("/Labels", "com.docker.stack.image"),
        ("/TaskTemplate", "ForceUpdate"),
        ("/TaskTemplate/Placement", "Platforms"),
    ] {
        if let Some(fields) = spec.pointer_mut(object).and_then(Value::as_object_mut) {
            fields.remove(key);
        }
    }
    spec
}

fn compare(field: &str, old: &Value, new: &Value, found: &mut Vec<String>) {
    if old.is_object() || new.is_object() {
        let keys = [old, new]
            .into_iter()
            .filter_map(Value::as_object)
            .flat_map(|it| it.keys());
        for key in keys.collect::<BTreeSet<_>>() {
            // Clients show these fields without their parents.
            let inner = match field {
                "" | "TaskTemplate" | "ContainerSpec" | "Mode" | "Replicated" => key.clone(),
                _ => format!("{field}.{key}"),
            };
            compare(&inner, &old[key], &new[key], found);
        }
    } else if old == new || is_reordered(field, old, new) {
    } else if SHOWN.contains(&field) {
        let plain = |value: &Value| value.to_string().replace('"', "");
        found.push(format!(
            "{field} would return from {} to {}",
            plain(new),
            plain(old)
        ));
    } else {
        found.push(format!("{field} would get its former value"));
    }
}

/// Clients sort most lists.
fn is_reordered(field: &str, old: &Value, new: &Value) -> bool {
    let set = |list: &Value| {
        items(list)
            .iter()
            .map(Value::to_string)
            .collect::<BTreeSet<_>>()
    };
    let has_order = matches!(field, "Command" | "Args" | "Healthcheck.Test");
    !has_order && old.is_array() && new.is_array() && set(old) == set(new)
}
