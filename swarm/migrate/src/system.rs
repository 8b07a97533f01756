//! Requests to Swarm or weft, which have the same API.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use weft_base::http::segment;
use weft_engine::{Engine, TIMEOUT};

use crate::cluster::{Cluster, by_id, connections, id, name, text};

pub(crate) const POLL: Duration = Duration::from_millis(250);
/// Attempts of an update. The cluster itself changes versions, for example when it frees a port.
const ATTEMPTS: u32 = 10;

pub(crate) struct System {
    pub(crate) name: &'static str,
    pub(crate) engine: Engine,
}

impl System {
    pub(crate) fn new(name: &'static str, socket: &Path) -> Self {
        Self {
            name,
            engine: Engine::new(socket.to_owned()),
        }
    }

    pub(crate) async fn get<T: serde::de::DeserializeOwned>(&self, path: &str) -> Result<T> {
        let answer = self.engine.get(path, TIMEOUT).await;
        answer.with_context(|| format!("cannot read {path} of {}", self.name))
    }

    pub(crate) async fn read(&self) -> Result<Cluster> {
        let info: Value = self.get("/info").await?;
        ensure!(
            info["Swarm"]["ControlAvailable"] == true,
            "this host is no manager of {}; use a host that manages both Swarm and weft",
            self.name
        );
        let attachments = segment(&json!({"runtime": ["attachment"]}).to_string()).to_string();
        let mut cluster = Cluster {
            this: info["Swarm"]["NodeID"].clone(),
            nodes: self.get("/nodes").await?,
            services: self.get("/services").await?,
            tasks: self.get("/tasks").await?,
            attachments: self.get(&format!("/tasks?filters={attachments}")).await?,
            networks: self.get("/networks").await?,
            configs: self.get("/configs").await?,
            secrets: self.get("/secrets").await?,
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
        let created = self.engine.post(&format!("/{kind}s/create"), spec).await;
        created.with_context(|| format!("cannot create {kind} {} in {}", name(spec), self.name))
    }

    /// Gives an object the spec that `change` makes of its current state.
    pub(crate) async fn update(
        &self,
        kind: &str,
        object: &Value,
        change: impl Fn(&Value) -> Value,
    ) -> Result<()> {
        let (path, mut attempts) = (format!("/{kind}s/{}", id(object)), 1);
        loop {
            let current: Value = self.get(&path).await?;
            let route = format!("{path}/update?version={}", current["Version"]["Index"]);
            match self.engine.post(&route, &change(&current)).await {
                Ok(_) => return Ok(()),
                Err(error)
                    if attempts < ATTEMPTS && error.to_string().contains("out of sequence") =>
                {
                    attempts += 1
                }
                Err(error) => bail!(
                    "cannot update {kind} {} in {}: {error}",
                    name(object),
                    self.name
                ),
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
        check: impl Fn(&[Value]) -> Result<T>,
    ) -> Result<T> {
        let deadline = Instant::now() + patience;
        loop {
            let checked = self
                .get::<Vec<Value>>("/tasks")
                .await
                .and_then(|tasks| check(&tasks));
            if checked.is_ok() || Instant::now() > deadline {
                return checked;
            }
            sleep(POLL).await;
        }
    }
}
