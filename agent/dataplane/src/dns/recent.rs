//! Recently removed names of networks. Clients may still query them after a container has ended, and must not
//! reach an unrelated external host with the same name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_lb::dns::{Records, Zone};

use super::spec::changes;

/// Retention time of a removed name.
const KEPT: Duration = Duration::from_mins(10);
/// Maximum number of names per network; the newest are kept.
const NAMES_MAX: usize = 4096;

/// Removed names by network id.
#[derive(Debug, Default)]
pub(super) struct RecentNames {
    networks: BTreeMap<String, RecentZone>,
}

#[derive(Debug, Default)]
struct RecentZone {
    removed: BTreeMap<String, Instant>,
    /// Shared with the servers of the containers.
    names: Arc<BTreeSet<String>>,
}

impl RecentNames {
    /// Returns the removed names of a network.
    pub(super) fn of(&self, network: &str) -> Option<Arc<BTreeSet<String>>> {
        self.networks
            .get(network)
            .map(|recent| recent.names.clone())
    }

    /// Records the names that were removed between two sets of zones, and drops names that have expired or
    /// exist again. Returns whether anything has changed.
    pub(super) fn update(
        &mut self,
        before: &BTreeMap<String, Arc<Zone>>,
        after: &BTreeMap<String, Arc<Zone>>,
        now: Instant,
    ) -> bool {
        for (id, old) in before {
            let Some(new) = after.get(id).filter(|new| !Arc::ptr_eq(old, new)) else {
                continue;
            };
            let mut gone = removed(&old.names, &new.names)
                .chain(removed(&old.dotted, &new.dotted))
                .chain(removed(&old.converted, &new.converted))
                .peekable();
            if gone.peek().is_some() {
                let recent = self.networks.entry(id.clone()).or_default();
                recent.removed.extend(gone.map(|name| (name, now)));
            }
        }
        let mut changed = false;
        self.networks.retain(|id, recent| {
            let zone = after.get(id);
            changed |= recent.settle(zone.map(AsRef::as_ref), now);
            zone.is_some() && !recent.removed.is_empty()
        });
        changed
    }
}

impl RecentZone {
    fn settle(&mut self, zone: Option<&Zone>, now: Instant) -> bool {
        self.removed.retain(|name, at| {
            now.duration_since(*at) < KEPT && zone.is_none_or(|zone| !has(zone, name))
        });
        if let Some(extra) = self.removed.len().checked_sub(NAMES_MAX + 1) {
            let mut ages: Vec<_> = self.removed.iter().map(|(name, at)| (*at, name)).collect();
            let (older, last, _) = ages.select_nth_unstable(extra);
            let forgotten: Vec<String> = (older.iter().chain([&*last]))
                .map(|(_, name)| (*name).clone())
                .collect();
            for name in forgotten {
                self.removed.remove(&name);
            }
        }
        let is_same = self.names.iter().eq(self.removed.keys());
        if !is_same {
            self.names = Arc::new(self.removed.keys().cloned().collect());
        }
        !is_same
    }
}

fn removed<V: PartialEq + Clone>(
    old: &Records<String, V>,
    new: &Records<String, V>,
) -> impl Iterator<Item = String> {
    let changes = changes(old, new).into_iter();
    changes.filter_map(|(name, value)| value.is_none().then_some(name))
}

fn has(zone: &Zone, name: &str) -> bool {
    zone.names.contains_key(name)
        || zone.dotted.contains_key(name)
        || zone.converted.contains_key(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn zones(names: &[&str]) -> BTreeMap<String, Arc<Zone>> {
        let names = names.iter().map(|name| ((*name).to_owned(), Vec::new()));
        let zone = Zone {
            names: names.collect(),
            ..Zone::default()
        };
        BTreeMap::from([("1".to_owned(), Arc::new(zone))])
    }

    fn names(recent: &RecentNames) -> Vec<String> {
        let names = recent.of("1").unwrap_or_default();
        names.iter().cloned().collect()
    }

    #[test]
    fn removed_names_are_kept_temporarily() {
        let (mut recent, start) = (RecentNames::default(), Instant::now());
        assert!(!recent.update(&zones(&[]), &zones(&["a", "b"]), start));
        assert!(recent.update(&zones(&["a", "b"]), &zones(&["b"]), start));
        assert_eq!(names(&recent), ["a"]);
        let later = start + KEPT / 2;
        assert!(recent.update(&zones(&["b"]), &zones(&[]), later));
        assert_eq!(names(&recent), ["a", "b"]);
        // The name `b` exists again; then `a` expires.
        assert!(recent.update(&zones(&[]), &zones(&["b"]), later));
        assert_eq!(names(&recent), ["a"]);
        let current = zones(&["b"]);
        assert!(recent.update(&current, &current, start + KEPT));
        assert_eq!(names(&recent), [""; 0]);
        assert!(!recent.update(&current, &current, start + KEPT));
    }

    #[test]
    fn removed_aliases_are_kept() {
        let zone = Zone {
            dotted: Records::from_iter([("a.b".to_owned(), Vec::new())]),
            converted: Records::from_iter([("a-b".to_owned(), vec!["a.b".to_owned()])]),
            ..Zone::default()
        };
        let with = BTreeMap::from([("1".to_owned(), Arc::new(zone))]);
        let (mut recent, now) = (RecentNames::default(), Instant::now());
        recent.update(&with, &zones(&[]), now);
        assert_eq!(names(&recent), ["a-b", "a.b"]);
        recent.update(&zones(&[]), &with, now);
        assert_eq!(names(&recent), [""; 0]);
    }

    #[test]
    fn oldest_names_are_dropped_first() {
        let (mut recent, start) = (RecentNames::default(), Instant::now());
        recent.update(&zones(&["first"]), &zones(&[]), start);
        let many: Vec<String> = (0..NAMES_MAX).map(|n| format!("n{n}")).collect();
        let many: Vec<&str> = many.iter().map(String::as_str).collect();
        recent.update(&zones(&many), &zones(&[]), start + Duration::from_secs(1));
        assert_eq!(names(&recent).len(), NAMES_MAX);
        assert!(!names(&recent).contains(&"first".to_owned()));
    }
}
