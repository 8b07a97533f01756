//! Finds the anonymous volumes and bound files that a container has changed. Only then do they hold its slot.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::sync::watch;
use weft_engine::EngineError;
use weft_engine::objects::{Container, MountPoint};
use weft_model::limits::TASK_MOUNTS_BYTES;
use weft_model::workload::{MountStatus, Sighting, Task};
use weft_tasks::container::inherit_volumes;
use weft_tasks::spec::ContainerSpec;
use weft_tasks::volumes::{is_anonymous, is_path};

use super::runner::{Step, transient};
use crate::feed::Assignment;
use crate::shared::Shared;
use crate::storage::Lifetime;

/// Label of a container: `true` for a job, whose anonymous volumes end with it.
pub(super) const IS_JOB: &str = "weft.job";
/// Interval of examinations that no notification has caused. It concerns writes through `mmap`, and very large volumes.
const INTERVAL: Duration = Duration::from_secs(60);

/// The mounts of a task's container. In each method, `known` are the mounts that the task has reported so far.
pub(super) struct TaskMounts<'a> {
    pub(super) shared: &'a Shared,
    pub(super) assignment: &'a watch::Receiver<Option<Arc<Assignment>>>,
    pub(super) container: &'a Container,
}

impl TaskMounts<'_> {
    /// Returns the mounts without reading any file.
    pub(super) fn list(&self, known: &[MountStatus]) -> Vec<MountStatus> {
        if !self.shared.reports_mounts() {
            return Vec::new();
        }
        list(self.container, self.assignment.borrow().as_deref(), known)
    }

    /// Returns the mounts with all changes so far.
    pub(super) async fn examine(&self, known: &[MountStatus]) -> Step<Vec<MountStatus>> {
        let mut all = self.list(known);
        examine(self.shared, self.container, &mut all)
            .await
            .map_err(transient)?;
        Ok(all)
    }

    /// Returns the mounts as soon as they differ from the known ones.
    pub(super) async fn changed(&self, known: &[MountStatus]) -> Step<Vec<MountStatus>> {
        if !self.container.mounts.iter().any(|mount| mount.is_writable) {
            return std::future::pending().await;
        }
        let mut assignment = self.assignment.clone();
        let mut written = self.shared.storage.written.subscribe();
        loop {
            let all = self.examine(known).await?;
            if all != known {
                return Ok(all);
            }
            // A sighting may show that a bound path is a file.
            let is_listed = async {
                while assignment.changed().await.is_ok() {
                    if self.list(known) != known {
                        return;
                    }
                }
                std::future::pending().await
            };
            tokio::select! {
                _ = written.changed() => {}
                () = is_listed => {}
                () = weft_base::tick::sleep(INTERVAL) => {}
            }
        }
    }
}

/// Adds the anonymous volumes that a task takes over to its spec.
pub(super) async fn inherit(
    shared: &Shared,
    spec: &mut ContainerSpec,
    task: &Task,
    image: &str,
) -> Step {
    let inherited = &task.plan.data.anonymous;
    if inherited.is_empty() {
        return Ok(());
    }
    let found = shared.engine.image(image).await.map_err(transient)?;
    // Without the image, the task could start on a new volume.
    let found = found.ok_or_else(|| transient(format!("image {image} was removed")))?;
    let declared: Vec<&str> = found.config.volumes.keys().map(String::as_str).collect();
    inherit_volumes(spec, inherited, &declared);
    Ok(())
}

/// Lists the mounts that hold data once they are changed, with the changes that are `known`.
fn list(
    container: &Container,
    assignment: Option<&Assignment>,
    known: &[MountStatus],
) -> Vec<MountStatus> {
    let engine = assignment.and_then(|assignment| assignment.engine.as_deref());
    let sightings = engine.map(|engine| &engine.storage);
    let writable = container.mounts.iter().filter(|mount| mount.is_writable);
    let statuses = writable.filter_map(|mount| {
        let mut status = status(container, mount, sightings)?;
        let is_same = |other: &&MountStatus| other.source == status.source;
        status.is_changed |= known.iter().filter(is_same).any(|other| other.is_changed);
        Some(status)
    });
    let mut all: Vec<_> = statuses.collect();
    // Docker's order changes. If they do not all fit, the changed ones matter.
    all.sort_by_key(|mount| (!mount.is_changed, mount.target.clone()));
    let mut bytes = 0;
    all.retain(|mount| {
        bytes += mount.bytes();
        bytes <= TASK_MOUNTS_BYTES
    });
    all
}

fn status(
    container: &Container,
    mount: &MountPoint,
    sightings: Option<&BTreeMap<String, Sighting>>,
) -> Option<MountStatus> {
    let source = if mount.name.is_empty() {
        let path = mount.source.to_str()?;
        // Reading the path here would let a dead mount delay the task.
        let details = sightings?.get(path)?.details?;
        details.is_file.then_some(path)?
    } else if is_anonymous(&mount.name) && !is_job(container) {
        &mount.name
    } else {
        return None;
    };
    Some(MountStatus {
        source: source.to_owned(),
        target: mount.destination.clone(),
        is_changed: !is_path(source) && is_inherited(container, source),
    })
}

fn is_job(container: &Container) -> bool {
    let label = container.config.labels.get(IS_JOB);
    label.is_some_and(|value| value == "true")
}

fn is_inherited(container: &Container, volume: &str) -> bool {
    let mut requested = container.host_config.mounts.iter();
    requested.any(|mount| mount.source == volume)
}

/// Marks the mounts that a container has changed, and watches the others.
async fn examine(
    shared: &Shared,
    container: &Container,
    mounts: &mut [MountStatus],
) -> Result<(), EngineError> {
    let Some(lifetime) = lifetime(container) else {
        return Ok(());
    };
    for mount in mounts.iter_mut().filter(|mount| !mount.is_changed) {
        mount.is_changed = if is_path(&mount.source) {
            let path = Path::new(&mount.source);
            shared.storage.is_file_changed(path, lifetime).await
        } else {
            let inner = mount_points(container, &mount.target);
            shared
                .storage
                .is_volume_changed(&mount.source, inner, lifetime)
                .await?
        };
    }
    Ok(())
}

/// Whether Docker would delete data together with a container's anonymous volumes.
pub(super) async fn has_data(
    shared: &Shared,
    container: &Container,
    assignment: &Assignment,
) -> Result<bool, EngineError> {
    let mut own = list(container, None, &[]);
    // Docker deletes only the volumes that it has created for this container.
    own.retain(|mount| !is_inherited(container, &mount.source));
    for mount in &mut own {
        mount.is_changed = assignment.watched.contains_key(&mount.source);
    }
    examine(shared, container, &mut own).await?;
    Ok(own.iter().any(|mount| mount.is_changed))
}

/// Returns `None` for a container that has never started.
fn lifetime(container: &Container) -> Option<Lifetime> {
    let time = |text: &str| SystemTime::try_from(text.parse::<jiff::Timestamp>().ok()?).ok();
    let created = time(&container.created)?;
    let started =
        time(&container.state.started_at).filter(|time| *time > SystemTime::UNIX_EPOCH)?;
    Some(Lifetime { created, started })
}

/// Returns the places of the other mounts inside the one at `target`.
fn mount_points(container: &Container, target: &str) -> Vec<PathBuf> {
    let requested = container
        .host_config
        .mounts
        .iter()
        .map(|mount| &mount.target);
    let all = container
        .mounts
        .iter()
        .map(|mount| &mount.destination)
        .chain(requested);
    let inner = all.filter_map(|path| Path::new(path).strip_prefix(target).ok());
    inner
        .filter(|path| !path.as_os_str().is_empty())
        .map(Path::to_owned)
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn container(labels: serde_json::Value) -> Container {
        let volume = |digit: &str, path, writable| json!({"Name": digit.repeat(64), "Destination": path, "RW": writable});
        let inspected = json!({
            "Config": {"Labels": labels},
            "HostConfig": {"Mounts": [{"Source": "b".repeat(64), "Target": "/db"}]},
            "Mounts": [
                volume("a", "/app", true),
                volume("b", "/db", true),
                volume("c", "/app/lib/static", false),
                {"Name": "uploads", "Destination": "/uploads", "RW": true},
                {"Source": "/srv/www", "Destination": "/www", "RW": true},
            ],
        });
        from_value(inspected).unwrap()
    }

    #[test]
    fn inherited_volume_counts_as_changed() {
        let all = list(&container(json!({})), None, &[]);
        let changes: Vec<_> = all
            .iter()
            .map(|mount| (&*mount.target, mount.is_changed))
            .collect();
        assert_eq!(changes, [("/db", true), ("/app", false)]);
        assert_eq!(
            mount_points(&container(json!({})), "/app"),
            [Path::new("lib/static")]
        );
    }

    #[test]
    fn jobs_keep_no_volume() {
        assert_eq!(list(&container(json!({IS_JOB: "true"})), None, &[]), []);
    }
}
