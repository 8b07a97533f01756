//! Control-plane transport: QUIC with mutual TLS 1.3 on one UDP port, for calls and long-lived streams.
//!
//! A call is a bidirectional stream with one frame in each direction. A long-lived stream carries
//! frames in both directions until either side ends it. The first byte of a stream distinguishes the
//! two. A frame consists of its length (32 bits, big endian) and its body. Peering connections use a
//! separate protocol: see `peer`.

mod bulk;
mod circuit;
mod code;
mod counters;
mod detour;
mod dial;
mod error;
mod frame;
mod inbound;
mod io;
mod knock;
mod limits;
mod locator;
mod overflow;
mod peer;
mod pool;
mod quotas;
mod race;
mod server;
mod shared;
mod socket;
mod strangers;
mod stream;
mod tls;
mod verify;

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quinn::{Endpoint, TokioRuntime};
use tokio::time::{Instant, timeout, timeout_at};
use weft_base::task::{TaskFailure, essential};
use weft_model::topic::Topic;
use weft_model::{CaDigest, NodeId};

use crate::identity::{Identity, IdentityError, NodeKey, PeerIdentity};
use crate::{HostNetwork, SystemNetwork};
use counters::Counters;
use frame::StreamKind;
use pool::Pool;
use server::Server;
use shared::Core;
use socket::CountedSocket;
use tls::Credentials;

pub use circuit::Relays;
pub use counters::TransportCounters;
pub use detour::Tunnel;
pub use detour::is_placeholder;
pub use error::{BindError, CallError, StreamError};
pub use limits::TransportLimits;
pub use locator::Locator;
pub use peer::{ExportError, MAX_PEER_MESSAGE, PeerConnection};
pub use peer::{Exporter, PeerClose, PeerDialError};
pub use stream::PeerActivity;
pub use stream::{FrameReceiver, FrameSender, FrameStream};

/// Handles incoming calls and streams, and authorises them.
pub trait Handler: Send + Sync + 'static {
    /// Handles a call. Cancelled after [`TransportLimits::handler_timeout`], not when the caller disconnects.
    fn call(&self, caller: PeerIdentity, from: SocketAddr, body: Bytes) -> BoxFuture<'_, Vec<u8>>;

    /// Handles a long-lived stream with the first frame `first`. The stream ends when the future
    /// completes. Only members can open streams.
    fn stream(
        &self,
        caller: PeerIdentity,
        from: SocketAddr,
        first: Bytes,
        stream: FrameStream,
    ) -> BoxFuture<'_, ()>;

    /// Handles a peering connection from a member, with its first message. Dropping the connection
    /// closes it, so a handler without peering support refuses it.
    fn peering(&self, _caller: PeerIdentity, connection: PeerConnection, _offer: Bytes) {
        connection.close(PeerClose::NotWanted);
    }
}

/// Open connection, for `weft status`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionInfo {
    /// Peer's node ID.
    pub node: NodeId,
    /// Peer's address.
    pub addr: SocketAddr,
    /// Whether this node dialled.
    pub outbound: bool,
    /// Smoothed round-trip time.
    pub rtt: Duration,
}

/// Time that [`Transport::close`] waits for peers to acknowledge the close.
const CLOSE_WAIT: Duration = Duration::from_secs(1);
/// Name of the task that accepts connections.
const SERVER_TASK: &str = "control port";

/// Control port of this agent. Clones share it; dropping the last one closes the port.
#[derive(Clone)]
pub struct Transport {
    core: Arc<Core>,
}

impl Transport {
    /// Opens the port. Must be called inside a tokio runtime.
    pub fn bind(listen: SocketAddr, limits: TransportLimits) -> Result<Self, BindError> {
        Self::open_port(Arc::new(SystemNetwork), listen, limits, None)
    }

    /// Like [`Self::bind`], on this network. Peers of the agent's previous run learn immediately that their
    /// connections are gone (QUIC stateless reset, RFC 9000 section 10.3): the reset key is derived
    /// from the node's key.
    pub fn bind_as(
        host: Arc<dyn HostNetwork>,
        listen: SocketAddr,
        limits: TransportLimits,
        key: &NodeKey,
    ) -> Result<Self, BindError> {
        Self::open_port(host, listen, limits, Some(key))
    }

    fn open_port(
        host: Arc<dyn HostNetwork>,
        listen: SocketAddr,
        limits: TransportLimits,
        key: Option<&NodeKey>,
    ) -> Result<Self, BindError> {
        let failed = |source| BindError::Io {
            addr: listen,
            source,
        };
        let (limits, counters) = (Arc::new(limits), Arc::new(Counters::default()));
        let socket = socket::open(&*host, listen, limits.socket_buffer)?;
        let local_addr = SocketAddr::new(listen.ip(), socket.local_addr().map_err(failed)?.port());
        let socket = CountedSocket::new(socket, &counters).map_err(failed)?;
        let socket = Arc::new(socket);
        let endpoint = Endpoint::new_with_abstract_socket(
            tls::endpoint_config(key),
            None,
            socket.clone(),
            Arc::new(TokioRuntime),
        );
        let core = Core {
            local_addr,
            closed: Arc::default(),
            endpoint: endpoint.map_err(failed)?,
            socket,
            server: Arc::new(Server::new(
                &limits,
                &counters,
                Locator::new(host.clone(), listen.ip()),
            )),
            host,
            pool: Pool::new(limits.max_peers),
            bulk: bulk::BulkPool::default(),
            relays: Mutex::default(),
            peerings: Arc::default(),
            clock_doubt: Mutex::default(),
            credentials: RwLock::new(None),
            limits,
            counters,
        };
        let core = Arc::new(core);
        Ok(Self { core })
    }

    /// Returns the local address, with the actual port number if port 0 was requested.
    pub fn local_addr(&self) -> SocketAddr {
        self.core.local_addr
    }

    /// Returns the network on which the port is open.
    pub fn host(&self) -> &Arc<dyn HostNetwork> {
        &self.core.host
    }

    /// Returns the addresses of other nodes. A call to an expected node tries all of them.
    pub fn locator(&self) -> &Locator {
        &self.core.server.locator
    }

    /// Returns the limits passed to `bind`.
    pub fn limits(&self) -> &TransportLimits {
        &self.core.limits
    }

    /// Replaces this node's identity. Calls and streams in progress continue on their existing
    /// connections; new ones dial again, so that the peer sees the new certificate.
    pub fn set_identity(&self, identity: Arc<Identity>) -> Result<(), IdentityError> {
        let unusable = |e: rustls::Error| IdentityError::Certificate(e.to_string());
        let credentials = Arc::new(Credentials::new(identity).map_err(unusable)?);
        let config = credentials.server(&self.core.limits).map_err(unusable)?;
        let core = &self.core;
        let mut slot = core
            .credentials
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        *slot = Some(credentials);
        core.pool.retire();
        core.bulk.retire();
        if core.server.handler().is_some() {
            core.endpoint.set_server_config(Some(config));
        }
        Ok(())
    }

    /// Serves connections from the managers' addresses before all others.
    pub fn set_managers(&self, managers: impl IntoIterator<Item = SocketAddr>) {
        self.core
            .server
            .set_managers(managers.into_iter().collect());
    }

    /// Returns this node's identity.
    pub fn identity(&self) -> Option<Arc<Identity>> {
        let credentials = self.core.credentials();
        credentials.map(|credentials| credentials.identity.clone())
    }

    /// Accepts connections, once there is an identity as well. A second handler replaces the first.
    pub fn serve(&self, handler: Arc<dyn Handler>) {
        let core = &self.core;
        // Hold the lock, so that a concurrent `set_identity` is not missed.
        let slot = core
            .credentials
            .read()
            .unwrap_or_else(PoisonError::into_inner);
        if !core.server.set_handler(handler) {
            return;
        }
        if let Some(config) = slot.as_ref().map(|c| c.server(&core.limits)) {
            match config {
                Ok(config) => core.endpoint.set_server_config(Some(config)),
                Err(error) => tracing::error!(
                    %error,
                    "cannot accept connections with this identity"
                ),
            }
        }
        let accepting = core.server.clone().run(core.endpoint.clone());
        let closed = core.closed.clone();
        weft_base::task::spawn(essential(SERVER_TASK, async move {
            accepting.await;
            // The endpoint also ends with its driver, after a panic or an error of the socket.
            if !closed.load(Ordering::Relaxed) {
                TaskFailure::ended(SERVER_TASK).report();
            }
        }));
    }

    /// Sends a request to `to` over the pooled connection for that address. The peer must be `expect`,
    /// if given. The request is sent at most once.
    pub async fn call(
        &self,
        to: SocketAddr,
        expect: Option<NodeId>,
        body: impl Into<Bytes>,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let (core, body) = (&self.core, self.core.fitting(body.into())?);
        core.counters.calls_made.one();
        let deadline = Instant::now() + timeout;
        let begun = core.begin(to, expect, StreamKind::Call, body, deadline);
        let (mut output, mut input) = begun.await?;
        output.finish();
        let answer = timeout_at(deadline, dial::answer(to, &mut input)).await;
        answer.unwrap_or(Err(CallError::TimedOut { to, after: timeout }))
    }

    /// Like [`Self::call`], over a separate connection: for peers that are called too rarely to keep
    /// one open.
    pub async fn call_once(
        &self,
        to: SocketAddr,
        expect: NodeId,
        body: impl Into<Bytes>,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        self.call_over(self.core.dial(to, Some(expect)), to, body.into(), timeout)
            .await
    }

    /// Like [`Self::call_once`], but only at this address.
    pub async fn call_at(
        &self,
        to: SocketAddr,
        expect: NodeId,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let dial = self
            .core
            .dial_at(to, Some(expect), tls::ConnectionPurpose::Calls);
        self.call_over(dial, to, body, timeout).await
    }

    async fn call_over(
        &self,
        dial: impl Future<Output = Result<pool::PooledConnection, CallError>>,
        to: SocketAddr,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let (core, body) = (&self.core, self.core.fitting(body)?);
        core.counters.calls_made.one();
        let exchange = async {
            let connection = dial.await?.connection;
            let closing = CloseWhenDropped(&connection);
            let begun = core.stream(to, &connection).begin(StreamKind::Call, body);
            let (mut output, mut input) = begun.await.map_err(|e| e.error)?;
            output.finish();
            let answer = dial::answer(to, &mut input).await;
            drop(closing);
            answer
        };
        let answer = tokio::time::timeout(timeout, exchange).await;
        answer.unwrap_or(Err(CallError::TimedOut { to, after: timeout }))
    }

    /// Opens a long-lived stream. A refusal by the peer only becomes visible when the stream is used.
    pub async fn open(
        &self,
        to: SocketAddr,
        expect: Option<NodeId>,
        first: impl Into<Bytes>,
        timeout: Duration,
    ) -> Result<FrameStream, CallError> {
        let (core, first) = (&self.core, self.core.fitting(first.into())?);
        let deadline = Instant::now() + timeout;
        let begun = core.begin(to, expect, StreamKind::Stream, first, deadline);
        let (output, input) = begun.await?;
        Ok(FrameStream::new(output, input, core.limits.max_frame))
    }

    /// Like [`Self::open`], for a stream that may remain unread. It holds back no call and no other stream.
    pub async fn open_bulk(
        &self,
        to: SocketAddr,
        expect: NodeId,
        topic: Topic,
        first: impl Into<Bytes>,
        timeout: Duration,
    ) -> Result<FrameStream, CallError> {
        self.open_apart(to, expect, Some(topic), first.into(), timeout)
            .await
    }

    async fn open_apart(
        &self,
        to: SocketAddr,
        expect: NodeId,
        topic: Option<Topic>,
        first: Bytes,
        timeout: Duration,
    ) -> Result<FrameStream, CallError> {
        let (core, first) = (&self.core, self.core.fitting(first)?);
        let opening = async {
            let (connection, lease) = core.bulk_connection(to, expect, topic).await?;
            // The peer would let a further stream wait.
            if Arc::strong_count(&lease) > core.limits.max_streams as usize {
                return Err(CallError::Overloaded { to });
            }
            let begun = core
                .stream(to, &connection)
                .begin(StreamKind::Stream, first);
            let (output, input) = begun.await.map_err(|e| e.error)?;
            Ok(FrameStream::new(output, input, core.limits.max_frame).with_lease(lease))
        };
        let opened = tokio::time::timeout(timeout, opening).await;
        opened.unwrap_or(Err(CallError::TimedOut { to, after: timeout }))
    }

    /// Sends a request to a manager of a cluster that this node has not joined yet. Nothing is sent
    /// unless the peer proves to be a manager certified by the CA that `pin` identifies.
    pub async fn call_pinned(
        &self,
        to: SocketAddr,
        pin: &CaDigest,
        body: impl Into<Bytes>,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let (core, body) = (&self.core, self.core.fitting(body.into())?);
        core.counters.calls_made.one();
        let deadline = Instant::now() + timeout;
        let connection = core.dial_pinned(to, pin, deadline).await?;
        let exchange = async {
            let stream = core.stream(to, &connection).begin(StreamKind::Call, body);
            let (mut output, mut input) = stream.await.map_err(|e| e.error)?;
            output.finish();
            dial::answer(to, &mut input).await
        };
        let answer = timeout_at(deadline, exchange).await;
        connection.close(code::CLOSING, b"done");
        answer.unwrap_or(Err(CallError::TimedOut { to, after: timeout }))
    }

    /// Closes the connections with a node, in both directions.
    pub fn disconnect(&self, node: NodeId) {
        self.core.pool.disconnect(node);
        self.core.bulk.disconnect(node);
        self.core.server.inbound.disconnect(node);
    }

    /// Retires connections on which no stream was opened for `age`, except those to one node. Each
    /// closes when its last stream has ended.
    pub fn retire_unused(&self, age: Duration, except: NodeId) {
        self.core.pool.retire_unused(age, except);
    }

    /// Returns the open connections with members.
    pub fn links(&self) -> Vec<ConnectionInfo> {
        let mut links = self.core.pool.links();
        links.extend(self.core.server.inbound.links());
        links
    }

    /// Returns why this host's clock seems to be wrong, if the certificate of the last dialled member
    /// is not valid by it.
    pub fn clock_doubt(&self) -> Option<String> {
        let doubt = self.core.clock_doubt.lock();
        doubt.unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the transport's counters.
    pub fn counters(&self) -> TransportCounters {
        TransportCounters {
            inbound_open: self.core.server.open() as u64,
            outbound_open: self.core.open() as u64,
            ..self.core.counters.read()
        }
    }

    /// Closes all connections and the port, and drops the handler. Returns when the port is free.
    pub async fn close(&self) {
        self.core.close();
        // Peers that miss the close detect it by their idle timeout.
        let _ = timeout(CLOSE_WAIT, self.core.endpoint.wait_idle()).await;
        self.core.socket.shut();
        self.set_tunnel(None);
        // The handler may hold a reference to this transport.
        self.core.server.drop_handler();
    }
}

/// Closes a connection used by a single caller, which may be cancelled at any time.
struct CloseWhenDropped<'a>(&'a quinn::Connection);

impl Drop for CloseWhenDropped<'_> {
    fn drop(&mut self) {
        self.0.close(code::CLOSING, b"done");
    }
}

/// Converts an IPv4-mapped IPv6 address to IPv4.
fn plain(addr: SocketAddr) -> SocketAddr {
    SocketAddr::new(addr.ip().to_canonical(), addr.port())
}

#[cfg(test)]
mod tests;
