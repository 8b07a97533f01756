//! Finds objects by id, name or id prefix. A name takes precedence over an id prefix, because users choose
//! names but not ids. Names are compared without case.

use std::sync::Arc;

use weft_model::cause::first_of;
use weft_model::{
    BackendState, Endpoint, EndpointId, LABEL_TASK, Network, Node, NodeId, Service, ServiceId, View,
};

use crate::name::to_label;
use crate::types::ApiError;

/// Minimum length of an id prefix: shorter ones match by chance.
pub const MIN_PREFIX: usize = 4;
/// Maximum number of candidates in an error message.
const MAX_CANDIDATES: usize = 5;

/// Finds a node. `self` means `this` unless a node has that name.
pub fn node<'a>(
    view: &'a View,
    this: Option<NodeId>,
    wanted: &str,
) -> Result<&'a Arc<Node>, ApiError> {
    let is_named = |node: &&Arc<Node>| node.name.eq_ignore_ascii_case(wanted);
    let found = view.nodes.values().find(is_named);
    if let Some(node) = found {
        return Ok(node);
    }
    if let Some(node) = this
        .filter(|_| wanted == "self")
        .and_then(|id| view.nodes.get(&id))
    {
        return Ok(node);
    }
    let rows = view.nodes.values();
    by_prefix(
        rows,
        wanted,
        |node| node.id.to_string(),
        |node| node.name.clone(),
    )?
    .ok_or_else(|| missing("node", wanted, "weft node ls"))
}

/// Finds a network.
pub fn network<'a>(view: &'a View, wanted: &str) -> Result<&'a Arc<Network>, ApiError> {
    let found = view
        .networks
        .values()
        .find(|network| network.name.eq_ignore_ascii_case(wanted));
    if let Some(network) = found {
        return Ok(network);
    }
    let rows = view.networks.values();
    by_prefix(
        rows,
        wanted,
        |network| network.id.to_string(),
        |network| network.name.clone(),
    )?
    .ok_or_else(|| missing("network", wanted, "weft network ls"))
}

/// Finds a service.
pub fn service<'a>(view: &'a View, wanted: &str) -> Result<&'a Arc<Service>, ApiError> {
    if let [service] = named(view.services.values(), |service| &service.name, wanted)[..] {
        return Ok(service);
    }
    let rows = view.services.values();
    by_prefix(
        rows,
        wanted,
        |service| service.id.to_string(),
        |service| service.name.clone(),
    )?
    .ok_or_else(|| missing("service", wanted, "weft service ls"))
}

/// Finds an endpoint by its full id, without a search.
pub fn endpoint_by_id<'a>(view: &'a View, wanted: &str) -> Option<&'a Arc<Endpoint>> {
    view.endpoints.get(&EndpointId(wanted.parse().ok()?))
}

/// Finds an endpoint by id, `NAME.NETWORK`, or a name that is unique across networks. A task's `SERVICE.SLOT` and its
/// container's name are names too.
pub fn endpoint<'a>(view: &'a View, wanted: &str) -> Result<&'a Arc<Endpoint>, ApiError> {
    if let Some(endpoint) = endpoint_by_id(view, wanted) {
        return Ok(endpoint);
    }
    let full_name =
        |endpoint: &Endpoint| format!("{}.{}", endpoint.name, network_of(view, endpoint));
    let absent = || missing("endpoint", wanted, "weft endpoint ls");
    let mut found = endpoints_named(view, wanted);
    if found.is_empty() {
        found = endpoints_of_task(view, wanted);
    }
    match found.as_slice() {
        [] => by_prefix(
            view.endpoints.values(),
            wanted,
            |e| e.id.to_string(),
            |e| full_name(e),
        )?
        .ok_or_else(absent),
        [one] => Ok(one),
        several => Err(ambiguous(wanted, several.iter().map(|e| full_name(e)))),
    }
}

/// As [`endpoint`], for requests that change nothing: of a task with several networks, it returns the endpoint on the
/// one that DNS searches first, and on the ingress only if there is no other.
pub fn container<'a>(view: &'a View, wanted: &str) -> Result<&'a Arc<Endpoint>, ApiError> {
    endpoint(view, wanted).or_else(|error| {
        let first = endpoints_of_task(view, wanted)
            .into_iter()
            .filter_map(|row| Some((row, view.networks.get(&row.network)?)))
            .min_by(|(_, a), (_, b)| a.ingress.cmp(&b.ingress).then(a.search_order(b)));
        first.map(|(row, _)| row).ok_or(error)
    })
}

/// Returns the endpoints that `NAME` or `NAME.NETWORK` selects.
fn endpoints_named<'a>(view: &'a View, wanted: &str) -> Vec<&'a Arc<Endpoint>> {
    let (name, network) = wanted
        .split_once('.')
        .map_or((wanted, None), |(name, network)| (name, Some(network)));
    let rows = view.endpoints.values().filter(|endpoint| {
        network.is_none_or(|network| network_of(view, endpoint).eq_ignore_ascii_case(network))
    });
    named(rows, |endpoint| &endpoint.name, name)
}

/// Returns the endpoints that `SERVICE.SLOT`, `SERVICE.SLOT.NETWORK` or `SERVICE.SLOT.TASK` selects. A slot has two tasks
/// during an update and after the loss of a host; then it means the one that serves, else the newer one.
fn endpoints_of_task<'a>(view: &'a View, wanted: &str) -> Vec<&'a Arc<Endpoint>> {
    let task_id = |row: &'a Endpoint| row.labels.get(LABEL_TASK);
    let is_meant = |row: &&'a Arc<Endpoint>| {
        row.task_name().is_some_and(|name| {
            let is_qualified = wanted.rsplit_once('.').is_some_and(|(start, end)| {
                start.eq_ignore_ascii_case(name)
                    && (task_id(row).is_some_and(|id| id == end)
                        || network_of(view, row).eq_ignore_ascii_case(end))
            });
            is_qualified || name.eq_ignore_ascii_case(wanted)
        })
    };
    let mut rows: Vec<_> = view.endpoints.values().filter(is_meant).collect();
    let rank = |row: &&&Arc<Endpoint>| {
        let is_serving = row.backend == BackendState::Ready;
        (!view.is_down(row.node), is_serving, row.revision)
    };
    let current = rows.iter().max_by_key(rank).and_then(|row| task_id(row));
    rows.retain(|row| task_id(row) == current);
    rows
}

/// Returns the rows with a name. Without any, returns those with this converted name: `shop-db` for `shop_db`.
fn named<'a, T>(
    rows: impl Iterator<Item = &'a Arc<T>> + Clone,
    name_of: fn(&T) -> &String,
    wanted: &str,
) -> Vec<&'a Arc<T>> {
    let exact = rows
        .clone()
        .filter(|row| name_of(row).eq_ignore_ascii_case(wanted));
    let exact: Vec<_> = exact.collect();
    if !exact.is_empty() {
        return exact;
    }
    rows.filter(|row| to_label(name_of(row)).is_some_and(|name| name == wanted))
        .collect()
}

/// Returns the endpoints of a service. Searches all endpoints.
pub fn members(view: &View, service: ServiceId) -> impl Iterator<Item = &Arc<Endpoint>> {
    view.endpoints
        .values()
        .filter(move |endpoint| endpoint.service == Some(service))
}

fn network_of(view: &View, endpoint: &Endpoint) -> String {
    view.networks.get(&endpoint.network).map_or_else(
        || endpoint.network.to_string(),
        |network| network.name.clone(),
    )
}

/// Finds the only row whose id begins with `wanted`.
pub fn by_prefix<'a, T>(
    rows: impl Iterator<Item = &'a Arc<T>>,
    wanted: &str,
    id: impl Fn(&T) -> String,
    name: impl Fn(&T) -> String,
) -> Result<Option<&'a Arc<T>>, ApiError> {
    if wanted.len() < MIN_PREFIX {
        return Ok(None);
    }
    let found: Vec<_> = rows.filter(|row| id(row).starts_with(wanted)).collect();
    match found.as_slice() {
        [] => Ok(None),
        [one] => Ok(Some(one)),
        several => {
            let candidates = several
                .iter()
                .map(|row| format!("{} ({})", id(row), name(row)));
            Err(ambiguous(wanted, candidates))
        }
    }
}

/// Returns the error for an unknown object, with the command that lists all.
pub fn missing(what: &str, wanted: &str, list: &str) -> ApiError {
    ApiError::not_found(format!(
        "no {what} `{}`; '{list}' lists all",
        wanted.escape_debug()
    ))
}

fn ambiguous(wanted: &str, candidates: impl ExactSizeIterator<Item = String>) -> ApiError {
    let count = candidates.len();
    ApiError::invalid(format!(
        "`{}` is ambiguous; it matches {count}: {}",
        wanted.escape_debug(),
        first_of(candidates, MAX_CANDIDATES)
    ))
}

#[cfg(test)]
mod tests;
