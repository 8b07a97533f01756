//! Names and numbers of the gateway's kernel objects, by which weft recognises them.

use std::net::{IpAddr, Ipv6Addr};

use ipnet::Ipv6Net;
use weft_netns::{NamespaceIdentity, fnv1a_64};

pub use crate::names::{HOST_END, PROTOCOL};

/// Name of a leg's interface in its container.
pub const LEG: &str = "wfgw";

/// Hub end of the host's gateway interface.
pub const UPLINK: &str = "uplink";

/// Prefix of the gateway's IPv6 addresses on every node: a unique local prefix (RFC 4193) whose digits
/// spell "weft".
pub const SUBNET6: Ipv6Net =
    Ipv6Net::new_assert(Ipv6Addr::new(0xfd77, 0x6566, 0x7400, 0, 0, 0, 0, 0), 64);

/// Like [`PROTOCOL`], in a container. The numbers differ because a container that runs weft itself is
/// both a container of the outer weft and the host of the inner one.
pub const LEG_PROTOCOL: u8 = 120;

/// Highest node number: it occupies 12 bits of the packet mark.
pub const NODE_MAX: u16 = 0x0fff;

/// Mark of packets that return through another node, without the node's number.
///
/// Weft's packet marks are compared as a whole, because other programs test single bits: portmap and
/// netavark `0x2000`, kube-proxy `0x4000` and `0x8000`, Tailscale `0x00ff0000`, Calico `0xffff0000`.
/// Weft's marks use none of these bits.
pub const MARK_NODES: u32 = 0x1000;

/// Mark of packets for the encrypted mesh. Those that return through another node have its number added.
pub const MARK_ENCRYPTED: u32 = 0x0800;

/// Highest node number that fits [`MARK_ENCRYPTED`].
pub const ENCRYPTED_NODE_MAX: u16 = 0x07ff;

/// Mark of IPv6 packets that enter through the encrypted mesh.
pub const MARK_DECRYPTED: u32 = 0x0785;

/// Mark of packets that enter through the mesh.
pub const MARK_MESH: u32 = 0x0700;

/// Mark, in a container, of replies that leave through its leg but have another source address.
pub const MARK_LEG: u32 = MARK_MESH;

/// Marks of replies from host addresses that have their own routing rules.
pub const MARK_SOURCES: std::ops::RangeInclusive<u32> = 0x0701..=0x077f;

/// Mark of replies to outside clients whose addresses lie in a subnet of weft's own interfaces.
pub const MARK_OUTSIDE: u32 = 0x0781;

/// Routing table, in the host's namespace, for those clients.
pub const OUTSIDE_TABLE: u32 = TABLE_BASE + NODE_MAX as u32 + 1;

/// Routing table, in a container, for packets from its leg's address.
pub const LEG_TABLE: u32 = 0x7767_0000;

/// Priority of the rule for [`LEG_TABLE`]: after the local table, before the rules that VPN clients add
/// before the main table (Tailscale from 5210, wg-quick 32764).
pub const LEG_PRIORITY: u32 = 119;

/// Priority of the rules for UDP replies without a source address yet that look up the main table
/// without its default routes: for clients in the container's own networks.
pub const ANSWERS_NEAR: u32 = LEG_PRIORITY + 1;

/// Priority of the rules that look up [`LEG_TABLE`] for all other such replies.
pub const ANSWERS_FAR: u32 = ANSWERS_NEAR + 1;

/// Metric of a container's default routes through its leg. It is high, so that a third-party default
/// route takes precedence and is not rejected as a duplicate.
pub const EGRESS_METRIC: u32 = 0x7767;

/// Priority of the rules for a firewall's reverse path filter of IPv6.
pub const RULES_REVERSE: u32 = RULES_GATE - 1;
/// Priority of the first rule of the tree, for packets with a node's mark. The kernel evaluates
/// rules sequentially, at 8 to 9 ns each here. They therefore form a tree of three levels over the hex
/// digits of the node number, in which a packet meets at most 48 rules and usually fewer than 20. A
/// packet without a node's mark meets two or three rules, the last of which ([`RULES_SKIP`]) skips the tree.
/// Rules at the same position in the tree share a priority: a `goto` continues with the first rule of a
/// priority, even when individual rules are added or removed.
pub const RULES_GATE: u32 = 199;
/// Priority of the rule for all other packets.
pub const RULES_SKIP: u32 = 500;
/// Priority of the rules for the first digit, one rule per digit.
pub const RULES_DIGIT1: u32 = RULES_SKIP + 1;
/// First priority for the second digit: one priority per first digit, with one rule per second digit.
pub const RULES_DIGIT2: u32 = RULES_DIGIT1 + 1;
/// First priority for the nodes: one priority per pair of leading digits, with one rule per node.
pub const RULES_NODES: u32 = RULES_DIGIT2 + 16;
/// Priority of the rule at the end of the tree, which does nothing.
pub const RULES_END: u32 = RULES_NODES + 256;
/// Priority of the rules for [`OUTSIDE_TABLE`].
pub const RULES_OUTSIDE: u32 = RULES_END + 1;
/// Priority of the rule for clients to which the host has no route: after the host's own rules (the
/// last is 32767).
pub const RULES_LAST: u32 = 33_000;

const TABLE_BASE: u32 = 0x7766_0000;
const ENCRYPTED_TABLE_BASE: u32 = TABLE_BASE + 0x2000;
const PORT_PREFIX: &str = "wfg";
const PORT_DIGITS: usize = 12;

/// Returns the routing table, in the host's namespace, for replies that return through a node.
pub fn table(node: u16) -> u32 {
    TABLE_BASE + u32::from(node)
}

/// Like [`table`], for the encrypted mesh. The table of number 0 leads to the nodes' own addresses.
pub fn encrypted_table(node: u16) -> u32 {
    ENCRYPTED_TABLE_BASE + u32::from(node)
}

/// Returns the routing table, in the host's namespace, that routes to any client through the mesh.
pub const fn clients_table() -> u32 {
    TABLE_BASE
}

/// Returns the mark of packets that return through a node.
pub const fn mark(node: u16) -> u32 {
    MARK_NODES | node as u32
}

/// Returns the mask for the mark of packets that return through a node, without the last `digits` hex
/// digits.
pub const fn mark_mask(digits: u32) -> u32 {
    u32::MAX << (4 * digits)
}

/// Returns the key of a container's leg.
pub fn leg_key(place: NamespaceIdentity) -> String {
    format!("{:x}-{:x}", place.device, place.inode)
}

/// Returns the name of a leg's hub end.
pub fn port(key: &str) -> String {
    let hash = fnv1a_64(key.as_bytes()) >> 16;
    format!("{PORT_PREFIX}{hash:0PORT_DIGITS$x}")
}

/// Returns whether a link name has the form of [`port`].
pub fn is_port(name: &str) -> bool {
    name.strip_prefix(PORT_PREFIX).is_some_and(|hash| {
        hash.len() == PORT_DIGITS && hash.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
    })
}

/// Returns the host's link-local address. It is fixed and skips duplicate address detection: the host
/// uses it to resolve a leg's MAC address, which must not be delayed by a second after the first leg is
/// attached.
pub fn link_local() -> ipnet::IpNet {
    let address = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);
    ipnet::IpNet::new_assert(IpAddr::V6(address), 64)
}

/// Addresses of nodes on the ingress network over IPv6, with the node's IPv4 address in the low bits. A
/// unique local prefix (RFC 4193) with one random identifier for all clusters, because the network is never
/// routed beyond a cluster.
pub const MESH6: Ipv6Net =
    Ipv6Net::new_assert(Ipv6Addr::new(0xfd77, 0x6566, 0x7401, 0, 0, 0, 0, 0), 64);

/// Returns the address in [`MESH6`] that belongs to an address of the ingress network.
pub fn mesh6(address: std::net::Ipv4Addr) -> Ipv6Addr {
    Ipv6Addr::from(u128::from(MESH6.addr()) | u128::from(u32::from(address)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names;

    #[test]
    fn port_names_are_valid_and_distinct() {
        for key in ["", "a", "0123456789abcdef0123456789abcdef"] {
            let name = port(key);
            assert!(names::is_ifname(&name) && is_port(&name), "{name}");
            assert!(!names::is_host_vxlan(&name));
        }
        assert_eq!(port(""), "wfgcbf29ce48422");
        for other in [
            "wfgw",
            "wf-ingress",
            "wfgcbf29ce4842",
            "wfgCBF29CE48422",
            HOST_END,
        ] {
            assert!(!is_port(other), "{other}");
        }
    }

    #[test]
    fn tables_and_marks_do_not_overlap() {
        assert!(table(NODE_MAX) < OUTSIDE_TABLE && OUTSIDE_TABLE < LEG_TABLE);
        assert_eq!(mark(NODE_MAX) & mark_mask(3), MARK_NODES);
        // Bits used by portmap, kube-proxy, Tailscale and Calico.
        const OTHERS: u32 = 0xffff_e000;
        for ours in [
            MARK_NODES,
            mark(NODE_MAX),
            MARK_MESH,
            MARK_ENCRYPTED | u32::from(ENCRYPTED_NODE_MAX),
            MARK_DECRYPTED,
            MARK_OUTSIDE,
            *MARK_SOURCES.end(),
        ] {
            assert_eq!(ours & OTHERS, 0, "{ours:#x}");
        }
        assert!(!MARK_SOURCES.contains(&MARK_MESH) && *MARK_SOURCES.end() < MARK_NODES);
        // The tree ends before the main table's rule.
        const { assert!(RULES_OUTSIDE < 32_766) };
    }
}
