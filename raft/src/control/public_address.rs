//! Learns the address under which other sites see this node. Other members tell it, so no outside service is needed.

use std::net::SocketAddr;
use std::time::Duration;

use weft_base::tick;
use weft_model::command::{Command, NodeChange};
use weft_model::{NodeId, View, codec, is_public};
use weft_transport::Transport;

use super::running::ActiveMembership;
use crate::wire::{Request, Response};

/// Interval between checks, which also limits the changes of the node's row. It grows by [`PER_NODE`].
const INTERVAL: Duration = Duration::from_secs(5);
pub(super) const PER_NODE: Duration = Duration::from_millis(200);
pub(super) const ANSWER: Duration = Duration::from_millis(1500);

/// Returns the source that a node sees in a call to this address.
pub(super) async fn mirror(
    transport: &Transport,
    node: NodeId,
    at: SocketAddr,
) -> Option<SocketAddr> {
    let body = codec::encode(&Request::Mirror(())).ok()?;
    let answer = transport.call_at(at, node, body.into(), ANSWER).await;
    match codec::decode(&answer.ok()?).ok()? {
        Response::Source(source) => source,
        _ => None,
    }
}

impl ActiveMembership {
    /// Keeps [`weft_model::NodeSite::public_addr`] current while the cluster is encrypted.
    pub(super) async fn keep_public_address(&self) {
        // A NAT may have another mapping for each destination, so the same node answers for as long as it can.
        let mut turn = 0;
        loop {
            tick::sleep(INTERVAL + PER_NODE * self.hub.with_view(|view| view.nodes.len() as u32))
                .await;
            let mirrors = self.mirrors();
            if self.hub.with_view(View::has_relays) {
                self.remember_managers();
            }
            if mirrors.is_empty() {
                continue;
            }
            let (node, at) = mirrors[turn % mirrors.len()];
            if self
                .transport
                .locator()
                .ends(at)
                .is_some_and(|ends| !ends.hides_local())
            {
                self.report_public_address(None).await;
                continue;
            }
            match mirror(&self.transport, node, at).await {
                Some(source)
                    if is_public(source.ip())
                        && !self.transport.host().has_address(source.ip()) =>
                {
                    self.report_public_address(Some(source)).await
                }
                _ => turn += 1,
            }
        }
    }

    /// Returns the nodes that this one has met at a public address.
    fn mirrors(&self) -> Vec<(NodeId, SocketAddr)> {
        self.hub.with_view(|view| {
            if view.encryption().stage.is_none() {
                return Vec::new();
            }
            let others = view
                .nodes
                .keys()
                .filter(|node| **node != self.node && !view.is_down(**node));
            let met =
                others.filter_map(|node| Some((*node, self.transport.locator().direct(*node)?)));
            met.filter(|(_, at)| is_public(at.ip())).collect()
        })
    }

    async fn report_public_address(&self, address: Option<SocketAddr>) {
        if address
            == self
                .hub
                .with_view(|view| view.nodes.get(&self.node)?.site.public_addr)
        {
            return;
        }
        self.update_own_row(NodeChange {
            public_addr: Some(address),
            ..NodeChange::default()
        })
        .await;
    }

    pub(super) async fn update_own_row(&self, change: NodeChange) {
        let change = Box::new(change);
        if let Err(error) = self
            .propose(
                Command::UpdateNode {
                    id: self.node,
                    change,
                },
                INTERVAL,
            )
            .await
        {
            tracing::debug!(%error, "cannot update this node's site");
        }
    }
}
