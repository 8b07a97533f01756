//! Resolves a trace's source.

#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::net::IpAddr;
use std::sync::Arc;

use weft_api::lookup;
use weft_api::types::{ApiError, ErrorCode, TraceRequest};
use weft_model::{Endpoint, EndpointKind, NodeId};

use crate::place::Place;
use crate::{Scope, containers};

/// Sender of the traced packet.
#[derive(Clone, Copy)]
pub(super) enum Origin {
    Inside(NodeId, Place),
    Client(IpAddr),
}

/// Returns name, origin and endpoints of the source.
pub(super) fn source(
    scope: &Scope,
    request: &TraceRequest,
) -> Result<(String, Origin, Vec<Arc<Endpoint>>), ApiError> {
    let (view, wanted) = (&scope.view, &request.source);
    let shown = wanted.escape_debug();
    match (wanted.parse::<IpAddr>(), request.wait_ms) {
        (Ok(client), Some(_)) => {
            return Ok((
                wanted.clone(),
                Origin::Client(client.to_canonical()),
                Vec::new(),
            ));
        }
        (Err(_), Some(_)) => {
            return Err(ApiError::invalid(format!(
                "source `{shown}` is no IP address; --wait needs the client's"
            )));
        }
        (Ok(_), None) => {
            return Err(ApiError::invalid(format!(
                "source {shown} is an address; name a container, service or node, or add --wait"
            )));
        }
        (Err(_), None) => {}
    }
    let rows = view.endpoints.values();
    let candidates = match containers::find(view, wanted) {
        Err(error) if error.code == ErrorCode::NotFound => Vec::new(),
        found => found?,
    };
    let rank = |row: &&Arc<Endpoint>| (row.node != scope.this, view.is_down(row.node));
    if let Some(first) = candidates.into_iter().min_by_key(rank) {
        let origin = Origin::Inside(
            permitted(scope, first.node, first.display_name())?,
            Place::Container(first.id),
        );
        let own = rows.filter(|row| containers::key(row) == containers::key(first));
        return Ok((
            first.display_name().to_owned(),
            origin,
            own.cloned().collect(),
        ));
    }
    let node = lookup::node(view, Some(scope.this), wanted).map_err(|_| {
        ApiError::not_found(format!(
            "no container, service or node `{shown}`; 'weft endpoint ls' lists containers"
        ))
    })?;
    let origin = Origin::Inside(permitted(scope, node.id, &node.name)?, Place::Host);
    let own = rows.filter(|row| row.node == node.id && row.kind == EndpointKind::Host);
    Ok((node.name.clone(), origin, own.cloned().collect()))
}

pub(super) fn permitted(scope: &Scope, node: NodeId, name: &str) -> Result<NodeId, ApiError> {
    if scope.includes(node) {
        return Ok(node);
    }
    Err(ApiError::invalid(format!(
        "cannot observe {name}: {}",
        scope.restriction()
    )))
}
