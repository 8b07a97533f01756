//! Keeps decrypted datagrams out of ICMP errors.
//!
//! If no tunnel device listens yet, or the host's firewall rejects a decrypted datagram, the kernel sends the
//! peer an error that quotes it. ESP covers only the tunnel's port, so the quote would travel in clear text.

use etherparse::{IpNumber, Ipv4Header, Ipv6Header, UdpHeader};
use weft_netns::Family;
use weft_netns::nft::condition::is_not_device;
use weft_netns::nft::{Chain, Expr, MetaKey, PayloadBase, Rule, TableContent};

use super::{HostSpec, R, TABLE, rule};

/// Offset of the quoted packet in an ICMP error (RFC 792, RFC 4443 section 3).
const QUOTE: usize = 8;
/// The first word of a VXLAN header (RFC 7348 section 5).
const VXLAN_FLAGS: [u8; 4] = [0x08, 0, 0, 0];

/// How the ICMP of one IP version quotes a packet.
struct Quoting {
    chain: &'static str,
    protocol: IpNumber,
    /// Length of the quoted IP header. Tunnels use no options or extension headers.
    header_len: usize,
    /// Offset of the protocol in the quoted IP header.
    protocol_offset: usize,
}

impl Quoting {
    const fn of(family: Family) -> Self {
        match family {
            Family::V4 => Self {
                chain: "icmp4",
                protocol: IpNumber::ICMP,
                header_len: Ipv4Header::MIN_LEN,
                protocol_offset: 9,
            },
            Family::V6 => Self {
                chain: "icmp6",
                protocol: IpNumber::IPV6_ICMP,
                header_len: Ipv6Header::LEN,
                protocol_offset: 6,
            },
        }
    }
}

/// Adds rules to the chain `output` that drop ICMP messages which quote a datagram of an encrypted tunnel.
pub(super) fn add_rules(content: &mut TableContent, spec: &HostSpec) {
    for quoting in Family::ALL.map(Quoting::of) {
        let is_icmp = [R.meta(MetaKey::L4PROTO), R.is(&[quoting.protocol.0])];
        content.chains.push(Chain::new(TABLE, quoting.chain));
        content
            .rules
            .push(rule("output", [&is_icmp], quoting.chain));
        // The host's firewall may see a decrypted datagram with the port of ESP.
        for port in [spec.inner_port, spec.esp_port] {
            let exprs = [
                &quotes(quoting.protocol_offset, &[IpNumber::UDP.0])[..],
                &quotes(quoting.header_len + 2, &port.to_be_bytes()),
                &quotes(quoting.header_len + UdpHeader::LEN, &VXLAN_FLAGS),
                // The kernel tells its own tunnel devices about the path's MTU.
                &is_not_device(MetaKey::OUTPUT_NAME, "lo"),
                &[Expr::DROP],
            ];
            let dropping = Rule::new(TABLE, quoting.chain, exprs.concat());
            content.rules.push(dropping);
        }
    }
}

/// Matches if the quoted packet has these bytes at an offset.
fn quotes(offset: usize, bytes: &[u8]) -> [Expr; 2] {
    let number = |value: usize| u32::try_from(value).unwrap_or(u32::MAX);
    let load = R.payload(
        PayloadBase::TRANSPORT,
        number(QUOTE + offset),
        number(bytes.len()),
    );
    [load, R.is(bytes)]
}
