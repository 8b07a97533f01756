//! Content of the guard's nftables table.

mod icmp;
mod sites;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use weft_netns::nft::condition::{is_device, is_family, is_not_device, is_udp_to};
use weft_netns::nft::{
    Chain, Counter, Elements, Expr, Hook, KeyType, Map, MapData, MapTarget, MetaKey, PayloadBase,
    Register, Rule, TableContent, priority, recent, set_elements,
};
use weft_netns::{Family, from_octets, octets};

use super::spec::{HostSpec, Mode};
use super::{MARK_OPENED, TABLE, TAP};

const R: Register = Register::R1;
/// Offset of the VNI (24 bits) and the reserved byte after it, from the UDP header (RFC 7348 section 5). The
/// kernel's VXLAN devices drop packets whose reserved byte is not zero.
const VNI_OFFSET: u32 = 12;
const VNI_LEN: u32 = 4;

const ARRIVED: &str = "arrived";
const OPENED: &str = "opened";
const SENT: &str = "sent";
const DROP_IN: &str = "drop-in";
const DROP_OUT: &str = "drop-out";
const DROP_FOREIGN: &str = "drop-foreign";

/// Counters of dropped packets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct GuardCounters {
    pub(super) incoming: u64,
    pub(super) outgoing: u64,
    pub(super) foreign: u64,
    pub(super) foreign_of: BTreeMap<IpAddr, u64>,
}

pub(super) fn dropped(content: &TableContent) -> GuardCounters {
    let packets = |chain| content.dropped(chain).packets;
    let senders = Family::ALL.map(|family| content.elements.get(senders(family)));
    let counted = |(address, data): (&Vec<u8>, &MapData)| match data {
        MapData::Counter(counter) => Some((from_octets(address)?, counter.packets)),
        _ => None,
    };
    GuardCounters {
        incoming: packets(DROP_IN),
        outgoing: packets(DROP_OUT),
        foreign: packets(DROP_FOREIGN),
        foreign_of: { senders.into_iter().flatten().flatten() }
            .filter_map(counted)
            .collect(),
    }
}

/// Returns the wanted content of the table.
pub(super) fn content(spec: &HostSpec) -> TableContent {
    // Before connection tracking and every usual filter.
    let base = |name, hook| Chain::new(TABLE, name).at("filter", hook, priority::RAW);
    let mut content = TableContent {
        chains: vec![
            base("output", Hook::OUTPUT),
            base("leaving", Hook::POSTROUTING),
            base("input", Hook::INPUT),
            Chain::new(TABLE, ARRIVED),
            Chain::new(TABLE, SENT),
            Chain::new(TABLE, DROP_IN),
            Chain::new(TABLE, DROP_OUT),
            Chain::new(TABLE, DROP_FOREIGN),
        ],
        rules: [DROP_IN, DROP_OUT].map(drop_rule).into(),
        ..TableContent::default()
    };
    let port = is_udp_to(spec.inner_port);
    let uncovered = match spec.mode {
        Mode::Userspace => is_not_device(MetaKey::OUTPUT_NAME, TAP),
        Mode::Kernel => [Expr::RouteTransformed { register: R }, R.is(&[0])],
    };
    // On the wire, an IPv4-mapped address is an IPv4 address.
    let own = spec.local.to_canonical();
    let local = [
        &is_family(Family::of(own))[..],
        &[R.source_address(Family::of(own)), R.is(&octets(own))],
    ]
    .concat();
    let came_clear = match spec.mode {
        Mode::Userspace => is_not_device(MetaKey::INPUT_NAME, TAP),
        Mode::Kernel => [R.meta(MetaKey::TRANSFORMED), R.is(&[0])],
    };
    // The host's other traffic leaves the rules of each hook at the protocol or the port.
    content.rules.extend([
        rule("output", [&port[..]], SENT),
        rule(SENT, [&uncovered[..]], DROP_OUT),
        rule("leaving", [&port[..], &uncovered, &local], DROP_OUT),
        rule("input", [&port[..]], ARRIVED),
        rule(ARRIVED, [&came_clear[..]], DROP_IN),
    ]);
    if spec.mode == Mode::Kernel {
        for family in Family::ALL {
            add_allowed(&mut content, spec, family);
            add_senders(&mut content, spec, family);
        }
        add_recent(&mut content, spec);
    }
    content.rules.push(drop_rule(DROP_FOREIGN));
    icmp::add_rules(&mut content, spec);
    sites::add_routes(&mut content, spec);
    sites::add_single_port(&mut content, spec);
    wire::add_wire_addresses(&mut content, spec);
    add_reverse_path(&mut content, spec);
    content
}

/// Marks the packets of the user-space path, so that the reverse path filter finds their sources behind its device.
fn add_reverse_path(content: &mut TableContent, spec: &HostSpec) {
    if !spec.needs_reverse_path() {
        return;
    }
    // After the chains in which `wg-quick` and others restore a mark.
    let chain = Chain::new(TABLE, OPENED).at("filter", Hook::PREROUTING, priority::MANGLE + 10);
    let mark = [
        R.constant(MARK_OPENED.to_ne_bytes()),
        R.set_meta(MetaKey::MARK),
    ];
    let exprs = [&is_device(MetaKey::INPUT_NAME, TAP)[..], &mark].concat();
    content.chains.push(chain);
    content.rules.push(Rule::new(TABLE, OPENED, exprs));
}

const fn allowed(family: Family) -> &'static str {
    match family {
        Family::V4 => "allowed4",
        Family::V6 => "allowed6",
    }
}

const fn senders(family: Family) -> &'static str {
    match family {
        Family::V4 => "foreign4",
        Family::V6 => "foreign6",
    }
}

/// Adds the set of permitted pairs of peer and VNI, and the rule that drops all others.
///
/// The VNI has the type of an IPv4 address, the only type of four bytes that `nft` shows in network byte order:
/// 4097 is 0.16.1.0.
fn add_allowed(content: &mut TableContent, spec: &HostSpec, family: Family) {
    let name = allowed(family);
    let key = [KeyType::address(family), KeyType::IPV4_ADDR];
    content
        .maps
        .push(Map::new(TABLE, name, &key, MapTarget::Nothing));
    let keys = peers(spec, family).flat_map(|(peer, networks)| {
        let networks = networks.iter().map(|vni| (vni << 8).to_be_bytes());
        networks.map(move |vni| [&octets(peer)[..], &vni].concat())
    });
    content.elements.insert(name.to_owned(), set_elements(keys));
    let behind = Register::slot(family.address_len() / 4);
    let not_allowed = [
        R.source_address(family),
        behind.payload(PayloadBase::TRANSPORT, VNI_OFFSET, VNI_LEN),
        R.is_not_in(name),
    ];
    let conditions = [&is_family(family)[..], &not_allowed];
    content.rules.push(rule(ARRIVED, conditions, DROP_FOREIGN));
}

/// Adds the set of the peers that get containers' packets. The data path in user space sees these packets itself.
fn add_recent(content: &mut TableContent, spec: &HostSpec) {
    let family = spec.family();
    let mut exprs = is_family(family).to_vec();
    if let Some(vni) = spec.test_vni {
        exprs.extend([
            R.payload(PayloadBase::TRANSPORT, VNI_OFFSET, VNI_LEN),
            R.is_not(&(vni << 8).to_be_bytes()),
        ]);
    }
    exprs.extend(recent::record(family));
    content.maps.push(recent::set(TABLE, family));
    content.rules.push(Rule::new(TABLE, SENT, exprs));
}

/// Adds the set that counts dropped packets by peer.
fn add_senders(content: &mut TableContent, spec: &HostSpec, family: Family) {
    let name = senders(family);
    let key = [KeyType::address(family)];
    content.maps.push(Map::new(
        TABLE,
        name,
        &key,
        MapTarget::Counted { size: None },
    ));
    let zero = || MapData::Counter(Counter::default());
    let elements: Elements = { peers(spec, family) }
        .map(|(peer, _)| (octets(peer), zero()))
        .collect();
    content.elements.insert(name.to_owned(), elements);
    let counted = [R.source_address(family), R.is_in(name)];
    let exprs = [is_family(family), counted].concat();
    content.rules.push(Rule::new(TABLE, DROP_FOREIGN, exprs));
}

/// Returns the peers of a family, with the networks that they share with this node.
fn peers(spec: &HostSpec, family: Family) -> impl Iterator<Item = (IpAddr, &BTreeSet<u32>)> {
    let peers = { spec.allowed.iter() }.map(|(peer, networks)| (peer.to_canonical(), networks));
    peers.filter(move |(peer, _)| Family::of(*peer) == family)
}

fn rule<const N: usize>(chain: &str, conditions: [&[Expr]; N], next: &str) -> Rule {
    let mut exprs = conditions.concat();
    exprs.push(Expr::goto(next));
    Rule::new(TABLE, chain, exprs)
}

fn drop_rule(chain: &str) -> Rule {
    Rule::new(TABLE, chain, Expr::counted_drop())
}
