//! Finds data that a move in either direction would lose, and work that it would repeat.

use std::collections::BTreeSet;

use serde_json::Value;
use weft_tasks::volumes::is_local;

use super::Plan;
use crate::cluster::{Cluster, container, ended_slots, id, items, name, tasks_of, text};
use crate::objects::Task;

impl Plan<'_> {
    /// Checks the services that leave a cluster.
    pub(super) fn check_data(&mut self, leaving: &[&Value], from: &Cluster) {
        for service in leaving {
            let about = |message: String| format!("service {}: {message}", name(service));
            let running =
                tasks_of(&from.tasks, service).filter(|task| task.runs() && task.is_wanted());
            let losses = running.flat_map(|task| losses(task, from));
            self.risks.extend(losses.map(about));
            let ended = ended_slots(&from.tasks, service).len();
            if ended > 0 {
                self.risks.insert(about(format!(
                    "{ended} of its tasks have ended, and would run again; wait for the others"
                )));
            }
            for other in from
                .services
                .iter()
                .filter(|one| leaving.iter().all(|it| id(it) != id(one)))
            {
                if let Some(volume) = shared_volume(service, other, from) {
                    self.obstacles.insert(about(format!(
                        "{0} writes to its volume {volume}, and weft's tasks wait for Swarm's on one volume; move {0} too",
                        name(other)
                    )));
                }
            }
        }
    }
}

/// Both systems delete anonymous volumes with the container.
fn losses(task: &Task, from: &Cluster) -> Vec<String> {
    let host = from.node_of(task).map_or("?", |node| node.name());
    let Some(container) = from.containers.get(&task.id) else {
        return vec![format!(
            "cannot look for anonymous volumes on node {host}, which would be lost; start or upgrade weft there"
        )];
    };
    let mounts = items(&task.spec["ContainerSpec"]["Mounts"]);
    let unnamed = container
        .anonymous
        .iter()
        .filter(|(_, volume)| mounts.iter().all(|mount| mount["Source"] != **volume));
    let lines = unnamed.map(|(path, _)| {
        format!(
            "{path} is an anonymous volume on node {host}, and its data would be lost; copy it to a named volume, and mount that"
        )
    });
    lines.collect()
}

/// Returns a local volume that two services write to on the same node.
fn shared_volume<'a>(service: &'a Value, other: &'a Value, from: &Cluster) -> Option<&'a str> {
    let nodes = |one: &Value| -> BTreeSet<String> {
        let running = tasks_of(&from.tasks, one).filter(|task| task.runs());
        running.filter_map(|task| task.node.clone()).collect()
    };
    let volumes = |one: &'a Value| -> BTreeSet<&'a str> {
        let mounts = items(&container(&one["Spec"])["Mounts"]).iter();
        let written = mounts.filter(|mount| {
            let driver = &mount["VolumeOptions"]["DriverConfig"];
            let options = serde_json::from_value(driver["Options"].clone()).unwrap_or_default();
            mount["Type"] == "volume"
                && mount["ReadOnly"] != true
                && is_local(text(&driver["Name"]), &options)
        });
        let names = written.map(|mount| text(&mount["Source"]));
        names
            .filter(|name| !name.is_empty() && !name.contains("{{"))
            .collect()
    };
    let shared = *volumes(service).intersection(&volumes(other)).next()?;
    let share_node = !nodes(service).is_disjoint(&nodes(other));
    share_node.then_some(shared)
}
