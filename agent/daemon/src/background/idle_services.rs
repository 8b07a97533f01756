//! Removes services that containers' labels made, once they have no endpoints.
//!
//! Such a service remains for [`GRACE`], so that a restarted or replaced container finds its virtual IPs and settings.

use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::debug;
use weft_base::ages::Ages;
use weft_model::command::Command;

use crate::api::daemon::Daemon;
use crate::api::idle_services::idle;

/// Time for which a service waits for its containers.
const GRACE: Duration = Duration::from_secs(30);
/// Interval of looking for idle services.
const INTERVAL: Duration = Duration::from_secs(3);

/// Removes services after their grace period while this node leads the cluster, until `stop`.
pub(crate) async fn keep(daemon: Daemon, stop: CancellationToken) {
    let mut ages = Ages::default();
    let expire = async {
        loop {
            weft_base::tick::sleep(INTERVAL).await;
            let leads = daemon
                .this()
                .is_ok_and(|this| daemon.control.leader() == Some(this));
            let idle = daemon.control.with_view(|view| idle(view, |_| leads));
            for id in ages.older_than(GRACE, idle, Instant::now()) {
                if let Err(error) = daemon.propose(Command::ExpireService(id)).await {
                    debug!(service = %id, %error, "cannot remove an idle service yet");
                }
            }
        }
    };
    stop.run_until_cancelled(expire).await;
}
