//! Stops services, and waits for the tasks of either system.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::Value;
use tokio::time::{Instant, sleep};
use weft_tasks::spec::STOP_GRACE;

use crate::cluster::{Cluster, by_id, container, failure, name, namesake, tasks_of};
use crate::objects::{Node, NodeState, Task, TaskContainer, TaskState};
use crate::parking::Record;
use crate::system::{POLL, System};

/// Time for tasks to start, and to stop after their grace period.
const PATIENCE: Duration = Duration::from_mins(5);
/// Time after the grace period by which a node that does not answer has killed its containers.
const KILL: Duration = Duration::from_secs(10);

pub(crate) fn namesakes<'a>(cluster: &'a Cluster, services: &[&Value]) -> Vec<&'a Value> {
    services
        .iter()
        .filter_map(|one| namesake(&cluster.services, one))
        .collect()
}

/// Parks the services with these names, and waits until their tasks have stopped or are forgotten.
pub(crate) async fn park(system: &System, services: &[&Value]) -> Result<()> {
    let cluster = system.read().await?;
    let services = namesakes(&cluster, services);
    for service in services.iter().filter(|one| Record::stored(one).is_none()) {
        system
            .update_service(service, |now| Record::of(&cluster, now).parked(now))
            .await?;
    }
    let patience = PATIENCE + grace(&services);
    let stopped = system.until(patience, |tasks| {
        // The operator may just have removed one of the services.
        let is_concerned = |task: &&Task| {
            by_id(&cluster.services, &task.service).is_none_or(|one| services.contains(&one))
        };
        for task in tasks.iter().filter(is_concerned) {
            ensure!(
                has_stopped(task, &cluster),
                "task {} of {} does not stop on node {}",
                task.id,
                system.name,
                cluster.node_of(task).map_or("?", Node::name)
            );
        }
        Ok(())
    });
    stopped.await
}

/// Returns the longest time that the containers of some services may take to stop.
fn grace(services: &[&Value]) -> Duration {
    let period = |one: &&Value| {
        container(&one["Spec"])["StopGracePeriod"]
            .as_u64()
            .unwrap_or(STOP_GRACE)
    };
    Duration::from_nanos(services.iter().map(period).max().unwrap_or_default())
}

/// Waits until the engines of weft's nodes run no container of these parked services that passes a test. Swarm forgets
/// some tasks before they have stopped.
pub(crate) async fn await_containers(
    weft: &System,
    cluster: &Cluster,
    services: &[&Value],
    is_concerned: fn(&TaskContainer) -> bool,
) -> Result<()> {
    let (began, grace) = (Instant::now(), grace(services));
    loop {
        let (found, is_complete) = weft.task_containers(cluster).await;
        let running = found.iter().find(|(_, it)| {
            it.is_started && is_concerned(it) && services.iter().any(|one| name(one) == it.service)
        });
        match running {
            Some((task, container)) => ensure!(
                began.elapsed() < grace + PATIENCE,
                "the container of task {task} of {} does not stop",
                container.service
            ),
            None if is_complete || began.elapsed() > grace + KILL => return Ok(()),
            None => {}
        }
        sleep(POLL).await;
    }
}

/// Whether a task has stopped, or its node is down or removed and cannot confirm that.
pub(crate) fn has_stopped(task: &Task, cluster: &Cluster) -> bool {
    let is_away = |id: &String| {
        cluster
            .node(id)
            .is_none_or(|node| node.status.state == NodeState::Down)
    };
    task.is_idle() || task.node.as_ref().is_some_and(is_away)
}

/// Waits until the services with these names have as many tasks as before they were parked.
pub(crate) async fn await_start(system: &System, parked: &[&Value]) -> Result<()> {
    let services: Vec<Value> = system.get("/services").await?;
    let pair = |one: &&Value| Some((namesake(&services, one)?, Record::stored(one)?.running));
    let expected: Vec<(&Value, usize)> = parked.iter().filter_map(pair).collect();
    let started = system.until(PATIENCE, |tasks| {
        for (service, before) in &expected {
            // A global service may have fewer nodes here, and a task may have done its work.
            let count = |test: fn(&Task) -> bool| {
                tasks_of(tasks, service).filter(|task| test(task)).count()
            };
            let running = count(Task::is_serving);
            let wanted = count(Task::is_wanted);
            let least = if service["Spec"]["Mode"]["Global"].is_object() {
                1
            } else {
                *before
            };
            let is_done = running == wanted
                && running + count(|task| task.status.state == TaskState::Complete) >= least;
            ensure!(
                running >= *before || is_done,
                "service {} runs {running} of {before} tasks in {}: {}",
                name(service),
                system.name,
                failure(tasks, service)
            );
        }
        Ok(())
    });
    started.await
}
