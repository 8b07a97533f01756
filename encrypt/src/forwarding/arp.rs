//! Answers to ARP requests (RFC 826).

use std::collections::BTreeMap;
use std::net::IpAddr;

use etherparse::{ArpEthIpv4Packet, ArpOperation};
use weft_netns::neighbour::{arp_frame, parse_arp};

use super::{ANSWER, Mac, NeighbourLookup};

/// Answers the ARP packet after an Ethernet header, if it is a request.
pub(super) fn answer(
    payload: &[u8],
    neighbours: &BTreeMap<IpAddr, Mac>,
    out: &mut [u8; ANSWER],
) -> NeighbourLookup {
    if payload.len() < ArpEthIpv4Packet::LEN {
        return NeighbourLookup::Unknown;
    }
    let Some(request) =
        parse_arp(payload).filter(|packet| packet.operation == ArpOperation::REQUEST)
    else {
        return NeighbourLookup::None;
    };
    let Some(mac) = neighbours.get(&IpAddr::from(request.target_ipv4)) else {
        return NeighbourLookup::Unknown;
    };
    let reply = ArpEthIpv4Packet {
        operation: ArpOperation::REPLY,
        sender_mac: *mac,
        sender_ipv4: request.target_ipv4,
        target_mac: request.sender_mac,
        target_ipv4: request.sender_ipv4,
    };
    let frame = arp_frame(request.sender_mac, &reply);
    out[..frame.len()].copy_from_slice(&frame);
    NeighbourLookup::Answered(frame.len())
}
