//! Waits until every kernel that sends connections to a backend has learned of its drain.
//!
//! A kernel keeps balancing while its agent restarts, although the leader may count the node as down. A node is ready
//! again before its kernel has caught up, so only its applied revision shows that it sends no more connections.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::info;
use weft_model::{Endpoint, NodeId, Revision};
use weft_swarm::IsLost;
use weft_tasks::plan::LOST_AFTER;

use super::daemon::Daemon;
use super::wait::{self, AppliedMap};

/// Longest wait for a ready node. One that cannot apply changes must not stop all updates.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between requests to the leader while a node is down, which can last for many seconds.
const RETURN_INTERVAL: Duration = Duration::from_millis(200);

/// Waits until all nodes have applied `revision`, except those that are down and lost.
pub(super) async fn confirm(
    daemon: &Daemon,
    row: &Endpoint,
    revision: Revision,
    is_lost: IsLost<'_>,
) {
    let mut confirmation = Confirmation::new(revision, Instant::now());
    loop {
        let applied = wait::applied(daemon, wait::ASK_TIMEOUT).await.ok();
        let mut awaited: Vec<NodeId> = daemon
            .control
            .with_view(|view| view.nodes.keys().copied().collect());
        awaited.retain(|node| !is_lost(*node));
        match confirmation.poll(applied.as_ref(), &awaited, Instant::now()) {
            Progress::Complete => return,
            Progress::TimedOut => {
                let applied = applied.unwrap_or_default();
                let nodes: Vec<String> = daemon.control.with_view(|view| {
                    view.nodes
                        .values()
                        .filter(|node| applied.get(&node.id) < Some(&revision))
                        .map(|node| node.name.clone())
                        .collect()
                });
                info!(endpoint = %row.id, ?nodes, "some nodes have not confirmed the draining");
                return;
            }
            Progress::Behind => sleep(wait::ASK_INTERVAL).await,
            Progress::Down => sleep(RETURN_INTERVAL).await,
        }
    }
}

/// The wait for one revision.
struct Confirmation {
    revision: Revision,
    /// End of the wait for ready nodes. It moves while a node is down, so that the node has the usual time after its
    /// return.
    deadline: Instant,
    /// Latest deadline, for a node that goes down repeatedly.
    limit: Instant,
}

#[derive(Debug, PartialEq, Eq)]
enum Progress {
    Complete,
    /// A ready node has not applied the revision, or the leader has not answered.
    Behind,
    /// An awaited node is down.
    Down,
    TimedOut,
}

impl Confirmation {
    fn new(revision: Revision, now: Instant) -> Self {
        Self {
            revision,
            deadline: now + CONFIRM_TIMEOUT,
            limit: now + LOST_AFTER + CONFIRM_TIMEOUT,
        }
    }

    /// Evaluates the leader's answer, which lists only ready nodes. Liveness and revisions must come from one answer.
    /// With two, a restarting node could be down when revisions are checked, and ready when liveness is checked.
    fn poll(&mut self, applied: Option<&AppliedMap>, awaited: &[NodeId], now: Instant) -> Progress {
        let progress = match applied {
            None => Progress::Behind,
            Some(applied) if awaited.iter().any(|node| !applied.contains_key(node)) => {
                self.deadline = self.limit.min(now + CONFIRM_TIMEOUT);
                Progress::Down
            }
            Some(applied) if applied.values().any(|revision| *revision < self.revision) => {
                Progress::Behind
            }
            Some(_) => return Progress::Complete,
        };
        if now >= self.deadline {
            return Progress::TimedOut;
        }
        progress
    }
}

#[cfg(test)]
mod tests {
    use super::Progress::{Behind, Complete, Down, TimedOut};
    use super::*;

    const LOCAL: NodeId = NodeId::new([1; 10]);
    const PEER: NodeId = NodeId::new([2; 10]);
    const DRAINED: Revision = 7;

    /// Each step has its second, the peer's revision if it is ready, and the expected result.
    fn check(awaited: &[NodeId], steps: &[(u64, Option<Revision>, Progress)]) {
        let start = Instant::now();
        let mut confirmation = Confirmation::new(DRAINED, start);
        for (second, revision, expected) in steps {
            let mut applied = AppliedMap::from([(LOCAL, DRAINED)]);
            applied.extend(revision.map(|revision| (PEER, revision)));
            let now = start + Duration::from_secs(*second);
            let progress = confirmation.poll(Some(&applied), awaited, now);
            assert_eq!(progress, *expected, "after {second} s");
        }
    }

    #[test]
    fn restarting_agent_is_awaited_until_its_kernel_has_the_drain() {
        check(
            &[LOCAL, PEER],
            &[
                (0, Some(6), Behind),
                (1, None, Down),
                (9, None, Down),
                (10, Some(0), Behind),
                (13, Some(6), Behind),
                (13, Some(DRAINED), Complete),
            ],
        );
    }

    #[test]
    fn lost_node_is_awaited_only_if_it_is_ready() {
        check(&[LOCAL], &[(0, Some(6), Behind), (1, None, Complete)]);
    }

    #[test]
    fn ready_node_delays_a_drain_by_five_seconds() {
        check(
            &[LOCAL, PEER],
            &[(4, Some(6), Behind), (5, Some(6), TimedOut)],
        );
    }

    #[test]
    fn flapping_node_delays_a_drain_by_twenty_seconds() {
        check(
            &[LOCAL, PEER],
            &[
                (14, None, Down),
                (16, Some(0), Behind),
                (19, None, Down),
                (20, None, TimedOut),
            ],
        );
    }

    #[test]
    fn missing_leader_confirms_nothing() {
        let start = Instant::now();
        let mut confirmation = Confirmation::new(DRAINED, start);
        assert_eq!(confirmation.poll(None, &[LOCAL], start), Behind);
        let end = start + CONFIRM_TIMEOUT;
        assert_eq!(confirmation.poll(None, &[LOCAL], end), TimedOut);
    }
}
