//! Ethernet frames of ARP (RFC 826) and neighbour discovery (RFC 4861).

use std::net::Ipv6Addr;

use etherparse::icmpv6::{NdpOptionHeader, NdpOptionType, NeighborAdvertisementHeader};
use etherparse::{
    ArpEthIpv4Packet, ArpPacket, EtherType, Ethernet2Header, Icmpv6Type, IpHeaders, Ipv6Extensions,
    Ipv6FlowLabel, Ipv6Header, PacketBuilder,
};

/// The hop limit of neighbour discovery, which shows that a packet has passed no router.
pub const HOP_LIMIT: u8 = 255;
/// Length of a [`Discovery`] frame: Ethernet, IPv6, ICMPv6, the target, and an option with a MAC address.
pub const DISCOVERY_LEN: usize = 14 + 40 + 8 + 16 + 8;

/// Builds the frame of an ARP packet, from the packet's sender to `destination`.
pub fn arp_frame(destination: [u8; 6], packet: &ArpEthIpv4Packet) -> Vec<u8> {
    let header = Ethernet2Header {
        source: packet.sender_mac,
        destination,
        ether_type: EtherType::ARP,
    };
    [&header.to_bytes()[..], &packet.to_bytes()].concat()
}

/// Decodes the payload of an ARP frame if it concerns Ethernet and IPv4.
pub fn parse_arp(payload: &[u8]) -> Option<ArpEthIpv4Packet> {
    ArpPacket::from_slice(payload).ok()?.try_into().ok()
}

/// The sender or the receiver of a [`Discovery`].
#[derive(Clone, Copy, Debug)]
pub struct Station {
    /// Address in the Ethernet header.
    pub mac: [u8; 6],
    /// Address in the IPv6 header.
    pub address: Ipv6Addr,
}

impl Station {
    /// All nodes on the link.
    pub const ALL_NODES: Self = Self::group(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1));

    /// Returns the solicited-node group of an address (RFC 4291 section 2.7.1).
    pub const fn solicited_node(address: Ipv6Addr) -> Self {
        let prefix = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);
        Self::group(Ipv6Addr::from_bits(
            prefix.to_bits() | (address.to_bits() & 0xff_ffff),
        ))
    }

    /// RFC 2464 section 7.
    const fn group(address: Ipv6Addr) -> Self {
        let [.., a, b, c, d] = address.octets();
        Self {
            mac: [0x33, 0x33, a, b, c, d],
            address,
        }
    }
}

/// A solicitation or an advertisement. Both carry the sender's MAC address in an option.
#[derive(Clone, Copy, Debug)]
pub struct Discovery {
    /// The sender.
    pub source: Station,
    /// One machine, or a group.
    pub destination: Station,
    /// The address that the frame asks for or announces.
    pub target: Ipv6Addr,
    /// Kernels ignore it, so it can mark a frame for other agents.
    pub flow_label: Ipv6FlowLabel,
}

impl Discovery {
    /// Builds the frame that asks for the target.
    pub fn solicitation(&self) -> [u8; DISCOVERY_LEN] {
        self.frame(
            Icmpv6Type::NeighborSolicitation,
            NdpOptionType::SOURCE_LINK_LAYER_ADDRESS,
        )
    }

    /// Builds the frame that announces the target, and overrides cached entries. A frame to a single machine answers
    /// its solicitation (RFC 4861 sections 7.2.4 and 7.2.6).
    pub fn advertisement(&self) -> [u8; DISCOVERY_LEN] {
        let flags = NeighborAdvertisementHeader {
            router: false,
            solicited: !self.destination.address.is_multicast(),
            r#override: true,
        };
        self.frame(
            Icmpv6Type::NeighborAdvertisement(flags),
            NdpOptionType::TARGET_LINK_LAYER_ADDRESS,
        )
    }

    fn frame(&self, kind: Icmpv6Type, option_type: NdpOptionType) -> [u8; DISCOVERY_LEN] {
        let header = Ipv6Header {
            flow_label: self.flow_label,
            hop_limit: HOP_LIMIT,
            source: self.source.address.octets(),
            destination: self.destination.address.octets(),
            ..Ipv6Header::default()
        };
        let option = NdpOptionHeader {
            option_type,
            length_units: 1,
        };
        let payload = [
            &self.target.octets()[..],
            &option.to_bytes(),
            &self.source.mac,
        ]
        .concat();
        let mut frame = [0; DISCOVERY_LEN];
        PacketBuilder::ethernet2(self.source.mac, self.destination.mac)
            .ip(IpHeaders::Ipv6(header, Ipv6Extensions::default()))
            .icmpv6(kind)
            .write_to_slice(&mut frame, &payload)
            .expect("all parts have a fixed length");
        frame
    }
}
