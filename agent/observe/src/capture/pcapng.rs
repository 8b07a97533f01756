//! Blocks of a pcapng file (draft-ietf-opsawg-pcapng), in little-endian order.

#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::collections::BTreeMap;
use std::net::IpAddr;

use weft_api::types::CapturedPacket;
use weft_netns::octets;

/// Largest frame that Wireshark reads.
pub(super) const SNAPLEN: u32 = 262_144;
const SECTION: u32 = 0x0a0d_0d0a;
const INTERFACE: u32 = 1;
const NAMES: u32 = 4;
const PACKET: u32 = 6;
const BYTE_ORDER: u32 = 0x1a2b_3c4d;
const ETHERNET: u32 = 1;
const IF_NAME: u16 = 2;
const IF_TSRESOL: u16 = 9;
const EPB_FLAGS: u16 = 2;

/// Returns the beginning of a file.
pub fn header(interfaces: &[String], names: &BTreeMap<IpAddr, String>) -> Vec<u8> {
    // Version 1.0, unknown length.
    let mut bytes = block(SECTION, &[BYTE_ORDER, 1, u32::MAX, u32::MAX], &[]);
    for name in interfaces {
        let options = [option(IF_NAME, name.as_bytes()), option(IF_TSRESOL, &[9])];
        bytes.extend(block(INTERFACE, &[ETHERNET, SNAPLEN], &options.concat()));
    }
    let records = names.iter().flat_map(|(ip, name)| {
        option(
            if ip.is_ipv4() { 1 } else { 2 },
            &[&octets(*ip), name.as_bytes(), &[0]].concat(),
        )
    });
    bytes.extend(block(NAMES, &[], &records.collect::<Vec<_>>()));
    bytes
}

/// Returns the block of a packet with its decoded data. `interface` is an index into the header's list.
pub fn packet(interface: usize, packet: &CapturedPacket, data: &[u8]) -> Vec<u8> {
    let time = packet.time_ns;
    let fields = [
        interface as u32,
        (time >> 32) as u32,
        time as u32,
        data.len() as u32,
        packet.length,
    ];
    let direction: u32 = if packet.outbound { 2 } else { 1 };
    block(
        PACKET,
        &fields,
        &[padded(data), option(EPB_FLAGS, &direction.to_le_bytes())].concat(),
    )
}

/// `rest` ends with a list of options or records, to which this adds the end marker.
fn block(kind: u32, fields: &[u32], rest: &[u8]) -> Vec<u8> {
    let len = (16 + 4 * fields.len() + rest.len()) as u32;
    let words = |words: &[u32]| {
        words
            .iter()
            .flat_map(|word| word.to_le_bytes())
            .collect::<Vec<_>>()
    };
    [
        &words(&[kind, len]),
        &words(fields),
        rest,
        &words(&[0, len]),
    ]
    .concat()
}

fn option(code: u16, value: &[u8]) -> Vec<u8> {
    let value = &value[..value.len().min(u16::MAX.into())];
    [
        &code.to_le_bytes()[..],
        &(value.len() as u16).to_le_bytes(),
        &padded(value),
    ]
    .concat()
}

fn padded(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}
