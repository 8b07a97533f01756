//! Derives Swarm's events from the changes of the cluster's objects, and keeps the latest ones.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep};
use weft_model::{Id, Labels, Revision};
use weft_tasks::summary::update_state;

use crate::shared::{ClusterEvents, Shared, now_ms};

/// Events that a manager keeps for `since` and for slow readers. Docker keeps 256.
const KEPT: usize = 1024;
/// Ratio of the pause after a comparison to its duration, which limits the cost in a large cluster.
const REST: u32 = 20;
/// The pause also follows a suspension of the process.
const LONGEST_REST: Duration = Duration::from_secs(1);
const LOADING_POLL: Duration = Duration::from_millis(200);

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

/// Never returns.
pub(crate) async fn record(shared: Arc<Shared>) {
    let (mut changed, mut known) = (shared.changed.subscribe(), None);
    loop {
        let started = Instant::now();
        // A manager that is still loading would report every object as new. No change announces the end of that.
        if !shared.backend.has_state() && shared.backend.workloads().is_some() {
            sleep(LOADING_POLL).await;
            continue;
        }
        let now = objects(&shared);
        if let (Some(old), Some(new)) = (&known, &now) {
            let lines = differences(old, new);
            if !lines.is_empty() {
                shared.events.send_modify(|kept| append(kept, lines));
            }
        }
        known = now;
        sleep(LONGEST_REST.min(started.elapsed() * REST)).await;
        // The sender lives as long as `shared`.
        let _ = changed.changed().await;
    }
}

fn append(kept: &mut ClusterEvents, lines: Vec<String>) {
    let next = kept.back().map_or(0, |(number, _)| number + 1);
    kept.extend((next..).zip(lines));
    kept.drain(..kept.len().saturating_sub(KEPT));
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
        for row in view.networks.values().filter(|row| !row.is_retired()) {
            all.insert(("network", row.id.0), named(&row.name, row.revision));
        }
    });
    Some(all)
}

/// Returns a line for each event.
fn differences(old: &Objects, new: &Objects) -> Vec<String> {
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
        .map(|(action, key @ (kind, id), facts)| {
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
            let event = json!({
                "Type": kind,
                "Action": action,
                "Actor": {"ID": id, "Attributes": attributes},
                "scope": "swarm",
                "time": now / 1000,
                "timeNano": now * 1_000_000,
            });
            format!("{event}\n")
        });
    lines.collect()
}
