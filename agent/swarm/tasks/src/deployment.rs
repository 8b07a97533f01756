//! Describes how a deployment has changed a workload. Values that may contain a password are left out.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::release::describe;
use crate::spec::Spec;
use crate::version::Version;

/// Stands for a value that is left out.
const HIDDEN: &str = "(hidden)";
const PIN: &str = "pinned image";
/// Fields of Swarm's spec whose values are shown, besides the fields with a short name.
const SHOWN: [&str; 5] = [
    "Placement",
    "Resources",
    "RestartPolicy",
    "RollbackConfig",
    "UpdateConfig",
];
/// Fields that have a short name or are the name of the service.
const NAMED: [&str; 9] = [
    "Configs",
    "ContainerSpec",
    "Env",
    "Image",
    "Mode",
    "Mounts",
    "Name",
    "Secrets",
    "TaskTemplate",
];

/// A field with its old and its new value.
pub type FieldChange = (String, Option<String>, Option<String>);

/// Compares two versions. Without an old one, it returns the image, the replicas and the pin.
pub fn changes(old: Option<&Version>, new: &Version) -> Vec<FieldChange> {
    let pin = |it: &Version| it.release.is_pinned().then(|| describe(&it.release));
    let Some(old) = old else {
        let main = shown(&new.spec).into_iter().take(2);
        return main
            .chain(pin(new).map(|pin| (PIN, pin)))
            .map(|(name, value)| (name.to_owned(), None, Some(value)))
            .collect();
    };
    let set = |value: String| Some(value).filter(|value| !value.is_empty());
    let pairs = shown(&old.spec).into_iter().zip(shown(&new.spec));
    let changed = pairs.filter(|(old, new)| old != new);
    let mut changes: Vec<_> = changed
        .map(|((name, old), (_, new))| (name.to_owned(), set(old), set(new)))
        .collect();
    let [before, now] = [old, new].map(|version| others(&version.spec));
    for name in BTreeSet::from_iter(before.keys().chain(now.keys())) {
        let values = [before.get(name), now.get(name)];
        if values[0] != values[1] {
            let text = |value: &Value| {
                if SHOWN.contains(&name.as_str()) {
                    value.to_string()
                } else {
                    HIDDEN.to_owned()
                }
            };
            changes.push((name.clone(), values[0].map(text), values[1].map(text)));
        }
    }
    if !old.release.has_content(&new.release) {
        changes.push((PIN.to_owned(), pin(old), pin(new)));
    }
    if changes.is_empty() && old.fingerprint != new.fingerprint {
        let hidden = Some(HIDDEN.to_owned());
        changes.push((
            "data of secrets or configs".to_owned(),
            hidden.clone(),
            hidden,
        ));
    }
    changes
}

fn shown(spec: &Spec) -> [(&'static str, String); 5] {
    let container = spec.container();
    // Clients reorder lists.
    let list = |items: &mut dyn Iterator<Item = String>| {
        Vec::from_iter(BTreeSet::from_iter(items)).join(" ")
    };
    let replicas = spec
        .mode
        .slots()
        .map_or_else(|| spec.mode.name().to_owned(), |slots| slots.to_string());
    let mut mounts = container
        .mounts
        .iter()
        .map(|it| format!("{}:{}", it.source, it.target));
    [
        ("image", container.image.clone()),
        ("replicas", replicas),
        ("mounts", list(&mut mounts)),
        (
            "secrets",
            list(&mut container.secrets.iter().map(|it| it.secret_name.clone())),
        ),
        (
            "configs",
            list(&mut container.configs.iter().map(|it| it.config_name.clone())),
        ),
    ]
}

/// Returns the remaining fields by Swarm's names, and each variable of the environment.
fn others(spec: &Spec) -> BTreeMap<String, Value> {
    let mut fields = BTreeMap::new();
    let objects = [
        ("", json!(spec)),
        ("", json!(spec.task_template)),
        ("Container", json!(spec.container())),
    ];
    for (prefix, object) in &objects {
        let all = object.as_object().into_iter().flatten();
        let rest = all.filter(|(name, _)| !NAMED.contains(&name.as_str()));
        fields.extend(rest.map(|(name, value)| (format!("{prefix}{name}"), value.clone())));
    }
    for variable in &spec.container().env {
        let (name, value) = variable.split_once('=').unwrap_or((variable, ""));
        fields.insert(format!("env {name}"), value.into());
    }
    fields
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(image: &str, password: &str, memory: u64) -> Version {
        let spec = json!({"Mode": {"Replicated": {"Replicas": 2}}, "TaskTemplate": {
            "ContainerSpec": {"Image": image, "Env": ["A=1", format!("KEY={password}")], "Args": [password]},
            "Resources": {"Limits": {"MemoryBytes": memory}},
        }});
        Version::new(serde_json::from_value(spec).unwrap()).unwrap()
    }

    #[test]
    fn changed_fields_are_named_without_passwords() {
        let old = version("shop:1", "hush1", 1);
        assert_eq!(changes(Some(&old), &old), []);
        assert_eq!(changes(None, &old).len(), 2);
        let found = changes(Some(&old), &version("shop:2", "hush2", 2));
        let names: Vec<_> = found.iter().map(|(name, ..)| name.as_str()).collect();
        assert_eq!(names, ["image", "ContainerArgs", "Resources", "env KEY"]);
        let text = format!("{found:?}");
        assert!(
            text.contains("shop:1") && text.contains("MemoryBytes") && !text.contains("hush"),
            "{text}"
        );
    }
}
