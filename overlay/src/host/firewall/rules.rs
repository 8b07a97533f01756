use std::collections::BTreeMap;
use std::sync::Arc;

use weft_netns::nft::{ForeignSet, NftError, NftSocket, RuleStep, TableFamily};

use super::judge::Rules;

/// Limit for rules read from one chain.
pub(super) const RULES_MAX: usize = 10_000;
/// Limit for elements read from one set.
const ELEMENTS_MAX: usize = 4096;

/// Rules of a table, read on demand.
pub(super) struct TableRules<'a> {
    netlink: &'a mut NftSocket,
    family: TableFamily,
    table: &'a str,
    chains: BTreeMap<String, Arc<[Vec<RuleStep>]>>,
    sets: BTreeMap<String, Arc<ForeignSet>>,
}

impl<'a> TableRules<'a> {
    pub(super) fn new(netlink: &'a mut NftSocket, family: TableFamily, table: &'a str) -> Self {
        Self {
            netlink,
            family,
            table,
            chains: BTreeMap::new(),
            sets: BTreeMap::new(),
        }
    }
}

impl Rules for TableRules<'_> {
    fn chain(&mut self, name: &str) -> Result<Arc<[Vec<RuleStep>]>, NftError> {
        if let Some(known) = self.chains.get(name) {
            return Ok(known.clone());
        }
        let steps: Arc<[Vec<RuleStep>]> = self
            .netlink
            .steps_of(self.family, self.table, name, RULES_MAX)?
            .into();
        self.chains.insert(name.to_owned(), steps.clone());
        Ok(steps)
    }

    fn set(&mut self, name: &str) -> Result<Arc<ForeignSet>, NftError> {
        if let Some(known) = self.sets.get(name) {
            return Ok(known.clone());
        }
        let set = self
            .netlink
            .set_of(self.family, self.table, name, ELEMENTS_MAX)?;
        let set = Arc::new(set);
        self.sets.insert(name.to_owned(), set.clone());
        Ok(set)
    }
}
