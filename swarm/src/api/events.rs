//! `/events`: the engine's, and on managers the cluster's from the time of the request.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::response::IntoResponse;
use serde_json::{Value, json};
use weft_base::http::Lines;
use weft_engine::EngineError;
use weft_model::{Id, Labels, Revision};
use weft_tasks::filter::Filters;
use weft_tasks::summary::update_state;

use super::call::{Answer, Call, Chunks, streamed};
use super::networks::is_listed;
use crate::shared::{Shared, now_ms};

const LONGEST_EVENT: usize = 1 << 20;

/// An object's attributes in events.
#[derive(Default, PartialEq)]
struct Facts {
    name: String,
    version: Revision,
    labels: Labels,
    /// Shown with their old and new values.
    values: Vec<(&'static str, String)>,
}

/// By type and ID.
type Objects = BTreeMap<(&'static str, Id), Facts>;

pub(super) async fn stream(call: &Call) -> Answer {
    let (shared, filters) = (
        call.shared.clone(),
        Filters::parse(call.parameter("filters"))?,
    );
    let (mut changed, mut known) = (shared.changed.subscribe(), objects(&shared));
    let path = call
        .head
        .uri
        .path_and_query()
        .map_or("/events", |path| path.as_str());
    let engine = match shared.unless_hung(shared.engine.stream(path)).await {
        Err(EngineError::Refused { message }) => return Err(message.into()),
        Err(_) if known.is_none() => {
            return super::proxy::pass(call, axum::body::Body::empty()).await;
        }
        opened => opened.ok().map(|body| Lines::new(body, LONGEST_EVENT)),
    };
    let until = call
        .parameter("until")
        .parse()
        .ok()
        .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    let body = streamed(&call.shared.readers, |chunks| async move {
        let of_cluster = async {
            while changed.changed().await.is_ok() {
                let now = objects(&shared);
                let events = known
                    .as_ref()
                    .zip(now.as_ref())
                    .map(|(old, new)| differences(old, new, &filters));
                let _ = chunks.send(events.unwrap_or_default().into_bytes()).await;
                known = now;
            }
        };
        tokio::select! {
            () = of_engine(engine, until, &chunks) => {}
            () = of_cluster => {}
        }
    })?;
    Ok(([("content-type", "application/json")], body).into_response())
}

/// Returns when the stream must end.
async fn of_engine(engine: Option<Lines>, until: Option<Duration>, chunks: &Chunks) {
    let Some(mut lines) = engine else {
        return tokio::time::sleep(
            until
                .unwrap_or(Duration::MAX)
                .saturating_sub(Duration::from_millis(now_ms())),
        )
        .await;
    };
    while let Some(Ok(line)) = lines.next().await {
        // Those of a real Swarm on this host name objects that this socket does not have.
        if serde_json::from_slice::<Value>(&line).unwrap_or_default()["scope"] != "swarm" {
            let _ = chunks.send(line).await;
        }
    }
}

fn objects(shared: &Shared) -> Option<Objects> {
    let workloads = shared.backend.workloads()?;
    let (versions, mut all) = (shared.versions(&workloads), Objects::new());
    let named = |name: &str, version| Facts {
        name: name.to_owned(),
        version,
        ..Facts::default()
    };
    for (row, version) in workloads
        .services
        .values()
        .filter_map(|row| Some((row, versions.current(row)?)))
    {
        let spec = &version.spec;
        let values = vec![
            ("image", spec.container().image.clone()),
            (
                "replicas",
                spec.mode.slots().unwrap_or_default().to_string(),
            ),
            (
                "updatestate",
                row.update.as_ref().map_or("", update_state).to_owned(),
            ),
        ];
        all.insert(
            ("service", row.id.0),
            Facts {
                values,
                ..named(&spec.name, row.stamp.version)
            },
        );
    }
    for file in workloads.files.values() {
        let kind = if file.spec.kind == weft_model::workload::FileKind::Secret {
            "secret"
        } else {
            "config"
        };
        all.insert(
            (kind, file.id.0),
            named(&file.spec.name, file.stamp.version),
        );
    }
    shared.plugin().with_view(|view| {
        for node in view.nodes.values() {
            let values = vec![
                ("availability", node.availability.to_string()),
                ("role", node.role.to_string()),
                ("state", node.status.to_string()),
            ];
            all.insert(
                ("node", node.id.0),
                Facts {
                    values,
                    labels: node.labels.clone(),
                    ..named(&node.name, 0)
                },
            );
        }
        for row in view.networks.values().filter(|row| is_listed(row)) {
            all.insert(("network", row.id.0), named(&row.name, row.revision));
        }
    });
    Some(all)
}

/// Returns a line for each event.
fn differences(old: &Objects, new: &Objects, filters: &Filters) -> String {
    let removed = old
        .iter()
        .filter(|(key, _)| !new.contains_key(key))
        .map(|(key, facts)| ("remove", key, facts));
    let changed = new
        .iter()
        .filter(|(key, facts)| old.get(key) != Some(facts));
    let changed = changed.map(|(key, facts)| {
        (
            if old.contains_key(key) {
                "update"
            } else {
                "create"
            },
            key,
            facts,
        )
    });
    let lines = removed
        .chain(changed)
        .filter_map(|(action, key @ (kind, id), facts)| {
            let mut attributes = Labels::from([("name".to_owned(), facts.name.clone())]);
            let pairs = old
                .get(key)
                .into_iter()
                .flat_map(|old| &old.values)
                .zip(&facts.values);
            for ((name, before), (_, after)) in pairs.filter(|(before, after)| before != after) {
                attributes.extend([
                    (format!("{name}.old"), before.clone()),
                    (format!("{name}.new"), after.clone()),
                ]);
            }
            attributes.retain(|_, value| !value.is_empty());
            let (id, now) = (id.to_string(), now_ms());
            let passes = filters.0.keys().all(|key| match key.as_str() {
                "type" => filters.exact(key, kind),
                "event" => filters.exact(key, action),
                "scope" => filters.exact(key, "swarm"),
                "label" => filters.labels(key, &attributes),
                _ => key == kind && (filters.prefix(key, &id) || filters.prefix(key, &facts.name)),
            });
            let event = json!({
                "Type": kind,
                "Action": action,
                "Actor": {"ID": id, "Attributes": attributes},
                "scope": "swarm",
                "time": now / 1000,
                "timeNano": now * 1_000_000,
            });
            passes.then(|| format!("{event}\n"))
        });
    lines.collect()
}
