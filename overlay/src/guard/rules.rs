//! Builds the content of the guard's table.
//!
//! Every packet of the host passes the base chains. Their rules therefore begin with the destination port: the kernel
//! loads and compares a field of a header inline, whereas all other expressions are function calls.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use weft_netns::nft::condition::{UDP, is_family, is_udp, is_udp_to, status};
use weft_netns::nft::{
    Chain, CompareOp, CtKey, Elements, Expr, Hook, KeyType, Map, MapTarget, PayloadBase, Register,
    Rule, TableContent, priority, set_elements,
};
use weft_netns::{Family, octets};

use super::paths::PathRules;
use super::spec::{GuardSpec, MEMBERS_MAX};

/// Offset of the VNI from the UDP header. The mask selects its three bytes and clears the reserved one after
/// them (RFC 7348 section 5).
const VNI: u32 = 12;
const VNI_MASK: [u8; 4] = [0xff, 0xff, 0xff, 0];
/// Set size, with room for replacing all members in one transaction.
const MEMBERS_SIZE: u32 = 2 * MEMBERS_MAX as u32;

/// The chain that drops packets outside the tested paths.
pub const OFF_PATH_CHAIN: &str = "drop-off-path";
const INPUT: &str = "input";
const FORWARD: &str = "forward";
const PREROUTING: &str = "prerouting";
const OUTPUT: &str = "output";
pub(super) const CHECK_INPUT: &str = "check-input";
const CHECK_FORWARD: &str = "check-forward";
const CHECK_PREROUTING: &str = "check-prerouting";
pub(super) const CHECK_OUTPUT: &str = "check-output";
pub(super) const NETWORKS: &str = "networks";
const TUNNELS: &str = "tunnels";
/// Members whose ESP this host does not translate.
const DIRECT_ESP: &str = "direct-esp";
/// Lifetime of its elements: shorter than that of a UDP flow (30 s), which the next packets refresh.
const DIRECT_MS: u64 = 20_000;
const R: Register = Register::R1;
/// Offset of the protocol in an IPv4 header (RFC 791 section 3.1).
const PROTOCOL4: u32 = 9;

/// A rule's chain and expressions.
pub(super) type ChainRule = (&'static str, Vec<Expr>);

/// Reason for dropping a datagram; a chain counts each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DropReason {
    /// The sender is not a member, over IPv4.
    NonMember4,
    /// The sender is not a member, over IPv6.
    NonMember6,
    /// Sent by a container, guest or neighbour of this host to another member.
    Forwarded,
    /// Sent by a program on this host.
    Local,
    /// From or to a member, but not on a tested path.
    OffPath,
}

impl DropReason {
    const ALL: [Self; 5] = [
        Self::NonMember4,
        Self::NonMember6,
        Self::Forwarded,
        Self::Local,
        Self::OffPath,
    ];

    pub(super) const fn chain(self) -> &'static str {
        match self {
            Self::NonMember4 => "drop-non-member4",
            Self::NonMember6 => "drop-non-member6",
            Self::Forwarded => "drop-forwarded",
            Self::Local => "drop-local",
            Self::OffPath => OFF_PATH_CHAIN,
        }
    }
}

const fn members_set(family: Family) -> &'static str {
    match family {
        Family::V4 => "members4",
        Family::V6 => "members6",
    }
}

const fn non_member(family: Family) -> DropReason {
    match family {
        Family::V4 => DropReason::NonMember4,
        Family::V6 => DropReason::NonMember6,
    }
}

/// Returns the desired content of the table. `limits_hops`: the kernel lets rules change the TTL.
pub(super) fn content(table: &str, spec: &GuardSpec, limits_hops: bool) -> TableContent {
    let mut rules: Vec<ChainRule> = Vec::new();
    for reason in DropReason::ALL {
        rules.push((reason.chain(), other_overlay()));
        rules.push((reason.chain(), Expr::counted_drop()));
    }
    let mut maps = sets(table);
    let paths = spec.local.map(|local| PathRules {
        spec,
        local: local.to_canonical(),
        limits_hops,
    });
    if let Some(paths @ &PathRules { local, .. }) = paths.as_ref() {
        rules.extend(paths.rules());
        rules.extend(own_tunnels(spec, local));
        if let Some(port) = spec.esp_port {
            rules.extend(own_esp(port, local));
            let key = [KeyType::address(Family::of(local))];
            let target = MapTarget::Dynamic { size: MEMBERS_SIZE };
            maps.push(Map::new(table, DIRECT_ESP, &key, target));
        }
    }
    let hooks = [
        (INPUT, Hook::INPUT, CHECK_INPUT, false),
        (FORWARD, Hook::FORWARD, CHECK_FORWARD, false),
        (PREROUTING, Hook::PREROUTING, CHECK_PREROUTING, true),
        (OUTPUT, Hook::OUTPUT, CHECK_OUTPUT, true),
    ];
    let mut chains = Vec::from(DropReason::ALL.map(|reason| Chain::new(table, reason.chain())));
    for (name, hook, check, has_inner) in hooks {
        // Before connection tracking and common filters.
        let base = Chain::new(table, name).at("filter", hook, priority::RAW);
        chains.extend([Chain::new(table, check), base]);
        let ports = { [spec.port].into_iter() }.chain(has_inner.then_some(spec.inner_port));
        rules.extend(ports.map(|port| (name, ending(&to_port(port), &[], Expr::goto(check)))));
    }
    rules.extend(Family::ALL.into_iter().flat_map(|it| checks(spec, it)));
    let rule = |(chain, exprs): ChainRule| Rule::new(table, chain, exprs);
    let mut content = TableContent {
        chains,
        maps,
        rules: rules.into_iter().map(rule).collect(),
        elements: elements(spec),
    };
    if let Some(paths) = paths {
        paths.add_objects(table, &mut content);
    }
    content
}

/// Returns the rules that accept this node's own tunnel packets, and so spare them the checks.
fn own_tunnels(spec: &GuardSpec, local: IpAddr) -> [ChainRule; 2] {
    let from_device = spec.unprivileged_from.iter().flat_map(|from| {
        let is_below = R.compare(CompareOp::LT, &from.to_be_bytes());
        [R.source_port(), is_below]
    });
    let from_device: Vec<Expr> = from_device.collect();
    [
        (CHECK_PREROUTING, untracked(&[], &arriving(local))),
        (CHECK_OUTPUT, untracked(&from_device, &leaving(local))),
    ]
}

/// Returns the rules that exempt this node's ESP from connection tracking. NAT needs it, so a peer's packets are
/// tracked until their flow has replies and is not translated.
fn own_esp(port: u16, local: IpAddr) -> [ChainRule; 3] {
    let from_port = [R.source_port(), R.is(&port.to_be_bytes())];
    let [arriving, leaving] = [arriving, leaving].map(|way| [&from_port, &way(local)[..]].concat());
    // The register still holds the peer's address.
    let direct = |way: &[Expr]| untracked(&to_port(port), &ending(way, &[], R.is_in(DIRECT_ESP)));
    let (flow, bits) = (
        Register::slot(4),
        status::SOURCE_NAT | status::DESTINATION_NAT,
    );
    let record = [
        flow.ct(CtKey::STATUS),
        flow.masked(&(bits | status::SEEN_REPLY).to_ne_bytes()),
        flow.is(&status::SEEN_REPLY.to_ne_bytes()),
        Expr::Insert {
            set: DIRECT_ESP.to_owned(),
            register: R,
            timeout_ms: Some(DIRECT_MS),
            is_counted: false,
        },
    ];
    [
        (PREROUTING, direct(&arriving)),
        (OUTPUT, direct(&leaving)),
        (INPUT, [&to_port(port), &arriving[..], &record].concat()),
    ]
}

/// Returns the rules for all other packets to the ports of tunnels.
fn checks(spec: &GuardSpec, family: Family) -> Vec<ChainRule> {
    let to_port = [&is_family(family)[..], &is_udp_to(spec.port)].concat();
    let is_stranger = R.is_not_in(members_set(family));
    let stranger = [&to_port[..], &[R.source_address(family), is_stranger]].concat();
    let forwarded = ending(&stranger, &to_member(family), goto(DropReason::Forwarded));
    let mut rules = vec![
        (
            CHECK_INPUT,
            ending(&stranger, &[], goto(non_member(family))),
        ),
        (CHECK_FORWARD, forwarded),
    ];
    if let Some(from) = spec.unprivileged_from {
        let ports = [spec.port, spec.inner_port];
        rules.extend(ports.map(|port| (CHECK_OUTPUT, local(family, port, from))));
    }
    let tunnel = tunnel_between_members(family);
    if spec.local.map(|local| Family::of(local.to_canonical())) == Some(family) {
        rules.push((CHECK_PREROUTING, forged(&tunnel)));
    }
    let untracked = |chain| (chain, ending(&tunnel, &[], Expr::NoTrack));
    rules.extend([CHECK_PREROUTING, CHECK_OUTPUT].map(untracked));
    rules
}

/// Returns the number of members in a table.
pub(super) fn members(content: &TableContent) -> usize {
    let sets = Family::ALL.map(|family| content.elements.get(members_set(family)));
    sets.into_iter().flatten().map(Elements::len).sum()
}

/// `@th,96,24 != @networks accept`. A datagram or first fragment that is too short for a VNI does not match,
/// and is dropped.
fn other_overlay() -> Vec<Expr> {
    ending(&load_vni(), &[R.is_not_in(NETWORKS)], Expr::ACCEPT)
}

pub(super) fn load_vni() -> [Expr; 2] {
    [
        R.payload(PayloadBase::TRANSPORT, VNI, 4),
        R.masked(&VNI_MASK),
    ]
}

/// Returns a VNI as [`load_vni`] loads it.
pub(super) fn vni_key(vni: u32) -> Vec<u8> {
    (vni << 8).to_be_bytes().to_vec()
}

/// `th dport PORT`
fn to_port(port: u16) -> [Expr; 2] {
    [R.destination_port(), R.is(&port.to_be_bytes())]
}

/// `ip protocol udp`, or `meta nfproto ipv6 meta l4proto udp`
pub(super) fn is_udp_of(family: Family) -> Vec<Expr> {
    let is_udp = match family {
        Family::V4 => [R.payload(PayloadBase::NETWORK, PROTOCOL4, 1), R.is(&[UDP])],
        Family::V6 => is_udp(),
    };
    [is_family(family), is_udp].concat()
}

/// `udp dport @tunnels ip saddr @members4 ip daddr @members4`
fn tunnel_between_members(family: Family) -> Vec<Expr> {
    [
        is_family(family),
        is_udp(),
        [R.destination_port(), R.is_in(TUNNELS)],
        from_member(family),
        to_member(family),
    ]
    .concat()
}

/// `ip saddr @members4`
pub(super) fn from_member(family: Family) -> [Expr; 2] {
    [R.source_address(family), R.is_in(members_set(family))]
}

/// `ip daddr @members4`
fn to_member(family: Family) -> [Expr; 2] {
    [R.destination_address(family), R.is_in(members_set(family))]
}

/// `ip protocol udp ip daddr LOCAL ip saddr @members4`
pub(super) fn arriving(local: IpAddr) -> Vec<Expr> {
    let family = Family::of(local);
    let here = [R.destination_address(family), R.is(&octets(local))];
    [&is_udp_of(family)[..], &here, &from_member(family)].concat()
}

/// `ip protocol udp ip saddr LOCAL ip daddr @members4`
fn leaving(local: IpAddr) -> Vec<Expr> {
    let family = Family::of(local);
    let here = [R.source_address(family), R.is(&octets(local))];
    [&is_udp_of(family)[..], &here, &to_member(family)].concat()
}

/// `PORTS ADDRESSES notrack accept`
fn untracked(ports: &[Expr], addresses: &[Expr]) -> Vec<Expr> {
    [ports, addresses, &[Expr::NoTrack, Expr::ACCEPT]].concat()
}

/// `TUNNEL fib saddr . iif oif 0 goto drop-forwarded`: the datagram did not arrive through the interface that
/// leads to the member, so its source address is forged.
fn forged(tunnel: &[Expr]) -> Vec<Expr> {
    let elsewhere = [Expr::ReversePath { register: R }, R.is(&[0; 4])];
    ending(tunnel, &elsewhere, goto(DropReason::Forwarded))
}

/// `udp dport PORT ip daddr @members4 udp sport >= 1024 goto drop-local`
fn local(family: Family, port: u16, unprivileged_from: u16) -> Vec<Expr> {
    let from_program = [
        R.source_port(),
        R.compare(CompareOp::GE, &unprivileged_from.to_be_bytes()),
    ];
    let tunnel = [&is_family(family)[..], &is_udp_to(port), &to_member(family)].concat();
    ending(&tunnel, &from_program, goto(DropReason::Local))
}

fn sets(table: &str) -> Vec<Map> {
    let set = |name: &str, key, target| Map::new(table, name, &[key], target);
    let members = Family::ALL.map(|family| {
        let size = MEMBERS_SIZE;
        let address = KeyType::address(family);
        set(members_set(family), address, MapTarget::Limited { size })
    });
    let others = [
        // No other four-byte type of `nft` has network byte order: it shows 4097 as 0.16.1.0.
        set(NETWORKS, KeyType::IPV4_ADDR, MapTarget::Nothing),
        set(TUNNELS, KeyType::PORT, MapTarget::Nothing),
    ];
    members.into_iter().chain(others).collect()
}

fn elements(spec: &GuardSpec) -> BTreeMap<String, Elements> {
    // On the wire, an IPv4-mapped address is an IPv4 address.
    let members = spec.members.iter().map(|member| member.to_canonical());
    let (members4, members6): (BTreeSet<_>, _) = members.partition(IpAddr::is_ipv4);
    let addresses = |members: BTreeSet<_>| set_elements(members.into_iter().map(octets));
    let networks = spec.networks.iter().copied().map(vni_key);
    let tunnels = [spec.port, spec.inner_port];
    let tunnels = tunnels.map(|port| port.to_be_bytes().to_vec());
    [
        (members_set(Family::V4), addresses(members4)),
        (members_set(Family::V6), addresses(members6)),
        (NETWORKS, set_elements(networks)),
        (TUNNELS, set_elements(tunnels)),
    ]
    .map(|(name, elements)| (name.to_owned(), elements))
    .into()
}

pub(super) fn ending(first: &[Expr], second: &[Expr], last: Expr) -> Vec<Expr> {
    [first, second, &[last]].concat()
}

pub(super) fn goto(reason: DropReason) -> Expr {
    Expr::goto(reason.chain())
}
