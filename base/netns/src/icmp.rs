//! Echo messages of ICMP (RFC 792) and ICMPv6 (RFC 4443), as raw sockets send and receive them.

use etherparse::{
    IcmpEchoHeader, Icmpv4Header, Icmpv4Slice, Icmpv4Type, Icmpv6Header, Icmpv6Slice, Icmpv6Type,
    Ipv4Header, Ipv4HeaderSlice, Ipv6Header,
};

use crate::Family;

/// An echo request or reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Echo<'a> {
    /// Distinguishes the senders on one host.
    pub identifier: u16,
    /// Distinguishes the requests of one sender.
    pub sequence: u16,
    /// Data that the reply repeats.
    pub payload: &'a [u8],
}

impl<'a> Echo<'a> {
    /// Returns the bytes of an IP packet that precede the payload of an echo.
    pub const fn overhead(family: Family) -> usize {
        match family {
            Family::V4 => Ipv4Header::MIN_LEN + Icmpv4Header::MIN_LEN,
            Family::V6 => Ipv6Header::LEN + Icmpv6Header::MIN_LEN,
        }
    }

    /// Encodes a request.
    pub fn to_request(&self, family: Family) -> Vec<u8> {
        let echo = IcmpEchoHeader {
            id: self.identifier,
            seq: self.sequence,
        };
        let header = match family {
            Family::V4 => Icmpv4Header::with_checksum(Icmpv4Type::EchoRequest(echo), self.payload)
                .to_bytes()
                .to_vec(),
            // The kernel fills in the checksum of ICMPv6 (RFC 3542 section 3.1).
            Family::V6 => Icmpv6Header::new(Icmpv6Type::EchoRequest(echo))
                .to_bytes()
                .to_vec(),
        };
        [&header, self.payload].concat()
    }

    /// Decodes a received packet if it is a reply.
    pub fn from_reply(family: Family, packet: &'a [u8]) -> Option<Self> {
        let from_parts = |echo: IcmpEchoHeader, payload| Self {
            identifier: echo.id,
            sequence: echo.seq,
            payload,
        };
        match family {
            Family::V4 => {
                let message = message_v4(packet)?;
                let Icmpv4Type::EchoReply(echo) = message.icmp_type() else {
                    return None;
                };
                Some(from_parts(echo, message.payload()))
            }
            Family::V6 => {
                let message = Icmpv6Slice::from_slice(packet).ok()?;
                let Icmpv6Type::EchoReply(echo) = message.icmp_type() else {
                    return None;
                };
                Some(from_parts(echo, message.payload()))
            }
        }
    }
}

/// Returns the ICMP message of a received packet. Only IPv4's raw sockets deliver the IP header too (raw(7)).
pub fn message_v4(packet: &[u8]) -> Option<Icmpv4Slice<'_>> {
    let header = Ipv4HeaderSlice::from_slice(packet).ok()?;
    Icmpv4Slice::from_slice(packet.get(header.slice().len()..)?).ok()
}
