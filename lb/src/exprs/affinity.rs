//! Expressions for session affinity.
//!
//! A client is identified by its address and by the service's address or group. Its entry holds a backend number,
//! which identifies a backend together with the service's key.

use weft_netns::nft::{Expr, LearnOp, MetaKey, Register};

use super::{address_slots, clear_priority, destination_nat, load_service};
use crate::class::AffinityKey;
use crate::layout::TableMap;

const MS_PER_S: u64 = 1000;

/// `meta priority set ip saddr . ip daddr map @clients4`: loads the number of the client's backend, if it has one.
pub(crate) fn keep(affinity: AffinityKey) -> Vec<Expr> {
    let register = Register::slot(0);
    let mut exprs = load_client(affinity);
    exprs.extend([
        register.mapped(TableMap::Clients(affinity.family).name()),
        register.set_meta(MetaKey::PRIORITY),
    ]);
    exprs
}

/// `update @clients4 { ip saddr . ip daddr timeout 1h : meta priority } dnat ip to ip daddr . meta l4proto . th dport .
/// meta priority map @backends4`, if the backend still exists.
pub(crate) fn kept(affinity: AffinityKey) -> Vec<Expr> {
    let AffinityKey { family, place, .. } = affinity;
    let backend = number(affinity) + 1;
    let mut exprs = load_slot(affinity);
    exprs.push(
        Register::slot(0).mapped_to(TableMap::Backends(family).name(), Register::slot(backend)),
    );
    exprs.extend(load_client(affinity));
    exprs.extend([load_number(affinity), change(affinity, LearnOp::UPDATE)]);
    // The number is no longer needed.
    exprs.extend(clear_priority(number(affinity)));
    exprs.push(destination_nat(family, place, backend));
    exprs
}

/// `delete @clients4 { .. }`: removes the entry of a missing backend.
pub(crate) fn forget(affinity: AffinityKey) -> Vec<Expr> {
    let mut exprs = load_client(affinity);
    exprs.extend([load_number(affinity), change(affinity, LearnOp::DELETE)]);
    exprs
}

/// `meta priority set ip daddr . meta l4proto . th dport . meta priority map @picks4`: converts a slot number
/// to its backend's number.
pub(crate) fn learn(affinity: AffinityKey) -> Vec<Expr> {
    let register = Register::slot(0);
    let mut exprs = load_slot(affinity);
    exprs.extend([
        register.mapped(TableMap::Picks(affinity.family).name()),
        register.set_meta(MetaKey::PRIORITY),
    ]);
    exprs
}

/// `add @clients4 { .. }`, followed by the same as [`keep`]. Simultaneous first packets of a client therefore
/// all use the backend that was stored first. If the map is full, each packet uses its own selection.
pub(crate) fn learned(affinity: AffinityKey) -> Vec<Expr> {
    let mut exprs = load_client(affinity);
    exprs.extend([load_number(affinity), change(affinity, LearnOp::ADD)]);
    exprs.extend(keep(affinity));
    exprs
}

/// Returns the register of a client's backend number, which follows its key.
fn number(affinity: AffinityKey) -> u32 {
    2 * address_slots(affinity.family)
}

/// Loads the key of a client. A group stands in the first bytes of an address.
fn load_client(affinity: AffinityKey) -> Vec<Expr> {
    let family = affinity.family;
    let service = Register::slot(address_slots(family));
    let load = match affinity.memory.group {
        Some(group) => {
            let mut address = group.get().to_be_bytes().to_vec();
            address.resize(family.address_len() as usize, 0);
            service.constant(address)
        }
        None => service.destination_address(family),
    };
    vec![Register::slot(0).source_address(family), load]
}

/// Loads the key of the service, followed by the number in the packet's priority.
fn load_slot(affinity: AffinityKey) -> Vec<Expr> {
    let AffinityKey { family, place, .. } = affinity;
    let mut exprs = load_service(family, place);
    exprs.push(Register::slot(address_slots(family) + 2).meta(MetaKey::PRIORITY));
    exprs
}

fn load_number(affinity: AffinityKey) -> Expr {
    Register::slot(number(affinity)).meta(MetaKey::PRIORITY)
}

fn change(affinity: AffinityKey, op: LearnOp) -> Expr {
    let timeout_ms = match op {
        LearnOp::DELETE => 0,
        _ => u64::from(affinity.memory.seconds.get()) * MS_PER_S,
    };
    Expr::Learn {
        op,
        map: TableMap::Clients(affinity.family).name().to_owned(),
        register: Register::slot(0),
        data: Register::slot(number(affinity)),
        timeout_ms,
    }
}
