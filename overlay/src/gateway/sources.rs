//! The host's routing rules that select a table by source address, as used on hosts with several
//! uplinks (`ip rule add from 192.0.2.1 lookup 50`).
//!
//! A reply of a published port gets the address that the client used only after routing, so these rules
//! do not match it. The packet filter therefore marks it according to that address, and a copy of each
//! rule matches the mark.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use weft_netns::Family;
use weft_netns::objects::{RoutingRule, RuleAction, RuleSelector};

use super::layout::{MARK_SOURCES, PROTOCOL};

/// Third-party rule of the host: `from PREFIX lookup TABLE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SourceRule {
    pub(super) from: IpNet,
    pub(super) lookup: Lookup,
}

/// Priority and table of a source rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Lookup {
    pub(super) priority: u32,
    pub(super) table: u32,
    /// Whether the table's default routes are ignored (`suppress_prefixlength 0`).
    pub(super) near: bool,
}

/// Copy of a source rule that matches marked replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MarkedRule {
    family: Family,
    mark: u32,
    lookup: Lookup,
}

/// The host's source rules, converted for replies of published ports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceRoutes {
    /// Mark for replies from each host address that source rules match.
    pub marks: BTreeMap<IpAddr, u32>,
    /// Rules that look up the tables for these marks.
    pub rules: BTreeSet<MarkedRule>,
    /// Addresses that got no mark, because all were in use.
    pub omitted: BTreeSet<IpAddr>,
}

impl SourceRoutes {
    /// Assigns marks to the host's addresses. Addresses matched by the same rules share a mark.
    pub(super) fn new(addresses: &BTreeSet<IpAddr>, rules: &BTreeSet<SourceRule>) -> Self {
        let mut alike: BTreeMap<(Family, BTreeSet<Lookup>), BTreeSet<IpAddr>> = BTreeMap::new();
        for address in addresses {
            let matching = rules.iter().filter(|rule| rule.from.contains(address));
            let lookups: BTreeSet<Lookup> = matching.map(|rule| rule.lookup).collect();
            if !lookups.is_empty() {
                let key = (Family::of(*address), lookups);
                alike.entry(key).or_default().insert(*address);
            }
        }
        let mut routes = Self::default();
        let mut marks = MARK_SOURCES;
        for ((family, lookups), addresses) in alike {
            let Some(mark) = marks.next() else {
                routes.omitted.extend(addresses);
                continue;
            };
            let marked = addresses.into_iter().map(|address| (address, mark));
            routes.marks.extend(marked);
            let rules = lookups.into_iter().map(|lookup| MarkedRule {
                family,
                mark,
                lookup,
            });
            routes.rules.extend(rules);
        }
        routes
    }
}

impl MarkedRule {
    pub(super) fn rule(self) -> RoutingRule {
        let Lookup {
            priority,
            table,
            near,
        } = self.lookup;
        let (value, mask) = (self.mark, u32::MAX);
        let action = match near {
            true => RuleAction::Near(table),
            false => RuleAction::Table(table),
        };
        RoutingRule::new(
            PROTOCOL,
            self.family,
            priority,
            RuleSelector::Mark { value, mask },
            action,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(from: &str, priority: u32, table: u32) -> SourceRule {
        let near = false;
        SourceRule {
            from: from.parse().unwrap(),
            lookup: Lookup {
                priority,
                table,
                near,
            },
        }
    }

    fn addresses(all: &[&str]) -> BTreeSet<IpAddr> {
        all.iter().map(|one| one.parse().unwrap()).collect()
    }

    #[test]
    fn replies_follow_source_rules() {
        let own = addresses(&["192.0.2.1", "198.51.100.1", "198.51.100.2", "2001:db8::1"]);
        let rules = [
            rule("198.51.100.0/24", 1000, 50),
            rule("198.51.100.2/32", 900, 51),
            rule("2001:db8::1/128", 1000, 50),
            // Rule of a container or a third party.
            rule("10.0.0.0/8", 800, 52),
        ];
        let routes = SourceRoutes::new(&own, &rules.into());
        assert_eq!(
            routes.marks.keys().copied().collect::<Vec<_>>(),
            [
                "198.51.100.1".parse::<IpAddr>().unwrap(),
                "198.51.100.2".parse().unwrap(),
                "2001:db8::1".parse().unwrap(),
            ]
        );
        let tables = |address: &str| -> Vec<(u32, RuleAction)> {
            let mark = routes.marks[&address.parse().unwrap()];
            let rules = routes.rules.iter().map(|rule| rule.rule());
            let matching = rules.filter(|rule| {
                rule.select
                    == RuleSelector::Mark {
                        value: mark,
                        mask: u32::MAX,
                    }
            });
            matching.map(|rule| (rule.priority, rule.action)).collect()
        };
        assert_eq!(tables("198.51.100.1"), [(1000, RuleAction::Table(50))]);
        let both = [(900, RuleAction::Table(51)), (1000, RuleAction::Table(50))];
        assert_eq!(tables("198.51.100.2"), both);
        assert_eq!(tables("2001:db8::1"), [(1000, RuleAction::Table(50))]);
    }

    #[test]
    fn excess_addresses_are_reported() {
        let own: Vec<IpAddr> = (1..=200).map(|n| IpAddr::from([192, 0, 2, n])).collect();
        let rules = own.iter().zip(1..);
        let rules = rules.map(|(address, n)| rule(&format!("{address}/32"), n, n));
        let routes = SourceRoutes::new(&own.iter().copied().collect(), &rules.collect());
        assert_eq!(routes.marks.len(), MARK_SOURCES.count());
        assert_eq!(routes.omitted.len(), own.len() - routes.marks.len());
    }
}
