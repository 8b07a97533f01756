//! Reasons why packets cannot be segmented or merged.

use serde::{Deserialize, Serialize};

/// Reason why a packet from or for a TAP was rejected and dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Rejection {
    /// The packet is shorter than the virtio network header.
    #[error("packet is shorter than its virtio network header")]
    ShortVnet,
    /// A length in the headers contradicts the length of the packet.
    #[error("a header contains a wrong packet length")]
    BadLength,
    /// Not an IP packet, such as ARP, which the kernel itself sends on the device.
    #[error("packet on the tunnel device is neither IPv4 nor IPv6")]
    NotIp,
    /// An IP packet, but no VXLAN datagram to the port of encrypted networks.
    #[error("packet is not a VXLAN datagram to the port of encrypted networks")]
    NotTunnel,
    /// The outer IP packet is a fragment, or has options or extension headers.
    #[error("outer IP packet is a fragment or has options")]
    OuterHeader,
    /// The virtio header requests an offload that was not enabled, or contradicts itself.
    #[error("unsupported segmentation request: only TCP and UDP (USO) are supported")]
    BadOffload,
    /// The checksum to complete is not within the frame.
    #[error("the checksum offset is outside the frame")]
    BadChecksumOffset,
    /// The headers of a GSO packet do not permit segmentation.
    #[error("frame cannot be segmented: it is a fragment, or not TCP or UDP over IPv4 or IPv6")]
    Unsegmentable,
    /// More segments than any sender creates.
    #[error("GSO packet has more than {} segments", super::MAX_SEGMENTS)]
    TooManySegments,
    /// Too long for a UDP datagram.
    #[error("frame exceeds the maximum length of a datagram")]
    TooLong,
    /// The VTEPs have different IP versions.
    #[error("the VTEPs of the peer and of this node have different IP versions")]
    Family,
    /// The queue of packets to be sealed is full.
    #[error("encryption queue is full, mostly with packets of this flow")]
    Crowded,
}

/// Counters of rejected packets, by [`Rejection`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(
    missing_docs,
    reason = "the variants of Rejection with the same names have documentation"
)]
pub struct RejectionCounters {
    pub short_vnet: u64,
    pub bad_length: u64,
    pub not_ip: u64,
    pub not_tunnel: u64,
    pub outer_header: u64,
    pub bad_offload: u64,
    pub bad_checksum_offset: u64,
    pub unsegmentable: u64,
    pub too_many_segments: u64,
    pub too_long: u64,
    pub family: u64,
    #[serde(default)]
    pub crowded: u64,
}

impl RejectionCounters {
    /// Returns the number of packets whose headers or length prevented sending them.
    pub fn malformed(&self) -> u64 {
        [
            self.short_vnet,
            self.bad_length,
            self.not_ip,
            self.outer_header,
            self.bad_offload,
            self.bad_checksum_offset,
            self.unsegmentable,
            self.too_many_segments,
            self.too_long,
            self.family,
        ]
        .iter()
        .sum()
    }

    /// Counts a packet.
    pub fn count(&mut self, cause: Rejection) {
        let counter = match cause {
            Rejection::ShortVnet => &mut self.short_vnet,
            Rejection::BadLength => &mut self.bad_length,
            Rejection::NotIp => &mut self.not_ip,
            Rejection::NotTunnel => &mut self.not_tunnel,
            Rejection::OuterHeader => &mut self.outer_header,
            Rejection::BadOffload => &mut self.bad_offload,
            Rejection::BadChecksumOffset => &mut self.bad_checksum_offset,
            Rejection::Unsegmentable => &mut self.unsegmentable,
            Rejection::TooManySegments => &mut self.too_many_segments,
            Rejection::TooLong => &mut self.too_long,
            Rejection::Family => &mut self.family,
            Rejection::Crowded => &mut self.crowded,
        };
        *counter = counter.wrapping_add(1);
    }
}
