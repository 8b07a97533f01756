//! Dates of nodes and networks, which Docker's API shows.

use std::sync::Arc;

use super::{CommandDecision, State};
use crate::Change;
use crate::command::Object;
use crate::replay::DATES;

impl State {
    /// Gives the changed rows the time of their proposal.
    pub(super) fn add_dates(&self, time_ms: u64, decision: &mut CommandDecision) {
        if !self.is_at(DATES) {
            return;
        }
        for change in &mut decision.changes {
            match change {
                Change::Node(row) => {
                    let node = Arc::make_mut(row);
                    node.updated_ms = time_ms;
                    if !self.view.nodes.contains_key(&node.id) {
                        node.created_ms = time_ms;
                    }
                    if matches!(&decision.object, Object::Node(it) if it.id == row.id) {
                        decision.object = Object::Node(row.clone());
                    }
                }
                Change::Network(row) if !self.view.networks.contains_key(&row.id) => {
                    Arc::make_mut(row).created_ms = time_ms;
                    if matches!(&decision.object, Object::Network(it) if it.id == row.id) {
                        decision.object = Object::Network(row.clone());
                    }
                }
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, NodeSpec};
    use crate::state::testing::{
        init_cluster, network_id, network_spec, node_id, node_spec, proposal,
    };
    use crate::{NodeStatus, Role};

    /// Returns the dates of a second node and of a network.
    fn dates(protocol: u16) -> [u64; 3] {
        let (mut state, mut init) = (State::new(), init_cluster());
        (init.cluster.protocol, init.node.protocol) = (protocol, protocol);
        let worker = NodeSpec {
            protocol,
            ..node_spec(2, Role::Worker)
        };
        let commands = [
            Command::Init(Box::new(init)),
            Command::AddNode(Box::new(worker)),
            Command::CreateNetwork(network_spec(1, "app").into()),
            Command::SetNodeStatus(vec![(node_id(2), NodeStatus::Down)]),
        ];
        for (index, command) in (1..).zip(commands) {
            let mut proposal = proposal(index, command);
            proposal.time_ms = index * 1000;
            state.apply(index, &proposal).0.unwrap();
        }
        let node = &state.view.nodes[&node_id(2)];
        let network = &state.view.networks[&network_id(1)];
        [node.created_ms, network.created_ms, node.updated_ms]
    }

    #[test]
    fn rows_have_dates_once_all_nodes_know_them() {
        assert_eq!(dates(DATES), [2000, 3000, 4000]);
        assert_eq!(dates(DATES - 1), [0; 3]);
    }
}
