//! Makes the client of a TCP connection send a segment, without knowing its sequence numbers.
//!
//! A client answers an unexpected SYN-ACK with a challenge ACK (RFC 5961 section 4.2). Connection tracking and NAT pass
//! a SYN-ACK on an established connection, whereas they drop other segments outside the window.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use etherparse::PacketBuilder;
use socket2::{Domain, Protocol, Socket, Type};

use crate::Family;

const TTL: u8 = 64;
const SEND_TIMEOUT: Duration = Duration::from_millis(100);

/// Sends segments in the name of servers.
#[derive(Debug)]
pub struct Challenger(Socket);

impl Challenger {
    /// Opens it in the calling thread's namespace.
    ///
    /// # Errors
    /// If the kernel lacks the address family, or the process `CAP_NET_RAW`.
    pub fn open(family: Family) -> io::Result<Self> {
        let domain = Domain::for_address(SocketAddr::new(family.unspecified(), 0));
        let protocol = Protocol::from(libc::IPPROTO_RAW);
        let socket = Socket::new(domain, Type::RAW, Some(protocol))?;
        // Thousands of segments may wait in a device's queue, but not for a neighbour that is gone.
        socket.set_write_timeout(Some(SEND_TIMEOUT))?;
        Ok(Self(socket))
    }

    /// Sends a SYN-ACK from `server` to `client`.
    ///
    /// # Errors
    /// If the addresses are of another family, or the namespace has no route to the client.
    pub fn send(&self, server: SocketAddr, client: SocketAddr) -> io::Result<()> {
        let ip = match (server.ip(), client.ip()) {
            (IpAddr::V4(from), IpAddr::V4(to)) => {
                PacketBuilder::ipv4(from.octets(), to.octets(), TTL)
            }
            (IpAddr::V6(from), IpAddr::V6(to)) => {
                PacketBuilder::ipv6(from.octets(), to.octets(), TTL)
            }
            _ => return Err(io::ErrorKind::AddrNotAvailable.into()),
        };
        let tcp = ip
            .tcp(server.port(), client.port(), 0, u16::MAX)
            .syn()
            .ack(0);
        let mut packet = Vec::new();
        tcp.write(&mut packet, &[]).map_err(io::Error::other)?;
        let route = SocketAddr::new(client.ip(), 0);
        self.0.send_to(&packet, &route.into()).map(drop)
    }
}
