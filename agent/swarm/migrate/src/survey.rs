//! What agents read from their own Docker for a migration.

use serde_json::{Value, json};
use weft_base::http::segment;
use weft_engine::labels::{OWNER, SERVICE_NAME, TASK_ID, is_task};
use weft_engine::{Engine, EngineError, TIMEOUT};
use weft_model::{SwarmNames, SwarmService};
use weft_tasks::volumes::is_anonymous;

use crate::cluster::{has_ended, id, is_job, name};
use crate::objects::{Task, TaskContainer, TaskContainers};
use crate::parking::Record;

/// Lists the containers of this host's tasks, in Swarm and in weft.
pub async fn task_containers(engine: &Engine) -> Result<TaskContainers, EngineError> {
    let listed = engine.containers("label", TASK_ID, TIMEOUT).await?;
    let tasks = listed.iter().filter(|it| is_task(it.name(), &it.labels));
    let described = tasks.filter_map(|container| {
        let anonymous = container
            .mounts
            .iter()
            .filter(|mount| is_anonymous(&mount.name));
        let described = TaskContainer {
            service: container.labels.get(SERVICE_NAME)?.clone(),
            is_of_weft: container.labels.contains_key(OWNER),
            is_started: container.is_started(),
            anonymous: anonymous
                .map(|it| (it.destination.clone(), it.name.clone()))
                .collect(),
        };
        Some((container.labels.get(TASK_ID)?.clone(), described))
    });
    Ok(described.collect())
}

/// Returns the names in Swarm; `None` unless this host manages one.
pub async fn names(engine: &Engine) -> Result<Option<SwarmNames>, EngineError> {
    let swarm = engine.swarm().await?;
    if swarm.is_member() && swarm.state != "active" {
        let why = format!("its Swarm is {}", swarm.state);
        return Err(EngineError::Unreachable(why));
    }
    if !swarm.is_manager {
        return Ok(None);
    }
    let networks: Vec<Value> = engine.get("/networks", TIMEOUT).await?;
    let services: Vec<Value> = engine.get("/services", TIMEOUT).await?;
    // The list of all tasks can be large.
    let finite: Vec<&str> = services.iter().filter(|one| may_end(one)).map(id).collect();
    let mut tasks: Vec<Task> = Vec::new();
    for ids in finite.chunks(100) {
        let path = format!(
            "/tasks?filters={}",
            segment(&json!({"service": ids}).to_string())
        );
        tasks.extend(engine.get::<Vec<Task>>(&path, TIMEOUT).await?);
    }
    let networks = networks
        .iter()
        .filter(|network| network["Scope"] == "swarm");
    let services = services
        .iter()
        .map(|one| (name(one).to_owned(), state(one, &tasks)));
    Ok(Some(SwarmNames {
        networks: networks.map(|network| name(network).to_owned()).collect(),
        services: services.collect(),
    }))
}

/// Whether the restart policy of a service can leave its slots empty.
fn may_end(service: &Value) -> bool {
    let policy = &service["Spec"]["TaskTemplate"]["RestartPolicy"];
    let has_limit = policy["MaxAttempts"]
        .as_u64()
        .is_some_and(|limit| limit > 0);
    has_limit
        || policy["Condition"]
            .as_str()
            .is_some_and(|condition| condition != "any")
}

pub(crate) fn state(service: &Value, tasks: &[Task]) -> SwarmService {
    let has_no_replicas = service["Spec"]["Mode"]["Replicated"]["Replicas"] == 0;
    match Record::stored(service) {
        Some(record) if record.has_moved => SwarmService::Moved,
        Some(_) => SwarmService::Parked,
        None if has_no_replicas || is_job(service) || has_ended(tasks, service) => {
            SwarmService::Idle
        }
        None => SwarmService::Active,
    }
}
