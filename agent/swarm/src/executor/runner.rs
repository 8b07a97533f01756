//! Takes one task through its states.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::info;
use weft_base::backoff::Backoff;
use weft_engine::objects::Container;
use weft_model::TaskId;
use weft_model::workload::{Desired, MountStatus, TaskState, TaskStatus};
use weft_tasks::short_line;

use crate::feed::Assigned;
use crate::shared::now_ms;

const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(3));
/// Interval of looking at a container that neither an event nor the [`survey`](super::survey) has pointed to.
const RESYNC: Duration = Duration::from_secs(600);
/// Consecutive failures from which the status names their reason.
const PERSISTENT: u32 = 3;
/// Times after which the status names a step that has not returned.
const SLOW_PREPARATION: Duration = Duration::from_secs(120);
const SLOW_START: Duration = Duration::from_secs(20);
const SLOW_ADMISSION: Duration = Duration::from_secs(180);
/// Released, so filters of `--log-level` may name it.
const LOG_TARGET: &str = "weft_swarm::executor::worker";

/// The latest status of each task, reported or not.
pub(super) type Statuses = watch::Sender<BTreeMap<TaskId, TaskStatus>>;

/// Why a step has failed.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Fault {
    /// Docker or the cluster is unavailable. The step is repeated.
    Transient(String),
    /// The task cannot run, or the transfer fails.
    Final(String),
}

pub(super) type Step<T = ()> = Result<T, Fault>;

/// Takes short texts about a step that advances.
pub(super) type Progress = watch::Sender<String>;

pub(super) fn transient(error: impl ToString) -> Fault {
    Fault::Transient(error.to_string())
}

/// Why a task that should run ends.
pub(super) enum End {
    /// It counts as an attempt of the restart policy.
    Failure(String),
    /// Its host has caused it, so it is neither a success nor an attempt.
    Interruption(String),
}

/// Runs containers. Every operation may be repeated or abandoned.
pub(super) trait Runtime: Send + Sync + 'static {
    /// Returns the task's container, if it exists.
    fn inspect(&self, task: &Assigned) -> impl Future<Output = Step<Option<Container>>> + Send;
    /// Creates it, with its image and files.
    fn prepare(&self, task: &Assigned, progress: &Progress) -> impl Future<Output = Step> + Send;
    fn start(&self, task: &Assigned, container: &Container) -> impl Future<Output = Step> + Send;
    /// Makes its names resolve.
    fn announce(&self, task: &Assigned, container: &Container)
    -> impl Future<Output = Step> + Send;
    /// Lets it take requests.
    fn admit(
        &self,
        task: &Assigned,
        container: &Container,
        progress: &Progress,
    ) -> impl Future<Output = Step> + Send;
    /// Records its open ports on its endpoints, and may never return. `since_ms` is its start time.
    fn watch(
        &self,
        task: &Assigned,
        container: &Container,
        since_ms: u64,
    ) -> impl Future<Output = ()> + Send;
    /// Lets its requests end, and stops it.
    fn stop(&self, task: &Assigned, container: &Container) -> impl Future<Output = Step> + Send;
    /// Returns what has gone wrong with a container, beyond its exit status.
    fn defect(&self, task: &Assigned, container: &Container) -> Option<End>;
    /// Returns how a container differs from its spec; usually nothing.
    fn warning(&self, container: &Container) -> String;
    /// Returns the mounts that hold data once they are changed, with the changes that are `known`.
    fn mounts(&self, container: &Container, known: &[MountStatus]) -> Vec<MountStatus>;
    /// Like [`Self::mounts`], and looks for further changes.
    fn examine_mounts(
        &self,
        container: &Container,
        known: &[MountStatus],
    ) -> impl Future<Output = Step<Vec<MountStatus>>> + Send;
    /// Returns the mounts of a running container as soon as they differ from the `known` ones.
    fn changed_mounts(
        &self,
        container: &Container,
        known: &[MountStatus],
    ) -> impl Future<Output = Step<Vec<MountStatus>>> + Send;
    /// Whether Docker was started after a container.
    fn has_restarted_since(&self, container: &Container) -> bool;
    /// Frees what a task no longer needs after its end.
    fn release(&self, task: &Assigned);
}

/// Compares one task with its container, and takes the next step. `weft_tasks::plan` has a diagram of the states.
pub(super) struct TaskRunner<R> {
    runtime: Arc<R>,
    /// Marked as changed whenever the container or the desired state may have changed.
    task: watch::Receiver<Assigned>,
    statuses: Statuses,
    status: TaskStatus,
    /// Why the task ends, once its container has stopped.
    failure: Option<End>,
    /// Whether Docker has been away since the container last ran. It stops containers in a way that looks like success.
    was_docker_down: bool,
    /// Whether this agent has started the container, or seen it run.
    has_watched: bool,
}

/// What follows a step.
enum Next {
    Step,
    Event,
}

impl<R: Runtime> TaskRunner<R> {
    pub(super) fn new(
        runtime: Arc<R>,
        task: watch::Receiver<Assigned>,
        statuses: Statuses,
    ) -> Self {
        let mut status = task.borrow().task.status.clone();
        // That step has ended with the previous agent.
        if std::mem::take(&mut status.is_progress) {
            status.error.clear();
        }
        Self {
            runtime,
            task,
            statuses,
            status,
            failure: None,
            was_docker_down: false,
            has_watched: false,
        }
    }

    /// Returns when the task has ended, or is no longer assigned.
    pub(super) async fn run(mut self) {
        let mut failures = 0;
        while !self.status.state.has_ended() && self.task.has_changed().is_ok() {
            let task = self.task.borrow_and_update().clone();
            let has_container = !self.status.container.is_empty();
            let unwanted = unwanted(self.task.clone());
            let stepped = tokio::select! {
                stepped = self.step(&task) => stepped,
                // A pull may take long. A start is never abandoned, because it could succeed unnoticed.
                _ = unwanted, if task.task.is_wanted() && !has_container => Ok(Next::Step),
            };
            let pause = match stepped {
                Ok(Next::Step) => continue,
                Ok(Next::Event) => {
                    failures = 0;
                    RESYNC
                }
                Err(Fault::Final(why)) => {
                    self.failure = Some(End::Failure(why));
                    continue;
                }
                Err(Fault::Transient(why)) => {
                    failures += 1;
                    if failures >= PERSISTENT && self.status.state < TaskState::Running {
                        self.reach(self.status.state, &why);
                    }
                    RETRY.nth(failures - 1)
                }
            };
            let _ = timeout(pause, self.task.changed()).await;
        }
    }

    async fn step(&mut self, task: &Assigned) -> Step<Next> {
        let container = self
            .runtime
            .inspect(task)
            .await
            .inspect_err(|_| self.was_docker_down = true)?;
        let must_end = !task.task.is_wanted() || self.failure.is_some();
        let progress = Progress::default();
        match container {
            Some(container) if container.is_started() => {
                return self.supervise(task, &container).await;
            }
            Some(container) if container.state.status != "created" => {
                // The planner must learn of the last writes before it lets a successor start.
                self.status.mounts = self
                    .runtime
                    .examine_mounts(&container, &self.status.mounts)
                    .await?;
                self.conclude(task, &container)
            }
            _ if must_end || self.status.has_started => self.end(
                task,
                Some(End::Failure("its container was removed".to_owned())),
            ),
            Some(container) if self.status.container != container.id => {
                self.status.container = container.id
            }
            Some(_) if task.task.plan.desired == Desired::Ready => {
                self.reach(TaskState::Ready, "");
                return Ok(Next::Event);
            }
            Some(container) => {
                (self.was_docker_down, self.has_watched) = (false, true);
                let why =
                    "Docker has not started its container yet; check the storage of its mounts";
                let start = self.runtime.start(task, &container);
                self.explain(start, &progress, SLOW_START, why).await?;
            }
            None => {
                self.reach(TaskState::Preparing, &self.status.error.clone());
                let why = "Docker is still pulling its image, or filling its volumes";
                let prepare = self.runtime.prepare(task, &progress);
                self.explain(prepare, &progress, SLOW_PREPARATION, why)
                    .await?;
            }
        }
        Ok(Next::Step)
    }

    /// Shows the progress of a step, or `why` if it makes none for some time. The next status replaces the text.
    async fn explain(
        &self,
        step: impl Future<Output = Step>,
        progress: &Progress,
        after: Duration,
        why: &str,
    ) -> Step {
        let mut news = progress.subscribe();
        let explain = async {
            loop {
                let is_progress = timeout(after, news.changed()).await.is_ok();
                let error = if is_progress {
                    news.borrow_and_update().clone()
                } else {
                    why.to_owned()
                };
                self.publish(TaskStatus {
                    error,
                    is_progress,
                    ..self.status.clone()
                });
            }
        };
        tokio::select! {
            stepped = step => stepped,
            never = explain => never,
        }
    }

    async fn supervise(&mut self, task: &Assigned, container: &Container) -> Step<Next> {
        let is_restarted = self.status.has_started && self.status.pid != container.state.pid;
        let restart = is_restarted.then(|| End::Failure("its container was restarted".to_owned()));
        let defect = self.runtime.defect(task, container).or(restart);
        (self.was_docker_down, self.has_watched) = (false, true);
        self.observe(container);
        if self.status.state == TaskState::Running {
            self.reach(TaskState::Running, &self.runtime.warning(container));
        }
        if self.failure.is_none() && task.task.is_wanted() {
            self.failure = defect;
        }
        if self.failure.is_some() || !task.task.is_wanted() {
            self.runtime.stop(task, container).await?;
            return Ok(Next::Step);
        }
        if self.status.state < TaskState::Running {
            // A container without a health check has no such status.
            let awaits_health = matches!(
                container.state.health.status.as_str(),
                "starting" | "unhealthy"
            );
            self.advance(TaskState::Starting);
            let mut status = self.status.clone();
            if awaits_health && status.error.is_empty() {
                "waits until its health check passes".clone_into(&mut status.error);
                status.is_progress = true;
            }
            self.publish(status);
            self.runtime.announce(task, container).await?;
            if !awaits_health {
                let progress = Progress::default();
                let admit = self.runtime.admit(task, container, &progress);
                let why = "its endpoints do not become ready; see 'weft status'";
                tokio::select! {
                    admitted = self.explain(admit, &progress, SLOW_ADMISSION, why) => admitted?,
                    () = unwanted(self.task.clone()) => return Ok(Next::Step),
                }
                // An update must not continue because of a program that has exited meanwhile.
                let now = self.runtime.inspect(task).await?;
                if !now.is_some_and(|now| now.is_started()) {
                    return Ok(Next::Step);
                }
                self.reach(TaskState::Running, &self.runtime.warning(container));
            }
        }
        self.await_change(task, container).await
    }

    /// Follows a running container until its task or its mounts change.
    async fn await_change(&mut self, task: &Assigned, container: &Container) -> Step<Next> {
        let runtime = &self.runtime;
        let status = &self.status;
        let watch = async {
            if status.state == TaskState::Running {
                runtime.watch(task, container, status.time_ms).await;
            }
            std::future::pending().await
        };
        let mounts = tokio::select! {
            never = watch => return never,
            mounts = runtime.changed_mounts(container, &status.mounts) => mounts?,
            _ = timeout(RESYNC, self.task.changed()) => return Ok(Next::Step),
        };
        self.status.mounts = mounts;
        Ok(Next::Step)
    }

    fn observe(&mut self, container: &Container) {
        self.status.container.clone_from(&container.id);
        self.status.has_started = true;
        self.status.pid = container.state.pid;
        self.status.exit_code = container.state.exit_code;
        self.status.ports = container.host_ports();
        self.status.mounts = self.runtime.mounts(container, &self.status.mounts);
    }

    fn conclude(&mut self, task: &Assigned, container: &Container) {
        self.observe(container);
        let code = container.state.exit_code;
        let memory = if container.state.oom_killed {
            ": out of memory"
        } else {
            ""
        };
        let was_docker_down = self.was_docker_down
            || (!self.has_watched && self.runtime.has_restarted_since(container));
        let of_exit = if was_docker_down {
            let why = format!("it ended while Docker was down, with status {code}");
            Some(End::Interruption(why))
        } else {
            (code != 0).then(|| End::Failure(format!("task: non-zero exit ({code}){memory}")))
        };
        self.end(task, self.runtime.defect(task, container).or(of_exit));
    }

    /// `cause` counts only if nothing else has ended the task.
    fn end(&mut self, task: &Assigned, cause: Option<End>) {
        let is_wanted = task.task.is_wanted();
        let own_cause = if is_wanted { cause } else { None };
        let (state, error) = match self.failure.take().or(own_cause) {
            Some(End::Failure(why)) if self.status.container.is_empty() => {
                (TaskState::Rejected, why)
            }
            Some(End::Failure(why)) => (TaskState::Failed, why),
            Some(End::Interruption(why)) => (TaskState::Shutdown, why),
            None if is_wanted => (TaskState::Complete, String::new()),
            None => (TaskState::Shutdown, String::new()),
        };
        self.status.pid = 0;
        self.runtime.release(task);
        self.reach(state, &error);
    }

    fn reach(&mut self, state: TaskState, error: &str) {
        self.status.error = short_line(error);
        self.advance(state);
        self.publish(self.status.clone());
    }

    fn advance(&mut self, state: TaskState) {
        let task = self.task.borrow().clone();
        if state > self.status.state {
            (self.status.state, self.status.time_ms) = (state, now_ms());
            if state >= TaskState::Running {
                info!(target: LOG_TARGET, task = task.name, %state, "a task has a new state");
            }
        }
    }

    fn publish(&self, status: TaskStatus) {
        let id = self.task.borrow().task.id;
        self.statuses
            .send_modify(|all| drop(all.insert(id, status)));
    }
}

/// Waits until a task must end, or is no longer assigned.
async fn unwanted(mut task: watch::Receiver<Assigned>) {
    let _ = task.wait_for(|now| !now.task.is_wanted()).await;
}

#[cfg(test)]
mod tests;
