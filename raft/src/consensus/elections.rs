//! Wakes the tasks that wait for another leader.

use openraft::async_runtime::WatchReceiver as _;
use openraft::metrics::RaftServerMetrics;
use tokio::sync::watch;
use tokio::time::Instant;

use super::group::Raft;
use crate::log::{RaftId, TypeConfig, Vote};

/// The latest election that a manager knows.
#[derive(Clone, Copy, Debug)]
pub(super) struct Election {
    /// Tells two terms of one leader apart.
    vote: Vote,
    leader: Option<RaftId>,
    /// When this manager learned of it.
    pub(super) noticed: Instant,
}

impl Election {
    fn of(metrics: &RaftServerMetrics<TypeConfig>) -> Self {
        Self {
            vote: metrics.vote,
            leader: metrics.current_leader,
            noticed: Instant::now(),
        }
    }
}

/// Returns a channel that changes only with elections, and closes when openraft stops. openraft's own channel changes
/// with each message of the leader, which would wake every worker's session and every forwarded proposal.
pub(super) fn watch(raft: &Raft) -> watch::Receiver<Election> {
    let mut metrics = raft.server_metrics();
    let (sender, receiver) = watch::channel(Election::of(&metrics.borrow_watched()));
    weft_base::task::spawn(async move {
        while metrics.changed().await.is_ok() {
            let latest = Election::of(&metrics.borrow_watched());
            let known = *sender.borrow();
            if latest.vote != known.vote || latest.leader != known.leader {
                sender.send_replace(latest);
            }
        }
    });
    receiver
}
