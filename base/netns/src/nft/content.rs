//! Desired content of an nftables table, and reconciliation with it.

use std::collections::BTreeMap;

use super::batch::NftBatch;
use super::expr::{Counter, Expr, Verdict};
use super::map::{Map, MapData, MapElement, MapTarget};
use super::object::{Chain, Rule};
use super::owned_tables::{OwnedTable, TableOwnership};
use super::socket::NftSocket;
use super::table_error::TableError;
use crate::nfnetlink::NftError;

/// Elements of a set or map: keys and values.
pub type Elements = BTreeMap<Vec<u8>, MapData>;

/// Complete content of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TableContent {
    /// Chains.
    pub chains: Vec<Chain>,
    /// Sets and maps.
    pub maps: Vec<Map>,
    /// Rules, in order within each chain.
    pub rules: Vec<Rule>,
    /// Elements by the name of their set or map.
    pub elements: BTreeMap<String, Elements>,
}

/// Result of a reconciliation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reconciled {
    /// Number of changes: added and removed elements, or all objects of a new table.
    pub ops: usize,
    /// The previous content with its counters, which keep their values.
    pub before: TableContent,
}

impl TableContent {
    /// Returns the counter of a chain that consists of one rule, `counter drop`.
    pub fn dropped(&self, chain: &str) -> Counter {
        let counted = self.rules.iter().find_map(|rule| match rule.exprs[..] {
            [Expr::Counter(counter), Expr::Verdict(Verdict::Drop)] if rule.chain == chain => {
                Some(counter)
            }
            _ => None,
        });
        counted.unwrap_or_default()
    }

    fn read(socket: &mut NftSocket, table: &str) -> Result<Self, NftError> {
        let maps = socket.maps(table)?;
        let mut elements = BTreeMap::new();
        for map in &maps {
            let found = socket.map_elements(table, &map.name)?;
            let found = found.into_iter().map(|element| (element.key, element.data));
            elements.insert(map.name.clone(), found.collect());
        }
        Ok(Self {
            chains: socket.chains(table)?,
            rules: socket.rules(table)?,
            maps,
            elements,
        })
    }

    /// Whether chains, sets and rules are equal, regardless of elements and counters.
    pub fn has_shape_of(&self, other: &Self) -> bool {
        let (these, those) = (self.uncounted(), other.uncounted());
        sorted(&self.chains, |chain| &chain.name) == sorted(&other.chains, |chain| &chain.name)
            && sorted(&self.maps, |map| &map.name) == sorted(&other.maps, |map| &map.name)
            // The order within a chain matters; the stable sort preserves it.
            && sorted(&these, |rule| &rule.chain) == sorted(&those, |rule| &rule.chain)
    }

    fn uncounted(&self) -> Vec<Rule> {
        let mut rules = self.rules.clone();
        for expr in rules.iter_mut().flat_map(|rule| &mut rule.exprs) {
            if let Expr::Counter(counter) = expr {
                *counter = Counter::default();
            }
        }
        rules
    }

    fn elements(&self, map: &str) -> &Elements {
        static NONE: Elements = Elements::new();
        self.elements.get(map).unwrap_or(&NONE)
    }

    /// Number of objects in a table with this content, including the table.
    fn objects(&self) -> usize {
        let elements: usize = self.elements.values().map(BTreeMap::len).sum();
        1 + self.chains.len() + self.maps.len() + self.rules.len() + elements
    }

    /// Deletes everything except the chains that `wanted` has too, which become empty.
    fn clear(&self, batch: &mut NftBatch, table: &str, wanted: &Self) {
        // Rules come first, because they refer to sets and chains.
        for chain in &self.chains {
            batch.flush_chain(table, &chain.name);
        }
        for map in &self.maps {
            batch.delete_map(table, &map.name);
        }
        for chain in &self.chains {
            if !wanted.chains.contains(chain) {
                batch.delete_chain(table, &chain.name);
            }
        }
    }

    fn add_to(&self, batch: &mut NftBatch, table: &str, before: &Self) {
        for map in &self.maps {
            batch.add_map(map);
            let counted = before.elements(&map.name);
            let element = |(key, data): (&Vec<u8>, &MapData)| {
                let is_counter = matches!(data, MapData::Counter(_));
                let old = counted.get(key).filter(|_| is_counter);
                map_element((key, old.unwrap_or(data)))
            };
            let elements: Vec<MapElement> = self.elements(&map.name).iter().map(element).collect();
            batch.add_map_elements(table, &map.name, &elements);
        }
        for chain in &self.chains {
            batch.add_chain(chain);
        }
        for rule in &self.rules {
            let mut rule = rule.clone();
            if let [Expr::Counter(counter), Expr::Verdict(Verdict::Drop)] = &mut rule.exprs[..] {
                *counter = before.dropped(&rule.chain);
            }
            batch.add_rule(&rule);
        }
    }
}

impl OwnedTable {
    /// Makes the table's content match `wanted`: reads it back, and changes the differences in one
    /// transaction. If more than elements differ, the content is replaced as a whole; counters of elements
    /// and of [`TableContent::dropped`] keep their values. Elements that rules have added stay until the
    /// content is replaced.
    ///
    /// # Errors
    /// [`TableError`]; nothing changed then.
    pub fn reconcile(&mut self, wanted: &TableContent) -> Result<Reconciled, TableError> {
        self.attempt(|table| table.apply(wanted))
    }

    /// Reads the content; `None` if there is no table.
    ///
    /// # Errors
    /// [`TableError`].
    pub fn content(&mut self) -> Result<Option<TableContent>, TableError> {
        Ok(self.read(TableContent::read)?.map(|(_, content)| content))
    }

    fn apply(&mut self, wanted: &TableContent) -> Result<Reconciled, TableError> {
        let (table, before) = self.read(TableContent::read)?.unzip();
        let standing = self.standing(table.as_ref())?;
        let before = before.unwrap_or_default();
        let ops = match standing {
            TableOwnership::Kept | TableOwnership::Orphaned if before.has_shape_of(wanted) => {
                self.change(wanted, &before, standing == TableOwnership::Orphaned)?
            }
            _ => self.replace(wanted, &before, standing)?,
        };
        if ops > 0 {
            tracing::debug!(table = self.name(), ops, "changed an nftables table");
        }
        Ok(Reconciled { ops, before })
    }

    /// Replaces the whole content in one transaction.
    ///
    /// The kernel runs a deleted base chain beside its successor for some milliseconds, so packets would pass
    /// both the old and the new rules. The rules of a remaining chain change atomically. Therefore the table
    /// and its chains are kept if possible.
    fn replace(
        &mut self,
        wanted: &TableContent,
        before: &TableContent,
        standing: TableOwnership,
    ) -> Result<usize, TableError> {
        if matches!(standing, TableOwnership::Kept | TableOwnership::Orphaned) {
            let mut batch = self.batch();
            batch.add_table(&self.table());
            before.clear(&mut batch, self.name(), wanted);
            wanted.add_to(&mut batch, self.name(), before);
            match self.commit(batch) {
                Ok(()) => return Ok(wanted.objects()),
                // Another program may have added anonymous sets or chains, which cannot be deleted by name.
                Err(error) => {
                    tracing::debug!(table = self.name(), %error, "recreating an nftables table");
                }
            }
        }
        let mut batch = self.batch();
        if standing != TableOwnership::Absent {
            batch.delete_table(self.name());
        }
        batch.add_table(&self.table());
        wanted.add_to(&mut batch, self.name(), before);
        self.commit(batch)?;
        Ok(wanted.objects())
    }

    /// Changes the differing elements in one transaction. If that exceeds a send buffer that cannot be
    /// enlarged, uses two: the first adds keys of sets, the second removes keys.
    fn change(
        &mut self,
        wanted: &TableContent,
        before: &TableContent,
        claim: bool,
    ) -> Result<usize, TableError> {
        let changes: Vec<SetDifference<'_>> = { wanted.maps.iter() }
            .filter(|map| !matches!(map.target, MapTarget::Dynamic { .. }))
            .map(|map| SetDifference::new(map, wanted, before))
            .collect();
        let ops = changes.iter().map(SetDifference::ops).sum();
        let mut batch = self.batch();
        if claim {
            batch.add_table(&self.table());
        }
        for change in &changes {
            batch.delete_map_elements(self.name(), change.map, &change.remove);
            batch.add_map_elements(self.name(), change.map, &change.add);
        }
        match self.commit(batch) {
            Err(too_large) if too_large.is_of_size() => {}
            other => return other.map(|()| ops),
        }
        let (mut first, mut second) = (self.batch(), self.batch());
        if claim {
            first.add_table(&self.table());
        }
        for change in &changes {
            let removing = match change.is_set {
                true => &mut second,
                false => &mut first,
            };
            removing.delete_map_elements(self.name(), change.map, &change.remove);
            first.add_map_elements(self.name(), change.map, &change.add);
        }
        self.commit(first)?;
        self.commit(second)?;
        Ok(ops)
    }
}

/// Differences of a set or map. An element with a changed value is removed and added.
struct SetDifference<'a> {
    map: &'a str,
    /// The keys have no values and do not overlap, so new ones can be added first.
    is_set: bool,
    remove: Vec<MapElement>,
    add: Vec<MapElement>,
}

impl<'a> SetDifference<'a> {
    fn new(map: &'a Map, wanted: &TableContent, before: &TableContent) -> Self {
        let less = |these: &Elements, those: &Elements| -> Vec<MapElement> {
            let missing = these.iter();
            let missing = missing.filter(|(key, data)| match (those.get(*key), data) {
                // Counters keep their values.
                (Some(MapData::Counter(_)), MapData::Counter(_)) => false,
                (other, data) => other != Some(*data),
            });
            missing.map(map_element).collect()
        };
        let (wanted, present) = (wanted.elements(&map.name), before.elements(&map.name));
        Self {
            map: &map.name,
            is_set: matches!(map.target, MapTarget::Nothing | MapTarget::Limited { .. }),
            remove: less(present, wanted),
            add: less(wanted, present),
        }
    }

    fn ops(&self) -> usize {
        self.remove.len() + self.add.len()
    }
}

fn map_element((key, data): (&Vec<u8>, &MapData)) -> MapElement {
    MapElement {
        key: key.clone(),
        data: data.clone(),
    }
}

fn sorted<T>(items: &[T], name: impl Fn(&T) -> &str) -> Vec<&T> {
    let mut items: Vec<&T> = items.iter().collect();
    items.sort_by(|a, b| name(a).cmp(name(b)));
    items
}
