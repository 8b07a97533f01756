//! Decodes, changes and encodes a legacy table.
//!
//! The kernel's format is one array of entries, with offsets as jumps. Built-in chains come first and end with
//! their policy. A user-defined chain begins with an entry that names it, and ends with a return.

#![deny(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::sync::Arc;

use weft_netns::Family;
use weft_netns::nft::{BaseChain, Chain, ForeignSet, Hook, NftError, RuleStep, priority};

use super::entry::{Destination, Entry};
use crate::host::firewall::chain::{CHAIN, ChainChange, DeviceRule, FORWARD, TABLE};
use crate::host::firewall::fields;
use crate::host::firewall::judge::Rules;

pub(super) const HOOKS: usize = 5;
const BUILT_IN: [&str; HOOKS] = ["PREROUTING", "INPUT", FORWARD, "OUTPUT", "POSTROUTING"];
/// Size of `struct xt_counters`.
pub(super) const COUNTER_LEN: usize = 16;

/// A table in the kernel's format.
#[derive(Debug, Default)]
pub(super) struct Image {
    /// One bit for each hook with a chain.
    pub(super) hooks: usize,
    /// Offsets of the first entry and of the policy of each built-in chain.
    pub(super) starts: [usize; HOOKS],
    pub(super) policies: [usize; HOOKS],
    /// Number of entries.
    pub(super) count: usize,
    pub(super) entries: Vec<u8>,
}

/// A decoded table.
#[derive(Debug)]
pub(in super::super) struct LegacyTable {
    family: Family,
    chains: Vec<LegacyChain>,
    end: Entry,
}

#[derive(Debug, Hash)]
struct LegacyChain {
    name: String,
    /// Hook of a built-in chain.
    hook: Option<usize>,
    /// First entry of a user-defined chain.
    head: Option<Entry>,
    rules: Vec<Entry>,
    /// The policy or return.
    tail: Entry,
}

impl LegacyChain {
    fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.head.iter().chain(&self.rules).chain([&self.tail])
    }
}

impl LegacyTable {
    pub(super) fn decode(family: Family, image: &Image) -> io::Result<Self> {
        let mut entries = Vec::new();
        // Names of user-defined chains by the offset of their first rule.
        let mut names = BTreeMap::new();
        let mut offset = 0;
        while offset < image.entries.len() {
            let entry = Entry::read(family, &image.entries[offset..], entries.len())?;
            let next = offset + entry.len();
            names.extend(entry.chain_name().map(|name| (next, name)));
            entries.push((offset, entry));
            offset = next;
        }
        let (_, end) = entries.pop().ok_or_else(invalid)?;
        for (offset, entry) in &mut entries {
            if let Some(to) = entry.verdict().and_then(|to| usize::try_from(to).ok()) {
                let next = (to == *offset + entry.len()).then_some(Destination::Next);
                let chain = names.get(&to).cloned().map(Destination::Chain);
                entry.destination = Some(next.or(chain).ok_or_else(invalid)?);
            }
        }
        let hook_at = |offset| {
            (0..HOOKS).find(|hook| image.hooks >> hook & 1 == 1 && image.starts[*hook] == offset)
        };
        let groups = entries.chunk_by(|_, (offset, next)| {
            hook_at(*offset).is_none() && next.chain_name().is_none()
        });
        let chains = groups.map(|group| {
            let hook = hook_at(group.first()?.0);
            let mut entries = group.iter().map(|(_, entry)| entry.clone());
            let (name, head) = match hook {
                Some(hook) => (BUILT_IN[hook].to_owned(), None),
                None => entries
                    .next()
                    .and_then(|head| Some((head.chain_name()?, Some(head))))?,
            };
            let tail = entries.next_back()?;
            Some(LegacyChain {
                name,
                hook,
                head,
                rules: entries.collect(),
                tail,
            })
        });
        let chains = chains.collect::<Option<_>>().ok_or_else(invalid)?;
        Ok(Self {
            family,
            chains,
            end,
        })
    }

    /// Fails if a rule jumps to a removed chain.
    pub(super) fn encode(&self) -> io::Result<Image> {
        let mut image = Image::default();
        let mut starts = BTreeMap::new();
        let mut offset = 0;
        for chain in &self.chains {
            starts.insert(
                &chain.name,
                offset + chain.head.as_ref().map_or(0, Entry::len),
            );
            let next = offset + chain.entries().map(Entry::len).sum::<usize>();
            if let Some(hook) = chain.hook {
                image.hooks |= 1 << hook;
                image.starts[hook] = offset;
                image.policies[hook] = next - chain.tail.len();
            }
            offset = next;
        }
        for entry in self.entries() {
            let to = match &entry.destination {
                None => None,
                Some(Destination::Next) => Some(image.entries.len() + entry.len()),
                Some(Destination::Chain(name)) => Some(*starts.get(name).ok_or_else(|| {
                    io::Error::other(format!("another rule jumps to chain {name}"))
                })?),
            };
            let to = to.map(u32::try_from).transpose().map_err(|_| invalid())?;
            entry.write(&mut image.entries, to);
            image.count += 1;
        }
        Ok(image)
    }

    pub(super) fn change(&mut self, change: &ChainChange) {
        let (family, jump) = (self.family, DeviceRule::jump());
        self.chains.retain(|chain| chain.name != CHAIN);
        if let Some(forward) = self.chains.iter_mut().find(|chain| chain.name == FORWARD) {
            forward.rules.retain(|rule| !jump.is(&rule.steps(family)));
            if *change != ChainChange::Remove {
                forward.rules.push(Entry::of(family, &jump));
            }
        }
        if let ChainChange::Install(rules) = change {
            let (head, tail) = Entry::frame(family, CHAIN);
            let chain = LegacyChain {
                name: CHAIN.to_owned(),
                hook: None,
                head: Some(head),
                rules: rules.iter().map(|rule| Entry::of(family, rule)).collect(),
                tail,
            };
            // iptables keeps user-defined chains sorted.
            let at = { self.chains.iter() }
                .position(|other| other.hook.is_none() && other.name > chain.name);
            self.chains.insert(at.unwrap_or(self.chains.len()), chain);
        }
    }

    /// Arranges the counters of the decoded table for the changed one.
    pub(super) fn carry_over(&self, counters: &[u8]) -> Vec<u8> {
        let (counters, _) = counters.as_chunks::<COUNTER_LEN>();
        let of = |entry: &Entry| counters.get(entry.position?).copied();
        self.entries()
            .flat_map(|entry| of(entry).unwrap_or_default())
            .collect()
    }

    /// Returns a number that changes with the rules, but not with their counters.
    pub(in super::super) fn digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.chains.hash(&mut hasher);
        hasher.finish()
    }

    /// Returns the chains as iptables-nft would create them.
    pub(in super::super) fn chains(&self) -> Vec<Chain> {
        let chains = self.chains.iter().map(|chain| Chain {
            base: chain.hook.map(|hook| BaseChain {
                kind: "filter".to_owned(),
                hook: Hook(hook as u32),
                priority: priority::FILTER,
                accept: chain.tail.accepts(),
            }),
            ..Chain::new(TABLE, &chain.name)
        });
        chains.collect()
    }

    fn entries(&self) -> impl Iterator<Item = &Entry> {
        let entries = self.chains.iter().flat_map(LegacyChain::entries);
        entries.chain([&self.end])
    }
}

impl Rules for LegacyTable {
    fn chain(&mut self, name: &str) -> Result<Arc<[Vec<RuleStep>]>, NftError> {
        let chain = self.chains.iter().find(|chain| chain.name == name);
        let rules = chain.into_iter().flat_map(|chain| &chain.rules);
        Ok(rules.map(|rule| rule.steps(self.family)).collect())
    }

    fn set(&mut self, _: &str) -> Result<Arc<ForeignSet>, NftError> {
        Ok(Arc::default())
    }
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> io::Result<usize> {
    Ok(fields::u32_at(bytes, at).ok_or_else(invalid)? as usize)
}

pub(super) fn invalid() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "unexpected format of the table")
}
