//! Connection attempts that no program sees: a SYN, the answer of the server's kernel, and a reset.
//!
//! Their sequence numbers have a common prefix, which survives NAT. Rules recognise them by it.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU16, Ordering};

use etherparse::{PacketBuilder, TcpOptionElement};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};

use crate::Family;
use crate::nft::condition::is_udp;
use crate::nft::{CompareOp, Expr, PayloadBase, Register};

/// Offset of the sequence number in a TCP header (RFC 9293 section 3.1).
pub const SEQUENCE: u32 = 4;
/// Offset of the acknowledgement number.
pub const ACKNOWLEDGEMENT: u32 = 8;
/// First source port of probes. The range lies above the one from which Linux chooses.
pub const FIRST_PORT: u16 = 0xf000;
/// Data of a traced datagram, after the four bytes of its number.
pub const DATAGRAM_TAG: [u8; 8] = *b"weft-trc";
/// Some firewalls drop a SYN without a usual MSS.
const SEGMENT_SIZE: u16 = 1200;
const TTL: u8 = 64;

/// The sequence numbers of a kind of probes.
#[derive(Clone, Copy, Debug)]
pub struct Signature {
    prefix: u32,
    mask: u32,
}

impl Signature {
    /// All probes.
    pub const ANY: Self = Self {
        prefix: 0x7765_66e0,
        mask: !0x1f,
    };
    /// Probes with a fictitious end, whose packets must not leave the hosts.
    pub const CONFINED: Self = Self {
        prefix: Self::ANY.prefix | 0x10,
        mask: !0xf,
    };
    /// All probes, and those of `weft trace`. Many traces may run at once, so they need more numbers.
    pub const WITH_TRACES: Self = Self {
        prefix: Self::ANY.prefix & !0x3ff,
        mask: !0x3ff,
    };
    /// Number of sequence numbers of each kind.
    pub const SLOTS: u8 = 8;

    /// Returns a sequence number. Its successor, which answers and resets have, matches too.
    pub fn sequence(self, slot: u8) -> u32 {
        self.prefix | u32::from(slot % Self::SLOTS * 2)
    }

    /// Returns the sequence number of a trace. It and its successor match only [`Self::WITH_TRACES`].
    pub fn trace_sequence(turn: u32) -> u32 {
        let first = Self::WITH_TRACES.prefix;
        first + turn % ((Self::ANY.prefix - first) / 2) * 2
    }

    /// Compares the number at this offset of the transport header.
    pub fn compare(self, op: CompareOp, offset: u32) -> [Expr; 3] {
        const R: Register = Register::R1;
        [
            R.payload(PayloadBase::TRANSPORT, offset, 4),
            R.masked(&self.mask.to_be_bytes()),
            R.compare(op, &self.prefix.to_be_bytes()),
        ]
    }
}

/// Matches the datagram of a trace, and its echo.
pub fn is_traced_datagram() -> Vec<Expr> {
    const R: Register = Register::R1;
    // The UDP header and the number precede the tag.
    let tag = R.payload(PayloadBase::TRANSPORT, 8 + 4, DATAGRAM_TAG.len() as u32);
    [&is_udp()[..], &[tag, R.is(&DATAGRAM_TAG)]].concat()
}

/// One attempt. Its source port identifies it, and so does its window, which NAT leaves alone.
#[derive(Clone, Copy, Debug)]
pub struct HalfOpen {
    /// The client.
    pub from: SocketAddr,
    /// The server.
    pub to: SocketAddr,
    sequence: u32,
}

impl HalfOpen {
    /// Creates an attempt with the next source port.
    pub fn new(from: IpAddr, to: SocketAddr, sequence: u32) -> Self {
        // Hosts use the same fictitious clients, so they start at different ports.
        static NEXT: LazyLock<AtomicU16> =
            LazyLock::new(|| AtomicU16::new(RandomState::new().hash_one(()) as u16));
        Self {
            from: SocketAddr::new(from, FIRST_PORT | NEXT.fetch_add(1, Ordering::Relaxed)),
            to,
            sequence,
        }
    }

    /// Returns the IP packet of its SYN, or of the reset that ends it.
    ///
    /// # Errors
    /// If its addresses have different families.
    pub fn packet(&self, is_reset: bool) -> io::Result<Vec<u8>> {
        let ip = match (self.from.ip(), self.to.ip()) {
            (IpAddr::V4(from), IpAddr::V4(to)) => {
                PacketBuilder::ipv4(from.octets(), to.octets(), TTL)
            }
            (IpAddr::V6(from), IpAddr::V6(to)) => {
                PacketBuilder::ipv6(from.octets(), to.octets(), TTL)
            }
            _ => return Err(io::ErrorKind::AddrNotAvailable.into()),
        };
        let tcp = ip.tcp(
            self.from.port(),
            self.to.port(),
            self.sequence + u32::from(is_reset),
            self.from.port(),
        );
        let tcp = if is_reset {
            tcp.rst()
        } else {
            tcp.syn()
                .options(&[TcpOptionElement::MaximumSegmentSize(SEGMENT_SIZE)])
                .map_err(io::Error::other)?
        };
        let mut packet = Vec::new();
        tcp.write(&mut packet, &[]).map_err(io::Error::other)?;
        Ok(packet)
    }
}

/// Returns the address from which the calling thread's namespace reaches a server. It sends nothing.
///
/// # Errors
/// If there is no route.
pub fn source_for(to: SocketAddr) -> io::Result<IpAddr> {
    let socket = UdpSocket::bind((Family::of(to.ip()).unspecified(), 0))?;
    socket.connect(to)?;
    Ok(socket.local_addr()?.ip())
}

/// Sends attempts from one address. The kernel resets them, because no socket has their ports.
#[derive(Debug)]
pub struct Dialer {
    /// A raw socket, wrapped for its send and receive functions.
    socket: UdpSocket,
    /// Where the TCP header begins in received packets: raw sockets include only the header of IPv4.
    start: usize,
}

impl Dialer {
    /// Opens it in the calling thread's namespace.
    ///
    /// # Errors
    /// If the namespace lacks the address, or the process `CAP_NET_RAW`.
    pub fn open(from: IpAddr) -> io::Result<Self> {
        let from = SocketAddr::new(from, 0);
        let start = if from.is_ipv4() {
            etherparse::Ipv4Header::MIN_LEN
        } else {
            0
        };
        let socket = Socket::new(
            Domain::for_address(from),
            Type::RAW.nonblocking(),
            Some(Protocol::TCP),
        )?;
        let step = |code: u32, skip, value| SockFilter::new(code as u16, 0, skip, value);
        socket.attach_filter(&[
            step(
                libc::BPF_LD | libc::BPF_W | libc::BPF_ABS,
                0,
                start as u32 + ACKNOWLEDGEMENT,
            ),
            step(libc::BPF_ALU | libc::BPF_AND, 0, Signature::ANY.mask),
            step(libc::BPF_JMP | libc::BPF_JEQ, 1, Signature::ANY.prefix),
            step(libc::BPF_RET, 0, u32::MAX),
            step(libc::BPF_RET, 0, 0),
        ])?;
        socket.bind(&from.into())?;
        Ok(Self {
            socket: socket.into(),
            start,
        })
    }

    /// Sends a SYN. One that a filter refuses counts as lost.
    pub fn send(&self, attempt: &HalfOpen) {
        let header = if attempt.to.is_ipv4() {
            etherparse::Ipv4Header::MIN_LEN
        } else {
            etherparse::Ipv6Header::LEN
        };
        if let Ok(packet) = attempt.packet(false) {
            let _ = self.socket.send_to(&packet[header..], (attempt.to.ip(), 0));
        }
    }

    /// Returns the source ports of the attempts that were accepted or refused since the last call.
    pub fn answered(&self) -> impl Iterator<Item = u16> {
        let next = || {
            let mut headers = [0; 24];
            self.socket.recv(&mut headers).ok()?;
            Some(u16::from_be_bytes([
                headers[self.start + 2],
                headers[self.start + 3],
            ]))
        };
        // A flood must not occupy the caller.
        std::iter::from_fn(next).take(usize::from(!FIRST_PORT))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traces_have_numbers_of_their_own() {
        let has = |signature: Signature, number: u32| number & signature.mask == signature.prefix;
        for turn in (0..1000).chain([u32::MAX]) {
            let sequence = Signature::trace_sequence(turn);
            for number in [sequence, sequence + 1] {
                assert!(has(Signature::WITH_TRACES, number) && !has(Signature::ANY, number));
            }
        }
        assert!(has(
            Signature::WITH_TRACES,
            Signature::CONFINED.sequence(7) + 1
        ));
    }
}
