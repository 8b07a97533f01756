//! Derives Swarm's events from the changes of the cluster's objects, and keeps the latest ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::json;
use tokio::time::{Instant, sleep};
use weft_model::{Id, Labels, Revision};
use weft_tasks::summary::update_state;

use crate::shared::{Shared, now_ms};

/// Events that a manager keeps for `since` and for slow readers. Docker keeps 256.
const KEPT: usize = 1024;
/// Ratio of the pause after a comparison to its duration, which limits the cost in a large cluster.
const REST: u32 = 20;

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
    let (mut changed, mut known) = (shared.changed.subscribe(), objects(&shared));
    while changed.changed().await.is_ok() {
        let started = Instant::now();
        let now = objects(&shared);
        if let (Some(old), Some(new)) = (&known, &now) {
            shared.events.send_if_modified(|kept| {
                let next = kept.back().map_or(0, |(number, _)| number + 1);
                let before = kept.len();
                kept.extend((next..).zip(differences(old, new)));
                let is_longer = kept.len() > before;
                kept.drain(..kept.len().saturating_sub(KEPT));
                is_longer
            });
        }
        known = now;
        sleep(started.elapsed() * REST).await;
    }
}

fn objects(shared: &Shared) -> Option<Objects> {
    // A manager that is still loading would report every object as new.
    if !shared.backend.has_state() {
        return None;
    }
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
