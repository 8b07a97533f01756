//! State shared by all handles of a transport, and connection setup.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use bytes::Bytes;
use futures_util::FutureExt;
use quinn::{Connection, Endpoint};
use tokio::time::{Instant, timeout_at};
use weft_model::{CaDigest, NodeId};

use super::bulk::BulkPool;
use super::counters::Counters;
use super::dial::{self, NewStream, unreachable};
use super::frame::StreamKind;
use super::io::{FrameInput, FrameOutput};
use super::pool::{Dial, Pool, PoolLookup, PooledConnection};
use super::server::Server;
use super::socket::CountedSocket;
use super::tls::{self, ConnectionPurpose, Credentials};
use super::{CallError, Relays, TransportLimits, code, is_placeholder};
use crate::HostNetwork;

pub(super) struct Core {
    pub(super) host: Arc<dyn HostNetwork>,
    pub(super) local_addr: SocketAddr,
    pub(super) endpoint: Endpoint,
    /// Whether this agent has closed the endpoint.
    pub(super) closed: Arc<AtomicBool>,
    pub(super) socket: Arc<CountedSocket>,
    pub(super) limits: Arc<TransportLimits>,
    pub(super) counters: Arc<Counters>,
    pub(super) credentials: RwLock<Option<Arc<Credentials>>>,
    pub(super) server: Arc<Server>,
    pub(super) pool: Pool,
    pub(super) bulk: BulkPool,
    pub(super) relays: Mutex<Option<Arc<dyn Relays>>>,
    /// Each outgoing peering connection holds a clone.
    pub(super) peerings: Arc<()>,
    /// Clock error detected in the last handshake with a member.
    pub(super) clock_doubt: Mutex<Option<String>>,
}

impl Core {
    /// Closes all connections, and accepts no further ones.
    pub(super) fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
        self.endpoint.close(code::CLOSING, b"closing");
    }

    /// Opens a stream to `to` and sends its first frame. Dials again if the pooled connection was dead
    /// before the frame was sent.
    pub(super) async fn begin(
        self: &Arc<Self>,
        to: SocketAddr,
        expect: Option<NodeId>,
        kind: StreamKind,
        body: Bytes,
        deadline: Instant,
    ) -> Result<(FrameOutput, FrameInput), CallError> {
        let mut again = true;
        loop {
            let peer = timeout_at(deadline, self.peer(to, expect)).await;
            let peer = peer.unwrap_or_else(|_| Err(unreachable(to, "no response yet")))?;
            let stream = self.stream(to, &peer.connection);
            match timeout_at(deadline, stream.begin(kind, body.clone())).await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(e)) if e.unsent && again => again = false,
                Ok(Err(e)) => return Err(e.error),
                Err(_) => return Err(unreachable(to, "the peer accepts no more streams")),
            }
        }
    }

    pub(super) fn stream<'a>(
        &'a self,
        to: SocketAddr,
        connection: &'a Connection,
    ) -> NewStream<'a> {
        NewStream {
            to,
            connection,
            limits: &self.limits,
            counters: &self.counters,
        }
    }

    /// Returns a live connection to `to`, which must be node `expect`, if given.
    pub(super) async fn peer(
        self: &Arc<Self>,
        to: SocketAddr,
        expect: Option<NodeId>,
    ) -> Result<PooledConnection, CallError> {
        let dial = |number| self.shared_dial(to, expect, number);
        // A detour ends once the node has been met directly.
        let usable = |peer: &PooledConnection| {
            !is_placeholder(peer.connection.remote_address())
                || self.server.locator.is_relayed(peer.node)
        };
        match self.pool.find((to, expect), usable, dial) {
            PoolLookup::Open(peer) => Ok(peer),
            PoolLookup::Dialling(dial) => dial.await,
            PoolLookup::Full => Err(unreachable(to, "too many connections to peers")),
        }
    }

    /// Starts a dial that continues if its callers are cancelled, so that the next caller can use the
    /// connection.
    fn shared_dial(self: &Arc<Self>, to: SocketAddr, expect: Option<NodeId>, number: u64) -> Dial {
        let core = self.clone();
        let dial = async move {
            let result = core.dial(to, expect).await;
            core.pool.dialled((to, expect), number, &result);
            result
        };
        let dial = dial.boxed().shared();
        tokio::spawn(dial.clone());
        dial
    }

    pub(super) async fn dial(
        &self,
        to: SocketAddr,
        expect: Option<NodeId>,
    ) -> Result<PooledConnection, CallError> {
        self.dial_for(to, expect, ConnectionPurpose::Calls).await
    }

    /// Dials exactly this address.
    pub(super) async fn dial_at(
        &self,
        to: SocketAddr,
        expect: Option<NodeId>,
        protocol: ConnectionPurpose,
    ) -> Result<PooledConnection, CallError> {
        let credentials = self.credentials().ok_or(CallError::NoIdentity)?;
        let (config, verdict) = credentials
            .client(expect, protocol, &self.limits)
            .map_err(|e| unreachable(to, &e.to_string()))?;
        let connecting = self.endpoint.connect_with(config, to, tls::SERVER_NAME);
        let limit = self.limits.handshake_timeout;
        let dialled = dial::finish_dial(to, expect, connecting, &verdict, limit).await;
        self.count_dial(dialled.is_ok());
        match &dialled {
            Ok(_) => self.doubt_clock(None),
            Err(error @ CallError::Clock { .. }) => self.doubt_clock(Some(error.to_string())),
            Err(_) => {}
        }
        dialled
    }

    /// Dials a manager without a certificate of this node.
    pub(super) async fn dial_pinned(
        &self,
        to: SocketAddr,
        pin: &CaDigest,
        deadline: Instant,
    ) -> Result<Connection, CallError> {
        let (config, verdict) = tls::pinned_client(pin, ConnectionPurpose::Calls, &self.limits)
            .map_err(|e| unreachable(to, &e.to_string()))?;
        let connecting = self.endpoint.connect_with(config, to, tls::SERVER_NAME);
        let connected = dial::finish_pinned_dial(to, pin, connecting, &verdict);
        let connected = timeout_at(deadline.min(self.handshake_deadline()), connected).await;
        let connected = connected.unwrap_or_else(|_| Err(unreachable(to, "no response")));
        self.count_dial(connected.is_ok());
        connected
    }

    fn doubt_clock(&self, doubt: Option<String>) {
        let slot = self.clock_doubt.lock();
        let mut slot = slot.unwrap_or_else(PoisonError::into_inner);
        if let (None, Some(doubt)) = (&*slot, &doubt) {
            tracing::warn!("{doubt}");
        }
        *slot = doubt;
    }

    /// Returns the number of outgoing connections.
    pub(super) fn open(&self) -> usize {
        self.pool.links().len() + Arc::strong_count(&self.peerings) - 1
    }

    pub(super) fn count_dial(&self, worked: bool) {
        if worked {
            self.counters.dialled.one();
        } else {
            self.counters.dials_failed.one();
        }
    }

    pub(super) fn handshake_deadline(&self) -> Instant {
        Instant::now() + self.limits.handshake_timeout
    }

    pub(super) fn credentials(&self) -> Option<Arc<Credentials>> {
        let slot = self.credentials.read();
        slot.unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn fitting(&self, body: Bytes) -> Result<Bytes, CallError> {
        let (len, limit) = (body.len(), self.limits.max_frame);
        if len > limit {
            Err(CallError::TooLarge { len, limit })
        } else {
            Ok(body)
        }
    }
}

impl Drop for Core {
    fn drop(&mut self) {
        self.close();
    }
}
