//! Plans a migration: selects its objects and reports obstacles.
#![deny(clippy::disallowed_methods, reason = "a pure module")]

mod changes;
mod data;
mod service;

use std::collections::BTreeSet;

use serde_json::Value;
use weft_model::TASK_NETWORK;

use crate::cluster::{
    Cluster, constraints, container, has_ended, id, is_job, is_on, items, name, namesake, stack,
    text,
};
use crate::objects::Node;
use crate::parking::{Record, has_volume};
use crate::translate::NodeRule;

pub(crate) use self::changes::data_version;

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
        let has_ended =
            |one: &mut &Value| Record::stored(one).is_none() && has_ended(&swarm.tasks, one);
        for ended in plan.services.extract_if(.., has_ended) {
            plan.warnings.insert(format!(
                "service {} stays in Swarm, because it has ended and a copy would run again",
                name(ended)
            ));
        }
        plan.select_networks(swarm, weft);
        plan.select_files(swarm, weft);
        let services = plan.services.clone();
        plan.check_neighbours(&services, swarm);
        plan.check_data(&services, swarm);
        for service in services {
            service::check(&mut plan, service, swarm, weft);
        }
        plan
    }

    /// Plans their return to Swarm.
    pub(crate) fn to_swarm(names: &[String], swarm: &'a Cluster, weft: &Cluster) -> Self {
        let mut plan = Self::selected(names, swarm);
        plan.services.retain(|one| Record::stored(one).is_some());
        let has_ended = |one: &mut &Value| {
            namesake(&weft.services, one)
                .is_some_and(|copy| Record::stored(copy).is_none() && has_ended(&weft.tasks, copy))
        };
        for ended in plan.services.extract_if(.., has_ended) {
            plan.warnings.insert(format!(
                "service {} stays in weft, because it has ended and would run again in Swarm",
                name(ended)
            ));
        }
        let pair = |one: &&'a Value| Some((*one, namesake(&weft.services, one)?));
        let pairs: Vec<(&Value, &Value)> = plan.services.iter().filter_map(pair).collect();
        let copies: Vec<&Value> = pairs.iter().map(|(_, copy)| *copy).collect();
        plan.check_neighbours(&copies, weft);
        plan.check_data(&copies, weft);
        for (parked, copy) in pairs {
            let undone = changes::undone(parked, copy, swarm, weft).into_iter();
            plan.risks
                .extend(undone.map(|change| format!("service {}: {change}", name(copy))));
            if has_volume(&copy["Spec"]) {
                plan.check_homes(parked, copy, swarm, weft);
            }
        }
        plan
    }

    /// Checks that Swarm can start a service where its volumes are now.
    fn check_homes(&mut self, parked: &Value, copy: &Value, swarm: &Cluster, weft: &Cluster) {
        let spec = Record::of(swarm, parked).resumed(parked);
        for home in Record::of(weft, copy)
            .homes
            .values()
            .filter_map(|home| weft.node(home))
        {
            let about = format!(
                "service {}: its volume is on node {}",
                name(copy),
                home.name()
            );
            let Some(node) = weft.counterpart(home).and(swarm.counterpart(home)) else {
                self.risks.insert(format!(
                    "{about}, which is not ready in both systems; start it"
                ));
                continue;
            };
            if !node.is_active() {
                self.risks.insert(format!(
                    "{about}, which takes no new tasks in Swarm; make it active"
                ));
            }
            let excludes = |rule: &&str| NodeRule::parse(rule).is_some_and(|it| !it.permits(node));
            if let Some(rule) = constraints(&spec).iter().map(text).find(excludes) {
                self.obstacles.insert(format!(
                    "{about}, which its constraint `{rule}` in Swarm excludes; remove that there"
                ));
            }
        }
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

    /// Reports an object that cannot be copied. That prevents the move only if a service uses it.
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
            let is_used = self.services.iter().any(|one| is_on(&one["Spec"], network));
            let (called, is_ingress) = (name(network), network["Ingress"] == true);
            // A network that Swarm has failed to allocate has no driver.
            let is_allocated = network["Driver"] != "";
            let is_wanted = is_used || (self.includes(network) && is_allocated);
            if !is_wanted || matches!(called, "host" | "bridge") {
                continue;
            }
            let ingress = weft
                .networks
                .iter()
                .find(|own| is_ingress && own["Ingress"] == true && name(own) != TASK_NETWORK);
            if let Some(own) = ingress.or(namesake(&weft.networks, network)) {
                let mut settings = protection(network).into_iter().zip(protection(own));
                let loses_protection = settings.any(|(was, is)| was && !is);
                if loses_protection {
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
        if !self.secrets.is_empty()
            && let Some(this) = swarm.node(&swarm.this)
            && !this.is_active()
        {
            self.obstacles.insert(format!(
                "only a task on this node can read Swarm's secrets; run 'docker node update --availability active {}'",
                this.name()
            ));
        }
    }

    /// The networks of both systems are separate, even with the same name.
    fn check_neighbours(&mut self, leaving: &[&Value], from: &Cluster) {
        let ids: BTreeSet<&str> = leaving.iter().map(|one| id(one)).collect();
        let stays = |one: &&Value| {
            !ids.contains(id(one))
                && !is_job(one)
                && Record::stored(one).is_none()
                && !has_ended(&from.tasks, one)
        };
        let is_left = |network: &&Value| {
            network["Driver"] == "overlay" && leaving.iter().any(|one| is_on(&one["Spec"], network))
        };
        for network in from.networks.iter().filter(is_left) {
            let called = name(network);
            for other in from
                .services
                .iter()
                .filter(|one| is_on(&one["Spec"], network))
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
                .filter(|task| task.is_serving() && is_on(&task.spec, network))
            {
                self.risks.insert(format!(
                    "container {:.12} on node {} would lose its neighbours on network {called}; remove it first",
                    text(&task.spec["NetworkAttachmentSpec"]["ContainerID"]),
                    from.node_of(task).map_or("", Node::name)
                ));
            }
        }
    }
}
