//! Combines the trace messages of one namespace to passages of packets.

#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::collections::VecDeque;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use weft_api::types::DropRule;
use weft_netns::nft::Verdict;
use weft_netns::nft::condition::TCP;
use weft_netns::nft::trace::TraceMessage;
use weft_netns::{Family, from_octets};
use weft_overlay::names::{PROBES_TABLE, STATS_TABLE};

use super::rules::{PacketKind, Stage};
use crate::headers::{ACKNOWLEDGEMENT, FLAGS, IpLayout, RST, SEQUENCE};
use crate::place::Place;

/// Visits to keep per namespace. Only a wait for a client sees more than a few.
const VISITS_MAX: usize = 4096;

/// One passage of a packet through a namespace.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Visit {
    pub(super) place: Place,
    pub(super) kind: PacketKind,
    /// Whether the namespace has sent the packet.
    pub(super) is_origin: bool,
    /// Headers before and after NAT.
    pub(super) first: Headers,
    pub(super) last: Headers,
    /// The last hook that the packet has entered, and whether it has passed it.
    pub(super) stage: Stage,
    pub(super) passed: bool,
    pub(super) rule: Option<DropRule>,
    /// Names of the interfaces; empty if unknown.
    pub(super) input: String,
    pub(super) output: String,
    /// Whether the namespace's reverse path filter has dropped any packet during the trace.
    pub(super) reverse_path: bool,
    /// Sockets of the namespace that received the probe, with their `IPV6_V6ONLY`.
    pub(super) listeners: Option<Vec<(SocketAddr, bool)>>,
    /// Indexes of the input and output interface.
    #[serde(skip)]
    pub(super) devices: [u32; 2],
    #[serde(skip)]
    pub(super) id: u32,
}

impl Visit {
    pub(super) fn is_delivered(&self) -> bool {
        self.passed && self.stage == Stage::Input
    }

    pub(super) fn has_left(&self) -> bool {
        self.passed && self.stage == Stage::Postrouting
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Headers {
    pub(super) source: SocketAddr,
    pub(super) destination: SocketAddr,
    pub(super) ttl: u8,
    /// Sequence number of the SYN, also in its answer.
    pub(super) sequence: Option<u32>,
    pub(super) is_reset: bool,
}

impl Headers {
    /// The kernel truncates both headers, so a packet parser would reject them.
    fn read(message: &TraceMessage, kind: PacketKind) -> Option<Self> {
        let (network, transport) = (&message.network, &message.transport);
        let family = if network.first()? >> 4 == 4 {
            Family::V4
        } else {
            Family::V6
        };
        let ip = IpLayout::of(family);
        let socket = |address: u32, port: usize| {
            let address = from_octets(
                network.get(address as usize..(address + family.address_len()) as usize)?,
            )?;
            Some(SocketAddr::new(
                address,
                u16::from_be_bytes(*transport.get(port..)?.first_chunk()?),
            ))
        };
        let is_tcp = *network.get(ip.protocol as usize)? == TCP;
        let number = |at: u32| {
            Some(u32::from_be_bytes(
                *transport.get(at as usize..)?.first_chunk()?,
            ))
        };
        let sequence = if kind.is_answer() {
            number(ACKNOWLEDGEMENT).map(|it| it.wrapping_sub(1))
        } else {
            number(SEQUENCE)
        };
        Some(Self {
            source: socket(ip.source, 0)?,
            destination: socket(ip.destination, 2)?,
            ttl: *network.get(ip.ttl as usize)?,
            sequence: if is_tcp { sequence } else { None },
            is_reset: is_tcp && transport.get(FLAGS as usize)? & RST != 0,
        })
    }
}

/// Adds a message to the visits of its namespace. Returns `None` if it is irrelevant, for example of another trace.
pub(super) fn record(
    visits: &mut VecDeque<Visit>,
    place: Place,
    table: &str,
    message: TraceMessage,
) -> Option<()> {
    if message.verdict == Some(Verdict::Drop) {
        let visit = visits
            .iter_mut()
            .rfind(|it| it.id == message.id && !it.passed && it.rule.is_none())?;
        // The list of sockets explains the first drop, and the second stands for the wire.
        visit.passed = [STATS_TABLE, PROBES_TABLE].contains(&message.table.as_str());
        visit.rule = (!visit.passed).then(|| DropRule {
            family: message.family.to_owned(),
            table: message.table,
            chain: message.chain,
            handle: message.rule,
            position: None,
        });
        return Some(());
    }
    if message.table != table {
        return None;
    }
    let Some(Verdict::Goto(target)) = &message.verdict else {
        return None;
    };
    let kind = PacketKind::ALL
        .into_iter()
        .find(|kind| kind.chain() == *target)?;
    let (stage, passed, _) = Stage::all().find(|(.., name)| *name == message.chain)?;
    let headers = Headers::read(&message, kind)?;
    if !passed && matches!(stage, Stage::Prerouting | Stage::Output) {
        if visits.len() == VISITS_MAX {
            visits.pop_front();
        }
        visits.push_back(Visit {
            place,
            kind,
            is_origin: stage == Stage::Output,
            first: headers,
            last: headers,
            stage,
            passed,
            rule: None,
            input: String::new(),
            output: String::new(),
            reverse_path: false,
            listeners: None,
            devices: [message.input, 0],
            id: message.id,
        });
    }
    let open = visits.iter_mut().filter(|it| {
        it.kind == kind
            && it.first.sequence == headers.sequence
            && !it.has_left()
            && !it.is_delivered()
            && it.rule.is_none()
    });
    // The ID changes when the kernel copies the packet.
    let visit = open.max_by_key(|it| it.id == message.id)?;
    (visit.last, visit.stage, visit.passed) = (headers, stage, passed);
    (visit.id, visit.devices[1]) = (message.id, message.output);
    Some(())
}
