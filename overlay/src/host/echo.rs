use std::io;
use std::net::{IpAddr, SocketAddr};

use rustix::net::sockopt::{
    Ipv4PathMtuDiscovery, Ipv6PathMtuDiscovery, set_ip_mtu_discover, set_ipv6_mtu_discover,
};
use socket2::{Domain, Protocol, SockAddr, SockRef, Socket, Type};
use tokio::net::UdpSocket;

use crate::checksum::checksum;

/// Length of an IPv4 header without options (RFC 791). Raw sockets return this header with received packets.
const IPV4_HEADER: usize = 20;
/// Length of an IPv6 header (RFC 8200). Raw sockets do not return this one.
const IPV6_HEADER: usize = 40;
/// Type, code, checksum, identifier, sequence number (RFC 792, RFC 4443 section 4.1).
const ECHO_HEADER: usize = 8;
/// Length of the random value that identifies our own requests in responses.
const COOKIE: usize = 8;
const LONGEST: usize = 65_535;

/// Sends echo requests of chosen sizes that are never fragmented, and receives the responses.
///
/// Needs `CAP_NET_RAW` in the namespace where it is opened.
#[derive(Debug)]
pub struct EchoSocket {
    /// A raw socket, wrapped for its send and receive functions.
    socket: UdpSocket,
    v6: bool,
    cookie: [u8; COOKIE],
    identifier: u16,
    buffer: Vec<u8>,
}

impl EchoSocket {
    /// Opens a socket in this thread's network namespace that sends from `local`. `cookie` must be random:
    /// responses without it are ignored. Call this inside a tokio runtime.
    ///
    /// # Errors
    /// The kernel's error: missing privileges, or `local` is not an address of this host.
    pub fn open(local: IpAddr, cookie: u64) -> io::Result<Self> {
        let (domain, protocol) = match local {
            IpAddr::V4(_) => (Domain::IPV4, Protocol::ICMPV4),
            IpAddr::V6(_) => (Domain::IPV6, Protocol::ICMPV6),
        };
        let socket = Socket::new(domain, Type::RAW, Some(protocol))?;
        socket.set_nonblocking(true)?;
        match local {
            IpAddr::V4(_) => set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::PROBE)?,
            IpAddr::V6(_) => set_ipv6_mtu_discover(&socket, Ipv6PathMtuDiscovery::PROBE)?,
        }
        socket.bind(&SockAddr::from(SocketAddr::new(local, 0)))?;
        Ok(Self {
            socket: UdpSocket::from_std(socket.into())?,
            v6: local.is_ipv6(),
            cookie: cookie.to_be_bytes(),
            identifier: cookie as u16,
            buffer: vec![0; LONGEST],
        })
    }

    /// Sends a request whose IP packet has `size` bytes, at least 64. Errors count as packet loss: the packet
    /// exceeds the device's MTU, there is no route, or the buffer is full.
    pub fn ask(&self, peer: IpAddr, size: u32) {
        let header = if self.v6 { IPV6_HEADER } else { IPV4_HEADER };
        let length = (size as usize).clamp(64, LONGEST) - header;
        let mut packet = vec![0; length];
        let kind = if self.v6 { 128 } else { 8 };
        let [high, low] = self.identifier.to_be_bytes();
        packet[..ECHO_HEADER].copy_from_slice(&[kind, 0, 0, 0, high, low, 0, 0]);
        packet[ECHO_HEADER..ECHO_HEADER + COOKIE].copy_from_slice(&self.cookie);
        if !self.v6 {
            // The kernel computes the checksum of ICMPv6 (RFC 3542 section 3.1).
            let sum = checksum(&packet);
            packet[2..4].copy_from_slice(&sum.to_be_bytes());
        }
        send_probe(&self.socket, &packet, peer);
    }

    /// Waits for the next response to a request of this socket. Returns its source and the size of its IP
    /// packet.
    ///
    /// # Errors
    /// The kernel's error.
    pub async fn answer(&mut self) -> io::Result<(IpAddr, u32)> {
        loop {
            let (length, from) = self.socket.recv_from(&mut self.buffer).await?;
            let packet = self.buffer.get(..length).unwrap_or_default();
            if let Some(size) = self.size_of(packet) {
                return Ok((from.ip().to_canonical(), size));
            }
        }
    }

    /// Returns the size of the IP packet, if it is a response to a request of this socket.
    fn size_of(&self, packet: &[u8]) -> Option<u32> {
        let (message, header) = match self.v6 {
            true => (packet, IPV6_HEADER),
            false => {
                let header = usize::from(packet.first()? & 15) * 4;
                (packet.get(header..)?, header)
            }
        };
        let answer = if self.v6 { 129 } else { 0 };
        let ours = *message.first()? == answer
            && message.get(4..6)? == self.identifier.to_be_bytes()
            && message.get(ECHO_HEADER..ECHO_HEADER + COOKIE)? == self.cookie;
        ours.then(|| u32::try_from(header + message.len()).ok())?
    }
}

/// Sends a packet from a raw socket without waiting. A failure counts as packet loss.
pub(crate) fn send_probe(socket: &UdpSocket, packet: &[u8], peer: IpAddr) {
    // tokio's `try_send_to` sends nothing until the runtime has polled a new socket.
    let _ = SockRef::from(socket).send_to(packet, &SocketAddr::new(peer, 0).into());
}
