//! Decides which image a deployment pins, and which nodes need, may get and may have an image.
//!
//! Images are named by their [tag](crate::image::ImageKey::tag).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weft_model::workload::{Definition, ImagePin, Task, TaskState, Workloads};
use weft_model::{NodeId, Role, View};

use crate::image::ImageKey;
use crate::spec::{Placement, Spec};
use crate::version::{Version, Versions};

/// Nodes that one attempt asks for an image.
const SOURCES: usize = 16;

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
    /// Its content.
    pub pin: Arc<ImagePin>,
    /// Whether a service runs it. Otherwise only a rollback or an unfinished update needs it.
    pub is_current: bool,
    /// Whether tasks are waiting for it.
    pub is_awaited: bool,
}

/// Whether an update changes something, but not the containers, as `docker service scale` does. It must not roll out a new
/// build. `docker stack deploy` never counts as one, because it sends the names of networks instead of the stored IDs.
pub fn is_adjustment(stored: &Spec, sent: &Spec) -> bool {
    let containers = |spec: &Spec| {
        let mut task = spec.task_template.clone();
        (task.placement, task.restart_policy) = (Placement::default(), None);
        task
    };
    stored != sent && containers(stored) == containers(sent)
}

/// Returns when the oldest task of a service was created, if all its tasks serve, and `new` would replace none of them.
pub fn undisturbed_since(all: &Workloads, stored: &Version, new: &Definition) -> Option<u64> {
    let tasks = all.tasks.values();
    let mut own = tasks.filter(|task| task.service == new.service.id && task.is_wanted());
    let since = own.clone().map(|task| task.stamp.created_ms).min();
    let is_same = Version::of(new).is_ok_and(|new| new.fingerprint == stored.fingerprint);
    since.filter(|_| is_same && own.all(|task| task.is_serving()))
}

impl<'a> ImageUse<'a> {
    /// Returns the pin of the service with this image name that was changed last.
    pub fn latest_pin(self, name: &str) -> Option<Arc<ImagePin>> {
        let pins = self.workloads.services.values().filter_map(|row| {
            let version = self.versions.current(row)?;
            let is_named = version.spec.container().image == name;
            Some((
                row.stamp.version,
                version.pin.as_ref().filter(|_| is_named)?,
            ))
        });
        let (_, pin) = pins.max_by_key(|(changed, _)| *changed)?;
        Some(pin.clone())
    }

    /// Returns the images that managers keep.
    pub fn kept(self) -> BTreeMap<String, Kept> {
        let waiting = self.workloads.tasks.values().filter(|task| {
            task.is_wanted() && task.plan.node.is_some() && task.status.state < TaskState::Ready
        });
        let awaited = tags(waiting.filter_map(|task| self.versions.of_task(task)));
        let services = self.workloads.services.values();
        let current = tags(services.filter_map(|row| self.versions.current(row)));
        let kept = self.in_use().filter_map(|version| {
            let (pin, key) = (version.pin.clone()?, version.image.clone()?);
            let tag = key.tag();
            let kept = Kept {
                is_current: current.contains(&tag),
                is_awaited: awaited.contains(&tag),
                key,
                pin,
            };
            Some((tag, kept))
        });
        kept.collect()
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

    /// Whether a node may get an image. A worker gets only those of its own tasks.
    pub fn may_receive(self, node: NodeId, tag: &str) -> bool {
        if self.is_manager(node) {
            return tags(self.in_use()).contains(tag);
        }
        self.tasks_with(tag)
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
                version.is_some_and(|it| it.image.as_ref().is_some_and(|key| key.tag() == tag))
            });
        let definitions: BTreeSet<_> = definitions.collect();
        let tasks = self.workloads.tasks.values();
        tasks.filter(move |task| definitions.contains(&(task.service, task.plan.definition)))
    }
}

fn tags<'a>(versions: impl Iterator<Item = &'a Version>) -> BTreeSet<String> {
    let keys = versions.filter_map(|version| version.image.as_ref());
    keys.map(ImageKey::tag).collect()
}
