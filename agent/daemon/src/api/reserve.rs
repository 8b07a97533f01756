//! Reserved endpoints: they have a name and addresses before their container exists. A container runtime that
//! asks for the addresses first reserves an endpoint, completes it when the namespace exists, and detaches it
//! like any other.

use std::path::Path;
use std::sync::Arc;

use weft_api::types::{ApiError, AttachRequest};
use weft_model::command::EndpointChange;
use weft_model::{EndpointId, EndpointKind};

use super::daemon::Daemon;
use super::endpoint_spec::{identify, reserved};
use super::{attach, endpoint_update};

/// Default interface name of reserved endpoints; the next one in a container is `weft1`. Runtimes name the
/// interface `eth0` or similar, and this becomes its alternative name.
const IFNAME: &str = "weft0";

/// Creates an endpoint whose namespace is not known yet. `request.pid` and `request.netns` are `None`.
pub(crate) async fn reserve(
    daemon: &Daemon,
    mut request: AttachRequest,
    kind: EndpointKind,
) -> Result<Arc<weft_model::Endpoint>, ApiError> {
    let this = daemon.this()?;
    request.ifname.get_or_insert_with(|| IFNAME.to_owned());
    attach::create(daemon, reserved(daemon, this, request, kind)?).await
}

/// Attaches a namespace to a reserved endpoint. Responds like `attach`: when this node's kernel has it.
///
/// # Errors
/// A refused change leaves the endpoint reserved. If the kernel rejects the endpoint, it remains attached, and the
/// agent keeps trying until the caller detaches it.
pub(crate) async fn complete(
    daemon: &Daemon,
    id: EndpointId,
    netns: &Path,
) -> Result<(), ApiError> {
    let change = EndpointChange {
        attachment: Some(identify(daemon, None, Some(netns))?.into()),
        ..EndpointChange::default()
    };
    let complete = endpoint_update::command(id, change);
    let row = daemon.propose_endpoint(complete).await?;
    attach::programmed(daemon, &row).await?;
    let row = attach::taking_traffic(daemon, row).await;
    attach::wait_for_peers(daemon, &row).await;
    Ok(())
}
