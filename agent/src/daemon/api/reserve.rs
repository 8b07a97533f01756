//! Reserved endpoints: they have a name and addresses before their container exists. A container runtime that
//! asks for the addresses first reserves an endpoint, completes it when the namespace exists, and detaches it
//! like any other.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{info, warn};
use weft_api::types::{ApiError, AttachRequest, ErrorCode};
use weft_base::ages::Ages;
use weft_model::command::{Command, EndpointChange};
use weft_model::{EndpointId, EndpointKind};

use super::daemon::Daemon;
use super::endpoint_spec::{identify, reserved};
use super::{attach, endpoint_update};

/// Default interface name of reserved endpoints; the next one in a container is `weft1`. Runtimes name the
/// interface `eth0` or similar, and this becomes its alternative name.
const IFNAME: &str = "weft0";

/// Time after which a reserved endpoint is abandoned. Runtimes need seconds, even on a busy host.
const EXPIRY: Duration = Duration::from_secs(300);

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

/// Reserved endpoints of this node, with their ages.
#[derive(Debug, Default)]
pub(crate) struct Reservations(Ages<EndpointId>);

impl Reservations {
    /// Removes endpoints that were reserved more than [`EXPIRY`] ago. Call it about once a minute.
    pub(crate) async fn remove_expired(&mut self, daemon: &Daemon) {
        let Ok(this) = daemon.this() else {
            self.0 = Ages::default();
            return;
        };
        let reserved = daemon.control.with_index(|_, index| {
            let reserved = index
                .endpoints_on(this)
                .filter(|row| row.attachment.is_reserved());
            reserved.map(|row| row.id).collect()
        });
        for id in self.0.older_than(EXPIRY, reserved, Instant::now()) {
            info!(endpoint = %id, "no container was attached to it; removing the reserved endpoint");
            match daemon.propose(Command::RemoveEndpoint { id }).await {
                Err(error) if error.code != ErrorCode::NotFound => {
                    warn!(endpoint = %id, %error, "cannot remove the reserved endpoint yet");
                }
                _ => {}
            }
        }
    }
}
