//! Reserved endpoints: they have a name and addresses before their container exists. A container runtime that
//! asks for the addresses first reserves an endpoint, completes it when the namespace exists, and detaches it
//! like any other.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{info, warn};
use weft_raft::command::{Command, EndpointChange};
use weft_raft::model::{self, EndpointId, EndpointKind};

use super::daemon::Daemon;
use super::endpoint_spec::{identify, reserved};
use super::{attach, endpoint_update};
use crate::api::types::{ApiError, AttachRequest, Endpoint, EndpointUpdateRequest, ErrorCode};

/// Default interface name of reserved endpoints; the next one in a container is `weft1`. Runtimes number their own
/// interfaces from `eth0`.
const IFNAME: &str = "weft0";

/// Time after which a reserved endpoint is abandoned. Runtimes need seconds, even on a busy host.
const EXPIRY: Duration = Duration::from_secs(300);

/// Creates an endpoint whose namespace is not known yet. `request.pid` and `request.netns` are `None`.
pub(crate) async fn reserve(
    daemon: &Daemon,
    mut request: AttachRequest,
    kind: EndpointKind,
) -> Result<Arc<model::Endpoint>, ApiError> {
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
    change: EndpointUpdateRequest,
) -> Result<Endpoint, ApiError> {
    let control = &daemon.control;
    let row = control
        .with_view(|view| view.endpoints.get(&id).cloned())
        .ok_or_else(|| ApiError::not_found(format!("reserved endpoint {id} no longer exists")))?;
    let attachment = identify(daemon, None, Some(netns))?.into();
    let change = control.with_view(|view| endpoint_update::change(view, change))?;
    if let Some(name) = change
        .name
        .as_ref()
        .filter(|name| !name.eq_ignore_ascii_case(&row.name))
    {
        attach::remove_predecessor(daemon, (row.network, name), &attachment).await?;
    }
    let change = EndpointChange {
        attachment: Some(attachment),
        ..change
    };
    let complete = endpoint_update::command(id, change);
    let row = daemon.propose_endpoint(complete).await?;
    attach::programmed(daemon, &row).await?;
    let row = attach::taking_traffic(daemon, row).await;
    attach::wait_for_peers(daemon, &row).await;
    Ok(daemon.describe(&row, None))
}

/// Reserved endpoints of this node, with the time when each was first seen. The age is not stored, because a
/// host's clock may jump when it starts.
#[derive(Debug, Default)]
pub(crate) struct Reservations {
    since: BTreeMap<EndpointId, Instant>,
}

impl Reservations {
    /// Removes endpoints that were reserved more than [`EXPIRY`] ago. Call it about once a minute.
    pub(crate) async fn remove_expired(&mut self, daemon: &Daemon) {
        let Ok(this) = daemon.this() else {
            self.since.clear();
            return;
        };
        let reserved: Vec<EndpointId> = daemon.control.with_index(|_, index| {
            let reserved = index
                .endpoints_on(this)
                .filter(|row| row.attachment.is_reserved());
            reserved.map(|row| row.id).collect()
        });
        for id in self.expired(&reserved, Instant::now()) {
            info!(endpoint = %id, "no container was attached to it; removing the reserved endpoint");
            match daemon.propose(Command::RemoveEndpoint { id }).await {
                Err(error) if error.code != ErrorCode::NotFound => {
                    warn!(endpoint = %id, %error, "cannot remove the reserved endpoint yet");
                }
                _ => {}
            }
        }
    }

    fn expired(&mut self, reserved: &[EndpointId], now: Instant) -> Vec<EndpointId> {
        self.since.retain(|id, _| reserved.contains(id));
        for id in reserved {
            self.since.entry(*id).or_insert(now);
        }
        let old = { self.since.iter() }.filter(|(_, since)| now.duration_since(**since) >= EXPIRY);
        old.map(|(id, _)| *id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_abandoned_reservations_expire() {
        let [first, second] = [1, 2].map(|n| EndpointId::new([n; 10]));
        let mut reservations = Reservations::default();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(reservations.expired(&[first], at(0)), []);
        assert_eq!(reservations.expired(&[first, second], at(299)), []);
        assert_eq!(reservations.expired(&[first, second], at(300)), [first]);
        // A completed endpoint is forgotten.
        assert_eq!(reservations.expired(&[second], at(400)), []);
        assert_eq!(reservations.expired(&[first, second], at(600)), [second]);
    }
}
