//! Records the author of a worker's pause or drain. A worker must not undo a manager's, or it would receive secrets again.

use std::sync::Arc;

use super::State;
use crate::command::{Command, Proposal};
use crate::replay::MANAGED_AVAILABILITY;
use crate::rows::{Availability, NodeId};

impl State {
    /// Whether a worker may give itself an availability.
    pub(super) fn may_choose(&self, node: NodeId, wanted: Availability) -> bool {
        let present = self.view.nodes.get(&node).map(|row| row.availability);
        !self.is_at(MANAGED_AVAILABILITY)
            || self.is_own_choice(node)
            || present == Some(wanted)
            || wanted == Availability::Drain
    }

    fn is_own_choice(&self, node: NodeId) -> bool {
        let row = self.view.nodes.get(&node);
        row.is_none_or(|row| row.availability == Availability::Active)
            || self.workloads.self_restricted.contains(&node)
    }

    /// Records the author of an accepted command, before it changes the node.
    pub(super) fn note_restriction(&mut self, proposal: &Proposal) {
        let (node, wanted, is_own) = match &proposal.command {
            Command::AddNode(spec) => (spec.id, Some(spec.availability), true),
            Command::UpdateNode { id, change } => {
                let is_own = proposal.by == Some(*id) && self.is_own_choice(*id);
                (*id, change.availability, is_own)
            }
            _ => return,
        };
        let Some(wanted) = wanted else { return };
        let is_listed = is_own && wanted != Availability::Active;
        if self.is_at(MANAGED_AVAILABILITY)
            && is_listed != self.workloads.self_restricted.contains(&node)
        {
            let listed = &mut Arc::make_mut(&mut self.workloads).self_restricted;
            if is_listed {
                listed.insert(node);
            } else {
                listed.remove(&node);
            }
        }
    }
}
