//! `/networks`: the cluster's networks, beside the local ones of this host's engine.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::IntoResponse;
use bytes::Bytes;
use futures_util::future::join_all;
use hyper::StatusCode;
use ipnet::IpNet;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::timeout;
use weft_api::lookup;
use weft_api::types::ErrorCode;
use weft_docker::{task_network, weft_network};
use weft_engine::TIMEOUT;
use weft_model::protocol::DEPLOYMENTS;
use weft_model::state::overlap;
use weft_model::workload::WorkloadCommand;
use weft_model::{EndpointId, EndpointKind, IpFamily, Labels, Network, NetworkId, View};

use super::call::{Answer, Call, Failure, created, list_of, object, ok, time, without_nulls};
use super::cluster::{Cluster, current_view};
use super::network_spec::{self, DockerSettings, SETTINGS};
use super::proxy;
use super::system::stamp;
use crate::shared::Shared;

/// Networks of every engine that services can use. Their names serve as their IDs.
pub(super) const BUILT_IN: [&str; 2] = ["host", "bridge"];
/// The network of services that publish ports and have no other. Lists and events omit it, because Swarm has none.
pub(super) const TASK_NETWORK: &str = "weft-tasks";
/// Longest wait for a retired network to release a subnet.
const SUBNET_RELEASE: Duration = Duration::from_mins(10);

pub(super) fn is_listed(row: &Network) -> bool {
    row.name != TASK_NETWORK && !row.is_retired()
}

/// Returns the name of the weft network that a network of the engine stands for.
fn stands_for(network: &Value) -> Option<String> {
    weft_network(&Deserialize::deserialize(network).ok()?).map(str::to_owned)
}

/// Those of a real Swarm on this host are not.
fn is_local(network: &Value) -> bool {
    network["Scope"] != "swarm"
}

pub(super) async fn list(call: &Call) -> Answer {
    let filters = call.filters(&["id", "name", "label", "driver", "scope", "type", "dangling"])?;
    let local = proxy::ask(call, TIMEOUT).await?.unwrap_or_default();
    let local = local
        .as_array()
        .into_iter()
        .flatten()
        .filter(|one| is_local(one) && stands_for(one).is_none());
    let view = current_view(&call.shared).await;
    let own = view.networks.values().filter(|row| {
        is_listed(row)
            && filters.prefix("id", &row.id.to_string())
            && filters.any("name", |pattern| {
                format!("^{}$", row.name).contains(pattern)
            })
            && filters.labels("label", &row.labels)
            && filters.exact("driver", &row.driver.to_string())
            && filters.exact("scope", "swarm")
            && filters.exact("type", "custom")
            && filters.any("dangling", |flag| {
                matches!(flag, "1" | "true") == view.held_addresses(row.id).next().is_none()
            })
    });
    list_of(local.cloned().chain(own.map(|row| describe(&view, row))))
}

/// `wanted` is a segment of a path.
async fn of_engine(shared: &Shared, wanted: &str) -> Option<Value> {
    let path = format!("/networks/{wanted}");
    let request = shared.engine.get(&path, TIMEOUT);
    shared.unless_hung(request).await.ok()
}

/// Finds a network of the cluster, also by the engine's ID. `None` leaves the request to the engine.
async fn find(call: &Call, wanted: &str) -> Answer<Option<Arc<Network>>> {
    if BUILT_IN.contains(&wanted) {
        return Ok(None);
    }
    let view = current_view(&call.shared).await;
    let local = of_engine(&call.shared, wanted).await.filter(is_local);
    let wants_local = call.parameter("scope") == "local";
    let own = |name: &str| {
        if wants_local {
            None
        } else {
            lookup::network(&view, name)
                .ok()
                .filter(|row| !row.is_retired())
        }
    };
    if let Some(row) = own(wanted) {
        if !call.head.method.is_safe() && local.is_some_and(|local| stands_for(&local).is_none()) {
            return Err(format!(
                "network {wanted} is ambiguous: this host has a local one too; use its ID"
            )
            .into());
        }
        return Ok(Some(row.clone()));
    }
    let missing = || Failure::not_found("network", wanted);
    let local = local.ok_or_else(missing)?;
    match stands_for(&local) {
        Some(name) => Ok(Some(own(&name).ok_or_else(missing)?.clone())),
        None if call.parameter("scope") == "swarm" => Err(missing()),
        None => Ok(None),
    }
}

pub(super) async fn inspect(call: &Call, wanted: &str) -> Answer {
    if BUILT_IN.contains(&wanted) && call.parameter("scope") == "swarm" {
        return ok(json!({"Id": wanted, "Name": wanted, "Driver": wanted, "Scope": "swarm"}));
    }
    let Some(row) = find(call, wanted).await? else {
        return proxy::pass(call, Body::empty()).await;
    };
    let mut network = describe(&*call.shared.view().await, &row);
    if let Some(mut local) = of_engine(&call.shared, &row.name)
        .await
        .filter(|local| stands_for(local).is_some())
    {
        network["Containers"] = local["Containers"].take();
    }
    ok(network)
}

pub(super) async fn create(call: &Call, body: Bytes) -> Answer {
    if !network_spec::is_for_cluster(&body) {
        return proxy::pass(call, body.into()).await;
    }
    Cluster::current(&call.shared).await?;
    let (mut request, warnings) = network_spec::parse(&body)?;
    if BUILT_IN.contains(&request.name.as_str()) || request.name == "none" {
        return Err(Failure::new(
            StatusCode::FORBIDDEN,
            format!(
                "Name: {} is a predefined network; choose another",
                request.name
            ),
        ));
    }
    let shared = &call.shared;
    // Swarm takes the option as the MTU of the underlay.
    if request.driver.as_deref() == Some("overlay") {
        let is_encrypted = request.settings.encrypted;
        request.mtu = { request.mtu }.and_then(|mtu| shared.backend.tunnel_mtu(mtu, is_encrypted));
    }
    let is_free = || {
        shared
            .plugin()
            .with_view(|view| !is_retained(view, &request.subnets))
    };
    let _ = timeout(SUBNET_RELEASE, shared.until(is_free)).await;
    let network = shared.backend.network_create(request).await?;
    created(json!({"Id": network.id, "Warning": warnings.join("; ")}))
}

/// Whether a retired network still has a part of these subnets.
fn is_retained(view: &View, subnets: &[IpNet]) -> bool {
    let retired = view.networks.values().filter(|row| row.is_retired());
    let mut held = retired.flat_map(|row| &row.subnets);
    held.any(|held| subnets.iter().any(|wanted| overlap(held.cidr, *wanted)))
}

/// Connects or disconnects a container. The engine does not know the cluster's IDs.
pub(super) async fn connect(call: &Call, wanted: &str, verb: &str, body: Body) -> Answer {
    let mut head = call.head.clone();
    if let Some(row) = find(call, wanted).await?
        && let Ok(name) = task_network(call.shared.plugin(), &call.shared.engine, &row).await
    {
        head.uri = format!("/networks/{name}/{verb}")
            .parse()
            .unwrap_or(head.uri);
    }
    proxy::pass_as(call, head, body).await
}

pub(super) async fn remove(call: &Call, wanted: &str) -> Answer {
    let Some(row) = find(call, wanted).await? else {
        return proxy::pass(call, Body::empty()).await;
    };
    let (shared, id) = (&call.shared, row.id.to_string());
    let cluster = Cluster::current(shared).await?;
    let mut specs = cluster
        .workloads
        .services
        .values()
        .filter_map(|row| Some(&cluster.versions.current(row)?.spec));
    if let Some(spec) = specs.find(|spec| {
        spec.task_template
            .networks
            .iter()
            .any(|one| one.target == id)
    }) {
        return Err(format!(
            "network {} is in use by service {}; remove the service first",
            row.name, spec.name
        )
        .into());
    }
    if cluster.view.is_at(DEPLOYMENTS) {
        match shared.backend.network_remove(id).await {
            Err(error) if error.code == ErrorCode::InUse => {
                let command = WorkloadCommand::RetireNetwork(row.id);
                shared.backend.submit(command).await?;
            }
            removed => drop(removed?),
        }
    } else {
        remove_during_upgrade(shared, row.id).await?;
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Managers of 0.3.0 cannot retire a network, so its stopping tasks are disconnected after a moment.
async fn remove_during_upgrade(shared: &Shared, network: NetworkId) -> Answer<()> {
    const STOPPING: Duration = Duration::from_secs(2);
    let _ = timeout(
        STOPPING,
        shared.until(|| leaving(shared, network).is_empty()),
    )
    .await;
    loop {
        // The removal reports whatever remains.
        let detached = join_all(
            leaving(shared, network)
                .iter()
                .map(|id| shared.backend.detach(id.to_string(), true)),
        )
        .await;
        let may_succeed_now = || {
            if detached.is_empty() {
                !leaving(shared, network).is_empty()
            } else {
                detached.iter().any(Result::is_ok)
            }
        };
        match shared.backend.network_remove(network.to_string()).await {
            Ok(_) => return Ok(()),
            // A task was just starting.
            Err(error)
                if error.code == ErrorCode::InUse
                    && shared.backend.catch_up().await
                    && may_succeed_now() => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Returns the endpoints of a network if all belong to tasks of removed services, and otherwise none.
fn leaving(shared: &Shared, network: NetworkId) -> Vec<EndpointId> {
    shared.plugin().with_index(|_, index| {
        let rows = index
            .endpoints(network)
            .filter(|row| row.kind != EndpointKind::Host);
        let ids: Option<_> = rows
            .map(|row| (row.is_of_task() && row.service.is_none()).then_some(row.id))
            .collect();
        ids.unwrap_or_default()
    })
}

fn labels(row: &Network) -> Labels {
    let mut labels = row.labels.clone();
    labels.remove(SETTINGS);
    labels
}

fn pools(row: &Network) -> Value {
    let pools = row.subnets.iter().map(
        |subnet| json!({"Subnet": subnet.cidr, "Gateway": subnet.gateway, "IPRange": subnet.range}),
    );
    pools.map(without_nulls).collect()
}

fn describe(view: &View, row: &Network) -> Value {
    let settings = DockerSettings::of(row);
    json!({
        "Name": row.name,
        "Id": row.id.to_string(),
        "Created": time(stamp(view, row.revision).created_ms),
        "Scope": "swarm",
        "Driver": row.driver.to_string(),
        "EnableIPv4": row.has(IpFamily::V4),
        "EnableIPv6": row.has(IpFamily::V6),
        "IPAM": {"Driver": "default", "Options": null, "Config": pools(row)},
        "Internal": row.settings.internal,
        "Attachable": settings.attachable,
        "Ingress": row.ingress,
        "ConfigFrom": {"Network": ""},
        "ConfigOnly": false,
        "Containers": {},
        "Options": settings.options,
        "Labels": labels(row),
    })
}

/// Describes a network as it appears within a task.
pub(super) fn of_task(view: &View, row: &Network) -> Value {
    let driver = json!({"Name": row.driver.to_string()});
    let fields = json!({
        "Spec": {"Name": row.name, "Labels": labels(row), "DriverConfiguration": driver, "Scope": "swarm"},
        "DriverState": driver,
        "IPAMOptions": {"Driver": {"Name": "default"}, "Configs": pools(row)},
    });
    object(row.id, stamp(view, row.revision), fields)
}
