//! Rules for packets forwarded from and to the gateway and the mesh.

use ipnet::IpNet;
use weft_netns::nft::condition::{
    has_any, has_none, is_device, is_not_device, source_is, state, status,
};
use weft_netns::nft::{CompareOp, CtKey, Expr, MetaKey};

use super::sessions::{has_syn, syn_bit};
use super::{ChainRule, DropReason, FITTING, FORWARD, LEAVING, R, goto};
use crate::ingress::layout::IngressSet;
use crate::ingress::spec::IngressSpec;

pub(super) fn rules(spec: &IngressSpec) -> Vec<ChainRule> {
    let devices = [
        (MetaKey::OUTPUT_NAME, &spec.gateway_if),
        (MetaKey::INPUT_NAME, &spec.gateway_if),
        (MetaKey::OUTPUT_NAME, &spec.mesh_if),
    ];
    let mut rules = Vec::from(devices.map(|(key, name)| (FITTING, fit_segment(key, name))));
    rules.extend(leaving(spec).into_iter().map(|exprs| (LEAVING, exprs)));
    rules.extend(forward(spec).into_iter().map(|exprs| (FORWARD, exprs)));
    rules
}

/// Rules for packets from legs. The host may be in container networks, which are reachable only through
/// published ports.
fn leaving(spec: &IngressSpec) -> Vec<Vec<Expr>> {
    let legs = [spec.gateway4.map(IpNet::V4), spec.gateway6.map(IpNet::V6)];
    let mut rules: Vec<Vec<Expr>> = { legs.into_iter().flatten() }
        .map(|legs| goto(source_is(CompareOp::NE, legs), DropReason::Foreign.chain()))
        .collect();
    let mut unpublished = has_none(CtKey::STATUS, status::DESTINATION_NAT).to_vec();
    unpublished.extend([
        R.meta(MetaKey::OUTPUT_NAME),
        R.is_in(IngressSet::Networks.name()),
    ]);
    rules.push(goto(unpublished, DropReason::NotPublished.chain()));
    rules
}

fn forward(spec: &IngressSpec) -> Vec<Vec<Expr>> {
    const FLOW: u32 = state::ESTABLISHED | state::RELATED;
    let ending = |conditions: &[Expr], last| [conditions, &[last]].concat();
    let from_gateway = is_device(MetaKey::INPUT_NAME, &spec.gateway_if);
    let elsewhere = spec
        .devices()
        .flat_map(|name| is_not_device(MetaKey::OUTPUT_NAME, name));
    let mut rules = vec![
        ending(&syn_bit(CompareOp::NE), Expr::jump(FITTING)),
        ending(&from_gateway, Expr::jump(LEAVING)),
        ending(&has_any(CtKey::STATE, FLOW), Expr::ACCEPT),
        elsewhere.chain([Expr::ACCEPT]).collect(),
    ];
    rules.extend(spec.meshes().map(|mesh| {
        let from_mesh = is_device(MetaKey::INPUT_NAME, mesh);
        let no_entry = [R.ct_original(CtKey::ZONE), R.is(&[0; 4])];
        goto([from_mesh, no_entry].concat(), DropReason::NoEntry.chain())
    }));
    rules.extend([
        ending(
            &has_any(CtKey::STATUS, status::DESTINATION_NAT),
            Expr::ACCEPT,
        ),
        goto([], DropReason::NotPublished.chain()),
    ]);
    rules
}

/// `oifname DEVICE tcp flags syn tcp option maxseg size set rt mtu`: clamps the MSS to the path MTU, because many
/// firewalls drop the ICMP messages that path MTU discovery needs (RFC 2923 section 2.1).
fn fit_segment(key: MetaKey, device: &str) -> Vec<Expr> {
    let mut exprs = is_device(key, device).to_vec();
    exprs.extend(has_syn(CompareOp::NE));
    exprs.extend([
        Expr::RouteSegment { register: R },
        Expr::NetworkOrder {
            len: 2,
            register: R,
        },
        Expr::LowerSegment { register: R },
    ]);
    exprs
}
