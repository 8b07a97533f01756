//! Removes reserved endpoints whose container never came.

use std::time::Duration;

use tokio::time::Instant;
use tracing::{info, warn};
use weft_api::plugin::PluginBackend;
use weft_api::types::ErrorCode;
use weft_base::ages::Ages;
use weft_model::EndpointId;

/// Time after which a reserved endpoint is abandoned. Runtimes need seconds, even on a busy host.
const EXPIRY: Duration = Duration::from_secs(300);

/// Reserved endpoints of this node, with their ages.
#[derive(Debug, Default)]
pub(super) struct Reservations(Ages<EndpointId>);

impl Reservations {
    /// Removes endpoints that were reserved more than [`EXPIRY`] ago. Call it about once a minute.
    pub(super) async fn remove_expired(&mut self, daemon: &dyn PluginBackend) {
        let Some(this) = daemon.local_node() else {
            self.0 = Ages::default();
            return;
        };
        let reserved = daemon.with_index(|_, index| {
            let reserved = index
                .endpoints_on(this)
                .filter(|row| row.attachment.is_reserved());
            reserved.map(|row| row.id).collect()
        });
        for id in self.0.older_than(EXPIRY, reserved, Instant::now()) {
            info!(endpoint = %id, "no container was attached to it; removing the reserved endpoint");
            match daemon.detach(id.to_string(), true).await {
                Err(error) if error.code != ErrorCode::NotFound => {
                    warn!(endpoint = %id, %error, "cannot remove the reserved endpoint yet");
                }
                _ => {}
            }
        }
    }
}
