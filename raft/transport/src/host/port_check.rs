//! Tests whether two hosts can exchange UDP datagrams between equal ports, as ESP does.
//!
//! Both hosts send requests, because a router or a firewall may admit only replies. On a member, the port belongs to
//! the data-plane process, so the test uses a raw socket (raw(7)). That gets a copy of each datagram that has passed
//! the host's firewall.
//!
//! ```text
//!  non-ESP marker (4)   RFC 3948 section 2.2; the owner of the port ignores the datagram
//!  cookie (16)
//!  kind (1)             1 request, 2 answer
//! ```

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use etherparse::{Ipv4HeaderSlice, UdpHeader};
use nix::libc::{
    BPF_ABS, BPF_B, BPF_IND, BPF_JEQ, BPF_JMP, BPF_K, BPF_LD, BPF_LDX, BPF_MSH, BPF_RET, BPF_W,
};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use tokio::net::UdpSocket;
use tokio::time::{interval, timeout};
use weft_base::route::source_towards;

/// Time after which the port counts as closed, and the pause between requests.
const LIMIT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(200);
const NON_ESP_MARKER: [u8; 4] = [0; 4];
const REQUEST: u8 = 1;
const ANSWER: u8 = 2;
/// Room for a datagram with the longest IPv4 header.
const BUFFER: usize = 128;

/// One host's part in the test.
#[derive(Clone, Copy, Debug)]
pub struct PortCheck {
    /// The port on both hosts.
    pub port: u16,
    /// The address of the other host, or of its NAT.
    pub peer: IpAddr,
    /// Random, and the same on both hosts. Datagrams without it get no answer.
    pub cookie: [u8; 16],
}

/// A datagram of the other host.
struct Received {
    source_port: u16,
    kind: u8,
}

impl PortCheck {
    pub(super) async fn run(self) -> io::Result<bool> {
        let socket = self.open()?;
        match timeout(LIMIT, self.exchange(&socket)).await {
            Ok(answered) => answered.map(|()| true),
            Err(_) => Ok(false),
        }
    }

    fn open(&self) -> io::Result<UdpSocket> {
        let domain = Domain::for_address((self.peer, 0).into());
        let socket = Socket::new(domain, Type::RAW, Some(Protocol::UDP))?;
        socket.attach_filter(&self.filter())?;
        socket.set_nonblocking(true)?;
        UdpSocket::from_std(socket.into())
    }

    /// Returns a filter for the start of the cookie. Without it, the host's tunnels would flood the socket.
    fn filter(&self) -> Vec<SockFilter> {
        let instruction = |code: u32, value| SockFilter::new(code as u16, 0, 0, value);
        let offset = (UdpHeader::LEN + NON_ESP_MARKER.len()) as u32;
        // Only the raw sockets of IPv4 receive the IP header.
        let mut filter = match self.peer {
            IpAddr::V4(_) => vec![
                instruction(BPF_LDX | BPF_B | BPF_MSH, 0),
                instruction(BPF_LD | BPF_W | BPF_IND, offset),
            ],
            IpAddr::V6(_) => vec![instruction(BPF_LD | BPF_W | BPF_ABS, offset)],
        };
        let [a, b, c, d, ..] = self.cookie;
        let start = u32::from_be_bytes([a, b, c, d]);
        filter.extend([
            SockFilter::new((BPF_JMP | BPF_JEQ | BPF_K) as u16, 0, 1, start),
            instruction(BPF_RET | BPF_K, u32::MAX),
            instruction(BPF_RET | BPF_K, 0),
        ]);
        filter
    }

    /// Returns when an answer has arrived.
    async fn exchange(&self, socket: &UdpSocket) -> io::Result<()> {
        let mut turns = interval(PAUSE);
        let mut buffer = [0; BUFFER];
        loop {
            tokio::select! {
                _ = turns.tick() => self.send(socket, (self.peer, self.port).into(), REQUEST).await,
                arrival = socket.recv_from(&mut buffer) => {
                    let (length, from) = arrival?;
                    match self.read(&buffer[..length]) {
                        Some(Received { kind: ANSWER, .. }) => return Ok(()),
                        Some(Received { kind: REQUEST, source_port }) => {
                            self.send(socket, (from.ip(), source_port).into(), ANSWER).await;
                        }
                        _ => {}
                    }
                }
            }
        }
    }

    fn read(&self, packet: &[u8]) -> Option<Received> {
        let start = match self.peer {
            IpAddr::V4(_) => Ipv4HeaderSlice::from_slice(packet).ok()?.slice().len(),
            IpAddr::V6(_) => 0,
        };
        let (header, payload) = UdpHeader::from_slice(packet.get(start..)?).ok()?;
        let rest = payload.strip_prefix(&NON_ESP_MARKER)?;
        match rest.strip_prefix(&self.cookie)? {
            &[kind] if header.destination_port == self.port => Some(Received {
                source_port: header.source_port,
                kind,
            }),
            _ => None,
        }
    }

    /// A datagram that cannot be sent counts as lost. The host's own firewall may be the reason.
    async fn send(&self, socket: &UdpSocket, to: SocketAddr, kind: u8) {
        if let Some(datagram) = self.datagram(to, kind) {
            let _ = socket.send_to(&datagram, (to.ip(), 0)).await;
        }
    }

    fn datagram(&self, to: SocketAddr, kind: u8) -> Option<Vec<u8>> {
        let payload = [&NON_ESP_MARKER[..], &self.cookie, &[kind]].concat();
        let mut header =
            UdpHeader::without_ipv4_checksum(self.port, to.port(), payload.len()).ok()?;
        // Only IPv6 requires a checksum (RFC 8200 section 8.1).
        if let (IpAddr::V6(source), IpAddr::V6(destination)) = (source_towards(to)?, to.ip()) {
            let sum =
                header.calc_checksum_ipv6_raw(source.octets(), destination.octets(), &payload);
            header.checksum = sum.ok()?;
        }
        Some([&header.to_bytes()[..], &payload].concat())
    }
}
