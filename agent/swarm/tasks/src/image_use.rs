//! Decides which nodes need, may get and may have an image.
//!
//! Images are named by their [tag](crate::image::ImageKey::tag).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weft_model::workload::{ImagePin, Release, Task, TaskState, Workloads};
use weft_model::{NodeId, Role, View};

use crate::image::ImageKey;
use crate::version::{Version, Versions};

/// Nodes that one attempt asks for an image.
const SOURCES: usize = 16;
/// Time for which the last copy of a removed service's image waits for a new deployment.
const GRACE_MS: u64 = 24 * 3_600_000;

/// The state that these decisions read.
#[derive(Clone, Copy)]
pub struct ImageUse<'a> {
    /// For the roles of nodes.
    pub view: &'a View,
    /// Services and tasks.
    pub workloads: &'a Workloads,
    /// Their definitions.
    pub versions: &'a Versions,
}

/// A pinned image that managers keep, so that it outlasts the node that has built it.
#[derive(Clone, Debug)]
pub struct Kept {
    /// Its name.
    pub key: ImageKey,
    /// Whether a service runs it. Otherwise only a rollback or an unfinished update needs it.
    pub is_current: bool,
    /// Whether tasks are waiting for it.
    pub is_awaited: bool,
}

impl<'a> ImageUse<'a> {
    /// Returns the images that managers keep.
    pub fn kept(self) -> BTreeMap<Arc<ImagePin>, Kept> {
        let waiting = self.workloads.tasks.values().filter(|task| {
            task.is_wanted() && task.plan.node.is_some() && task.status.state < TaskState::Ready
        });
        let awaited = tags(waiting.filter_map(|task| self.versions.of_task(task)));
        let services = self.workloads.services.values();
        let current = tags(services.filter_map(|row| self.versions.current(row)));
        let mut all = BTreeMap::new();
        for version in self.in_use() {
            for (pin, key) in version.release.images().zip(&version.images) {
                let kept = all.entry(pin.clone()).or_insert_with(|| Kept {
                    key: key.clone(),
                    is_current: false,
                    is_awaited: false,
                });
                kept.is_current |= current.contains(&key.tag());
                kept.is_awaited |= awaited.contains(&key.tag());
            }
        }
        all
    }

    /// Returns the releases that the next deployment or `--image` of a service can take, whether or not they run.
    pub fn deployable(self) -> impl Iterator<Item = &'a Arc<Release>> {
        let records = self.workloads.services.values().filter_map(move |row| {
            let name = &self.versions.current(row)?.release.name;
            self.workloads.image_names.get(name)
        });
        records.map(|record| &record.latest)
    }

    /// Returns the releases of recently removed services that a manager must be able to supply: those from itself, and
    /// those whose host is no longer a manager that is up.
    pub fn lingering(self, manager: NodeId, now_ms: u64) -> Vec<Arc<Release>> {
        let is_other_source = |host: &str| {
            let mut named = self.view.nodes.values().filter(|node| node.name == host);
            named.any(|it| it.id != manager && self.is_manager(it.id) && !self.view.is_down(it.id))
        };
        let names = self.workloads.image_names.values();
        let recent = names.filter(|it| now_ms.saturating_sub(it.removed_ms) < GRACE_MS);
        let releases = recent.map(|record| record.latest.clone());
        releases.filter(|it| !is_other_source(&it.host)).collect()
    }

    /// Returns the images that a node must not remove. The containers of its former tasks still refer to theirs.
    pub fn needed(self, node: NodeId) -> BTreeSet<String> {
        let own = self.workloads.tasks.values();
        let own = own.filter(|task| task.plan.node == Some(node));
        tags(
            self.in_use()
                .chain(own.filter_map(|task| self.versions.of_task(task))),
        )
    }

    /// Whether a node may get an image. A worker gets only those of its own tasks, and of those that move to it.
    pub fn may_receive(self, node: NodeId, tag: &str) -> bool {
        if self.is_manager(node) {
            return tags(self.in_use()).contains(tag);
        }
        let arriving = self
            .workloads
            .transfers
            .values()
            .filter(|it| it.moves_to(node))
            .flat_map(|it| it.services());
        let arriving =
            arriving.filter_map(|id| self.versions.current(self.workloads.services.get(&id)?));
        tags(arriving).contains(tag)
            || self
                .tasks_with(tag)
                .any(|task| task.plan.node == Some(node) && task.is_wanted())
    }

    /// Returns the nodes that `caller` should ask for an image, in order: the managers, the nodes that have prepared a task
    /// with it, and then the remaining nodes.
    pub fn sources(self, caller: NodeId, tag: &str, seed: u64) -> Vec<NodeId> {
        let prepared = self.tasks_with(tag);
        let prepared = prepared.filter(|task| !task.status.container.is_empty());
        let prepared: BTreeSet<_> = prepared.filter_map(|task| task.plan.node).collect();
        let may_have =
            |node: &NodeId| self.is_manager(*node) || self.workloads.engines.contains_key(node);
        let nodes = self.view.nodes.keys().copied().filter(may_have);
        let mut nodes: Vec<_> = nodes.filter(|node| *node != caller).collect();
        fastrand::Rng::with_seed(seed).shuffle(&mut nodes);
        nodes.sort_by_key(|node| (!self.is_manager(*node), !prepared.contains(node)));
        nodes.truncate(SOURCES);
        nodes
    }

    fn is_manager(self, node: NodeId) -> bool {
        let row = self.view.nodes.get(&node);
        row.is_some_and(|row| row.role == Role::Manager)
    }

    /// Returns the versions that tasks run, or that a restart or a rollback would run.
    fn in_use(self) -> impl Iterator<Item = &'a Version> {
        let services = self.workloads.services.values().flat_map(|row| {
            let definitions = [row.current].into_iter().chain(row.previous);
            definitions.map(|definition| (row.id, definition))
        });
        let wanted = self.workloads.tasks.values().filter(|it| it.is_wanted());
        let mut keys: BTreeSet<_> = services.collect();
        keys.extend(wanted.map(|task| (task.service, task.plan.definition)));
        keys.into_iter()
            .filter_map(move |(id, definition)| self.versions.get(id, definition))
    }

    fn tasks_with(self, tag: &str) -> impl Iterator<Item = &'a Arc<Task>> + use<'a> {
        let definitions = self
            .workloads
            .definitions
            .keys()
            .filter(|(id, definition)| {
                let version = self.versions.get(*id, *definition);
                version.is_some_and(|it| it.images.iter().any(|key| key.tag() == tag))
            });
        let definitions: BTreeSet<_> = definitions.collect();
        let tasks = self.workloads.tasks.values();
        tasks.filter(move |task| definitions.contains(&(task.service, task.plan.definition)))
    }
}

fn tags<'a>(versions: impl Iterator<Item = &'a Version>) -> BTreeSet<String> {
    let keys = versions.flat_map(|version| &version.images);
    keys.map(ImageKey::tag).collect()
}
