//! Rules for the ports of Docker's bridges.
//!
//! The [host's table](super::host) identifies containers by their addresses, so a table of family `bridge` pins each to its
//! own. Docker connects a container after its last call to the plugin, so new ports are held while a restricted one starts.

use std::collections::{BTreeMap, BTreeSet};

use weft_netns::nft::condition::{is_family, is_frame_of};
use weft_netns::nft::{
    CtDirection, CtKey, Expr, Hook, KeyType, MapData, MapTarget, MetaKey, Register, TableContent,
    Verdict, device_key, device_name, priority,
};
use weft_netns::{Family, octets};

use super::host::{GATEWAYS, has_route};
use super::sandbox::set_mark;
use super::{ARP, Check, R, TableBuilder, classify, named, set_priority};
use crate::Direction;
use crate::gateway::{DockerLink, GatewayRules, Interface};

/// Mark of the frames that may enter the host while new ports are held.
const MARK_SETTLED: u32 = 0x0784;
/// Priority of a packet from a held port.
const IS_HELD: [u8; 4] = (MARK_SETTLED << 16).to_ne_bytes();
/// The classes of the held ports of each bridge.
pub(super) const HELD: &str = "held-egress";
pub(super) const HELD_TO_HOST: &str = "held-to-host";
const STARTING: &str = "starting";
const SETTLED: &str = "settled";
/// Pinned ports: those of Docker's gateway, and those of its other bridges.
const ON_GATEWAY: &str = "pinned";
const ON_BRIDGE: &str = "pinned-on-bridge";
const SOURCES: &str = "sources";

fn is_in(device: MetaKey, set: &str) -> [Expr; 2] {
    [R.meta(device), R.is_in(set)]
}

/// Adds the hold to the host's table. It runs before all other chains, so that none sees the mark.
pub(super) fn add_hold(table: &mut TableBuilder, rules: &GatewayRules) {
    const HOLD: &str = "hold";
    const ANNOUNCED: &str = "announced";
    table.filter(HOLD, Hook::PREROUTING, priority::RAW - 200);
    table.rule(
        HOLD,
        &[&[
            R.meta(MetaKey::INPUT_NAME),
            R.is_not_in(GATEWAYS),
            Expr::ACCEPT,
        ]],
    );
    let is_settled = [R.meta(MetaKey::MARK), R.is(&MARK_SETTLED.to_ne_bytes())];
    table.rule(HOLD, &[&is_settled, &set_mark(0), &[Expr::ACCEPT]]);
    table.rule(
        HOLD,
        &[
            &classify(R.meta(MetaKey::INPUT_NAME), HELD),
            &set_priority(IS_HELD),
        ],
    );
    table.rule(STARTING, &[&set_priority([0; 4])]);
    for family in Family::ALL {
        let set = named(ANNOUNCED, family);
        table.map(&set, &[KeyType::address(family)], MapTarget::Nothing);
        let is_announced = [R.source_address(family), R.is_in(&set)];
        table.rule(
            STARTING,
            &[
                &is_family(family),
                &is_announced,
                &[Expr::Verdict(Verdict::Return)],
            ],
        );
    }
    for address in &rules.announced {
        table.element(
            &named(ANNOUNCED, Family::of(*address)),
            octets(*address),
            MapData::Other,
        );
    }
    add_held_check(table);
}

/// Returns the rule that checks the packets of held ports, once they have a flow.
pub(super) fn check_held() -> [Expr; 3] {
    [
        R.meta(MetaKey::PRIORITY),
        R.is(&IS_HELD),
        Expr::jump(STARTING),
    ]
}

/// Accepts a packet from a held port only if the policies of all starting containers permit it.
fn add_held_check(table: &mut TableBuilder) {
    const ROUTE_UNICAST: u32 = 1;
    table.chain(STARTING);
    table.accept_discovery(STARTING);
    // Nothing has checked the clients of a held port, so it may not reply.
    let is_request = [R.ct(CtKey::DIRECTION), R.is(&[CtDirection::ORIGINAL.0])];
    for (map, route) in [(HELD, &has_route(ROUTE_UNICAST)[..]), (HELD_TO_HOST, &[])] {
        table.class_map(map, KeyType::DEVICE);
        table.rule(
            STARTING,
            &[
                &is_request,
                route,
                &classify(R.meta(MetaKey::INPUT_NAME), map),
                &[Expr::goto(HELD)],
            ],
        );
    }
    table.rule(STARTING, &[&[Expr::DROP]]);
    // No passage has this number. The client repeats its packet, which is then recorded under its own name.
    table.check(
        &Check {
            chain: HELD,
            direction: Direction::To,
            tag: u8::MAX,
        },
        &Expr::DROP,
    );
}

/// Returns the table of family `bridge` for these fields of [`GatewayRules`]; `None` if they need none.
pub fn bridge_table(
    pinned: &BTreeMap<String, DockerLink>,
    settled: &BTreeSet<String>,
) -> Option<TableContent> {
    if pinned.is_empty() && settled.is_empty() {
        return None;
    }
    let mut table = TableBuilder::new(is_frame_of);
    add_rules(&mut table);
    for (port, link) in pinned {
        let set = if link.interface == Interface::DockerBridge {
            ON_BRIDGE
        } else {
            ON_GATEWAY
        };
        table.element(set, device_key(port), MapData::Other);
        for address in &link.addresses {
            let key = [device_key(port), octets(*address)].concat();
            table.element(&named(SOURCES, Family::of(*address)), key, MapData::Other);
        }
    }
    for name in settled {
        table.element(SETTLED, device_key(name), MapData::Other);
    }
    Some(table.content)
}

fn add_rules(table: &mut TableBuilder) {
    const FRAMES: &str = "frames";
    const BRIDGED: &str = "bridged";
    const ROUTED: &str = "routed";
    for (chain, hook) in [
        (FRAMES, Hook::PREROUTING),
        (BRIDGED, Hook::FORWARD),
        (ROUTED, Hook::INPUT),
    ] {
        table.filter(chain, hook, priority::RAW);
    }
    for set in [SETTLED, ON_GATEWAY, ON_BRIDGE] {
        table.map(set, &[KeyType::DEVICE], MapTarget::Nothing);
    }
    table.rule(
        FRAMES,
        &[
            &is_in(MetaKey::INPUT_NAME, SETTLED),
            &set_mark(MARK_SETTLED),
        ],
    );
    // On other bridges, a container may be the router of its neighbours.
    for (chain, set) in [(FRAMES, ON_GATEWAY), (ROUTED, ON_BRIDGE)] {
        table.rule(
            chain,
            &[&is_in(MetaKey::INPUT_NAME, set), &[Expr::goto(SOURCES)]],
        );
    }
    table.chain(SOURCES);
    for family in Family::ALL {
        let set = named(SOURCES, family);
        table.map(
            &set,
            &[KeyType::DEVICE, KeyType::address(family)],
            MapTarget::Nothing,
        );
        let is_own = [
            R.meta(MetaKey::INPUT_NAME),
            Register::slot(4).source_address(family),
            R.is_in(&set),
        ];
        table.rule(SOURCES, &[&is_frame_of(family), &is_own, &[Expr::ACCEPT]]);
    }
    table.rule(
        SOURCES,
        &[&[R.meta(MetaKey::PROTOCOL), R.is_not(&ARP), Expr::DROP]],
    );
    // Docker's gateway may also connect its containers, around their networks.
    for device in [MetaKey::INPUT_NAME, MetaKey::OUTPUT_NAME] {
        table.rule(BRIDGED, &[&is_in(device, ON_GATEWAY), &[Expr::DROP]]);
    }
}

/// Returns [`GatewayRules::settled`] of a table of family `bridge`.
pub fn settled_in(content: &TableContent) -> BTreeSet<String> {
    let elements = content.elements.get(SETTLED).into_iter().flatten();
    elements.map(|(key, _)| device_name(key)).collect()
}
