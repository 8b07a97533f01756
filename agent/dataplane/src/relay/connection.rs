//! Relays one connection to a backend.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::time::timeout;
use tracing::debug;
use weft_lb::relay::header;

use super::{Relay, SelectedBackend};
use crate::listening::destination;

/// Timeout for connecting to a backend.
const CONNECT: Duration = Duration::from_secs(3);
/// Maximum number of backends tried for one connection.
const TRIES: usize = 3;
/// Read buffer size: the most data held per direction.
const CHUNK: usize = 32 << 10;
/// TCP keepalive: idle time before the first probe, interval, and number of probes. Closes connections whose
/// client has vanished silently.
const PROBES: (Duration, Duration, u32) = (Duration::from_mins(10), Duration::from_mins(1), 5);

/// How long the remaining direction may be idle after one side has closed.
#[derive(Clone, Copy, Debug)]
pub(super) struct IdleLimits {
    /// After the client has closed: the backend may still be computing its response. Connection tracking on
    /// the path keeps such a connection for the same time.
    pub(super) client: Duration,
    /// After the backend has closed: no further response can come.
    pub(super) backend: Duration,
}

impl Default for IdleLimits {
    fn default() -> Self {
        Self {
            client: weft_lb::spec::USUAL_IDLE_TCP,
            backend: Duration::from_secs(5),
        }
    }
}

/// Relays a connection until it ends.
pub(super) async fn serve(
    relay: &Relay,
    listener: SocketAddr,
    client: TcpStream,
    from: SocketAddr,
) {
    let Ok(to) = destination(&client) else {
        return;
    };
    let header = header::v2(from, to);
    let mut refused = BTreeSet::new();
    while let Some(taken) = relay
        .choose(listener, from, &refused)
        .filter(|_| refused.len() < TRIES)
    {
        // Nothing has been sent to the client so far, so another backend can be tried.
        match begin(&taken, &header).await {
            Ok(backend) => return copy_both_ways(client, backend, &taken, relay.patience).await,
            Err(error) => {
                debug!(%listener, backend = %taken.backend, %error, "backend does not respond");
                refused.insert(taken.backend);
            }
        }
    }
    relay.count_unreachable();
    reset(&client);
}

async fn begin(taken: &SelectedBackend, header: &[u8]) -> io::Result<TcpStream> {
    let connect = async {
        let mut backend = timeout(CONNECT, TcpStream::connect(taken.backend)).await??;
        backend.write_all(header).await?;
        Ok(backend)
    };
    tokio::select! {
        connected = connect => connected,
        () = taken.account.is_over() => Err(ErrorKind::NotConnected.into()),
    }
}

/// Copies both directions until both have ended. An error on either side resets both connections.
async fn copy_both_ways(
    mut client: TcpStream,
    mut backend: TcpStream,
    taken: &SelectedBackend,
    patience: IdleLimits,
) {
    for stream in [&client, &backend] {
        // Both options are optional.
        let _ = stream.set_nodelay(true);
        let _ = SockRef::from(stream).set_tcp_keepalive(&keepalive());
    }
    let account = &taken.account;
    let ended = {
        let (from_client, to_client) = client.split();
        let (from_backend, to_backend) = backend.split();
        let both = async {
            let (moved_in, moved_out) = (AtomicU64::new(0), AtomicU64::new(0));
            let mut inwards = pin!(pump(
                &from_client,
                to_backend,
                [&account.bytes_in, &moved_in]
            ));
            let mut outwards = pin!(pump(
                &from_backend,
                to_client,
                [&account.bytes_out, &moved_out]
            ));
            tokio::select! {
                ended = &mut inwards => {
                    ended?;
                    tokio::select! {
                        ended = until_idle(outwards, &moved_out, patience.client) => ended,
                        // Nothing reads from the client any more, but a reset or its keepalives show that it is gone.
                        _ = from_client.ready(Interest::ERROR) => Err(ErrorKind::ConnectionReset.into()),
                    }
                }
                ended = &mut outwards => {
                    ended?;
                    until_idle(inwards, &moved_in, patience.backend).await
                }
            }
        };
        tokio::select! {
            ended = both => ended.is_ok(),
            () = account.is_over() => false,
        }
    };
    if !ended {
        reset(&client);
        reset(&backend);
    }
}

/// Waits for the remaining direction after one side has closed, until it ends or is idle for `patience`. The
/// kernel still delivers data that either side has not read yet.
async fn until_idle(
    mut rest: Pin<&mut impl Future<Output = io::Result<()>>>,
    moved: &AtomicU64,
    patience: Duration,
) -> io::Result<()> {
    loop {
        let before = moved.load(Ordering::Relaxed);
        match timeout(patience, &mut rest).await {
            Ok(ended) => return ended,
            Err(_) if moved.load(Ordering::Relaxed) == before => return Ok(()),
            Err(_) => {}
        }
    }
}

/// Copies one direction and passes its end on. Waits for slow readers, so that no more than the kernel's
/// buffers is in flight. Idle connections hold no buffer.
async fn pump(
    from: &ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    counters: [&AtomicU64; 2],
) -> io::Result<()> {
    let mut buffer = Vec::new();
    loop {
        from.readable().await?;
        buffer.resize(CHUNK, 0);
        match from.try_read(&mut buffer) {
            Ok(0) => return to.shutdown().await,
            Ok(count) => {
                to.write_all(buffer.get(..count).unwrap_or_default())
                    .await?;
                for counter in counters {
                    counter.fetch_add(count as u64, Ordering::Relaxed);
                }
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => buffer = Vec::new(),
            Err(error) => return Err(error),
        }
    }
}

fn keepalive() -> TcpKeepalive {
    let (first, each, times) = PROBES;
    TcpKeepalive::new()
        .with_time(first)
        .with_interval(each)
        .with_retries(times)
}

/// Makes dropping the stream reset the connection (`SO_LINGER` of zero, socket(7)).
pub(super) fn reset(stream: &TcpStream) {
    // If this fails, the connection is closed normally.
    let _ = SockRef::from(stream).set_linger(Some(Duration::ZERO));
}
