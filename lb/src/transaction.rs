//! Converts changes to the elements and chains of one transaction.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use weft_netns::nft::{MapElement, NftBatch, Table, TableFlags};

use crate::chain_pool::{ClassChange, Classes, NumberedClass};
use crate::chains::{self, ServiceChain};
use crate::class::Class;
use crate::idle::Idle;
use crate::layout::{self, TableMap};
use crate::spec::{Backend, Protocol, ServiceKey};

/// One change of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServiceTableOp {
    /// Adds a class's chain.
    AddClass(ClassChange),
    /// Removes the chain of a class without services.
    RemoveClass(ClassChange),
    /// Changes the backend of a slot or number; `None` means no slot.
    SetBackend {
        key: ServiceKey,
        slot: u32,
        old: Option<Backend>,
        new: Option<Backend>,
    },
    /// Changes the backend number of a slot; `None` means no slot.
    SetPick {
        key: ServiceKey,
        slot: u32,
        old: Option<u32>,
        new: Option<u32>,
    },
    /// Changes the class of a service; `None` means no service.
    SetClass {
        key: ServiceKey,
        old: Option<Class>,
        new: Option<NumberedClass>,
    },
    /// Adds a timeout policy.
    AddIdle(Idle),
    /// Removes an unused timeout policy.
    RemoveIdle(Idle),
    /// Changes the timeout, in seconds, of a service's flows of a protocol; `None` means the usual
    /// timeout.
    SetIdle {
        key: ServiceKey,
        protocol: Protocol,
        old: Option<NonZeroU32>,
        new: Option<NonZeroU32>,
    },
}

/// Atomic changes, applied in the order of the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Transaction {
    pub(crate) add_idles: Vec<Idle>,
    pub(crate) add_chains: Vec<ServiceChain>,
    pub(crate) delete: BTreeMap<TableMap, Vec<Vec<u8>>>,
    pub(crate) add: BTreeMap<TableMap, Vec<MapElement>>,
    pub(crate) delete_chains: Vec<ServiceChain>,
    pub(crate) delete_idles: Vec<Idle>,
}

/// Start of a transaction, before the changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransactionStart {
    /// No preparation.
    None,
    /// Claim the table.
    Claim,
    /// Recreate the table without services.
    Create {
        /// Whether an existing table must be deleted first.
        exists: bool,
    },
}

impl Transaction {
    pub(crate) fn new<'a>(ops: impl IntoIterator<Item = &'a ServiceTableOp>) -> Self {
        let mut transaction = Self::default();
        for op in ops {
            transaction.push(op);
        }
        transaction
    }

    fn push(&mut self, op: &ServiceTableOp) {
        match *op {
            ServiceTableOp::AddClass(ClassChange { class, affinity }) => {
                self.add_chains.extend(affinity.map(ServiceChain::Affinity));
                self.add_chains.push(ServiceChain::Class(class.class));
                self.add(TableMap::Classes, layout::class_element(class));
            }
            ServiceTableOp::RemoveClass(ClassChange { class, affinity }) => {
                self.delete(TableMap::Classes, layout::class_element(class).key);
                self.delete_chains.push(ServiceChain::Class(class.class));
                self.delete_chains
                    .extend(affinity.map(ServiceChain::Affinity));
            }
            ServiceTableOp::SetBackend {
                key,
                slot,
                old,
                new,
            } => {
                let map = TableMap::Backends(key.family());
                if old.is_some() {
                    self.delete(map, layout::slot_key(&key, slot));
                }
                if let Some(backend) = new {
                    self.add(map, layout::slot_element(&key, slot, &backend));
                }
            }
            ServiceTableOp::SetPick {
                key,
                slot,
                old,
                new,
            } => {
                let map = TableMap::Picks(key.family());
                if old.is_some() {
                    self.delete(map, layout::slot_key(&key, slot));
                }
                if let Some(number) = new {
                    self.add(map, layout::pick_element(&key, slot, number));
                }
            }
            ServiceTableOp::SetClass { key, old, new } => {
                let map = TableMap::Services(key.family());
                if old.is_some() {
                    self.delete(map, layout::service_key(&key));
                }
                if let Some(class) = new {
                    self.add(map, layout::service_element(&key, class.number));
                }
            }
            ServiceTableOp::AddIdle(idle) => self.add_idles.push(idle),
            ServiceTableOp::RemoveIdle(idle) => self.delete_idles.push(idle),
            ServiceTableOp::SetIdle {
                key,
                protocol,
                old,
                new,
            } => {
                let map = TableMap::Idles(key.family());
                if old.is_some() {
                    self.delete(map, layout::idle_key(&key, protocol));
                }
                if let Some(seconds) = new {
                    self.add(map, layout::idle_element(&key, Idle { protocol, seconds }));
                }
            }
        }
    }

    fn delete(&mut self, map: TableMap, key: Vec<u8>) {
        self.delete.entry(map).or_default().push(key);
    }

    fn add(&mut self, map: TableMap, element: MapElement) {
        self.add.entry(map).or_default().push(element);
    }

    /// Returns the encoded transaction. `flags` are those for creating or claiming the table.
    pub(crate) fn batch(
        &self,
        table: &str,
        flags: TableFlags,
        preface: TransactionStart,
    ) -> NftBatch {
        let mut batch = NftBatch::new();
        let object = Table {
            name: table.to_owned(),
            flags,
            owner: None,
        };
        match preface {
            TransactionStart::None => {}
            TransactionStart::Claim => batch.add_table(&object),
            TransactionStart::Create { exists } => create(&mut batch, &object, exists),
        }
        for idle in &self.add_idles {
            batch.add_timeout(&idle.object(table));
        }
        for part in &self.add_chains {
            for chain in part.chains(table) {
                batch.add_chain(&chain);
            }
            for rule in part.rules(table) {
                batch.add_rule(&rule);
            }
        }
        for (map, keys) in &self.delete {
            batch.delete_elements(table, map.name(), keys);
        }
        for (map, elements) in &self.add {
            batch.add_map_elements(table, map.name(), elements);
        }
        for part in &self.delete_chains {
            for chain in part.chains(table).iter().rev() {
                batch.delete_chain(table, &chain.name);
            }
        }
        for idle in &self.delete_idles {
            batch.delete_timeout(table, &idle.to_string());
        }
        batch
    }
}

fn create(batch: &mut NftBatch, table: &Table, exists: bool) {
    let name = &table.name;
    if exists {
        batch.delete_table(name);
    }
    batch.add_table(table);
    for chain in chains::chains(name) {
        batch.add_chain(&chain);
    }
    for map in TableMap::ALL {
        batch.add_map(&map.object(name));
    }
    for rule in chains::rules(name) {
        batch.add_rule(&rule);
    }
    let permanent: Vec<MapElement> = Classes::default()
        .numbered()
        .map(layout::class_element)
        .collect();
    batch.add_map_elements(name, TableMap::Classes.name(), &permanent);
}
