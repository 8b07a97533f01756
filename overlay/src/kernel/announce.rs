//! Announces changed MAC addresses to the containers of a sandbox. A container with an outdated cache entry
//! would otherwise use it for up to a minute.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use weft_netns::{FrameSender, Netns};

use crate::checksum::checksum;
use crate::spec::Mac;

const BROADCAST: [u8; 6] = [0xff; 6];
/// `ff02::1`, the all-nodes group, and its MAC address (RFC 2464 section 7).
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const ALL_NODES_MAC: [u8; 6] = [0x33, 0x33, 0, 0, 0, 1];
/// Start of an ARP request: Ethernet, IPv4, and the lengths of their addresses (RFC 826).
const ARP_REQUEST: [u8; 8] = [0, 1, 8, 0, 6, 4, 0, 1];
const ICMP6: u8 = 58;

/// Sends the announcements from the bridge, which floods them to all ports. VXLAN devices answer ARP
/// themselves and forward none.
pub(super) fn announce(
    sandbox: &Netns,
    bridge: u32,
    addresses: &BTreeMap<IpAddr, Mac>,
) -> Result<(), String> {
    let sender = sandbox.visit(|| FrameSender::open(bridge));
    let sent = sender
        .map_err(|error| error.to_string())?
        .and_then(|sender| {
            let mut frames = addresses.iter().map(|(address, mac)| frame(*address, *mac));
            frames.try_for_each(|frame| sender.send(&frame))
        });
    sent.map_err(|error| error.to_string())
}

fn frame(address: IpAddr, mac: Mac) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => arp(address, mac),
        IpAddr::V6(address) => advertisement(address, mac),
    }
}

/// Builds an ARP announcement: a request for an address, sent by its owner (RFC 5227 section 3).
fn arp(address: Ipv4Addr, Mac(mac): Mac) -> Vec<u8> {
    let address = address.octets();
    let nobody = [0; 6];
    let parts: [&[u8]; 8] = [
        &BROADCAST,
        &mac,
        &[0x08, 0x06],
        &ARP_REQUEST,
        &mac,
        &address,
        &nobody,
        &address,
    ];
    parts.concat()
}

/// Builds an unsolicited neighbour advertisement that overrides cached entries (RFC 4861 sections 4.4 and
/// 7.2.6).
fn advertisement(address: Ipv6Addr, Mac(mac): Mac) -> Vec<u8> {
    let (from, to) = (address.octets(), ALL_NODES.octets());
    let message = |sum: u16| {
        let sum = sum.to_be_bytes();
        let override_flag = [0x20, 0, 0, 0];
        let head = [136, 0, sum[0], sum[1]];
        // Option 2, length of one eight-byte unit: the target's MAC address.
        [&head[..], &override_flag, &from, &[2, 1], &mac].concat()
    };
    let unsummed = message(0);
    let length = u8::try_from(unsummed.len()).unwrap_or_default();
    let pseudo = [
        &from[..],
        &to,
        &[0, 0, 0, length, 0, 0, 0, ICMP6],
        &unsummed,
    ]
    .concat();
    let ip = [0x60, 0, 0, 0, 0, length, ICMP6, 255];
    let message = message(checksum(&pseudo));
    [
        &ALL_NODES_MAC[..],
        &mac,
        &[0x86, 0xdd],
        &ip,
        &from,
        &to,
        &message,
    ]
    .concat()
}
