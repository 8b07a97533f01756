//! Tests of a host's gateway and its legs.

mod drift;
mod egress;
mod life;
mod scale;
mod sources;
mod switches;
mod ways;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use socket2::{Domain, SockAddr, Socket, Type};
use weft_netns::Netns;
use weft_overlay::fast::FastMode;
use weft_overlay::gateway::{Gateway, GatewayReport, GatewaySpec, MeshSpec, SUBNET6};
use weft_test_netns::suite::Case;

use crate::lab::*;

pub(crate) const CASES: [&[Case]; 7] = [
    drift::CASES,
    egress::CASES,
    life::CASES,
    scale::CASES,
    sources::CASES,
    switches::CASES,
    ways::CASES,
];

const HOST_END: &str = "weft-gw";
const LEG: &str = "wfgw";
const MESH: &str = "wf-ingress";

/// Timeout for expected replies, generous for busy machines.
const LONG: Duration = Duration::from_secs(10);
/// Timeout for replies that must not arrive.
const SHORT: Duration = Duration::from_millis(300);

fn spec(legs: &[(&str, &PathBuf)]) -> GatewaySpec {
    let legs = legs
        .iter()
        .map(|(key, path)| ((*key).to_owned(), netns_ref(path)));
    GatewaySpec {
        subnet4: "192.168.240.0/20".parse().unwrap(),
        subnet6: SUBNET6,
        mtu: 1450,
        published: legs.clone().map(|(key, _)| key).collect(),
        egress: BTreeMap::new(),
        legs: legs.collect(),
        udp_ports: BTreeMap::new(),
        listening: BTreeMap::new(),
        default_sources: BTreeMap::new(),
        access: BTreeMap::new(),
        host: BTreeSet::new(),
        source_rules: BTreeSet::new(),
        shadowed: BTreeSet::new(),
        mesh: None,
        encrypted_mesh: None,
        reply_mtu: BTreeMap::new(),
        fast_path: FastMode::Off,
    }
}

fn mesh(entries: &[(u16, &str, &str)]) -> Option<MeshSpec> {
    let entry = |(node, via4, via6): &(u16, &str, &str)| {
        let (via4, via6) = (via4.parse().ok(), via6.parse().ok());
        (*node, weft_overlay::gateway::MeshEntry { via4, via6 })
    };
    Some(MeshSpec {
        ifname: MESH.to_owned(),
        entries: entries.iter().map(entry).collect::<BTreeMap<_, _>>(),
    })
}

fn gateway(host: &Host) -> Gateway {
    Gateway::open_in(Netns::open(&host.netns).unwrap(), hub(host), true)
}

/// Returns the path of the hub's namespace.
fn hub(host: &Host) -> PathBuf {
    host.netns.with_extension("hub")
}

async fn apply(host: &Host, spec: Option<&GatewaySpec>) -> GatewayReport {
    gateway(host).reconcile(spec).await
}

/// Applies the spec and asserts that it succeeds and leaves nothing to do.
async fn settle(host: &Host, spec: Option<&GatewaySpec>) -> GatewayReport {
    let report = apply(host, spec).await;
    assert!(report.is_clean(), "{report:?}");
    let again = apply(host, spec).await;
    assert_eq!((again.ops, &again.legs), (0, &report.legs), "{again:?}");
    report
}

fn v4(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// TCP server on all addresses of a namespace.
struct Server {
    listener: TcpListener,
}

impl Server {
    fn start(netns: &Path) -> Self {
        let netns = Netns::open(netns).unwrap();
        let listener = netns.run(|| TcpListener::bind("[::]:0")).unwrap().unwrap();
        Self { listener }
    }

    fn port(&self) -> u16 {
        self.listener.local_addr().unwrap().port()
    }

    /// Returns the source address of the next connection.
    fn client(&self) -> IpAddr {
        let (_, client) = self.listener.accept().unwrap();
        client.ip().to_canonical()
    }
}

/// UDP echo server on all addresses of one IP version.
struct UdpServer {
    port: u16,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl UdpServer {
    fn start(netns: &Path, any: IpAddr) -> Self {
        let netns = Netns::open(netns).unwrap();
        let socket = netns.udp(SocketAddr::new(any, 0)).unwrap();
        let port = socket.local_addr().unwrap().port();
        socket
            .set_read_timeout(Some(Duration::from_millis(50)))
            .unwrap();
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let thread = std::thread::spawn(move || {
            let mut buffer = [0; 64];
            while !stopped.load(Ordering::Relaxed) {
                if let Ok((length, client)) = socket.recv_from(&mut buffer) {
                    // There may be no route back.
                    let _sent = socket.send_to(&buffer[..length], client);
                }
            }
        });
        Self {
            port,
            stop,
            thread: Some(thread),
        }
    }

    fn port(&self) -> u16 {
        self.port
    }
}

impl Drop for UdpServer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.join().unwrap();
        }
    }
}

/// Returns whether a UDP server replies within `patience`.
fn is_answered(netns: &Path, to: (IpAddr, u16), patience: Duration) -> bool {
    let netns = Netns::open(netns).unwrap();
    let any: IpAddr = if to.0.is_ipv4() {
        v4("0.0.0.0")
    } else {
        v4("::")
    };
    let socket = netns.udp(SocketAddr::new(any, 0)).unwrap();
    socket
        .set_read_timeout(Some(Duration::from_millis(100)))
        .unwrap();
    netns.run(|| socket.connect(to)).unwrap().unwrap();
    let deadline = Instant::now() + patience;
    let mut buffer = [0; 64];
    while Instant::now() < deadline {
        // Fails if an earlier datagram was answered with an ICMP error.
        let _sent = socket.send(b"hello");
        if socket.recv(&mut buffer).is_ok() {
            return true;
        }
    }
    false
}

/// Returns whether a TCP connection succeeds, from the given source address, if any.
fn connects(netns: &Path, from: Option<IpAddr>, to: (IpAddr, u16), patience: Duration) -> bool {
    let netns = Netns::open(netns).unwrap();
    let to = SocketAddr::from(to);
    let domain = if to.is_ipv4() {
        Domain::IPV4
    } else {
        Domain::IPV6
    };
    let socket: Socket = netns.socket(domain, Type::STREAM, None).unwrap();
    if let Some(from) = from {
        socket
            .bind(&SockAddr::from(SocketAddr::new(from, 0)))
            .unwrap();
    }
    socket
        .connect_timeout(&SockAddr::from(to), patience)
        .is_ok()
}

fn switch(netns: &Path, name: &str) -> String {
    sh(netns, &format!("cat /proc/sys/net/{name}"))
        .trim()
        .to_owned()
}

fn set_switch(netns: &Path, name: &str, value: &str) {
    sh(netns, &format!("echo {value} > /proc/sys/net/{name}"));
}
