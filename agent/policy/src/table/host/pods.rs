//! The checks of pods. Their `to` lists concern the backend of a Service, so they follow kube-proxy's destination NAT.

use std::collections::BTreeSet;

use weft_netns::Family;
use weft_netns::nft::condition::{ROUTE_LOCAL, has_none, is_family, state};
use weft_netns::nft::{
    CtKey, Expr, Hook, KeyType, MapData, MapTarget, MetaKey, device_key, priority,
};

use super::{ENTERING_BASE, REJECT, add_passage, has_route};
use crate::gateway::Passage;
use crate::table::{R, TableBuilder, set_priority};

/// The host's interfaces in networks for pods.
const DEVICES: &str = "pod-devices";
const TRANSLATED: &str = "translated";
const DEFERRED_CHECK: &str = "deferred";
/// Priority of a packet that awaits its check.
const DEFERRED: [u8; 4] = u32::MAX.to_ne_bytes();

pub(super) fn is_pod_device(key: MetaKey) -> [Expr; 2] {
    [R.meta(key), R.is_in(DEVICES)]
}

/// Lets the first packets of restricted pods pass a chain that precedes destination NAT.
pub(super) fn defer(table: &mut TableBuilder, chain: &str) {
    let is_from_pod = is_pod_device(MetaKey::INPUT_NAME);
    table.rule(
        chain,
        &[&is_from_pod, &set_priority(DEFERRED), &[Expr::ACCEPT]],
    );
}

pub(super) fn add_checks(table: &mut TableBuilder, devices: &BTreeSet<String>) {
    table.map(DEVICES, &[KeyType::DEVICE], MapTarget::Nothing);
    for name in devices {
        table.element(DEVICES, device_key(name), MapData::Other);
    }
    table.filter(TRANSLATED, Hook::PREROUTING, priority::DESTINATION_NAT + 15);
    let is_not_deferred = [R.meta(MetaKey::PRIORITY), R.is_not(&DEFERRED)];
    table.rule(TRANSLATED, &[&is_not_deferred, &[Expr::ACCEPT]]);
    // Any program may give its own packets that priority.
    table.rule(
        TRANSLATED,
        &[&has_none(CtKey::STATE, state::NEW), &[Expr::ACCEPT]],
    );
    for family in Family::ALL {
        table.rule(
            TRANSLATED,
            &[
                &is_pod_device(MetaKey::INPUT_NAME),
                &is_family(family),
                &Passage::FromPod.classify(family),
                &[Expr::goto(DEFERRED_CHECK)],
            ],
        );
    }
    table.chain(DEFERRED_CHECK);
    table.rule(
        DEFERRED_CHECK,
        &[&has_route(ROUTE_LOCAL), &Passage::ToHost.goto()],
    );
    table.rule(DEFERRED_CHECK, &[&Passage::FromPod.goto()]);
    for family in Family::ALL {
        let (is_to_pod, remote) = (is_pod_device(MetaKey::OUTPUT_NAME), Passage::ToRemotePod);
        table.rule(
            ENTERING_BASE,
            &[
                &is_to_pod,
                &is_family(family),
                &remote.classify(family),
                &remote.goto(),
            ],
        );
    }
    add_passage(table, Passage::FromPod, &Expr::goto(REJECT));
    add_passage(table, Passage::ToPod, &Expr::DROP);
    add_passage(table, Passage::ToRemotePod, &Expr::DROP);
}
