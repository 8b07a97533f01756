//! Tests whether a node can take a task.

use std::fmt;

use weft_model::{Availability, NodeStatus, PublishMode};

use super::{Presence, Request};
use crate::plan::hosts::{Host, Usage};
use crate::plan::workload::WorkloadPlanner;
use crate::spec::PortConfig;

/// Why a node cannot take a task.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Obstacle<'a> {
    Resources,
    Port(u16),
    MaxReplicas,
    Plugin(&'a str),
    Storage(&'a str),
    Platform,
    Architecture,
    Constraint(&'a str),
    Unavailable(&'static str),
    Inactive(&'static str),
}

impl Obstacle<'_> {
    /// Whether the node lacks capacity. `obstacle` tests that last, so the node then meets all other conditions.
    pub(super) fn is_lack_of_room(self) -> bool {
        matches!(self, Self::Resources | Self::Port(_) | Self::MaxReplicas)
    }

    /// Returns the reason of a task that must run on this node, for the reason `why`.
    /// Whether the spec itself keeps a further replica away from the node.
    pub(super) fn is_set_by_spec(self) -> bool {
        matches!(
            self,
            Self::Constraint(_) | Self::MaxReplicas | Self::Port(_)
        )
    }

    pub(super) fn explain(self, node: &str, why: &str) -> String {
        let reason = format!("waits for node {node} ({why}): {self}");
        match self {
            Self::Inactive(_) => {
                format!("{reason}; run 'docker node update --availability active {node}'")
            }
            _ => reason,
        }
    }
}

impl fmt::Display for Obstacle<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Resources => f.write_str("insufficient resources"),
            Self::Port(port) => write!(f, "host-mode port {port} already in use"),
            Self::MaxReplicas => f.write_str("max replicas per node reached"),
            Self::Plugin(name) => write!(f, "missing plugin {name}"),
            Self::Storage(name) => write!(
                f,
                "the shared {} is missing or not mounted",
                crate::volumes::describe(name)
            ),
            Self::Platform => f.write_str("unsupported platform"),
            Self::Architecture => {
                f.write_str("unsupported platform (the image was built for another architecture)")
            }
            Self::Constraint(text) => write!(f, "scheduling constraints not satisfied ({text})"),
            Self::Unavailable(why) => f.write_str(why),
            Self::Inactive(value) => write!(f, "availability is {value}"),
        }
    }
}

impl<'a> WorkloadPlanner<'_, 'a> {
    pub(super) fn obstacle<'s>(
        &'s self,
        host: &Host<'_>,
        request: &'s Request,
        presence: Presence,
    ) -> Option<Obstacle<'s>> {
        let (
            version,
            Host {
                node,
                engine,
                usage,
                ..
            },
        ) = (self.version, host);
        let task = &version.spec.task_template;
        let nothing = Usage::default();
        // With start-first, the predecessor keeps its resources and ports while the new task starts.
        let freed = match request.freed.get(&node.id) {
            Some(freed) if !request.starts_first => freed,
            _ => &nothing,
        };
        let exceeds = |needed: u64, total: u64, used: u64| needed > total.saturating_sub(used);
        let reserved = &task.resources.reservations;
        let is_full = exceeds(
            reserved.nano_cpus,
            engine.nano_cpus,
            usage.nano_cpus.saturating_sub(freed.nano_cpus),
        ) || exceeds(
            reserved.memory_bytes,
            engine.memory,
            usage.memory.saturating_sub(freed.memory),
        );
        let mut ports = version
            .spec
            .ports(PublishMode::Host)
            .filter_map(PortConfig::key);
        let limit = task.placement.max_replicas;
        version
            .violated(node, engine)
            .map(Obstacle::Constraint)
            .or_else(|| unavailable(host))
            .or_else(|| {
                self.has_left(node.id, request.slot)
                    .then_some(Obstacle::Unavailable("its volume has just moved away"))
            })
            .or_else(|| {
                version
                    .lacks_build_for(engine)
                    .then_some(Obstacle::Architecture)
            })
            .or_else(|| (!version.runs_on(engine)).then_some(Obstacle::Platform))
            .or_else(|| self.missing_plugin(host).map(Obstacle::Plugin))
            .or_else(|| {
                let missing = request.shared.iter().find(|it| !self.reaches(host, it))?;
                Some(Obstacle::Storage(&missing.key.volume))
            })
            .or((limit > 0 && presence.slots as u64 >= limit).then_some(Obstacle::MaxReplicas))
            .or_else(|| {
                ports
                    .find(|port| usage.ports.get(port) > freed.ports.get(port))
                    .map(|(_, port)| Obstacle::Port(port))
            })
            .or(is_full.then_some(Obstacle::Resources))
    }

    fn missing_plugin(&self, host: &Host<'_>) -> Option<&'a str> {
        let task = &self.version.spec.task_template;
        let volumes = task
            .container_spec
            .mounts
            .iter()
            .map(|mount| ("Volume", &mount.volume_options.driver_config));
        let drivers = volumes.chain(task.log_driver.iter().map(|driver| ("Log", driver)));
        let is_missing = |(kind, name): &(&str, &str)| {
            let mut present = host.engine.plugins.iter().filter(|(of, _)| of == kind);
            !matches!(*name, "" | "local" | "none")
                && !present.any(|(_, other)| {
                    other.trim_end_matches(":latest") == name.trim_end_matches(":latest")
                })
        };
        drivers
            .map(|(kind, driver)| (kind, driver.name.as_str()))
            .find(is_missing)
            .map(|(_, name)| name)
    }
}

/// Returns why a node takes no tasks at all.
fn unavailable(Host { node, engine, .. }: &Host<'_>) -> Option<Obstacle<'static>> {
    let states = [
        (
            node.status == NodeStatus::Down,
            Obstacle::Unavailable("status is down"),
        ),
        (
            node.availability == Availability::Drain,
            Obstacle::Inactive("drain"),
        ),
        (
            node.availability == Availability::Pause,
            Obstacle::Inactive("pause"),
        ),
        (
            engine.is_hung,
            Obstacle::Unavailable("Docker does not answer"),
        ),
        (
            !engine.is_up,
            Obstacle::Unavailable("Docker is stopped or excluded"),
        ),
        (
            engine.is_shutting_down,
            Obstacle::Unavailable("the host is shutting down"),
        ),
    ];
    states
        .into_iter()
        .find_map(|(applies, obstacle)| applies.then_some(obstacle))
}
