//! Moves running services from Docker Swarm to weft on the same hosts, and back, as an API client of both systems.
//!
//! Swarm keeps the definitions of its services. The containers of a service stop in one system before they start in the
//! other system.
//!
//! # Modules
//!
//! - `cluster` holds the objects of a cluster. Specs stay JSON, so that an update keeps unknown fields.
//! - `objects` defines the nodes and tasks of Docker's API as types.
//! - `parking` stops a service without removing it, and records in a label how to undo the stop.
//! - `plan` selects the objects to move, and reports obstacles.
//! - `secrets` reads Swarm's secrets through a temporary task.
//! - `survey` reads Swarm's names and the containers of tasks from an agent's local Docker.
//! - `system` sends requests to Swarm or to weft, which have the same API.
//! - `translate` converts Swarm's objects to requests for weft.
//! - `waiting` waits for the containers of either system to stop and to start.

mod cluster;
mod objects;
mod parking;
mod plan;
mod secrets;
mod survey;
mod system;
#[cfg(test)]
mod tests;
mod translate;
mod waiting;

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use serde_json::{Value, json};
use weft_base::terminal;

use crate::cluster::{Cluster, id, name, namesake};
use crate::objects::Node;
use crate::parking::{Record, has_volume, pin};
use crate::plan::{Plan, data_version};
use crate::system::System;
use crate::waiting::{await_containers, await_start, namesakes, park};

pub use crate::objects::{TaskContainer, TaskContainers};
pub use crate::survey::{names, task_containers};

/// Time for a restart of Docker or the agent, or for an election, once services are stopped.
const OUTAGE: Duration = Duration::from_mins(1);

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

/// Performs a request through the Docker sockets of both systems, and reports each step. Returns whether services have
/// moved.
///
/// `is_interrupted` ends it only before it stops services. Afterwards they must start in one of the systems.
pub async fn run(
    request: &Request,
    (swarm, weft): (&Path, &Path),
    is_interrupted: &AtomicBool,
    out: &mut dyn Write,
) -> Result<bool> {
    let mut this = Migration::new(swarm, weft, out);
    let (mut swarm, mut weft) = this.read().await?;
    // The plan reports each task that the answers lack.
    (weft.containers, _) = this.weft.task_containers(&weft).await;
    swarm.containers.clone_from(&weft.containers);
    let plan = if request.back {
        Plan::to_swarm
    } else {
        Plan::to_weft
    };
    let plan = plan(&request.names, &swarm, &weft);
    this.present(&plan, request)?;
    if request.dry_run {
        return Ok(false);
    }
    if !request.back {
        this.copy(&plan, &swarm, &weft)
            .await
            .map_err(|error| anyhow!("{error:#}; no service was stopped"))?;
    }
    ensure!(
        !is_interrupted.load(Ordering::Relaxed),
        "interrupted; no service was stopped"
    );
    if plan.services.is_empty() {
        return Ok(false);
    }
    this.swarm.patience.set(OUTAGE);
    this.weft.patience.set(OUTAGE);
    if request.back {
        let moved = this.move_back(&plan.services, &weft).await;
        moved.map_err(|error| anyhow!("{error:#}; repeat the command to continue"))?;
    } else {
        this.take_over(&plan.services, &weft).await?;
    }
    Ok(true)
}

/// Prints the plan of moving all services, as it will be once weft runs on some hosts. `hosts` has the ID of
/// each in Swarm, and its [`task_containers`].
pub async fn preview(
    (swarm, weft): (&Path, &Path),
    hosts: &[(String, TaskContainers)],
    out: &mut dyn Write,
) -> Result<()> {
    let mut this = Migration::new(swarm, weft, out);
    let mut swarm = this.read_swarm().await?;
    // This host may not run weft yet.
    let mut weft = this.weft.read().await.unwrap_or_default();
    for (id, containers) in hosts {
        swarm.containers.extend(containers.clone());
        let future = swarm
            .node(id)
            .filter(|node| weft.counterpart(node).is_none());
        weft.nodes.extend(future.cloned().map(|mut node| {
            node.status.message = None;
            node
        }));
    }
    swarm
        .containers
        .extend(this.weft.task_containers(&weft).await.0);
    this.present(&Plan::to_weft(&[], &swarm, &weft), &Request::default())
}

struct Migration<'a> {
    swarm: System,
    weft: System,
    out: &'a mut dyn Write,
}

impl<'a> Migration<'a> {
    fn new(swarm: &Path, weft: &Path, out: &'a mut dyn Write) -> Self {
        Self {
            swarm: System::new("Swarm", swarm),
            weft: System::new("weft", weft),
            out,
        }
    }

    fn say(&mut self, line: &str) {
        // A closed terminal must not leave services stopped.
        let _ = writeln!(self.out, "{}", terminal::line(line));
    }

    async fn read_swarm(&self) -> Result<Cluster> {
        let mut swarm = self.swarm.read().await?;
        swarm.services.retain(|one| !secrets::is_reader(one));
        Ok(swarm)
    }

    async fn read(&self) -> Result<(Cluster, Cluster)> {
        Ok((self.read_swarm().await?, self.weft.read().await?))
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
            "nothing was moved; solve the problems above, or accept them with 'weft migrate {}--force' and the same names",
            if request.back { "--back " } else { "" }
        );
        if plan.services.is_empty() {
            self.say("No service is left to move.");
        }
        Ok(())
    }

    async fn copy(&mut self, plan: &Plan<'_>, swarm: &Cluster, weft: &Cluster) -> Result<()> {
        for node in swarm.ready_nodes() {
            if let Some(own) = weft.counterpart(node) {
                let change = |own: &Node| json!(translate::node(node, own, weft));
                self.weft
                    .update("node", (&own.id, own.name()), change)
                    .await?;
            }
        }
        // Those that need a new subnet come last, so that they take none of the others.
        let mut refused = Vec::new();
        for request in plan
            .networks
            .iter()
            .map(|network| translate::network(network, swarm))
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
        for secret in secrets::read(&self.swarm, &swarm.this, &plan.secrets).await? {
            self.weft.create("secret", &secret).await?;
        }
        Ok(())
    }

    /// `before` is weft before the move.
    async fn take_over(&mut self, services: &[&Value], before: &Cluster) -> Result<()> {
        let unfinished = |error| {
            anyhow!(
                "{error:#}; run 'weft migrate' with the same names to continue, or add --back to return"
            )
        };
        self.say("Stopping the services in Swarm.");
        park(&self.swarm, services).await.map_err(unfinished)?;
        let is_of_swarm = |container: &TaskContainer| !container.is_of_weft;
        await_containers(&self.weft, before, services, is_of_swarm)
            .await
            .map_err(unfinished)?;
        let swarm = self.read_swarm().await.map_err(unfinished)?;
        let parked = namesakes(&swarm, services);
        let weft = match self.weft.read().await {
            Ok(weft) => weft,
            // Without copies in weft, nothing can run twice.
            Err(error) if namesakes(before, services).is_empty() => {
                self.resume(&parked, &swarm).await.map_err(unfinished)?;
                return Err(anyhow!("{error:#}; the services have returned to Swarm"));
            }
            Err(error) => return Err(unfinished(error)),
        };
        self.say("Starting them in weft.");
        for service in parked
            .iter()
            .filter(|one| namesake(&weft.services, one).is_none())
        {
            let spec = translate::service(service, &swarm, &weft);
            if let Err(error) = self.weft.create_service(&spec).await {
                self.say(&format!("problem: {error:#}"));
                self.move_back(services, before).await.map_err(unfinished)?;
                return Err(anyhow!("{error:#}; the services have returned to Swarm"));
            }
        }
        await_start(&self.weft, &parked).await.map_err(unfinished)?;
        for service in parked {
            let version = |secret| Some((name(secret).to_owned(), data_version(secret)?));
            let record = Record {
                has_moved: true,
                secrets: weft
                    .secrets_of(&service["Spec"])
                    .filter_map(version)
                    .collect(),
                ..Record::of(&swarm, service)
            };
            self.swarm
                .update_service(service, |now| record.parked(now))
                .await
                .map_err(unfinished)?;
        }
        self.say(
            "The services run in weft. Swarm keeps them without tasks, for 'weft migrate --back'.",
        );
        self.say("Deploy them only to weft from now on: Swarm would start second containers on the same volumes.");
        Ok(())
    }

    async fn move_back(&mut self, services: &[&Value], before: &Cluster) -> Result<()> {
        self.say("Stopping the services in weft.");
        park(&self.weft, services).await?;
        // An interrupted move may have left containers that are still stopping.
        park(&self.swarm, services).await?;
        await_containers(&self.weft, before, services, |_| true).await?;
        let (swarm, weft) = self.read().await?;
        for service in namesakes(&swarm, services) {
            let mut record = Record {
                has_moved: false,
                ..Record::of(&swarm, service)
            };
            let Some(copy) = namesake(&weft.services, service) else {
                continue;
            };
            let in_swarm = |(slot, node): (u64, String)| {
                Some((slot, swarm.counterpart(weft.node(&node)?)?.id.clone()))
            };
            let homes = Record::of(&weft, copy).homes.into_iter();
            let homes: BTreeMap<_, _> = homes.filter_map(in_swarm).collect();
            if !homes.is_empty() {
                record.homes = homes;
            }
            // The places of the volumes must outlast the copy.
            self.swarm
                .update_service(service, |now| record.parked(now))
                .await?;
            self.weft.remove("service", id(copy)).await?;
        }
        let swarm = self.read_swarm().await?;
        self.resume(&namesakes(&swarm, services), &swarm).await
    }

    /// Starts parked services in Swarm.
    async fn resume(&mut self, parked: &[&Value], swarm: &Cluster) -> Result<()> {
        self.say("Starting them in Swarm.");
        for service in parked {
            let record = Record::of(swarm, service);
            let mut spec = record.resumed(service);
            let is_home = |node: &&Node| record.homes.values().any(|home| *home == node.id);
            let homes: Vec<&Node> = swarm.nodes.iter().filter(is_home).collect();
            if has_volume(&spec) && !homes.is_empty() {
                pin(&mut spec, &homes, swarm);
                let hosts: Vec<&str> = homes.into_iter().map(Node::name).collect();
                self.say(&format!(
                    "service {} gets a constraint for its volumes on {}",
                    name(service),
                    hosts.join(", ")
                ));
            }
            self.swarm.update_service(service, |_| spec.clone()).await?;
        }
        await_start(&self.swarm, parked).await?;
        self.say("The services run in Swarm.");
        Ok(())
    }
}
