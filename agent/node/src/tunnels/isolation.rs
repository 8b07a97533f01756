//! Reports when all tunnels of this node fail, so that new tasks start on other nodes.

use std::time::Duration;

use tracing::debug;
use weft_base::mutex::lock;
use weft_base::tick;
use weft_model::command::{Command, NodeChange};
use weft_model::protocol::Feature;

use super::Tunnels;
use super::record::PeerRecord;

/// Interval between checks. Two in a row must agree.
const INTERVAL: Duration = Duration::from_secs(1);
const UPDATE_TIMEOUT: Duration = Duration::from_secs(5);

impl Tunnels {
    /// Keeps [`weft_model::Node::is_isolated`] current. Never returns.
    pub(super) async fn report_isolation(&self) {
        let control = &self.0.control;
        let mut was_isolated = false;
        loop {
            tick::sleep(INTERVAL).await;
            let is_isolated = are_all_avoided(lock(&self.0.peers).values());
            if std::mem::replace(&mut was_isolated, is_isolated) != is_isolated {
                continue;
            }
            let Some(id) = control.membership().map(|member| member.node) else {
                continue;
            };
            let is_news = control.with_view(|view| {
                view.has(Feature::MovedNodes)
                    && view
                        .nodes
                        .get(&id)
                        .is_some_and(|row| row.is_isolated != is_isolated)
            });
            if !is_news {
                continue;
            }
            let change = Box::new(NodeChange {
                is_isolated: Some(is_isolated),
                ..NodeChange::default()
            });
            if let Err(error) = control
                .propose(Command::UpdateNode { id, change }, UPDATE_TIMEOUT)
                .await
            {
                debug!(%error, "cannot report whether all tunnels fail");
            }
        }
    }
}

/// Whether this node has tunnels to nodes that are up, and new connections avoid each of them.
fn are_all_avoided<'a>(peers: impl Iterator<Item = &'a PeerRecord>) -> bool {
    let up = peers.filter(|peer| !peer.is_down);
    let mut tunnels = up.flat_map(|peer| peer.tunnels.iter().flatten()).peekable();
    tunnels.peek().is_some()
        && tunnels.all(|tunnel| tunnel.health.is_avoided() || tunnel.is_unreachable())
}
