//! ICMP timestamps (RFC 792), which also return the other host's clock, and ICMPv6 echoes (RFC 4443),
//! because IPv6 has no timestamps. Large requests are echoes. All of them travel inside the tunnel.

use socket2::SockFilter;
use weft_netns::Family;

use crate::checksum::checksum;

pub(super) const DAY_MS: u32 = 86_400_000;
/// Size of an IPv4 header without options, which raw sockets include in received packets.
const IPV4_HEADER: usize = 20;
/// Size of an IPv6 header.
const IPV6_HEADER: usize = 40;
/// Size of a timestamp message, and so the least size of all requests.
const SMALL: usize = 20;
/// ICMP identifier of the tests on request. The namespace has no foreign sender.
pub(super) const IDENTIFIER: u16 = 0x7765;
const TIMESTAMP: u8 = 13;
const TIMESTAMP_REPLY: u8 = 14;
const ECHO: u8 = 8;
const ECHO_REPLY: u8 = 0;
const ECHO6: u8 = 128;
const ECHO6_REPLY: u8 = 129;

/// Builds a small request, given the time in milliseconds since midnight, UTC.
pub(super) fn request(family: Family, identifier: u16, sequence: u16, sent_ms: u32) -> Vec<u8> {
    let mut data = [0; SMALL - 8];
    data[..4].copy_from_slice(&sent_ms.to_be_bytes());
    match family {
        Family::V4 => build(TIMESTAMP, identifier, sequence, &data),
        Family::V6 => build(ECHO6, identifier, sequence, &data),
    }
}

/// Builds a request whose IP packet has `size` bytes.
pub(super) fn echo(family: Family, identifier: u16, sequence: u16, size: u32) -> Vec<u8> {
    let (kind, header) = match family {
        Family::V4 => (ECHO, IPV4_HEADER),
        Family::V6 => (ECHO6, IPV6_HEADER),
    };
    let length = (size as usize).saturating_sub(header).max(SMALL);
    build(kind, identifier, sequence, &vec![0; length - 8])
}

fn build(kind: u8, identifier: u16, sequence: u16, data: &[u8]) -> Vec<u8> {
    let mut packet = [
        &[kind, 0, 0, 0][..],
        &identifier.to_be_bytes(),
        &sequence.to_be_bytes(),
        data,
    ]
    .concat();
    // The kernel computes the ICMPv6 checksum.
    if kind != ECHO6 {
        let sum = checksum(&packet);
        packet[2..4].copy_from_slice(&sum.to_be_bytes());
    }
    packet
}

/// Returns a socket filter that passes only the requests of other hosts' tests on request.
pub(super) fn request_filter(family: Family) -> [SockFilter; 7] {
    match family {
        Family::V4 => filter(IPV4_HEADER, IDENTIFIER, [TIMESTAMP; 2]),
        Family::V6 => filter(0, IDENTIFIER, [ECHO6; 2]),
    }
}

/// Returns a socket filter that passes only the replies with this identifier.
pub(super) fn reply_filter(family: Family, identifier: u16) -> [SockFilter; 7] {
    match family {
        Family::V4 => filter(IPV4_HEADER, identifier, [TIMESTAMP_REPLY, ECHO_REPLY]),
        Family::V6 => filter(0, identifier, [ECHO6_REPLY; 2]),
    }
}

fn filter(start: usize, identifier: u16, kinds: [u8; 2]) -> [SockFilter; 7] {
    /// `BPF_LD | BPF_B | BPF_ABS`, the same with `BPF_H`, `BPF_JMP | BPF_JEQ | BPF_K` and `BPF_RET | BPF_K`.
    const LOAD_BYTE: u16 = 0x30;
    const LOAD_HALF: u16 = 0x28;
    const IF_EQUAL: u16 = 0x15;
    const KEEP_BYTES: u16 = 0x06;
    [
        SockFilter::new(LOAD_HALF, 0, 0, start as u32 + 4),
        SockFilter::new(IF_EQUAL, 0, 4, identifier.into()),
        SockFilter::new(LOAD_BYTE, 0, 0, start as u32),
        SockFilter::new(IF_EQUAL, 1, 0, kinds[0].into()),
        SockFilter::new(IF_EQUAL, 0, 1, kinds[1].into()),
        SockFilter::new(KEEP_BYTES, 0, 0, u32::MAX),
        SockFilter::new(KEEP_BYTES, 0, 0, 0),
    ]
}

/// Parses a reply. Returns its sequence number, and how many milliseconds the other host's clock is ahead, if
/// known; `None` if the packet is not a reply. The request counts as instant.
pub(super) fn answer(packet: &[u8], family: Family) -> Option<(u16, Option<i64>)> {
    let (message, kinds) = match family {
        Family::V4 => (packet.get(IPV4_HEADER..)?, [TIMESTAMP_REPLY, ECHO_REPLY]),
        Family::V6 => (packet, [ECHO6_REPLY; 2]),
    };
    let word = |at: usize| {
        Some(u32::from_be_bytes(
            message.get(at..at + 4)?.try_into().ok()?,
        ))
    };
    if message.len() < SMALL || !kinds.contains(&message[0]) {
        return None;
    }
    let (sent, there) = (word(8)?, word(16)?);
    // Hosts without a standard timestamp set the highest bit.
    let known =
        family == Family::V4 && message[0] == TIMESTAMP_REPLY && there < DAY_MS && sent < DAY_MS;
    let sequence = u16::from_be_bytes([message[6], message[7]]);
    Some((sequence, known.then(|| ahead(sent, there))))
}

/// Returns how far `there` is ahead of `sent`.
fn ahead(sent: u32, there: u32) -> i64 {
    let day = i64::from(DAY_MS);
    (i64::from(there) - i64::from(sent) + day / 2).rem_euclid(day) - day / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_compare_across_midnight() {
        for (sent, there, expected) in [
            (1000, 61_000, 60_000),
            (61_000, 1000, -60_000),
            (DAY_MS - 5, 0, 5),
            (0, DAY_MS - 1000, -1000),
        ] {
            assert_eq!(ahead(sent, there), expected, "{sent} {there}");
        }
    }

    #[test]
    fn only_replies_count() {
        let request = request(Family::V4, IDENTIFIER, 7, 1000);
        assert_eq!(checksum(&request), 0);
        let mut reply = [&[0; IPV4_HEADER][..], &request].concat();
        assert_eq!(answer(&reply, Family::V4), None);
        reply[IPV4_HEADER] = TIMESTAMP_REPLY;
        reply[IPV4_HEADER + 16..].copy_from_slice(&3000_u32.to_be_bytes());
        assert_eq!(answer(&reply, Family::V4), Some((7, Some(2000))));
        reply[IPV4_HEADER + 16] = 0x80;
        assert_eq!(answer(&reply, Family::V4), Some((7, None)));
        reply[IPV4_HEADER..].copy_from_slice(&echo(Family::V4, IDENTIFIER, 7, 40));
        reply[IPV4_HEADER] = ECHO_REPLY;
        assert_eq!(answer(&reply, Family::V4), Some((7, None)));
        assert_eq!(answer(&reply[..30], Family::V4), None);
        let mut echo = super::request(Family::V6, IDENTIFIER, 7, 1000);
        echo[0] = ECHO6_REPLY;
        assert_eq!(answer(&echo, Family::V6), Some((7, None)));
    }
}
