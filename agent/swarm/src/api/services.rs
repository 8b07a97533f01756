//! `/services`.

use std::time::Duration;

use axum::response::IntoResponse;
use bytes::Bytes;
use hyper::StatusCode;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use weft_api::lookup;
use weft_api::plugin::is_refusal;
use weft_api::types::Cause;
use weft_model::workload::{Update, UpdatePhase, Workload, WorkloadCommand};
use weft_model::{PublishMode, ServiceId, TASK_NETWORK};
use weft_tasks::spec::{PortConfig, Spec};
use weft_tasks::summary::{self, update_message, update_state};
use weft_tasks::{release, validate};

use super::call::{Answer, Call, Failure, created, list_of, object, ok, time, without_nulls};
use super::cluster::{Cluster, with_prefix};
use super::definition::define;
use super::fields::Fields;
use crate::beside;
use crate::shared::random;

/// Time for nodes to report that Docker has released a port, as it does just before a stack moves here from Swarm.
const PORT_RELEASE: Duration = Duration::from_secs(8);

pub(super) fn list(call: &Call, cluster: &Cluster) -> Answer {
    let filters = call.filters(&["id", "name", "label", "mode", "runtime"])?;
    let all = summary::all(&cluster.workloads, &cluster.versions);
    let wanted = all.values().filter(|one| {
        filters.prefix("id", &one.workload.id.to_string())
            && filters.prefix("name", &one.spec.name)
            && filters.labels("label", &one.spec.labels)
            && filters.exact("mode", one.spec.mode.name())
            && filters.exact("runtime", "container")
    });
    list_of(wanted.map(|one| {
        let mut service = describe(cluster, one.workload, one.spec);
        if call.flag("status") {
            let desired = one.spec.mode.concurrent().unwrap_or_else(|| one.desired());
            service["ServiceStatus"] = json!({"RunningTasks": one.running(&cluster.view.nodes), "DesiredTasks": desired, "CompletedTasks": one.completed()});
        }
        service
    }))
}

pub(super) fn inspect(call: &Call, cluster: &Cluster, id: &str) -> Answer {
    let workload = cluster.service(id)?;
    if call.flag("insertDefaults") {
        return ok(with_defaults(cluster, workload)?);
    }
    let mut spec = spec_of(cluster, workload)?.clone();
    // Its commands that print a service ask for the defaults.
    if call.is_docker_command() {
        release::mark(&mut spec);
    }
    ok(describe(cluster, workload, &spec))
}

pub(super) fn with_defaults(cluster: &Cluster, workload: &Workload) -> Answer<Value> {
    let spec = spec_of(cluster, workload)?.clone().with_defaults();
    let mut service = describe(cluster, workload, &spec);
    let dns = &mut service["Spec"]["TaskTemplate"]["ContainerSpec"]["DNSConfig"];
    if dns.is_null() {
        *dns = json!({});
    }
    Ok(service)
}

pub(super) async fn create(call: &Call, cluster: &Cluster, body: &[u8]) -> Answer {
    let (mut spec, mut warnings) = validate::parse(body)?;
    let namesake = cluster
        .view
        .services
        .values()
        .find(|row| row.name.eq_ignore_ascii_case(&spec.name));
    let id = match namesake {
        Some(row) if cluster.workloads.services.contains_key(&row.id) => {
            return Err(Failure::new(
                StatusCode::CONFLICT,
                format!("Name: service {} already exists; choose another", row.name),
            ));
        }
        // A restore has lost the workload, and its nodes have registered the service again.
        Some(row) if row.has_workload() => row.id,
        _ => ServiceId::new(random()?),
    };
    if spec.name.is_empty() {
        spec.name = format!("service_{id:.6}");
    }
    if let Some(manager) = beside::runs_in_swarm(&call.shared, &spec.name).await {
        let name = &spec.name;
        return Err(Failure::new(
            StatusCode::CONFLICT,
            format!(
                "Name: service {name} runs in Docker Swarm on these hosts, and a second one could damage its data; move it with 'weft migrate {name}' on {manager}, or remove it from Swarm"
            ),
        ));
    }
    let definition = define(
        call,
        cluster,
        id,
        spec,
        call.credentials().unwrap_or_default(),
        &mut warnings,
    )
    .await?;
    warnings.extend(
        submit(
            call,
            cluster,
            WorkloadCommand::Put {
                base: None,
                definition,
            },
        )
        .await?,
    );
    created(json!({"ID": id.to_string(), "Warnings": Some(warnings).filter(|all| !all.is_empty())}))
}

pub(super) async fn update(call: &Call, cluster: &Cluster, id: &str, body: &[u8]) -> Answer {
    let (workload, base) = (cluster.service(id)?, call.version()?);
    let id = workload.id;
    let (command, mut warnings) = match call.parameter("rollback") {
        "previous" => (WorkloadCommand::Rollback { id, base }, Vec::new()),
        "" | "none" => {
            let (mut spec, mut warnings) = validate::parse(&without_parameters(body))?;
            check_unchanged(&mut spec, spec_of(cluster, workload)?)?;
            let kept = match call.parameter("registryAuthFrom") {
                "previous-spec" => cluster.workloads.previous(id),
                _ => cluster.workloads.current(id),
            };
            let credentials = call
                .credentials()
                .or_else(|| Some(kept?.registry_auth.clone()));
            let definition = define(
                call,
                cluster,
                id,
                spec,
                credentials.unwrap_or_default(),
                &mut warnings,
            )
            .await?;
            (
                WorkloadCommand::Put {
                    base: Some(base),
                    definition,
                },
                warnings,
            )
        }
        other => {
            return Err(format!("rollback: `{other}` is unknown; use previous or none").into());
        }
    };
    warnings.extend(submit(call, cluster, command).await?);
    ok(json!({"Warnings": Some(warnings).filter(|all| !all.is_empty())}))
}

pub(super) async fn remove(call: &Call, cluster: &Cluster, id: &str) -> Answer {
    call.shared
        .backend
        .submit(WorkloadCommand::Remove(cluster.service(id)?.id))
        .await?;
    Ok(().into_response())
}

/// Commits a definition. A refusal also removes [`TASK_NETWORK`], if this request has created it.
async fn submit(call: &Call, cluster: &Cluster, command: WorkloadCommand) -> Answer<Vec<String>> {
    let backend = &call.shared.backend;
    let deadline = Instant::now() + PORT_RELEASE;
    let mut error = loop {
        match backend.submit(command.clone()).await {
            Err(error) if error.cause == Cause::PortInUseByDocker && Instant::now() < deadline => {
                sleep(PORT_RELEASE / 16).await
            }
            Err(error) if is_refusal(&error) => break error,
            other => return Ok(other?),
        }
    };
    if lookup::network(&cluster.view, TASK_NETWORK).is_err() {
        // It may not exist, or have another user by now.
        let _ = backend.network_remove(TASK_NETWORK.to_owned()).await;
    }
    // Docker's flag of this name has another meaning.
    if matches!(error.cause, Cause::PortInUse | Cause::PortInUseByDocker) {
        let reason = error.advice().reason;
        error.message =
            format!("EndpointSpec.Ports: {reason}; stop that program, or choose another port");
    }
    Err(error.into())
}

/// dockerode repeats the parameters of an update in its body.
fn without_parameters(body: &[u8]) -> Bytes {
    let Ok(mut fields) = serde_json::from_slice::<Fields>(body) else {
        return Bytes::copy_from_slice(body);
    };
    for key in ["version", "rollback", "registryAuthFrom"] {
        fields.remove(key);
    }
    fields.encode()
}

fn check_unchanged(spec: &mut Spec, former: &Spec) -> Answer<()> {
    if spec.name.is_empty() {
        spec.name.clone_from(&former.name);
    }
    for (field, new, old) in [
        ("Name", spec.name.as_str(), former.name.as_str()),
        ("Mode", spec.mode.name(), former.mode.name()),
    ] {
        if new != old {
            let message =
                format!("{field}: it cannot change from {old} to {new}; create the service anew");
            return Err(Failure::new(StatusCode::NOT_IMPLEMENTED, message));
        }
    }
    Ok(())
}

fn spec_of<'a>(cluster: &'a Cluster, workload: &Workload) -> Answer<&'a Spec> {
    let unknown = || {
        Failure::new(
            StatusCode::NOT_IMPLEMENTED,
            "a later weft has stored this spec; upgrade this node",
        )
    };
    Ok(&cluster.versions.current(workload).ok_or_else(unknown)?.spec)
}

fn describe(cluster: &Cluster, workload: &Workload, spec: &Spec) -> Value {
    let shown = |spec: &Spec| {
        let mut shown = json!(spec);
        shown["Labels"] = json!(spec.labels);
        shown["TaskTemplate"] = super::tasks::template(spec);
        shown
    };
    let previous = workload
        .previous
        .and_then(|previous| cluster.versions.get(workload.id, previous));
    let job = json!({"JobIteration": {"Index": workload.stamp.version}, "LastExecution": time(workload.stamp.updated_ms)});
    let fields = json!({
        "Spec": shown(spec),
        "PreviousSpec": previous.map(|previous| shown(&previous.spec)),
        "Endpoint": endpoint(cluster, workload.id, spec),
        "UpdateStatus": workload.update.as_ref().map(update_status),
        "JobStatus": spec.mode.is_job().then_some(job),
    });
    object(workload.id, workload.stamp, fields)
}

fn endpoint(cluster: &Cluster, id: ServiceId, spec: &Spec) -> Value {
    let row = cluster.view.services.get(&id);
    let assigned = spec
        .ports(PublishMode::Ingress)
        .zip(row.iter().flat_map(|row| &row.ports));
    let assigned = assigned.map(|(wanted, port)| PortConfig {
        published_port: port.published,
        ..wanted.clone()
    });
    let ports: Vec<_> = assigned
        .chain(spec.ports(PublishMode::Host).cloned())
        .collect();
    let addresses = row.iter().flat_map(|row| &row.networks).filter_map(|on| {
        let address = with_prefix(cluster.view.networks.get(&on.network)?, on.vips().next()?);
        Some(json!({"NetworkID": on.network.to_string(), "Addr": address}))
    });
    without_nulls(json!({
        "Spec": spec.endpoint_spec.clone().unwrap_or_default(),
        "Ports": Some(ports).filter(|ports| !ports.is_empty()),
        "VirtualIPs": Some(Vec::from_iter(addresses)).filter(|all| !all.is_empty()),
    }))
}

fn update_status(update: &Update) -> Value {
    let mut status = json!({"State": update_state(update), "Message": update_message(update), "StartedAt": time(update.started_ms)});
    if let UpdatePhase::Completed(at) = update.phase {
        status["CompletedAt"] = time(at).into();
    }
    status
}

#[cfg(test)]
mod tests;
