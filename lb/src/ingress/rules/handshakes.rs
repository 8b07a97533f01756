//! Counts the first two packets of connections to published ports. Other packets cost one inline comparison.

use std::collections::{BTreeMap, BTreeSet};

use weft_netns::half_open::{ACKNOWLEDGEMENT, SEQUENCE, Signature};
use weft_netns::nft::condition::{ROUTE_LOCAL, has_any, is_tcp, status};
use weft_netns::nft::{
    Chain, CompareOp, CtKey, Expr, Hook, MapData, NftError, NftSocket, PayloadBase, Rule,
    TableContent, priority,
};

use super::sessions::{FLAGS_AT, SYN, syn_bit};
use super::{ANSWER, ATTEMPT, ChainRule, FITTING, R, RAW, REPLIES};
use crate::ingress::layout::{IngressSet, counters};

const ACK: u8 = 0x10;

/// Counters of one port. They grow alike while connections succeed: a lost packet of either kind is repeated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Handshakes {
    /// SYNs that have arrived.
    pub attempts: u64,
    /// Answers that accept one, and have found a route.
    pub answers: u64,
}

impl Handshakes {
    /// Returns a table that only counts, for ports that another program publishes.
    pub fn table(table: &str, ports: &BTreeSet<u16>) -> TableContent {
        let mut answer = is_segment(SYN | ACK, ACKNOWLEDGEMENT);
        answer.extend([R.source_port(), R.is_in(IngressSet::Answers.name())]);
        let sets = [IngressSet::Attempts, IngressSet::Answers];
        TableContent {
            chains: vec![
                Chain::new(table, ATTEMPT).at("filter", Hook::PREROUTING, priority::RAW - 1),
                Chain::new(table, ANSWER).at("filter", Hook::POSTROUTING, priority::SOURCE_NAT + 1),
            ],
            maps: sets.map(|set| set.object(table)).into(),
            rules: vec![
                Rule::new(table, ATTEMPT, attempt()),
                Rule::new(table, ANSWER, answer),
            ],
            elements: sets
                .map(|set| (set.name().to_owned(), counters(ports)))
                .into(),
        }
    }

    /// Reads the counters of all ports.
    ///
    /// # Errors
    /// If the table cannot be read.
    pub fn read(socket: &mut NftSocket, table: &str) -> Result<BTreeMap<u16, Self>, NftError> {
        let mut ports: BTreeMap<u16, Self> = BTreeMap::new();
        for set in [IngressSet::Attempts, IngressSet::Answers] {
            for element in socket.map_elements(table, set.name())? {
                let (Some(port), MapData::Counter(counter)) =
                    (element.key.first_chunk(), element.data)
                else {
                    continue;
                };
                let counts = ports.entry(u16::from_be_bytes(*port)).or_default();
                if set == IngressSet::Attempts {
                    counts.attempts = counter.packets;
                } else {
                    counts.answers = counter.packets;
                }
            }
        }
        Ok(ports)
    }
}

pub(super) fn rules() -> [ChainRule; 5] {
    let on_syn = |chain| [&syn_bit(CompareOp::NE)[..], &[Expr::jump(chain)]].concat();
    let mut answer = is_segment(SYN | ACK, ACKNOWLEDGEMENT);
    answer.extend(has_any(CtKey::STATUS, status::DESTINATION_NAT));
    answer.extend([
        R.ct_original(CtKey::DESTINATION_PORT),
        R.is_in(IngressSet::Answers.name()),
    ]);
    [
        (RAW, on_syn(ATTEMPT)),
        (FITTING, vec![Expr::jump(ANSWER)]),
        // The host itself answers for relayed ports.
        (REPLIES, on_syn(ANSWER)),
        (ATTEMPT, attempt()),
        (ANSWER, answer),
    ]
}

/// Matches a segment with these flags, unless the number at `offset` is that of a probe.
fn is_segment(flags: u8, offset: u32) -> Vec<Expr> {
    let mut exprs = vec![
        R.payload(PayloadBase::TRANSPORT, FLAGS_AT - 1, 4),
        R.masked(&[0, SYN | ACK, 0, 0]),
        R.is(&[0, flags, 0, 0]),
    ];
    exprs.extend(Signature::ANY.compare(CompareOp::NE, offset));
    exprs.extend(is_tcp());
    exprs
}

fn attempt() -> Vec<Expr> {
    let mut attempt = is_segment(SYN, SEQUENCE);
    attempt.extend([
        Expr::RouteType { register: R },
        R.is(&ROUTE_LOCAL.to_ne_bytes()),
        R.destination_port(),
        R.is_in(IngressSet::Attempts.name()),
    ]);
    attempt
}
