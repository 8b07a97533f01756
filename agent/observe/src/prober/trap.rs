//! Records and drops the packets of confined probes as they are about to leave the host, after all other rules.

use std::net::IpAddr;

use anyhow::Result;
use weft_netns::half_open::{FIRST_PORT, Signature};
use weft_netns::nft::condition::{has_any, is_device, is_family, is_tcp, status};
use weft_netns::nft::{
    Chain, CompareOp, CtKey, Expr, Hook, KeyType, Map, MapTarget, MetaKey, PayloadBase, Register,
    Rule, TableContent,
};
use weft_netns::{Family, Netns, from_octets};
use weft_overlay::names::{HOST_END, PREFIX, PROBES_TABLE};

use crate::headers::{ACK, ACKNOWLEDGEMENT, FLAGS, IpLayout, RST, SEQUENCE, SYN};
use crate::place::{Place, TemporaryTable};

const R: Register = Register::R1;
/// Only the last chain of a trace comes later.
const PRIORITY: i32 = i32::MAX - 2;
const LEAVING: &str = "leaving";
const SUSPECT: &str = "suspect";
const RECORDS_MAX: u32 = 1 << 16;
const RECORD_TIMEOUT_MS: u64 = 3000;
/// Offsets of the destination port, the header's length and the window in a TCP header.
const PORT: u32 = 2;
const LENGTH: u32 = 12;
const WINDOW: u32 = 14;
/// Length of an ICMP error before the packet that it quotes.
const ICMP_HEADER: u32 = 8;

pub(super) struct Trap(TemporaryTable);

/// A packet that would have left.
pub(super) struct Caught {
    /// Source port of its probe.
    pub(super) probe: u16,
    pub(super) flags: u8,
    /// Indexes of its links. The first is 0 if the host has sent it.
    pub(super) input: u32,
    pub(super) output: u32,
    pub(super) source: IpAddr,
}

impl Trap {
    pub(super) fn open() -> Result<Self> {
        TemporaryTable::create(&Netns::current()?, Place::Host, PROBES_TABLE, &content()).map(Self)
    }

    /// Before Linux 5.12, other programs can remove the table.
    pub(super) fn is_intact(&mut self) -> bool {
        matches!(self.0.table().head(), Ok(Some(_)))
    }

    /// Returns the packets of the last seconds.
    pub(super) fn read(&mut self) -> Result<Vec<Caught>> {
        let mut caught = Vec::new();
        for family in Family::ALL {
            let elements = self
                .0
                .table()
                .socket()
                .map_elements(PROBES_TABLE, set(family))?;
            caught.extend(elements.iter().filter_map(|it| Caught::decode(&it.key)));
        }
        Ok(caught)
    }
}

impl Caught {
    fn decode(key: &[u8]) -> Option<Self> {
        let (&[high, low, _, _, flags, ..], rest) = key.split_first_chunk::<8>()?;
        let (input, rest) = rest.split_first_chunk()?;
        let (output, source) = rest.split_first_chunk()?;
        Some(Self {
            probe: u16::from_be_bytes([high, low]),
            flags,
            input: u32::from_ne_bytes(*input),
            output: u32::from_ne_bytes(*output),
            source: from_octets(source)?,
        })
    }
}

fn set(family: Family) -> &'static str {
    match family {
        Family::V4 => "caught4",
        Family::V6 => "caught6",
    }
}

fn content() -> TableContent {
    let mut content = TableContent {
        chains: vec![
            Chain::new(PROBES_TABLE, SUSPECT),
            Chain::new(PROBES_TABLE, LEAVING).at("filter", Hook::POSTROUTING, PRIORITY),
        ],
        ..TableContent::default()
    };
    let mut rule = |chain, parts: &[&[Expr]]| {
        content
            .rules
            .push(Rule::new(PROBES_TABLE, chain, parts.concat()))
    };
    let is_signed = |offset| Signature::CONFINED.compare(CompareOp::EQ, offset);
    let quoted = |family| ICMP_HEADER + IpLayout::of(family).len + SEQUENCE;
    for offset in [
        SEQUENCE,
        ACKNOWLEDGEMENT,
        quoted(Family::V4),
        quoted(Family::V6),
    ] {
        rule(LEAVING, &[&is_signed(offset), &[Expr::goto(SUSPECT)]]);
    }
    for own in [PREFIX, HOST_END] {
        rule(
            SUSPECT,
            &[&[
                R.meta(MetaKey::OUTPUT_NAME),
                R.is(own.as_bytes()),
                Expr::ACCEPT,
            ]],
        );
    }
    // Docker's own ports lead to its bridges.
    rule(
        SUSPECT,
        &[
            &is_signed(SEQUENCE),
            &has_any(CtKey::STATUS, status::DESTINATION_NAT),
            &is_device(MetaKey::OUTPUT_KIND, "bridge"),
            &[Expr::ACCEPT],
        ],
    );
    // A real connection may have the number too, but hardly the rest: its SYN has more options than one.
    let has_shape = |words: u8, flags| {
        vec![
            R.payload(PayloadBase::TRANSPORT, LENGTH, 2),
            R.is(&[words << 4, flags]),
        ]
    };
    let has_flags = |flags| vec![R.payload(PayloadBase::TRANSPORT, FLAGS, 1), R.is(&[flags])];
    for (shape, number, probe) in [
        (has_shape(6, SYN), SEQUENCE, WINDOW),
        (has_shape(5, RST), SEQUENCE, WINDOW),
        (has_flags(SYN | ACK), ACKNOWLEDGEMENT, PORT),
        (has_flags(RST | ACK), ACKNOWLEDGEMENT, PORT),
    ] {
        let is_in_range = [
            R.payload(PayloadBase::TRANSPORT, probe, 2),
            R.compare(CompareOp::GE, &FIRST_PORT.to_be_bytes()),
        ];
        let is_probe = [&is_tcp()[..], &shape, &is_signed(number), &is_in_range].concat();
        for family in Family::ALL {
            rule(
                SUSPECT,
                &[&is_probe, &is_family(family), &record(family, probe)],
            );
        }
        rule(SUSPECT, &[&is_probe, &[Expr::DROP]]);
    }
    for (family, icmp) in [
        (Family::V4, libc::IPPROTO_ICMP),
        (Family::V6, libc::IPPROTO_ICMPV6),
    ] {
        rule(
            SUSPECT,
            &[
                &[R.meta(MetaKey::L4PROTO), R.is(&[icmp as u8])],
                &is_signed(quoted(family)),
                &[Expr::DROP],
            ],
        );
        // The flags pass as a mark: with `tcp_flag` in a key, nft 1.0.6 and firewalld abort as they read the tables.
        let key = [
            KeyType::PORT,
            KeyType::MARK,
            KeyType::DEVICE_INDEX,
            KeyType::DEVICE_INDEX,
            KeyType::address(family),
        ];
        content.maps.push(Map::new(
            PROBES_TABLE,
            set(family),
            &key,
            MapTarget::Dynamic { size: RECORDS_MAX },
        ));
    }
    content
}

/// Adds the key of a [`Caught`]. `probe` is the offset of the field that identifies the probe.
fn record(family: Family, probe: u32) -> [Expr; 6] {
    [
        R.payload(PayloadBase::TRANSPORT, probe, 2),
        Register::slot(1).payload(PayloadBase::TRANSPORT, FLAGS, 1),
        Register::slot(2).meta(MetaKey::INPUT_INDEX),
        Register::slot(3).meta(MetaKey::OUTPUT_INDEX),
        Register::slot(4).source_address(family),
        Expr::Insert {
            set: set(family).to_owned(),
            register: R,
            timeout_ms: Some(RECORD_TIMEOUT_MS),
            is_counted: false,
        },
    ]
}
