//! The engine's routes that name networks or mounts of containers.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use weft_base::http::segment;
use weft_engine::TIMEOUT;
use weft_engine::labels::is_task;
use weft_model::{Labels, Network};
use weft_tasks::filter::Filters;

use super::call::{Answer, Call};
use super::container_fields as convert;
use super::fields::Fields;
use super::proxy::Document;
use super::{identity, proxy};
use crate::shared::Shared;
use crate::sockets;

/// Where `/system/df` lists containers: before and since API 1.52.
const CONTAINER_LISTS: [&[&str]; 2] = [&["Containers"], &["ContainerUsage", "Items"]];

pub(super) async fn create(call: &Call, body: Bytes) -> Answer {
    let Ok(mut request) = serde_json::from_slice::<Fields>(&body) else {
        return proxy::pass(call, body).await;
    };
    let (config, mut copies) = (&call.shared.config, BTreeMap::new());
    for wanted in convert::wanted_networks(&request) {
        let copy = identity::to_engine(&call.shared, &wanted).await?;
        copies.extend(copy.map(|copy| (wanted, copy)));
    }
    convert::use_copies(&mut request, &copies);
    if convert::bind_socket(&mut request, &config.docker.socket, &config.task_socket()) {
        sockets::share(config)?;
    }
    proxy::pass(call, request.encode()).await
}

/// Connects or disconnects a container.
pub(super) async fn connect(call: &Call, network: &str, verb: &str, body: Bytes) -> Answer {
    let row = identity::find(call, network).await?;
    let (Some(row), Ok(mut request)) = (row, serde_json::from_slice::<Fields>(&body)) else {
        return proxy::pass(call, body).await;
    };
    let copy = match copy_in_use(&call.shared, &request.text("Container"), &row).await? {
        Some(copy) => copy,
        None => identity::copy_for(&call.shared, &row).await?,
    };
    request.edit("EndpointConfig", convert::endpoint_for_copy);
    let target = call.versioned(&format!("/networks/{}/{verb}", segment(&copy)));
    proxy::pass_to(call, target, request.encode()).await
}

/// A network can have two copies.
async fn copy_in_use(shared: &Shared, container: &str, row: &Network) -> Answer<Option<String>> {
    let path = format!("/containers/{}/json", segment(container));
    // The engine reports an invalid container.
    let container = shared.engine.get(&path, TIMEOUT).await.unwrap_or_default();
    let mut networks = networks_of(shared, &container).await?.into_iter();
    Ok(networks.find_map(|(copy, network)| (network.id == row.id).then_some(copy)))
}

pub(super) async fn inspect(call: &Call) -> Answer {
    let mut container = match Document::get(call, call.head.target.clone()).await? {
        Ok(container) => container,
        Err(refusal) => return Ok(refusal),
    };
    show(&call.shared, &mut container.content).await?;
    container.answer()
}

pub(super) async fn list(call: &Call) -> Answer {
    // The engine reports an invalid one.
    let filters = Filters::parse(call.parameter("filters")).unwrap_or_default();
    let target = match for_engine(&call.shared, &filters) {
        Some(filters) => call.target_with("filters", &filters),
        None => call.head.target.clone(),
    };
    let mut list = match Document::<Vec<Fields>>::get(call, target).await? {
        Ok(list) => list,
        Err(refusal) => return Ok(refusal),
    };
    for container in &mut list.content {
        show(&call.shared, container).await?;
    }
    list.content.retain(|container| passes(container, &filters));
    list.answer()
}

/// `/system/df`.
pub(super) async fn usage(call: &Call) -> Answer {
    let mut usage = match Document::<Fields>::get(call, call.head.target.clone()).await? {
        Ok(usage) => usage,
        Err(refusal) => return Ok(refusal),
    };
    for path in CONTAINER_LISTS {
        if let Some(mut containers) = usage.content.get_at::<Vec<Fields>>(path) {
            for container in &mut containers {
                show(&call.shared, container).await?;
            }
            usage.content.set_at(path, &containers);
        }
    }
    usage.answer()
}

/// Returns filters by which the engine lists at least the wanted containers; `None` if the client's do.
fn for_engine(shared: &Shared, filters: &Filters) -> Option<String> {
    let mut widened = filters.0.clone();
    if filters
        .values("is-task")
        .iter()
        .all(|it| truth(it).is_some())
    {
        widened.remove("is-task");
    }
    if let Some(networks) = widened.get_mut("network") {
        shared.plugin().with_view(|view| {
            let named = view.networks.values().filter(|row| {
                let id = row.id.to_string();
                filters.any("network", |it| it == row.name || id.starts_with(it))
            });
            networks.extend(named.flat_map(|row| identity::copy_names(row)));
        });
    }
    (widened != filters.0).then(|| Filters(widened).to_json())
}

/// Applies the filters that [`for_engine`] has widened to a translated container.
fn passes(container: &Fields, filters: &Filters) -> bool {
    let is_a_task = || {
        let labels: Labels = container.get("Labels").unwrap_or_default();
        let names: Vec<String> = container.get("Names").unwrap_or_default();
        names.iter().any(|name| is_task(name, &labels))
    };
    let is_on = |wanted: &str| {
        let mut connections = convert::connections(container).into_iter();
        connections.any(|(name, id)| name == wanted || id.starts_with(wanted))
    };
    filters.any("network", is_on) && filters.any("is-task", |it| truth(it) == Some(is_a_task()))
}

fn truth(text: &str) -> Option<bool> {
    match text {
        "1" | "true" => Some(true),
        "0" | "false" => Some(false),
        _ => None,
    }
}

async fn show(shared: &Shared, container: &mut Fields) -> Answer<()> {
    let networks = networks_of(shared, container).await?;
    if !networks.is_empty() {
        convert::show_networks(container, &networks);
    }
    convert::show_socket(container, &shared.config.task_socket());
    Ok(())
}

/// Returns the cluster's networks of a container, by the names of their copies.
async fn networks_of(
    shared: &Shared,
    container: &Fields,
) -> Answer<BTreeMap<String, Arc<Network>>> {
    let mut networks = BTreeMap::new();
    for (name, id) in convert::connections(container) {
        let row = identity::of_connection(shared, &name, &id).await?;
        networks.extend(row.map(|row| (name, row)));
    }
    Ok(networks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_lists_of_the_disk_usage_are_translated() {
        let text = r#"{"Containers":["copy"],"ContainerUsage":{"TotalCount":1,"Items":["copy"]}}"#;
        let mut usage: Fields = serde_json::from_str(text).unwrap();
        for path in CONTAINER_LISTS {
            assert_eq!(usage.get_at::<Vec<String>>(path).unwrap(), ["copy"]);
            usage.set_at(path, &["app"]);
        }
        assert_eq!(usage.encode(), text.replace("copy", "app"));
    }
}
