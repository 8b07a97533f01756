//! Finds containers by the names that users know.

#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::sync::Arc;

use weft_api::lookup;
use weft_api::types::{ApiError, ErrorCode};
use weft_model::{Endpoint, EndpointKind, NodeId, View};
use weft_policy::survey::NO_NETWORK;

/// Identifies a container; its endpoints share the value.
pub(crate) fn key(row: &Endpoint) -> (NodeId, u64) {
    (row.node, row.attachment.inode)
}

/// Whether the endpoint belongs to an existing container.
pub(crate) fn is_container(row: &Endpoint) -> bool {
    row.kind != EndpointKind::Host && !row.attachment.is_reserved()
}

/// Returns all names that select the endpoint.
pub(crate) fn names(row: &Endpoint) -> impl Iterator<Item = &str> {
    row.names().map(String::as_str).chain(row.task_name())
}

/// Returns endpoints of the containers with a name, an alias, a task's `SERVICE.SLOT`, or an endpoint's ID.
/// Otherwise returns those of a service. Containers on no weft network come last.
pub(crate) fn find<'a>(view: &'a View, wanted: &str) -> Result<Vec<&'a Arc<Endpoint>>, ApiError> {
    find_among(view, wanted, false)
        .or_else(|error| find_among(view, wanted, true).map_err(|_| error))
}

fn find_among<'a>(
    view: &'a View,
    wanted: &str,
    stand_ins: bool,
) -> Result<Vec<&'a Arc<Endpoint>>, ApiError> {
    let matching = |test: &dyn Fn(&Endpoint) -> bool| {
        let rows = view
            .endpoints
            .values()
            .filter(|row| (row.network == NO_NETWORK) == stand_ins);
        let found: Vec<_> = rows.filter(|row| is_container(row) && test(row)).collect();
        (!found.is_empty()).then_some(found)
    };
    if let Some(found) = matching(&|row| row.name.eq_ignore_ascii_case(wanted)) {
        if found.iter().all(|row| key(row) == key(found[0])) {
            return Ok(found);
        }
        // Reports the ambiguity.
        lookup::endpoint(view, wanted)?;
    }
    if let Ok(service) = lookup::service(view, wanted) {
        return matching(&|row| row.service == Some(service.id)).ok_or_else(|| {
            ApiError::new(
                ErrorCode::Conflict,
                format!("service {} has no running container", service.name),
            )
        });
    }
    let has_alias = |row: &Endpoint| names(row).any(|name| name.eq_ignore_ascii_case(wanted));
    let row = lookup::container(view, wanted).map(|row| row.id);
    let found = matching(&|other| row == Ok(other.id)).or_else(|| matching(&has_alias));
    found.ok_or_else(|| {
        let absent =
            || ApiError::not_found(format!("endpoint `{wanted}` has no running container"));
        row.err().unwrap_or_else(absent)
    })
}

/// Returns the name of an endpoint's network.
pub(crate) fn network_name<'a>(view: &'a View, row: &Endpoint) -> &'a str {
    view.networks
        .get(&row.network)
        .map_or("", |network| &network.name)
}
