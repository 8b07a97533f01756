//! DNS data that containers on the same networks share, so that a new record costs the same with any number of them.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock, Weak};

use weft_lb::dns::ContainerZones;

use super::PlaceSpec;

/// DNS data of the containers with the same networks.
#[derive(Debug)]
pub(super) struct Site {
    /// For containers without and with another server.
    versions: RwLock<[Arc<ContainerZones>; 2]>,
}

/// The sites that servers use.
#[derive(Debug, Default)]
pub(super) struct Sites(BTreeMap<SiteKey, Weak<Site>>);

/// Zones in order of precedence, whether external names are forwarded, and the namespace of a pod.
pub(super) type SiteKey = (Vec<String>, bool, Option<String>);

impl Site {
    /// Returns the current data. Each response is computed from one version of it.
    pub(super) fn current(&self, has_other_server: bool) -> Arc<ContainerZones> {
        let versions = self.versions.read().unwrap_or_else(PoisonError::into_inner);
        let [alone, with_other] = &*versions;
        if has_other_server { with_other } else { alone }.clone()
    }
}

impl Sites {
    /// Returns the site of a container. `derive` provides the data of a new one.
    pub(super) fn of(
        &mut self,
        place: &PlaceSpec,
        derive: impl FnOnce(&SiteKey) -> ContainerZones,
    ) -> Arc<Site> {
        let key = (place.zones.clone(), place.forwards, place.namespace.clone());
        if let Some(site) = self.0.get(&key).and_then(Weak::upgrade) {
            return site;
        }
        let versions = RwLock::new(versions(derive(&key)));
        let site = Arc::new(Site { versions });
        self.0.insert(key, Arc::downgrade(&site));
        site
    }

    /// Replaces the data of all sites, and drops unused ones.
    pub(super) fn refresh(&mut self, derive: impl Fn(&SiteKey) -> ContainerZones) {
        self.0.retain(|key, site| {
            let Some(site) = site.upgrade() else {
                return false;
            };
            let new = versions(derive(key));
            *site
                .versions
                .write()
                .unwrap_or_else(PoisonError::into_inner) = new;
            true
        });
    }
}

fn versions(data: ContainerZones) -> [Arc<ContainerZones>; 2] {
    [false, true].map(|has_other_server| {
        Arc::new(ContainerZones {
            has_other_server,
            ..data.clone()
        })
    })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn data_is_derived_once_for_equal_containers() {
        let derived = Cell::new(0);
        let derive = |forwards| {
            derived.set(derived.get() + 1);
            ContainerZones {
                forwards,
                ..ContainerZones::default()
            }
        };
        let on = |zone: &str| PlaceSpec {
            zones: vec![zone.to_owned()],
            ..PlaceSpec::default()
        };
        let mut sites = Sites::default();
        let mut used = Vec::from_iter(
            ["web", "web", "web", "db"].map(|zone| sites.of(&on(zone), |_| derive(false))),
        );
        assert_eq!(derived.take(), 2);
        used.pop();
        sites.refresh(|_| derive(true));
        assert_eq!(derived.take(), 1);
        assert!(used.iter().all(|site| site.current(false).forwards));
        let has_other = [false, true].map(|other| used[0].current(other).has_other_server);
        assert_eq!(has_other, [false, true]);
    }
}
