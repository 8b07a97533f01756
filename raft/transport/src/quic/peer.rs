//! Peering connections: separate from the connections that calls share, so that each can be closed alone. The
//! handshake distinguishes them by protocol (ALPN, RFC 7301).
//!
//! The dialling side opens the only stream and sends a frame. The other side answers with a frame, or closes
//! the connection with a code that gives the reason. After that the protocol is symmetric.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use quinn::crypto::rustls::HandshakeData;
use quinn::{Connection, ConnectionError, VarInt};
use thiserror::Error;
use tokio::time::timeout;
use weft_base::mutex;
use weft_model::{NodeId, PathEnds};

use super::counters::Counters;
use super::dial::unreachable;
use super::io::{FrameInput, FrameOutput};
use super::{CallError, FrameStream, Locator, Transport, TransportLimits, code, plain, tls};

/// Maximum size of a message in bytes.
pub const MAX_PEER_MESSAGE: usize = 4 << 10;

/// Keying material that every cipher suite can derive: 255 SHA-256 digests (RFC 5869 section 2.3).
const MAX_EXPORT: usize = 255 * 32;
/// Maximum number of characters of the peer's close reason that are logged or shown.
const REASON_MAX: usize = 200;

/// An established peering connection. Dropping it closes it.
#[derive(Debug)]
pub struct PeerConnection {
    connection: Connection,
    node: NodeId,
    stream: Option<FrameStream>,
    /// Counts connections that this side dialled.
    _counted: Option<Arc<()>>,
}

/// Exports keying material of a connection, also after it was closed.
#[derive(Clone)]
pub struct Exporter(Connection);

/// Reason why this side closes a peering connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerClose {
    /// The session ended normally.
    Ending,
    /// The peer is not a member, as far as this side knows.
    Refused,
    /// The peer's first frame cannot be decoded.
    Unreadable,
    /// A limit was reached.
    Overloaded,
    /// This side does not request a session with the peer, or not any more.
    NotWanted,
    /// Another session with the same peer takes precedence.
    Superseded,
    /// A new session with new secrets follows.
    Renewed,
}

/// Reason why a peering connection was not established.
#[derive(Clone, Debug, Error)]
pub enum PeerDialError {
    /// The connection failed, or the peer rejected it for any other reason.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The peer does not request a session.
    #[error("{to} does not need a peer session with this node (yet)")]
    NotWanted {
        /// The dialled address.
        to: SocketAddr,
    },
    /// Another session takes precedence.
    #[error("{to} already has another session with this node")]
    Superseded {
        /// The dialled address.
        to: SocketAddr,
    },
}

/// Requested keying material is too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("keying material of {len} bytes refused: at most {MAX_EXPORT} bytes can be derived")]
pub struct ExportError {
    /// Requested bytes.
    pub len: usize,
}

impl PeerClose {
    fn code(self) -> (VarInt, &'static [u8]) {
        match self {
            Self::Ending => (code::CLOSING, b"closing"),
            Self::Refused => (code::REFUSED, b"not a member"),
            Self::Unreadable => (code::BAD_FRAME, b"unsupported protocol version"),
            Self::Overloaded => (code::OVERLOADED, b"too many sessions"),
            Self::NotWanted => (code::NOT_WANTED, b"session not needed"),
            Self::Superseded => (code::SUPERSEDED, b"another session takes precedence"),
            Self::Renewed => (code::RENEWED, b"replaced by a new session"),
        }
    }
}

impl PeerConnection {
    /// The peer's node id, from its certificate.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Whether it takes a detour.
    pub fn is_relayed(&self) -> bool {
        super::is_placeholder(self.connection.remote_address())
    }

    /// Returns its addresses; `None` on a detour, or if this host has lost the route.
    pub fn ends(&self, locator: &Locator) -> Option<PathEnds> {
        if self.is_relayed() {
            return None;
        }
        let remote = plain(self.connection.remote_address());
        match self.connection.local_ip() {
            Some(local) => Some(PathEnds {
                local: local.to_canonical(),
                remote: remote.ip(),
            }),
            // Only the accepting side knows it.
            None => locator.ends(remote),
        }
    }

    /// Returns the source of the secrets that both ends share.
    pub fn exporter(&self) -> Exporter {
        Exporter(self.connection.clone())
    }

    /// Returns the message stream; only the first call does.
    pub fn take_stream(&mut self) -> Option<FrameStream> {
        self.stream.take()
    }

    /// Closes the connection, and sends the reason to the peer.
    pub fn close(&self, why: PeerClose) {
        let (code, reason) = why.code();
        self.connection.close(code, reason);
    }

    /// Resolves with the reason once either side has closed the connection.
    pub fn closed(&self) -> impl Future<Output = String> + Send + 'static {
        let connection = self.connection.clone();
        async move { connection.closed().await.to_string() }
    }
}

impl Drop for PeerConnection {
    fn drop(&mut self) {
        // No effect if already closed.
        self.close(PeerClose::Ending);
    }
}

impl Exporter {
    /// See [`Connection::export_keying_material`].
    pub fn export(&self, out: &mut [u8], label: &[u8], context: &[u8]) -> Result<(), ExportError> {
        let len = out.len();
        if len > MAX_EXPORT {
            return Err(ExportError { len });
        }
        let exported = self.0.export_keying_material(out, label, context);
        exported.map_err(|_| ExportError { len })
    }
}

impl Transport {
    /// Dials a member for peering. `offer` is the first frame; the peer's answer is returned with the
    /// connection. Takes at most two handshake timeouts.
    pub async fn dial_peer(
        &self,
        to: SocketAddr,
        expect: NodeId,
        offer: Bytes,
    ) -> Result<(PeerConnection, Bytes), PeerDialError> {
        let core = &self.core;
        let connection = core
            .dial_for(to, Some(expect), tls::ConnectionPurpose::Peering)
            .await?;
        let mut peer = PeerConnection {
            connection: connection.connection,
            node: expect,
            stream: None,
            _counted: Some(core.peerings.clone()),
        };
        let exchange = open(&peer.connection, offer, &core.counters);
        let (stream, answer) = match timeout(core.limits.handshake_timeout, exchange).await {
            Ok(Some(agreed)) => agreed,
            Ok(None) => return Err(not_agreed(to, &peer.connection)),
            Err(_) => return Err(unreachable(to, "no response").into()),
        };
        peer.stream = Some(stream);
        Ok((peer, answer))
    }
}

async fn open(
    connection: &Connection,
    offer: Bytes,
    counters: &Arc<Counters>,
) -> Option<(FrameStream, Bytes)> {
    let (send, recv) = connection.open_bi().await.ok()?;
    let mut output = FrameOutput::new(send);
    output.frame(None, offer).await.ok()?;
    let mut input = FrameInput::new(recv, MAX_PEER_MESSAGE, connection, counters);
    let answer = input.frame().await.ok()??;
    Some((FrameStream::new(output, input, MAX_PEER_MESSAGE), answer))
}

/// Counterpart of [`open`]: returns the connection with its stream, and the peer's first frame.
pub(super) async fn accept(
    connection: &Connection,
    node: NodeId,
    counters: &Arc<Counters>,
) -> Option<(PeerConnection, Bytes)> {
    let (send, recv) = connection.accept_bi().await.ok()?;
    let output = FrameOutput::new(send);
    let mut input = FrameInput::new(recv, MAX_PEER_MESSAGE, connection, counters);
    let offer = input.frame().await.ok()??;
    let peer = PeerConnection {
        connection: connection.clone(),
        node,
        stream: Some(FrameStream::new(output, input, MAX_PEER_MESSAGE)),
        _counted: None,
    };
    Some((peer, offer))
}

fn not_agreed(to: SocketAddr, connection: &Connection) -> PeerDialError {
    match connection.close_reason() {
        Some(ConnectionError::ApplicationClosed(close)) => match close.error_code {
            code::NOT_WANTED => PeerDialError::NotWanted { to },
            code::SUPERSEDED => PeerDialError::Superseded { to },
            code::OVERLOADED => CallError::Overloaded { to }.into(),
            _ => {
                let reason = String::from_utf8_lossy(&close.reason);
                let reason = reason.chars().take(REASON_MAX).collect();
                CallError::Refused { to, reason }.into()
            }
        },
        Some(error) => super::dial::not_connected(to, &error).into(),
        None => unreachable(to, "the peer closed the stream").into(),
    }
}

/// Whether an incoming connection is for peering.
pub(super) fn is_peering(connection: &Connection) -> bool {
    let data = connection.handshake_data();
    let data = data.and_then(|data| data.downcast::<HandshakeData>().ok());
    data.is_some_and(|data| data.protocol.as_deref() == Some(tls::PEERING_ALPN))
}

/// Limits the number of incoming peering connections.
pub(super) struct PeerPlaces {
    limits: Arc<TransportLimits>,
    held: Mutex<BTreeMap<NodeId, usize>>,
}

/// Slot of one connection; freed on drop.
pub(super) struct PeerPlace<'a> {
    places: &'a PeerPlaces,
    node: NodeId,
}

impl PeerPlaces {
    pub(super) fn new(limits: &Arc<TransportLimits>) -> Self {
        Self {
            limits: limits.clone(),
            held: Mutex::default(),
        }
    }

    pub(super) fn count(&self) -> usize {
        let held = mutex::lock(&self.held);
        held.values().sum()
    }

    /// Reserves a slot; `None` at the limit.
    pub(super) fn enter(&self, node: NodeId) -> Option<PeerPlace<'_>> {
        let mut held = mutex::lock(&self.held);
        let own = held.get(&node).copied().unwrap_or_default();
        let all: usize = held.values().sum();
        if own >= self.limits.max_peerings_per_node || all >= self.limits.max_peerings {
            return None;
        }
        held.insert(node, own + 1);
        Some(PeerPlace { places: self, node })
    }
}

impl Drop for PeerPlace<'_> {
    fn drop(&mut self) {
        let held = &self.places.held;
        let mut held = held.lock().unwrap_or_else(PoisonError::into_inner);
        match held.get_mut(&self.node) {
            Some(own) if *own > 1 => *own -= 1,
            _ => {
                held.remove(&self.node);
            }
        }
    }
}
