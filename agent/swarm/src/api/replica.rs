//! Lets the name of a service stand for the container of its only replica.
//!
//! `docker exec NAME` and `docker inspect NAME` begin with the same request for a container. The first needs it to
//! succeed, and the second must still print the service. So the answer is the service, with a few fields of a container.

use hyper::StatusCode;
use serde_json::{Value, json};
use weft_base::http::segment;
use weft_engine::TIMEOUT;
use weft_model::ServiceId;
use weft_model::workload::Task;
use weft_tasks::reach::Replicas;

use super::call::{Answer, Call, Failure, ok};
use super::cluster::Cluster;
use super::{identity, services};
use crate::shared::Shared;

/// Returns the task for a request with this last segment, or an error that lists the choices.
pub(super) async fn choose<'a>(
    call: &Call,
    replicas: &Replicas<'a>,
    wanted: &str,
    verb: &str,
) -> Answer<&'a Task> {
    let is_inspection = verb == "json" && call.is_docker_command();
    if let [task] = replicas.tasks[..]
        && (matches!(verb, "exec" | "logs" | "top" | "stats" | "archive")
            || (is_inspection && !has_namesake(&call.shared, wanted).await))
    {
        return Ok(task);
    }
    let advice = call.shared.plugin().with_view(|view| replicas.advice(view));
    if is_inspection {
        return Err(not_a_container(wanted, &advice));
    }
    let message = format!("No such container: {wanted} is a service; {advice}");
    Err(Failure::new(StatusCode::NOT_FOUND, message))
}

/// Docker 20.10 hides the message of status 404. With the words "not supported", `docker inspect` goes on to the service.
fn not_a_container(service: &str, advice: &str) -> Failure {
    format!("{service} is a service; {advice} (its name alone is not supported in this case)")
        .into()
}

/// Whether `docker inspect` would print another object before a service of this name.
async fn has_namesake(shared: &Shared, name: &str) -> bool {
    let part = segment(name);
    for path in [
        format!("/images/{part}/json"),
        format!("/networks/{part}"),
        format!("/volumes/{part}"),
    ] {
        if shared
            .unless_hung(shared.engine.get::<Value>(&path, TIMEOUT))
            .await
            .is_ok()
        {
            return true;
        }
    }
    shared
        .plugin()
        .with_view(|view| identity::listed(view, name).is_some())
}

/// Describes a service so that it also passes for a container. It does not wait for the task's node.
pub(super) async fn inspect(call: &Call, service: ServiceId) -> Answer {
    let cluster = Cluster::current(&call.shared).await?;
    let mut shown = services::with_defaults(&cluster, cluster.service(&service.to_string())?)?;
    // The client reads these without a check.
    let has_terminal = shown["Spec"]["TaskTemplate"]["ContainerSpec"]["TTY"] == true;
    shown["Config"] = json!({"Tty": has_terminal});
    shown["State"] = json!({"Status": "running", "Running": true});
    shown["HostConfig"] = json!({});
    shown["NetworkSettings"] = json!({});
    ok(shown)
}
