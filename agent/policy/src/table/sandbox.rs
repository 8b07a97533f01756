//! Tables of a sandbox.
//!
//! Local endpoints are identified by their bridge port: an address would miss broadcasts, and the container's addresses on
//! other networks. Peers are identified by their address, which the source filter of their node guarantees.

use std::collections::BTreeSet;

use weft_netns::nft::condition::{
    has_any, has_none, is_device, is_family, is_frame_of, is_tcp, state, tcp,
};
use weft_netns::nft::{
    CtKey, Expr, Hook, KeyType, MapData, MapTarget, MetaKey, PayloadBase, TableContent, device_key,
    device_name, priority,
};
use weft_netns::{Family, octets};

use super::{ARP, CLOSED, Check, R, TableBuilder, classify, named};
use crate::Direction;
use crate::sandbox::SandboxPolicy;

const FORWARD: &str = "forward";
/// The restricted ports, and the classes of other nodes' addresses.
const SENDERS: &str = "senders";
const RECEIVERS: &str = "receivers";
/// `NF_BR_PRI_FILTER_BRIDGED`: before bridge netfilter.
const PRIORITY: i32 = -200;

/// Marks that pass the connection state from the `inet` table to the bridge.
const MARK_KNOWN: u32 = 1;
const MARK_NEW: u32 = 2;
const KNOWN: u32 = state::ESTABLISHED | state::RELATED;

/// Mark of a tracked connection whose last packet was a reset.
pub const MARK_RESET: u32 = 1;

/// How a bridge's rules get the state of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateSource {
    /// From the module `nf_conntrack_bridge`.
    Bridge,
    /// From `br_netfilter`, through [`state_table`]. Without that module no frame has a mark, so restricted endpoints are
    /// closed.
    Netfilter,
}

/// Ports in a table.
#[derive(Debug, Default)]
pub struct PortSelection {
    /// Restricted endpoints whose policies apply.
    pub enforced: BTreeSet<String>,
    /// Ports of removed endpoints, which open no further connection.
    pub closed: BTreeSet<String>,
}

/// Returns the ports in a table.
pub fn ports_in(content: &TableContent) -> BTreeSet<String> {
    let elements = content.elements.get(&Direction::From.to_string());
    elements
        .into_iter()
        .flatten()
        .map(|(key, _)| device_name(key))
        .collect()
}

/// Returns the table of family `bridge`.
pub fn bridge_table(
    policy: Option<&SandboxPolicy>,
    ports: &PortSelection,
    source: StateSource,
) -> TableContent {
    let mut table = TableBuilder::new(is_frame_of).with_shared_sets();
    let mut used = BTreeSet::new();
    let restricted = policy.iter().flat_map(|policy| &policy.restricted);
    let enforced = restricted.filter(|(port, _)| ports.enforced.contains(*port));
    let enforced = enforced.map(|(port, local)| (port, local.classes));
    for (port, classes) in enforced.chain(ports.closed.iter().map(|port| (port, [CLOSED; 2]))) {
        for (direction, class) in [Direction::From, Direction::To].into_iter().zip(classes) {
            table.class_element(&direction.to_string(), device_key(port), class);
            if let Some(policy) = policy.filter(|_| class != CLOSED && used.insert(class)) {
                table.permits(&policy.classes, class);
            }
        }
    }
    for port in &ports.enforced {
        table.element(SENDERS, device_key(port), MapData::Other);
    }
    if let Some(policy) = policy {
        for (address, remote) in &policy.remote {
            let map = named(RECEIVERS, Family::of(*address));
            table.class_element(&map, octets(*address), remote.class);
            if used.insert(remote.class) {
                table.permits(&policy.classes, remote.class);
            }
        }
    }
    add_rules(&mut table, source);
    table.content
}

fn add_rules(table: &mut TableBuilder, source: StateSource) {
    let mark = || R.meta(MetaKey::MARK);
    let (is_known, is_not_new, finish) = match source {
        StateSource::Bridge => (
            has_any(CtKey::STATE, KNOWN).into(),
            has_none(CtKey::STATE, state::NEW).into(),
            vec![Expr::ACCEPT],
        ),
        StateSource::Netfilter => (
            vec![mark(), R.is(&MARK_KNOWN.to_ne_bytes())],
            vec![mark(), R.is_not(&MARK_NEW.to_ne_bytes())],
            // VXLAN would route by the mark in the host's namespace.
            [&set_mark(0)[..], &[Expr::ACCEPT]].concat(),
        ),
    };
    table.filter(FORWARD, Hook::FORWARD, PRIORITY);
    if source == StateSource::Bridge {
        mark_resets(table, FORWARD);
    }
    table.rule(FORWARD, &[&is_known, &finish]);
    table.rule(
        FORWARD,
        &[&[R.meta(MetaKey::PROTOCOL), R.is(&ARP), Expr::ACCEPT]],
    );
    table.accept_discovery(FORWARD);
    for (direction, device) in [
        (Direction::To, MetaKey::INPUT_NAME),
        (Direction::From, MetaKey::OUTPUT_NAME),
    ] {
        let name = &direction.to_string();
        table.class_map(name, KeyType::DEVICE);
        table.rule(
            FORWARD,
            &[&classify(R.meta(device), name), &[Expr::jump(name)]],
        );
        table.rule(name, &[&is_not_new, &[Expr::DROP]]);
        let check = Check {
            chain: name,
            direction,
            tag: direction as u8,
        };
        // The bridge's forward hook cannot reject.
        table.check(&check, &Expr::DROP);
    }
    table.map(SENDERS, &[KeyType::DEVICE], MapTarget::Nothing);
    for family in Family::ALL {
        let map = named(RECEIVERS, family);
        table.class_map(&map, KeyType::address(family));
        let is_restricted = [R.meta(MetaKey::INPUT_NAME), R.is_in(SENDERS)];
        let receiver = classify(R.destination_address(family), &map);
        let check = Expr::jump(Direction::From.to_string());
        table.rule(
            FORWARD,
            &[&is_frame_of(family), &is_restricted, &receiver, &[check]],
        );
    }
    table.rule(FORWARD, &[&finish]);
}

/// Returns the table of family `bridge` on a network for pods. Restricted pods exchange frames only with the port of
/// their host, which applies the policies.
pub fn isolating_table(router: &str, ports: &PortSelection) -> TableContent {
    let mut table = TableBuilder::new(is_frame_of);
    let all = &Direction::From.to_string();
    for set in [all, SENDERS] {
        table.map(set, &[KeyType::DEVICE], MapTarget::Nothing);
    }
    for port in ports.enforced.union(&ports.closed) {
        table.element(all, device_key(port), MapData::Other);
    }
    for port in &ports.enforced {
        table.element(SENDERS, device_key(port), MapData::Other);
    }
    table.filter(FORWARD, Hook::FORWARD, PRIORITY);
    for (own, other) in [
        (MetaKey::INPUT_NAME, MetaKey::OUTPUT_NAME),
        (MetaKey::OUTPUT_NAME, MetaKey::INPUT_NAME),
    ] {
        let is_enforced = [R.meta(own), R.is_in(SENDERS)];
        let is_routed = is_device(other, router);
        table.rule(FORWARD, &[&is_enforced, &is_routed, &[Expr::ACCEPT]]);
        table.rule(FORWARD, &[&[R.meta(own), R.is_in(all), Expr::DROP]]);
    }
    table.content
}

/// Returns the table of family `inet` for [`StateSource::Netfilter`].
pub fn state_table() -> TableContent {
    const STATE: &str = "state";
    let mut table = TableBuilder::new(is_family);
    table.filter(STATE, Hook::PREROUTING, priority::MANGLE);
    mark_resets(&mut table, STATE);
    for (states, mark) in [(KNOWN, MARK_KNOWN), (state::NEW, MARK_NEW)] {
        table.rule(
            STATE,
            &[
                &has_any(CtKey::STATE, states),
                &set_mark(mark),
                &[Expr::ACCEPT],
            ],
        );
    }
    table.content
}

/// After packets on the fast path, connection tracking cannot verify a reset, and keeps the connection as established.
fn mark_resets(table: &mut TableBuilder, chain: &str) {
    let set = |mark: u32| {
        let store = Expr::SetCt {
            key: CtKey::MARK,
            direction: None,
            register: R,
        };
        [R.constant(mark.to_ne_bytes()), store]
    };
    let is_reset = [
        R.payload(PayloadBase::TRANSPORT, tcp::FLAGS, 1),
        R.masked(&[tcp::RST]),
        R.is_not(&[0]),
    ];
    table.rule(chain, &[&set(0)]);
    table.rule(chain, &[&is_tcp(), &is_reset, &set(MARK_RESET)]);
}

pub(super) fn set_mark(mark: u32) -> [Expr; 2] {
    [R.constant(mark.to_ne_bytes()), R.set_meta(MetaKey::MARK)]
}
