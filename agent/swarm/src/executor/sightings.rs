//! Keeps examining the volumes and paths that the cluster asks about, and Docker's disk.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use weft_model::Revision;
use weft_model::cause::{Advice, Cause};
use weft_model::workload::{Found, Sighting, Task};
use weft_tasks::volumes::describe;

use super::Executor;
use super::runner::{Step, transient};
use crate::feed::Assignment;
use crate::shared::Shared;
use crate::storage::{AT_ONCE, Location, Usage};

/// Nothing announces that a directory was deleted or a disk mounted.
const INTERVAL: Duration = Duration::from_secs(10);
/// Used share of Docker's disk from which it counts as almost full.
const FULL_PERCENT: u64 = 90;

/// A volume or a path that the cluster asks about.
struct Subject {
    name: String,
    asked: Revision,
    /// Valid until Docker's next event about a volume.
    location: Option<Location>,
}

impl Executor {
    /// Runs while Docker does.
    pub(super) async fn follow_storage(&self) -> Infallible {
        let root = loop {
            match self.shared.storage.root().await {
                Ok(root) => break root,
                Err(_) => tokio::time::sleep(super::engine::RETRY).await,
            }
        };
        tokio::select! {
            never = self.follow_subjects(&root) => never,
            never = self.follow_disk(&root) => never,
        }
    }

    /// `root` is Docker's data directory.
    async fn follow_subjects(&self, root: &Path) -> Infallible {
        let mut assignments = self.assignment.subscribe();
        loop {
            let watched = self
                .assignment()
                .map(|it| it.watched.clone())
                .unwrap_or_default();
            self.sightings
                .send_modify(|all| all.retain(|name, _| watched.contains_key(name)));
            let mut subjects = Vec::from_iter(watched.iter().map(|(name, asked)| Subject {
                name: name.clone(),
                asked: *asked,
                location: None,
            }));
            // New questions go first, so that no dead mount delays them.
            subjects.sort_by_key(|it| std::cmp::Reverse(it.asked));
            let repeat = async {
                loop {
                    let all = stream::iter(&mut subjects);
                    all.for_each_concurrent(AT_ONCE, |it| self.look_at(it, root))
                        .await;
                    weft_base::tick::sleep(INTERVAL).await;
                }
            };
            tokio::select! {
                never = repeat => return never,
                () = self.shared.storage_changed.notified() => {}
                _ = assignments.wait_for(|now| now.as_ref().is_some_and(|it| it.watched != watched)) => {}
            }
        }
    }

    async fn look_at(&self, subject: &mut Subject, root: &Path) {
        let storage = &self.shared.storage;
        // A driver's volume appears without an event if another host creates it.
        if matches!(
            subject.location,
            None | Some(Location::Known(Found::Missing))
        ) {
            subject.location = storage.locate(&subject.name).await.ok();
        }
        let found = match &subject.location {
            Some(location) => storage.examine(location, root).await,
            None => Found::Unreadable,
        };
        let details = match (&subject.location, found) {
            (None, _) | (_, Found::Unreadable | Found::NoData) => None,
            (Some(location), _) => storage.details(location, root).await,
        };
        // Without them, a file would count as data, and a missing disk as deleted data.
        let is_bound = matches!(subject.location, Some(Location::Path(_)));
        let is_unknown = is_bound && details.is_none() && found != Found::NoData;
        let sighting = Sighting {
            asked: subject.asked,
            found: if is_unknown { Found::Unreadable } else { found },
            details,
        };
        self.sightings
            .send_if_modified(|all| all.insert(subject.name.clone(), sighting) != Some(sighting));
    }

    /// The last warning outlasts Docker, because a full disk may be why it has stopped.
    async fn follow_disk(&self, root: &Path) -> Infallible {
        loop {
            let mut warning = None;
            // The volumes may have a disk of their own.
            for directory in [root.to_owned(), root.join("volumes")] {
                let usage = self.shared.storage.usage(&directory).await;
                warning = warning.or(usage.and_then(|usage| full_disk(&directory, usage)));
            }
            self.shared
                .backend
                .docker_report()
                .send_if_modified(|report| {
                    std::mem::replace(&mut Arc::make_mut(report).disk, warning.clone()) != warning
                });
            weft_base::tick::sleep(INTERVAL).await;
        }
    }

    /// Returns the sightings to report. The cluster's remain until a restarted agent has its own, if Docker's ID is the same.
    pub(super) fn storage_report(
        &self,
        assignment: &Assignment,
        engine: &str,
    ) -> BTreeMap<String, Sighting> {
        let own = self.sightings.borrow();
        let known = assignment
            .engine
            .as_ref()
            .filter(|it| it.is_up && it.id == engine);
        let has_details = self.shared.reports_mounts();
        let answers = assignment.watched.iter().filter_map(|(name, asked)| {
            let known = known.and_then(|it| it.storage.get(name));
            let sighting = own.get(name).filter(|it| it.asked == *asked).or(known)?;
            let sighting = if has_details {
                *sighting
            } else {
                without_details(*sighting, known)
            };
            Some((name.clone(), sighting))
        });
        answers.collect()
    }
}

/// Returns a sighting that a cluster of protocol 14 can store. It would take any file with an identity for data.
fn without_details(mut sighting: Sighting, stored: Option<&Sighting>) -> Sighting {
    let was_data =
        stored.is_some_and(|stored| stored.found.is_local() || stored.found == Found::Shared);
    if sighting
        .details
        .take()
        .is_some_and(|details| details.is_file)
        && !was_data
    {
        sighting.found = Found::NoData;
    }
    sighting
}

/// Fails for now unless this host has the data on which a task must start. The planner's knowledge may be old.
pub(super) async fn verify(shared: &Shared, task: &Task) -> Step {
    let (storage, expected) = (&shared.storage, &task.plan.data.expected);
    if expected.is_empty() {
        return Ok(());
    }
    let root = storage.root().await.map_err(transient)?;
    for (name, identity) in expected {
        let location = storage.locate(name).await.map_err(transient)?;
        if !storage.examine(&location, &root).await.is(*identity) {
            return Err(transient(format!(
                "cannot find its data in {}; check its storage",
                describe(name)
            )));
        }
    }
    Ok(())
}

fn full_disk(directory: &Path, Usage { space, inodes }: Usage) -> Option<Advice> {
    let (percent, of) = if space >= inodes {
        (space, "space")
    } else {
        (inodes, "inodes")
    };
    (percent >= FULL_PERCENT).then(|| {
        Advice::new(
            Cause::EngineDiskFull,
            format!("Docker's disk at {} is almost full: {percent}% of its {of} in use", directory.display()),
            "see 'docker system df' and 'weft volume ls --size', then delete files or enlarge the disk",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_and_inodes_count() {
        let warning = |space, inodes| full_disk(Path::new("/docker"), Usage { space, inodes });
        assert_eq!(warning(89, 89), None);
        assert!(warning(90, 0).unwrap().reason.contains("90% of its space"));
        assert!(warning(5, 99).unwrap().reason.contains("99% of its inodes"));
    }
}
