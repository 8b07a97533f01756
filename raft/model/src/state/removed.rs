use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::limits;
use crate::rows::{Change, NodeId};

/// Recently removed nodes, remembered while their certificates may be valid. This lets a manager distinguish
/// them from new nodes that it does not know yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RemovedNodes {
    /// Expiry of each entry in milliseconds since the Unix epoch.
    until_ms: BTreeMap<NodeId, u64>,
}

impl RemovedNodes {
    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.until_ms.contains_key(&node)
    }

    /// Applies a change from `time_ms`; certificates are valid for `life_ms`.
    pub(super) fn absorb(&mut self, change: &Change, time_ms: u64, life_ms: u64) {
        match change {
            Change::Node(node) => {
                self.until_ms.remove(&node.id);
            }
            Change::NodeGone(node) => {
                self.until_ms.retain(|_, until| *until > time_ms);
                self.until_ms.insert(*node, time_ms.saturating_add(life_ms));
                while self.until_ms.len() > limits::REMOVED_NODES {
                    let first = self.until_ms.iter().min_by_key(|(_, until)| **until);
                    let Some(first) = first.map(|(node, _)| *node) else {
                        return;
                    };
                    self.until_ms.remove(&first);
                }
            }
            _ => {}
        }
    }
}
