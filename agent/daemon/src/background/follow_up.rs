//! Work that this node owes after changes of the cluster.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use weft_model::WatchItem;

use crate::api::daemon::Daemon;

/// Interval between attempts after a failure.
pub(super) const RETRY: Duration = Duration::from_secs(3);

/// Runs `work` a `pause` after each burst of relevant changes, and again until it returns true. Never returns.
pub(super) async fn after_changes<F: Future<Output = bool>>(
    daemon: &Daemon,
    pause: Duration,
    is_relevant: impl Fn(&WatchItem) -> bool,
    work: impl Fn() -> F,
) {
    let mut subscription = daemon.control.subscribe();
    let mut due = None;
    loop {
        tokio::select! {
            Some(item) = subscription.next() => {
                if due.is_none() && is_relevant(&item) {
                    due = Some(Instant::now() + pause);
                }
            }
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                let is_done = work().await;
                due = (!is_done).then(|| Instant::now() + RETRY);
            }
            else => std::future::pending().await,
        }
    }
}
