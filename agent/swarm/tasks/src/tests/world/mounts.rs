//! The anonymous volumes and bound files of the fake executors. An image whose name ends with `v` has a `VOLUME` at
//! [`VOLUME`], and a bound path with a dot is a file.

use weft_model::workload::{Details, Disk, Found, MountStatus, Task, TaskStatus, WorkloadCommand};

use super::World;
use crate::container::inherit_volumes;
use crate::spec::MountKind;
use crate::volumes::{self, is_path};

pub(in crate::tests) const VOLUME: &str = "/var/db";

fn is_file(name: &str) -> bool {
    is_path(name) && name.contains('.')
}

impl World {
    /// Returns what the container of a task reports.
    pub(super) fn mounts(&self, task: &Task) -> Vec<MountStatus> {
        let spec = &self.versions.of_task(task).unwrap().spec;
        let mut container = spec.container().clone();
        let has_volume = container.image.ends_with('v');
        let declared = if has_volume { &[VOLUME][..] } else { &[] };
        inherit_volumes(&mut container, &task.plan.data.anonymous, declared);
        let mut all = Vec::new();
        let mut add = |source: String, target: &str, is_inherited: bool| {
            let is_changed = is_inherited || self.writers.contains(&task.id);
            let target = target.to_owned();
            all.push(MountStatus {
                source,
                target,
                is_changed,
            });
        };
        let own = |target: &str| {
            let id: String = task
                .id
                .bytes()
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect();
            format!("{id:0>62}{:02x}", target.len())
        };
        for mount in container.mounts.iter().filter(|mount| !mount.read_only) {
            if volumes::is_unnamed(mount) {
                add(own(&mount.target), &mount.target, false);
            } else if is_file(&mount.source) || volumes::is_anonymous(&mount.source) {
                add(
                    mount.source.clone(),
                    &mount.target,
                    mount.kind == Some(MountKind::Volume),
                );
            }
        }
        if has_volume && container.mounts.iter().all(|mount| mount.target != VOLUME) {
            add(own(VOLUME), VOLUME, false);
        }
        all
    }

    pub(super) fn create_anonymous(&mut self, task: &Task, node: u8) {
        for mount in self.mounts(task) {
            if volumes::is_anonymous(&mount.source) {
                let found = Found::Local(Some(self.all().revision));
                let known = self.found.entry((node, mount.source)).or_insert(found);
                if *known == Found::Missing {
                    *known = found;
                }
            }
        }
    }

    pub(super) fn details(&self, node: u8, name: &str, found: Found) -> Option<Details> {
        let usual = Details {
            disk: Disk { id: 1, boot: None },
            is_file: is_file(name),
            is_empty: found == Found::Missing,
        };
        let details = self.details.get(&(node, name.to_owned()));
        (found != Found::NoData).then(|| *details.unwrap_or(&usual))
    }

    /// Replaces a directory of a node, on the disk with this number.
    pub(in crate::tests) fn replace(&mut self, node: u8, name: &str, disk: Disk, is_empty: bool) {
        let details = Details {
            disk,
            is_file: false,
            is_empty,
        };
        self.details.insert((node, name.to_owned()), details);
        self.put(node, name, Found::Local(Some(self.all().revision)));
    }

    /// Lets a running task change all its anonymous volumes and bound files.
    pub(in crate::tests) fn write(&mut self, task: &Task) {
        self.writers.insert(task.id);
        let status = TaskStatus {
            mounts: self.mounts(task),
            ..task.status.clone()
        };
        let report = WorkloadCommand::Report(task.plan.node.unwrap(), vec![(task.id, status)]);
        self.submit(report).unwrap();
    }

    pub(in crate::tests) fn write_all(&mut self) {
        for task in self.tasks(Task::is_serving) {
            self.write(&task);
        }
        self.settle();
    }

    /// Returns the names of the anonymous volumes of the serving tasks.
    pub(in crate::tests) fn anonymous(&self) -> Vec<String> {
        let tasks = self.tasks(Task::is_serving);
        let mounts = tasks.iter().flat_map(|task| &task.status.mounts);
        mounts
            .map(|mount| mount.source.clone())
            .filter(|name| !is_path(name))
            .collect()
    }
}
