//! Requests to Swarm or weft, which have the same API.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures_util::{StreamExt, stream};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use weft_base::http::segment;
use weft_engine::objects::Info;
use weft_engine::{Engine, EngineError, TIMEOUT};

use crate::cluster::{Cluster, by_id, connections, id, name, namesake, text};
use crate::objects::{Node, Task, TaskContainers};

pub(crate) const POLL: Duration = Duration::from_millis(250);
/// Attempts of an update. The cluster itself changes versions, for example when it frees a port.
const ATTEMPTS: u32 = 10;
/// Makes weft leave each node its own image, as in Swarm: this manager may have another build. Swarm ignores it.
const KEEP_PIN: &str = "keepPin=1";
/// Nodes that are asked at the same time.
const AT_ONCE: usize = 32;

pub(crate) struct System {
    pub(crate) name: &'static str,
    pub(crate) engine: Engine,
    /// Time for which reading is repeated after an error.
    pub(crate) patience: Cell<Duration>,
}

impl System {
    pub(crate) fn new(name: &'static str, socket: &Path) -> Self {
        Self {
            name,
            engine: Engine::new(socket.to_owned()),
            patience: Cell::default(),
        }
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        let deadline = Instant::now() + self.patience.get();
        loop {
            let answer = self.engine.get(path, TIMEOUT).await;
            if matches!(answer, Ok(_) | Err(EngineError::NotFound(_))) || Instant::now() >= deadline
            {
                return answer.with_context(|| format!("cannot read {path} of {}", self.name));
            }
            sleep(POLL).await;
        }
    }

    /// Asks weft's nodes. Also returns whether all that take tasks have answered.
    pub(crate) async fn task_containers(&self, weft: &Cluster) -> (TaskContainers, bool) {
        let ask = |node: &Node| {
            let (path, must_answer) = (
                format!("/nodes/{}/task-containers", node.id),
                node.takes_tasks(),
            );
            async move {
                (
                    self.engine.get::<TaskContainers>(&path, TIMEOUT).await,
                    must_answer,
                )
            }
        };
        let questions: Vec<_> = weft.ready_nodes().map(ask).collect();
        let answers: Vec<_> = stream::iter(questions)
            .buffer_unordered(AT_ONCE)
            .collect()
            .await;
        let is_complete = answers
            .iter()
            .all(|(answer, must_answer)| answer.is_ok() || !must_answer);
        (
            answers
                .into_iter()
                .flat_map(|(answer, _)| answer)
                .flatten()
                .collect(),
            is_complete,
        )
    }

    pub(crate) async fn read(&self) -> Result<Cluster> {
        let Info { swarm, .. } = self.get("/info").await?;
        ensure!(
            swarm.is_manager,
            "this host is no manager of {}; use a host that manages both Swarm and weft",
            self.name
        );
        let attachments = segment(&json!({"runtime": ["attachment"]}).to_string()).to_string();
        let mut cluster = Cluster {
            this: swarm.node,
            nodes: self.get("/nodes").await?,
            services: self.get("/services").await?,
            tasks: self.get("/tasks").await?,
            attachments: self.get(&format!("/tasks?filters={attachments}")).await?,
            networks: self.get("/networks").await?,
            configs: self.get("/configs").await?,
            secrets: self.get("/secrets").await?,
            containers: TaskContainers::new(),
        };
        cluster
            .networks
            .retain(|network| network["Scope"] == "swarm");
        // The list lacks the cluster's IDs of `host` and `bridge`.
        for one in cluster
            .services
            .iter()
            .flat_map(|service| connections(&service["Spec"]))
        {
            let target = text(&one["Target"]);
            if by_id(&cluster.networks, target).is_none() {
                cluster.networks.push(
                    self.get(&format!("/networks/{}?scope=swarm", segment(target)))
                        .await?,
                );
            }
        }
        Ok(cluster)
    }

    /// Returns an object with the new ID.
    pub(crate) async fn create(&self, kind: &str, spec: &Value) -> Result<Value> {
        let created = self
            .engine
            .post(&format!("/{kind}s/create?{KEEP_PIN}"), spec)
            .await;
        created.with_context(|| format!("cannot create {kind} {} in {}", name(spec), self.name))
    }

    /// Creates a service, also if the agent restarts or the leader changes meanwhile.
    pub(crate) async fn create_service(&self, spec: &Value) -> Result<()> {
        let Err(first) = self.create("service", spec).await else {
            return Ok(());
        };
        // The answer may have been lost. This also waits for the cluster.
        let services: Vec<Value> = self.get("/services").await.context(first)?;
        if namesake(&services, spec).is_none() {
            self.create("service", spec).await?;
        }
        Ok(())
    }

    /// Gives a service the spec that `change` makes of its current state.
    pub(crate) async fn update_service(
        &self,
        service: &Value,
        change: impl Fn(&Value) -> Value,
    ) -> Result<()> {
        self.update("service", (id(service), name(service)), change)
            .await
    }

    /// The same for any object, given by ID and name.
    pub(crate) async fn update<T: DeserializeOwned>(
        &self,
        kind: &str,
        (id, name): (&str, &str),
        change: impl Fn(&T) -> Value,
    ) -> Result<()> {
        let (path, mut attempts) = (format!("/{kind}s/{id}"), 1);
        loop {
            let current: Value = self.get(&path).await?;
            let route = format!(
                "{path}/update?version={}&{KEEP_PIN}",
                current["Version"]["Index"]
            );
            match self
                .engine
                .post(&route, &change(&serde_json::from_value(current)?))
                .await
            {
                Ok(_) => return Ok(()),
                Err(_) if attempts < ATTEMPTS => attempts += 1,
                Err(error) => bail!("cannot update {kind} {name} in {}: {error}", self.name),
            }
            sleep(POLL).await;
        }
    }

    /// Removes an object, if it exists.
    pub(crate) async fn remove(&self, kind: &str, called: &str) -> Result<()> {
        let removed = self
            .engine
            .delete(&format!("/{kind}s/{}", segment(called)))
            .await;
        removed.with_context(|| format!("cannot remove {kind} {called} from {}", self.name))
    }

    /// Waits until the list of tasks passes a check. Returns the last failure after `patience`.
    pub(crate) async fn until<T>(
        &self,
        patience: Duration,
        check: impl Fn(&[Task]) -> Result<T>,
    ) -> Result<T> {
        let deadline = Instant::now() + patience;
        loop {
            let checked = self
                .get::<Vec<Task>>("/tasks")
                .await
                .and_then(|tasks| check(&tasks));
            if checked.is_ok() || Instant::now() > deadline {
                return checked;
            }
            sleep(POLL).await;
        }
    }
}
