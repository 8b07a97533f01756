//! Dials the addresses of a node one shortly after the other, and keeps the first connection.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::{Either, select};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{sleep, timeout};
use weft_model::{NodeId, is_public};

use super::dial::unreachable;
use super::pool::PooledConnection;
use super::shared::Core;
use super::tls::ConnectionPurpose;
use super::{CallError, Transport, code, plain};

/// Head start of each address.
const STAGGER: Duration = Duration::from_millis(100);
/// Head start of all addresses before a detour, unless the last connection took one.
const DIRECT_FIRST: Duration = Duration::from_millis(700);

impl Core {
    /// Dials the node that advertises `to`, wherever it answers, or through a relay.
    pub(super) async fn dial_for(
        &self,
        to: SocketAddr,
        expect: Option<NodeId>,
        purpose: ConnectionPurpose,
    ) -> Result<PooledConnection, CallError> {
        let Some(node) = expect else {
            return self.dial_at(to, None, purpose).await;
        };
        let Some(relays) = self.relays() else {
            return self.dial_directly(to, node, purpose).await;
        };
        let locator = &self.server.locator;
        let detour = async {
            sleep(if locator.is_relayed(node) {
                STAGGER
            } else {
                DIRECT_FIRST
            })
            .await;
            self.dial_detour(&*relays, node, purpose).await
        };
        // Boxed, because every caller's future would contain both dials.
        let direct = Box::pin(self.dial_directly(to, node, purpose));
        let peer = match select(direct, Box::pin(detour)).await {
            Either::Left((Ok(peer), _)) => return Ok(peer),
            Either::Left((Err(error), detour)) => detour.await.ok_or(error)?,
            Either::Right((Some(peer), _)) => peer,
            Either::Right((None, direct)) => return direct.await,
        };
        locator.note_detour(node);
        Ok(peer)
    }

    /// Dials the node's own addresses.
    pub(super) async fn dial_directly(
        &self,
        to: SocketAddr,
        node: NodeId,
        purpose: ConnectionPurpose,
    ) -> Result<PooledConnection, CallError> {
        let locator = &self.server.locator;
        let addresses = locator.begin_dial(node, to);
        let mut peer = self.race(node, to, &addresses, purpose).await?;
        // If the node has started during the race, any address may have won.
        if let Some(&first) = addresses.first()
            && !is_public(first.ip())
            && first != plain(peer.connection.remote_address())
            && let Ok(Ok(better)) =
                timeout(STAGGER * 2, self.dial_at(first, Some(node), purpose)).await
        {
            peer = better;
        }
        locator.note(node, to, plain(peer.connection.remote_address()));
        Ok(peer)
    }

    /// Without any connection, it returns the error of the first address.
    async fn race(
        &self,
        node: NodeId,
        advertised: SocketAddr,
        addresses: &[SocketAddr],
        purpose: ConnectionPurpose,
    ) -> Result<PooledConnection, CallError> {
        let mut dials = FuturesUnordered::new();
        for (turn, &to) in (0..).zip(addresses) {
            dials.push(async move {
                if turn > 0 {
                    sleep(STAGGER * turn).await;
                }
                (turn, self.dial_at(to, Some(node), purpose).await)
            });
        }
        let mut failure = unreachable(advertised, "no address to dial");
        while let Some((turn, dialled)) = dials.next().await {
            match dialled {
                Ok(peer) => return Ok(peer),
                Err(error) if turn == 0 => failure = error,
                Err(_) => {}
            }
        }
        Err(failure)
    }
}

impl Transport {
    /// Returns the first of these addresses at which a node answers in time. Later dials begin there.
    pub async fn find(
        &self,
        node: NodeId,
        advertised: SocketAddr,
        addresses: &[SocketAddr],
        limit: Duration,
    ) -> Option<SocketAddr> {
        let race = self
            .core
            .race(node, advertised, addresses, ConnectionPurpose::Calls);
        let limit = limit + STAGGER * addresses.len() as u32;
        let connection = timeout(limit, race).await.ok()?.ok()?.connection;
        connection.close(code::CLOSING, b"done");
        let at = plain(connection.remote_address());
        self.locator().note(node, advertised, at);
        Some(at)
    }

    /// Whether a manager answers a dial from a temporary port. The dial names no node, so the manager does not keep that port.
    pub async fn answers_another_port(&self, at: SocketAddr) -> bool {
        let any_port = SocketAddr::new(self.local_addr().ip(), 0);
        let other = Self::open_port(self.host().clone(), any_port, self.limits().clone(), None);
        let (Some(identity), Ok(other)) = (self.identity(), other) else {
            return false;
        };
        let (pin, deadline) = (identity.ca_digest(), other.core.handshake_deadline());
        let dialled = other.core.dial_pinned(at, &pin, deadline).await;
        other.close().await;
        dialled.is_ok()
    }
}
