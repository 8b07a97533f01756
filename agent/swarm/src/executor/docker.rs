//! Runs the containers of tasks with this host's Docker.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tracing::warn;
use weft_base::mutex::lock;
use weft_docker::TASK_DIGEST;
use weft_engine::labels::OWNER;
use weft_engine::messages;
use weft_engine::objects::{Container, Info};
use weft_engine::{EngineError, TIMEOUT, Turns};
use weft_model::workload::{Definition, MountStatus, Task};
use weft_model::{PublishMode, Revision, ServiceId, TaskId, View};
use weft_policy::labels::digest;
use weft_tasks::container::{self, HostPaths};
use weft_tasks::short_line;
use weft_tasks::template::Context;
use weft_tasks::version::Version;

use super::image::{Provided, Pull};
use super::mounts::{self, TaskMounts};
use super::ports::InspectedPorts;
use super::runner::{End, Fault, Progress, Runtime, Step, transient};
use super::{bridge, endpoints, files, sightings, volumes, writers};
use crate::feed::{self, Assigned, Assignment, FileContent, Question};
use crate::shared::Shared;

/// Labels of a container: the number of its networks, its stop delay in milliseconds, the socket that it binds, how it
/// differs from its spec, and the ID of its pinned image.
const NETWORKS: &str = "weft.networks";
const STOP_DELAY: &str = "weft.stop-delay-ms";
const SOCKET: &str = "weft.socket";
const WARNING: &str = "weft.warning";
const IMAGE: &str = "weft.image";

/// Containers that are created or started at the same time. More would only slow each other down, until they time out.
const AT_ONCE: usize = 8;
/// Starts of one task that may fail because of its networks.
const NETWORK_ATTEMPTS: u32 = 3;
/// Time for this node's view to include a task's service.
const VIEW_TIMEOUT: Duration = Duration::from_secs(5);

/// What the tasks of one definition share.
struct PerDefinition {
    pull: Pull,
    /// Many replicas of one service must not queue ahead of all others, least of all if their starts hang.
    turns: Semaphore,
}

pub(super) struct Docker {
    shared: Arc<Shared>,
    assignment: watch::Receiver<Option<Arc<Assignment>>>,
    definitions: Mutex<BTreeMap<(ServiceId, Revision), Arc<PerDefinition>>>,
    failed_starts: Mutex<BTreeMap<TaskId, u32>>,
    turns: Turns,
    pub(super) inspected: watch::Sender<BTreeMap<TaskId, InspectedPorts>>,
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

/// A build can take the name of the pinned image just before the container is created.
fn has_its_image(container: &Container) -> bool {
    let pinned = container.config.labels.get(IMAGE);
    pinned.is_none_or(|id| id.is_empty() || *id == container.image)
}

impl Docker {
    pub(super) fn new(
        shared: Arc<Shared>,
        assignment: watch::Receiver<Option<Arc<Assignment>>>,
    ) -> Self {
        Self {
            shared,
            assignment,
            definitions: Mutex::default(),
            failed_starts: Mutex::default(),
            turns: Turns::new(AT_ONCE),
            inspected: watch::Sender::default(),
        }
    }

    pub(super) fn forget_unassigned(&self, assignment: &Assignment) {
        self.inspected
            .send_modify(|all| all.retain(|id, _| assignment.tasks.contains_key(id)));
        lock(&self.definitions).retain(|key, _| {
            assignment
                .tasks
                .values()
                .any(|it| (it.task.service, it.task.plan.definition) == *key)
        });
    }

    fn for_definition(&self, task: &Task) -> Arc<PerDefinition> {
        let mut all = lock(&self.definitions);
        let entry = all.entry((task.service, task.plan.definition));
        let new = || PerDefinition {
            pull: Pull::default(),
            turns: Semaphore::new(AT_ONCE),
        };
        entry.or_insert_with(|| Arc::new(new())).clone()
    }

    /// Creates or starts a container when its turn has come.
    async fn in_turn<T>(&self, task: &Task, request: impl Future<Output = T>) -> T {
        let own = self.for_definition(task);
        let _turn = own.turns.acquire().await;
        self.turns.run(request).await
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

    /// Keeps the ports closed that the service had given up before a restore brought its former spec back.
    async fn omit_closed_ports(
        &self,
        service: ServiceId,
        version: &Version,
        body: &mut Value,
    ) -> Step<()> {
        let mut ports = version.spec.ports(PublishMode::Host).peekable();
        if ports.peek().is_none() {
            return Ok(());
        }
        // The assignment may arrive before the view of the restored cluster.
        if !self.shared.backend.catch_up().await {
            return Err(transient("no leader confirms the ports of the service"));
        }
        let Some(by_target) = body["HostConfig"]["PortBindings"].as_object_mut() else {
            return Ok(());
        };
        for port in ports {
            let Some((protocol, published)) = port.key() else {
                continue;
            };
            let is_closed = |view: &View| view.is_task_port_closed(service, (protocol, published));
            let target = format!("{}/{protocol}", port.target_port);
            if self.shared.plugin().with_view(is_closed)
                && let Some(Value::Array(bindings)) = by_target.get_mut(&target)
            {
                let number = published.to_string();
                bindings.retain(|binding| binding["HostPort"] != number);
            }
        }
        // For an empty list, Docker publishes the target on a free port.
        by_target.retain(|_, bindings| bindings.as_array().is_none_or(|all| !all.is_empty()));
        Ok(())
    }

    /// Writes the task's files, and returns the request that creates its container without networks.
    async fn request(
        &self,
        assigned: &Assigned,
        version: &Version,
        image: Provided,
    ) -> Step<Value> {
        let (config, id, context) = (
            &self.shared.config,
            assigned.task.id,
            self.context(assigned, version),
        );
        let mut spec =
            container::expand(version.spec.container(), &context).map_err(Fault::Final)?;
        volumes::check(&self.shared.engine, &spec).await?;
        mounts::inherit(&self.shared, &mut spec, &assigned.task, &image.name).await?;
        let mut contents = Vec::new();
        for (file, path, _) in spec.files().collect::<Vec<_>>() {
            let missing = || Fault::Final(format!("the secret or config for {path} was removed"));
            let question = Question::File(id, file.parse().map_err(|_| missing())?);
            let content: Option<FileContent> = feed::ask(&self.shared, &question)
                .await
                .map_err(transient)?;
            contents.push(content.ok_or_else(missing)?);
        }
        let engine = &self.shared.engine;
        let remapped = if contents.is_empty() {
            None
        } else {
            let info: Info = engine.get("/info", TIMEOUT).await.map_err(transient)?;
            info.remapped_root()
        };
        let root = remapped.unwrap_or_default();
        files::write(config, id, &spec, &context, &contents, root).map_err(Fault::Final)?;
        let paths = HostPaths {
            files: &files::directory(config, id),
            engine_socket: &config.docker.socket,
            task_socket: &config.task_socket(),
        };
        let mut body = container::request(version, &spec, &context, paths).map_err(Fault::Final)?;
        self.omit_closed_ports(assigned.task.service, version, &mut body)
            .await?;
        let mut mounts = body["HostConfig"]["Mounts"]
            .as_array()
            .into_iter()
            .flatten();
        if mounts.any(|mount| mount["Source"].as_str() == paths.task_socket.to_str()) {
            crate::sockets::share(config).map_err(Fault::Final)?;
            body["Labels"][SOCKET] = files::socket_identity(config).into();
        }
        body["Image"] = image.name.into();
        // Always set, or they could come from an image that was committed from a task.
        body["Labels"][IMAGE] = image.id.unwrap_or_default().into();
        body["Labels"][WARNING] = image.warning.unwrap_or_default().into();
        body["Labels"][mounts::IS_JOB] = version.spec.mode.is_job().to_string().into();
        body["Labels"][OWNER] = self.shared.owner().into();
        body["Labels"][STOP_DELAY] = version.options.stop_delay.as_millis().to_string().into();
        Ok(body)
    }

    fn mounts_of<'a>(&'a self, container: &'a Container) -> TaskMounts<'a> {
        TaskMounts {
            shared: &self.shared,
            assignment: &self.assignment,
            container,
        }
    }

    /// Returns the directory with a task's secrets and configs.
    fn files(&self, assigned: &Assigned) -> PathBuf {
        files::directory(&self.shared.config, assigned.task.id)
    }

    /// Whether a task's files are gone, which happens in a reboot.
    fn has_rebooted(&self, assigned: &Assigned) -> bool {
        !self.files(assigned).exists()
    }

    /// Whether a failed start deserves a new container: the agent, the leader or Docker's network was away.
    fn may_retry(&self, task: TaskId, error: &str) -> bool {
        let mut all = lock(&self.failed_starts);
        let count = all.entry(task).or_default();
        // Without a leader every start fails, so those attempts do not count.
        *count += u32::from(self.shared.backend.has_leader());
        *count < NETWORK_ATTEMPTS
            && (messages::blames_weft(error) || messages::lacks_network(error))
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
                if task != Some(assigned.task.id) {
                    return Ok(None);
                }
                if container.state.status != "created"
                    && let Err(error) = files::hide(&self.files(assigned))
                {
                    warn!(task = assigned.name, %error, "cannot hide the files of a task");
                }
                let ports = InspectedPorts::of(&container);
                self.inspected.send_if_modified(|all| {
                    all.insert(assigned.task.id, ports.clone()) != Some(ports)
                });
                Ok(Some(container))
            }
            Err(EngineError::NotFound(_)) => Ok(None),
            Err(error) => Err(transient(error)),
        }
    }

    async fn prepare(&self, assigned: &Assigned, progress: &Progress) -> Step {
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
        if !version.spec.container().mounts.is_empty() {
            // The planner should learn of lost data before it stops a predecessor.
            shared.storage_changed.notify_one();
        }
        let (pull, credentials) = (&self.for_definition(task).pull, &definition.registry_auth.0);
        let image = pull
            .image_of_task(shared, task.id, &version, credentials, progress)
            .await?;
        let mut body = self.request(assigned, &version, image).await?;
        let networks = endpoints::connections(shared, assigned, &definition, &version.spec).await?;
        body["Labels"][NETWORKS] = networks.len().to_string().into();
        body["Labels"][TASK_DIGEST] = digest(&version.spec.container().labels).into();
        if let Some((name, first)) = networks.first() {
            body["HostConfig"]["NetworkMode"] = name.as_str().into();
            body["NetworkingConfig"] =
                json!({"EndpointsConfig": {name: {"DriverOpts": first.options}}});
        }
        match self
            .in_turn(task, shared.engine.create(&assigned.name, &body))
            .await
        {
            // The request of the previous agent is still in progress.
            Err(error) if messages::is_name_in_use(&error.to_string()) => {
                return Err(transient(error));
            }
            // A prune has just removed the image.
            Err(error @ EngineError::NotFound(_))
                if version.release.is_pinned() && messages::lacks_image(&error.to_string()) =>
            {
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
        if has_networks(container) && has_its_image(container) && !self.has_rebooted(assigned) {
            writers::await_others(&self.shared, &self.assignment, assigned, container).await?;
            endpoints::remove_stale(&self.shared, id).await?;
            sightings::verify(&self.shared, &assigned.task).await?;
            let start = async {
                // The inspection that follows the start hides them again.
                files::expose(&self.files(assigned)).map_err(|error| {
                    Fault::Final(format!("cannot provide its secrets and configs: {error}"))
                })?;
                bridge::start(&self.shared, container).await
            };
            match self.in_turn(&assigned.task, start).await {
                Err(Fault::Final(error)) if self.may_retry(id, &error) => why = error,
                // The remedy comes first, because Docker's text is long and may be cut.
                Err(Fault::Final(error)) if messages::lacks_chain(&error) => {
                    return Err(Fault::Final(format!(
                        "starting container failed: Docker's firewall rules are missing; \
                         run 'systemctl restart docker' on this node ({error})"
                    )));
                }
                Err(Fault::Final(error)) => {
                    let error = messages::without_arguments(&error);
                    return Err(Fault::Final(format!("starting container failed: {error}")));
                }
                started => return started,
            }
        }
        engine.remove(&container.id).await.map_err(transient)?;
        Err(Fault::Transient(why))
    }

    async fn announce(&self, assigned: &Assigned, container: &Container) -> Step {
        endpoints::announce(&self.shared, &assigned.task, container).await
    }

    async fn admit(&self, assigned: &Assigned, container: &Container, progress: &Progress) -> Step {
        endpoints::admit(&self.shared, assigned, container, progress).await
    }

    async fn watch(&self, assigned: &Assigned, container: &Container, since_ms: u64) {
        super::listening::watch(&self.shared, &assigned.task, container, since_ms).await;
    }

    async fn stop(&self, assigned: &Assigned, container: &Container) -> Step {
        if assigned.task.is_wanted() {
            if !self.shared.backend.has_leader() {
                return Err(transient("no leader could replace it"));
            }
        } else if endpoints::is_in_service(&self.shared, &assigned.task) {
            sleep(Duration::from_millis(number(container, STOP_DELAY))).await;
        }
        // A node may be forced to leave without its managers.
        if self.shared.backend.has_leader() || !self.shared.is_leaving() {
            endpoints::drain(&self.shared, &assigned.task).await?;
        }
        self.shared
            .engine
            .stop(&container.id, container.config.stop_timeout.unsigned_abs())
            .await
            .map_err(transient)
    }

    fn defect(&self, assigned: &Assigned, container: &Container) -> Option<End> {
        let socket = container.config.labels.get(SOCKET);
        let is_replaced = |bound: &String| *bound != files::socket_identity(&self.shared.config);
        let health = &container.state.health;
        let is_unhealthy = container.state.status == "running"
            && health.failing_streak > 0
            && health.status == "unhealthy";
        if !container.is_started() {
            self.has_rebooted(assigned)
                .then(|| End::Interruption("its node was rebooted".into()))
        } else if is_unhealthy {
            // Without a leader, nothing would replace it.
            let failure = || {
                let output = health.output();
                let colon = if output.is_empty() { "" } else { ": " };
                End::Failure(short_line(&format!(
                    "unhealthy container: its health check fails{colon}{output}"
                )))
            };
            self.shared.backend.has_leader().then(failure)
        } else if !has_networks(container) {
            Some(End::Failure("it was disconnected from a network".into()))
        } else if socket.is_some_and(is_replaced) {
            let why = "its Docker socket ended together with all of weft's processes";
            Some(End::Interruption(why.into()))
        } else {
            None
        }
    }

    fn warning(&self, container: &Container) -> String {
        container
            .config
            .labels
            .get(WARNING)
            .cloned()
            .unwrap_or_default()
    }

    fn mounts(&self, container: &Container, known: &[MountStatus]) -> Vec<MountStatus> {
        self.mounts_of(container).list(known)
    }

    async fn examine_mounts(
        &self,
        container: &Container,
        known: &[MountStatus],
    ) -> Step<Vec<MountStatus>> {
        self.mounts_of(container).examine(known).await
    }

    async fn changed_mounts(
        &self,
        container: &Container,
        known: &[MountStatus],
    ) -> Step<Vec<MountStatus>> {
        self.mounts_of(container).changed(known).await
    }

    fn has_restarted_since(&self, container: &Container) -> bool {
        let started = container.state.started_at.parse::<jiff::Timestamp>().ok();
        let started = started.and_then(|time| SystemTime::try_from(time).ok());
        let times = self.shared.engine.started_at().zip(started);
        times.is_some_and(|(engine, container)| engine > container)
    }

    fn release(&self, assigned: &Assigned) {
        lock(&self.failed_starts).remove(&assigned.task.id);
        if let Err(error) = files::erase(&self.files(assigned)) {
            warn!(task = assigned.name, %error, "cannot erase the files of a task");
        }
    }
}
