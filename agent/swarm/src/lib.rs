//! Runs Docker Swarm's services and stacks on weft. This crate serves Docker's API, runs the planner of `weft-tasks` on
//! the leader, and runs each node's tasks in its local Docker engine. ADR 0016 explains the design.
//!
//! ```text
//! docker ─▶ api ─▶ replicated workloads ◀─ leader (plans)
//!            │             │ feed                ▲ reports
//!            ▼             ▼                     │
//!          engine ◀───── executor ───────────────┘
//! ```
//!
//! # Modules
//!
//! - `activity` detects the end of a deployment by an idle timeout, because Docker's client sends no final request.
//! - `api` serves Docker's API. It answers Swarm's routes, and passes other requests to a Docker engine.
//! - `backend` defines `SwarmBackend`, the operations that this crate needs from the daemon.
//! - `beside` reports the names that a Docker Swarm on the same hosts uses, so that weft avoids them.
//! - `conversions` performs the upgrade steps for old data that must read service specs.
//! - `deployments` updates services whose secrets or configs have changed without a new spec.
//! - `execs` records the node on which each remote `exec` runs.
//! - `executor` runs this node's tasks.
//! - `feed` sends each node its own tasks, specs and secrets from a manager.
//! - `image_names` records when images got their names, which Docker does not store.
//! - `images` copies images between nodes, keeps copies on the managers and removes unused images (ADR 0025).
//! - `kept` writes the settings that nodes have kept after a restore into the service specs.
//! - `leader` runs the planner and proposes its decisions while this node is the leader.
//! - `leftovers` applies overdue drains and removes retired rows while this node is the leader.
//! - `liveness` follows the cluster's changes, and measures how long nodes have been down.
//! - `output` reads the logs of this node's tasks.
//! - `pipe` carries bytes between two agents, with little queueing and an explicit end.
//! - `registry` asks a registry for the digest of an image name.
//! - `shared` holds the state that the other modules share.
//! - `sockets` keeps weft's Docker sockets usable in the containers that mount them.
//! - `space` measures the free disk space for images and volumes.
//! - `storage` examines the volumes and bind mounts of this host.
//! - `transfers` holds the state that the image transfers of one node share.
//! - `upkeep` answers requests to move volumes, drain nodes and rebalance services, on a manager.
//!
//! # The main parts of `api`
//!
//! - `server` reads requests. `sessions` passes streaming requests to the data-plane process, and `routes` passes all
//!   other requests to one module for each kind of object.
//! - `definition` resolves a service spec against the cluster, and `images` chooses the service's image.
//! - `changes` derives Swarm's events from the changes of the cluster.
//! - `proxy` passes requests to this host's Docker. `identity` and `container_fields` translate their networks and
//!   mounts.
//! - `reach` finds the task that a container name means, and `replica` finds the task that a service name means.
//!   `remote` carries the request to the node of that task.
//!
//! # The main parts of `executor`
//!
//! - `link` receives this node's tasks and reports their states. `ports` reports their ports in host mode.
//! - `runner` takes one task through its states. `docker` carries out the steps, with the help of `image`, `volumes`,
//!   `files`, `endpoints`, `bridge`, `listening` and `writers`.
//! - `engine` follows Docker's events, `survey` finds changes whose events were lost, and `probe` tests whether Docker
//!   responds. ADR 0020 covers hangs, changed files and removals.
//! - `sightings` examines volumes and bind mounts, and `mounts` finds the mounts that a task has changed.
//! - `transfers` does this node's part in moving, exporting and importing volumes.
//! - `sweep` removes the containers of tasks that the cluster has forgotten.
//! - `departure` stops all tasks before the node leaves the cluster or shuts down.

mod activity;
mod api;
mod backend;
mod beside;
mod conversions;
mod deployments;
mod execs;
mod executor;
mod feed;
mod image_names;
mod images;
mod kept;
mod leader;
mod leftovers;
mod liveness;
mod output;
mod pipe;
mod registry;
#[cfg(test)]
mod samples;
mod shared;
mod sockets;
mod space;
mod storage;
mod transfers;
mod upkeep;

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, select_all};
use tokio::net::UnixListener;
use weft_api::UpkeepBackend;
use weft_host::config::Config;
use weft_model::NodeId;
use weft_model::topic::Topic;
use weft_model::workload::WorkloadCommand;

use self::executor::VolumeWorker;
use self::shared::Shared;

pub use self::backend::{Departure, Frames, IsLost, SwarmBackend};
pub use self::images::remove_images;
pub use self::kept::adoption;
pub use self::storage::Storage;

/// Takes the frames that a caller sends, and returns those for it.
pub type Responder = Box<dyn FnOnce(Frames) -> Frames + Send>;

/// This node's part in running services. Clones share it.
#[derive(Clone)]
pub struct Swarm {
    shared: Arc<Shared>,
    volumes: Arc<VolumeWorker>,
}

impl Swarm {
    /// Does nothing until [`Self::run`].
    pub fn new(backend: Arc<dyn SwarmBackend>, config: Config) -> Self {
        let shared = Arc::new(Shared::new(backend, config));
        Self {
            volumes: Arc::new(VolumeWorker::new(shared.clone())),
            shared,
        }
    }

    /// Returns the commands that complete the workloads in old data.
    pub fn conversions(&self) -> Vec<WorkloadCommand> {
        conversions::due(&self.shared)
    }

    /// Returns the operations of the local API that need the planner.
    pub fn upkeep(&self) -> Arc<dyn UpkeepBackend> {
        Arc::new(upkeep::Operations {
            shared: self.shared.clone(),
            volumes: self.volumes.clone(),
        })
    }

    /// Plans, runs tasks and serves Docker's API, until it is dropped. Containers continue then.
    pub fn run(self, listeners: Vec<UnixListener>) -> BoxFuture<'static, ()> {
        // Before Docker starts containers. Its socket may not exist yet.
        let _ = sockets::share(&self.shared.config);
        // A marker that remains is an empty file.
        let _ = api::forget_cuts(&self.shared.config);
        let mut parts = vec![
            liveness::follow(self.shared.clone()).boxed(),
            beside::report(self.shared.clone()).boxed(),
            leader::lead(self.shared.clone()).boxed(),
            leftovers::remove(self.shared.clone()).boxed(),
            deployments::follow(self.shared.clone()).boxed(),
            executor::run(self.shared.clone(), self.volumes.clone()).boxed(),
            images::keep(self.shared.clone()).boxed(),
            sockets::provide(self.shared.clone()).boxed(),
            api::record(self.shared.clone()).boxed(),
        ];
        parts.extend(
            listeners
                .into_iter()
                .map(|listener| api::serve(self.shared.clone(), listener).boxed()),
        );
        select_all(parts).map(drop).boxed()
    }

    /// Ends the transfers of images from this node, in a way that is safe for Docker.
    pub async fn stop(&self) {
        self.shared.transfers.stop().await;
    }

    /// Answers another node's call of [`Topic::TaskDetails`].
    pub async fn details(&self, caller: NodeId, body: &[u8]) -> Result<Vec<u8>, String> {
        feed::details(&self.shared, caller, body).await
    }

    /// Answers another node's call of [`Topic::ImageUse`].
    pub async fn image_use(&self, caller: NodeId, body: &[u8]) -> Result<Vec<u8>, String> {
        feed::image_use(&self.shared, caller, body).await
    }

    /// Answers another node's call of [`Topic::TaskContainers`].
    pub async fn task_containers(&self) -> Result<Vec<u8>, String> {
        let found = weft_migrate::task_containers(&self.shared.engine).await;
        feed::encode(&found.map_err(|error| error.to_string())?)
    }

    /// Accepts the stream that another node requests.
    pub fn stream(&self, caller: NodeId, topic: Topic, body: &[u8]) -> Result<Responder, String> {
        let shared = self.shared.clone();
        Ok(match topic {
            Topic::Assignments => Box::new(move |_| feed::assignments(shared, caller)),
            Topic::TaskLogs => {
                let request = feed::decode(body)?;
                Box::new(|_| output::read(shared, request))
            }
            Topic::Container => {
                let task = feed::decode(body)?;
                Box::new(move |incoming| api::serve_manager(shared, caller, task, incoming))
            }
            Topic::Image => {
                let request = feed::decode(body)?;
                Box::new(move |incoming| images::serve(shared, caller, request, incoming))
            }
            Topic::VolumeCopy => {
                let (volumes, request) = (self.volumes.clone(), feed::decode(body)?);
                Box::new(move |incoming| volumes.serve_copy(caller, request, incoming))
            }
            Topic::VolumeArchive => {
                let (volumes, id) = (self.volumes.clone(), feed::decode(body)?);
                Box::new(move |incoming| volumes.serve_archive(id, incoming))
            }
            _ => return Err(format!("topic {topic:?} has no stream; send a call")),
        })
    }
}
