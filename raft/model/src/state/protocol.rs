//! Protocol version of the cluster: the newest that all its nodes support.

use std::collections::BTreeMap;

use super::refuse::conflict;
use super::{Change, Cluster, CommandDecision, Node, State};
use crate::command::{Object, Refusal};
use crate::rows::RequiredProtocol;

/// Records a requirement, unless the cluster has a later one.
pub(super) fn require(cluster: &Cluster, required: RequiredProtocol) -> CommandDecision {
    let changed = Change::Cluster(Cluster {
        required_protocol: cluster.required_protocol.max(Some(required)),
        ..cluster.clone()
    });
    CommandDecision::new(Object::None, vec![changed])
}

impl State {
    /// Rejects a node whose agent does not support the cluster's protocol version.
    pub(super) fn check_protocol(&self, node: &Node) -> Result<(), Refusal> {
        let at = self.view.cluster.as_ref().map_or(0, |c| c.protocol);
        match node.protocol >= at {
            true => Ok(()),
            false => Err(conflict(format_args!(
                "the cluster is at protocol {at}, and weft {} on {} supports protocols up to {}; \
                 install the version that the other hosts use",
                node.version, node.name, node.protocol
            ))),
        }
    }

    /// Raises the protocol version to the newest that all nodes support after `changes`. Nodes that are down
    /// count too, because they may return before they are upgraded.
    pub(super) fn settle_protocol(&self, changes: &mut Vec<Change>) {
        let told = |change: &Change| match change {
            Change::Node(node) => {
                let known = self.view.nodes.get(&node.id);
                known.is_none_or(|known| known.protocol != node.protocol)
            }
            Change::NodeGone(_) => true,
            _ => false,
        };
        if !changes.iter().any(told) {
            return;
        }
        let cluster = changes.iter().rev().find_map(|change| match change {
            Change::Cluster(cluster) => Some(cluster),
            _ => None,
        });
        let Some(cluster) = cluster.or(self.view.cluster.as_ref()) else {
            return;
        };
        let mut known: BTreeMap<_, _> = (self.view.nodes.values())
            .map(|node| (node.id, node.protocol))
            .collect();
        for change in changes.iter() {
            match change {
                Change::Node(node) => drop(known.insert(node.id, node.protocol)),
                Change::NodeGone(id) => drop(known.remove(id)),
                _ => {}
            }
        }
        let common = known.into_values().min().unwrap_or_default();
        if common > cluster.protocol {
            let raised = Cluster {
                protocol: common,
                ..cluster.clone()
            };
            changes.push(Change::Cluster(raised));
        }
    }
}
