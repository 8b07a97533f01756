//! Removes the containers and files of tasks that the cluster has forgotten.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::timeout;
use tracing::debug;
use weft_engine::labels::{NODE_ID, OWNER, SERVICE_NAME};
use weft_engine::objects::Listed;
use weft_engine::{EngineError, TIMEOUT};
use weft_model::{Revision, TaskId};

use super::{Executor, files, mounts};
use crate::feed::{self, Assignment, Question};
use crate::shared::Shared;

/// Interval while something is left to do.
const RETRY: Duration = Duration::from_secs(2);
/// Containers that are stopped or removed at the same time.
const AT_ONCE: usize = 128;
/// Services in a report of forgotten tasks.
const REPORTED: usize = 128;
/// Key of the warning about strays in the status.
const STRAYS: &str = "stray tasks";

/// The stops and removals in progress, by task. Each takes its own time, so none delays another.
type Endings = BTreeMap<TaskId, JoinHandle<()>>;

/// Forgotten tasks that still run. On shared storage, their successors on other nodes must wait for them.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Forgotten {
    /// Of the assignment that lacks them.
    pub(super) revision: Revision,
    /// Names of their services, in lower case.
    pub(super) services: BTreeSet<String>,
}

impl Executor {
    pub(super) async fn sweep(&self) {
        let mut endings = Endings::new();
        loop {
            self.sweep_due.notified().await;
            let is_connected = || {
                self.shared
                    .backend
                    .docker_report()
                    .borrow()
                    .revision
                    .is_some()
            };
            while is_connected() {
                endings.retain(|_, ending| !ending.is_finished());
                match self.sweep_once(&mut endings).await {
                    Ok(true) => break,
                    Ok(false) => {}
                    Err(error) => debug!(%error, "cannot remove former tasks yet"),
                }
                let _ = timeout(RETRY, self.sweep_due.notified()).await;
            }
        }
    }

    /// Returns whether nothing is left to do.
    async fn sweep_once(&self, endings: &mut Endings) -> Result<bool, EngineError> {
        let shared = &self.shared;
        let owner = format!("{OWNER}={}", shared.owner());
        let directories = files::list(&shared.config);
        let listed = shared.engine.containers("label", &owner, TIMEOUT).await?;
        // Read last, so that it has the task of every new container and directory.
        let Some(assignment) = self.assignment() else {
            return Ok(true);
        };
        self.note_forgotten(&listed, &assignment);
        let (mut left, mut strays) = (BTreeSet::new(), Vec::new());
        for container in &listed {
            let Some(id) = shared.task_of(container.name(), &container.labels) else {
                continue;
            };
            let row = assignment.tasks.get(&id);
            let runs = matches!(container.state.as_str(), "running" | "paused");
            if row.is_some_and(|row| !runs || !row.task.status.state.has_ended()) {
                continue;
            }
            left.insert(id);
            if endings.contains_key(&id) {
                continue;
            }
            if runs && row.is_none() && self.is_stray(container).await {
                strays.push(container.name().to_owned());
            } else if endings.len() < AT_ONCE {
                let removal = row.is_none().then(|| assignment.clone());
                let ending = end(shared.clone(), container.id.clone(), removal);
                endings.insert(id, weft_base::task::spawn(ending));
            }
        }
        for id in directories
            .into_iter()
            .filter(|id| !assignment.tasks.contains_key(id) && !left.contains(id))
        {
            files::remove(&shared.config, id);
        }
        let reason = "the restored cluster does not know its service";
        let remedy = "deploy the service again, or remove the container";
        shared.warn_of_containers(STRAYS, &strays, reason, remedy);
        Ok(left.is_empty())
    }

    /// Returns `None` while the node must not count as up: after a restore, its first report must name these tasks.
    pub(super) fn forgotten_report(&self, assignment: &Assignment) -> Option<BTreeSet<String>> {
        let known = assignment.engine.as_ref().filter(|it| it.is_up);
        match (self.forgotten.borrow().as_ref(), known) {
            (Some(own), _) if known.is_some() || own.revision == assignment.revision => {
                Some(own.services.clone())
            }
            (_, Some(known)) => Some(known.forgotten.clone()),
            _ => {
                self.sweep_due.notify_one();
                None
            }
        }
    }

    fn note_forgotten(&self, listed: &[Listed], assignment: &Assignment) {
        let writers = listed.iter().filter(|container| {
            let task = self.shared.task_of(container.name(), &container.labels);
            container.is_started()
                && container.mounts.iter().any(|mount| mount.is_writable)
                && task.is_some_and(|id| !assignment.tasks.contains_key(&id))
        });
        let names = BTreeSet::from_iter(writers.filter_map(|it| it.labels.get(SERVICE_NAME)));
        let now = Forgotten {
            revision: assignment.revision,
            services: names
                .iter()
                .take(REPORTED)
                .map(|name| name.to_lowercase())
                .collect(),
        };
        self.forgotten
            .send_if_modified(|known| known.replace(now.clone()) != Some(now));
    }

    /// Whether a restore has lost a running task with its whole service. It continues, because nothing would replace it.
    /// In no other case does the cluster forget a member's task before it has ended.
    async fn is_stray(&self, container: &Listed) -> bool {
        let this = self
            .shared
            .backend
            .local_node()
            .map(|node| node.to_string());
        let name = container
            .labels
            .get(SERVICE_NAME)
            .cloned()
            .unwrap_or_default();
        container.labels.get(NODE_ID) == this.as_ref()
            && feed::ask(&self.shared, &Question::HasWorkload(name)).await != Ok(true)
    }
}

/// Stops a container within its grace period. With the assignment that lacks its task, it also removes the container.
async fn end(shared: Arc<Shared>, id: String, removal: Option<Arc<Assignment>>) {
    let engine = &shared.engine;
    let ending = async {
        let container = engine.container(&id).await?;
        engine
            .stop(&id, container.config.stop_timeout.unsigned_abs())
            .await?;
        let Some(assignment) = removal else {
            return Ok(());
        };
        if mounts::has_data(&shared, &container, &assignment).await? {
            engine.remove_keeping_volumes(&id).await
        } else {
            engine.remove(&id).await
        }
    };
    if let Err(error) = ending.await {
        debug!(%error, "cannot end a former task yet");
    }
}
