//! Builds the forwarding filter of one IP version.

use std::collections::BTreeSet;

use weft_netns::nft::condition::{ROUTE_LOCAL, has_any, has_none, is_not_family, state, status};
use weft_netns::nft::{
    Chain, CtKey, Elements, Expr, Hook, KeyType, Map, MapTarget, MetaKey, Register, Rule,
    TableContent, device_key, device_name, priority, set_elements,
};

use super::Family;
use crate::host::firewall::{DOCKER_PREFIXES, device_bytes};
use crate::names::forwarding_table;

/// After source NAT: a translated packet shows that another program forwards it.
const PRIORITY: i32 = priority::SOURCE_NAT + 50;
/// Kinds of devices with which programs connect containers and guests.
const VIRTUAL: [&str; 2] = ["bridge", "veth"];
/// Name prefixes of weft's own devices.
const OWN: [&str; 2] = ["weft", "wf"];

const FORWARDED: &str = "forwarded";
const DROP: &str = "drop-forwarded";
const PRESENT: &str = "present";
const ROUTERS: &str = "routers";
const KINDS: &str = "virtual";
const R: Register = Register::R1;

/// Interfaces of the host at the time when weft enabled forwarding.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Interfaces {
    /// All interfaces. Those outside `routers` did not forward.
    pub(super) present: BTreeSet<String>,
    /// Interfaces that already forwarded.
    pub(super) routers: BTreeSet<String>,
}

impl Interfaces {
    /// Reads the interfaces from a table.
    pub(super) fn of(content: &TableContent) -> Self {
        let names = |set: &str| {
            let keys = { content.elements.get(set).into_iter() }.flat_map(Elements::keys);
            keys.map(|key| device_name(key)).collect()
        };
        Self {
            present: names(PRESENT),
            routers: names(ROUTERS),
        }
    }
}

/// Returns the number of dropped packets.
pub(super) fn dropped(content: &TableContent) -> u64 {
    content.dropped(DROP).packets
}

/// Returns the desired content of the table. `exposed`: Docker's bridges, if nothing else protects them.
///
/// ```text
/// table inet weft-forward4 {
///     set present { type ifname }      # interfaces when weft enabled forwarding
///     set routers { type ifname }      # those from which packets were forwarded already
///     set virtual { type ifname; elements = { "bridge", "veth" } }
///     chain forwarded {
///         type filter hook postrouting priority 150; policy accept;
///         meta nfproto != ipv4 accept
///         iif 0 accept                                 # sent by this host
///         ct state untracked accept                    # tunnels between members
///         oifname "docker0" ct state new ct status ! dnat goto drop-forwarded  # if exposed
///         iifname "weft*" accept                       # weft's own, and the same for "wf*"
///         oifname "weft*" accept
///         ct status snat,dnat accept                   # another program translates, and so forwards
///         fib saddr type local accept                  # tunnel of another program
///         iifname @routers accept
///         iifname != @present iifkind @virtual accept  # containers and guests of another program
///         oifname != @present oifkind @virtual accept
///         goto drop-forwarded
///     }
///     chain drop-forwarded { counter drop }
/// }
/// ```
pub(super) fn content(
    family: Family,
    interfaces: &Interfaces,
    exposed: Option<&BTreeSet<String>>,
) -> TableContent {
    let table = forwarding_table(family);
    let rule = |chain: &str, exprs| Rule::new(table, chain, exprs);
    let accept = |mut exprs: Vec<Expr>| {
        exprs.push(Expr::ACCEPT);
        rule(FORWARDED, exprs)
    };
    let unrelated = [
        is_not_family(family).to_vec(),
        vec![R.meta(MetaKey::INPUT_INDEX), R.is(&[0; 4])],
        has_any(CtKey::STATE, state::UNTRACKED).to_vec(),
    ];
    let mut passing = Vec::new();
    for name in [MetaKey::INPUT_NAME, MetaKey::OUTPUT_NAME] {
        passing.extend(OWN.map(|own| vec![R.meta(name), R.is(own.as_bytes())]));
    }
    let translated = status::SOURCE_NAT | status::DESTINATION_NAT;
    passing.extend([
        has_any(CtKey::STATUS, translated).to_vec(),
        vec![
            Expr::SourceRouteType { register: R },
            R.is(&ROUTE_LOCAL.to_ne_bytes()),
        ],
        vec![R.meta(MetaKey::INPUT_NAME), R.is_in(ROUTERS)],
    ]);
    for (name, kind) in [
        (MetaKey::INPUT_NAME, MetaKey::INPUT_KIND),
        (MetaKey::OUTPUT_NAME, MetaKey::OUTPUT_KIND),
    ] {
        let is_new = [R.meta(name), R.is_not_in(PRESENT)];
        let is_virtual = [R.meta(kind), R.is_in(KINDS)];
        passing.push([is_new, is_virtual].concat());
    }
    let mut rules = vec![rule(DROP, Expr::counted_drop())];
    rules.extend(unrelated.map(accept));
    let unpublished = exposed.into_iter().flat_map(unpublished);
    rules.extend(unpublished.map(|exprs| rule(FORWARDED, exprs)));
    rules.extend(passing.into_iter().map(accept));
    rules.push(rule(FORWARDED, vec![Expr::goto(DROP)]));
    let sets = [
        (PRESENT, names(&interfaces.present)),
        (ROUTERS, names(&interfaces.routers)),
        (KINDS, set_elements(VIRTUAL.map(device_key))),
    ];
    let set = |name| Map::new(table, name, &[KeyType::DEVICE], MapTarget::Nothing);
    TableContent {
        chains: vec![
            Chain::new(table, DROP),
            Chain::new(table, FORWARDED).at("filter", Hook::POSTROUTING, PRIORITY),
        ],
        maps: sets.iter().map(|(name, _)| set(name)).collect(),
        rules,
        elements: { sets.into_iter() }
            .map(|(name, elements)| (name.to_owned(), elements))
            .collect(),
    }
}

/// Returns the rules that drop connections to unpublished ports behind Docker's bridges, including future ones.
fn unpublished(bridges: &BTreeSet<String>) -> impl Iterator<Item = Vec<Expr>> {
    let to = |device: &str| vec![R.meta(MetaKey::OUTPUT_NAME), R.is(&device_bytes(device))];
    let future = DOCKER_PREFIXES.map(|prefix| [to(prefix), vec![R.is_not_in(PRESENT)]].concat());
    let known = bridges.iter().map(move |bridge| to(bridge));
    known.chain(future).map(|mut exprs| {
        exprs.extend(has_none(CtKey::STATE, state::ESTABLISHED | state::RELATED));
        exprs.extend(has_none(CtKey::STATUS, status::DESTINATION_NAT));
        exprs.push(Expr::goto(DROP));
        exprs
    })
}

fn names(names: &BTreeSet<String>) -> Elements {
    set_elements(names.iter().map(|name| device_key(name)))
}
