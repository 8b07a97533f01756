//! Rules before routing: zones, packet marks and access control.

use weft_netns::nft::condition::{ROUTE_LOCAL, is_device, is_family, state};
use weft_netns::nft::{CtDirection, CtKey, Expr, MetaKey, PayloadBase, Register};

use super::{
    ChainRule, DropReason, FROM_GATEWAY, FROM_MESH, FROM_OUTSIDE, LIMITS, OUTPUT, PREROUTING, R,
    REPLIES, ZONES, goto, outside,
};
use crate::ingress::layout::IngressSet;
use crate::ingress::spec::{IngressSpec, MARK_MESH};
use crate::spec::Family;

/// `ARPHRD_ETHER`.
const TYPE_ETHERNET: u16 = 1;
/// First byte of every loopback address of IPv4 (RFC 1122 section 3.2.1.3).
const LOOPBACK4: u8 = 127;
/// Offsets of source and destination in an IPv4 header (RFC 791 section 3.1).
const ADDRESSES4: [u32; 2] = [12, 16];

pub(super) fn rules(spec: &IngressSpec) -> Vec<ChainRule> {
    let from = |name: &str, chain| goto(is_device(MetaKey::INPUT_NAME, name), chain);
    let mut rules = vec![
        (ZONES, zone_of_entry(&spec.mesh_if)),
        (PREROUTING, from(&spec.mesh_if, FROM_MESH)),
        (PREROUTING, from(&spec.gateway_if, FROM_GATEWAY)),
        (PREROUTING, if_new(FROM_OUTSIDE)),
        (OUTPUT, if_reply()),
        (OUTPUT, if_new(LIMITS)),
        (REPLIES, outside::mark_reply()),
        (REPLIES, mark_of_entry()),
    ];
    rules.extend(Family::ALL.map(|family| (REPLIES, mark_of_source(family))));
    for chain in [FROM_MESH, FROM_GATEWAY] {
        rules.extend(ADDRESSES4.map(|offset| (chain, drop_loopback(offset))));
    }
    rules.extend([
        (FROM_MESH, if_reply()),
        (FROM_MESH, mark_from_mesh()),
        (FROM_GATEWAY, if_reply()),
        (FROM_GATEWAY, if_new(LIMITS)),
    ]);
    rules
}

/// `meta l4proto . th dport @restricted fib daddr type local meta l4proto . th dport . ip saddr !=
/// @allowed4 goto drop-not-allowed`
pub(super) fn limit(family: Family) -> Vec<Expr> {
    let port = Register::slot(0);
    let address = Register::slot(2);
    // Register after the largest address.
    let route = Register::slot(8);
    let mut exprs = is_family(family).to_vec();
    exprs.extend([
        port.meta(MetaKey::L4PROTO),
        Register::slot(1).destination_port(),
        port.is_in(IngressSet::Restricted.name()),
        Expr::RouteType { register: route },
        route.is(&ROUTE_LOCAL.to_ne_bytes()),
        address.source_address(family),
        port.is_not_in(IngressSet::Allowed(family).name()),
    ]);
    goto(exprs, DropReason::NotAllowed.chain())
}

/// `ct state new goto limits`
fn if_new(chain: &str) -> Vec<Expr> {
    let is_new = [R.ct(CtKey::STATE), R.is(&state::NEW.to_ne_bytes())];
    goto(is_new, chain)
}

/// `iifname "wf-ingress" meta iiftype ether ct original zone set ether saddr map @zones`
fn zone_of_entry(mesh: &str) -> Vec<Expr> {
    let mut exprs = is_device(MetaKey::INPUT_NAME, mesh).to_vec();
    exprs.extend([
        R.meta(MetaKey::INPUT_TYPE),
        R.is(&TYPE_ETHERNET.to_ne_bytes()),
        R.payload(PayloadBase::LINK, 6, 6),
        R.mapped(IngressSet::Zones.name()),
        Expr::SetCt {
            key: CtKey::ZONE,
            direction: Some(CtDirection::ORIGINAL),
            register: R,
        },
    ]);
    exprs
}

/// `ct direction reply goto replies`
fn if_reply() -> Vec<Expr> {
    let is_reply = [R.ct(CtKey::DIRECTION), R.is(&[CtDirection::REPLY.0])];
    goto(is_reply, REPLIES)
}

/// `meta mark set ct original zone map @replies`
fn mark_of_entry() -> Vec<Expr> {
    vec![
        R.ct_original(CtKey::ZONE),
        R.mapped(IngressSet::Replies.name()),
        R.set_meta(MetaKey::MARK),
    ]
}

/// `meta mark set ct original ip daddr map @sources4`
fn mark_of_source(family: Family) -> Vec<Expr> {
    let destination = match family {
        Family::V4 => CtKey::DESTINATION4,
        Family::V6 => CtKey::DESTINATION6,
    };
    let mut exprs = is_family(family).to_vec();
    exprs.extend([
        R.ct_original(destination),
        R.mapped(IngressSet::Sources(family).name()),
        R.set_meta(MetaKey::MARK),
    ]);
    exprs
}

/// `meta mark set MESH`
fn mark_from_mesh() -> Vec<Expr> {
    vec![
        R.constant(MARK_MESH.to_ne_bytes()),
        R.set_meta(MetaKey::MARK),
    ]
}

/// `ip saddr 127.0.0.0/8 goto drop-loopback`, or of the destination.
fn drop_loopback(offset: u32) -> Vec<Expr> {
    let mut exprs = is_family(Family::V4).to_vec();
    exprs.extend([
        R.payload(PayloadBase::NETWORK, offset, 1),
        R.is(&[LOOPBACK4]),
    ]);
    goto(exprs, DropReason::Loopback.chain())
}
