//! Removes the containers and files of tasks that the cluster has forgotten.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tokio::time::timeout;
use tracing::debug;
use weft_api::plugin::Findings;
use weft_base::mutex::lock;
use weft_engine::objects::Listed;
use weft_engine::{EngineError, OWNER, TIMEOUT};
use weft_model::TaskId;
use weft_tasks::container::{NODE_ID, SERVICE_NAME};

use super::{Executor, files};
use crate::feed::{self, Assignment, Question};

/// Interval while something is left to do.
const RETRY: Duration = Duration::from_secs(2);
/// Containers that are stopped at the same time, and their time to end in seconds.
const AT_ONCE: usize = 128;
const GRACE_S: u64 = 10;
/// Key of the warning about strays in the status.
const STRAYS: &str = "stray tasks";

impl Executor {
    pub(super) async fn sweep(&self) {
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
                match self.sweep_once().await {
                    Ok(true) => break,
                    Ok(false) => {}
                    Err(error) => debug!(%error, "cannot remove former tasks yet"),
                }
                let _ = timeout(RETRY, self.sweep_due.notified()).await;
            }
        }
    }

    /// Returns whether nothing is left to do.
    async fn sweep_once(&self) -> Result<bool, EngineError> {
        let shared = &self.shared;
        let owner = format!("{OWNER}={}", shared.owner());
        let directories = files::list(&shared.config);
        let listed = shared.engine.containers("label", &owner, TIMEOUT).await?;
        // Read last, so that it has the task of every new container and directory.
        let Some(assignment) = self.assignment() else {
            return Ok(true);
        };
        let own = listed
            .iter()
            .filter_map(|it| Some((shared.task_of(it.names.first()?, &it.labels)?, it)));
        let results: Vec<_> = own
            .map(|(id, container)| self.sweep_container(&assignment, id, container))
            .collect();
        let results: Vec<_> = stream::iter(results)
            .buffer_unordered(AT_ONCE)
            .collect()
            .await;
        let strays: Vec<_> = results.into_iter().collect::<Result<_, _>>()?;
        let (kept, names): (BTreeSet<TaskId>, Vec<String>) = strays.into_iter().flatten().unzip();
        for id in directories
            .into_iter()
            .filter(|id| !assignment.tasks.contains_key(id) && !kept.contains(id))
        {
            files::remove(&shared.config, id);
        }
        (self.has_tasks)(!kept.is_empty() || !lock(&self.runners).is_empty());
        self.warn_of(&names);
        Ok(kept.is_empty())
    }

    /// Returns the container's task and name if it is a stray.
    async fn sweep_container(
        &self,
        assignment: &Assignment,
        id: TaskId,
        container: &Listed,
    ) -> Result<Option<(TaskId, String)>, EngineError> {
        let (engine, row) = (&self.shared.engine, assignment.tasks.get(&id));
        if matches!(container.state.as_str(), "running" | "paused") {
            if row.is_none() && self.is_stray(container).await {
                return Ok(Some((id, container.names.concat().replace('/', ""))));
            }
            if row.is_none_or(|row| row.task.status.state.has_ended()) {
                engine.stop(&container.id, GRACE_S).await?;
            }
        }
        if row.is_none() {
            engine.remove(&container.id).await?;
        }
        Ok(None)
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

    fn warn_of(&self, names: &[String]) {
        let warning = "the restored cluster does not know its service; deploy the service again, or remove the container";
        let findings = (!names.is_empty()).then(|| Findings {
            name: names.join(", "),
            warnings: vec![warning.to_owned()],
            ..Findings::default()
        });
        self.shared
            .backend
            .docker_report()
            .send_if_modified(|report| {
                let all = &mut Arc::make_mut(report).containers;
                let former = all.remove(STRAYS);
                all.extend(
                    findings
                        .clone()
                        .map(|findings| (STRAYS.to_owned(), findings)),
                );
                former != findings
            });
    }
}
