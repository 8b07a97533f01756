//! ICMP echo (RFC 792, RFC 4443 section 4).

use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use socket2::{Domain, Protocol, Socket, Type};

/// Length of ping(8)'s ICMP messages.
const LENGTH: usize = 64;

/// Longest time without a reply in a continuous ping: far above the scheduling delays of a busy machine.
pub const GAP_MAX: Duration = Duration::from_secs(5);

/// Result of a continuous ping.
#[derive(Debug, Default)]
pub struct Replies {
    /// Number of replies.
    pub received: u64,
    /// Number of requests without a reply.
    pub lost: u64,
    /// Longest time without a reply, including that after the start and before the end.
    pub longest_gap: Duration,
}

impl Replies {
    /// Reports whether replies arrived throughout. A stalled ping loses nothing, so losses alone prove little.
    pub fn are_steady(&self, may_lose: u64) -> bool {
        self.received > 0 && self.lost <= may_lose && self.longest_gap < GAP_MAX
    }
}

/// Sends echo requests to one destination.
pub struct Echo {
    socket: Socket,
    to: SocketAddr,
    /// Identifier of the requests. Connection tracking has one flow for each.
    pub id: u16,
    sequence: u16,
}

impl Echo {
    /// Opens a raw socket in the current namespace.
    pub fn open(to: IpAddr) -> io::Result<Self> {
        let (domain, protocol) = match to {
            IpAddr::V4(_) => (Domain::IPV4, Protocol::ICMPV4),
            IpAddr::V6(_) => (Domain::IPV6, Protocol::ICMPV6),
        };
        Ok(Self::on(
            Socket::new(domain, Type::RAW, Some(protocol))?,
            to,
        ))
    }

    /// Uses a raw ICMP socket that the caller has bound or connected.
    pub fn on(socket: Socket, to: IpAddr) -> Self {
        Self {
            socket,
            to: SocketAddr::new(to, 0),
            id: std::process::id() as u16,
            sequence: 0,
        }
    }

    /// Sends a request and reports whether its reply arrives within `wait`.
    ///
    /// # Errors
    /// The kernel rejects the request, for example without a route.
    pub fn answered(&mut self, wait: Duration) -> io::Result<bool> {
        // A raw socket receives the IPv4 header too, and all replies in its namespace (raw(7)).
        let (kind, reply, header) = match self.to {
            SocketAddr::V4(_) => (8, 0, 20),
            SocketAddr::V6(_) => (128, 129, 0),
        };
        let request = self.next_request(kind);
        self.socket.send_to(&request, &self.to.into())?;
        let deadline = Instant::now() + wait;
        let mut packet = [0; 2 * LENGTH];
        while let Some(left) = deadline.checked_duration_since(Instant::now()) {
            // A shorter time limit would be rounded to zero, which disables it.
            self.socket
                .set_read_timeout(Some(left.max(Duration::from_micros(1))))?;
            if let Ok(length) = self.socket.read(&mut packet)
                && let Some([kind, 0, _, _, echoed @ ..]) = packet.get(header..length)
                && (*kind, echoed) == (reply, &request[4..])
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn next_request(&mut self, kind: u8) -> Vec<u8> {
        self.sequence = self.sequence.wrapping_add(1);
        let mut words = [u16::from_be_bytes(*b"wf"); LENGTH / 2];
        words[..4].copy_from_slice(&[u16::from(kind) << 8, 0, self.id, self.sequence]);
        // Internet checksum (RFC 1071); the kernel replaces that of ICMPv6.
        words[1] = !words.iter().fold(0_u16, |sum, word| {
            let (sum, carry) = sum.overflowing_add(*word);
            sum + u16::from(carry)
        });
        words.into_iter().flat_map(u16::to_be_bytes).collect()
    }
}
