//! Finds objects by id, name or id prefix. A name takes precedence over an id prefix, because users choose
//! names but not ids. Names are compared without case.

use std::sync::Arc;

use weft_model::{Endpoint, EndpointId, Network, Node, NodeId, Service, ServiceId, View};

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

/// Finds an endpoint by id, `NAME.NETWORK`, or a name that is unique across networks.
pub fn endpoint<'a>(view: &'a View, wanted: &str) -> Result<&'a Arc<Endpoint>, ApiError> {
    if let Some(endpoint) = endpoint_by_id(view, wanted) {
        return Ok(endpoint);
    }
    let full_name =
        |endpoint: &Endpoint| format!("{}.{}", endpoint.name, network_of(view, endpoint));
    let absent = || missing("endpoint", wanted, "weft endpoint ls");
    let (name, network) = wanted
        .split_once('.')
        .map_or((wanted, None), |(name, network)| (name, Some(network)));
    let rows = view.endpoints.values().filter(|endpoint| {
        network.is_none_or(|network| network_of(view, endpoint).eq_ignore_ascii_case(network))
    });
    match named(rows, |endpoint| &endpoint.name, name).as_slice() {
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

/// Returns the rows with a name. Without any, returns those to which version 0.2.0 gave it: `shop-db` for `shop_db`.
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

fn by_prefix<'a, T>(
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

fn missing(what: &str, wanted: &str, list: &str) -> ApiError {
    ApiError::not_found(format!(
        "no {what} `{}`; '{list}' lists all",
        wanted.escape_debug()
    ))
}

fn ambiguous(wanted: &str, candidates: impl ExactSizeIterator<Item = String>) -> ApiError {
    let count = candidates.len();
    let mut shown: Vec<String> = candidates.take(MAX_CANDIDATES).collect();
    if count > shown.len() {
        shown.push(format!("and {} more", count - shown.len()));
    }
    ApiError::invalid(format!(
        "`{}` is ambiguous; it matches {count}: {}",
        wanted.escape_debug(),
        shown.join(", ")
    ))
}

#[cfg(test)]
mod tests;
