//! Decides which requests about containers go to another node, and which of them that node accepts.

use hyper::StatusCode;
use serde_json::Value;
use weft_base::http::segment;
use weft_engine::{EngineError, TIMEOUT};
use weft_model::{NodeId, TaskId};
use weft_tasks::reach::{self, Replicas};

use super::call::{Answer, Call, Failure};
use super::replica;
use crate::execs::Remote;
use crate::shared::Shared;

/// Their refusal names a better command. A task runs only once, so its container must not start again.
const LOCAL_VERBS: [&str; 3] = ["restart", "start", "stop"];

/// The object of a request that may go to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Object<'a> {
    Container(&'a str),
    Exec(&'a str),
}

/// Returns the object and the last segment of the path.
fn parse<'a>(method: &str, path: &[&'a str]) -> Option<(Object<'a>, &'a str)> {
    let [kind, name, verb] = *path else {
        return None;
    };
    match (kind, method, verb) {
        ("containers", "GET", "json" | "logs" | "top" | "stats")
        | ("containers", "GET" | "HEAD" | "PUT", "archive")
        | ("containers", "POST", "exec" | "kill") => Some((Object::Container(name), verb)),
        ("exec", "POST", "start" | "resize") | ("exec", "GET", "json") => {
            Some((Object::Exec(name), verb))
        }
        _ => None,
    }
}

impl Object<'_> {
    fn path(self, verb: &str) -> String {
        match self {
            Self::Container(name) => format!("/containers/{}/{verb}", segment(name)),
            Self::Exec(id) => format!("/exec/{}/{verb}", segment(id)),
        }
    }
}

/// Directs a client's request to the container of the task that it names, if it names one.
pub(super) async fn direct(mut call: Call) -> Answer<Call> {
    let (shared, (method, path)) = (call.shared.clone(), call.route());
    let (wanted, verb) = match parse(method, &path) {
        Some((Object::Container(wanted), verb)) => (wanted, verb),
        Some((Object::Exec(id), _)) => {
            call.remote = shared.execs.find(id);
            return Ok(call);
        }
        None => match (method, &path[..]) {
            ("POST", ["containers", wanted, verb]) if LOCAL_VERBS.contains(verb) => {
                (*wanted, *verb)
            }
            _ => return Ok(call),
        },
    };
    // Only managers have them.
    let Some(all) = shared.backend.workloads() else {
        return Ok(call);
    };
    let found = shared
        .plugin()
        .with_view(|view| reach::find(view, &all, wanted));
    let replicas = Replicas::of(&all, wanted);
    let task = match (&replicas, found.transpose()) {
        (Some(replicas), _) if !has_local_name(&shared, wanted).await => {
            refuse_local_verb(verb, wanted, replicas.service)?;
            replica::choose(&call, replicas, wanted, verb).await?
        }
        (None, Some(task)) if !is_local(&shared, wanted).await => task?,
        _ => return Ok(call),
    };
    let service = all.definition_of(task).map_or("", |it| &it.service.name);
    refuse_local_verb(verb, wanted, service)?;
    let mut call = call.with_path(&Object::Container(&task.status.container).path(verb));
    call.service = replicas.is_some().then_some(task.service);
    let elsewhere = task
        .plan
        .node
        .filter(|node| Some(*node) != shared.backend.local_node());
    call.remote = elsewhere.map(|node| Remote {
        node,
        task: task.id,
        name: all.name_of(task),
    });
    Ok(call)
}

fn refuse_local_verb(verb: &str, wanted: &str, service: &str) -> Answer<()> {
    if !LOCAL_VERBS.contains(&verb) {
        return Ok(());
    }
    let message = format!(
        "No such container on this host: {wanted}; restart its service with 'docker service update --force {service}', or one task with 'docker kill --signal TERM {service}.SLOT'; stop and start it with 'docker service scale {service}=NUMBER'"
    );
    Err(Failure::new(StatusCode::NOT_FOUND, message))
}

/// Whether this host has, or may have, a container of that name. A Docker that is stopped or hangs has none to offer.
async fn is_local(shared: &Shared, name: &str) -> bool {
    let found = shared.unless_hung(shared.engine.container(name)).await;
    !matches!(
        found,
        Err(EngineError::NotFound(_) | EngineError::Unreachable(_))
    )
}

/// Like [`is_local`], but a service `db` wins against a container whose ID begins with these digits.
async fn has_local_name(shared: &Shared, name: &str) -> bool {
    match shared.unless_hung(shared.engine.container(name)).await {
        Ok(container) => container.name.trim_start_matches('/') == name,
        Err(error) => matches!(error, EngineError::TimedOut(_)),
    }
}

/// Checks that a manager's request concerns the container of this task.
pub(super) async fn admit(call: Call, manager: NodeId, task: TaskId) -> Answer<Call> {
    let (shared, (method, path)) = (&call.shared, call.route());
    let this = shared.backend.local_node().map(|node| shared.name_of(node));
    let refuse = |status, why: &dyn std::fmt::Display| {
        let this = this.as_deref().unwrap_or_default();
        Failure::new(status, format!("node {this}: {why}"))
    };
    let forbid = |why: &str| refuse(StatusCode::FORBIDDEN, &why);
    let of_engine = |error| {
        let Failure { status, message } = Failure::from(error);
        refuse(status, &message)
    };
    if !shared.config.docker.tasks {
        return Err(forbid(
            "it has `tasks = false`; run the command on that host",
        ));
    }
    let (object, verb) = parse(method, &path)
        .ok_or_else(|| forbid("it accepts this request only from its own host"))?;
    let inspect = async {
        match object {
            Object::Container(name) => shared.engine.container(name).await,
            Object::Exec(_) => {
                let exec: Value = shared.engine.get(&object.path("json"), TIMEOUT).await?;
                let id = exec["ContainerID"].as_str().unwrap_or_default();
                shared.engine.container(id).await
            }
        }
    };
    let container = shared.unless_hung(inspect).await.map_err(of_engine)?;
    if shared.task_of(&container.name, &container.config.labels) != Some(task) {
        return Err(forbid(
            "the container is not that of the task; run the command on that host",
        ));
    }
    // Docker must get the path that was checked, whatever it would make of the original one.
    let checked = match object {
        Object::Container(_) => Object::Container(&container.id),
        exec => exec,
    };
    let mut call = call.with_path(&checked.path(verb));
    call.manager = Some(manager);
    Ok(call)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_nodes_accept_only_exec_signals_and_reading() {
        let is_accepted = |request: &str| {
            let (method, path) = request.split_once(" /").unwrap();
            parse(method, &Vec::from_iter(path.split('/'))).is_some()
        };
        for request in [
            "POST /containers/a/exec",
            "POST /containers/a/kill",
            "PUT /containers/a/archive",
            "POST /exec/1/resize",
        ] {
            assert!(is_accepted(request), "{request}");
        }
        for request in [
            "GET /containers/json",
            "POST /containers/create",
            "POST /containers/a/restart",
            "DELETE /containers/a/json",
            "GET /containers/a/../b/json",
            "GET /images/a/json",
        ] {
            assert!(!is_accepted(request), "{request}");
        }
    }
}
