//! Translates a request to classic BPF.

#![deny(clippy::disallowed_methods, reason = "a pure module")]

use libc::{
    BPF_ABS, BPF_ALU, BPF_AND, BPF_B, BPF_H, BPF_IND, BPF_JEQ, BPF_JMP, BPF_LD, BPF_LDX, BPF_MSH,
    BPF_RET, BPF_W,
};
use socket2::SockFilter;
use weft_api::types::{CaptureProtocol, CaptureRequest};
use weft_netns::{Family, octets};

use crate::headers::IpLayout;

/// Length of an Ethernet header.
const LINK: u32 = 14;

/// Instructions that load a value, as code and operand, and the required value.
type Test = (Vec<(u32, u32)>, u32);
/// Matches if all tests of any alternative pass.
type Alternatives = Vec<Vec<Test>>;

pub(super) fn program(request: &CaptureRequest) -> Vec<SockFilter> {
    let ancillary = |key: i32, value: u16| {
        field(
            BPF_W,
            (libc::SKF_AD_OFF + key).cast_unsigned(),
            value.into(),
        )
    };
    // Other devices have no Ethernet header. The loopback device shows each packet in both directions.
    let mut all = vec![
        vec![ancillary(libc::SKF_AD_HATYPE, libc::ARPHRD_ETHER)],
        vec![
            ancillary(libc::SKF_AD_HATYPE, libc::ARPHRD_LOOPBACK),
            ancillary(libc::SKF_AD_PKTTYPE, libc::PACKET_HOST.into()),
        ],
    ];
    if request.host.is_some() || request.port.is_some() || request.protocol.is_some() {
        all = both(
            &all,
            &Family::ALL
                .map(|family| of_family(request, family))
                .concat(),
        );
    }
    let instruction =
        |code: u32, skip: usize, operand| SockFilter::new(code as u16, 0, skip as u8, operand);
    let mut program = Vec::new();
    for tests in all {
        let end = program.len()
            + tests
                .iter()
                .map(|(loads, _)| loads.len() + 1)
                .sum::<usize>();
        for (loads, value) in tests {
            program.extend(
                loads
                    .into_iter()
                    .map(|(code, operand)| instruction(code, 0, operand)),
            );
            program.push(instruction(BPF_JMP | BPF_JEQ, end - program.len(), value));
        }
        program.push(instruction(BPF_RET, 0, u32::MAX));
    }
    program.push(instruction(BPF_RET, 0, 0));
    program
}

fn of_family(request: &CaptureRequest, family: Family) -> Alternatives {
    let ip = IpLayout::of(family);
    let mut all = vec![vec![field(BPF_H, LINK - 2, family.ether_type().into())]];
    if let Some(host) = request.host.map(|ip| ip.to_canonical()) {
        if Family::of(host) != family {
            return Vec::new();
        }
        let bytes = octets(host);
        let is_at = |offset: u32| {
            let words = bytes.as_chunks().0.iter().zip((LINK + offset..).step_by(4));
            words
                .map(|(word, at)| field(BPF_W, at, u32::from_be_bytes(*word)))
                .collect()
        };
        all = both(&all, &[is_at(ip.source), is_at(ip.destination)]);
    }
    let protocols: &[i32] = match (request.protocol, family) {
        (Some(CaptureProtocol::Tcp), _) => &[libc::IPPROTO_TCP],
        (Some(CaptureProtocol::Udp), _) => &[libc::IPPROTO_UDP],
        (Some(CaptureProtocol::Icmp), Family::V4) => &[libc::IPPROTO_ICMP],
        (Some(CaptureProtocol::Icmp), Family::V6) => &[libc::IPPROTO_ICMPV6],
        (None, _) if request.port.is_some() => &[libc::IPPROTO_TCP, libc::IPPROTO_UDP],
        (None, _) => return all,
    };
    let protocols = protocols
        .iter()
        .map(|number| vec![field(BPF_B, LINK + ip.protocol, number.cast_unsigned())]);
    all = both(&all, &protocols.collect::<Vec<_>>());
    let Some(port) = request.port.map(u32::from) else {
        return all;
    };
    let is_at = |offset: u32| match family {
        // Only the first fragment has ports, and they follow the options.
        Family::V4 => vec![
            (
                vec![
                    (BPF_LD | BPF_H | BPF_ABS, LINK + 6),
                    (BPF_ALU | BPF_AND, 0x1fff),
                ],
                0,
            ),
            (
                vec![
                    (BPF_LDX | BPF_B | BPF_MSH, LINK),
                    (BPF_LD | BPF_H | BPF_IND, LINK + offset),
                ],
                port,
            ),
        ],
        Family::V6 => vec![field(BPF_H, LINK + ip.len + offset, port)],
    };
    both(&all, &[is_at(0), is_at(2)])
}

fn field(size: u32, offset: u32, value: u32) -> Test {
    (vec![(BPF_LD | size | BPF_ABS, offset)], value)
}

fn both(these: &[Vec<Test>], those: &[Vec<Test>]) -> Alternatives {
    these
        .iter()
        .flat_map(|this| those.iter().map(move |that| [&this[..], that].concat()))
        .collect()
}
