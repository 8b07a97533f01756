//! Expressions of the table's rules.

mod affinity;

use std::num::NonZeroU32;
use std::ops::Range;

use weft_netns::nft::condition::{ROUTE_LOCAL, is_family, is_tcp};
use weft_netns::nft::{CompareOp, Expr, MetaKey, Register, priority};
use weft_netns::octets;

pub(crate) use affinity::{forget, keep, kept, learn, learned};

use crate::class::{ClientMemory, Pick, ServiceKeyKind};
use crate::layout::TableMap;
use crate::spec::Family;

/// Hash seeds, identical on every node, so that all nodes select the same backend for a flow. For published
/// ports, the ingress node first selects a node, which then selects one of its backends. The first selection
/// has a separate seed: with a common one, a node would only use those backends whose hashes coincide with
/// its own selection.
const HASH_SEED: u32 = 0x7765_6674;
const HASH_SEED_LOCAL: u32 = 0x7765_6675;

/// Priority of the chains that set marks: after `NF_IP_PRI_MANGLE`, where other programs set marks or restore
/// them from the connection, and before DNAT.
pub(crate) const PRIORITY_MARK: i32 = priority::MANGLE + 10;

/// `meta priority set ip daddr . meta l4proto . th dport map @services4`, followed by `meta priority vmap
/// @classes`. Packets without a service pass unchanged. Storing the class in the priority keeps `nft list`
/// working, which fails if the result of one lookup is the key of the next.
pub(crate) fn dispatch(family: Family, place: ServiceKeyKind) -> Vec<Expr> {
    let register = Register::slot(0);
    let mut exprs = is_family(family).to_vec();
    if place == ServiceKeyKind::Local {
        exprs.push(Expr::RouteType { register });
        exprs.push(register.is(&ROUTE_LOCAL.to_ne_bytes()));
    }
    exprs.extend(load_service(family, place));
    exprs.extend([
        register.mapped(TableMap::Services(family).name()),
        register.set_meta(MetaKey::PRIORITY),
        register.meta(MetaKey::PRIORITY),
        Expr::VerdictMap {
            map: TableMap::Classes.name().to_owned(),
            register,
        },
    ]);
    exprs
}

/// `meta priority set numgen random mod 3`: returns rules of which the first that matches stores a slot number in the
/// packet's priority. For protocols without ports, the hash covers the bytes at the same position.
pub(crate) fn pick(
    family: Family,
    place: ServiceKeyKind,
    pick: Pick,
    slots: u16,
    first_turn: u32,
) -> Vec<Vec<Expr>> {
    let modulus = u32::from(slots);
    // After two addresses.
    let register = Register::slot(8);
    let seed = match (pick, place) {
        // Both selections of a published port must agree on a client.
        (Pick::Client(memory), _) => memory.group.map_or(HASH_SEED, NonZeroU32::get),
        (_, ServiceKeyKind::Local) => HASH_SEED_LOCAL,
        (_, ServiceKeyKind::Address | ServiceKeyKind::Port) => HASH_SEED,
    };
    let hash = |slots: u32| Expr::Hash {
        source: Register::slot(0),
        len: 4 * slots,
        modulus,
        seed: Some(seed),
        register,
    };
    let address_slots = address_slots(family);
    let address = Register::slot(0).source_address(family);
    let second = Register::slot(address_slots);
    let mut rules = match pick {
        Pick::Random => vec![vec![Expr::Random { modulus, register }]],
        Pick::RoundRobin => turns(modulus, first_turn, register),
        Pick::Client(ClientMemory { group: None, .. }) => {
            let service = second.destination_address(family);
            vec![vec![address, service, hash(2 * address_slots)]]
        }
        Pick::Source | Pick::Client(_) => vec![vec![address, hash(address_slots)]],
        Pick::Flow => vec![vec![address, second.source_port(), hash(address_slots + 1)]],
    };
    for exprs in &mut rules {
        exprs.push(register.set_meta(MetaKey::PRIORITY));
    }
    rules
}

/// Counts through the slots, beginning with `first`. A counter always starts at 0, and rules cannot calculate. So one
/// counter covers the slots from `first` on, another those before it, and a third selects one of the two.
fn turns(slots: u32, first: u32, register: Register) -> Vec<Vec<Expr>> {
    let count = |range: Range<u32>| Expr::Counted {
        modulus: range.end - range.start,
        offset: range.start,
        register,
    };
    if first == 0 {
        return vec![vec![count(0..slots)]];
    }
    let upper = vec![
        count(0..slots),
        Expr::NetworkOrder { len: 4, register },
        register.compare(CompareOp::LT, &(slots - first).to_be_bytes()),
        count(first..slots),
    ];
    vec![upper, vec![count(0..first)]]
}

/// `dnat ip to ip daddr . meta l4proto . th dport . meta priority map @backends4`; then clears the priority.
pub(crate) fn rewrite(family: Family, place: ServiceKeyKind) -> Vec<Expr> {
    let slot = address_slots(family) + 2;
    let mut exprs = load_service(family, place);
    exprs.push(Register::slot(slot).meta(MetaKey::PRIORITY));
    exprs.extend(clear_priority(slot + 1));
    exprs.extend([
        Register::slot(0).mapped(TableMap::Backends(family).name()),
        destination_nat(family, place, 0),
    ]);
    exprs
}

/// `ct timeout set 0.0.0.0 . meta l4proto . 0 map @idle4`: the timeout of services without their own.
pub(crate) fn usual_idle(family: Family) -> Vec<Expr> {
    let address = Register::slot(0).constant(octets(family.unspecified()));
    set_timeout(family, all_ports(family, address))
}

/// `ct timeout set ip daddr . meta l4proto . th dport map @idle4`, if the service has an idle timeout.
pub(crate) fn idle(family: Family, place: ServiceKeyKind) -> Vec<Expr> {
    let key = match place {
        ServiceKeyKind::Address => all_ports(family, Register::slot(0).destination_address(family)),
        ServiceKeyKind::Port | ServiceKeyKind::Local => load_service(family, place),
    };
    set_timeout(family, key)
}

/// Loads the key of a timeout for all ports of the packet's protocol.
fn all_ports(family: Family, address: Expr) -> Vec<Expr> {
    let protocol = address_slots(family);
    vec![
        address,
        Register::slot(protocol).meta(MetaKey::L4PROTO),
        Register::slot(protocol + 1).constant([0; 4]),
    ]
}

fn set_timeout(family: Family, mut key: Vec<Expr>) -> Vec<Expr> {
    key.push(Expr::SetTimeout {
        map: TableMap::Idles(family).name().to_owned(),
        register: Register::slot(0),
    });
    key
}

/// `meta priority set 0`, through a free register slot.
fn clear_priority(slot: u32) -> [Expr; 2] {
    let register = Register::slot(slot);
    [
        register.constant([0; 4]),
        register.set_meta(MetaKey::PRIORITY),
    ]
}

/// Rewrites the destination to the backend loaded from slot `first` on.
fn destination_nat(family: Family, place: ServiceKeyKind, first: u32) -> Expr {
    let port = first + address_slots(family);
    Expr::DestinationNat {
        family: family.into(),
        address: Register::slot(first),
        port: (place != ServiceKeyKind::Address).then_some(Register::slot(port)),
    }
}

/// `meta l4proto tcp reject with tcp reset`, `reject with icmpx port-unreachable`. Local programs that
/// connect over IPv6 would notice the ICMP error only after a second, hence the TCP reset.
pub(crate) fn refusal() -> Vec<Vec<Expr>> {
    let [load, is_tcp] = is_tcp();
    vec![
        vec![load, is_tcp, Expr::RejectReset],
        vec![Expr::RejectPort],
    ]
}

/// Loads the key of a service: address, protocol, port. Parts that do not apply to
/// `place` are zero.
fn load_service(family: Family, place: ServiceKeyKind) -> Vec<Expr> {
    let zero = |slots: u32, slot| Register::slot(slot).constant(vec![0; 4 * slots as usize]);
    let protocol = address_slots(family);
    let address = match place {
        ServiceKeyKind::Local => zero(address_slots(family), 0),
        ServiceKeyKind::Port | ServiceKeyKind::Address => {
            Register::slot(0).destination_address(family)
        }
    };
    let rest = match place {
        ServiceKeyKind::Address => vec![zero(2, protocol)],
        ServiceKeyKind::Port | ServiceKeyKind::Local => vec![
            Register::slot(protocol).meta(MetaKey::L4PROTO),
            Register::slot(protocol + 1).destination_port(),
        ],
    };
    [vec![address], rest].concat()
}

/// Returns the number of registers that an address takes.
const fn address_slots(family: Family) -> u32 {
    family.address_len() / 4
}
