use std::io;
use std::net::{IpAddr, SocketAddr};

use rustix::net::sockopt::{
    Ipv4PathMtuDiscovery, Ipv6PathMtuDiscovery, set_ip_mtu_discover, set_ipv6_mtu_discover,
};
use socket2::{Domain, Protocol, SockAddr, SockRef, Socket, Type};
use tokio::net::UdpSocket;
use weft_netns::Family;
use weft_netns::icmp::Echo;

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
    family: Family,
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
            family: Family::of(local),
            cookie: cookie.to_be_bytes(),
            identifier: cookie as u16,
            buffer: vec![0; LONGEST],
        })
    }

    /// Sends a request whose IP packet has `size` bytes, at least 64. Errors count as packet loss: the packet
    /// exceeds the device's MTU, there is no route, or the buffer is full.
    pub fn ask(&self, peer: IpAddr, size: u32) {
        let mut payload = vec![0; (size as usize).clamp(64, LONGEST) - Echo::overhead(self.family)];
        payload[..COOKIE].copy_from_slice(&self.cookie);
        let echo = Echo {
            identifier: self.identifier,
            sequence: 0,
            payload: &payload,
        };
        send_probe(&self.socket, &echo.to_request(self.family), peer);
    }

    /// Waits for the next response to a request of this socket. Returns its source and the size that
    /// [`Self::ask`] was given.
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

    /// Returns the size of the request that a packet answers, if this socket has sent it. The reply's own size may
    /// include IPv4 options, which say nothing about the path to the peer.
    fn size_of(&self, packet: &[u8]) -> Option<u32> {
        let reply = Echo::from_reply(self.family, packet)?;
        let is_ours =
            reply.identifier == self.identifier && reply.payload.starts_with(&self.cookie);
        is_ours.then(|| u32::try_from(Echo::overhead(self.family) + reply.payload.len()).ok())?
    }
}

/// Sends a packet from a raw socket without waiting. A failure counts as packet loss.
pub(crate) fn send_probe(socket: &UdpSocket, packet: &[u8], peer: IpAddr) {
    // tokio's `try_send_to` sends nothing until the runtime has polled a new socket.
    let _ = SockRef::from(socket).send_to(packet, &SocketAddr::new(peer, 0).into());
}
