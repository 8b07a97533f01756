//! Role changes and removal of nodes by an operator. Rejects changes that would cost the managers their
//! quorum.

use std::sync::Arc;

use super::refuse::{conflict, exhausted, in_use};
use super::{CommandDecision, Node, Revision, State};
use crate::command::Refusal;
use crate::limits;
use crate::rows::{Availability, NodeId, NodeStatus, Role};

/// First protocol version in which certificates include the revision of their issue, which distinguishes a
/// former manager's certificate from a new manager's.
const FORMER_MANAGERS: u16 = 9;

impl State {
    pub(super) fn set_role(
        &self,
        index: Revision,
        id: NodeId,
        role: Role,
    ) -> Result<CommandDecision, Refusal> {
        let node = self.known_node(id)?;
        if node.role == role {
            return Ok(self.node_decision(node.clone()));
        }
        let raft_id = match role {
            Role::Manager => {
                self.check_promotion(node)?;
                index
            }
            Role::Worker => {
                self.check_quorum_without(node, "demoting")?;
                0
            }
        };
        let demoted = match role {
            Role::Worker if self.is_at(FORMER_MANAGERS) => index,
            Role::Worker | Role::Manager => 0,
        };
        Ok(self.node_decision(Arc::new(Node {
            role,
            raft_id,
            demoted,
            ingress: node.ingress.or_else(|| self.free_ingress()),
            revision: index,
            ..Node::clone(node)
        })))
    }

    /// Gives a manager that lost its log a new Raft id: it may have voted under the former id and would not
    /// remember that.
    pub(super) fn rejoin_manager(
        &self,
        index: Revision,
        id: NodeId,
    ) -> Result<CommandDecision, Refusal> {
        let node = self.known_node(id)?;
        if node.role == Role::Worker {
            return Err(conflict(format_args!(
                "node {} is a worker and has no log to rebuild",
                node.name
            )));
        }
        self.check_quorum_without(node, "rebuilding")?;
        Ok(self.node_decision(Arc::new(Node {
            raft_id: index,
            revision: index,
            ..Node::clone(node)
        })))
    }

    /// Removes a node on an operator's request instead of its own.
    pub(super) fn dismiss_node(&self, id: NodeId, force: bool) -> Result<CommandDecision, Refusal> {
        let node = self.known_node(id)?;
        if node.status == NodeStatus::Ready && !force {
            return Err(in_use(format_args!(
                "node {0} is up; run `weft leave` on it, or remove and disconnect it with `weft \
                 node rm --force {0}`",
                node.name
            )));
        }
        if node.role == Role::Manager {
            self.check_quorum_without(node, "removing")?;
        }
        self.remove_node(id)
    }

    fn check_promotion(&self, node: &Node) -> Result<(), Refusal> {
        let name = &node.name;
        if node.availability == Availability::Drain {
            return Err(conflict(format_args!(
                "node {name} is drained; run `weft node update {name} --availability active` \
                 before promoting it"
            )));
        }
        if node.status == NodeStatus::Down {
            return Err(conflict(format_args!(
                "node {name} is down and cannot vote; promote a node that is up"
            )));
        }
        if self.index.managers >= limits::MANAGERS {
            return Err(exhausted(format_args!(
                "the cluster has {0} of {0} managers; demote one first",
                limits::MANAGERS
            )));
        }
        Ok(())
    }

    /// Checks that the managers keep their quorum without one of them.
    fn check_quorum_without(&self, gone: &Node, doing: &str) -> Result<(), Refusal> {
        let name = &gone.name;
        let others = self.view.nodes.values();
        let others = others.filter(|node| node.role == Role::Manager && node.id != gone.id);
        let (mut left, mut up) = (0, 0);
        for other in others {
            left += 1;
            up += usize::from(other.status == NodeStatus::Ready);
        }
        let needed = left / 2 + 1;
        if left == 0 {
            return Err(in_use(format_args!(
                "node {name} is the last manager and has the only copy of the cluster's state; \
                 promote another node first"
            )));
        }
        if up < needed {
            return Err(conflict(format_args!(
                "{doing} {name} would leave {left} managers with {up} up, and a quorum needs \
                 {needed}; start another manager, or remove one that is down first"
            )));
        }
        Ok(())
    }
}
