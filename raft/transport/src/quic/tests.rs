//! Real sockets on the loopback interface.

mod abuse;
mod calls;
mod detours;
mod peers;
mod streams;
mod trust;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use quinn::Connection;
use tokio::sync::{Notify, mpsc};
use weft_model::{ClusterId, Role};

use super::*;
use crate::identity::Authority;

pub(super) const SOON: Duration = Duration::from_secs(30);
pub(super) const DAY: Duration = Duration::from_secs(24 * 3600);
pub(super) const CLUSTER: ClusterId = ClusterId::new([7; 10]);

pub(super) fn authority() -> Authority {
    Authority::create(CLUSTER, SystemTime::now() - DAY * 60).unwrap()
}

pub(super) fn member(authority: &Authority, role: Role) -> Arc<Identity> {
    member_at(authority, role, SystemTime::now())
}

pub(super) fn member_at(authority: &Authority, role: Role, now: SystemTime) -> Arc<Identity> {
    let key = NodeKey::generate().unwrap();
    let cert = authority.sign(&key.csr().unwrap(), role, DAY, now).unwrap();
    Arc::new(Identity::new(key, &cert, authority.cert_der()).unwrap())
}

pub(super) fn loopback() -> SocketAddr {
    "127.0.0.1:0".parse().unwrap()
}

/// Returns limits with timeouts that no pause of a busy machine exceeds.
pub(super) fn patient() -> TransportLimits {
    TransportLimits {
        idle_timeout: SOON * 2,
        handshake_timeout: SOON / 2,
        request_timeout: SOON,
        ..TransportLimits::default()
    }
}

/// Returns a transport without a handler.
pub(super) fn client(identity: &Arc<Identity>) -> Transport {
    let transport = Transport::bind(loopback(), patient()).unwrap();
    transport.set_identity(identity.clone()).unwrap();
    transport
}

pub(super) fn server(identity: &Arc<Identity>) -> (Transport, Arc<Echo>) {
    server_with(identity, patient())
}

pub(super) fn server_with(
    identity: &Arc<Identity>,
    limits: TransportLimits,
) -> (Transport, Arc<Echo>) {
    let transport = Transport::bind(loopback(), limits).unwrap();
    let echo = Arc::new(Echo::default());
    transport.set_identity(identity.clone()).unwrap();
    transport.serve(echo.clone());
    (transport, echo)
}

/// Echoes the body of a call. `wait` is answered once released, `big` with an oversized response, `thread`
/// with the thread's name. Streams echo all frames, including the first, until they finish.
#[derive(Default)]
pub(super) struct Echo {
    pub(super) calls: AtomicU64,
    pub(super) last_caller: Mutex<Option<(PeerIdentity, SocketAddr)>>,
    pub(super) waiting: Notify,
    pub(super) release: Notify,
    /// Receives the result of each stream.
    pub(super) ended: Mutex<Option<mpsc::UnboundedSender<Option<StreamError>>>>,
}

impl Echo {
    pub(super) fn calls(&self) -> u64 {
        self.calls.load(Ordering::SeqCst)
    }

    async fn echo(stream: &mut FrameStream, first: Bytes) -> Result<(), StreamError> {
        stream.send(first).await?;
        while let Some(body) = stream.recv().await? {
            stream.send(body).await?;
        }
        Ok(())
    }
}

impl Handler for Echo {
    fn call(&self, caller: PeerIdentity, from: SocketAddr, body: Bytes) -> BoxFuture<'_, Vec<u8>> {
        self.calls.fetch_add(1, Ordering::SeqCst);
        *self.last_caller.lock().unwrap() = Some((caller, from));
        async move {
            if &body[..] == b"wait" {
                self.waiting.notify_one();
                self.release.notified().await;
            }
            if &body[..] == b"thread" {
                return std::thread::current().name().unwrap_or_default().into();
            }
            if &body[..] == b"big" {
                return vec![0; 65 << 20];
            }
            body.to_vec()
        }
        .boxed()
    }

    fn stream(
        &self,
        _caller: PeerIdentity,
        _from: SocketAddr,
        first: Bytes,
        mut stream: FrameStream,
    ) -> BoxFuture<'_, ()> {
        async move {
            let result = Self::echo(&mut stream, first).await;
            if let Some(ended) = &*self.ended.lock().unwrap() {
                let _ = ended.send(result.clone().err());
            }
            if result.is_ok() {
                stream.finish();
            }
        }
        .boxed()
    }
}

/// Waits for counters to change, which happens once the peer's packets have been processed.
pub(super) async fn until(transport: &Transport, holds: impl Fn(&TransportCounters) -> bool) {
    let begun = Instant::now();
    while !holds(&transport.counters()) {
        assert!(begun.elapsed() < SOON, "{:?}", transport.counters());
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Opens a plain QUIC connection as a member, to send data that [`Transport`] would not send.
pub(super) async fn raw_connection(
    identity: &Arc<Identity>,
    to: SocketAddr,
) -> (Transport, Connection) {
    let transport = client(identity);
    let peer = transport.core.peer(to, None).await.unwrap();
    (transport, peer.connection)
}
