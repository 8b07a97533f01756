//! nftables transactions.

use super::foreign_tables::TableFamily;
use super::map::{Map, MapElement, MapElements};
use super::object::{Chain, NftObject, Rule, Set, SetElements, Table};
use super::timeout::{TYPE_TIMEOUT, Timeout};
use crate::netlink::attr::AttrWriter;
use crate::nfnetlink::NftError;
use crate::nfnetlink::append_request;
use netlink_packet_core::NLM_F_ACK;

/// Address family of a weft table (`enum nfproto`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OwnedFamily {
    /// IPv4 and IPv6.
    #[default]
    Inet,
    /// Frames on a bridge.
    Bridge,
}

impl OwnedFamily {
    pub(super) const fn number(self) -> u8 {
        match self {
            Self::Inet => 1,
            Self::Bridge => 7,
        }
    }
}

/// `NFNL_SUBSYS_NFTABLES`.
pub(super) const SUBSYSTEM: u16 = 10;
const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;
/// `enum nf_tables_msg_types`.
pub(super) mod kind {
    pub(in super::super) const NEW_TABLE: u16 = 0;
    pub(in super::super) const GET_TABLE: u16 = 1;
    pub(in super::super) const DEL_TABLE: u16 = 2;
    pub(in super::super) const NEW_CHAIN: u16 = 3;
    pub(in super::super) const GET_CHAIN: u16 = 4;
    pub(in super::super) const DEL_CHAIN: u16 = 5;
    pub(in super::super) const NEW_RULE: u16 = 6;
    pub(in super::super) const GET_RULE: u16 = 7;
    pub(in super::super) const DEL_RULE: u16 = 8;
    pub(in super::super) const NEW_SET: u16 = 9;
    pub(in super::super) const GET_SET: u16 = 10;
    pub(in super::super) const DEL_SET: u16 = 11;
    pub(in super::super) const NEW_ELEMENTS: u16 = 12;
    pub(in super::super) const GET_ELEMENTS: u16 = 13;
    pub(in super::super) const DEL_ELEMENTS: u16 = 14;
    pub(in super::super) const NEW_GENERATION: u16 = 15;
    pub(in super::super) const GET_GENERATION: u16 = 16;
    pub(in super::super) const NEW_OBJECT: u16 = 18;
    pub(in super::super) const GET_OBJECT: u16 = 19;
    pub(in super::super) const DEL_OBJECT: u16 = 20;
}
const CREATE: u16 = 0x400;
const APPEND: u16 = 0x800;
/// Offset of `nlmsg_flags` in a message.
const FLAGS_OFFSET: usize = 6;
/// Label prefix of requests that add a timeout policy.
const ADD_TIMEOUT: &str = "add a flow time-out";
/// Offset of `nlmsg_seq` in a message.
const SEQUENCE_OFFSET: usize = 8;
/// Elements per message. The list's length field has 16 bits, and an element with a 16-byte key takes 28
/// bytes.
const ELEMENTS_PER_MESSAGE: usize = 1000;
/// Map elements per message. An element with a 28-byte key and 20 bytes of data takes 68 bytes.
const MAP_ELEMENTS_PER_MESSAGE: usize = 500;

/// Changes that the kernel applies atomically and in order.
#[derive(Debug)]
pub struct NftBatch {
    /// `enum nfproto`.
    family: u8,
    bytes: Vec<u8>,
    /// Offset and label of each message.
    messages: Vec<(usize, String)>,
    overlong: bool,
}

/// An encoded transaction.
pub(super) struct Encoded {
    pub(super) bytes: Vec<u8>,
    /// Label of each message, indexed by its sequence number relative to the first. The last change is
    /// acknowledged; only the end of the transaction follows it.
    pub(super) labels: Vec<String>,
}

impl Default for NftBatch {
    fn default() -> Self {
        Self::new()
    }
}

impl NftBatch {
    /// Creates an empty transaction for tables of family `inet`.
    pub fn new() -> Self {
        Self::of(OwnedFamily::Inet)
    }

    /// Creates an empty transaction for tables of a family.
    pub fn of(family: OwnedFamily) -> Self {
        Self::begin(family.number(), None)
    }

    /// Creates an empty transaction for third-party tables. It fails with `ERESTART` if the ruleset has changed
    /// since `generation`, because a handle may then belong to another rule.
    pub fn foreign(family: TableFamily, generation: u32) -> Self {
        Self::begin(family.number(), Some(generation))
    }

    fn begin(family: u8, generation: Option<u32>) -> Self {
        let mut batch = Self {
            family,
            bytes: Vec::new(),
            messages: Vec::new(),
            overlong: false,
        };
        batch.bound(BATCH_BEGIN, generation, "begin a transaction");
        batch
    }

    /// Creates a table, or claims an existing one with the same flags.
    pub fn add_table(&mut self, table: &Table) {
        let label = format!("add table {}", table.name);
        self.object(label, kind::NEW_TABLE, CREATE, table);
    }

    /// Deletes a table with its content.
    pub fn delete_table(&mut self, name: &str) {
        let label = format!("delete table {name}");
        self.push(label, kind::DEL_TABLE, 0, |attrs| attrs.string(1, name));
    }

    /// Creates a chain.
    pub fn add_chain(&mut self, chain: &Chain) {
        let label = format!("add chain {} to table {}", chain.name, chain.table);
        self.object(label, kind::NEW_CHAIN, CREATE, chain);
    }

    /// Deletes one rule.
    pub fn delete_rule(&mut self, table: &str, chain: &str, handle: u64) {
        let label = format!("delete a rule of chain {chain} of table {table}");
        self.push(label, kind::DEL_RULE, 0, |attrs| {
            attrs.string(1, table);
            attrs.string(2, chain);
            attrs.bytes(3, &handle.to_be_bytes());
        });
    }

    /// Deletes the rules of a chain.
    pub fn flush_chain(&mut self, table: &str, chain: &str) {
        let label = format!("delete the rules of chain {chain} of table {table}");
        self.push(label, kind::DEL_RULE, 0, |attrs| {
            attrs.string(1, table);
            attrs.string(2, chain);
        });
    }

    /// Deletes a chain with its rules. The transaction fails if the chain is still referenced.
    pub fn delete_chain(&mut self, table: &str, chain: &str) {
        self.flush_chain(table, chain);
        let label = format!("delete chain {chain} of table {table}");
        self.push(label, kind::DEL_CHAIN, 0, |attrs| {
            attrs.string(1, table);
            attrs.string(3, chain);
        });
    }

    /// Creates a set.
    pub fn add_set(&mut self, set: &Set) {
        let label = format!("add set {} to table {}", set.name, set.table);
        self.object(label, kind::NEW_SET, CREATE, set);
    }

    /// Appends a rule to its chain. The same transaction may create the chain and sets that it uses.
    pub fn add_rule(&mut self, rule: &Rule) {
        let label = format!("add a rule to chain {} of table {}", rule.chain, rule.table);
        self.object(label, kind::NEW_RULE, CREATE | APPEND, rule);
    }

    /// Adds keys to a set; existing keys are kept.
    pub fn add_elements(&mut self, table: &str, set: &str, keys: &[Vec<u8>]) {
        let label = format!("add elements to set {set} of table {table}");
        for elements in spread(table, set, keys) {
            self.object(label.clone(), kind::NEW_ELEMENTS, CREATE, &elements);
        }
    }

    /// Deletes keys from a set. A missing key fails the transaction.
    pub fn delete_elements(&mut self, table: &str, set: &str, keys: &[Vec<u8>]) {
        let label = format!("delete elements from set {set} of table {table}");
        for elements in spread(table, set, keys) {
            self.object(label.clone(), kind::DEL_ELEMENTS, 0, &elements);
        }
    }

    /// Creates a conntrack timeout policy.
    pub fn add_timeout(&mut self, timeout: &Timeout) {
        let label = format!("{ADD_TIMEOUT} {} to table {}", timeout.name, timeout.table);
        self.object(label, kind::NEW_OBJECT, CREATE, timeout);
    }

    /// Whether a transaction failed because the kernel does not support timeout policies.
    pub fn lacks_timeouts(error: &NftError) -> bool {
        let NftError::Refused {
            operation, refusal, ..
        } = error
        else {
            return false;
        };
        operation.starts_with(ADD_TIMEOUT)
            && matches!(refusal.errno, libc::ENOENT | libc::EOPNOTSUPP)
    }

    /// Deletes a timeout policy; its flows then use the sysctls. The transaction fails if a map still refers
    /// to the policy.
    pub fn delete_timeout(&mut self, table: &str, name: &str) {
        let label = format!("delete flow time-out {name} of table {table}");
        self.push(label, kind::DEL_OBJECT, 0, |attrs| {
            attrs.string(1, table);
            attrs.string(2, name);
            attrs.u32(3, TYPE_TIMEOUT);
        });
    }

    /// Creates a map.
    pub fn add_map(&mut self, map: &Map) {
        let label = format!("add map {} to table {}", map.name, map.table);
        self.object(label, kind::NEW_SET, CREATE, map);
    }

    /// Deletes a set or map with its elements. The transaction fails if a rule still refers to it.
    pub fn delete_map(&mut self, table: &str, map: &str) {
        let label = format!("delete map {map} of table {table}");
        self.push(label, kind::DEL_SET, 0, |attrs| {
            attrs.string(1, table);
            attrs.string(2, map);
        });
    }

    /// Adds elements to a map. An existing key with different data fails the transaction, unless the
    /// transaction deletes that key first.
    pub fn add_map_elements(&mut self, table: &str, map: &str, elements: &[MapElement]) {
        let label = format!("add elements to map {map} of table {table}");
        for elements in elements.chunks(MAP_ELEMENTS_PER_MESSAGE) {
            let elements = MapElements {
                table: table.to_owned(),
                map: map.to_owned(),
                elements: elements.to_vec(),
            };
            self.object(label.clone(), kind::NEW_ELEMENTS, CREATE, &elements);
        }
    }

    /// Deletes elements from a map by key and, in a set of ranges, by range end. A missing element fails the
    /// transaction.
    pub fn delete_map_elements(&mut self, table: &str, map: &str, elements: &[MapElement]) {
        let label = format!("delete elements from map {map} of table {table}");
        for elements in elements.chunks(MAP_ELEMENTS_PER_MESSAGE) {
            let elements = MapElements {
                table: table.to_owned(),
                map: map.to_owned(),
                elements: elements.iter().map(MapElement::without_value).collect(),
            };
            self.object(label.clone(), kind::DEL_ELEMENTS, 0, &elements);
        }
    }

    /// Whether the transaction contains no changes.
    pub fn is_empty(&self) -> bool {
        self.messages.len() == 1
    }

    /// Encodes the transaction as one datagram, with sequence numbers from `first` on. Only the last change
    /// requests an acknowledgement, which covers all: the kernel responds after the commit or abort. (It
    /// acknowledges the end of a transaction only from Linux 6.10 on.)
    pub(super) fn encode(mut self, first: u32) -> Result<Encoded, NftError> {
        if self.overlong {
            return Err(NftError::Overlong);
        }
        if let Some((start, _)) = self.messages.last() {
            let field = start + FLAGS_OFFSET;
            self.bytes[field] |= NLM_F_ACK.to_ne_bytes()[0];
            self.bytes[field + 1] |= NLM_F_ACK.to_ne_bytes()[1];
        }
        self.bound(BATCH_END, None, "commit the transaction");
        let mut sequence = first;
        for (start, _) in &self.messages {
            let field = start + SEQUENCE_OFFSET;
            self.bytes[field..field + 4].copy_from_slice(&sequence.to_ne_bytes());
            sequence = sequence.wrapping_add(1);
        }
        let labels = self.messages.into_iter().map(|(_, label)| label).collect();
        Ok(Encoded {
            bytes: self.bytes,
            labels,
        })
    }

    fn object(&mut self, label: String, kind: u16, flags: u16, object: &impl NftObject) {
        self.push(label, kind, flags, |attrs| object.write(attrs));
    }

    fn push(
        &mut self,
        label: String,
        kind: u16,
        flags: u16,
        content: impl FnOnce(&mut AttrWriter),
    ) {
        let kind = SUBSYSTEM << 8 | kind;
        let start = self.bytes.len();
        match append_request(
            &mut self.bytes,
            kind,
            flags,
            0,
            [self.family, 0, 0, 0],
            content,
        ) {
            Ok(()) => self.messages.push((start, label)),
            Err(_) => self.overlong = true,
        }
    }

    /// Adds the begin or end message: no address family, and the subsystem instead of the resource id.
    fn bound(&mut self, kind: u16, generation: Option<u32>, label: &str) {
        let [high, low] = SUBSYSTEM.to_be_bytes();
        self.messages.push((self.bytes.len(), label.to_owned()));
        let appended = append_request(&mut self.bytes, kind, 0, 0, [0, 0, high, low], |attrs| {
            if let Some(generation) = generation {
                attrs.u32(1, generation);
            }
        });
        self.overlong |= appended.is_err();
    }
}

/// Splits keys into as many messages as necessary.
fn spread(table: &str, set: &str, keys: &[Vec<u8>]) -> impl Iterator<Item = SetElements> {
    keys.chunks(ELEMENTS_PER_MESSAGE)
        .map(move |keys| SetElements {
            table: table.to_owned(),
            set: set.to_owned(),
            keys: keys.to_vec(),
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netlink::Messages;

    fn sequences(bytes: &[u8]) -> Vec<u32> {
        Messages::new(bytes)
            .map(|message| message.unwrap().sequence)
            .collect()
    }

    #[test]
    fn messages_are_numbered_and_labelled() {
        let mut batch = NftBatch::new();
        assert!(batch.is_empty());
        batch.delete_table("weft");
        assert!(!batch.is_empty());
        let encoded = batch.encode(40).unwrap();
        assert_eq!(sequences(&encoded.bytes), [40, 41, 42]);
        assert_eq!(encoded.labels[1], "delete table weft");
    }

    #[test]
    fn last_change_requests_the_ack() {
        let mut batch = NftBatch::new();
        batch.delete_table("one");
        batch.delete_table("two");
        let starts: Vec<usize> = batch.messages.iter().map(|(start, _)| *start).collect();
        let bytes = batch.encode(1).unwrap().bytes;
        let asks = |start: &usize| bytes[start + FLAGS_OFFSET] & 4 != 0;
        let asking: Vec<bool> = starts.iter().map(asks).collect();
        assert_eq!(asking, [false, false, true]);
        let end = bytes.len() - 20;
        assert!(!asks(&end), "the end of a transaction");
    }

    #[test]
    fn many_elements_need_several_messages() {
        let keys: Vec<Vec<u8>> = (0..2500u32).map(|i| i.to_be_bytes().repeat(4)).collect();
        let mut batch = NftBatch::new();
        batch.add_elements("weft", "members6", &keys);
        let encoded = batch.encode(1).unwrap();
        assert_eq!(encoded.labels.len(), 2 + 3);
    }

    #[test]
    fn oversized_name_is_rejected() {
        let mut batch = NftBatch::new();
        batch.delete_table(&"x".repeat(70_000));
        assert!(matches!(batch.encode(1), Err(NftError::Overlong)));
    }
}
