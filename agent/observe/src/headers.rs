//! Layout of packets, for filters in the kernel.

use weft_netns::Family;
pub(crate) use weft_netns::half_open::{ACKNOWLEDGEMENT, SEQUENCE};
pub(crate) use weft_netns::nft::condition::tcp::{ACK, FLAGS, RST, SYN};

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
