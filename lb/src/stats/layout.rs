//! Sets, chains and rules of the table. Only the elements vary, and the rules for ports.

use std::collections::BTreeSet;

use weft_netns::half_open::{SEQUENCE, Signature};
use weft_netns::nft::condition::{has_none, is_device, status};
use weft_netns::nft::{
    Chain, CompareOp, Counter, CtDirection, CtKey, Expr, Hook, KeyType, Map, MapData, MapTarget,
    MetaKey, PayloadBase, Register, Rule, TableContent, priority,
};
use weft_netns::octets;

use super::attempts;
use super::spec::StatsSpec;
use crate::exprs::PRIORITY_MARK;
use crate::layout::port_key;
use crate::spec::Family;

/// `LOOPBACK_IFINDEX`.
const LOOPBACK: u32 = 1;
const R: Register = Register::R1;
const SET_SIZE_MIN: usize = 32;

pub(super) const INPUT: &str = "input";
pub(super) const OUTPUT: &str = "output";
pub(super) const PORT_TAKEN: &str = "port-taken";
const PORT_ANSWERED: &str = "port-answered";

/// Desired state of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StatsLayout {
    pub(super) table: String,
    pub(super) spec: StatsSpec,
    /// Whether the kernel can look up a packet's socket.
    pub(super) sockets: bool,
}

/// Key type that identifies a backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum BackendKey {
    Address(Family),
    Port,
}

/// Counted quantity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CountedQuantity {
    Connections,
    Received,
    Sent,
}

/// A set of counters.
pub(super) type CounterSet = (BackendKey, CountedQuantity);

pub(super) const SETS: [CounterSet; 9] = [
    (
        BackendKey::Address(Family::V4),
        CountedQuantity::Connections,
    ),
    (BackendKey::Address(Family::V4), CountedQuantity::Received),
    (BackendKey::Address(Family::V4), CountedQuantity::Sent),
    (
        BackendKey::Address(Family::V6),
        CountedQuantity::Connections,
    ),
    (BackendKey::Address(Family::V6), CountedQuantity::Received),
    (BackendKey::Address(Family::V6), CountedQuantity::Sent),
    (BackendKey::Port, CountedQuantity::Connections),
    (BackendKey::Port, CountedQuantity::Received),
    (BackendKey::Port, CountedQuantity::Sent),
];

pub(super) const fn set_name(set: CounterSet) -> &'static str {
    match set {
        (BackendKey::Address(Family::V4), CountedQuantity::Connections) => "connections",
        (BackendKey::Address(Family::V4), CountedQuantity::Received) => "received",
        (BackendKey::Address(Family::V4), CountedQuantity::Sent) => "sent",
        (BackendKey::Address(Family::V6), CountedQuantity::Connections) => "connections6",
        (BackendKey::Address(Family::V6), CountedQuantity::Received) => "received6",
        (BackendKey::Address(Family::V6), CountedQuantity::Sent) => "sent6",
        (BackendKey::Port, CountedQuantity::Connections) => "port-connections",
        (BackendKey::Port, CountedQuantity::Received) => "port-received",
        (BackendKey::Port, CountedQuantity::Sent) => "port-sent",
    }
}

impl StatsLayout {
    /// Returns the whole table.
    pub(super) fn content(&self) -> TableContent {
        let zero = MapData::Counter(Counter::default());
        let elements = SETS.map(|set| {
            let keys = self.keys(set).into_iter();
            (
                set_name(set).to_owned(),
                keys.map(|key| (key, zero.clone())).collect(),
            )
        });
        TableContent {
            chains: self.chains(),
            maps: self.maps(),
            rules: self.rules(),
            elements: elements.into(),
        }
    }

    fn maps(&self) -> Vec<Map> {
        let map = |set: CounterSet| {
            let key: &[KeyType] = match set.0 {
                BackendKey::Address(family) => &[KeyType::address(family)],
                BackendKey::Port => &[KeyType::PROTOCOL, KeyType::PORT],
            };
            let size = Some(set_size(self.keys(set).len()));
            Map::new(&self.table, set_name(set), key, MapTarget::Counted { size })
        };
        SETS.map(map)
            .into_iter()
            .chain(attempts::sets(&self.table))
            .collect()
    }

    fn keys(&self, set: CounterSet) -> BTreeSet<Vec<u8>> {
        match set.0 {
            BackendKey::Address(family) => (self.spec.addresses.iter())
                .filter(|address| Family::of(**address) == family)
                .map(|address| octets(*address))
                .collect(),
            BackendKey::Port => self.spec.ports.iter().map(port_key).collect(),
        }
    }

    /// Returns the chains in creation order: each follows the chains that it jumps to.
    fn chains(&self) -> Vec<Chain> {
        let chain = |name: &str| Chain::new(&self.table, name);
        // After DNAT, and before connection tracking confirms a flow or the container's own filter drops it.
        let base = |name, hook| chain(name).at("filter", hook, priority::FILTER - 10);
        // One chain counts replies and marks them.
        let output = if self.redirects() {
            chain(OUTPUT).at("route", Hook::OUTPUT, PRIORITY_MARK)
        } else {
            base(OUTPUT, Hook::OUTPUT)
        };
        let mut chains = vec![
            chain(PORT_TAKEN),
            chain(PORT_ANSWERED),
            base(INPUT, Hook::INPUT),
            output,
        ];
        chains.extend(self.redirect_chains());
        chains
    }

    /// Returns the rules, in order within each chain. Every packet passes them, and each `meta`, `ct`, jump and lookup
    /// is a function call, so one rule counts all quantities of a direction.
    fn rules(&self) -> Vec<Rule> {
        use CountedQuantity::{Connections, Received, Sent};
        let (original, reply) = (flows(CtDirection::ORIGINAL), flows(CtDirection::REPLY));
        let is_no_probe = Signature::ANY.compare(CompareOp::NE, SEQUENCE);
        let mut rules = self.redirect_rules();
        rules.extend(attempts::rules());
        if !self.spec.ports.is_empty() {
            let on_leg =
                |key, chain| [&is_device(key, &self.spec.leg)[..], &[Expr::goto(chain)]].concat();
            let taken = [
                &original[..],
                &count_port(Received),
                &first(),
                &is_no_probe,
                &count_port(Connections),
            ];
            rules.extend([
                (INPUT, on_leg(MetaKey::INPUT_NAME, PORT_TAKEN)),
                (OUTPUT, on_leg(MetaKey::OUTPUT_NAME, PORT_ANSWERED)),
                (PORT_TAKEN, taken.concat()),
                (PORT_ANSWERED, [&reply[..], &count_port(Sent)].concat()),
            ]);
        }
        rules.extend(self.refusal_rules());
        for family in Family::ALL {
            let taken = [
                &has_version(family)[..],
                &original,
                &is_outside(MetaKey::INPUT_INDEX),
                &count(family, Received),
                &first(),
                &is_no_probe,
                &count(family, Connections),
            ];
            let answered = [
                &has_version(family)[..],
                &reply,
                &is_outside(MetaKey::OUTPUT_INDEX),
                &count(family, Sent),
            ];
            rules.extend([(INPUT, taken.concat()), (OUTPUT, answered.concat())]);
        }
        let rule = |(chain, exprs): (&str, Vec<Expr>)| Rule::new(&self.table, chain, exprs);
        rules.into_iter().map(rule).collect()
    }
}

/// Returns the size of a set. Another size replaces the table, so it changes rarely. A set has room for its old and
/// its new keys together.
fn set_size(keys: usize) -> u32 {
    let size = (2 * keys).next_power_of_two().max(SET_SIZE_MIN);
    u32::try_from(size).unwrap_or(u32::MAX)
}

/// `ip version 4`, in the form that the kernel evaluates inline.
fn has_version(family: Family) -> [Expr; 3] {
    let version = if family == Family::V4 { 0x40 } else { 0x60 };
    [
        R.payload(PayloadBase::NETWORK, 0, 4),
        R.masked(&[0xf0, 0, 0, 0]),
        R.is(&[version, 0, 0, 0]),
    ]
}

/// `iif != lo`
pub(super) fn is_outside(device: MetaKey) -> [Expr; 2] {
    [R.meta(device), R.is_not(&LOOPBACK.to_ne_bytes())]
}

/// `ct direction original`
pub(super) fn flows(direction: CtDirection) -> [Expr; 2] {
    [R.ct(CtKey::DIRECTION), R.is(&[direction.0])]
}

/// `ct status & confirmed == 0`
pub(super) fn first() -> Vec<Expr> {
    has_none(CtKey::STATUS, status::CONFIRMED).to_vec()
}

/// `ip daddr @received`, `ip6 saddr @sent6`
fn count(family: Family, what: CountedQuantity) -> Vec<Expr> {
    let own = match what {
        CountedQuantity::Connections | CountedQuantity::Received => R.destination_address(family),
        CountedQuantity::Sent => R.source_address(family),
    };
    let counters = set_name((BackendKey::Address(family), what));
    vec![own, R.is_in(counters)]
}

/// `meta l4proto . th dport @port-received`, `meta l4proto . th sport @port-sent`
fn count_port(what: CountedQuantity) -> Vec<Expr> {
    let second = Register::slot(1);
    let port = match what {
        CountedQuantity::Connections | CountedQuantity::Received => second.destination_port(),
        CountedQuantity::Sent => second.source_port(),
    };
    let counters = set_name((BackendKey::Port, what));
    vec![R.meta(MetaKey::L4PROTO), port, R.is_in(counters)]
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU16;

    use weft_netns::from_octets;

    use super::*;
    use crate::layout::read_port_key;
    use crate::spec::Protocol;

    #[test]
    fn keys_round_trip() {
        let spec = StatsSpec {
            addresses: ["10.0.1.2", "fd00::2"].map(|a| a.parse().unwrap()).into(),
            leg: "wfgw".to_owned(),
            leg_mark: 7,
            ports: [(Protocol::Udp, NonZeroU16::new(0x1234).unwrap())].into(),
            ..StatsSpec::default()
        };
        let table = "weft-stats".to_owned();
        let sockets = true;
        let layout = StatsLayout {
            table,
            spec,
            sockets,
        };
        for (set, map) in SETS.into_iter().zip(layout.maps()) {
            for key in layout.keys(set) {
                assert_eq!(key.len(), map.key_len as usize);
                match set.0 {
                    BackendKey::Address(family) => {
                        let address = from_octets(&key).unwrap();
                        assert_eq!(Family::of(address), family);
                        assert!(layout.spec.addresses.contains(&address));
                    }
                    BackendKey::Port => {
                        assert!(layout.spec.ports.contains(&read_port_key(&key).unwrap()))
                    }
                }
            }
        }
    }

    #[test]
    fn foreign_keys_are_ignored() {
        assert_eq!(read_port_key(&[1, 0, 0, 0, 0, 80, 0, 0]), None);
        assert_eq!(read_port_key(&[6, 0, 0, 0, 0, 0, 0, 0]), None);
        assert_eq!(read_port_key(&[6, 0, 0, 1, 0, 80, 0, 0]), None);
    }

    #[test]
    fn sets_have_room_for_a_change() {
        assert_eq!([0, 16, 17, 1000].map(set_size), [32, 32, 64, 2048]);
    }
}
