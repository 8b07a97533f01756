//! Keeps a task from starting while a predecessor on this host can write to its data.

use std::sync::Arc;

use tokio::sync::watch;
use weft_engine::TIMEOUT;
use weft_engine::labels::{SERVICE_NAME, TASK_ID, is_task};
use weft_engine::objects::{Container, Listed, MountPoint};
use weft_model::SwarmService;
use weft_tasks::beside::reporters;
use weft_tasks::writers::{Origin, Storage, contested};

use super::runner::{Step, transient};
use crate::feed::{Assigned, Assignment};
use crate::shared::Shared;

/// Fails for now if the task must wait for another container.
pub(super) async fn await_others(
    shared: &Shared,
    assignment: &watch::Receiver<Option<Arc<Assignment>>>,
    assigned: &Assigned,
    container: &Container,
) -> Step {
    if container.mounts.is_empty() {
        return Ok(());
    }
    let listed = shared.engine.containers("label", TASK_ID, TIMEOUT).await;
    // Read last, so that it has the task of every new container.
    let (listed, assignment) = (listed.map_err(transient)?, assignment.borrow().clone());
    let assignment = assignment.unwrap_or_default();
    let own = storage(&container.mounts, &assignment);
    for other in listed.iter().filter(|other| other.id != container.id) {
        let Some(origin) = origin(shared, &assignment, container, other) else {
            continue;
        };
        if let Some(found) = contested(
            &assigned.task,
            &own,
            origin,
            &storage(&other.mounts, &assignment),
        ) {
            return Err(transient(reason(found, origin, other)));
        }
    }
    Ok(())
}

fn storage(mounts: &[MountPoint], assignment: &Assignment) -> Vec<Storage> {
    let engine = assignment.engine.as_ref();
    let all = mounts.iter().map(|mount| Storage {
        volume: Some(mount.name.clone()).filter(|name| !name.is_empty()),
        path: mount.source.clone(),
        is_writable: mount.is_writable,
        is_remote: engine.is_some_and(|engine| engine.remote_volumes.contains(&mount.name)),
    });
    all.collect()
}

/// Returns `None` unless `other` is the container of a task that runs, or may be starting.
fn origin<'a>(
    shared: &Shared,
    assignment: &'a Assignment,
    container: &Container,
    other: &Listed,
) -> Option<Origin<'a>> {
    if let Some(id) = shared.task_of(other.name(), &other.labels) {
        let row = assignment.tasks.get(&id).map(|it| &*it.task);
        let may_start =
            other.state == "created" && row.is_none_or(|row| !row.status.state.has_ended());
        return (other.is_started() || may_start)
            .then(|| row.map_or(Origin::Forgotten, Origin::Known));
    }
    if !other.is_started() || !is_task(other.name(), &other.labels) {
        return None;
    }
    let service = other.labels.get(SERVICE_NAME)?;
    let own = container.config.labels.get(SERVICE_NAME);
    // Swarm has removed or parked the service. Without a report from one of its managers, that is unknown.
    let is_ending = shared.plugin().with_view(|view| {
        let mut reports = reporters(&view.nodes).peekable();
        reports.peek().is_some()
            && reports.all(|node| {
                !matches!(
                    node.swarm.service(service),
                    Some(SwarmService::Active | SwarmService::Idle)
                )
            })
    });
    Some(Origin::Swarm {
        is_predecessor: is_ending || own.is_some_and(|own| own.eq_ignore_ascii_case(service)),
    })
}

fn reason(storage: &Storage, origin: Origin<'_>, other: &Listed) -> String {
    let place = match &storage.volume {
        Some(name) => format!("volume {name}"),
        None => storage.path.display().to_string(),
    };
    let name = other.name();
    match origin {
        Origin::Known(_) => format!("waits for the former task {name}, which still uses {place}"),
        Origin::Forgotten => format!(
            "waits for the former task {name}, which still uses {place}; stop it if it continues"
        ),
        Origin::Swarm { .. } => format!(
            "waits for Swarm's task {name}, which uses {place}; move that service with 'weft migrate', or remove it from Swarm"
        ),
    }
}
