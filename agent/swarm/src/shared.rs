//! State that all parts of this crate share.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use ring::rand::{SecureRandom, SystemRandom};
use serde_json::Value;
use tokio::sync::{Notify, Semaphore, watch};
use weft_api::plugin::{Findings, PluginBackend};
use weft_api::types::{ApiError, Event, EventAction, EventType};
use weft_base::http::budget::BodyBudget;
use weft_base::mutex::lock;
use weft_engine::{Engine, EngineError};
use weft_host::config::Config;
use weft_model::cause::{Advice, Cause};
use weft_model::protocol::Feature;
use weft_model::workload::{Task, Workloads};
use weft_model::{LABEL_LISTENS, LABEL_TASK, Labels, NodeId, TaskId, View, WatchItem};
use weft_tasks::image_use::ImageUse;
use weft_tasks::plan::{Input, LOST_AFTER};
use weft_tasks::version::Versions;

use crate::activity::Activity;
use crate::backend::{Departure, SwarmBackend};
use crate::execs::Execs;
use crate::image_names::ImageNames;
use crate::storage::Storage;
use crate::transfers::Transfers;

/// Clients that read logs or events at the same time.
pub(crate) const READERS: usize = 512;
/// Streams of logs from other nodes. Each may hold its flow-control window in memory.
pub(crate) const LOG_STREAMS: usize = 2048;
/// Open requests about containers on other nodes. Each may hold its window in memory.
pub(crate) const REMOTE_REQUESTS: usize = 512;
/// Largest body of a request outside of sessions, which carry archives and input.
pub(crate) const BODY_BYTES: usize = 16 << 20;
/// Time limit for such a body. Its client may be at the other end of an SSH connection.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// The latest events of the cluster, as numbered lines.
pub(crate) type ClusterEvents = VecDeque<(u64, String)>;

pub(crate) struct Shared {
    pub(crate) backend: Arc<dyn SwarmBackend>,
    pub(crate) config: Config,
    pub(crate) engine: Engine,
    /// Notified after changes of workloads, nodes, networks and the leadership.
    pub(crate) changed: watch::Sender<()>,
    /// For how long nodes have been down. On managers, a stopped Docker counts too.
    pub(crate) down: Mutex<BTreeMap<NodeId, Duration>>,
    /// Docker's last answer to `/version`.
    pub(crate) engine_version: Mutex<Option<Value>>,
    /// Whether networks of the engine, by their IDs, are copies of the cluster's. That never changes.
    pub(crate) copies: Mutex<BTreeMap<String, bool>>,
    pub(crate) events: watch::Sender<ClusterEvents>,
    pub(crate) activity: Activity,
    pub(crate) readers: Arc<Semaphore>,
    pub(crate) log_streams: Semaphore,
    pub(crate) remote_requests: Arc<Semaphore>,
    pub(crate) bodies: BodyBudget,
    pub(crate) execs: Execs,
    pub(crate) transfers: Transfers,
    pub(crate) image_names: ImageNames,
    pub(crate) storage: Storage,
    /// Notified when volumes or paths may have changed.
    pub(crate) storage_changed: Notify,
    /// Held while this manager checks whether a node's tasks have moved.
    pub(crate) evacuation_check: tokio::sync::Mutex<()>,
    versions: Mutex<Arc<Versions>>,
}

impl Shared {
    pub(crate) fn new(backend: Arc<dyn SwarmBackend>, config: Config) -> Self {
        Self {
            backend,
            engine: Engine::new(config.docker.socket.clone()),
            storage: Storage::new(config.docker.socket.clone()),
            storage_changed: Notify::new(),
            config,
            changed: watch::Sender::new(()),
            down: Mutex::default(),
            engine_version: Mutex::default(),
            copies: Mutex::default(),
            events: watch::Sender::default(),
            activity: Activity::default(),
            readers: Arc::new(Semaphore::new(READERS)),
            log_streams: Semaphore::new(LOG_STREAMS),
            remote_requests: Arc::new(Semaphore::new(REMOTE_REQUESTS)),
            bodies: BodyBudget::new(BODY_BYTES, BODY_TIMEOUT),
            execs: Execs::default(),
            transfers: Transfers::default(),
            image_names: ImageNames::default(),
            evacuation_check: tokio::sync::Mutex::default(),
            versions: Mutex::default(),
        }
    }

    pub(crate) fn plugin(&self) -> &dyn PluginBackend {
        &*self.backend
    }

    /// Returns the view, for readers that would hold its lock for too long.
    pub(crate) async fn view(&self) -> Arc<View> {
        match self.backend.watch().next().await {
            Some(WatchItem::Snapshot(view)) => view,
            _ => Arc::default(),
        }
    }

    /// Waits until a condition on this node's view holds.
    pub(crate) async fn until(&self, holds: impl Fn() -> bool) {
        let mut items = self.backend.watch();
        while items.next().await.is_some() && !holds() {}
    }

    /// Returns the name of a node, or its ID if it has been removed.
    pub(crate) fn name_of(&self, node: NodeId) -> String {
        let name = |view: &View| Some(view.nodes.get(&node)?.name.clone());
        let name = self.plugin().with_view(name);
        name.unwrap_or_else(|| node.to_string())
    }

    /// Returns an event about an object, whose ID is `id`, at the current revision.
    pub(crate) fn event(&self, object: EventType, id: impl ToString, reason: String) -> Event {
        let revision = self.plugin().with_view(|view| view.revision);
        Event {
            reason: Some(reason),
            ..Event::new(revision, object, EventAction::Changed, id)
        }
    }

    /// Reads who uses which image; `None` unless this node is a manager.
    pub(crate) async fn image_use<T>(&self, read: impl FnOnce(ImageUse<'_>) -> T) -> Option<T> {
        let (workloads, view) = (self.backend.workloads()?, self.view().await);
        Some(read(ImageUse {
            view: &view,
            workloads: &workloads,
            versions: &self.versions(&workloads),
        }))
    }

    pub(crate) fn is_engine_hung(&self) -> bool {
        self.backend.docker_report().borrow().is_hung
    }

    /// Waits for an answer of Docker, unless or until it hangs.
    pub(crate) async fn unless_hung<T>(
        &self,
        request: impl Future<Output = Result<T, EngineError>>,
    ) -> Result<T, EngineError> {
        let mut report = self.backend.docker_report().subscribe();
        tokio::select! {
            biased;
            Ok(()) = async { report.wait_for(|now| now.is_hung).await.map(drop) } => {
                Err(EngineError::Unreachable("it does not answer".to_owned()))
            }
            answer = request => answer,
        }
    }

    /// Fails if a node counts as down.
    pub(crate) fn check_up(&self, node: NodeId) -> Result<(), String> {
        if self.plugin().with_view(|view| view.is_down(node)) {
            return Err("it is down".to_owned());
        }
        Ok(())
    }

    /// Whether a node has been down for so long that its tasks move.
    pub(crate) fn is_lost(&self, node: NodeId) -> bool {
        lock(&self.down).get(&node) >= Some(&LOST_AFTER)
    }

    /// Shows a warning about these containers in the status, in place of the last one with this key.
    pub(crate) fn warn_of_containers(
        &self,
        key: &str,
        names: &[String],
        reason: &str,
        remedy: &str,
    ) {
        let findings = (!names.is_empty()).then(|| Findings {
            name: names.join(", "),
            warnings: vec![Advice::new(Cause::Container, reason, remedy)],
            ..Findings::default()
        });
        self.backend.docker_report().send_if_modified(|report| {
            let all = &mut Arc::make_mut(report).containers;
            let former = all.remove(key);
            all.extend(findings.clone().map(|findings| (key.to_owned(), findings)));
            former != findings
        });
    }

    pub(crate) fn is_leaving(&self) -> bool {
        matches!(
            *self.backend.departure().borrow(),
            Departure::Stopping | Departure::Stopped
        )
    }

    /// Reads the cluster as the planner does. That takes long in a large one, so it needs a blocking thread.
    pub(crate) fn with_plan_input<T>(
        &self,
        workloads: &Workloads,
        seed: u64,
        read: impl FnOnce(Input<'_>) -> T,
    ) -> T {
        let nodes = self.plugin().with_view(|view| view.nodes.clone());
        let reports_listeners = self
            .plugin()
            .with_view(|view| view.has(Feature::SilentReleases));
        let mut down = lock(&self.down).clone();
        // The measurement may be older than these rows.
        down.retain(|id, _| nodes.get(id).is_some_and(|node| !workloads.is_up(node)));
        read(Input {
            workloads,
            versions: &self.versions(workloads),
            nodes: &nodes,
            down: &down,
            listens: &|task| reports_listeners && self.listens(task),
            now_ms: now_ms(),
            seed,
        })
    }

    /// Whether the cluster can store which mounts tasks have changed.
    pub(crate) fn reports_mounts(&self) -> bool {
        self.plugin()
            .with_view(|view| view.has(Feature::ChangedMounts))
    }

    fn listens(&self, task: &Task) -> bool {
        let id = task.id.to_string();
        self.plugin().with_index(|_, index| {
            let mut rows = task
                .plan
                .node
                .into_iter()
                .flat_map(|node| index.endpoints_on(node));
            rows.any(|row| {
                row.labels.get(LABEL_TASK) == Some(&id) && row.labels.contains_key(LABEL_LISTENS)
            })
        })
    }

    pub(crate) fn versions(&self, workloads: &Workloads) -> Arc<Versions> {
        let mut versions = lock(&self.versions);
        *versions = Arc::new(versions.refreshed(workloads));
        versions.clone()
    }

    /// Returns the value of the label [`weft_engine::labels::OWNER`] on this agent's containers.
    pub(crate) fn owner(&self) -> String {
        self.config.run_dir.display().to_string()
    }

    /// Returns the task of a container that this agent has created.
    pub(crate) fn task_of(&self, name: &str, labels: &Labels) -> Option<TaskId> {
        weft_docker::task_of(&self.config.run_dir, name, labels)
    }
}

pub(crate) fn now_ms() -> u64 {
    weft_host::facts::now_ms().try_into().unwrap_or_default()
}

pub(crate) fn random<const N: usize>() -> Result<[u8; N], ApiError> {
    let mut bytes = [0; N];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled
        .map(|()| bytes)
        .map_err(|_| ApiError::failed("the system's random number generator failed"))
}
