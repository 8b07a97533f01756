//! The streams of [detours](super::detour): at their ends, and at the relay.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::timeout;
use weft_base::mutex::lock;
use weft_model::NodeId;

use super::detour::{CircuitEnd, Detours, LONGEST};
use super::pool::PooledConnection;
use super::shared::Core;
use super::tls::ConnectionPurpose;
use super::{CallError, FrameReceiver, FrameSender, FrameStream, Transport, Tunnel};

/// Time without a received datagram after which a circuit ends.
const IDLE: Duration = Duration::from_secs(10);

/// Finds the members that relay.
pub trait Relays: Send + Sync + 'static {
    /// Whether the cluster may have any.
    fn exist(&self) -> bool;

    /// Returns a stream that leads to a node. Each `round` tries other relays.
    fn open(&self, node: NodeId, round: u32) -> BoxFuture<'static, Option<FrameStream>>;
}

impl Core {
    pub(super) fn relays(&self) -> Option<Arc<dyn Relays>> {
        let relays = lock(&self.relays).clone();
        relays.filter(|relays| relays.exist())
    }

    pub(super) async fn dial_detour(
        &self,
        relays: &dyn Relays,
        node: NodeId,
        purpose: ConnectionPurpose,
    ) -> Option<PooledConnection> {
        let detours = self.socket.detours.clone();
        if let Some(end) = detours.begin_search(node) {
            let (opening, detours) = (relays.open(node, end.failures), detours.clone());
            // It continues after this dial, so that the next one finds the circuit.
            weft_base::task::spawn(async move {
                let stream = opening.await;
                detours.end_search(node, stream.is_some());
                if let Some(stream) = stream {
                    carry(&detours, end, stream).await;
                }
            });
        }
        let dial = self.dial_at(detours.placeholder(node)?, Some(node), purpose);
        dial.await.ok()
    }
}

impl Transport {
    /// Sets the source of the relays for nodes that no dial reaches.
    pub fn set_relays(&self, relays: Arc<dyn Relays>) {
        *lock(&self.core.relays) = Some(relays);
    }

    /// Sets the encrypted tunnel that can carry connections to such nodes.
    pub fn set_tunnel(&self, tunnel: Option<Tunnel>) {
        self.core.socket.detours.set_tunnel(tunnel);
    }

    /// Opens one leg of a circuit, which never takes a detour itself.
    pub async fn open_leg(
        &self,
        to: SocketAddr,
        node: NodeId,
        first: Bytes,
        limit: Duration,
    ) -> Result<FrameStream, CallError> {
        self.open_apart(to, node, None, first, limit).await
    }

    /// Exchanges the packets of a node over a circuit that it has opened.
    pub async fn end_circuit(&self, node: NodeId, stream: FrameStream) {
        let detours = &self.core.socket.detours;
        carry(detours, detours.accept(node), stream).await;
    }

    /// Forwards between both legs of a circuit until one ends.
    pub async fn join_legs(&self, one: FrameStream, other: FrameStream) {
        let ((to_one, from_one), (to_other, from_other)) = (one.split(), other.split());
        tokio::select! {
            () = self.forward(from_one, to_other) => {}
            () = self.forward(from_other, to_one) => {}
        }
    }

    async fn forward(&self, mut from: FrameReceiver, mut to: FrameSender) {
        while let Ok(Some(datagram)) = from.recv().await {
            let length = datagram.len();
            if length > LONGEST || to.send(datagram).await.is_err() {
                return;
            }
            self.core.counters.bytes_relayed.add(length as u64);
        }
    }
}

async fn carry(detours: &Detours, end: CircuitEnd, stream: FrameStream) {
    let (mut sender, mut receiver) = stream.split();
    let CircuitEnd {
        mut outbox,
        circuit,
        ..
    } = end;
    let sending = async {
        while let Some(datagram) = outbox.recv().await
            && sender.send(datagram).await.is_ok()
        {}
    };
    let receiving = async {
        while let Ok(Ok(Some(datagram))) = timeout(IDLE, receiver.recv()).await {
            detours.deliver(&circuit, datagram);
        }
    };
    tokio::select! {
        () = sending => {}
        () = receiving => {}
    }
}
