//! Expressions of nftables that replace a field of a datagram by the first register.

use weft_netns::Family;
use weft_netns::nft::{ChecksumUpdate, Expr, PayloadBase, Register, Rule, priority};

/// Priority in the output hook at which ESP gets the peer's address on the wire, and at which it then gets this host's.
/// Both precede connection tracking and all usual filters.
pub(crate) const PRIORITY_TO_WIRE: i32 = priority::RAW - 2;
pub(crate) const PRIORITY_FROM_VTEP: i32 = PRIORITY_TO_WIRE + 1;
/// Priority that follows all usual filters.
pub(crate) const PRIORITY_FILTERED: i32 = 30_000;
/// Priority in the input hook at which ESP gets this host's VTEP, and at which it then gets the peer's name. Routing,
/// the reverse path filter and the host's firewall have then judged the real addresses.
pub(crate) const PRIORITY_TO_VTEP: i32 = PRIORITY_FILTERED + 1;
pub(crate) const PRIORITY_FROM_WIRE: i32 = PRIORITY_TO_VTEP + 1;

/// Offsets of the addresses and the checksum in an IPv4 header (RFC 791 section 3.1).
pub(crate) const SOURCE: u32 = 12;
pub(crate) const DESTINATION: u32 = 16;
const HEADER_SUM: u32 = 10;
/// Offsets of the addresses in an IPv6 header (RFC 8200 section 3).
const SOURCE6: u32 = 8;
const DESTINATION6: u32 = 24;
/// Offsets in a UDP header (RFC 768).
pub(crate) const SOURCE_PORT: u32 = 0;
pub(crate) const DESTINATION_PORT: u32 = 2;
pub(crate) const UDP_SUM: u32 = 6;

/// Sets a port, and updates the checksum at the offset `sum`.
pub(crate) fn set_port(offset: u32, sum: Option<u32>) -> Expr {
    Expr::SetPayload {
        base: PayloadBase::TRANSPORT,
        offset,
        len: 2,
        register: Register::R1,
        sums: ChecksumUpdate {
            header: sum,
            pseudo_header: false,
        },
    }
}

/// Removes the UDP checksum of received ESP, whose own integrity check suffices.
///
/// When nftables changes an IPv6 address, it spoils the sum that connection tracking has computed for a card without
/// offload. The kernel would then drop the datagram, although its checksum is right.
pub(crate) fn clear_udp_sum() -> [Expr; 2] {
    [Register::R1.constant([0; 2]), set_port(UDP_SUM, None)]
}

/// Sets an IPv4 address.
pub(crate) fn set_address(offset: u32) -> Expr {
    write_address(
        offset,
        4,
        ChecksumUpdate {
            header: Some(HEADER_SUM),
            pseudo_header: true,
        },
    )
}

/// Sets an IPv4 address that a later rule restores, so that no checksum needs an update.
pub(crate) fn replace_address(offset: u32) -> Expr {
    write_address(
        offset,
        4,
        ChecksumUpdate {
            header: None,
            pseudo_header: false,
        },
    )
}

/// Sets the source address of either IP version.
pub(crate) fn set_source(family: Family) -> Expr {
    match family {
        Family::V4 => set_address(SOURCE),
        Family::V6 => set_address6(SOURCE6),
    }
}

/// Sets the destination address of either IP version.
pub(crate) fn set_destination(family: Family) -> Expr {
    match family {
        Family::V4 => set_address(DESTINATION),
        Family::V6 => set_address6(DESTINATION6),
    }
}

fn set_address6(offset: u32) -> Expr {
    write_address(
        offset,
        16,
        ChecksumUpdate {
            header: None,
            pseudo_header: true,
        },
    )
}

fn write_address(offset: u32, len: u32, sums: ChecksumUpdate) -> Expr {
    Expr::SetPayload {
        base: PayloadBase::NETWORK,
        offset,
        len,
        register: Register::R1,
        sums,
    }
}

/// Returns the rules of a chain that sets a port to a constant. A datagram without a checksum keeps none (RFC 768).
pub(crate) fn port_rules(table: &str, chain: &str, offset: u32, port: u16) -> [Rule; 2] {
    let register = Register::R1;
    let port = register.constant(port.to_be_bytes());
    let unsummed = vec![
        register.payload(PayloadBase::TRANSPORT, UDP_SUM, 2),
        register.is(&[0; 2]),
        port.clone(),
        set_port(offset, None),
        Expr::ACCEPT,
    ];
    let summed = vec![port, set_port(offset, Some(UDP_SUM))];
    [unsummed, summed].map(|exprs| Rule::new(table, chain, exprs))
}
