//! One rule of a legacy table: `struct ipt_entry` or `struct ip6t_entry`, its matches and its target
//! (linux/netfilter_ipv4/ip_tables.h, linux/netfilter_ipv6/ip6_tables.h).

#![deny(clippy::disallowed_methods)]

use std::io;

use weft_netns::nft::{CompareOp, Expr, MetaKey, Register, RuleStep, Verdict, device_name};
use weft_netns::{Family, IFNAME_MAX};

use super::table::{COUNTER_LEN, invalid};
use crate::host::firewall::chain::{DeviceRule, device_bytes};
use crate::host::firewall::fields::u16_at;

const DEVICE_LEN: usize = IFNAME_MAX + 1;
/// Size of the header of a match or target: its length, name and revision.
const EXTENSION_LEN: usize = 32;
/// Target of the entries that name a chain or end the table.
const ERROR: &str = "ERROR";
/// Verdicts of the standard target. Other values are offsets of entries.
const DROP: i32 = -1;
const ACCEPT: i32 = -2;
const RETURN: i32 = -5;
/// `IPT_INV_VIA_IN`, `IPT_INV_VIA_OUT`, `XT_INV_PROTO`.
const INVERTED_DEVICE: [u8; 2] = [0x01, 0x02];
const INVERTED_PROTOCOL: u8 = 0x40;

/// Offsets in the fixed part of an entry.
struct Layout {
    /// Names of the input and output device, then their masks and the protocol. Addresses precede them.
    devices: usize,
    /// Flags, then those of inverted conditions.
    flags: usize,
    /// `IPT_F_FRAG` or `IP6T_F_TOS`: a condition that is not evaluated.
    unknown: u8,
    /// `IPT_F_GOTO`.
    goto: u8,
    /// Offset of the target, then the entry's length.
    offsets: usize,
    /// Length of the fixed part, which ends with the counters.
    len: usize,
}

const fn layout(family: Family) -> Layout {
    match family {
        Family::V4 => Layout {
            devices: 16,
            flags: 82,
            unknown: 0x01,
            goto: 0x02,
            offsets: 88,
            len: 112,
        },
        Family::V6 => Layout {
            devices: 64,
            flags: 131,
            unknown: 0x02,
            goto: 0x04,
            offsets: 140,
            len: 168,
        },
    }
}

/// Destination of a standard target, independent of offsets.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Destination {
    /// The next entry: a rule without a target.
    Next,
    Chain(String),
}

/// An entry whose target is within its bytes.
#[derive(Clone, Debug, Hash)]
pub(super) struct Entry {
    bytes: Vec<u8>,
    /// Offset of the target.
    target: usize,
    pub(super) destination: Option<Destination>,
    /// Position in the table that was read; `None` for a new entry.
    pub(super) position: Option<usize>,
}

impl Entry {
    /// Reads the entry at the start of `bytes`, without its counters.
    pub(super) fn read(family: Family, bytes: &[u8], position: usize) -> io::Result<Self> {
        let layout = layout(family);
        let target = usize::from(u16_at(bytes, layout.offsets).ok_or_else(invalid)?);
        let len = usize::from(u16_at(bytes, layout.offsets + 2).ok_or_else(invalid)?);
        if target < layout.len || target + EXTENSION_LEN > len {
            return Err(invalid());
        }
        let mut bytes = bytes.get(..len).ok_or_else(invalid)?.to_vec();
        bytes[layout.len - COUNTER_LEN..layout.len].fill(0);
        Ok(Self {
            bytes,
            target,
            destination: None,
            position: Some(position),
        })
    }

    fn new(family: Family, target: &str, data: &[u8]) -> Self {
        let layout = layout(family);
        let target_len = (EXTENSION_LEN + data.len()).next_multiple_of(8);
        let mut bytes = vec![0; layout.len + target_len];
        let mut put = |at: usize, value: &[u8]| bytes[at..at + value.len()].copy_from_slice(value);
        put(layout.offsets, &(layout.len as u16).to_ne_bytes());
        put(
            layout.offsets + 2,
            &((layout.len + target_len) as u16).to_ne_bytes(),
        );
        put(layout.len, &(target_len as u16).to_ne_bytes());
        put(layout.len + 2, target.as_bytes());
        put(layout.len + EXTENSION_LEN, data);
        Self {
            bytes,
            target: layout.len,
            destination: None,
            position: None,
        }
    }

    /// Returns the entries before and after the rules of a user-defined chain.
    pub(super) fn frame(family: Family, chain: &str) -> (Self, Self) {
        let mut name = chain.as_bytes().to_vec();
        name.resize(EXTENSION_LEN, 0);
        (
            Self::new(family, ERROR, &name),
            Self::new(family, "", &RETURN.to_ne_bytes()),
        )
    }

    /// Encodes a rule of weft.
    pub(super) fn of(family: Family, rule: &DeviceRule) -> Self {
        let (verdict, destination) = match &rule.verdict {
            Verdict::Drop => (DROP, None),
            Verdict::Accept => (ACCEPT, None),
            Verdict::Return => (RETURN, None),
            Verdict::Jump(chain) | Verdict::Goto(chain) => {
                (0, Some(Destination::Chain(chain.clone())))
            }
        };
        let mut entry = Self {
            destination,
            ..Self::new(family, "", &verdict.to_ne_bytes())
        };
        for (side, device) in [&rule.input, &rule.output].into_iter().enumerate() {
            let name = device.as_deref().map(device_bytes).unwrap_or_default();
            let at = layout(family).devices + side * DEVICE_LEN;
            for (index, byte) in name.into_iter().take(DEVICE_LEN).enumerate() {
                entry.bytes[at + index] = byte;
                entry.bytes[at + 2 * DEVICE_LEN + index] = 0xff;
            }
        }
        entry
    }

    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Appends the entry to a table, with the offset of its destination.
    pub(super) fn write(&self, table: &mut Vec<u8>, destination: Option<u32>) {
        let at = table.len() + self.target + EXTENSION_LEN;
        table.extend(&self.bytes);
        if let Some(offset) = destination {
            table[at..at + 4].copy_from_slice(&offset.to_ne_bytes());
        }
    }

    /// Returns the name of the chain that the entry begins. The last entry of a table has one, too.
    pub(super) fn chain_name(&self) -> Option<String> {
        let (name, data) = extension(&self.bytes[self.target..]);
        (name == ERROR).then(|| device_name(data))
    }

    /// Returns the value of a standard target.
    pub(super) fn verdict(&self) -> Option<i32> {
        let (name, data) = extension(&self.bytes[self.target..]);
        let value = data.first_chunk().filter(|_| name.is_empty())?;
        Some(i32::from_ne_bytes(*value))
    }

    pub(super) fn accepts(&self) -> bool {
        self.verdict() == Some(ACCEPT)
    }

    /// Translates the rule into the expressions of iptables-nft.
    pub(super) fn steps(&self, family: Family) -> Vec<RuleStep> {
        let layout = layout(family);
        let (flags, inverted) = (self.bytes[layout.flags], self.bytes[layout.flags + 1]);
        let mut steps = Vec::new();
        let mut compare = |key, flag: u8, value: &[u8]| {
            let op = if inverted & flag == 0 {
                CompareOp::EQ
            } else {
                CompareOp::NE
            };
            let exprs = [Register::R1.meta(key), Register::R1.compare(op, value)];
            steps.extend(exprs.map(RuleStep::Native));
        };
        for (side, key) in [MetaKey::INPUT_NAME, MetaKey::OUTPUT_NAME]
            .into_iter()
            .enumerate()
        {
            let name = &self.bytes[layout.devices + side * DEVICE_LEN..];
            let mask = &name[2 * DEVICE_LEN..3 * DEVICE_LEN];
            let len = mask.iter().take_while(|byte| **byte != 0).count();
            if len > 0 {
                compare(key, INVERTED_DEVICE[side], &name[..len]);
            }
        }
        let protocol = u16_at(&self.bytes, layout.devices + 4 * DEVICE_LEN);
        if let Some(protocol @ 1..) = protocol.and_then(|number| u8::try_from(number).ok()) {
            compare(MetaKey::L4PROTO, INVERTED_PROTOCOL, &[protocol]);
        }
        if flags & layout.unknown != 0 || self.bytes[..layout.devices].iter().any(|byte| *byte != 0)
        {
            steps.push(RuleStep::Native(Expr::Other("address".to_owned())));
        }
        let mut matches = &self.bytes[layout.len..self.target];
        while let Some(len @ EXTENSION_LEN..) = u16_at(matches, 0).map(usize::from)
            && let Some((first, rest)) = matches.split_at_checked(len)
        {
            let (name, info) = extension(first);
            steps.push(RuleStep::Match {
                name,
                info: info.to_vec(),
            });
            matches = rest;
        }
        steps.extend(self.last_step(flags & layout.goto != 0));
        steps
    }

    fn last_step(&self, goto: bool) -> Option<RuleStep> {
        let verdict = match (&self.destination, self.verdict()) {
            (Some(Destination::Next), _) => return None,
            (Some(Destination::Chain(chain)), _) if goto => Verdict::Goto(chain.clone()),
            (Some(Destination::Chain(chain)), _) => Verdict::Jump(chain.clone()),
            (None, Some(DROP)) => Verdict::Drop,
            (None, Some(RETURN)) => Verdict::Return,
            (None, Some(_)) => Verdict::Accept,
            (None, None) => {
                let (name, info) = extension(&self.bytes[self.target..]);
                return Some(RuleStep::Target(name, info.to_vec()));
            }
        };
        Some(RuleStep::Native(Expr::Verdict(verdict)))
    }
}

/// Returns the name and the data of a match or target.
fn extension(bytes: &[u8]) -> (String, &[u8]) {
    let (header, data) = bytes.split_at(EXTENSION_LEN);
    (device_name(&header[2..EXTENSION_LEN - 1]), data)
}
