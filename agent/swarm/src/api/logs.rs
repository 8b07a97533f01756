//! Logs of services and tasks, merged from their nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::response::IntoResponse;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use weft_engine::labels::{NODE_ID, SERVICE_ID, TASK_ID};
use weft_model::topic::Topic;
use weft_model::workload::Task;
use weft_model::{NodeId, ServiceId, TaskId};
use weft_tasks::version::Version;

use super::call::{Answer, Call, Chunks, streamed};
use super::cluster::Cluster;
use crate::output::{self, LogOptions, LogRequest};
use crate::shared::{LOG_STREAMS, Shared, now_ms};

/// Pause before a node's logs are followed again.
const RETRY: Duration = Duration::from_secs(1);

struct Collector {
    shared: Arc<Shared>,
    service: ServiceId,
    /// `None` selects all tasks of the service.
    task: Option<TaskId>,
    has_details: bool,
}

pub(super) fn of_service(call: &Call, cluster: &Cluster, id: &str) -> Answer {
    let workload = cluster.service(id)?;
    answer(call, workload.id, None, cluster.versions.current(workload))
}

pub(super) fn of_task(call: &Call, cluster: &Cluster, id: &str) -> Answer {
    let task = cluster.task(id)?;
    answer(
        call,
        task.service,
        Some(task.id),
        cluster.versions.of_task(task),
    )
}

fn answer(
    call: &Call,
    service: ServiceId,
    task: Option<TaskId>,
    version: Option<&Version>,
) -> Answer {
    let options = LogOptions {
        stdout: call.flag("stdout"),
        stderr: call.flag("stderr"),
        follow: call.flag("follow"),
        timestamps: call.flag("timestamps"),
        since: call.parameter("since").to_owned(),
        tail: call.parameter("tail").to_owned(),
        is_raw: version.is_some_and(|version| version.spec.container().tty),
    };
    if !options.stdout && !options.stderr {
        return Err("no stream is chosen; set stdout or stderr"
            .to_owned()
            .into());
    }
    let kind = if options.is_raw { "raw" } else { "multiplexed" };
    let collector = Collector {
        shared: call.shared.clone(),
        service,
        task,
        has_details: call.flag("details"),
    };
    let body = streamed(&call.shared.readers, |chunks| {
        collector.run(options, chunks).map(Ok)
    })?;
    Ok((
        [(
            "content-type",
            format!("application/vnd.docker.{kind}-stream"),
        )],
        body,
    )
        .into_response())
}

impl Collector {
    async fn run(self, mut options: LogOptions, chunks: Chunks) {
        let (mut changed, mut seen, mut nodes) = (
            self.shared.changed.subscribe(),
            BTreeSet::new(),
            FuturesUnordered::new(),
        );
        loop {
            for (node, containers) in self.new_containers(&mut seen) {
                nodes.push(self.of_node(
                    node,
                    LogRequest {
                        containers,
                        options: options.clone(),
                    },
                    &chunks,
                ));
            }
            if !options.follow || !self.may_continue() {
                return nodes.collect().await;
            }
            // Later tasks are shown from their start.
            options.tail.clear();
            tokio::select! {
                _ = changed.changed() => {}
                Some(()) = nodes.next() => {}
            }
        }
    }

    /// Whether there may be further output.
    fn may_continue(&self) -> bool {
        self.shared
            .backend
            .workloads()
            .is_some_and(|all| match self.task {
                Some(id) => all
                    .tasks
                    .get(&id)
                    .is_some_and(|task| !task.status.state.has_ended()),
                None => all.services.contains_key(&self.service),
            })
    }

    fn new_containers(
        &self,
        seen: &mut BTreeSet<TaskId>,
    ) -> BTreeMap<NodeId, Vec<(String, String)>> {
        let (all, mut new) = (
            self.shared.backend.workloads().unwrap_or_default(),
            BTreeMap::<_, Vec<_>>::new(),
        );
        let is_selected = |task: &&Arc<Task>| {
            task.service == self.service && self.task.is_none_or(|id| id == task.id)
        };
        seen.retain(|id| all.tasks.contains_key(id));
        for task in all.tasks.values().filter(is_selected) {
            if let Some(node) = task.plan.node
                && task.status.has_started
                && seen.insert(task.id)
            {
                let details = self.has_details.then(|| {
                    format!(
                        "{NODE_ID}={node},{SERVICE_ID}={},{TASK_ID}={} ",
                        task.service, task.id
                    )
                });
                new.entry(node)
                    .or_default()
                    .push((task.status.container.clone(), details.unwrap_or_default()));
            }
        }
        new
    }

    /// Sends a node's logs. If the node fails, it sends a notice instead, and a follower continues when the node returns.
    async fn of_node(&self, node: NodeId, mut request: LogRequest, chunks: &Chunks) {
        let mut is_noted = false;
        while let Err(why) = self.copy(node, &mut request, chunks).await {
            let Some(row) = self
                .shared
                .plugin()
                .with_view(|view| view.nodes.get(&node).cloned())
            else {
                return;
            };
            if !is_noted && let Some((_, details)) = request.containers.first() {
                let notice = request
                    .options
                    .notice(details, &format!("no logs from node {}: {why}", row.name));
                is_noted = chunks.send(notice).await.is_ok();
            }
            if !request.options.follow || !self.may_continue() {
                return;
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Changes `request` so that it continues after the lines that were sent.
    async fn copy(
        &self,
        node: NodeId,
        request: &mut LogRequest,
        chunks: &Chunks,
    ) -> Result<(), String> {
        let shared = &self.shared;
        let _place;
        let mut frames = if shared.backend.local_node() == Some(node) {
            output::read(shared.clone(), request.clone())
        } else if shared.plugin().with_view(|view| view.is_down(node)) {
            return Err("it is down".to_owned());
        } else {
            _place = shared.log_streams.try_acquire().map_err(|_| {
                format!("this manager has {LOG_STREAMS} of {LOG_STREAMS} streams of logs; end other readers")
            })?;
            let opened = shared
                .backend
                .open(node, Topic::TaskLogs, crate::feed::encode(request)?)
                .await;
            opened.map_err(|error| error.message)?
        };
        request.options.tail.clear();
        loop {
            let now = now_ms() + 1;
            request.options.since = format!("{}.{:03}", now / 1000, now % 1000);
            match frames.try_next().await? {
                Some(frame) => _ = chunks.send(frame).await,
                None => return Ok(()),
            }
        }
    }
}
