//! Encodes echo requests and decodes replies.

use std::net::IpAddr;

use weft_netns::Family;
use weft_netns::icmp::Echo;

use crate::PATTERN;

/// Length of the request number in the payload; ICMP's sequence number is too short for long runs.
const NUMBER: usize = 8;

/// Encoder and decoder for a series of requests from one process to one address.
pub(super) struct EchoCodec {
    family: Family,
    identifier: u16,
    payload_len: usize,
}

impl EchoCodec {
    /// Prepares requests that fill IP packets of `size` bytes, or the minimum for the headers.
    pub(super) fn new(to: IpAddr, size: u16, process: u32) -> Self {
        let family = Family::of(to);
        Self {
            family,
            identifier: process as u16,
            payload_len: usize::from(size)
                .saturating_sub(Echo::overhead(family))
                .max(NUMBER),
        }
    }

    /// Encodes the request with this number.
    pub(super) fn request(&self, number: u64) -> Vec<u8> {
        let mut payload = vec![PATTERN; self.payload_len];
        payload[..NUMBER].copy_from_slice(&number.to_be_bytes());
        let echo = Echo {
            identifier: self.identifier,
            sequence: number as u16,
            payload: &payload,
        };
        echo.to_request(self.family)
    }

    /// Returns the number of the request that a received packet answers.
    pub(super) fn reply(&self, packet: &[u8]) -> Option<u64> {
        let reply = Echo::from_reply(self.family, packet)?;
        let number = u64::from_be_bytes(*reply.payload.first_chunk()?);
        (reply.identifier == self.identifier).then_some(number)
    }
}

#[cfg(test)]
mod tests {
    use etherparse::checksum::Sum16BitWords;

    use super::*;

    const IPV4_HEADER: usize = 20;
    const ICMP_HEADER: usize = 8;

    fn as_reply(request: &[u8], kind: u8, header: usize) -> Vec<u8> {
        let mut packet = vec![0; header];
        if header > 0 {
            packet[0] = 0x40 | u8::try_from(header / 4).unwrap();
        }
        packet.extend_from_slice(request);
        packet[header] = kind;
        packet
    }

    #[test]
    fn request_has_length_and_valid_checksum() {
        for size in [44_u16, 84, 1450, 1451] {
            let echo = EchoCodec::new("10.0.0.1".parse().unwrap(), size, 0x1234_5678);
            let request = echo.request(7);
            assert_eq!(request.len(), usize::from(size) - IPV4_HEADER);
            assert_eq!((request[0], &request[4..8]), (8, &[0x56, 0x78, 0, 7][..]));
            // RFC 1071: the sum over data with its checksum is all ones.
            assert_eq!(
                Sum16BitWords::new().add_slice(&request).ones_complement(),
                0
            );
            assert_eq!(echo.request(7), request);
        }
    }

    #[test]
    fn foreign_replies_are_ignored() {
        let echo = EchoCodec::new("10.0.0.1".parse().unwrap(), 84, 1);
        let request = echo.request(70_000);
        for header in [20, 24] {
            assert_eq!(echo.reply(&as_reply(&request, 0, header)), Some(70_000));
        }
        assert_eq!(echo.reply(&as_reply(&request, 8, 20)), None, "a request");
        let other = EchoCodec::new("10.0.0.1".parse().unwrap(), 84, 2);
        assert_eq!(
            other.reply(&as_reply(&request, 0, 20)),
            None,
            "another process"
        );
        let six = EchoCodec::new("fd00::1".parse().unwrap(), 84, 1);
        let request = six.request(3);
        assert_eq!(
            (request.len(), six.reply(&as_reply(&request, 129, 0))),
            (44, Some(3))
        );
    }

    #[test]
    fn truncated_packets_are_ignored() {
        let echo = EchoCodec::new("10.0.0.1".parse().unwrap(), 84, 1);
        let packet = as_reply(&echo.request(1), 0, 20);
        for length in 0..IPV4_HEADER + ICMP_HEADER + NUMBER {
            assert_eq!(echo.reply(&packet[..length]), None, "{length}");
        }
    }
}
