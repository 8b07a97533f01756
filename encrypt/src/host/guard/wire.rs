//! Shows the host's firewall the addresses on the wire, for packets that are not encrypted yet or not any more.
//!
//! Such packets have a peer's VTEP as its name, which may be a private address at another site. Providers advise rules
//! that drop those. So a packet has the addresses of its ESP while it passes the filters, and its priority records
//! the peer meanwhile:
//!
//! ```text
//! chain wire-out {
//!     type filter hook output priority dstnat + 10;
//!     udp dport 4790 ip saddr LOCAL meta priority set ip daddr map @wire-tags
//!         ip saddr set ip daddr map @wire-locals ip daddr set ip daddr map @wire-remotes
//! }
//! chain named-out {
//!     type filter hook output priority 29999;
//!     udp dport 4790 ip daddr set meta priority . ip daddr map @wire-names ip saddr set LOCAL meta priority set 0
//! }
//! ```
//!
//! The chains `wire-in` and `named-in` do the same for decrypted packets.

use std::net::{IpAddr, Ipv4Addr};

use weft_netns::Family;
use weft_netns::nft::condition::{is_family, is_udp_to};
use weft_netns::nft::{
    Chain, Expr, Hook, KeyType, Map, MapData, MapTarget, MetaKey, PayloadBase, Register, Rule,
    TableContent, priority,
};

use super::sites::MARK_AS_ESP;
use super::{HostSpec, R, TABLE};
use crate::rewrite::{DESTINATION, PRIORITY_FILTERED, SOURCE, replace_address};

/// Maps from a peer's name to its tag and to both addresses on the wire, and back from the tag and the peer's address.
const TAGS: &str = "wire-tags";
const LOCALS: &str = "wire-locals";
const REMOTES: &str = "wire-remotes";
const NAMES: &str = "wire-names";
/// A packet priority without the peer's number. Its digits are ASCII "wf".
const TAG: u32 = 0x7766_0000;
/// After the chains that may route a packet again, which needs the name.
const PRIORITY_WIRE: i32 = priority::DESTINATION_NAT + 10;
const PRIORITY_NAMED: i32 = PRIORITY_FILTERED - 1;

/// The packets of one hook.
struct Direction {
    hook: Hook,
    /// Names of the chains before and after the filters.
    wire_chain: &'static str,
    named_chain: &'static str,
    /// Selects the packets.
    condition: Vec<Expr>,
    /// Offsets of the peer's address and of this host's.
    peer: u32,
    own: u32,
}

pub(super) fn add_wire_addresses(content: &mut TableContent, spec: &HostSpec) {
    let IpAddr::V4(vtep) = spec.local else {
        return;
    };
    if spec.wire.is_empty() {
        return;
    }
    add_maps(content, spec);
    let outgoing = Direction {
        hook: Hook::OUTPUT,
        wire_chain: "wire-out",
        named_chain: "named-out",
        condition: is_udp_to(spec.inner_port).to_vec(),
        peer: DESTINATION,
        own: SOURCE,
    };
    let incoming = Direction {
        hook: Hook::INPUT,
        wire_chain: "wire-in",
        named_chain: "named-in",
        condition: vec![R.meta(MetaKey::MARK), R.is(&MARK_AS_ESP.to_ne_bytes())],
        peer: SOURCE,
        own: DESTINATION,
    };
    outgoing.add_chains(content, vtep);
    incoming.add_chains(content, vtep);
}

fn add_maps(content: &mut TableContent, spec: &HostSpec) {
    let address = KeyType::IPV4_ADDR;
    let map = |name, key: &[KeyType], value| Map::new(TABLE, name, key, MapTarget::value(&[value]));
    content.maps.extend([
        map(TAGS, &[address], KeyType::CLASS_ID),
        map(LOCALS, &[address], address),
        map(REMOTES, &[address], address),
        map(NAMES, &[KeyType::CLASS_ID, address], address),
    ]);
    for (name, path) in &spec.wire {
        let name = name.octets();
        let tag = (TAG | u32::from(u16::from(path.number))).to_ne_bytes();
        let remote = path.route.remote.octets();
        let mut add = |map: &str, key: &[u8], value: [u8; 4]| {
            let elements = content.elements.entry(map.to_owned()).or_default();
            elements.insert(key.to_vec(), MapData::Value(value.to_vec()));
        };
        add(TAGS, &name, tag);
        add(LOCALS, &name, path.route.local.octets());
        add(REMOTES, &name, remote);
        add(NAMES, &[tag, remote].concat(), name);
    }
}

impl Direction {
    fn add_chains(&self, content: &mut TableContent, vtep: Ipv4Addr) {
        let address =
            |register: Register, offset| register.payload(PayloadBase::NETWORK, offset, 4);
        let by_peer = |map, change| [address(R, self.peer), R.mapped(map), change];
        let to_wire = [
            &self.condition[..],
            &is_family(Family::V4),
            &[address(R, self.own), R.is(&vtep.octets())],
            &by_peer(TAGS, R.set_meta(MetaKey::PRIORITY)),
            &by_peer(LOCALS, replace_address(self.own)),
            &by_peer(REMOTES, replace_address(self.peer)),
        ];
        let to_name = [
            &self.condition[..],
            &is_family(Family::V4),
            &[
                R.meta(MetaKey::PRIORITY),
                address(Register::slot(1), self.peer),
            ],
            &[R.mapped(NAMES), replace_address(self.peer)],
            &[R.constant(vtep.octets()), replace_address(self.own)],
            &[R.constant([0; 4]), R.set_meta(MetaKey::PRIORITY)],
        ];
        content.chains.extend([
            Chain::new(TABLE, self.wire_chain).at("filter", self.hook, PRIORITY_WIRE),
            Chain::new(TABLE, self.named_chain).at("filter", self.hook, PRIORITY_NAMED),
        ]);
        content.rules.extend([
            Rule::new(TABLE, self.wire_chain, to_wire.concat()),
            Rule::new(TABLE, self.named_chain, to_name.concat()),
        ]);
    }
}
