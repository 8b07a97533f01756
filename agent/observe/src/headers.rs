//! Layout of packets, for filters in the kernel.

use weft_netns::Family;
pub(crate) use weft_netns::half_open::{ACKNOWLEDGEMENT, SEQUENCE};

/// Offset of the flags in a TCP header (RFC 9293 section 3.1).
pub(crate) const FLAGS: u32 = 13;
pub(crate) const SYN: u8 = 0x02;
pub(crate) const RST: u8 = 0x04;
pub(crate) const ACK: u8 = 0x10;

/// Offsets in an IP header without options (RFC 791 section 3.1, RFC 8200 section 3).
pub(crate) struct IpLayout {
    pub(crate) ttl: u32,
    pub(crate) protocol: u32,
    pub(crate) source: u32,
    pub(crate) destination: u32,
    pub(crate) len: u32,
}

impl IpLayout {
    pub(crate) fn of(family: Family) -> Self {
        let [ttl, protocol, source, destination, len] = match family {
            Family::V4 => [8, 9, 12, 16, 20],
            Family::V6 => [7, 6, 8, 24, 40],
        };
        Self {
            ttl,
            protocol,
            source,
            destination,
            len,
        }
    }
}
