//! Exchanges test packets between hosts on weft's ports, before anything is installed.
//!
//! A probe leaves from the port that it tests, like real traffic. It may then pass a NAT or a firewall only because the
//! other host probes too. A knock from another port precedes it, and shows whether the host is open to a first packet.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::net::UdpSocket;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use weft_base::mutex::lock;
use weft_base::route::source_towards;
use weft_model::is_public;
use weft_model::limits::{CONTROL_PORT, ESP_PORT, NODES};

const ROUNDS: usize = 8;
const PAUSE: Duration = Duration::from_millis(200);
/// Limit for remembered knocks and answers.
const ENTRIES_MAX: usize = 32 * NODES;
/// A QUIC packet of a reserved version, which a running agent answers with its own versions (RFC 9000 section 6.3).
const QUIC_HEADER: &[u8] = b"\xc0\x1a\x1a\x1a\x1a\x08weftpath\x00";
const QUIC_BYTES: usize = 1200;

/// A host's part in the tests.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct BeaconSpec {
    /// Random, and the same on all hosts. Packets without it get no answer.
    pub(super) nonce: String,
    /// The host's place in the command line.
    pub(super) host: usize,
    /// Whether weft's ports belong to its agent.
    pub(super) is_member: bool,
    /// Its addresses.
    pub(super) addresses: Vec<IpAddr>,
    /// The port of ESP; `None` for the default.
    pub(super) esp_port: Option<u16>,
}

impl BeaconSpec {
    fn ports(&self) -> [u16; 2] {
        [CONTROL_PORT, self.esp_port.unwrap_or(ESP_PORT)]
    }
}

/// An answered probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Echo {
    /// The host that has answered; `None` for a running agent.
    pub(super) host: Option<usize>,
    pub(super) target: SocketAddr,
    /// The probe's source, and that address as the other host has seen it.
    pub(super) source: IpAddr,
    pub(super) seen: IpAddr,
    /// Whether the knock has arrived too.
    pub(super) is_open: bool,
    pub(super) rtt_us: u64,
}

#[derive(Serialize, Deserialize)]
struct Packet {
    nonce: String,
    host: usize,
    target: SocketAddr,
    /// The prober's clock.
    sent_us: u64,
    kind: Kind,
}

#[derive(Serialize, Deserialize)]
enum Kind {
    Knock,
    Probe,
    Answer { seen: IpAddr, is_open: bool },
}

/// The sockets of one host. Dropping it closes them.
pub(super) struct Beacon {
    shared: Arc<Shared>,
    /// Port 0 stands for the socket of the knocks.
    sockets: BTreeMap<SocketAddr, Arc<UdpSocket>>,
    tasks: JoinSet<()>,
}

struct Shared {
    spec: BeaconSpec,
    started: Instant,
    last_round: Mutex<Instant>,
    knocks: Mutex<BTreeSet<(usize, SocketAddr)>>,
    echoes: Mutex<BTreeMap<SocketAddr, Echo>>,
}

impl Beacon {
    /// Each address has its own sockets, so that answers come from the probed one. Ports in use are left out.
    pub(super) async fn open(spec: BeaconSpec) -> Self {
        let started = Instant::now();
        let shared = Arc::new(Shared {
            spec,
            started,
            last_round: Mutex::new(started),
            knocks: Mutex::default(),
            echoes: Mutex::default(),
        });
        let mut beacon = Self {
            shared: shared.clone(),
            sockets: BTreeMap::new(),
            tasks: JoinSet::new(),
        };
        for &ip in &shared.spec.addresses {
            for port in shared.spec.ports() {
                beacon.socket((ip, port).into()).await;
            }
        }
        beacon
    }

    /// Returns when the ports are free.
    pub(super) async fn close(mut self) {
        self.tasks.shutdown().await;
    }

    async fn socket(&mut self, local: SocketAddr) -> Option<Arc<UdpSocket>> {
        if self.shared.spec.is_member && local.port() != 0 {
            return None;
        }
        if !self.sockets.contains_key(&local) {
            let socket = Arc::new(UdpSocket::bind(local).await.ok()?);
            self.tasks
                .spawn(self.shared.clone().listen(socket.clone(), local.ip()));
            self.sockets.insert(local, socket);
        }
        self.sockets.get(&local).cloned()
    }

    /// Probes both ports of these addresses, and the control port of `agents`. Returns all answers so far.
    pub(super) async fn probe(&mut self, addresses: &[IpAddr], agents: &[IpAddr]) -> Vec<Echo> {
        let ports = self.shared.spec.ports();
        let targets = addresses
            .iter()
            .flat_map(|ip| ports.map(|port| SocketAddr::new(*ip, port)));
        let targets = targets.chain(agents.iter().map(|ip| SocketAddr::new(*ip, CONTROL_PORT)));
        let mut sources = BTreeMap::from_iter(
            targets.filter_map(|target| Some((target, source_towards(target)?))),
        );
        // Providers take packets to private addresses on a public interface for a scan.
        sources.retain(|target, source| {
            *source != target.ip() && (is_public(target.ip()) || !is_public(*source))
        });
        for _ in 0..ROUNDS {
            sources.retain(|target, _| {
                !lock(&self.shared.echoes)
                    .get(target)
                    .is_some_and(|it| it.is_open)
            });
            if sources.is_empty() {
                break;
            }
            *lock(&self.shared.last_round) = Instant::now();
            for (&target, &source) in &sources {
                // A failure counts as a lost packet.
                self.send(source, target, agents.contains(&target.ip()))
                    .await;
            }
            sleep(PAUSE).await;
        }
        lock(&self.shared.echoes).values().copied().collect()
    }

    async fn send(&mut self, source: IpAddr, target: SocketAddr, is_agent: bool) -> Option<usize> {
        let other = self.socket((source, 0).into()).await?;
        let own = self
            .socket((source, target.port()).into())
            .await
            .unwrap_or(other.clone());
        if is_agent && target.port() == CONTROL_PORT {
            let mut packet = QUIC_HEADER.to_vec();
            packet.resize(QUIC_BYTES, 0);
            own.send_to(&packet, target).await.ok()?;
        }
        let sent_us = self.shared.now_us();
        other
            .send_to(&self.shared.packet(target, sent_us, Kind::Knock), target)
            .await
            .ok()?;
        own.send_to(&self.shared.packet(target, sent_us, Kind::Probe), target)
            .await
            .ok()
    }
}

impl Shared {
    fn now_us(&self) -> u64 {
        self.started.elapsed().as_micros() as u64
    }

    fn packet(&self, target: SocketAddr, sent_us: u64, kind: Kind) -> Vec<u8> {
        let packet = Packet {
            nonce: self.spec.nonce.clone(),
            host: self.spec.host,
            target,
            sent_us,
            kind,
        };
        serde_json::to_vec(&packet).unwrap_or_default()
    }

    async fn listen(self: Arc<Self>, socket: Arc<UdpSocket>, local: IpAddr) {
        let mut buffer = [0; 512];
        while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
            if let Some(answer) = self.receive(&buffer[..length], from, local) {
                // The other host repeats its probe.
                let _ = socket.send_to(&answer, from).await;
            }
        }
    }

    /// Returns the answer to a datagram.
    fn receive(&self, datagram: &[u8], from: SocketAddr, source: IpAddr) -> Option<Vec<u8>> {
        if let [0x80..=0xff, 0, 0, 0, 0, ..] = datagram {
            let rtt_us = lock(&self.last_round).elapsed().as_micros() as u64;
            self.record(Echo {
                host: None,
                target: from,
                source,
                seen: source,
                is_open: true,
                rtt_us,
            });
            return None;
        }
        let Packet {
            nonce,
            host,
            target,
            sent_us,
            kind,
        } = serde_json::from_slice(datagram).ok()?;
        if nonce != self.spec.nonce || host == self.spec.host {
            return None;
        }
        let mut knocks = lock(&self.knocks);
        match kind {
            Kind::Knock if knocks.len() < ENTRIES_MAX => knocks.extend([(host, target)]),
            Kind::Knock => {}
            Kind::Probe => {
                let is_open = knocks.contains(&(host, target));
                return Some(self.packet(
                    target,
                    sent_us,
                    Kind::Answer {
                        seen: from.ip(),
                        is_open,
                    },
                ));
            }
            Kind::Answer { seen, is_open } => {
                let rtt_us = self.now_us().saturating_sub(sent_us);
                self.record(Echo {
                    host: Some(host),
                    target,
                    source,
                    seen,
                    is_open,
                    rtt_us,
                });
            }
        }
        None
    }

    fn record(&self, echo: Echo) {
        let mut echoes = lock(&self.echoes);
        if echoes.len() < ENTRIES_MAX {
            echoes.insert(echo.target, echo);
        }
    }
}
