use std::collections::BTreeSet;
use std::time::Duration;

use weft_model::{Change, WatchItem};

use super::running::ActiveMembership;
use crate::consensus::RaftGroup;

/// Interval at which the leader retries without a change: a step may have failed, or a new manager may have
/// caught up.
const PERIOD: Duration = Duration::from_millis(200);
/// The same while the Raft membership matches the state, in case this manager has become the leader.
const IDLE_PERIOD: Duration = Duration::from_secs(1);
/// Pause after a step until its result is visible; repeating the step would waste a log entry.
const STEP_PAUSE: Duration = Duration::from_millis(20);
/// Delay before disconnecting a removed node, which may still wait for the answer to its own removal.
const FAREWELL: Duration = Duration::from_millis(500);

impl ActiveMembership {
    /// On the leader, reconciles the Raft membership with the managers in the state. One task does one step
    /// at a time, because two concurrent changes could leave a joint configuration behind.
    pub(super) async fn keep_membership(&self) {
        let Some(group) = self.group() else { return };
        let mut items = self.hub.subscribe(Some(self.hub.revision()));
        loop {
            if group.is_leader() {
                if self.is_demoted(&group) {
                    // The next leader removes this manager's vote.
                    self.hand_over().await;
                }
                match group.reconcile_membership().await {
                    Ok(true) => {
                        tokio::time::sleep(STEP_PAUSE).await;
                        continue;
                    }
                    Ok(false) => {}
                    Err(error) => tracing::info!(%error, "cannot change the Raft membership yet"),
                }
            }
            let managers = items.next_node_change();
            let is_settled = self
                .managers()
                .iter()
                .map(|(node, _)| *node)
                .collect::<BTreeSet<_>>()
                == group.voters().into_iter().collect();
            let period = if is_settled { IDLE_PERIOD } else { PERIOD };
            if let Ok(None) = tokio::time::timeout(period, managers).await {
                return;
            }
        }
    }

    /// Whether the state no longer has this node as the manager with its Raft id.
    fn is_demoted(&self, group: &RaftGroup) -> bool {
        group.replica().with(|state| {
            let known = state.view().cluster.is_some();
            known && state.raft_node(group.id()).is_none()
        })
    }

    /// Disconnects removed nodes, whose certificates are still valid.
    pub(super) async fn keep_disconnecting(&self) {
        let mut items = self.hub.subscribe(Some(self.hub.revision()));
        while let Some(item) = items.next().await {
            let WatchItem::Changes { changes, .. } = item else {
                continue;
            };
            let gone: Vec<_> = changes
                .iter()
                .filter_map(|change| match change {
                    Change::NodeGone(node) if *node != self.node => Some(*node),
                    _ => None,
                })
                .collect();
            if gone.is_empty() {
                continue;
            }
            tokio::time::sleep(self.timing.scaled(FAREWELL)).await;
            for node in gone {
                self.transport.disconnect(node);
            }
        }
    }
}
