//! Conditions of rules, as `nft` writes them. All use the first register.

use ipnet::IpNet;

use super::build::device_key;
use super::expr::{CompareOp, CtKey, Expr, MetaKey, Register};
use crate::{Family, octets};

const R: Register = Register::R1;
/// `IPPROTO_TCP`.
pub const TCP: u8 = 6;
/// `IPPROTO_UDP`.
pub const UDP: u8 = 17;

/// `RTN_LOCAL`: type of the routes to the host's own addresses.
pub const ROUTE_LOCAL: u32 = 2;

/// Bits of [`CtKey::STATE`] (`NF_CT_STATE_BIT`).
pub mod state {
    /// Packet that fits no flow and starts none.
    pub const INVALID: u32 = 1;
    /// Packet of a flow with replies.
    pub const ESTABLISHED: u32 = 1 << 1;
    /// First packet of a flow that belongs to another, or an ICMP error.
    pub const RELATED: u32 = 1 << 2;
    /// First packet of a flow.
    pub const NEW: u32 = 1 << 3;
    /// Packet without connection tracking.
    pub const UNTRACKED: u32 = 1 << 6;
}

/// Bits of [`CtKey::STATUS`] (`IPS_*`).
pub mod status {
    /// The flow has packets in both directions.
    pub const SEEN_REPLY: u32 = 1 << 1;
    /// An earlier packet of the flow has passed.
    pub const CONFIRMED: u32 = 1 << 3;
    /// The flow's source is rewritten.
    pub const SOURCE_NAT: u32 = 1 << 4;
    /// The flow's destination is rewritten.
    pub const DESTINATION_NAT: u32 = 1 << 5;
}

/// The flags of a TCP header (RFC 9293 section 3.1).
pub mod tcp {
    /// Their offset.
    pub const FLAGS: u32 = 13;
    /// Opens a connection.
    pub const SYN: u8 = 0x02;
    /// Resets it.
    pub const RST: u8 = 0x04;
    /// The acknowledgement number is valid.
    pub const ACK: u8 = 0x10;
}

/// `meta nfproto ipv4`
pub fn is_family(family: Family) -> [Expr; 2] {
    [R.meta(MetaKey::NFPROTO), R.is(&[protocol(family)])]
}

/// `meta protocol ip`, for the frames of a bridge.
pub fn is_frame_of(family: Family) -> [Expr; 2] {
    [
        R.meta(MetaKey::PROTOCOL),
        R.is(&family.ether_type().to_be_bytes()),
    ]
}

/// `meta nfproto != ipv4`
pub fn is_not_family(family: Family) -> [Expr; 2] {
    [R.meta(MetaKey::NFPROTO), R.is_not(&[protocol(family)])]
}

/// `NFPROTO_IPV4`, `NFPROTO_IPV6`.
const fn protocol(family: Family) -> u8 {
    match family {
        Family::V4 => 2,
        Family::V6 => 10,
    }
}

/// `meta l4proto tcp`
pub fn is_tcp() -> [Expr; 2] {
    [R.meta(MetaKey::L4PROTO), R.is(&[TCP])]
}

/// `meta l4proto udp`
pub fn is_udp() -> [Expr; 2] {
    [R.meta(MetaKey::L4PROTO), R.is(&[UDP])]
}

/// `udp dport PORT`
pub fn is_udp_to(port: u16) -> [Expr; 4] {
    let [load, is_udp] = is_udp();
    let is_port = R.is(&port.to_be_bytes());
    [load, is_udp, R.destination_port(), is_port]
}

/// `iifname "weft-gw"`, or `oifname`.
pub fn is_device(key: MetaKey, name: &str) -> [Expr; 2] {
    [R.meta(key), R.is(&device_key(name))]
}

/// `iifname != "weft-gw"`, or `oifname`.
pub fn is_not_device(key: MetaKey, name: &str) -> [Expr; 2] {
    [R.meta(key), R.is_not(&device_key(name))]
}

/// Matches if any of the bits is set in a property of the flow.
pub fn has_any(key: CtKey, bits: u32) -> [Expr; 3] {
    [R.ct(key), R.masked(&bits.to_ne_bytes()), R.is_not(&[0; 4])]
}

/// Matches if none of the bits is set in a property of the flow.
pub fn has_none(key: CtKey, bits: u32) -> [Expr; 3] {
    [R.ct(key), R.masked(&bits.to_ne_bytes()), R.is(&[0; 4])]
}

/// `ip saddr PREFIX`, or `!=`; both match only the prefix's family.
pub fn source_is(op: CompareOp, prefix: IpNet) -> Vec<Expr> {
    compare_prefix(Register::source_address, op, prefix)
}

/// `ip daddr PREFIX`, or `!=`; both match only the prefix's family.
pub fn destination_is(op: CompareOp, prefix: IpNet) -> Vec<Expr> {
    compare_prefix(Register::destination_address, op, prefix)
}

fn compare_prefix(
    load: impl FnOnce(Register, Family) -> Expr,
    op: CompareOp,
    prefix: IpNet,
) -> Vec<Expr> {
    let family = Family::of(prefix.addr());
    let mut exprs = is_family(family).to_vec();
    exprs.push(load(R, family));
    if prefix.prefix_len() < prefix.max_prefix_len() {
        exprs.push(R.masked(&octets(prefix.netmask())));
    }
    exprs.push(R.compare(op, &octets(prefix.network())));
    exprs
}
