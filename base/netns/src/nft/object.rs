//! nftables tables, chains, sets and rules, and their netlink attributes.

use super::expr::{DATA_VALUE, Expr, LIST_ELEM};
use crate::Family;
use crate::netlink::attr::{AttrWriter, Attrs, Malformed};

/// A table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    /// Its name.
    pub name: String,
    /// Its flags.
    pub flags: TableFlags,
    /// Netlink port of the socket that owns it, usually the owner's process id.
    pub owner: Option<u32>,
}

/// Flags of a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TableFlags(pub u32);

impl TableFlags {
    /// Every privileged process may change the table.
    pub const NONE: Self = Self(0);
    /// `NFT_TABLE_F_OWNER`: only the owning socket may change the table, which the kernel removes when the
    /// socket is closed. Linux 5.12 and later.
    pub const OWNED: Self = Self(0x2);
    /// `NFT_TABLE_F_OWNER` and `NFT_TABLE_F_PERSIST`: only the owning socket may change the table, a ruleset
    /// flush by another process skips it, and it survives the socket. The next socket may then claim it with
    /// the same flags. Linux 6.9 and later.
    pub const OWNED_AND_PERSISTENT: Self = Self(0x2 | 0x4);
    /// Remaining flags of [`OWNED_AND_PERSISTENT`](Self::OWNED_AND_PERSISTENT) after the owner's end.
    pub const PERSISTENT: Self = Self(0x4);
}

/// A chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chain {
    /// Its table.
    pub table: String,
    /// Its name.
    pub name: String,
    /// Hook of a base chain; `None` for a chain that only rules jump to.
    pub base: Option<BaseChain>,
}

/// Type, hook and policy of a base chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BaseChain {
    /// `filter`, `nat` or `route`.
    pub kind: String,
    /// The hook.
    pub hook: Hook,
    /// Order among the hook's chains; the lowest comes first.
    pub priority: i32,
    /// Whether the policy is accept.
    pub accept: bool,
}

/// A netfilter hook (`enum nf_inet_hooks`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hook(pub u32);

impl Hook {
    /// Received packets before routing.
    pub const PREROUTING: Self = Self(0);
    /// Packets to this host's sockets.
    pub const INPUT: Self = Self(1);
    /// Forwarded packets.
    pub const FORWARD: Self = Self(2);
    /// Packets from this host's sockets.
    pub const OUTPUT: Self = Self(3);
    /// All packets that leave the host, forwarded or its own.
    pub const POSTROUTING: Self = Self(4);
}

/// An nftables set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Set {
    /// Its table.
    pub table: String,
    /// Its name.
    pub name: String,
    /// Data type of the keys as `nft list` shows it.
    pub key_type: KeyType,
    /// Key length in bytes.
    pub key_len: u32,
    /// Maximum number of elements. A size limit keeps the dump order stable while the set grows.
    pub size: Option<u32>,
}

/// Number of bits per type in the type of a concatenation.
const FIELD_BITS: u32 = 6;
const FIELD_MASK: u32 = (1 << FIELD_BITS) - 1;

/// A data type of the `nft` program; the kernel stores it without interpretation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyType(pub u32);

impl KeyType {
    /// `integer`: a number of any length.
    pub const INTEGER: Self = Self(4);
    /// `ipv4_addr`.
    pub const IPV4_ADDR: Self = Self(7);
    /// `ipv6_addr`.
    pub const IPV6_ADDR: Self = Self(8);
    /// `ether_addr`.
    pub const ETHER_ADDR: Self = Self(9);
    /// `inet_proto`.
    pub const PROTOCOL: Self = Self(12);
    /// `inet_service`.
    pub const PORT: Self = Self(13);
    /// `mark`: a number in host byte order.
    pub const MARK: Self = Self(19);
    /// `iface_index`.
    pub const DEVICE_INDEX: Self = Self(20);
    /// `classid`: the display format of a packet's priority.
    pub const CLASS_ID: Self = Self(23);
    /// `ifname`: a device name, padded with zero bytes to 16 bytes.
    pub const DEVICE: Self = Self(41);

    /// Returns the type of a concatenation of up to five values.
    pub fn concat(fields: &[Self]) -> Self {
        let number = fields
            .iter()
            .fold(0, |sum, field| sum << FIELD_BITS | field.0);
        Self(number)
    }

    /// Returns the type of an address.
    pub const fn address(family: Family) -> Self {
        match family {
            Family::V4 => Self::IPV4_ADDR,
            Family::V6 => Self::IPV6_ADDR,
        }
    }

    /// Returns the length in bytes of a concatenation, which pads each value to four bytes. A single value has
    /// no padding.
    pub(super) fn concat_len(fields: &[Self]) -> u32 {
        match fields {
            [single] => single.len(),
            fields => fields
                .iter()
                .map(|field| field.len().next_multiple_of(4))
                .sum(),
        }
    }

    /// Returns the length in bytes of a single value. Types without a constant here have four bytes.
    const fn len(self) -> u32 {
        match self {
            Self::PROTOCOL => 1,
            Self::PORT => 2,
            Self::ETHER_ADDR => 6,
            Self::IPV6_ADDR | Self::DEVICE => 16,
            _ => 4,
        }
    }

    /// Returns the length in bytes of each concatenated value, without padding.
    pub(super) fn field_lens(self) -> Vec<u32> {
        let fields = (0..u32::BITS / FIELD_BITS).rev();
        let fields = fields.map(|field| self.0 >> (field * FIELD_BITS) & FIELD_MASK);
        let named = fields.map(Self).skip_while(|field| field.0 == 0);
        named.map(Self::len).collect()
    }
}

/// A rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    /// Its table.
    pub table: String,
    /// Its chain.
    pub chain: String,
    /// Its expressions.
    pub exprs: Vec<Expr>,
}

/// An object that is encoded as netlink attributes.
pub(super) trait NftObject: Sized {
    fn write(&self, attrs: &mut AttrWriter);
    fn read(attrs: Attrs<'_>) -> Result<Self, Malformed>;
}

impl NftObject for Table {
    fn write(&self, attrs: &mut AttrWriter) {
        attrs.string(1, &self.name);
        attrs.u32(2, self.flags.0);
    }

    fn read(attrs: Attrs<'_>) -> Result<Self, Malformed> {
        let mut table = Self {
            name: String::new(),
            flags: TableFlags::NONE,
            owner: None,
        };
        for attr in attrs {
            let attr = attr?;
            match attr.kind {
                1 => table.name = attr.string(),
                2 => table.flags = TableFlags(attr.u32()?),
                7 => table.owner = Some(attr.u32()?),
                _ => {}
            }
        }
        Ok(table)
    }
}

impl NftObject for Chain {
    fn write(&self, attrs: &mut AttrWriter) {
        attrs.string(1, &self.table);
        attrs.string(3, &self.name);
        if let Some(base) = &self.base {
            attrs.nested(4, |hook| {
                hook.u32(1, base.hook.0);
                hook.u32(2, base.priority.cast_unsigned());
            });
            attrs.u32(5, u32::from(base.accept));
            attrs.string(7, &base.kind);
        }
    }

    fn read(attrs: Attrs<'_>) -> Result<Self, Malformed> {
        let (mut table, mut name) = (String::new(), String::new());
        let (mut hook, mut kind, mut accept) = (None, String::new(), true);
        for attr in attrs {
            let attr = attr?;
            match attr.kind {
                1 => table = attr.string(),
                3 => name = attr.string(),
                4 => {
                    let number = attr.nested().find(1)?.ok_or(Malformed)?.u32()?;
                    let priority = attr.nested().find(2)?.ok_or(Malformed)?.u32()?;
                    hook = Some((Hook(number), priority.cast_signed()));
                }
                5 => accept = attr.u32()? == 1,
                7 => kind = attr.string(),
                _ => {}
            }
        }
        let base = hook.map(|(hook, priority)| BaseChain {
            kind,
            hook,
            priority,
            accept,
        });
        Ok(Self { table, name, base })
    }
}

impl NftObject for Set {
    fn write(&self, attrs: &mut AttrWriter) {
        attrs.string(1, &self.table);
        attrs.string(2, &self.name);
        attrs.u32(3, 0);
        attrs.u32(4, self.key_type.0);
        attrs.u32(5, self.key_len);
        if let Some(size) = self.size {
            attrs.nested(9, |description| description.u32(1, size));
        }
        // Transaction-local set id. The kernel requires one, although rules refer to the set by name.
        attrs.u32(10, 1);
    }

    fn read(attrs: Attrs<'_>) -> Result<Self, Malformed> {
        let (table, name) = (String::new(), String::new());
        let mut set = Self {
            table,
            name,
            key_type: KeyType(0),
            key_len: 0,
            size: None,
        };
        for attr in attrs {
            let attr = attr?;
            match attr.kind {
                1 => set.table = attr.string(),
                2 => set.name = attr.string(),
                4 => set.key_type = KeyType(attr.u32()?),
                5 => set.key_len = attr.u32()?,
                9 => set.size = attr.nested().find(1)?.map(|size| size.u32()).transpose()?,
                _ => {}
            }
        }
        Ok(set)
    }
}

impl NftObject for Rule {
    fn write(&self, attrs: &mut AttrWriter) {
        attrs.string(1, &self.table);
        attrs.string(2, &self.chain);
        attrs.nested(4, |list| {
            for expr in &self.exprs {
                expr.write(list);
            }
        });
    }

    fn read(attrs: Attrs<'_>) -> Result<Self, Malformed> {
        let (table, chain) = (String::new(), String::new());
        let mut rule = Self {
            table,
            chain,
            exprs: Vec::new(),
        };
        for attr in attrs {
            let attr = attr?;
            match attr.kind {
                1 => rule.table = attr.string(),
                2 => rule.chain = attr.string(),
                4 => {
                    for elem in attr.nested() {
                        rule.exprs.push(Expr::read(elem?)?);
                    }
                }
                _ => {}
            }
        }
        Ok(rule)
    }
}

/// Keys of a set; netlink transfers them in separate messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SetElements {
    pub(super) table: String,
    pub(super) set: String,
    pub(super) keys: Vec<Vec<u8>>,
}

impl NftObject for SetElements {
    fn write(&self, attrs: &mut AttrWriter) {
        attrs.string(1, &self.table);
        attrs.string(2, &self.set);
        attrs.nested(3, |list| {
            for key in &self.keys {
                list.nested(LIST_ELEM, |elem| {
                    elem.nested(1, |data| data.bytes(DATA_VALUE, key));
                });
            }
        });
    }

    fn read(attrs: Attrs<'_>) -> Result<Self, Malformed> {
        let mut elements = Self {
            table: String::new(),
            set: String::new(),
            keys: Vec::new(),
        };
        for attr in attrs {
            let attr = attr?;
            match attr.kind {
                1 => elements.table = attr.string(),
                2 => elements.set = attr.string(),
                3 => {
                    for elem in attr.nested() {
                        // The catch-all element has no key.
                        if let Some(data) = elem?.nested().find(1)? {
                            let value = data.nested().find(DATA_VALUE)?.ok_or(Malformed)?;
                            elements.keys.push(value.value.to_vec());
                        }
                    }
                }
                _ => {}
            }
        }
        Ok(elements)
    }
}

#[cfg(test)]
mod tests;
