//! Netlink socket that commits nftables transactions and reads objects.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use super::batch::{NftBatch, OwnedFamily, SUBSYSTEM, kind};
use super::map::{Map, MapElement, MapElements};
use super::object::{Chain, NftObject, Rule, Set, SetElements, Table};
use super::timeout::{TYPE_TIMEOUT, Timeout};
use crate::Netns;
use crate::netlink::MessageBody;
use crate::netlink::attr::{AttrWriter, Attrs, Malformed};
use crate::nfnetlink::{NetfilterRequest, NetfilterSocket, NftError};

/// Attempts to read a consistent dump while the ruleset changes.
const DUMP_ATTEMPTS: usize = 4;

/// A netfilter netlink socket. It belongs to the network namespace in which it was opened, and owns the
/// tables that it claims.
#[derive(Debug)]
pub struct NftSocket {
    link: NetfilterSocket,
    family: OwnedFamily,
}

/// Result of a read, and whether it is consistent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading<T> {
    /// The result.
    pub value: T,
    /// Whether no transaction in the namespace was committed during the read. Otherwise unchanged objects are
    /// still correct, but changed ones may be missing.
    pub stable: bool,
}

impl NftSocket {
    /// Opens a socket in the calling thread's network namespace.
    ///
    /// # Errors
    /// [`NftError::Open`], for example if the kernel has no netfilter netlink.
    pub fn open() -> Result<Self, NftError> {
        Ok(Self {
            link: NetfilterSocket::open()?,
            family: OwnedFamily::Inet,
        })
    }

    /// Opens a socket in another network namespace.
    ///
    /// # Errors
    /// As [`open`](Self::open), and if the namespace cannot be entered.
    pub fn open_in(netns: &Netns) -> Result<Self, NftError> {
        let link = NetfilterSocket::open_in(netns)?;
        let family = OwnedFamily::Inet;
        Ok(Self { link, family })
    }

    /// Continues with a socket that another process has opened.
    pub(super) fn inherit(socket: OwnedFd) -> Result<Self, NftError> {
        let link = NetfilterSocket::inherit(socket)?;
        let family = OwnedFamily::Inet;
        Ok(Self { link, family })
    }

    pub(super) fn descriptor(&self) -> BorrowedFd<'_> {
        self.link.as_fd()
    }

    /// Selects the address family of the tables to read; the default is `inet`.
    pub fn set_family(&mut self, family: OwnedFamily) {
        self.family = family;
    }

    /// Returns the socket's netlink port, which identifies the owner of a table.
    pub fn port(&self) -> u32 {
        self.link.port()
    }

    /// Commits a transaction; an empty one is not sent.
    ///
    /// # Errors
    /// [`NftError::Refused`] names the first request that failed; nothing changed then.
    /// [`NftError::TooLarge`] if the transaction exceeds the socket's send buffer.
    pub fn commit(&mut self, batch: NftBatch) -> Result<(), NftError> {
        let operation = "commit a transaction";
        if batch.is_empty() {
            return Ok(());
        }
        let netlink = &mut self.link.netlink;
        let encoded = batch.encode(netlink.next_sequence())?;
        let count = u32::try_from(encoded.labels.len()).map_err(|_| NftError::Overlong)?;
        let first = netlink.reserve(count);
        netlink
            .send(&encoded.bytes)
            .map_err(NftError::of(operation))?;
        // The kernel has committed or aborted; its responses are queued.
        let outcome = netlink.receive_until(|message| {
            let index = message.sequence.wrapping_sub(first);
            // Unknown sequence numbers belong to an earlier transaction that was abandoned.
            let label = encoded.labels.get(index as usize)?;
            match message.body {
                MessageBody::Refused(refusal) => Some(Err(NftError::refused(label, refusal))),
                MessageBody::Ack if index == count - 2 => Some(Ok(())),
                _ => None,
            }
        });
        outcome
            .map_err(NftError::of(operation))?
            .inspect_err(|_| netlink.drain())
    }

    /// Reads the ruleset's generation, which every transaction in the namespace increments.
    ///
    /// # Errors
    /// [`NftError`]; fails without privileges or nf_tables.
    pub fn generation(&mut self) -> Result<u32, NftError> {
        let operation = "read the ruleset's generation";
        let mut generation = None;
        self.query(
            operation,
            kind::GET_GENERATION,
            false,
            |_| {},
            |kind, attrs| {
                if kind == kind::NEW_GENERATION {
                    generation = attrs.find(1)?.map(|attr| attr.u32()).transpose()?;
                }
                Ok(())
            },
        )?;
        generation.ok_or_else(|| NftError::NoAnswer {
            operation: operation.to_owned(),
        })
    }

    /// Reads a table by name.
    ///
    /// # Errors
    /// [`NftError`]; a missing table is no error.
    pub fn table(&mut self, name: &str) -> Result<Option<Table>, NftError> {
        let named = |attrs: &mut AttrWriter| attrs.string(1, name);
        let found = self.objects(
            "read a table",
            kind::NEW_TABLE,
            kind::GET_TABLE,
            false,
            named,
        );
        Ok(absent_is_empty(found)?.pop())
    }

    /// Reads all tables of the address family.
    ///
    /// # Errors
    /// [`NftError`].
    pub fn tables(&mut self) -> Result<Vec<Table>, NftError> {
        let all = |_: &mut AttrWriter| {};
        self.objects("read tables", kind::NEW_TABLE, kind::GET_TABLE, true, all)
    }

    /// Reads the chains of a table.
    ///
    /// # Errors
    /// [`NftError`].
    pub fn chains(&mut self, table: &str) -> Result<Vec<Chain>, NftError> {
        let named = |attrs: &mut AttrWriter| attrs.string(1, table);
        let found = self.objects("read chains", kind::NEW_CHAIN, kind::GET_CHAIN, true, named);
        // The kernel does not filter this dump.
        Ok(absent_is_empty::<Chain>(found)?
            .into_iter()
            .filter(|c| c.table == table)
            .collect())
    }

    /// Reads the sets of a table.
    ///
    /// # Errors
    /// [`NftError`].
    pub fn sets(&mut self, table: &str) -> Result<Vec<Set>, NftError> {
        let named = |attrs: &mut AttrWriter| attrs.string(1, table);
        let found = self.objects("read sets", kind::NEW_SET, kind::GET_SET, true, named);
        Ok(absent_is_empty::<Set>(found)?
            .into_iter()
            .filter(|set| set.table == table)
            .collect())
    }

    /// Reads the rules of a table, in order within each chain.
    ///
    /// # Errors
    /// [`NftError`].
    pub fn rules(&mut self, table: &str) -> Result<Vec<Rule>, NftError> {
        let named = |attrs: &mut AttrWriter| attrs.string(1, table);
        let found = self.objects("read rules", kind::NEW_RULE, kind::GET_RULE, true, named);
        Ok(absent_is_empty::<Rule>(found)?
            .into_iter()
            .filter(|r| r.table == table)
            .collect())
    }

    /// Reads the keys of a set.
    ///
    /// # Errors
    /// [`NftError`]; a missing set is no error.
    pub fn elements(&mut self, table: &str, set: &str) -> Result<Vec<Vec<u8>>, NftError> {
        let found = self.element_messages::<SetElements>(table, set)?;
        Ok(found.into_iter().flat_map(|e| e.keys).collect())
    }

    /// Whether a set or map contains a key.
    ///
    /// # Errors
    /// [`NftError`]; a missing set is no error.
    pub fn has_element(&mut self, table: &str, set: &str, key: &[u8]) -> Result<bool, NftError> {
        let wanted = SetElements {
            table: table.to_owned(),
            set: set.to_owned(),
            keys: vec![key.to_vec()],
        };
        let found = self.objects::<SetElements>(
            "read an element",
            kind::NEW_ELEMENTS,
            kind::GET_ELEMENTS,
            false,
            |attrs| wanted.write(attrs),
        );
        Ok(!absent_is_empty(found)?.is_empty())
    }

    /// Reads the maps of a table, and its sets as maps without values.
    ///
    /// # Errors
    /// [`NftError`].
    pub fn maps(&mut self, table: &str) -> Result<Vec<Map>, NftError> {
        let named = |attrs: &mut AttrWriter| attrs.string(1, table);
        let found = self.objects("read maps", kind::NEW_SET, kind::GET_SET, true, named);
        Ok(absent_is_empty::<Map>(found)?
            .into_iter()
            .filter(|map| map.table == table)
            .collect())
    }

    /// Reads the elements of a map.
    ///
    /// # Errors
    /// [`NftError`]; a missing map is no error.
    pub fn map_elements(&mut self, table: &str, map: &str) -> Result<Vec<MapElement>, NftError> {
        let found = self.element_messages::<MapElements>(table, map)?;
        Ok(found.into_iter().flat_map(|e| e.elements).collect())
    }

    /// Reads the conntrack timeout policies of a table.
    ///
    /// # Errors
    /// [`NftError`].
    pub fn timeouts(&mut self, table: &str) -> Result<Vec<Timeout>, NftError> {
        let named = |attrs: &mut AttrWriter| {
            attrs.string(1, table);
            attrs.u32(3, TYPE_TIMEOUT);
        };
        let (new, get) = (kind::NEW_OBJECT, kind::GET_OBJECT);
        absent_is_empty(self.objects("read flow time-outs", new, get, true, named))
    }

    /// Reads several objects consistently: repeats the read a few times if the ruleset changes.
    ///
    /// # Errors
    /// Errors of `read`.
    pub fn consistent<T>(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Result<T, NftError>,
    ) -> Result<Reading<T>, NftError> {
        let mut before = self.generation()?;
        let mut attempt = 1;
        loop {
            self.link.interrupted = false;
            let value = read(self)?;
            let after = self.generation()?;
            let stable = before == after && !self.link.interrupted;
            if stable || attempt == DUMP_ATTEMPTS {
                return Ok(Reading { value, stable });
            }
            before = after;
            attempt += 1;
        }
    }

    fn element_messages<T: NftObject>(
        &mut self,
        table: &str,
        set: &str,
    ) -> Result<Vec<T>, NftError> {
        let named = |attrs: &mut AttrWriter| {
            attrs.string(1, table);
            attrs.string(2, set);
        };
        let (new, get) = (kind::NEW_ELEMENTS, kind::GET_ELEMENTS);
        absent_is_empty(self.objects("read elements", new, get, true, named))
    }

    fn objects<T: NftObject>(
        &mut self,
        operation: &str,
        new: u16,
        get: u16,
        dump: bool,
        content: impl FnOnce(&mut AttrWriter),
    ) -> Result<Vec<T>, NftError> {
        let mut found = Vec::new();
        self.query(operation, get, dump, content, |kind, attrs| {
            if kind == new {
                found.push(T::read(attrs)?);
            }
            Ok(())
        })?;
        Ok(found)
    }

    fn query(
        &mut self,
        operation: &str,
        kind: u16,
        dump: bool,
        content: impl FnOnce(&mut AttrWriter),
        answer: impl FnMut(u16, Attrs<'_>) -> Result<(), Malformed>,
    ) -> Result<(), NftError> {
        let query = NetfilterRequest {
            subsystem: SUBSYSTEM,
            kind,
            family: self.family.number(),
            dump,
        };
        self.ask(operation, query, content, answer)
    }

    pub(super) fn ask(
        &mut self,
        operation: &str,
        query: NetfilterRequest,
        content: impl FnOnce(&mut AttrWriter),
        answer: impl FnMut(u16, Attrs<'_>) -> Result<(), Malformed>,
    ) -> Result<(), NftError> {
        self.link.query(operation, query, content, answer)
    }
}

/// Treats a missing table as one without objects.
pub(super) fn absent_is_empty<T>(found: Result<Vec<T>, NftError>) -> Result<Vec<T>, NftError> {
    match found {
        Err(error) if error.errno() == Some(libc::ENOENT) => Ok(Vec::new()),
        other => other,
    }
}
