//! Runs the containers of tasks with this host's Docker.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use weft_base::mutex::lock;
use weft_docker::blames_weft;
use weft_engine::objects::Container;
use weft_engine::{EngineError, OWNER};
use weft_model::workload::{Definition, Task};
use weft_model::{Revision, ServiceId, TaskId};
use weft_tasks::container::{self, HostPaths};
use weft_tasks::template::Context;
use weft_tasks::version::Version;

use super::runner::{Fault, Runtime, Step};
use super::{endpoints, files, writers};
use crate::feed::{self, Assigned, Assignment, FileContent, Question};
use crate::shared::Shared;

/// Labels of a container: the number of its networks, its stop delay in milliseconds, and the socket that it binds.
const NETWORKS: &str = "weft.networks";
const STOP_DELAY: &str = "weft.stop-delay-ms";
const SOCKET: &str = "weft.socket";

/// Containers that are created or started at the same time. More would only slow each other down, until they time out.
const AT_ONCE: usize = 8;
/// Starts of one task that may fail because of its networks.
const NETWORK_ATTEMPTS: u32 = 3;
/// Time for this node's view to include a task's service.
const VIEW_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether the image of a definition has been pulled. Its tasks wait for each other.
type Pull = Arc<tokio::sync::Mutex<bool>>;

pub(super) struct Docker {
    shared: Arc<Shared>,
    assignment: watch::Receiver<Option<Arc<Assignment>>>,
    pulls: Mutex<BTreeMap<(ServiceId, Revision), Pull>>,
    failed_starts: Mutex<BTreeMap<TaskId, u32>>,
    turns: Semaphore,
}

impl From<EngineError> for Fault {
    fn from(error: EngineError) -> Self {
        match error {
            EngineError::NotFound(message) | EngineError::Refused { message } => {
                Self::Final(message)
            }
            error => transient(error),
        }
    }
}

pub(super) fn transient(error: impl ToString) -> Fault {
    Fault::Transient(error.to_string())
}

fn number(container: &Container, label: &str) -> u64 {
    container
        .config
        .labels
        .get(label)
        .and_then(|text| text.parse().ok())
        .unwrap_or(0)
}

fn has_networks(container: &Container) -> bool {
    container.network_settings.networks.len() as u64 >= number(container, NETWORKS)
}

impl Docker {
    pub(super) fn new(
        shared: Arc<Shared>,
        assignment: watch::Receiver<Option<Arc<Assignment>>>,
    ) -> Self {
        Self {
            shared,
            assignment,
            pulls: Mutex::default(),
            failed_starts: Mutex::default(),
            turns: Semaphore::new(AT_ONCE),
        }
    }

    pub(super) fn forget_pulls(&self, assignment: &Assignment) {
        lock(&self.pulls).retain(|key, _| {
            assignment
                .tasks
                .values()
                .any(|it| (it.task.service, it.task.plan.definition) == *key)
        });
    }

    /// Pulls a tag once for each definition, so that restarts neither wait for the registry nor use up its quota. A local
    /// image serves if the pull fails.
    async fn provide_image(&self, task: &Task, definition: &Definition, image: &str) -> Step {
        let engine = &self.shared.engine;
        let pull = lock(&self.pulls)
            .entry((task.service, task.plan.definition))
            .or_default()
            .clone();
        let mut is_pulled = pull.lock().await;
        let present = engine.image_id(image).await?;
        let is_fixed = |id: &String| {
            image.contains('@')
                || id
                    .trim_start_matches("sha256:")
                    .starts_with(image.trim_start_matches("sha256:"))
        };
        if present
            .as_ref()
            .is_some_and(|id| *is_pulled || is_fixed(id))
        {
            return Ok(());
        }
        let pulled = engine.pull(image, &definition.registry_auth.0).await;
        *is_pulled = true;
        match pulled.map_err(Fault::from) {
            Err(Fault::Final(why)) if present.is_none() => {
                Err(Fault::Final(format!("No such image: {image}: {why}")))
            }
            Err(fault) if present.is_none() => Err(fault),
            _ => Ok(()),
        }
    }

    fn context(&self, assigned: &Assigned, version: &Version) -> Context {
        let task = &assigned.task;
        let node = self
            .shared
            .plugin()
            .with_view(|view| view.nodes.get(&task.plan.node?).cloned());
        Context {
            service_id: task.service.to_string(),
            service_name: version.spec.name.clone(),
            service_labels: version.spec.labels.clone(),
            node_id: task
                .plan
                .node
                .map(|node| node.to_string())
                .unwrap_or_default(),
            node_hostname: node.map(|node| node.name.clone()).unwrap_or_default(),
            node_architecture: std::env::consts::ARCH.to_owned(),
            task_id: task.id.to_string(),
            task_name: assigned.name.clone(),
            task_slot: task.plan.slot.to_string(),
            ..Context::default()
        }
    }

    /// Writes the task's files, and returns the request that creates its container without networks.
    async fn request(&self, assigned: &Assigned, version: &Version) -> Step<Value> {
        let (config, id, context) = (
            &self.shared.config,
            assigned.task.id,
            self.context(assigned, version),
        );
        let spec = container::expand(version.spec.container(), &context).map_err(Fault::Final)?;
        let mut contents = Vec::new();
        for (file, path, _) in spec.files().collect::<Vec<_>>() {
            let missing = || Fault::Final(format!("the secret or config for {path} was removed"));
            let question = Question::File(id, file.parse().map_err(|_| missing())?);
            let content: Option<FileContent> = feed::ask(&self.shared, &question)
                .await
                .map_err(transient)?;
            contents.push(content.ok_or_else(missing)?);
        }
        files::write(config, id, &spec, &context, &contents).map_err(Fault::Final)?;
        let paths = HostPaths {
            files: &files::directory(config, id),
            engine_socket: &config.docker.socket,
            task_socket: &config.task_socket(),
        };
        let mut body = container::request(version, &spec, &context, paths).map_err(Fault::Final)?;
        let mut mounts = body["HostConfig"]["Mounts"]
            .as_array()
            .into_iter()
            .flatten();
        if mounts.any(|mount| mount["Source"].as_str() == paths.task_socket.to_str()) {
            files::share_socket(config).map_err(|error| {
                Fault::Final(format!("cannot provide weft's Docker socket: {error}"))
            })?;
            body["Labels"][SOCKET] = files::socket_identity(config).into();
        }
        body["Labels"][OWNER] = self.shared.owner().into();
        body["Labels"][STOP_DELAY] = version.options.stop_delay.as_millis().to_string().into();
        Ok(body)
    }

    /// Whether a task's files are gone, which happens in a reboot.
    fn has_rebooted(&self, assigned: &Assigned) -> bool {
        !files::directory(&self.shared.config, assigned.task.id).exists()
    }

    /// Whether a failed start deserves a new container: the agent, the leader or Docker's network was away.
    fn may_retry(&self, task: TaskId, error: &str) -> bool {
        let mut all = lock(&self.failed_starts);
        let count = all.entry(task).or_default();
        // Without a leader every start fails, so those attempts do not count.
        *count += u32::from(self.shared.backend.has_leader());
        let lacks_network = error.contains("network") && error.ends_with("not found");
        *count < NETWORK_ATTEMPTS && (blames_weft(error) || lacks_network)
    }
}

impl Runtime for Docker {
    async fn inspect(&self, assigned: &Assigned) -> Step<Option<Container>> {
        // The ID still finds a container that was renamed.
        let status = &assigned.task.status;
        let wanted = if status.has_started {
            &status.container
        } else {
            &assigned.name
        };
        match self.shared.engine.container(wanted).await {
            Ok(container) => {
                let task = self
                    .shared
                    .task_of(&assigned.name, &container.config.labels);
                Ok((task == Some(assigned.task.id)).then_some(container))
            }
            Err(EngineError::NotFound(_)) => Ok(None),
            Err(error) => Err(transient(error)),
        }
    }

    async fn prepare(&self, assigned: &Assigned) -> Step {
        let (shared, task) = (&self.shared, &assigned.task);
        let is_current = || {
            shared
                .plugin()
                .with_view(|view| view.revision >= task.plan.definition)
        };
        timeout(VIEW_TIMEOUT, shared.until(is_current))
            .await
            .map_err(|_| transient("this node's state is behind the cluster's"))?;
        let definition: Definition = feed::ask(shared, &Question::Definition(task.id))
            .await
            .map_err(transient)?;
        let version = Version::of(&definition).map_err(Fault::Final)?;
        self.provide_image(task, &definition, &version.spec.container().image)
            .await?;
        let mut body = self.request(assigned, &version).await?;
        let networks = endpoints::connections(shared, assigned, &definition, &version.spec).await?;
        body["Labels"][NETWORKS] = networks.len().to_string().into();
        if let Some((name, first)) = networks.first() {
            body["HostConfig"]["NetworkMode"] = name.as_str().into();
            body["NetworkingConfig"] =
                json!({"EndpointsConfig": {name: {"DriverOpts": first.options}}});
        }
        let _turn = self.turns.acquire().await;
        match shared.engine.create(&assigned.name, &body).await {
            // The request of the previous agent is still in progress.
            Err(error) if error.to_string().contains("is already in use by container") => {
                return Err(transient(error));
            }
            created => created?,
        }
        // Before API 1.44, a container is created with one network only.
        for (name, connection) in networks.iter().skip(1) {
            shared
                .engine
                .connect(name, &assigned.name, connection)
                .await?;
        }
        Ok(())
    }

    async fn start(&self, assigned: &Assigned, container: &Container) -> Step {
        let (engine, id) = (&self.shared.engine, assigned.task.id);

        let mut why = "its preparation was interrupted".to_owned();
        if has_networks(container) && !self.has_rebooted(assigned) {
            writers::await_others(&self.shared, &self.assignment, assigned, container).await?;
            endpoints::remove_stale(&self.shared, id).await?;
            let _turn = self.turns.acquire().await;
            match engine.start(&container.id).await.map_err(Fault::from) {
                Err(Fault::Final(error)) if self.may_retry(id, &error) => why = error,
                Err(Fault::Final(error)) => {
                    return Err(Fault::Final(format!("starting container failed: {error}")));
                }
                started => return started,
            }
        }
        engine.remove(&container.id).await.map_err(transient)?;
        Err(Fault::Transient(why))
    }

    async fn admit(&self, assigned: &Assigned, container: &Container) -> Step {
        endpoints::admit(&self.shared, assigned, container).await
    }

    async fn stop(&self, assigned: &Assigned, container: &Container) -> Step {
        if assigned.task.is_wanted() {
            if !self.shared.backend.has_leader() {
                return Err(transient("no leader could replace it"));
            }
        } else if endpoints::is_in_service(&self.shared, &assigned.task) {
            sleep(Duration::from_millis(number(container, STOP_DELAY))).await;
        }
        endpoints::drain(&self.shared, &assigned.task).await?;
        self.shared
            .engine
            .stop(&container.id, container.config.stop_timeout.unsigned_abs())
            .await
            .map_err(transient)
    }

    fn defect(&self, assigned: &Assigned, container: &Container) -> Option<String> {
        let socket = container.config.labels.get(SOCKET);
        let is_replaced = |bound: &String| *bound != files::socket_identity(&self.shared.config);
        let health = &container.state.health;
        let is_unhealthy = container.state.status == "running"
            && health.failing_streak > 0
            && health.status == "unhealthy";
        let defect = if !container.is_started() {
            self.has_rebooted(assigned)
                .then_some("its node was rebooted")?
        } else if is_unhealthy {
            // Without a leader, nothing would replace it.
            self.shared
                .backend
                .has_leader()
                .then_some("unhealthy container: its health check fails")?
        } else if !has_networks(container) {
            "it was disconnected from a network"
        } else if socket.is_some_and(is_replaced) {
            "its Docker socket ended together with all of weft's processes"
        } else {
            return None;
        };
        Some(defect.to_owned())
    }

    fn release(&self, assigned: &Assigned) {
        lock(&self.failed_starts).remove(&assigned.task.id);
        files::erase(&self.shared.config, assigned.task.id);
    }
}
