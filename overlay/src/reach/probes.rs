//! Single probes through a tunnel. Their socket is polled, so replies do not wake the agent.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};

use socket2::{SockRef, Socket};
use weft_netns::Family;

use super::{RECEIVE_BUFFER, message, now_ms};

/// Replies that one call reads, so that a flood cannot occupy the caller.
const BATCH: usize = 4096;

/// Sends probes, and receives only their replies.
#[derive(Debug)]
pub struct ProbeSocket {
    /// A raw socket, wrapped for its send and receive functions.
    socket: UdpSocket,
    family: Family,
    identifier: u16,
}

/// Reply to a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProbeReply {
    /// VTEP address of the other host.
    pub peer: IpAddr,
    /// The probe's number.
    pub sequence: u16,
    /// Milliseconds by which that host's clock is ahead, including the probe's delay. Only small probes over IPv4
    /// tell.
    pub clock_ahead_ms: Option<i64>,
}

impl ProbeSocket {
    pub(super) fn new(socket: Socket, family: Family, identifier: u16) -> io::Result<Self> {
        socket.attach_filter(&message::reply_filter(family, identifier))?;
        socket.set_recv_buffer_size(RECEIVE_BUFFER)?;
        Ok(Self {
            socket: socket.into(),
            family,
            identifier,
        })
    }

    /// Sends a small probe, or one whose IP packet has `size` bytes inside the tunnel. Its reply has the same size.
    /// A failure counts as packet loss.
    pub fn send(&self, peer: IpAddr, sequence: u16, size: Option<u32>) {
        let packet = match size {
            None => message::request(self.family, self.identifier, sequence, now_ms()),
            Some(size) => message::echo(self.family, self.identifier, sequence, size),
        };
        let _ = SockRef::from(&self.socket).send_to(&packet, &SocketAddr::new(peer, 0).into());
    }

    /// Returns the replies that have arrived.
    pub fn replies(&self) -> Vec<ProbeReply> {
        // The headers are enough.
        let mut buffer = [0; 64];
        let mut replies = Vec::new();
        for _ in 0..BATCH {
            let Ok((length, from)) = self.socket.recv_from(&mut buffer) else {
                break;
            };
            let packet = buffer.get(..length).unwrap_or_default();
            let reply = message::answer(packet, self.family, None);
            replies.extend(reply.map(|(sequence, clock_ahead_ms)| ProbeReply {
                peer: from.ip(),
                sequence,
                clock_ahead_ms,
            }));
        }
        replies
    }
}
