//! Changes endpoints for the local API.

use weft_api::lookup;
use weft_api::types::{ApiError, Endpoint, EndpointUpdateRequest, ErrorCode};
use weft_model::command::{Command, EndpointChange};
use weft_model::{EndpointId, View};

use super::daemon::Daemon;
use super::{attach, drain};

/// Changes an endpoint on any node. A member that leaves its service is drained first, so no client loses a
/// connection that ends in time.
pub(super) async fn update(
    daemon: Daemon,
    wanted: String,
    request: EndpointUpdateRequest,
) -> Result<Endpoint, ApiError> {
    daemon.this()?;
    let row = daemon.endpoint_called(&wanted, lookup::endpoint).await?;
    let change = daemon.control.with_view(|view| change(view, request))?;
    let (leaves, joins) = match change.service {
        Some(next) if next != row.service => (row.service.is_some(), next.is_some()),
        _ => (false, false),
    };
    if leaves {
        // A change that is refused must not disturb the service.
        let check = EndpointChange {
            check_only: true,
            ..change.clone()
        };
        daemon.propose_endpoint(command(row.id, check)).await?;
        drain::drain(&daemon, &row).await?;
    }
    let changed = match daemon.propose_endpoint(command(row.id, change)).await {
        Err(error) if leaves => {
            rejoin(&daemon, &row, &error).await;
            return Err(error);
        }
        changed => changed?,
    };
    let changed = match joins {
        true => attach::taking_traffic(&daemon, changed).await,
        false => changed,
    };
    Ok(daemon.describe(&changed, None))
}

/// Ends the draining of an endpoint that could not leave its service after all.
async fn rejoin(daemon: &Daemon, row: &weft_model::Endpoint, error: &ApiError) {
    // Otherwise the change may still take effect.
    let refused = [
        ErrorCode::Invalid,
        ErrorCode::NotFound,
        ErrorCode::Conflict,
        ErrorCode::Exhausted,
    ];
    if !refused.contains(&error.code) {
        return;
    }
    let back = EndpointChange {
        service: Some(row.service),
        ..EndpointChange::default()
    };
    if let Err(error) = daemon.propose_endpoint(command(row.id, back)).await {
        tracing::warn!(endpoint = %row.id, %error, "it remains without new flows of its service");
    }
}

pub(crate) fn command(id: EndpointId, change: EndpointChange) -> Command {
    Command::UpdateEndpoint {
        id,
        change: Box::new(change),
    }
}

/// Converts a request, resolving the service's name.
pub(super) fn change(
    view: &View,
    request: EndpointUpdateRequest,
) -> Result<EndpointChange, ApiError> {
    let service = match (request.service, request.service_rm) {
        (None, false) => None,
        (None, true) => Some(None),
        (Some(wanted), false) => Some(Some(lookup::service(view, &wanted)?.id)),
        (Some(wanted), true) => {
            return Err(ApiError::invalid(format!(
                "an endpoint cannot join service {wanted} and leave its service without a new one; give \
                 either `service` or `service_rm`"
            )));
        }
    };
    Ok(EndpointChange {
        weight: request.weight,
        name: request.name,
        aliases_add: request.aliases_add,
        aliases_remove: request.aliases_rm,
        labels_add: request.labels_add,
        labels_remove: request.labels_rm,
        service,
        ..EndpointChange::default()
    })
}

#[cfg(test)]
mod tests {
    use weft_model::samples::service;
    use weft_translate::services::testing::IndexedView;

    use super::*;

    #[test]
    fn service_is_named_or_left() {
        let known = IndexedView::of(&[service(1, &[1])], &[]);
        let wanted = |service: Option<&str>, service_rm| {
            let request = EndpointUpdateRequest {
                service: service.map(str::to_owned),
                service_rm,
                ..EndpointUpdateRequest::default()
            };
            change(&known.view, request).map(|change| change.service)
        };
        let joined = service(1, &[1]).id;
        assert_eq!(wanted(None, false), Ok(None));
        assert_eq!(wanted(None, true), Ok(Some(None)));
        assert_eq!(wanted(Some("s1"), false), Ok(Some(Some(joined))));
        let unknown = wanted(Some("s2"), false).unwrap_err();
        assert_eq!(unknown.code, ErrorCode::NotFound);
        let both = wanted(Some("s1"), true).unwrap_err();
        assert_eq!(both.code, ErrorCode::Invalid);
    }
}
