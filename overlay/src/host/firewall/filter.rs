//! Reads and changes the tables `filter` of iptables-nft and iptables-legacy.

use weft_netns::Family;
use weft_netns::nft::{Chain, NftBatch, NftError, NftSocket, Rule, TableFamily};

use super::chain::{CHAIN, ChainChange, DeviceRule, FORWARD, FilterState, TABLE};
use super::rules::{RULES_MAX, TableRules};
use super::{FirewallError, legacy};

/// A table `filter` with a chain `FORWARD`.
#[derive(Debug)]
pub(super) struct Filter {
    pub(super) family: Family,
    pub(super) state: FilterState,
    backend: Backend,
}

#[derive(Debug)]
enum Backend {
    /// Generation of the ruleset before the table was read.
    Nft(u32),
    Legacy,
}

pub(super) const fn table_family(family: Family) -> TableFamily {
    match family {
        Family::V4 => TableFamily::Ip,
        Family::V6 => TableFamily::Ip6,
    }
}

impl Filter {
    /// Reads the tables of an IP version. A host may use both kinds at once.
    pub(super) fn read(
        netlink: &mut NftSocket,
        family: Family,
    ) -> Result<Vec<Self>, FirewallError> {
        let generation = netlink.generation()?;
        let mut chains = netlink.chains_of(table_family(family))?;
        chains.retain(|chain| chain.table == TABLE);
        let mut rules = TableRules::new(netlink, table_family(family), TABLE);
        let mut found = vec![(
            FilterState::read(&mut rules, &chains)?,
            Backend::Nft(generation),
        )];
        if let Some(mut table) = legacy::read(family).map_err(FirewallError::Legacy)? {
            let chains = table.chains();
            found.push((FilterState::read(&mut table, &chains)?, Backend::Legacy));
        }
        let found = found.into_iter().filter_map(|(state, backend)| {
            Some(Self {
                family,
                state: state?,
                backend,
            })
        });
        Ok(found.collect())
    }

    /// Applies a change atomically.
    pub(super) fn apply(
        &self,
        netlink: &mut NftSocket,
        change: &ChainChange,
    ) -> Result<(), FirewallError> {
        match self.backend {
            Backend::Nft(generation) => Ok(self.commit(netlink, generation, change)?),
            Backend::Legacy => legacy::apply(self.family, change).map_err(FirewallError::Legacy),
        }
    }

    fn commit(
        &self,
        netlink: &mut NftSocket,
        generation: u32,
        change: &ChainChange,
    ) -> Result<(), NftError> {
        let (family, jump) = (table_family(self.family), DeviceRule::jump());
        let mut batch = NftBatch::foreign(family, generation);
        for rule in netlink.rules_of(family, TABLE, FORWARD, RULES_MAX)? {
            if jump.is(&rule.steps) {
                batch.delete_rule(TABLE, FORWARD, rule.handle);
            }
        }
        match change {
            ChainChange::Remove => batch.delete_chain(TABLE, CHAIN),
            ChainChange::Install(rules) => {
                if self.state.has_chain() {
                    batch.flush_chain(TABLE, CHAIN);
                } else {
                    batch.add_chain(&Chain::new(TABLE, CHAIN));
                }
                for rule in rules {
                    batch.add_rule(&Rule::new(TABLE, CHAIN, rule.exprs()));
                }
                batch.add_rule(&Rule::new(TABLE, FORWARD, jump.exprs()));
            }
        }
        netlink.commit(batch)
    }
}
