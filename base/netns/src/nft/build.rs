//! Constructors of expressions, chains, rules and sets.

use std::collections::BTreeMap;

use super::content::Elements;
use super::expr::{
    CompareOp, Counter, CtDirection, CtKey, Expr, MetaKey, NatFamily, PayloadBase, Register,
    Verdict,
};
use super::map::{Map, MapData, MapTarget};
use super::object::{BaseChain, Chain, Hook, KeyType, Rule};
use crate::Family;

/// Offsets of the ports in a transport header (RFC 768, RFC 9293 section 3.1).
const SOURCE_PORT: u32 = 0;
const DESTINATION_PORT: u32 = 2;

/// Priorities of the kernel's own hooks (`enum nf_ip_hook_priorities`). The lowest comes first.
pub mod priority {
    /// Before connection tracking.
    pub const RAW: i32 = -300;
    /// After connection tracking.
    pub const MANGLE: i32 = -150;
    /// Rewriting of destinations.
    pub const DESTINATION_NAT: i32 = -100;
    /// Usual filters.
    pub const FILTER: i32 = 0;
    /// Rewriting of sources.
    pub const SOURCE_NAT: i32 = 100;
}

/// Expressions that write to this register, or read from it.
impl Register {
    /// Loads packet metadata.
    pub const fn meta(self, key: MetaKey) -> Expr {
        Expr::Meta {
            key,
            register: self,
        }
    }

    /// Sets packet metadata.
    pub const fn set_meta(self, key: MetaKey) -> Expr {
        Expr::SetMeta {
            key,
            register: self,
        }
    }

    /// Loads a property of the packet's flow.
    pub const fn ct(self, key: CtKey) -> Expr {
        Expr::Ct {
            key,
            direction: None,
            register: self,
        }
    }

    /// Loads a property of the flow in its original direction.
    pub const fn ct_original(self, key: CtKey) -> Expr {
        Expr::Ct {
            key,
            direction: Some(CtDirection::ORIGINAL),
            register: self,
        }
    }

    /// Loads bytes of the packet.
    pub const fn payload(self, base: PayloadBase, offset: u32, len: u32) -> Expr {
        Expr::Payload {
            base,
            offset,
            len,
            register: self,
        }
    }

    /// Loads the source port.
    pub const fn source_port(self) -> Expr {
        self.payload(PayloadBase::TRANSPORT, SOURCE_PORT, 2)
    }

    /// Loads the destination port.
    pub const fn destination_port(self) -> Expr {
        self.payload(PayloadBase::TRANSPORT, DESTINATION_PORT, 2)
    }

    /// Loads the source address of a packet of this family.
    pub const fn source_address(self, family: Family) -> Expr {
        self.payload(
            PayloadBase::NETWORK,
            source_offset(family),
            family.address_len(),
        )
    }

    /// Loads the destination address of a packet of this family.
    pub const fn destination_address(self, family: Family) -> Expr {
        let len = family.address_len();
        self.payload(PayloadBase::NETWORK, source_offset(family) + len, len)
    }

    /// Loads a constant.
    pub fn constant(self, value: impl Into<Vec<u8>>) -> Expr {
        Expr::Immediate {
            value: value.into(),
            register: self,
        }
    }

    /// Clears all bits of the value that are not in the mask.
    pub fn masked(self, mask: &[u8]) -> Expr {
        Expr::Bitwise {
            source: self,
            mask: mask.to_vec(),
            xor: vec![0; mask.len()],
            register: self,
        }
    }

    /// Compares the value.
    pub fn compare(self, op: CompareOp, value: &[u8]) -> Expr {
        Expr::Compare {
            register: self,
            op,
            value: value.to_vec(),
        }
    }

    /// Matches this value.
    pub fn is(self, value: &[u8]) -> Expr {
        self.compare(CompareOp::EQ, value)
    }

    /// Matches all other values.
    pub fn is_not(self, value: &[u8]) -> Expr {
        self.compare(CompareOp::NE, value)
    }

    /// Matches the values in a set.
    pub fn is_in(self, set: &str) -> Expr {
        Expr::Lookup {
            set: set.to_owned(),
            register: self,
            inverted: false,
        }
    }

    /// Matches the values that are not in a set.
    pub fn is_not_in(self, set: &str) -> Expr {
        Expr::Lookup {
            set: set.to_owned(),
            register: self,
            inverted: true,
        }
    }

    /// Replaces the value by the map's data for it; matches if the map has the value as a key.
    pub fn mapped(self, map: &str) -> Expr {
        self.mapped_to(map, self)
    }

    /// Loads the map's data for the value into another register.
    pub fn mapped_to(self, map: &str, target: Self) -> Expr {
        Expr::MapLookup {
            map: map.to_owned(),
            register: self,
            target,
        }
    }
}

/// Returns the offset of the source address in an IP header (RFC 791 section 3.1, RFC 8200 section 3). The
/// destination follows it.
const fn source_offset(family: Family) -> u32 {
    match family {
        Family::V4 => 12,
        Family::V6 => 8,
    }
}

impl Expr {
    /// Accepts the packet in this base chain.
    pub const ACCEPT: Self = Self::Verdict(Verdict::Accept);
    /// Drops the packet.
    pub const DROP: Self = Self::Verdict(Verdict::Drop);

    /// Evaluates another chain, then continues here.
    pub fn jump(chain: impl Into<String>) -> Self {
        Self::Verdict(Verdict::Jump(chain.into()))
    }

    /// Continues in another chain.
    pub fn goto(chain: impl Into<String>) -> Self {
        Self::Verdict(Verdict::Goto(chain.into()))
    }

    /// `counter drop`, whose counter [`TableContent::dropped`](super::TableContent::dropped) returns.
    pub fn counted_drop() -> Vec<Self> {
        vec![Self::Counter(Counter::default()), Self::DROP]
    }
}

impl From<Family> for NatFamily {
    fn from(family: Family) -> Self {
        match family {
            Family::V4 => Self::IPV4,
            Family::V6 => Self::IPV6,
        }
    }
}

impl Chain {
    /// Returns a chain that only rules jump to.
    pub fn new(table: &str, name: impl Into<String>) -> Self {
        Self {
            table: table.to_owned(),
            name: name.into(),
            base: None,
        }
    }

    /// Attaches the chain to a hook, with policy accept.
    #[must_use]
    pub fn at(self, kind: &str, hook: Hook, priority: i32) -> Self {
        let base = BaseChain {
            kind: kind.to_owned(),
            hook,
            priority,
            accept: true,
        };
        Self {
            base: Some(base),
            ..self
        }
    }
}

impl Rule {
    /// Returns a rule.
    pub fn new(table: &str, chain: impl Into<String>, exprs: Vec<Expr>) -> Self {
        Self {
            table: table.to_owned(),
            chain: chain.into(),
            exprs,
        }
    }
}

impl Map {
    /// Returns a map or set whose key consists of these values.
    pub fn new(table: &str, name: &str, key: &[KeyType], target: MapTarget) -> Self {
        Self {
            table: table.to_owned(),
            name: name.to_owned(),
            key_type: KeyType::concat(key),
            key_len: KeyType::concat_len(key),
            concatenated: key.len() > 1,
            target,
        }
    }
}

impl MapTarget {
    /// Returns the type of register data that consists of these values.
    pub fn value(fields: &[KeyType]) -> Self {
        Self::Value {
            kind: KeyType::concat(fields),
            len: KeyType::concat_len(fields),
        }
    }
}

/// Returns the elements of a set without counters.
pub fn set_elements(keys: impl IntoIterator<Item = Vec<u8>>) -> Elements {
    let elements = keys.into_iter().map(|key| (key, MapData::Other));
    elements.collect::<BTreeMap<_, _>>()
}

/// Returns a device name as the kernel compares it.
pub fn device_key(name: &str) -> Vec<u8> {
    let mut key = name.as_bytes().to_vec();
    key.resize(libc::IFNAMSIZ, 0);
    key
}

/// Returns the device name in a key.
pub fn device_name(key: &[u8]) -> String {
    let name = key.split(|byte| *byte == 0).next();
    String::from_utf8_lossy(name.unwrap_or_default()).into_owned()
}
