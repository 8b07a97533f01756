//! Describes a frame's headers.

#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::net::IpAddr;

use etherparse::{Icmpv4Type, Icmpv6Type, LaxNetSlice, LaxSlicedPacket, TransportSlice};
use serde::Serialize;

/// The headers of a frame, as far as they are known. Programs rely on the names of the fields.
#[derive(Debug, Default, Serialize)]
pub struct FrameSummary {
    /// `tcp`, `udp`, `icmp`, `ip`, `arp` or `other`.
    pub protocol: &'static str,
    /// Address of the sender.
    pub source: Option<IpAddr>,
    /// Its port.
    pub source_port: Option<u16>,
    /// Address of the receiver.
    pub destination: Option<IpAddr>,
    /// Its port.
    pub destination_port: Option<u16>,
    /// TCP's flags, or the type of the message.
    pub detail: String,
}

impl FrameSummary {
    /// Reads an Ethernet frame, which may be truncated.
    pub fn of(frame: &[u8]) -> Self {
        let mut summary = Self {
            protocol: "other",
            ..Self::default()
        };
        let Ok(LaxSlicedPacket {
            net: Some(net),
            transport,
            ..
        }) = LaxSlicedPacket::from_ethernet(frame)
        else {
            return summary;
        };
        (summary.protocol, [summary.source, summary.destination]) = match &net {
            LaxNetSlice::Ipv4(ip) => (
                "ip",
                [ip.header().source(), ip.header().destination()].map(|it| Some(it.into())),
            ),
            LaxNetSlice::Ipv6(ip) => (
                "ip",
                [ip.header().source(), ip.header().destination()].map(|it| Some(it.into())),
            ),
            LaxNetSlice::Arp(arp) => {
                summary.detail = if arp.operation().0 == 1 {
                    "request"
                } else {
                    "reply"
                }
                .to_owned();
                (
                    "arp",
                    [arp.sender_protocol_addr(), arp.target_protocol_addr()]
                        .map(weft_netns::from_octets),
                )
            }
        };
        if let Some((protocol, ports, detail)) = transport.as_ref().and_then(describe) {
            (summary.protocol, summary.detail) = (protocol, detail);
            [summary.source_port, summary.destination_port] = ports;
        }
        summary
    }
}

fn describe(transport: &TransportSlice<'_>) -> Option<(&'static str, [Option<u16>; 2], String)> {
    let icmp = |name: &str, kind: u8, code: u8| {
        ("icmp", [None; 2], format!("{name}type {kind} code {code}"))
    };
    Some(match transport {
        TransportSlice::Tcp(tcp) => {
            let flags = [
                (tcp.syn(), "SYN"),
                (tcp.fin(), "FIN"),
                (tcp.rst(), "RST"),
                (tcp.psh(), "PSH"),
                (tcp.ack(), "ACK"),
            ];
            let flags: Vec<_> = flags
                .into_iter()
                .filter_map(|(is_set, name)| is_set.then_some(name))
                .collect();
            (
                "tcp",
                [tcp.source_port(), tcp.destination_port()].map(Some),
                flags.join(","),
            )
        }
        TransportSlice::Udp(udp) => (
            "udp",
            [udp.source_port(), udp.destination_port()].map(Some),
            String::new(),
        ),
        TransportSlice::Icmpv4(message) => {
            let name = match message.icmp_type() {
                Icmpv4Type::EchoRequest(_) => "echo request, ",
                Icmpv4Type::EchoReply(_) => "echo reply, ",
                Icmpv4Type::DestinationUnreachable(_) => "unreachable, ",
                _ => "",
            };
            icmp(name, message.type_u8(), message.code_u8())
        }
        TransportSlice::Icmpv6(message) => {
            let name = match message.icmp_type() {
                Icmpv6Type::EchoRequest(_) => "echo request, ",
                Icmpv6Type::EchoReply(_) => "echo reply, ",
                Icmpv6Type::DestinationUnreachable(_) => "unreachable, ",
                _ => "",
            };
            icmp(name, message.type_u8(), message.code_u8())
        }
        _ => return None,
    })
}
