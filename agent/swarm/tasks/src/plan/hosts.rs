//! The nodes, with what their tasks occupy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use weft_model::workload::{
    Desired, EngineInfo, Found, Sighting, Slot, Task, Tracking, VolumeKey, VolumeUse,
};
use weft_model::{Node, NodeId, Protocol, PublishMode};

use super::{Input, is_lost};
use crate::spec::PortConfig;
use crate::version::Version;
use crate::volumes::{self, is_storage};

static NO_ENGINE: LazyLock<EngineInfo> = LazyLock::new(EngineInfo::default);

pub(super) struct Hosts<'a> {
    pub(super) by_id: BTreeMap<NodeId, Host<'a>>,
    /// Volumes that are network storage on all nodes that have them.
    remote_volumes: BTreeSet<&'a str>,
}

pub(super) struct Host<'a> {
    pub(super) node: &'a Node,
    pub(super) engine: &'a EngineInfo,
    /// See [`weft_model::workload::Workloads::is_up`].
    pub(super) is_up: bool,
    /// Whether it has been down for [`LOST_AFTER`](super::LOST_AFTER).
    pub(super) is_lost: bool,
    pub(super) usage: Usage,
    /// Local volumes of removed tasks that still run.
    pub(super) volumes_of_removed: Vec<String>,
}

/// What tasks occupy until they end.
#[derive(Clone, Default)]
pub(super) struct Usage {
    pub(super) tasks: usize,
    pub(super) nano_cpus: u64,
    pub(super) memory: u64,
    pub(super) ports: BTreeMap<(Protocol, u16), usize>,
}

impl Usage {
    pub(super) fn add(&mut self, version: &Version) {
        let reserved = &version.spec.task_template.resources.reservations;
        self.tasks += 1;
        self.nano_cpus = self.nano_cpus.saturating_add(reserved.nano_cpus);
        self.memory = self.memory.saturating_add(reserved.memory_bytes);
        for port in version
            .spec
            .ports(PublishMode::Host)
            .filter_map(PortConfig::key)
        {
            *self.ports.entry(port).or_default() += 1;
        }
    }
}

impl Host<'_> {
    /// Whether its last report lists a volume, or local data at a path.
    pub(super) fn has(&self, name: &str) -> bool {
        if volumes::is_unlisted(name) {
            return self.sighting(name).is_some_and(|it| it.found.is_local());
        }
        self.engine
            .volumes
            .contains(&*volumes::name_on(name, self.node))
    }

    /// Whether a current and complete report lacks a volume or a path.
    pub(super) fn lacks(&self, name: &str) -> bool {
        if volumes::is_unlisted(name) {
            return self.is_up
                && self
                    .sighting(name)
                    .is_some_and(|it| it.found == Found::Missing);
        }
        self.is_up && !self.engine.omits_volumes && !self.has(name)
    }

    /// Whether its last report shows a volume or a path without content.
    pub(super) fn has_empty(&self, name: &str) -> bool {
        let details = self.sighting(name).and_then(|sighting| sighting.details);
        details.is_some_and(|details| details.is_empty)
    }

    pub(super) fn sighting(&self, name: &str) -> Option<&Sighting> {
        self.engine.storage.get(&*volumes::name_on(name, self.node))
    }

    /// Returns its current answer to the last request of a use.
    pub(super) fn finds(&self, key: &VolumeKey, used: &VolumeUse) -> Option<Found> {
        let sighting = self.sighting(&key.volume)?;
        let is_answer = (1..=sighting.asked).contains(&used.data.asked);
        (self.is_up && is_answer).then_some(sighting.found)
    }

    /// Whether its Docker has the data directory of a use, as far as the record knows that.
    pub(super) fn has_disk_of(&self, used: &VolumeUse) -> bool {
        used.engine.as_ref().is_none_or(|id| *id == self.engine.id)
    }

    /// Returns its sighting, if that differs from the recorded data.
    pub(super) fn difference(&self, key: &VolumeKey, used: &VolumeUse) -> Option<Found> {
        let Some(identity) = used.data.identity else {
            // Old records know only that the volume has existed.
            return (used.engine.is_some() && self.lacks(&key.volume)).then_some(Found::Missing);
        };
        self.finds(key, used)
            .filter(|found| *found != Found::Unreadable && !found.is(identity))
    }

    /// Returns the use of a volume on this node by a slot whose service has the labels of `version`.
    pub(super) fn use_by(&self, slot: Slot, version: &Version) -> VolumeUse {
        VolumeUse {
            node: self.node.id,
            node_name: self.node.name.clone(),
            address: self.node.addr.ip(),
            engine: None,
            slot: match slot {
                Slot::Number(number) => number,
                Slot::Node(_) => 0,
            },
            label: version.options.homes.clone(),
            left: None,
            is_doubtful: false,
            data: Tracking::default(),
        }
    }

    /// Counts those of these volumes that it has.
    pub(super) fn volumes_of(&self, names: &[String]) -> usize {
        names
            .iter()
            .filter(|name| {
                self.engine.volumes.contains(*name) || self.volumes_of_removed.contains(name)
            })
            .count()
    }
}

impl<'a> Hosts<'a> {
    pub(super) fn new(input: Input<'a>, tasks: impl Iterator<Item = &'a Task>) -> Self {
        let hosts = input.nodes.iter().map(|(id, node)| {
            let engine = input
                .workloads
                .engines
                .get(id)
                .map_or(&*NO_ENGINE, AsRef::as_ref);
            let host = Host {
                node,
                engine,
                is_up: input.workloads.is_up(node),
                is_lost: is_lost(input.down, *id),
                usage: Usage::default(),
                volumes_of_removed: Vec::new(),
            };
            (*id, host)
        });
        let mut hosts: BTreeMap<_, _> = hosts.collect();
        for task in tasks.filter(|task| !task.status.state.has_ended()) {
            let host = task.plan.node.and_then(|node| hosts.get_mut(&node));
            if let Some((host, version)) = host.zip(input.versions.of_task(task)) {
                host.usage.add(version);
                if task.plan.desired == Desired::Remove {
                    host.volumes_of_removed
                        .extend(volumes::names(&version.spec, task.plan.slot));
                }
            }
        }
        let engines = || hosts.values().map(|host| host.engine);
        let is_local = |name: &String| {
            engines().any(|it| it.volumes.contains(name) && !it.remote_volumes.contains(name))
        };
        let remote: BTreeSet<&String> = engines().flat_map(|it| &it.remote_volumes).collect();
        let remote = remote.into_iter().filter(|name| !is_local(name));
        let remote = remote.map(String::as_str).collect();
        Self {
            by_id: hosts,
            remote_volumes: remote,
        }
    }

    /// Whether a volume is network storage, which the spec of an external one does not show.
    pub(super) fn is_remote(&self, volume: &str) -> bool {
        self.remote_volumes.contains(volume)
    }

    pub(super) fn named(&self, name: &str) -> Option<&Host<'a>> {
        let mut hosts = self.by_id.values();
        hosts.find(|host| host.node.name.eq_ignore_ascii_case(name))
    }

    /// Returns the name of a node, or its ID after its removal.
    pub(super) fn name_of(&self, node: NodeId) -> String {
        self.by_id
            .get(&node)
            .map_or_else(|| node.to_string(), |host| host.node.name.clone())
    }

    /// Counts a new task on a node.
    pub(super) fn occupy(&mut self, node: NodeId, version: &Version) {
        if let Some(host) = self.by_id.get_mut(&node) {
            host.usage.add(version);
        }
    }

    pub(super) fn is_up(&self, node: NodeId) -> bool {
        self.by_id.get(&node).is_some_and(|host| host.is_up)
    }

    /// Whether a node is lost or removed.
    pub(super) fn is_gone(&self, node: NodeId) -> bool {
        self.by_id.get(&node).is_none_or(|host| host.is_lost)
    }

    /// Returns the name that a volume has on a node.
    pub(super) fn name_on(&self, volume: &str, node: NodeId) -> String {
        self.by_id.get(&node).map_or_else(
            || volume.to_owned(),
            |host| volumes::name_on(volume, host.node).into_owned(),
        )
    }

    /// Returns the node as which the host of a use has joined again with its volume.
    pub(super) fn successor(&self, key: &VolumeKey, used: &VolumeUse) -> Option<&Host<'a>> {
        if self.by_id.get(&used.node).is_some_and(|host| !host.is_lost) {
            return None;
        }
        self.by_id.values().find(|host| {
            // It gets another name while its former node is listed. Cloned hosts share Docker's ID.
            let is_same = host.node.name.eq_ignore_ascii_case(&used.node_name)
                || (host.node.addr.ip() == used.address
                    && used.engine.as_ref() == Some(&host.engine.id));
            host.node.id != used.node
                && is_same
                && (!is_storage(key) || self.has_kept(host, key, used))
        })
    }

    /// Whether a host that has joined again has the data of a use, and not only its name.
    fn has_kept(&self, host: &Host<'_>, key: &VolumeKey, used: &VolumeUse) -> bool {
        // A backup that is being unpacked on a new disk may contain the volume's marker.
        let is_same_disk = used.engine.as_ref() == Some(&host.engine.id);
        match used.data.identity {
            Some(identity) => {
                is_same_disk && host.finds(key, used).is_some_and(|it| it.is(identity))
            }
            None => host.has(&key.volume) && is_same_disk,
        }
    }

    pub(super) fn of(&self, task: &Task) -> Option<&Host<'a>> {
        self.by_id.get(&task.plan.node?)
    }

    /// Whether a task's node is lost or removed.
    pub(super) fn has_lost(&self, task: &Task) -> bool {
        task.plan.node.is_some_and(|node| self.is_gone(node))
    }

    /// Whether no node runs the task. A lost node may, and needs the row when it returns.
    pub(super) fn is_over(&self, task: &Task) -> bool {
        task.status.state.has_ended() || self.of(task).is_none()
    }
}
