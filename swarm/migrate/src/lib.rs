//! Moves running services from Docker Swarm to weft on the same hosts, and back.
//!
//! Swarm keeps its services. Their containers stop in one system before they start in the other.

mod cluster;
mod parking;
mod plan;
mod secrets;
mod system;
#[cfg(test)]
mod tests;
mod translate;

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use serde_json::Value;
use weft_base::terminal;

use crate::cluster::{
    Cluster, by_id, container, failure, id, is_serving, name, namesake, state, tasks_of, text,
};
use crate::parking::{Record, has_volume, pin};
use crate::plan::Plan;
use crate::system::System;

/// Time for tasks to start, and to stop after their grace period.
const PATIENCE: Duration = Duration::from_mins(5);

/// Options of a migration.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// Stacks and services. None selects all.
    pub names: Vec<String>,
    /// Whether they return to Swarm.
    pub back: bool,
    /// Whether to print only the plan.
    pub dry_run: bool,
    /// Whether to accept that something may not work afterwards.
    pub force: bool,
}

/// Performs a request through the Docker sockets of both systems, and reports each step.
pub async fn run(request: &Request, swarm: &Path, weft: &Path, out: &mut dyn Write) -> Result<()> {
    let mut this = Migration {
        swarm: System::new("Swarm", swarm),
        weft: System::new("weft", weft),
        out,
    };
    let (swarm, weft) = this.read().await?;
    let plan = if request.back {
        Plan::to_swarm
    } else {
        Plan::to_weft
    };
    let plan = plan(&request.names, &swarm, &weft);
    this.present(&plan, request)?;
    if request.dry_run {
        return Ok(());
    }
    if request.back {
        return this.move_back(&plan.services).await;
    }
    this.copy(&plan, &swarm, &weft)
        .await
        .map_err(|error| anyhow!("{error:#}; no service was stopped"))?;
    this.take_over(&plan.services).await
}

struct Migration<'a> {
    swarm: System,
    weft: System,
    out: &'a mut dyn Write,
}

impl Migration<'_> {
    fn say(&mut self, line: &str) {
        // A closed terminal must not leave services stopped.
        let _ = writeln!(self.out, "{}", terminal::line(line));
    }

    async fn read(&self) -> Result<(Cluster, Cluster)> {
        let mut swarm = self.swarm.read().await?;
        swarm.services.retain(|one| name(one) != secrets::READER);
        Ok((swarm, self.weft.read().await?))
    }

    fn present(&mut self, plan: &Plan<'_>, request: &Request) -> Result<()> {
        for (action, objects) in [
            ("copy network", &plan.networks),
            ("copy config", &plan.configs),
            ("copy secret", &plan.secrets),
            ("move service", &plan.services),
        ] {
            for object in objects {
                self.say(&format!("{action} {}", name(object)));
            }
        }
        let risk = if request.force { "warning" } else { "problem" };
        for (title, lines) in [
            ("warning", &plan.warnings),
            (risk, &plan.risks),
            ("problem", &plan.obstacles),
        ] {
            for line in lines {
                self.say(&format!("{title}: {line}"));
            }
        }
        ensure!(
            plan.obstacles.is_empty(),
            "nothing was moved; solve the problems above"
        );
        ensure!(
            plan.risks.is_empty() || request.force,
            "nothing was moved; solve the problems above, or accept them with 'weft migrate --force' and the same names"
        );
        if plan.services.is_empty() {
            self.say("No service is left to move.");
        }
        Ok(())
    }

    async fn copy(&mut self, plan: &Plan<'_>, swarm: &Cluster, weft: &Cluster) -> Result<()> {
        for node in swarm.ready_nodes() {
            if let Some(own) = weft.counterpart(node) {
                self.weft
                    .update("node", own, |own| translate::node(node, own, weft))
                    .await?;
            }
        }
        // Those that need a new subnet come last, so that they take none of the others.
        let mut refused = Vec::new();
        for request in plan
            .networks
            .iter()
            .map(|network| translate::network(network))
        {
            if let Err(error) = self.weft.create("network", &request).await {
                refused.push((request, error));
            }
        }
        for (mut request, error) in refused {
            request["IPAM"] = Value::Null;
            self.weft.create("network", &request).await?;
            self.say(&format!(
                "warning: network {} has a new subnet: {}",
                name(&request),
                error.root_cause()
            ));
        }
        for config in &plan.configs {
            self.weft.create("config", &config["Spec"]).await?;
        }
        for secret in secrets::read(&self.swarm, text(&swarm.this), &plan.secrets).await? {
            self.weft.create("secret", &secret).await?;
        }
        Ok(())
    }

    async fn take_over(&mut self, services: &[&Value]) -> Result<()> {
        if services.is_empty() {
            return Ok(());
        }
        let unfinished = |error| {
            anyhow!(
                "{error:#}; run 'weft migrate' with the same names to continue, or add --back to return"
            )
        };
        self.say("Stopping the services in Swarm.");
        park(&self.swarm, services).await.map_err(unfinished)?;
        let (swarm, weft) = self.read().await.map_err(unfinished)?;
        self.say("Starting them in weft.");
        let parked = namesakes(&swarm, services);
        for service in parked
            .iter()
            .filter(|one| namesake(&weft.services, one).is_none())
        {
            if let Err(error) = self
                .weft
                .create("service", &translate::service(service, &swarm, &weft))
                .await
            {
                self.say(&format!("problem: {error:#}"));
                self.move_back(services).await.map_err(unfinished)?;
                return Err(anyhow!("{error:#}; the services have returned to Swarm"));
            }
        }
        await_start(&self.weft, &parked).await.map_err(unfinished)?;
        for service in parked {
            let record = Record {
                has_moved: true,
                ..Record::of(&swarm, service)
            };
            self.swarm
                .update("service", service, |now| record.parked(now))
                .await
                .map_err(unfinished)?;
        }
        self.say(
            "The services run in weft. Swarm keeps them without tasks, for 'weft migrate --back'.",
        );
        self.say("Deploy them only to weft from now on: Swarm would start second containers on the same volumes.");
        Ok(())
    }

    async fn move_back(&mut self, services: &[&Value]) -> Result<()> {
        if services.is_empty() {
            return Ok(());
        }
        self.say("Stopping the services in weft.");
        park(&self.weft, services).await?;
        // An interrupted move may have left containers that are still stopping.
        park(&self.swarm, services).await?;
        let (swarm, weft) = self.read().await?;
        let parked = namesakes(&swarm, services);
        self.say("Starting them in Swarm.");
        for service in &parked {
            let mut record = Record {
                has_moved: false,
                ..Record::of(&swarm, service)
            };
            if let Some(copy) = namesake(&weft.services, service) {
                let in_swarm = |(slot, node): (u64, String)| {
                    Some((
                        slot,
                        id(swarm.counterpart(by_id(&weft.nodes, &node)?)?).to_owned(),
                    ))
                };
                let homes: BTreeMap<_, _> = Record::of(&weft, copy)
                    .homes
                    .into_iter()
                    .filter_map(in_swarm)
                    .collect();
                if !homes.is_empty() {
                    record.homes = homes;
                }
                // The places of the volumes must outlast the copy.
                self.swarm
                    .update("service", service, |now| record.parked(now))
                    .await?;
                self.weft.remove("service", id(copy)).await?;
            }
            self.resume(service, &record, &swarm).await?;
        }
        await_start(&self.swarm, &parked).await?;
        self.say("The services run in Swarm.");
        Ok(())
    }

    async fn resume(&mut self, service: &Value, record: &Record, swarm: &Cluster) -> Result<()> {
        let mut spec = record.resumed(service);
        let homes: Vec<&Value> = swarm
            .nodes
            .iter()
            .filter(|node| record.homes.values().any(|home| home == id(node)))
            .collect();
        if has_volume(&spec) && !homes.is_empty() {
            pin(&mut spec, &homes, swarm);
            let hosts: Vec<&str> = homes.into_iter().map(name).collect();
            self.say(&format!(
                "service {} gets a constraint for its volumes on {}",
                name(service),
                hosts.join(", ")
            ));
        }
        self.swarm
            .update("service", service, |_| spec.clone())
            .await
    }
}

fn namesakes<'a>(cluster: &'a Cluster, services: &[&Value]) -> Vec<&'a Value> {
    services
        .iter()
        .filter_map(|one| namesake(&cluster.services, one))
        .collect()
}

/// Parks the services with these names, and waits until no container of theirs can write to a volume.
async fn park(system: &System, services: &[&Value]) -> Result<()> {
    let cluster = system.read().await?;
    let services = namesakes(&cluster, services);
    for service in services.iter().filter(|one| Record::stored(one).is_none()) {
        system
            .update("service", service, |now| {
                Record::of(&cluster, now).parked(now)
            })
            .await?;
    }
    let grace = services
        .iter()
        .filter_map(|one| container(&one["Spec"])["StopGracePeriod"].as_u64());
    let patience = PATIENCE + Duration::from_nanos(grace.max().unwrap_or_default());
    let stopped = system.until(patience, |tasks| {
        // The operator may just have removed one of the services.
        let is_concerned = |task: &&Value| {
            by_id(&cluster.services, text(&task["ServiceID"]))
                .is_none_or(|one| services.contains(&one))
        };
        for task in tasks.iter().filter(is_concerned) {
            let is_idle = matches!(
                state(task),
                "complete" | "shutdown" | "failed" | "rejected" | "new" | "pending"
            );
            // Nodes that were down before confirm nothing.
            let node = cluster
                .ready_nodes()
                .find(|node| !is_idle && task["NodeID"] == id(node));
            ensure!(
                node.is_none(),
                "task {} of {} does not stop on node {}",
                id(task),
                system.name,
                node.map_or("", name)
            );
        }
        Ok(())
    });
    stopped.await
}

/// Waits until the services with these names have as many tasks as before they were parked.
async fn await_start(system: &System, parked: &[&Value]) -> Result<()> {
    let services: Vec<Value> = system.get("/services").await?;
    let pair = |one: &&Value| Some((namesake(&services, one)?, Record::stored(one)?.running));
    let expected: Vec<(&Value, usize)> = parked.iter().filter_map(pair).collect();
    let started = system.until(PATIENCE, |tasks| {
        for (service, before) in &expected {
            // A global service may have fewer nodes here, and a task may have done its work.
            let count = |test: fn(&Value) -> bool| {
                tasks_of(tasks, service).filter(|task| test(task)).count()
            };
            let running = count(is_serving);
            let wanted = count(|task| matches!(text(&task["DesiredState"]), "ready" | "running"));
            let least = if service["Spec"]["Mode"]["Global"].is_object() {
                1
            } else {
                *before
            };
            let is_done =
                running == wanted && running + count(|task| state(task) == "complete") >= least;
            ensure!(
                running >= *before || is_done,
                "service {} runs {running} of {before} tasks in {}: {}",
                name(service),
                system.name,
                failure(tasks, service)
            );
        }
        Ok(())
    });
    started.await
}
