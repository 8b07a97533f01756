//! Source address translation in the postrouting hook.

use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;
use weft_netns::nft::condition::{has_any, is_device, is_family, source_is, status};
use weft_netns::nft::{CompareOp, CtKey, Expr, MetaKey, Register};
use weft_netns::octets;

use super::{ChainRule, POSTROUTING, R, TO_GATEWAY, TO_MESH, destination_key, goto};
use crate::ingress::layout::IngressSet;
use crate::ingress::spec::IngressSpec;
use crate::spec::Family;

/// New source address of a packet.
#[derive(Clone, Copy, Debug)]
enum SnatAddress {
    /// This address.
    Address(IpAddr),
    /// An address of the output device.
    Device,
}

impl SnatAddress {
    fn rewrite(self) -> Vec<Expr> {
        let Self::Address(address) = self else {
            return vec![Expr::Masquerade];
        };
        vec![
            R.constant(octets(address)),
            Expr::SourceNat {
                family: Family::of(address).into(),
                address: R,
            },
        ]
    }
}

pub(super) fn rules(spec: &IngressSpec) -> Vec<ChainRule> {
    let towards = |name: &str, chain| {
        let is_output = is_device(MetaKey::OUTPUT_NAME, name);
        (POSTROUTING, goto(is_output, chain))
    };
    let mut rules = Vec::from_iter(spec.meshes().map(|mesh| towards(mesh, TO_MESH)));
    rules.push(towards(&spec.gateway_if, TO_GATEWAY));
    let legs = [spec.gateway4.map(IpNet::V4), spec.gateway6.map(IpNet::V6)];
    let mesh = [spec.mesh4.map(IpAddr::V4), spec.mesh6.map(IpAddr::V6)];
    for ((family, legs), mesh) in Family::ALL.into_iter().zip(legs).zip(mesh) {
        let without_way_back = || [Some(loopback(family)), legs].into_iter().flatten();
        if let Some(address) = mesh {
            let source = SnatAddress::Address(address);
            let returning = match family {
                Family::V4 => spec.returning4.map(IpAddr::V4),
                Family::V6 => spec.returning6.map(IpAddr::V6),
            };
            let returning = returning.map_or(source, SnatAddress::Address);
            let peers = [in_peers(family), returning.rewrite()].concat();
            let prefixes = without_way_back().map(|prefix| from_prefix(prefix, source));
            let rewritten = [prefixes.collect(), vec![from_any(source), peers]].concat();
            rules.extend(rewritten.into_iter().map(|exprs| (TO_MESH, exprs)));
            rules.extend(from_any_at(spec, family, source).map(|exprs| (TO_MESH, exprs)));
        }
        let prefixes = without_way_back().map(|prefix| from_prefix(prefix, SnatAddress::Device));
        rules.extend(prefixes.map(|exprs| (TO_GATEWAY, exprs)));
        rules.extend(
            from_any_at(spec, family, SnatAddress::Device).map(|exprs| (TO_GATEWAY, exprs)),
        );
    }
    rules.push((TO_GATEWAY, from_any(SnatAddress::Device)));
    // Egress: legs are not routable outside the host.
    let outward = { legs.into_iter().flatten() }.map(|legs| from_prefix(legs, SnatAddress::Device));
    rules.extend(outward.map(|exprs| (POSTROUTING, exprs)));
    rules
}

/// `ip saddr PREFIX snat ip to ADDRESS`
fn from_prefix(prefix: IpNet, source: SnatAddress) -> Vec<Expr> {
    [source_is(CompareOp::EQ, prefix), source.rewrite()].concat()
}

/// `ct status dnat meta l4proto . ct original proto-dst @rewritten masquerade`
fn from_any(source: SnatAddress) -> Vec<Expr> {
    let mut exprs = has_any(CtKey::STATUS, status::DESTINATION_NAT).to_vec();
    exprs.extend([
        R.meta(MetaKey::L4PROTO),
        Register::slot(1).ct_original(CtKey::DESTINATION_PORT),
        R.is_in(IngressSet::Rewritten.name()),
    ]);
    exprs.extend(source.rewrite());
    exprs
}

/// `ct status dnat meta l4proto . ct original proto-dst . ct original ip daddr @rewritten-at4 masquerade`
fn from_any_at(spec: &IngressSpec, family: Family, source: SnatAddress) -> Option<Vec<Expr>> {
    let mut exprs = [
        &is_family(family)[..],
        &has_any(CtKey::STATUS, status::DESTINATION_NAT),
    ]
    .concat();
    exprs.extend([
        R.meta(MetaKey::L4PROTO),
        Register::slot(1).ct_original(CtKey::DESTINATION_PORT),
        Register::slot(2).ct_original(destination_key(family)),
        R.is_in(IngressSet::RewrittenAt(family).name()),
    ]);
    exprs.extend(source.rewrite());
    (!spec.snat_at.is_empty()).then_some(exprs)
}

/// `ip saddr . ip daddr @peers4`
fn in_peers(family: Family) -> Vec<Expr> {
    let second = Register::slot(family.address_len() / 4);
    let mut exprs = is_family(family).to_vec();
    exprs.extend([
        R.source_address(family),
        second.destination_address(family),
        R.is_in(IngressSet::Peers(family).name()),
    ]);
    exprs
}

fn loopback(family: Family) -> IpNet {
    match family {
        Family::V4 => IpNet::new_assert([127, 0, 0, 0].into(), 8),
        Family::V6 => IpNet::from(IpAddr::from(Ipv6Addr::LOCALHOST)),
    }
}
