use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use weft_model::{NodeId, codec};

use super::running::ActiveMembership;
use crate::wire::Request;

/// Interval of the search for unreachable managers.
const PERIOD: Duration = Duration::from_secs(1);
/// Timeout of a probe.
const PROBE_TIMEOUT: Duration = Duration::from_millis(700);
/// Timeout of a DNS lookup.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of addresses to try per name.
const MAX_RESOLVED: usize = 4;

impl ActiveMembership {
    /// Searches for unreachable managers at the addresses from which they called, and at those of their
    /// names.
    pub(super) async fn keep_searching(&self) {
        loop {
            tokio::time::sleep(PERIOD).await;
            // A worker needs only one manager, which reports the status of the others.
            if self.peers.is_told() {
                continue;
            }
            let managers = self.managers();
            let lost = managers.iter().filter(|(node, _)| {
                let health = self.peers.of(*node);
                *node != self.node && health.is_some_and(|health| !health.reachable)
            });
            join_all(lost.map(|(node, told)| self.search(*node, *told))).await;
        }
    }

    async fn search(&self, node: NodeId, told: SocketAddr) {
        let mut places = vec![told];
        places.extend(self.locator.seen(node));
        places.extend(self.resolve(node, told.port()).await);
        for place in places {
            if self.is_at(node, place).await {
                if place != told {
                    tracing::info!(
                        %node, %told, found = %place,
                        "found a manager at a new address"
                    );
                }
                self.locator.note(node, told, place);
                return;
            }
        }
    }

    /// Returns whether a node responds at an address; if so, it is dialled there from now on.
    pub(super) async fn meets(&self, node: NodeId, at: SocketAddr) -> bool {
        let answers = self.is_at(node, at).await;
        let managers = self.managers();
        let told = managers.iter().find(|(manager, _)| *manager == node);
        if let Some((_, told)) = told.filter(|_| answers) {
            self.locator.note(node, *told, at);
        }
        answers
    }

    async fn is_at(&self, node: NodeId, place: SocketAddr) -> bool {
        let Ok(body) = codec::encode(&Request::Probe) else {
            return false;
        };
        let answer =
            self.transport
                .call(place, Some(node), body, self.timing.scaled(PROBE_TIMEOUT));
        answer.await.is_ok()
    }

    /// Resolves the node's name, which is its host name unless the operator chose another.
    async fn resolve(&self, node: NodeId, port: u16) -> Vec<SocketAddr> {
        let Some(name) = self.name_of(node) else {
            return Vec::new();
        };
        let found = tokio::net::lookup_host((name.as_str(), port));
        match tokio::time::timeout(RESOLVE_TIMEOUT, found).await {
            Ok(Ok(found)) => found.take(MAX_RESOLVED).collect(),
            _ => Vec::new(),
        }
    }
}
