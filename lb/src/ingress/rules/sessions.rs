//! Rules that preserve the host's connections from before connection tracking.

use weft_netns::nft::condition::{ROUTE_LOCAL, is_family, is_tcp};
use weft_netns::nft::{CompareOp, Expr, PayloadBase};

use super::R;
use crate::spec::Family;

/// Offset of the flags in a TCP header, and SYN among them (RFC 9293 section 3.1).
pub(super) const FLAGS_AT: u32 = 13;
pub(super) const SYN: u8 = 2;

/// `tcp flags & syn == 0 fib daddr type local socket transparent {0, 1} dnat ip to ip daddr`: preserves
/// connections that have a socket of the host. If connection tracking was not active before, it takes their
/// next packet for the first of a flow and would redirect it to a published port.
pub(super) fn keep(family: Family) -> Vec<Expr> {
    let mut exprs = is_family(family).to_vec();
    exprs.extend(has_syn(CompareOp::EQ));
    exprs.extend([
        Expr::RouteType { register: R },
        R.is(&ROUTE_LOCAL.to_ne_bytes()),
        Expr::Socket { register: R },
        R.destination_address(family),
        Expr::DestinationNat {
            family: family.into(),
            address: R,
            port: None,
        },
    ]);
    exprs
}

/// Whether a TCP segment has the SYN flag (`NE`) or not (`EQ`).
pub(super) fn has_syn(op: CompareOp) -> [Expr; 5] {
    let [load, is_tcp] = is_tcp();
    [
        load,
        is_tcp,
        R.payload(PayloadBase::TRANSPORT, FLAGS_AT, 1),
        R.masked(&[SYN]),
        R.compare(op, &[0]),
    ]
}

/// `@th,96,32 & 0x20000 != 0`: like [`has_syn`] without a call, but also matches packets of other protocols.
pub(super) fn syn_bit(op: CompareOp) -> [Expr; 3] {
    [
        R.payload(PayloadBase::TRANSPORT, FLAGS_AT - 1, 4),
        R.masked(&[0, SYN, 0, 0]),
        R.compare(op, &[0; 4]),
    ]
}
