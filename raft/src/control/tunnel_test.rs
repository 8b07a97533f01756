//! Tests of the tunnel between two nodes, one direction at a time.

use std::time::Duration;

use weft_model::NodeId;

use super::running::ActiveMembership;
use crate::identity::PeerIdentity;
use crate::wire::{Failure, Request, Response};

/// Time limit for the other node's answer.
const TIMEOUT: Duration = Duration::from_secs(1);

impl ActiveMembership {
    /// Asks a node to send test packets through its tunnel to this one. Returns whether it has received such
    /// packets from this node; `None` if it does not know, or does not respond.
    pub(super) async fn ask_tunnel_test(&self, node: NodeId) -> Option<bool> {
        let row = self.hub.with_view(|view| view.nodes.get(&node).cloned())?;
        match self
            .ask_once(&row, &Request::TestTunnel, self.timing.scaled(TIMEOUT))
            .await
        {
            Ok(Response::TunnelTested(arrives)) => arrives,
            _ => None,
        }
    }

    /// Answers such a request.
    pub(super) async fn answer_tunnel_test(&self, caller: PeerIdentity) -> Response {
        match caller {
            PeerIdentity::Member { node, .. } => {
                Response::TunnelTested(self.numbers.test_tunnel(node).await)
            }
            PeerIdentity::Lapsed { .. } | PeerIdentity::Stranger => Response::Failed(
                Failure::Other("only cluster members may send this request".to_owned()),
            ),
        }
    }
}
