//! Selects what moves, and finds what would not work afterwards.
#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::collections::BTreeSet;

use serde_json::Value;
use weft_tasks::validate;

use crate::cluster::{
    Cluster, by_id, constraints, container, id, is_job, is_on, is_serving, items, name, namesake,
    stack, tasks_of, text,
};
use crate::parking::{Record, has_volume};
use crate::translate;

/// Objects of Swarm that a command concerns.
#[derive(Default)]
pub(crate) struct Plan<'a> {
    pub(crate) services: Vec<&'a Value>,
    pub(crate) networks: Vec<&'a Value>,
    pub(crate) configs: Vec<&'a Value>,
    pub(crate) secrets: Vec<&'a Value>,
    /// Why the move is impossible.
    pub(crate) obstacles: BTreeSet<String>,
    /// Why it needs `--force`.
    pub(crate) risks: BTreeSet<String>,
    pub(crate) warnings: BTreeSet<String>,
}

impl<'a> Plan<'a> {
    /// Plans the move of the stacks and services with these names to weft. No name selects all.
    pub(crate) fn to_weft(names: &[String], swarm: &'a Cluster, weft: &Cluster) -> Self {
        let mut plan = Self::selected(names, swarm);
        for job in plan.services.extract_if(.., |one| is_job(one)) {
            plan.warnings.insert(format!(
                "job {} stays in Swarm, because a copy would run again",
                name(job)
            ));
        }
        plan.services
            .retain(|one| Record::stored(one).is_none_or(|record| !record.has_moved));
        plan.select_networks(swarm, weft);
        plan.select_files(swarm, weft);
        let services = plan.services.clone();
        plan.check_neighbours(&services, swarm);
        for service in services {
            let mut check = Check {
                plan: &mut plan,
                service,
                record: Record::of(swarm, service),
                swarm,
                weft,
            };
            check.spec();
            check.nodes();
            check.tasks();
        }
        plan
    }

    /// Plans their return to Swarm.
    pub(crate) fn to_swarm(names: &[String], swarm: &'a Cluster, weft: &Cluster) -> Self {
        let mut plan = Self::selected(names, swarm);
        plan.services.retain(|one| Record::stored(one).is_some());
        let copies: Vec<&Value> = plan
            .services
            .iter()
            .filter_map(|one| namesake(&weft.services, one))
            .collect();
        plan.check_neighbours(&copies, weft);
        for copy in copies.into_iter().filter(|copy| has_volume(&copy["Spec"])) {
            for home in Record::of(weft, copy)
                .homes
                .values()
                .filter_map(|home| by_id(&weft.nodes, home))
            {
                if weft
                    .counterpart(home)
                    .and(swarm.counterpart(home))
                    .is_none()
                {
                    plan.risks.insert(format!(
                        "service {}: its volume is on node {}, which is not ready in both systems; start it",
                        name(copy),
                        name(home)
                    ));
                }
            }
        }
        plan
    }

    fn selected(names: &[String], swarm: &'a Cluster) -> Self {
        let is_called = |service: &Value, wanted: &str| {
            name(service) == wanted || stack(service) == Some(wanted)
        };
        let is_wanted =
            |service: &&Value| names.is_empty() || names.iter().any(|one| is_called(service, one));
        let unknown = names
            .iter()
            .filter(|one| !swarm.services.iter().any(|service| is_called(service, one)));
        let mut services: Vec<&Value> = swarm.services.iter().filter(is_wanted).collect();
        services.sort_by_key(|one| name(one));
        Self {
            services,
            obstacles: unknown
                .map(|one| {
                    format!(
                        "Swarm has no stack or service `{one}`; 'docker service ls' lists the names"
                    )
                })
                .collect(),
            ..Self::default()
        }
    }

    /// Whether an object belongs to no stack, or to one that moves.
    fn includes(&self, object: &Value) -> bool {
        stack(object).is_none() || self.services.iter().any(|one| stack(one) == stack(object))
    }

    fn skip(&mut self, is_used: bool, message: String) {
        let list = if is_used {
            &mut self.obstacles
        } else {
            &mut self.warnings
        };
        list.insert(message);
    }

    fn select_networks(&mut self, swarm: &'a Cluster, weft: &Cluster) {
        let protection = |one: &Value| {
            [
                one["Options"].get("encrypted").is_some(),
                one["Internal"] == true,
            ]
        };
        for network in &swarm.networks {
            let is_used = self.services.iter().any(|one| is_on(one, network));
            let (called, is_ingress) = (name(network), network["Ingress"] == true);
            if !is_used && !self.includes(network) || matches!(called, "host" | "bridge") {
                continue;
            }
            let ingress = weft
                .networks
                .iter()
                .find(|own| is_ingress && own["Ingress"] == true);
            if let Some(own) = ingress.or(namesake(&weft.networks, network)) {
                if protection(network)
                    .into_iter()
                    .zip(protection(own))
                    .any(|(was, is)| was && !is)
                {
                    self.risks.insert(format!(
                        "network {called} is encrypted or internal only in Swarm; create weft's with the same settings"
                    ));
                }
            } else if network["Driver"] != "overlay" {
                let driver = text(&network["Driver"]);
                self.skip(is_used, format!("network {called} has the driver {driver}; create it with 'weft network create'"));
            } else if !is_ingress {
                self.networks.push(network);
            }
        }
    }

    fn select_files(&mut self, swarm: &'a Cluster, weft: &Cluster) {
        let missing = |all: &'a [Value],
                       present: &[Value],
                       list: &str,
                       key: &str|
         -> Vec<(&'a Value, bool)> {
            let used = self
                .services
                .iter()
                .flat_map(|one| items(&container(&one["Spec"])[list]));
            let used: BTreeSet<&str> = used.map(|file| text(&file[key])).collect();
            let all = all.iter().map(|file| (file, used.contains(id(file))));
            all.filter(|(file, is_used)| {
                (*is_used || self.includes(file)) && namesake(present, file).is_none()
            })
            .collect()
        };
        let configs = missing(&swarm.configs, &weft.configs, "Configs", "ConfigID");
        let secrets = missing(&swarm.secrets, &weft.secrets, "Secrets", "SecretID");
        self.configs = configs.into_iter().map(|(file, _)| file).collect();
        for (secret, is_used) in secrets {
            if ["Templating", "Driver"]
                .iter()
                .all(|key| text(&secret["Spec"][key]["Name"]).is_empty())
            {
                self.secrets.push(secret);
            } else {
                let why = "has a template or a driver, which Swarm does not reveal";
                self.skip(
                    is_used,
                    format!("secret {} {why}; create it in weft", name(secret)),
                );
            }
        }
        let this = by_id(&swarm.nodes, text(&swarm.this));
        if let Some(this) =
            this.filter(|this| this["Spec"]["Availability"] != "active" && !self.secrets.is_empty())
        {
            self.obstacles.insert(format!(
                "only a task on this node can read Swarm's secrets; run 'docker node update --availability active {}'",
                name(this)
            ));
        }
    }

    /// The networks of both systems are separate, even with the same name.
    fn check_neighbours(&mut self, leaving: &[&Value], from: &Cluster) {
        let ids: BTreeSet<&str> = leaving.iter().map(|one| id(one)).collect();
        let stays =
            |one: &&Value| !ids.contains(id(one)) && !is_job(one) && Record::stored(one).is_none();
        let is_left = |network: &&Value| {
            network["Driver"] == "overlay" && leaving.iter().any(|one| is_on(one, network))
        };
        for network in from.networks.iter().filter(is_left) {
            let called = name(network);
            for other in from
                .services
                .iter()
                .filter(|one| is_on(one, network))
                .filter(stays)
            {
                let other = stack(other).unwrap_or(name(other));
                self.risks.insert(format!(
                    "{other} would lose its neighbours on network {called}; move it too"
                ));
            }
            for task in from
                .attachments
                .iter()
                .filter(|task| is_serving(task) && is_on(task, network))
            {
                self.risks.insert(format!(
                    "container {:.12} on node {} would lose its neighbours on network {called}; remove it first",
                    text(&task["Spec"]["NetworkAttachmentSpec"]["ContainerID"]),
                    by_id(&from.nodes, text(&task["NodeID"])).map_or("", name)
                ));
            }
        }
    }
}

/// Examines one service that moves to weft.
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
            Ok((_, warnings)) => {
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

    fn nodes(&mut self) {
        let spec = &self.service["Spec"];
        let serving = tasks_of(&self.swarm.tasks, self.service).filter(|task| is_serving(task));
        let mut used: BTreeSet<String> = serving
            .map(|task| text(&task["NodeID"]).to_owned())
            .collect();
        used.extend(
            self.record
                .homes
                .values()
                .filter(|_| has_volume(spec))
                .cloned(),
        );
        let needs_role = constraints(spec)
            .iter()
            .any(|rule| text(rule).to_lowercase().contains("node.role"));
        for node in used
            .iter()
            .filter_map(|node| by_id(&self.swarm.nodes, node))
        {
            let (host, role) = (name(node), text(&node["Spec"]["Role"]));
            let Some(own) = self
                .weft
                .counterpart(node)
                .filter(|own| own["Status"]["Message"].is_null())
            else {
                self.risk(&format!("weft runs no tasks on its node {host}; start weft there, for example with 'weft bootstrap'"));
                continue;
            };
            if translate::node(node, own, self.weft)["Availability"] != "active" {
                self.risk(&format!(
                    "its node {host} takes no new tasks; make it active in both systems"
                ));
            }
            if needs_role && own["Spec"]["Role"] != role {
                let verb = if role == "manager" {
                    "promote"
                } else {
                    "demote"
                };
                self.risk(&format!(
                    "it needs {host} as a {role}; run 'weft node {verb} {}'",
                    name(own)
                ));
            }
        }
    }

    fn tasks(&mut self) {
        let wanted = container(&self.service["Spec"]);
        let update = text(&self.service["UpdateStatus"]["State"]);
        let is_outdated =
            |task: &Value| is_serving(task) && task["Spec"]["ContainerSpec"] != *wanted;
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
            if source.contains(".Node.ID")
                || source.contains(".Service.ID")
                || has_gaps && source.contains(".Task.Slot")
            {
                self.risk(&format!(
                    "mount {source} would get another name, and start empty; copy its data"
                ));
            }
        }
    }
}
