//! ICMP timestamps (RFC 792), which also return the other host's clock, and ICMPv6 echoes (RFC 4443),
//! because IPv6 has no timestamps. Large requests are echoes. All of them travel inside the tunnel.

use etherparse::icmpv4::{
    TYPE_ECHO_REPLY as ECHO_REPLY, TYPE_TIMESTAMP as TIMESTAMP,
    TYPE_TIMESTAMP_REPLY as TIMESTAMP_REPLY, TimestampMessage,
};
use etherparse::icmpv6::{TYPE_ECHO_REPLY as ECHO6_REPLY, TYPE_ECHO_REQUEST as ECHO6};
use etherparse::{Icmpv4Header, Icmpv4Type, Ipv4Header};
use socket2::SockFilter;
use weft_netns::Family;
use weft_netns::icmp::{Echo, message_v4};

pub(super) const DAY_MS: u32 = 86_400_000;
/// Size of an IPv4 header without options, which raw sockets include in received packets.
const IPV4_HEADER: usize = Ipv4Header::MIN_LEN;
/// Size of the three times in a timestamp message, and so the least payload of an echo.
const SMALL_PAYLOAD: usize = 12;
/// ICMP identifier of the tests on request. The namespace has no foreign sender.
pub(super) const IDENTIFIER: u16 = 0x7765;

/// Builds a small request, given the time in milliseconds since midnight, UTC.
pub(super) fn request(family: Family, identifier: u16, sequence: u16, sent_ms: u32) -> Vec<u8> {
    match family {
        Family::V4 => {
            let request = Icmpv4Type::TimestampRequest(TimestampMessage {
                id: identifier,
                seq: sequence,
                originate_timestamp: sent_ms,
                receive_timestamp: 0,
                transmit_timestamp: 0,
            });
            Icmpv4Header::with_checksum(request, &[])
                .to_bytes()
                .to_vec()
        }
        Family::V6 => {
            let mut payload = [0; SMALL_PAYLOAD];
            payload[..4].copy_from_slice(&sent_ms.to_be_bytes());
            Echo {
                identifier,
                sequence,
                payload: &payload,
            }
            .to_request(family)
        }
    }
}

/// Builds a request whose IP packet has `size` bytes.
pub(super) fn echo(family: Family, identifier: u16, sequence: u16, size: u32) -> Vec<u8> {
    let length = (size as usize).saturating_sub(Echo::overhead(family));
    let payload = &vec![0; length.max(SMALL_PAYLOAD)];
    Echo {
        identifier,
        sequence,
        payload,
    }
    .to_request(family)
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
    if family == Family::V4
        && let Icmpv4Type::TimestampReply(reply) = message_v4(packet)?.icmp_type()
    {
        let sent = reply.originate_timestamp;
        let there = reply.transmit_timestamp;
        // Hosts without a standard timestamp set the highest bit.
        let is_known = there < DAY_MS && sent < DAY_MS;
        return Some((reply.seq, is_known.then(|| ahead(sent, there))));
    }
    let reply = Echo::from_reply(family, packet)?;
    (reply.payload.len() >= SMALL_PAYLOAD).then_some((reply.sequence, None))
}

/// Returns how far `there` is ahead of `sent`.
fn ahead(sent: u32, there: u32) -> i64 {
    let day = i64::from(DAY_MS);
    (i64::from(there) - i64::from(sent) + day / 2).rem_euclid(day) - day / 2
}

#[cfg(test)]
mod tests {
    use etherparse::checksum::Sum16BitWords;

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
    fn requests_keep_their_bytes() {
        let requests = Family::ALL.map(|family| {
            [
                request(family, IDENTIFIER, 7, 1000),
                echo(family, IDENTIFIER, 7, 63),
            ]
        });
        let requests: Vec<_> = requests
            .iter()
            .flatten()
            .map(|bytes| weft_base::hex::encode(bytes))
            .collect();
        let golden = [
            "0d0077ab77650007000003e80000000000000000",
            "08008093776500070000000000000000000000000000000000000000000000000000000000000000000000",
            "8000000077650007000003e80000000000000000",
            "8000000077650007000000000000000000000000000000",
        ];
        assert_eq!(requests, golden);
    }

    #[test]
    fn only_replies_count() {
        let request = request(Family::V4, IDENTIFIER, 7, 1000);
        assert_eq!(
            Sum16BitWords::new().add_slice(&request).ones_complement(),
            0
        );
        let mut reply = [&[0; IPV4_HEADER][..], &request].concat();
        // Version and header length.
        reply[0] = 0x45;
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
