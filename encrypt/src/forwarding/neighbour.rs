//! Answers to neighbour solicitations (RFC 4861 section 7.2).

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use etherparse::icmpv6::{Icmpv6PayloadSlice, NdpOptionSlice, TYPE_NEIGHBOR_SOLICITATION};
use etherparse::{Ethernet2Header, Icmpv6Slice, IpNumber, Ipv6FlowLabel, Ipv6Header};
use weft_netns::neighbour::{Discovery, HOP_LIMIT, Station};

use super::{ANSWER, ETHERNET, Mac, NeighbourLookup};

/// A valid neighbour solicitation (RFC 4861 section 7.1.1).
struct Solicitation {
    /// Its address is unspecified to find out whether the target is in use (RFC 4862 section 5.4).
    source: Station,
    target: Ipv6Addr,
}

/// Answers an IPv6 frame if it is a neighbour solicitation.
pub(super) fn answer(
    frame: &[u8],
    neighbours: &BTreeMap<IpAddr, Mac>,
    out: &mut [u8; ANSWER],
) -> NeighbourLookup {
    // Extension headers are not parsed: solicitations have none in practice, and packets with them are
    // forwarded like all other ones.
    let is_question = frame.get(ETHERNET + 6) == Some(&IpNumber::IPV6_ICMP.0)
        && frame.get(ETHERNET + Ipv6Header::LEN) == Some(&TYPE_NEIGHBOR_SOLICITATION);
    if !is_question {
        return NeighbourLookup::None;
    }
    let Some(solicitation) = Solicitation::parse(frame) else {
        return NeighbourLookup::Unknown;
    };
    let Some(mac) = neighbours.get(&IpAddr::from(solicitation.target)) else {
        return NeighbourLookup::Unknown;
    };
    *out = solicitation.advertisement(*mac);
    NeighbourLookup::Answered(ANSWER)
}

impl Solicitation {
    fn parse(frame: &[u8]) -> Option<Self> {
        let (ethernet, packet) = Ethernet2Header::from_slice(frame).ok()?;
        let (header, payload) = Ipv6Header::from_slice(packet).ok()?;
        // Bytes after the message are Ethernet padding.
        let message = Icmpv6Slice::from_slice(payload.get(..header.payload_length.into())?).ok()?;
        let Icmpv6PayloadSlice::NeighborSolicitation(body) = message.payload_slice().ok()? else {
            return None;
        };
        let target = body.target_address();
        let is_intact = message.is_checksum_valid(header.source, header.destination);
        if header.hop_limit != HOP_LIMIT || !is_intact || target.is_multicast() {
            return None;
        }
        let mut stated_mac = None;
        for option in body.options_iterator() {
            if let NdpOptionSlice::SourceLinkLayerAddress(option) = option.ok()? {
                stated_mac = option.link_layer_address().try_into().ok().or(stated_mac);
            }
        }
        let address = header.source_addr();
        let destination = header.destination_addr();
        let is_to_group = Station::solicited_node(destination).address == destination;
        if address.is_unspecified() && (stated_mac.is_some() || !is_to_group) {
            return None;
        }
        let mac = stated_mac.unwrap_or(ethernet.source);
        Some(Self {
            source: Station { mac, address },
            target,
        })
    }

    /// RFC 4861 section 7.2.4.
    fn advertisement(&self, mac: Mac) -> [u8; ANSWER] {
        let destination = if self.source.address.is_unspecified() {
            Station::ALL_NODES
        } else {
            self.source
        };
        let discovery = Discovery {
            source: Station {
                mac,
                address: self.target,
            },
            destination,
            target: self.target,
            flow_label: Ipv6FlowLabel::ZERO,
        };
        discovery.advertisement()
    }
}
