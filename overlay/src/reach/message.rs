//! ICMP timestamps (RFC 792), which also return the other host's clock, and ICMPv6 echoes (RFC 4443),
//! because IPv6 has no timestamps.

use socket2::SockFilter;
use weft_netns::Family;

use crate::checksum::checksum;

pub(super) const DAY_MS: u32 = 86_400_000;
/// Size of an IPv4 header without options, which raw sockets include in received packets.
const IPV4_HEADER: usize = 20;
/// ICMP identifier of the requests; the namespace has no other sender.
const IDENTIFIER: u16 = 0x7765;
const TIMESTAMP: u8 = 13;
const TIMESTAMP_REPLY: u8 = 14;
const ECHO6: u8 = 128;
const ECHO6_REPLY: u8 = 129;

/// Builds a request, given the time in milliseconds since midnight, UTC.
pub(super) fn request(family: Family, sequence: u16, sent_ms: u32) -> Vec<u8> {
    let kind = match family {
        Family::V4 => TIMESTAMP,
        Family::V6 => ECHO6,
    };
    let mut packet = vec![kind, 0, 0, 0];
    packet.extend(IDENTIFIER.to_be_bytes());
    packet.extend(sequence.to_be_bytes());
    packet.extend(sent_ms.to_be_bytes());
    packet.extend([0; 8]);
    if family == Family::V4 {
        // The kernel computes the ICMPv6 checksum.
        let sum = checksum(&packet);
        packet[2..4].copy_from_slice(&sum.to_be_bytes());
    }
    packet
}

/// Returns whether the packet is a request of another host's test.
pub(super) fn is_request(packet: &[u8], family: Family) -> bool {
    let (message, kind) = match family {
        Family::V4 => (packet.get(IPV4_HEADER..).unwrap_or_default(), TIMESTAMP),
        Family::V6 => (packet, ECHO6),
    };
    message.first() == Some(&kind) && message.get(4..6) == Some(&IDENTIFIER.to_be_bytes()[..])
}

/// Returns a socket filter that passes only replies.
pub(super) fn reply_filter(family: Family) -> [SockFilter; 4] {
    /// `BPF_LD | BPF_B | BPF_ABS`, `BPF_JMP | BPF_JEQ | BPF_K` and `BPF_RET | BPF_K`.
    const LOAD_BYTE: u16 = 0x30;
    const IF_EQUAL: u16 = 0x15;
    const KEEP_BYTES: u16 = 0x06;
    let (at, kind) = match family {
        Family::V4 => (IPV4_HEADER as u32, TIMESTAMP_REPLY),
        Family::V6 => (0, ECHO6_REPLY),
    };
    [
        SockFilter::new(LOAD_BYTE, 0, 0, at),
        SockFilter::new(IF_EQUAL, 0, 1, kind.into()),
        SockFilter::new(KEEP_BYTES, 0, 0, u32::MAX),
        SockFilter::new(KEEP_BYTES, 0, 0, 0),
    ]
}

/// Parses a reply. Returns its sequence number, and how many milliseconds the other host's clock is ahead, if
/// known; `None` if the packet is not a reply.
pub(super) fn answer(packet: &[u8], family: Family, now_ms: u32) -> Option<(u16, Option<i64>)> {
    let (message, kind) = match family {
        Family::V4 => (packet.get(IPV4_HEADER..)?, TIMESTAMP_REPLY),
        Family::V6 => (packet, ECHO6_REPLY),
    };
    let word = |at: usize| {
        Some(u32::from_be_bytes(
            message.get(at..at + 4)?.try_into().ok()?,
        ))
    };
    let [high, low] = IDENTIFIER.to_be_bytes();
    if message.len() < 20 || message[0] != kind || message[4..6] != [high, low] {
        return None;
    }
    let (sent, there) = (word(8)?, word(16)?);
    // Hosts without a standard timestamp set the highest bit.
    let known = family == Family::V4 && there < DAY_MS && sent < DAY_MS;
    let sequence = u16::from_be_bytes([message[6], message[7]]);
    Some((sequence, known.then(|| ahead(sent, there, now_ms))))
}

/// Returns how far `there`, read between `sent` and `now`, is ahead of their midpoint.
fn ahead(sent: u32, there: u32, now: u32) -> i64 {
    let day = i64::from(DAY_MS);
    let [sent, there, now] = [sent, there, now].map(i64::from);
    let middle = sent + (now - sent).rem_euclid(day) / 2;
    (there - middle + day / 2).rem_euclid(day) - day / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_compare_across_midnight() {
        for (sent, there, now, expected) in [
            (1000, 1005, 1010, 0),
            (1000, 61_005, 1010, 60_000),
            (61_000, 1005, 61_010, -60_000),
            (DAY_MS - 5, 0, 5, 0),
            (DAY_MS - 5, 3_600_000, 5, 3_600_000),
            (0, DAY_MS - 1000, 0, -1000),
        ] {
            assert_eq!(ahead(sent, there, now), expected, "{sent} {there} {now}");
        }
    }

    #[test]
    fn only_own_replies_count() {
        let request = request(Family::V4, 7, 1000);
        assert_eq!(checksum(&request), 0);
        let mut reply = [&[0; IPV4_HEADER][..], &request].concat();
        assert_eq!(answer(&reply, Family::V4, 1000), None);
        assert!(is_request(&reply, Family::V4) && !is_request(&reply, Family::V6));
        reply[IPV4_HEADER] = TIMESTAMP_REPLY;
        assert!(!is_request(&reply, Family::V4) && !is_request(&[], Family::V4));
        reply[IPV4_HEADER + 16..].copy_from_slice(&3000_u32.to_be_bytes());
        assert_eq!(answer(&reply, Family::V4, 1000), Some((7, Some(2000))));
        reply[IPV4_HEADER + 16] = 0x80;
        assert_eq!(answer(&reply, Family::V4, 1000), Some((7, None)));
        reply[IPV4_HEADER + 4] = 0;
        assert_eq!(answer(&reply, Family::V4, 1000), None);
        assert_eq!(answer(&reply[..30], Family::V4, 1000), None);
        let mut echo = super::request(Family::V6, 7, 1000);
        echo[0] = ECHO6_REPLY;
        assert_eq!(answer(&echo, Family::V6, 1000), Some((7, None)));
    }
}
