//! Examines one service that moves to weft.

use std::collections::BTreeSet;

use serde_json::Value;
use weft_tasks::{validate, volumes};

use super::Plan;
use crate::cluster::{
    Cluster, by_id, constraints, container, items, name, namesake, tasks_of, text,
};
use crate::objects::{Availability, Role, Task};
use crate::parking::{Record, has_volume};
use crate::translate;

pub(super) fn check(plan: &mut Plan<'_>, service: &Value, swarm: &Cluster, weft: &Cluster) {
    let mut check = Check {
        plan,
        service,
        record: Record::of(swarm, service),
        swarm,
        weft,
    };
    check.spec();
    check.files();
    check.nodes();
    check.tasks();
}

struct Check<'c, 'a> {
    plan: &'c mut Plan<'a>,
    service: &'c Value,
    record: Record,
    swarm: &'c Cluster,
    weft: &'c Cluster,
}

impl Check<'_, '_> {
    fn about(&self, message: &str) -> String {
        format!("service {}: {message}", name(self.service))
    }

    fn obstacle(&mut self, message: &str) {
        self.plan.obstacles.insert(self.about(message));
    }

    fn risk(&mut self, message: &str) {
        self.plan.risks.insert(self.about(message));
    }

    fn spec(&mut self) {
        let spec = translate::service(self.service, self.swarm, self.weft);
        match validate::parse(spec.to_string().as_bytes()) {
            Ok((spec, warnings)) => {
                // The settings of an external volume are only on its nodes.
                let may_be_shared = |name: &str| {
                    let mut mounts = spec.container().mounts.iter();
                    !volumes::is_path(name)
                        && mounts.any(|it| it.source == name && it.volume_options.labels.is_empty())
                };
                self.plan
                    .warnings
                    .extend(volumes::failover_warning(&spec, may_be_shared));
                for warning in warnings {
                    self.plan.warnings.insert(self.about(&warning));
                }
            }
            Err(why) => self.obstacle(&why),
        }
        if let Some(copy) = namesake(&self.weft.services, self.service) {
            if Record::stored(self.service).is_none() {
                self.obstacle("weft has a service of this name; remove one of them");
            } else if Record::stored(copy).is_some() {
                self.obstacle("it is on its way to Swarm; complete that with --back");
            }
            return;
        }
        for port in items(&spec["EndpointSpec"]["Ports"]) {
            let collides = |own: &Value| {
                ["Protocol", "PublishedPort"]
                    .iter()
                    .all(|key| own[key] == port[key])
                    && [own, port].iter().any(|one| one["PublishMode"] != "host")
            };
            if let Some(user) = self
                .weft
                .services
                .iter()
                .find(|own| items(&own["Endpoint"]["Ports"]).iter().any(collides))
            {
                self.obstacle(&format!(
                    "weft's service {} has its port {}; change one of them",
                    name(user),
                    port["PublishedPort"]
                ));
            }
        }
    }

    /// An earlier move may have copied a file that was replaced since.
    fn files(&mut self) {
        let (swarm, weft) = (self.swarm, self.weft);
        for (kind, originals, copies) in [
            ("Config", &swarm.configs, &weft.configs),
            ("Secret", &swarm.secrets, &weft.secrets),
        ] {
            let used = items(&container(&self.service["Spec"])[format!("{kind}s")]).iter();
            for file in used.filter_map(|one| by_id(originals, text(&one[format!("{kind}ID")]))) {
                if namesake(copies, file)
                    .is_some_and(|copy| text(&copy["UpdatedAt"]) < text(&file["CreatedAt"]))
                {
                    self.risk(&format!(
                        "weft has an older {} {}; remove it there",
                        kind.to_lowercase(),
                        name(file)
                    ));
                }
            }
        }
    }

    fn nodes(&mut self) {
        let spec = &self.service["Spec"];
        let serving = tasks_of(&self.swarm.tasks, self.service).filter(|task| task.is_serving());
        let mut used: BTreeSet<String> = serving.filter_map(|task| task.node.clone()).collect();
        // A stopped task needs its node only for its data.
        if has_volume(spec) {
            used.extend(self.record.homes.values().cloned());
        }
        let needs_role = constraints(spec)
            .iter()
            .any(|rule| text(rule).to_lowercase().contains("node.role"));
        for node in used.iter().filter_map(|node| self.swarm.node(node)) {
            let host = node.name();
            let Some(own) = self.weft.counterpart(node).filter(|own| own.takes_tasks()) else {
                self.risk(&format!("weft runs no tasks on its node {host}; start weft there, for example with 'weft bootstrap'"));
                continue;
            };
            if translate::node(node, own, self.weft).availability != Availability::Active {
                self.risk(&format!(
                    "its node {host} takes no new tasks; make it active in both systems"
                ));
            }
            if needs_role && own.spec.role != node.spec.role {
                let (role, verb) = match node.spec.role {
                    Role::Manager => ("manager", "promote"),
                    Role::Worker => ("worker", "demote"),
                };
                self.risk(&format!(
                    "it needs {host} as a {role}; run 'weft node {verb} {}'",
                    own.name()
                ));
            }
        }
    }

    fn tasks(&mut self) {
        let wanted = container(&self.service["Spec"]);
        let update = text(&self.service["UpdateStatus"]["State"]);
        let is_outdated = |task: &Task| task.is_serving() && task.spec["ContainerSpec"] != *wanted;
        if !update.is_empty()
            && !update.ends_with("completed")
            && tasks_of(&self.swarm.tasks, self.service).any(is_outdated)
        {
            self.risk(
                "its update is incomplete, so its spec may not work; complete it, or roll it back",
            );
        }
        let has_gaps = self
            .record
            .homes
            .keys()
            .zip(1..)
            .any(|(slot, place)| *slot != place);
        for source in items(&wanted["Mounts"])
            .iter()
            .map(|mount| text(&mount["Source"]))
        {
            let fields = [".Node.ID", ".Service.ID", ".Task.ID", ".Task.Name"];
            if fields.iter().any(|field| source.contains(field))
                || (has_gaps && source.contains(".Task.Slot"))
            {
                self.risk(&format!(
                    "mount {source} would get another name, and start empty; copy its data"
                ));
            }
        }
    }
}
