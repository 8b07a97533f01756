//! Tables of the host's namespace, which tracks the connections of gateway interfaces anyway.
//!
//! Containers are identified by their gateway addresses. On weft's gateway, the source filter guarantees these. On Docker's,
//! a table of family `bridge` does. Docker connects a container there after its last call to the plugin, so new ports are
//! held while a restricted container starts.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use weft_netns::nft::condition::{
    ROUTE_LOCAL, has_any, has_none, is_family, is_frame_of, is_not_device, is_tcp, state, status,
};
use weft_netns::nft::{
    CtKey, Expr, Hook, KeyType, MapData, MapTarget, MetaKey, PayloadBase, Register, TableContent,
    device_key, device_name, priority,
};
use weft_netns::{Family, octets};
use weft_overlay::names::{DOCKER_GATEWAY, HOST_END};

use super::sandbox::set_mark;
use super::{ARP, CLOSED, Check, Classes, R, Record, TableBuilder, classify, named, port_key};
use crate::Direction;
use crate::gateway::{GatewayPolicy, GuardedContainer, Passage};

/// Mark of the frames that may enter Docker's gateway while new ports are held.
const MARK_SETTLED: u32 = 0x0784;
/// Types of the routes that reach the host's programs: to its addresses, `RTN_BROADCAST`, `RTN_ANYCAST` and `RTN_MULTICAST`.
const ROUTES_TO_HOST: [u32; 4] = [ROUTE_LOCAL, 3, 4, 5];

const HELD: &str = "held";
const SETTLED: &str = "settled";
const PINNED: &str = "pinned";
const SOURCES: &str = "sources";
const RELAYED: &str = "relayed";
const PROVISIONAL: &str = "provisional";

/// The gateway interfaces of restricted containers.
#[derive(Clone, Debug, Default)]
pub struct GatewayInterfaces {
    /// The owner of each address; `None` if several containers claim it.
    pub owners: BTreeMap<IpAddr, Option<Arc<GuardedContainer>>>,
    /// Their ports of Docker's gateway, with the addresses.
    pub docker_ports: BTreeMap<String, Vec<IpAddr>>,
    /// While a restricted container awaits its port: the other ports of Docker's gateway.
    pub settled: Option<BTreeSet<String>>,
}

impl Passage {
    fn chain(self) -> &'static str {
        match self {
            Self::Egress => "egress",
            Self::ToHost => "to-host",
            Self::Published => "published",
            Self::FromHost => "from-host",
        }
    }

    /// Returns the passage of a record of the host's table.
    pub fn of(record: &Record) -> Option<Self> {
        Self::ALL.get(usize::from(record.tag)).copied()
    }

    fn classify(self, family: Family) -> [Expr; 3] {
        classify(
            own_address(self.direction(), family),
            &named(self.chain(), family),
        )
    }
}

fn own_address(direction: Direction, family: Family) -> Expr {
    match direction {
        Direction::From => R.destination_address(family),
        Direction::To => R.source_address(family),
    }
}

/// Returns the table of family `inet`.
pub fn inet_table(policy: &GatewayPolicy, interfaces: &GatewayInterfaces) -> TableContent {
    let mut table = TableBuilder::new(is_family).with_shared_sets();
    if interfaces.settled.is_some() {
        table.element(HELD, device_key(DOCKER_GATEWAY), MapData::Other);
    }
    let (mut classes, mut used) = (Classes::default(), BTreeSet::new());
    for (address, owner) in &interfaces.owners {
        let (family, key) = (Family::of(*address), octets(*address));
        for passage in Passage::ALL {
            let add = |owner: &Arc<GuardedContainer>| {
                policy.add_class(&mut classes, &owner.guard, passage)
            };
            let class = owner.as_ref().map_or(CLOSED, add);
            table.class_element(&named(passage.chain(), family), key.clone(), class);
            if class != CLOSED && used.insert(class) {
                table.permits(&classes, class);
            }
        }
        for port in owner.iter().flat_map(|owner| &owner.relayed) {
            let key = [&key[..], &port_key(port.protocol, port.number)].concat();
            table.element(&named(RELAYED, family), key, MapData::Other);
        }
        if owner
            .as_ref()
            .is_none_or(|owner| owner.guard.is_provisional())
        {
            table.element(&named(PROVISIONAL, family), key, MapData::Other);
        }
    }
    add_hold(&mut table);
    add_leaving(&mut table);
    add_entering(&mut table);
    table.content
}

/// Runs before all other chains, so that none sees the mark.
fn add_hold(table: &mut TableBuilder) {
    const HOLD: &str = "hold";
    table.map(HELD, &[KeyType::DEVICE], MapTarget::Nothing);
    table.filter(HOLD, Hook::PREROUTING, priority::RAW - 200);
    let is_settled = [R.meta(MetaKey::MARK), R.is(&MARK_SETTLED.to_ne_bytes())];
    table.rule(
        HOLD,
        &[
            &is_not_device(MetaKey::INPUT_NAME, DOCKER_GATEWAY),
            &[Expr::ACCEPT],
        ],
    );
    table.rule(HOLD, &[&is_settled, &set_mark(0), &[Expr::ACCEPT]]);
    table.rule(
        HOLD,
        &[&[R.meta(MetaKey::INPUT_NAME), R.is_in(HELD), Expr::DROP]],
    );
}

/// Adds a base chain that passes the new connections of restricted containers to a chain named after the direction.
fn add_entry(
    table: &mut TableBuilder,
    direction: Direction,
    passages: [Passage; 2],
    refusal: &Expr,
) {
    const SYN: u8 = 0x02;
    let (base, hook, order, device) = match direction {
        // Before destination NAT, so that a published port counts as a port of the host.
        Direction::To => (
            "leaving",
            Hook::PREROUTING,
            priority::DESTINATION_NAT - 15,
            MetaKey::INPUT_NAME,
        ),
        // Before source NAT, which hides the client.
        Direction::From => (
            "entering",
            Hook::POSTROUTING,
            priority::SOURCE_NAT - 10,
            MetaKey::OUTPUT_NAME,
        ),
    };
    let next = &direction.to_string();
    table.filter(base, hook, order);
    // Every packet of the host meets this rule, including those of the tunnels.
    let [own, of_docker] = [HOST_END, DOCKER_GATEWAY].map(|gateway| is_not_device(device, gateway));
    table.rule(base, &[&own, &of_docker, &[Expr::ACCEPT]]);
    table.rule(
        base,
        &[
            &has_any(CtKey::STATE, state::ESTABLISHED | state::RELATED),
            &[Expr::ACCEPT],
        ],
    );
    for family in Family::ALL {
        table.rule(
            base,
            &[
                &is_family(family),
                &passages[0].classify(family),
                &[Expr::goto(next)],
            ],
        );
    }
    table.chain(next);
    table.accept_discovery(next);
    table.rule(next, &[&has_none(CtKey::STATE, state::NEW), &[Expr::DROP]]);
    // The host would resume an ended connection, with either side as the client.
    let lacks_syn = [
        R.payload(PayloadBase::TRANSPORT, 13, 1),
        R.masked(&[SYN]),
        R.is(&[0]),
    ];
    table.rule(
        next,
        &[&is_tcp(), &lacks_syn, std::slice::from_ref(refusal)],
    );
    for passage in passages {
        for family in Family::ALL {
            table.class_map(&named(passage.chain(), family), KeyType::address(family));
            table.rule(
                passage.chain(),
                &[&is_family(family), &passage.classify(family)],
            );
        }
        let check = Check {
            chain: passage.chain(),
            direction,
            tag: passage as u8,
        };
        table.check(&check, refusal);
    }
}

fn add_leaving(table: &mut TableBuilder) {
    const REJECT: &str = "reject-client";
    let (direction, passages) = (Direction::To, [Passage::Egress, Passage::ToHost]);
    add_entry(table, direction, passages, &Expr::goto(REJECT));
    let chain = &direction.to_string();
    for kind in ROUTES_TO_HOST {
        let is_local = [Expr::RouteType { register: R }, R.is(&kind.to_ne_bytes())];
        table.rule(chain, &[&is_local, &[Expr::goto(Passage::ToHost.chain())]]);
    }
    table.rule(chain, &[&[Expr::goto(Passage::Egress.chain())]]);
    table.chain(REJECT);
    for family in Family::ALL {
        // The client repeats its packet, which may pass once the container is identified.
        let set = named(PROVISIONAL, family);
        table.map(&set, &[KeyType::address(family)], MapTarget::Nothing);
        table.rule(
            REJECT,
            &[
                &is_family(family),
                &[own_address(direction, family), R.is_in(&set), Expr::DROP],
            ],
        );
    }
    table.rule(REJECT, &[&is_tcp(), &[Expr::RejectReset]]);
    table.rule(REJECT, &[&[Expr::RejectPort]]);
}

fn add_entering(table: &mut TableBuilder) {
    let (direction, passages) = (Direction::From, [Passage::Published, Passage::FromHost]);
    add_entry(table, direction, passages, &Expr::DROP);
    let (chain, published) = (
        &direction.to_string(),
        [Expr::goto(Passage::Published.chain())],
    );
    table.rule(
        chain,
        &[&has_any(CtKey::STATUS, status::DESTINATION_NAT), &published],
    );
    for family in Family::ALL {
        let (set, after) = (named(RELAYED, family), family.address_len() / 4);
        table.map(
            &set,
            &[KeyType::address(family), KeyType::PROTOCOL, KeyType::PORT],
            MapTarget::Nothing,
        );
        let is_relayed = [
            R.destination_address(family),
            Register::slot(after).meta(MetaKey::L4PROTO),
            Register::slot(after + 1).destination_port(),
            R.is_in(&set),
        ];
        table.rule(chain, &[&is_family(family), &is_relayed, &published]);
    }
    let is_own = [
        Expr::SourceRouteType { register: R },
        R.is(&ROUTE_LOCAL.to_ne_bytes()),
    ];
    table.rule(chain, &[&is_own, &[Expr::goto(Passage::FromHost.chain())]]);
    table.rule(chain, &[&published]);
}

/// Returns the table of family `bridge`; `None` if Docker's gateway needs none.
pub fn bridge_table(interfaces: &GatewayInterfaces) -> Option<TableContent> {
    const FRAMES: &str = "frames";
    const BRIDGED: &str = "bridged";
    if interfaces.docker_ports.is_empty() && interfaces.settled.is_none() {
        return None;
    }
    let mut table = TableBuilder::new(is_frame_of);
    let is_in = |device, set| [R.meta(device), R.is_in(set)];
    table.filter(FRAMES, Hook::PREROUTING, priority::RAW);
    table.filter(BRIDGED, Hook::FORWARD, priority::RAW);
    for set in [SETTLED, PINNED] {
        table.map(set, &[KeyType::DEVICE], MapTarget::Nothing);
    }
    table.rule(
        FRAMES,
        &[
            &is_in(MetaKey::INPUT_NAME, SETTLED),
            &set_mark(MARK_SETTLED),
        ],
    );
    table.rule(
        FRAMES,
        &[&[
            R.meta(MetaKey::INPUT_NAME),
            R.is_not_in(PINNED),
            Expr::ACCEPT,
        ]],
    );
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
        table.rule(FRAMES, &[&is_frame_of(family), &is_own, &[Expr::ACCEPT]]);
    }
    table.rule(
        FRAMES,
        &[&[R.meta(MetaKey::PROTOCOL), R.is_not(&ARP), Expr::DROP]],
    );
    // Docker's gateway may also connect its containers, around their networks.
    for device in [MetaKey::INPUT_NAME, MetaKey::OUTPUT_NAME] {
        table.rule(BRIDGED, &[&is_in(device, PINNED), &[Expr::DROP]]);
    }
    for (port, addresses) in &interfaces.docker_ports {
        table.element(PINNED, device_key(port), MapData::Other);
        for address in addresses {
            let key = [device_key(port), octets(*address)].concat();
            table.element(&named(SOURCES, Family::of(*address)), key, MapData::Other);
        }
    }
    // The bridge's name keeps the set from being empty while ports are held.
    let settled = interfaces.settled.iter();
    for port in settled.flat_map(|ports| ports.iter().map(String::as_str).chain([DOCKER_GATEWAY])) {
        table.element(SETTLED, device_key(port), MapData::Other);
    }
    Some(table.content)
}

/// Returns [`GatewayInterfaces::settled`] of a table of family `bridge`.
pub fn settled_in(content: &TableContent) -> Option<BTreeSet<String>> {
    let elements = content.elements.get(SETTLED).filter(|it| !it.is_empty())?;
    Some(elements.keys().map(|key| device_name(key)).collect())
}
