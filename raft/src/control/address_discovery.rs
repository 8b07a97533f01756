use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use weft_model::NodeId;

use super::running::ActiveMembership;

/// Interval of the search for unreachable managers.
const PERIOD: Duration = Duration::from_secs(1);
/// Timeout of a probe.
const PROBE_TIMEOUT: Duration = Duration::from_millis(700);

impl ActiveMembership {
    /// Lets dials try the further addresses of a node: those in its row, and the saved ones.
    pub(super) fn offer_candidates(&self) {
        let (hub, saved) = (self.hub.clone(), self.lock_local().others.clone());
        self.transport.locator().set_directory(move |node| {
            let current = hub.with_view(|view| Some(view.candidates(view.nodes.get(&node)?)));
            current
                .into_iter()
                .chain(saved.get(&node).cloned())
                .flatten()
                .collect()
        });
    }

    /// Returns the further addresses of a node that the next agent needs.
    pub(super) fn lasting_addresses(&self, node: NodeId) -> Vec<SocketAddr> {
        self.hub.with_view(|view| match view.nodes.get(&node) {
            Some(row) if node != self.node => {
                let mut addresses = view.candidates(row);
                if view.spans_sites() {
                    addresses.extend(self.transport.locator().last(node));
                }
                addresses
            }
            _ => Vec::new(),
        })
    }

    /// Searches for unreachable managers at the addresses of their names, and at this node's former address.
    pub(super) async fn keep_searching(&self) {
        loop {
            tokio::time::sleep(PERIOD).await;
            // A worker needs only one manager, which reports the status of the others.
            if self.peers.is_told() {
                continue;
            }
            let lost = self.lost_managers().into_iter();
            join_all(lost.map(|(node, told)| self.search(node, told))).await;
        }
    }

    pub(super) fn lost_managers(&self) -> Vec<(NodeId, SocketAddr)> {
        let mut managers = self.managers();
        managers.retain(|(node, _)| {
            *node != self.node && self.peers.of(*node).is_some_and(|health| !health.reachable)
        });
        managers
    }

    /// See [`super::ControlPlane::reconnect`].
    pub(super) async fn reconnect(&self, places: &[SocketAddr]) -> bool {
        let limit = self.timing.scaled(PROBE_TIMEOUT);
        let lost = self.lost_managers().into_iter();
        let found =
            join_all(lost.map(|(node, told)| self.transport.find(node, told, places, limit))).await;
        found.iter().any(Option::is_some)
    }

    async fn search(&self, node: NodeId, told: SocketAddr) {
        let mut places = self.resolve_manager(node, told.port()).await;
        // If two hosts have exchanged their leases, each dials itself, and the other has its former address.
        let former = SocketAddr::new(self.lock_local().advertise.ip(), told.port());
        if self.transport.locator().is_likely(former) {
            places.push(former);
        }
        places.retain(|place| *place != told);
        let limit = self.timing.scaled(PROBE_TIMEOUT);
        if let Some(found) = self.transport.find(node, told, &places, limit).await {
            tracing::info!(%node, %told, %found, "found a manager at a new address");
        }
    }

    /// Returns whether a node responds at an address; if so, it is dialled there from now on.
    pub(super) async fn meets(&self, node: NodeId, at: SocketAddr) -> bool {
        let told = self
            .hub
            .with_view(|view| view.nodes.get(&node).map(|row| row.addr));
        let limit = self.timing.scaled(PROBE_TIMEOUT);
        self.transport
            .find(node, told.unwrap_or(at), &[at], limit)
            .await
            .is_some()
    }
}
