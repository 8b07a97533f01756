//! The nodes, with what their tasks occupy.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use weft_model::workload::{Desired, EngineInfo, Slot, Task};
use weft_model::{Node, NodeId, Protocol, PublishMode};

use super::{Input, LOST_AFTER};
use crate::spec::PortConfig;
use crate::template::Context;
use crate::version::Version;

static NO_ENGINE: LazyLock<EngineInfo> = LazyLock::new(EngineInfo::default);

pub(super) struct Hosts<'a>(pub(super) BTreeMap<NodeId, Host<'a>>);

pub(super) struct Host<'a> {
    pub(super) node: &'a Node,
    pub(super) engine: &'a EngineInfo,
    /// Whether it has been down for [`LOST_AFTER`].
    pub(super) is_lost: bool,
    pub(super) usage: Usage,
    /// Local volumes of removed tasks that still run.
    pub(super) closing: Vec<String>,
}

/// What tasks occupy until they end.
#[derive(Default)]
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
    /// Counts those of these volumes that it has.
    pub(super) fn volumes_of(&self, names: &[String]) -> usize {
        names
            .iter()
            .filter(|name| self.engine.volumes.contains(*name) || self.closing.contains(name))
            .count()
    }
}

impl<'a> Hosts<'a> {
    pub(super) fn new(input: Input<'a>, tasks: impl Iterator<Item = &'a Task>) -> Self {
        let hosts = input.nodes.iter().map(|(id, node)| {
            let host = Host {
                node,
                engine: input
                    .workloads
                    .engines
                    .get(id)
                    .map_or(&*NO_ENGINE, AsRef::as_ref),
                is_lost: input.down.get(id).is_some_and(|time| *time >= LOST_AFTER),
                usage: Usage::default(),
                closing: Vec::new(),
            };
            (*id, host)
        });
        let mut hosts: BTreeMap<_, _> = hosts.collect();
        for task in tasks.filter(|task| !task.status.state.has_ended()) {
            let host = task.plan.node.and_then(|node| hosts.get_mut(&node));
            if let Some((host, version)) = host.zip(input.versions.of_task(task)) {
                host.usage.add(version);
                if task.plan.desired == Desired::Remove {
                    host.closing.extend(local_volumes(version, task.plan.slot));
                }
            }
        }
        Self(hosts)
    }

    pub(super) fn of(&self, task: &Task) -> Option<&Host<'a>> {
        self.0.get(&task.plan.node?)
    }

    /// Whether a task's node is lost or removed.
    pub(super) fn has_lost(&self, task: &Task) -> bool {
        task.plan.node.is_some() && self.of(task).is_none_or(|host| host.is_lost)
    }

    /// Whether no node runs the task. A lost node may, and needs the row when it returns.
    pub(super) fn is_over(&self, task: &Task) -> bool {
        task.status.state.has_ended() || self.of(task).is_none()
    }
}

/// Returns the names of a slot's local volumes. Those of a single task hold nothing for its successor.
pub(super) fn local_volumes(version: &Version, slot: Slot) -> Vec<String> {
    let context = || Context {
        service_name: version.spec.name.clone(),
        service_labels: version.spec.labels.clone(),
        task_slot: slot.to_string(),
        service_id: "{{.Service.ID}}".to_owned(),
        node_id: "{{.Node.ID}}".to_owned(),
        node_hostname: "{{.Node.Hostname}}".to_owned(),
        ..Context::default()
    };
    let mounts = version.spec.container().mounts.iter().filter(|mount| {
        mount.is_local_volume()
            && ![".Task.ID", ".Task.Name"]
                .iter()
                .any(|field| mount.source.contains(field))
    });
    mounts
        .filter_map(|mount| context().expand(&mount.source).ok())
        .collect()
}
