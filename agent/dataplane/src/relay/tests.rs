use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener as Server, TcpStream as Client};
use std::sync::atomic::AtomicU16;
use std::thread;

use weft_lb::relay::{RelayListener, Scheduler};

use super::*;

const SOON: Duration = Duration::from_secs(30);

fn relay() -> Arc<Relay> {
    Arc::new(Relay::new(4096))
}

/// Returns an unused address. The IP is specific to this process, and the port is outside the range that the
/// kernel assigns automatically (`net.ipv4.ip_local_port_range`).
fn free() -> SocketAddr {
    static NEXT: AtomicU16 = AtomicU16::new(20_000);
    let [_, a, b, c] = std::process::id().to_be_bytes();
    let port = NEXT.fetch_add(1, Ordering::Relaxed);
    SocketAddr::from(([127, a | 0x80, b, c], port))
}

fn listener(backends: &[SocketAddr], tag: u64) -> RelayListener {
    let member = RelayBackend { weight: 1, tag };
    RelayListener {
        scheduler: Scheduler::RoundRobin,
        affinity_s: None,
        mss: None,
        backends: backends.iter().map(|at| (*at, member)).collect(),
    }
}

/// Accepts one connection, reads it to the end and responds with the length and the data.
fn server() -> (SocketAddr, thread::JoinHandle<()>) {
    let server = Server::bind("127.0.0.1:0").unwrap();
    let at = server.local_addr().unwrap();
    let serving = thread::spawn(move || {
        let (mut stream, _) = server.accept().unwrap();
        let mut all = Vec::new();
        stream.read_to_end(&mut all).unwrap();
        stream.write_all(&all).unwrap();
    });
    (at, serving)
}

fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = T> {
    let work = tokio::task::spawn_blocking(work);
    async { work.await.unwrap() }
}

#[tokio::test]
async fn half_close_is_forwarded() {
    let relay = relay();
    let (at, (backend, serving)) = (free(), server());
    relay.want([(at, listener(&[backend], 1))].into()).unwrap();
    let sent: Vec<u8> = (0..1_000_000u32).map(|i| i.to_le_bytes()[1]).collect();
    let sending = sent.clone();
    let (from, all) = blocking(move || {
        let mut client = Client::connect(at).unwrap();
        let mut writer = client.try_clone().unwrap();
        let writing = thread::spawn(move || {
            writer.write_all(&sending).unwrap();
            writer.shutdown(Shutdown::Write).unwrap();
        });
        let mut all = Vec::new();
        client.read_to_end(&mut all).unwrap();
        writing.join().unwrap();
        (client.local_addr().unwrap(), all)
    })
    .await;
    serving.join().unwrap();
    let (header, rest) = all.split_at(28);
    assert_eq!(header, relay::header::v2(from, at));
    assert!(rest == sent);
    let state = relay.state();
    let counted: Vec<_> = { state.backends.iter() }
        .map(|backend| (backend.total, backend.bytes_in, backend.bytes_out))
        .collect();
    assert_eq!(counted, [(1, 1_000_000, 1_000_028)]);
}

#[tokio::test]
async fn refusing_backend_is_skipped() {
    let relay = relay();
    let (at, (backend, serving)) = (free(), server());
    relay
        .want([(at, listener(&[free(), backend], 1))].into())
        .unwrap();
    let ask = move || {
        // The connection may be reset immediately.
        let mut client = Client::connect(at).unwrap();
        client.write_all(b"x")?;
        client.shutdown(Shutdown::Write)?;
        let mut all = Vec::new();
        client.read_to_end(&mut all)
    };
    assert_eq!(blocking(ask).await.unwrap(), 29);
    serving.join().unwrap();
    relay.want([(at, listener(&[free()], 1))].into()).unwrap();
    assert!(blocking(ask).await.is_err());
    assert_eq!(relay.state().unreachable, 1);
}

#[tokio::test]
async fn removed_backend_resets_connections() {
    let relay = relay();
    let server = Server::bind("127.0.0.1:0").unwrap();
    let (at, backend) = (free(), server.local_addr().unwrap());
    relay.want([(at, listener(&[backend], 1))].into()).unwrap();
    let mut client = blocking(move || Client::connect(at).unwrap()).await;
    let take = move || {
        let (mut taken, _) = server.accept().unwrap();
        taken.read_exact(&mut [0; 28]).unwrap();
        taken
    };
    let _taken = blocking(take).await;
    assert!(!relay.is_done());
    // Another backend has the address now.
    relay.want([(at, listener(&[backend], 2))].into()).unwrap();
    let error = blocking(move || client.read(&mut [0]).unwrap_err()).await;
    assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    relay.want(RelaySpec::new()).unwrap();
    while !relay.is_done() {
        relay.changed.notified().await;
    }
    // The socket is closed when the stopped task is dropped.
    while Client::connect(at).is_ok() {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn handover_loses_no_connection() {
    let (old, new) = (relay(), relay());
    let (at, (backend, serving)) = (free(), server());
    old.want([(at, listener(&[backend], 1))].into()).unwrap();
    let (wanted, sockets) = old.to_hand_over();
    let copies = sockets.iter().map(|(at, socket)| {
        use std::os::fd::AsFd;
        (*at, socket.as_fd().try_clone_to_owned().unwrap())
    });
    new.adopt(wanted, copies.collect()).unwrap();
    drop(sockets);
    old.succeeded();
    assert!(old.is_done() && old.state().succeeded && !new.is_done());
    let length = blocking(move || {
        let mut client = Client::connect(at).unwrap();
        client.shutdown(Shutdown::Write).unwrap();
        let mut all = Vec::new();
        client.read_to_end(&mut all).unwrap();
        all.len()
    });
    assert_eq!(length.await, 28);
    serving.join().unwrap();
    assert_eq!(new.state().backends.len(), 1);
    // An invalid listener is rejected.
    let odd: SocketAddr = "127.0.0.1:0".parse().unwrap();
    assert!(new.want([(odd, listener(&[], 1))].into()).is_err());
}

#[tokio::test]
async fn excess_connections_are_refused_and_counted() {
    let relay = Arc::new(Relay::new(0));
    let server = Server::bind("127.0.0.1:0").unwrap();
    let (at, backend) = (free(), server.local_addr().unwrap());
    relay.want([(at, listener(&[backend], 1))].into()).unwrap();
    let first = blocking(move || Client::connect(at).unwrap()).await;
    let taken = blocking(move || server.accept().unwrap()).await;
    let refused = move || Client::connect(at).and_then(|mut client| client.read(&mut [0]));
    assert!(blocking(refused).await.is_err());
    assert_eq!((relay.state().connections, relay.state().refused), (1, 1));
    drop((first, taken));
}

#[tokio::test]
async fn idle_clients_do_not_block_other_ports() {
    const PLACES: u64 = 8;
    let relay = Arc::new(Relay::new(DESCRIPTORS_KEPT + 2 * PLACES));
    let server = Server::bind("127.0.0.1:0").unwrap();
    let (busy, other, backend) = (free(), free(), server.local_addr().unwrap());
    let wanted = [busy, other].map(|at| (at, listener(&[backend], 1)));
    relay.want(wanted.into()).unwrap();
    let crowd = move || [(); 10].map(|()| Client::connect(busy).unwrap());
    let crowd = blocking(crowd).await;
    while relay.state().refused < 6 {
        tokio::task::yield_now().await;
    }
    assert_eq!(relay.state().connections, PLACES / 2);
    let mut client = blocking(move || Client::connect(other).unwrap()).await;
    let answered = blocking(move || {
        // The PROXY header, 28 bytes with the destination port, tells the connections apart.
        for _ in 0..=PLACES / 2 {
            let (mut taken, _) = server.accept().unwrap();
            let mut header = [0; 28];
            taken.read_exact(&mut header).unwrap();
            if header[26..] == other.port().to_be_bytes() {
                taken.write_all(b"x").unwrap();
                return client.read(&mut [0]).unwrap();
            }
        }
        0
    });
    assert_eq!(answered.await, 1);
    drop(crowd);
}

#[tokio::test]
async fn slot_is_freed_after_idle_half_close() {
    let relay = Relay {
        patience: IdleLimits {
            client: SOON,
            backend: Duration::from_millis(10),
        },
        ..Relay::new(4096)
    };
    let relay = Arc::new(relay);
    let server = Server::bind("127.0.0.1:0").unwrap();
    let (at, backend) = (free(), server.local_addr().unwrap());
    relay.want([(at, listener(&[backend], 1))].into()).unwrap();
    let mut client = blocking(move || Client::connect(at).unwrap()).await;
    blocking(move || {
        let (mut taken, _) = server.accept().unwrap();
        taken.read_exact(&mut [0; 28]).unwrap();
        taken.write_all(b"bye").unwrap();
    })
    .await;
    tokio::time::timeout(SOON, async {
        while relay.state().connections > 0 {
            relay.changed.notified().await;
        }
    })
    .await
    .unwrap();
    let said = blocking(move || {
        let mut said = String::new();
        client.read_to_string(&mut said).unwrap();
        said
    });
    assert_eq!(said.await, "bye");
}
