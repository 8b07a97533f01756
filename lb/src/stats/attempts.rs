//! Notes the ports at which clients have lately tried to connect, and those that have answered.
//!
//! ```text
//! set attempts { type inet_proto . inet_service; flags dynamic,timeout; counter }
//! set answers  { type inet_proto . inet_service; flags dynamic,timeout; counter }
//! ```
//!
//! UDP has no handshake, so only the datagrams that the kernel refuses count as attempts.

use std::collections::BTreeMap;

use weft_netns::nft::condition::{UDP, is_tcp, tcp};
use weft_netns::nft::{
    CtKey, Expr, KeyType, Map, MapData, MapTarget, MetaKey, NftError, NftSocket, PayloadBase,
    Register,
};

use super::layout::{INPUT, OUTPUT, is_outside};
use crate::ingress::ProtocolPort;
use crate::layout::read_port_key;

/// Limit for the ports of each set. A port scan fills them, and further ports then wait until some expire.
pub const NOTED_PORTS_MAX: u32 = 512;
/// Time after which the count of a port starts anew.
const TIMEOUT_MS: u64 = 20_000;
const ATTEMPTS: &str = "attempts";
const ANSWERS: &str = "answers";
/// Type and code of "port unreachable" in ICMP (RFC 792) and ICMPv6 (RFC 4443).
const PORT_UNREACHABLE: [(i32, [u8; 2]); 2] =
    [(libc::IPPROTO_ICMP, [3, 3]), (libc::IPPROTO_ICMPV6, [1, 4])];
const R: Register = Register::R1;

/// Recent packets by port. The counts start anew every few seconds, so only their changes have a meaning.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attempts {
    /// SYNs from other namespaces, and refused datagrams.
    pub attempts: BTreeMap<ProtocolPort, u64>,
    /// SYN-ACKs, also to clients in this namespace.
    pub answers: BTreeMap<ProtocolPort, u64>,
}

impl Attempts {
    pub(super) fn read(socket: &mut NftSocket, table: &str) -> Result<Self, NftError> {
        let mut read = |set| {
            let elements = socket.map_elements(table, set)?.into_iter();
            let counts = elements.filter_map(|element| match element.data {
                MapData::Counter(counter) => Some((read_port_key(&element.key)?, counter.packets)),
                _ => None,
            });
            Ok::<_, NftError>(counts.collect())
        };
        Ok(Self {
            attempts: read(ATTEMPTS)?,
            answers: read(ANSWERS)?,
        })
    }
}

pub(super) fn sets(table: &str) -> [Map; 2] {
    let target = MapTarget::Dynamic {
        size: NOTED_PORTS_MAX,
    };
    [ATTEMPTS, ANSWERS].map(|set| Map::new(table, set, &[KeyType::PROTOCOL, KeyType::PORT], target))
}

/// Each rule begins with a comparison that the kernel evaluates inline, and that few packets pass.
pub(super) fn rules() -> Vec<(&'static str, Vec<Expr>)> {
    let port = Register::slot(1);
    let attempt = [
        &has_flags(tcp::SYN)[..],
        &is_outside(MetaKey::INPUT_INDEX),
        &note(ATTEMPTS, R.meta(MetaKey::L4PROTO), port.destination_port()),
    ];
    let answer = [
        &has_flags(tcp::SYN | tcp::ACK)[..],
        &note(ANSWERS, R.meta(MetaKey::L4PROTO), port.source_port()),
    ];
    let mut rules = vec![(INPUT, attempt.concat()), (OUTPUT, answer.concat())];
    for (protocol, error) in PORT_UNREACHABLE {
        let refusal = [
            &[R.payload(PayloadBase::TRANSPORT, 0, 2), R.is(&error)][..],
            &[R.meta(MetaKey::L4PROTO), R.is(&[protocol as u8])],
            &[R.ct(CtKey::PROTOCOL), R.is(&[UDP])],
            &is_outside(MetaKey::OUTPUT_INDEX),
            &note(
                ATTEMPTS,
                R.ct(CtKey::PROTOCOL),
                port.ct_original(CtKey::DESTINATION_PORT),
            ),
        ];
        rules.push((OUTPUT, refusal.concat()));
    }
    rules
}

/// `tcp flags & (syn | ack) == FLAGS`
fn has_flags(flags: u8) -> Vec<Expr> {
    let mut exprs = vec![
        R.payload(PayloadBase::TRANSPORT, tcp::FLAGS - 1, 4),
        R.masked(&[0, tcp::SYN | tcp::ACK, 0, 0]),
        R.is(&[0, flags, 0, 0]),
    ];
    exprs.extend(is_tcp());
    exprs
}

/// `add @SET { PROTOCOL . PORT }`
fn note(set: &str, protocol: Expr, port: Expr) -> [Expr; 3] {
    let insert = Expr::Insert {
        set: set.to_owned(),
        register: R,
        timeout_ms: Some(TIMEOUT_MS),
        is_counted: true,
    };
    [protocol, port, insert]
}
