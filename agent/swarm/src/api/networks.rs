//! `/networks`: the cluster's networks, beside the local ones of this host's engine.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::response::IntoResponse;
use bytes::Bytes;
use hyper::StatusCode;
use ipnet::IpNet;
use serde_json::{Map, Value, json};
use tokio::time::timeout;
use weft_api::types::ErrorCode;
use weft_engine::TIMEOUT;
use weft_model::state::overlap;
use weft_model::workload::{Stamp, WorkloadCommand};
use weft_model::{IpFamily, Labels, Network, NetworkId, View};
use weft_tasks::network::{DockerSettings, SETTINGS};

use super::call::{Answer, Call, Failure, created, list_of, object, ok, time, without_nulls};
use super::cluster::{Cluster, current_view, stamp};
use super::fields::Fields;
use super::identity::{self, BUILT_IN, copy_of, find, is_local, is_predefined, of_engine};
use super::{network_spec, proxy};
use crate::shared::Shared;

/// Longest wait for a retired network to release a subnet.
const SUBNET_RELEASE: Duration = Duration::from_mins(10);

pub(super) async fn list(call: &Call) -> Answer {
    let filters = call.filters(&["id", "name", "label", "driver", "scope", "type", "dangling"])?;
    let local = proxy::ask(call, TIMEOUT).await?.unwrap_or_default();
    let local = local
        .as_array()
        .into_iter()
        .flatten()
        .filter(|one| is_local(one));
    let view = current_view(&call.shared).await;
    let own = view.networks.values().filter(|row| {
        !row.is_retired()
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

pub(super) async fn inspect(call: &Call, wanted: &str) -> Answer {
    if BUILT_IN.contains(&wanted) && call.parameter("scope") == "swarm" {
        return ok(json!({"Id": wanted, "Name": wanted, "Driver": wanted, "Scope": "swarm"}));
    }
    let Some(row) = find(call, wanted).await? else {
        return proxy::pass(call, Bytes::new()).await;
    };
    let (shared, mut containers) = (&call.shared, Map::new());
    for name in identity::copy_names(&row) {
        if let Ok(mut copy) = of_engine(shared, &name).await
            && copy_of(&copy).is_some()
            && let Value::Object(connected) = copy["Containers"].take()
        {
            containers.extend(connected);
        }
    }
    let mut network = describe(&*shared.view().await, &row);
    network["Containers"] = containers.into();
    let peers = peers(shared, row.id);
    if !peers.is_empty() {
        network["Peers"] = peers.into();
    }
    ok(network)
}

/// Describes the nodes that have endpoints on a network.
fn peers(shared: &Shared, network: NetworkId) -> Vec<Value> {
    shared.plugin().with_index(|view, index| {
        let ids: BTreeSet<_> = index.endpoints(network).map(|row| row.node).collect();
        let nodes = ids.iter().filter_map(|id| view.nodes.get(id));
        nodes
            .map(|node| json!({"Name": node.name, "IP": node.data_path_addr}))
            .collect()
    })
}

/// Lets the engine create a network, unless the cluster has its name.
async fn create_local(call: &Call, body: Bytes) -> Answer {
    let request: Fields = serde_json::from_slice(&body).unwrap_or_default();
    let (shared, name) = (&call.shared, request.text("Name"));
    let is_taken = current_view(shared)
        .await
        .networks
        .values()
        .any(|row| row.name == name);
    if is_taken && request.text("Driver") != weft_docker::DRIVER {
        let message = format!("network with name {name} already exists; choose another");
        return Err(Failure::new(StatusCode::CONFLICT, message));
    }
    // The copy of a removed network stays while a stopped container names it, and clients cannot see it.
    if !is_taken
        && shared.backend.has_state()
        && let Ok(copy) = of_engine(shared, &name).await
        && copy_of(&copy).as_ref() == Some(&name)
    {
        // The plugin may be faster. Otherwise the engine reports the conflict.
        let _ = shared
            .engine
            .remove_network(copy["Id"].as_str().unwrap_or_default())
            .await;
    }
    proxy::pass(call, body).await
}

pub(super) async fn create(call: &Call, body: Bytes) -> Answer {
    if !network_spec::is_for_cluster(&body) {
        return create_local(call, body).await;
    }
    let cluster = Cluster::current(&call.shared).await?;
    let (mut request, warnings) = network_spec::parse(&cluster.view, &body)?;
    if is_predefined(&request.name) {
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

pub(super) async fn remove(call: &Call, wanted: &str) -> Answer {
    let Some(row) = find(call, wanted).await? else {
        return proxy::pass(call, Bytes::new()).await;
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
    match shared.backend.network_remove(id).await {
        Err(error) if error.code == ErrorCode::InUse => {
            let command = WorkloadCommand::RetireNetwork(row.id);
            shared.backend.submit(command).await?;
        }
        removed => drop(removed?),
    }
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn dates(view: &View, row: &Network) -> Stamp {
    stamp(view, row.revision, row.created_ms, 0)
}

/// Rules of monitoring tools keep or drop the addresses of tasks by this flag.
fn is_ingress(row: &Network) -> bool {
    row.ingress || row.isolates_endpoints()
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
        "Created": time(dates(view, row).created_ms),
        "Scope": "swarm",
        "Driver": row.driver.to_string(),
        "EnableIPv4": row.has(IpFamily::V4),
        "EnableIPv6": row.has(IpFamily::V6),
        "IPAM": {"Driver": "default", "Options": null, "Config": pools(row)},
        "Internal": row.settings.internal,
        "Attachable": settings.attachable,
        "Ingress": is_ingress(row),
        "ConfigFrom": {"Network": ""},
        "ConfigOnly": false,
        "Containers": {},
        "Options": settings.options,
        "Labels": labels(row),
    })
}

/// Describes a network as it appears within a task.
pub(super) fn of_task(view: &View, row: &Network) -> Value {
    let (settings, name) = (DockerSettings::of(row), row.driver.to_string());
    let driver = json!({"Name": name, "Options": settings.options});
    let ipam = json!({"Driver": {"Name": "default"}, "Configs": pools(row)});
    let fields = json!({
        "Spec": {
            "Name": row.name,
            "Labels": labels(row),
            "DriverConfiguration": driver,
            "IPAMOptions": ipam,
            "IPv6Enabled": row.has(IpFamily::V6),
            "Internal": row.settings.internal,
            "Attachable": settings.attachable,
            "Ingress": is_ingress(row),
            "Scope": "swarm",
        },
        "DriverState": driver,
        "IPAMOptions": ipam,
    });
    object(row.id, dates(view, row), fields)
}

/// Describes one of [`BUILT_IN`] as it appears within a task.
pub(super) fn built_in_of_task(view: &View, name: &str) -> Value {
    let driver = json!({"Name": name});
    let fields = json!({
        "Spec": {"Name": name, "Labels": {}, "DriverConfiguration": driver, "Scope": "swarm"},
        "DriverState": driver,
        "IPAMOptions": {"Driver": {}},
    });
    object(name, stamp(view, 1, 0, 0), fields)
}
