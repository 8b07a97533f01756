//! State that all parts of this crate share.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use ring::rand::{SecureRandom, SystemRandom};
use tokio::sync::watch;
use weft_api::plugin::PluginBackend;
use weft_api::types::ApiError;
use weft_base::mutex::lock;
use weft_engine::Engine;
use weft_host::config::Config;
use weft_model::workload::Workloads;
use weft_model::{Labels, NodeId, TaskId, View, WatchItem};
use weft_tasks::version::Versions;

use crate::backend::SwarmBackend;

pub(crate) struct Shared {
    pub(crate) backend: Arc<dyn SwarmBackend>,
    pub(crate) config: Config,
    pub(crate) engine: Engine,
    /// Notified after changes of workloads, nodes, networks and the leadership.
    pub(crate) changed: watch::Sender<()>,
    /// For how long nodes have been down. On managers, a stopped Docker counts too.
    pub(crate) down: Mutex<BTreeMap<NodeId, Duration>>,
    versions: Mutex<Arc<Versions>>,
}

impl Shared {
    pub(crate) fn new(backend: Arc<dyn SwarmBackend>, config: Config) -> Self {
        Self {
            backend,
            engine: Engine::new(config.docker.socket.clone()),
            config,
            changed: watch::Sender::new(()),
            down: Mutex::default(),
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

    pub(crate) fn versions(&self, workloads: &Workloads) -> Arc<Versions> {
        let mut versions = lock(&self.versions);
        *versions = Arc::new(versions.refreshed(workloads));
        versions.clone()
    }

    /// Returns the value of the label [`weft_engine::OWNER`] on this agent's containers.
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
