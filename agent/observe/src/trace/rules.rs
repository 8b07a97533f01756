//! Rules that mark a probe and its answer for nftrace.
//!
//! Each hook has a chain before and after all others. A packet that passes only the first was dropped in that hook,
//! even if the filter is invisible to nftrace. Each rule ends in an empty chain that names the kind of packet.

#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use weft_model::Protocol;
use weft_model::limits::ESP_PORT;
use weft_netns::nft::condition::{TCP, UDP, is_udp_to};
use weft_netns::nft::{Chain, Expr, Hook, MetaKey, PayloadBase, Register, Rule, TableContent};
use weft_netns::{Family, octets};

use crate::headers::{ACK, ACKNOWLEDGEMENT, FLAGS, IpLayout, RST, SEQUENCE, SYN};
use crate::place::Place;

const R: Register = Register::R1;
/// Lengths of the headers of UDP, VXLAN and Ethernet.
const TUNNEL_HEADERS: u32 = 8 + 8 + 14;
/// Length of a probe's transport header and data.
pub(super) const PROBE_LEN: usize = 20;

/// Describes the packets to trace.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ProbeSpec {
    pub(super) selector: Selector,
    pub(super) ipv6: bool,
    pub(super) protocol: Protocol,
    /// The destination port before and after NAT.
    pub(super) ports: [u16; 2],
    pub(super) tunnel_ports: Vec<u16>,
    pub(super) encrypted: bool,
    /// `None` for the default.
    pub(super) esp_port: Option<u16>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) enum Selector {
    /// Sequence number of a SYN, or first bytes of a datagram. Both survive NAT.
    Marked(u32),
    /// Connections to a published port and its target port. If their source is translated, all clients are traced.
    Client {
        address: IpAddr,
        is_translated: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum PacketKind {
    Probe,
    Answer,
    TunnelProbe,
    TunnelAnswer,
    /// ESP with the length of a probe or an answer.
    Sealed,
}

impl PacketKind {
    pub(super) const ALL: [Self; 5] = [
        Self::Probe,
        Self::Answer,
        Self::TunnelProbe,
        Self::TunnelAnswer,
        Self::Sealed,
    ];

    pub(super) fn chain(self) -> String {
        format!("{self:?}")
    }

    pub(super) fn is_plain(self) -> bool {
        matches!(self, Self::Probe | Self::Answer)
    }

    pub(super) fn is_answer(self) -> bool {
        matches!(self, Self::Answer | Self::TunnelAnswer)
    }
}

/// A hook, numbered as in the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    Prerouting,
    Input,
    Forward,
    Output,
    Postrouting,
}

impl Stage {
    /// Returns each hook's beginning, and its end with `true`, with the names of their chains.
    pub(super) fn all() -> impl Iterator<Item = (Self, bool, String)> {
        let stages = [
            Self::Prerouting,
            Self::Input,
            Self::Forward,
            Self::Output,
            Self::Postrouting,
        ];
        stages.into_iter().flat_map(|it| {
            [
                (it, false, format!("Before{it:?}")),
                (it, true, format!("After{it:?}")),
            ]
        })
    }
}

impl ProbeSpec {
    pub(super) fn content(&self, table: &str, place: Place) -> TableContent {
        let mut content = TableContent::default();
        content
            .chains
            .extend(PacketKind::ALL.map(|kind| Chain::new(table, kind.chain())));
        let matches = self.matches(place);
        for (stage, is_end, name) in Stage::all() {
            let priority = if is_end { i32::MAX - 1 } else { i32::MIN + 1 };
            content.chains.push(Chain::new(table, &name).at(
                "filter",
                Hook(stage as u32),
                priority,
            ));
            for (kind, conditions) in &matches {
                let mark = [
                    R.constant([1]),
                    R.set_meta(MetaKey::TRACE),
                    Expr::goto(kind.chain()),
                ];
                content
                    .rules
                    .push(Rule::new(table, &name, [conditions, &mark[..]].concat()));
            }
        }
        content
    }

    fn family(&self) -> Family {
        if self.ipv6 { Family::V6 } else { Family::V4 }
    }

    fn matches(&self, place: Place) -> Vec<(PacketKind, Vec<Expr>)> {
        let (family, mut all) = (self.family(), Vec::new());
        let mut add = |kinds: [PacketKind; 2], first: &[Expr], base, start| {
            for (is_answer, conditions) in self.conditions(base, start) {
                all.push((kinds[usize::from(is_answer)], [first, &conditions].concat()));
            }
        };
        add(
            [PacketKind::Probe, PacketKind::Answer],
            &place.has_family(family),
            PayloadBase::NETWORK,
            0,
        );
        if place != Place::Host {
            return all;
        }
        let in_udp = |port, offset, value: u16| {
            let field = [
                R.payload(PayloadBase::TRANSPORT, offset, 2),
                R.is(&value.to_be_bytes()),
            ];
            [&is_udp_to(port)[..], &field].concat()
        };
        for port in &self.tunnel_ports {
            let outer = in_udp(*port, TUNNEL_HEADERS - 2, family.ether_type());
            add(
                [PacketKind::TunnelProbe, PacketKind::TunnelAnswer],
                &outer,
                PayloadBase::TRANSPORT,
                TUNNEL_HEADERS,
            );
        }
        if !self.encrypted {
            return all;
        }
        // Only the length of encrypted packets is visible. Few segments are as short as the probe and its answer,
        // which has one option. Clients send more options.
        let lengths = match self.selector {
            Selector::Marked(_) => [PROBE_LEN, PROBE_LEN + 4],
            Selector::Client { .. } => [40, 44],
        };
        for len in lengths {
            let inner = TUNNEL_HEADERS + IpLayout::of(family).len + len as u32;
            // UDP, ESP and IV; data and trailer; ICV (RFC 4106).
            let total = 24 + (inner + 2).next_multiple_of(4) + 16;
            all.push((
                PacketKind::Sealed,
                in_udp(self.esp_port.unwrap_or(ESP_PORT), 4, total as u16),
            ));
        }
        all
    }

    /// Returns alternative conditions on the IP packet at `start`, and whether each selects the answer.
    fn conditions(&self, base: PayloadBase, start: u32) -> Vec<(bool, Vec<Expr>)> {
        let ip = IpLayout::of(self.family());
        let field = |offset, value: &[u8]| {
            vec![
                R.payload(base, start + offset, value.len() as u32),
                R.is(value),
            ]
        };
        let transport = |offset, value: &[u8]| field(ip.len + offset, value);
        let flags = |set: u8| {
            let test = vec![
                R.payload(base, start + ip.len + FLAGS, 1),
                R.masked(&[SYN | ACK | RST]),
                R.is(&[set]),
            ];
            [field(ip.protocol, &[TCP]), test].concat()
        };
        let kinds = match self.protocol {
            Protocol::Tcp => vec![
                (false, flags(SYN)),
                (true, flags(SYN | ACK)),
                (true, flags(RST | ACK)),
            ],
            Protocol::Udp => vec![(false, field(ip.protocol, &[UDP]))],
        };
        let identities = |is_answer: bool| match self.selector {
            Selector::Marked(mark) if is_answer => vec![transport(
                ACKNOWLEDGEMENT,
                &mark.wrapping_add(1).to_be_bytes(),
            )],
            Selector::Marked(mark) if self.protocol == Protocol::Tcp => {
                vec![transport(SEQUENCE, &mark.to_be_bytes())]
            }
            Selector::Marked(mark) => {
                // A server may echo the mark.
                let mut conditions = transport(8, &mark.to_be_bytes());
                conditions.push(R.payload(base, start + ip.len, 2));
                conditions.extend(self.ports.map(|port| R.is_not(&port.to_be_bytes())));
                vec![conditions]
            }
            Selector::Client {
                address,
                is_translated,
            } => {
                let (client_at, port_at) = if is_answer {
                    (ip.destination, 0)
                } else {
                    (ip.source, 2)
                };
                let client = if is_translated {
                    Vec::new()
                } else {
                    field(client_at, &octets(address))
                };
                self.ports
                    .map(|port| [client.clone(), transport(port_at, &port.to_be_bytes())].concat())
                    .into()
            }
        };
        let all = kinds.into_iter().flat_map(|(is_answer, kind)| {
            identities(is_answer)
                .into_iter()
                .map(move |identity| (is_answer, [kind.clone(), identity].concat()))
        });
        all.collect()
    }
}
