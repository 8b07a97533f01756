//! Checks that the previous release's commands, settings, metrics and API still work.

use std::collections::BTreeSet;

use clap::CommandFactory;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use weft_api::server::document;
use weft_api::types::{Endpoint, Network, Node, Service, Status};
use weft_cli::args::Cli;
use weft_host::config::{Config, Overrides};

use crate::manual::documented_metrics;

/// Includes a file of that release.
macro_rules! sample {
    ($name:literal) => {
        include_str!(concat!("../testdata/0.5.0/", $name))
    };
}

#[test]
fn commands_and_options_exist() {
    let mut root = Cli::command();
    root.build();
    let mut command = &root;
    for line in sample!("commands.txt").lines() {
        let Some(detail) = line.strip_prefix("    ") else {
            let verbs = line.split(' ').skip(1);
            command = verbs.fold(&root, |command, verb| {
                let found = command.find_subcommand(verb);
                found.unwrap_or_else(|| panic!("`{line}` is missing"))
            });
            continue;
        };
        let arguments = || command.get_arguments();
        if detail.starts_with("weft ") {
            // The usage, with all required arguments.
            for argument in arguments().filter(|argument| argument.is_required_set()) {
                let name = argument.get_value_names().unwrap_or_default().first();
                let name = name.map(ToString::to_string).unwrap_or_default();
                assert!(detail.contains(&name), "`{detail}` needs {name}");
            }
        }
        for flag in detail.split(", ").filter(|flag| flag.starts_with('-')) {
            let mut known = arguments().flat_map(|argument| {
                let aliases = argument.get_all_aliases().unwrap_or_default();
                let long = argument.get_long().into_iter().chain(aliases);
                let short = argument.get_short_and_visible_aliases().unwrap_or_default();
                let long = long.map(|name| format!("--{name}"));
                let short = short.into_iter().map(|name| format!("-{name}"));
                long.chain(short).collect::<Vec<_>>()
            });
            assert!(
                known.any(|name| name == flag),
                "{}: {flag}",
                command.get_name()
            );
        }
    }
}

/// `tests/cluster/scripts/monitoring` finds them on the pages of real agents.
#[test]
fn metrics_stay_documented() {
    let names = sample!("metrics.txt")
        .lines()
        .filter_map(|line| line.split(' ').nth(2));
    let names: BTreeSet<String> = names.map(str::to_owned).collect();
    assert_eq!(
        names.difference(&documented_metrics()).collect::<Vec<_>>(),
        [""; 0]
    );
}

#[test]
fn configuration_is_accepted() {
    // Keys without a default are comments.
    let lines = sample!("weft.toml").lines().map(|line| {
        let setting = line.strip_prefix("# ").filter(|text| {
            let key = text.split(" = ").next().unwrap_or_default();
            key != *text && !key.contains(' ')
        });
        format!("{}\n", setting.unwrap_or(line))
    });
    // Every host has this group. The manual sets the protocol to the release's own, not to the example.
    let text = lines
        .collect::<String>()
        .replace("group = \"weft\"", "group = \"root\"")
        .replace("protocol = 8", "protocol = 14");
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("weft.toml");
    std::fs::write(&file, text).unwrap();
    let config = Config::load(Overrides {
        file: Some(file),
        ..Overrides::default()
    });
    let config = config.unwrap();
    assert_eq!(config.protocol, Some(14));
    assert_eq!(config.node_name.as_deref(), Some("web1"));
}

#[test]
fn answers_are_understood() {
    understood::<Vec<Endpoint>>(sample!("answers/endpoint-ls.json"));
    understood::<Endpoint>(sample!("answers/endpoint-inspect-b1.json"));
    understood::<Vec<Network>>(sample!("answers/network-ls.json"));
    understood::<Vec<Node>>(sample!("answers/node-ls.json"));
    understood::<Vec<Service>>(sample!("answers/service-ls.json"));
    understood::<Status>(sample!("answers/status.json"));
}

/// Checks that the type reads an answer, as during an upgrade, and writes all its fields.
fn understood<T: DeserializeOwned + Serialize>(answer: &str) {
    let before: Value = serde_json::from_str(answer).unwrap();
    let read: T = serde_json::from_str(answer).unwrap();
    contains(&serde_json::to_value(read).unwrap(), &before, "");
}

fn contains(now: &Value, before: &Value, place: &str) {
    match (now, before) {
        (Value::Object(now), Value::Object(before)) => {
            for (name, value) in before {
                let place = format!("{place}.{name}");
                let now = now.get(name);
                contains(now.unwrap_or_else(|| panic!("no {place}")), value, &place);
            }
        }
        (Value::Array(now), Value::Array(before)) => {
            assert_eq!(now.len(), before.len(), "{place}");
            for (now, before) in now.iter().zip(before) {
                contains(now, before, place);
            }
        }
        _ => assert_eq!(now, before, "{place}"),
    }
}

#[test]
fn api_operations_and_fields_exist() {
    let before = Interface::of(&serde_json::from_str(sample!("openapi.json")).unwrap());
    let now = Interface::of(&serde_json::to_value(document()).unwrap());
    assert!(before.offered.len() > 500, "{}", before.offered.len());
    let lost: Vec<&String> = before.offered.difference(&now.offered).collect();
    assert!(lost.is_empty(), "missing: {lost:#?}");
    let needed = now.required.difference(&before.required);
    // New operations, objects and alternatives may require anything.
    let known = |line: &&String| {
        let parent = line.rsplit_once('.').map_or("", |(parent, _)| parent);
        before.offered.contains(&format!("{parent}: object"))
    };
    let needed: Vec<&String> = needed.filter(known).collect();
    assert!(needed.is_empty(), "newly required: {needed:#?}");
}

/// An OpenAPI document as lines: `POST /v1/networks request.subnets[]: string`.
#[derive(Default)]
struct Interface {
    offered: BTreeSet<String>,
    /// Required fields of requests.
    required: BTreeSet<String>,
}

impl Interface {
    fn of(document: &Value) -> Self {
        let mut found = Self::default();
        for (path, methods) in document["paths"].as_object().unwrap() {
            for (method, operation) in methods.as_object().unwrap() {
                let name = format!("{} {path} ", method.to_uppercase());
                for parameter in operation["parameters"].as_array().into_iter().flatten() {
                    let parameter = parameter["name"].as_str().unwrap();
                    found.offered.insert(format!("{name}parameter {parameter}"));
                }
                let request = (format!("{name}request"), &operation["requestBody"]);
                let responses = operation["responses"].as_object().into_iter().flatten();
                let responses =
                    responses.map(|(status, response)| (format!("{name}{status}"), response));
                for (place, body) in std::iter::once(request).chain(responses) {
                    for content in body["content"]
                        .as_object()
                        .into_iter()
                        .flat_map(Map::values)
                    {
                        found.add(document, &content["schema"], &place, &mut Vec::new());
                    }
                }
            }
        }
        found
    }

    /// Adds the fields of a schema. `inside` lists the references that lead to it.
    fn add<'a>(
        &mut self,
        document: &'a Value,
        schema: &'a Value,
        place: &str,
        inside: &mut Vec<&'a str>,
    ) {
        if let Some(reference) = schema["$ref"].as_str() {
            if !inside.contains(&reference) {
                inside.push(reference);
                let target = document.pointer(reference.trim_start_matches('#')).unwrap();
                self.add(document, target, place, inside);
                inside.pop();
            }
            return;
        }
        let one = schema["type"].as_str();
        let several = schema["type"].as_array().into_iter().flatten();
        for kind in one.into_iter().chain(several.filter_map(Value::as_str)) {
            self.offered.insert(format!("{place}: {kind}"));
        }
        for value in schema["enum"].as_array().into_iter().flatten() {
            self.offered.insert(format!("{place} = {value}"));
        }
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            self.add(document, field, &format!("{place}.{name}"), inside);
        }
        if place.contains(" request") {
            let required = schema["required"].as_array().into_iter().flatten();
            let required = required.filter_map(Value::as_str);
            self.required
                .extend(required.map(|name| format!("{place}.{name}")));
        }
        for (key, suffix) in [("items", "[]"), ("additionalProperties", "{}")] {
            if schema[key].is_object() {
                self.add(document, &schema[key], &format!("{place}{suffix}"), inside);
            }
        }
        for part in schema["allOf"].as_array().into_iter().flatten() {
            self.add(document, part, place, inside);
        }
        for key in ["anyOf", "oneOf"] {
            let parts = schema[key].as_array().into_iter().flatten();
            self.add_alternatives(document, parts, place, inside);
        }
    }

    /// Adds alternative schemas of a value. It requires a field if all of them do.
    fn add_alternatives<'a>(
        &mut self,
        document: &'a Value,
        parts: impl Iterator<Item = &'a Value>,
        place: &str,
        inside: &mut Vec<&'a str>,
    ) {
        let mut alternatives = Vec::new();
        for part in parts {
            let others = std::mem::take(&mut self.required);
            self.add(document, part, place, inside);
            alternatives.push(std::mem::replace(&mut self.required, others));
        }
        // `null`, for example, requires nothing.
        alternatives.retain(|required| !required.is_empty());
        let own = |line: &str| line.rsplit_once('.').is_some_and(|(of, _)| of == place);
        for line in alternatives.iter().flatten() {
            if !own(line) || alternatives.iter().all(|required| required.contains(line)) {
                self.required.insert(line.clone());
            }
        }
    }
}
