//! Configuration of container DNS, and incremental updates of it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use weft_lb::dns::{ContainerZones, Records, SrvTarget, Zone};
use weft_overlay::NetnsRef;
use weft_overlay::diff::{self, MapChanges};

use super::recent::RecentNames;
use super::sites::SiteKey;

/// DNS zones and the containers that use them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsSpec {
    /// File that lists the host's DNS servers.
    pub resolv_conf: PathBuf,
    /// Zones of networks, by network id.
    pub zones: BTreeMap<String, Arc<Zone>>,
    /// Containers, by namespace.
    pub places: Records<String, Arc<PlaceSpec>>,
}

/// DNS configuration of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlaceSpec {
    /// References to its network namespace.
    pub netns: BTreeSet<NetnsRef>,
    /// Zones of its networks, in order of precedence.
    pub zones: Vec<String>,
    /// Whether external names are forwarded.
    pub forwards: bool,
    /// Whether Docker has attached it, and therefore starts a DNS server in it.
    #[serde(default)]
    pub of_docker: bool,
    /// Kubernetes namespace of a pod, in lower case.
    #[serde(default)]
    pub namespace: Option<String>,
    /// Addresses at which the server answers besides the usual one.
    #[serde(default)]
    pub further: BTreeSet<Ipv4Addr>,
}

/// Difference between two configurations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsUpdate {
    /// Number of the previous update; `None` if this update contains the complete configuration.
    pub after: Option<u64>,
    /// Number of this update.
    pub number: u64,
    resolv_conf: PathBuf,
    zones: MapChanges<String, Arc<Zone>>,
    /// Zones in which only records differ.
    #[serde(default)]
    records: BTreeMap<String, RecordChanges>,
    places: MapChanges<String, Arc<PlaceSpec>>,
}

/// Difference between the records of two zones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct RecordChanges {
    names: MapChanges<String, Vec<IpAddr>>,
    #[serde(default, skip_serializing_if = "MapChanges::is_empty")]
    dotted: MapChanges<String, Vec<IpAddr>>,
    #[serde(default, skip_serializing_if = "MapChanges::is_empty")]
    converted: MapChanges<String, Vec<String>>,
    reverse: MapChanges<IpAddr, String>,
    services: MapChanges<String, Vec<SrvTarget>>,
}

impl RecordChanges {
    /// Returns `None` if more than the records differs.
    fn between(old: &Zone, new: &Zone) -> Option<Self> {
        let Zone {
            name,
            subnets,
            names,
            dotted,
            converted,
            reverse,
            services,
        } = new;
        (old.name == *name && old.subnets == *subnets).then(|| Self {
            names: changes(&old.names, names),
            dotted: changes(&old.dotted, dotted),
            converted: changes(&old.converted, converted),
            reverse: changes(&old.reverse, reverse),
            services: changes(&old.services, services),
        })
    }

    fn apply(self, zone: &mut Zone) {
        apply(&mut zone.names, self.names);
        apply(&mut zone.dotted, self.dotted);
        apply(&mut zone.converted, self.converted);
        apply(&mut zone.reverse, self.reverse);
        apply(&mut zone.services, self.services);
    }
}

/// Returns the changes between two versions of records, without reading the parts that they share.
pub(super) fn changes<K: Ord + Clone, V: PartialEq + Clone>(
    old: &Records<K, V>,
    new: &Records<K, V>,
) -> MapChanges<K, V> {
    diff::between(old.unshared(new), new.unshared(old))
}

fn apply<K: Ord + Clone, V: Clone>(records: &mut Records<K, V>, changes: MapChanges<K, V>) {
    for (key, value) in changes {
        match value {
            Some(value) => records.insert(key, value),
            None => records.remove(&key),
        }
    }
}

impl DnsSpec {
    /// Returns the update from `before`, which was sent with the given number, to this configuration.
    pub fn since(&self, before: Option<(u64, &Self)>, number: u64) -> DnsUpdate {
        let nothing = Self::default();
        let old = before.map_or(&nothing, |(_, spec)| spec);
        let mut zones = diff::between(&old.zones, &self.zones);
        let records = zones.iter().filter_map(|(id, new)| {
            let changes = RecordChanges::between(old.zones.get(id)?, new.as_ref()?)?;
            Some((id.clone(), changes))
        });
        let records: BTreeMap<_, _> = records.collect();
        zones.retain(|id, _| !records.contains_key(id));
        DnsUpdate {
            after: before.map(|(number, _)| number),
            number,
            resolv_conf: self.resolv_conf.clone(),
            zones,
            records,
            places: changes(&old.places, &self.places),
        }
    }

    /// Applies an update. Returns the containers that it adds, changes or removes.
    pub(super) fn apply(&mut self, update: DnsUpdate) -> BTreeSet<String> {
        let mut touched: BTreeSet<String> = update.places.keys().cloned().collect();
        if update.after.is_none() {
            touched.extend(self.places.iter().map(|(key, _)| key.clone()));
            *self = Self::default();
        }
        self.resolv_conf = update.resolv_conf;
        diff::apply(&mut self.zones, update.zones);
        apply(&mut self.places, update.places);
        for (id, changes) in update.records {
            if let Some(zone) = self.zones.get_mut(&id) {
                changes.apply(Arc::make_mut(zone));
            }
        }
        touched
    }

    /// Returns the DNS data of a site.
    pub(super) fn site(
        &self,
        (ids, forwards, namespace): &SiteKey,
        recent: &RecentNames,
    ) -> ContainerZones {
        let zones = ids.iter().filter_map(|id| self.zones.get(id));
        ContainerZones {
            zones: zones.cloned().collect(),
            recent: ids.iter().filter_map(|id| recent.of(id)).collect(),
            forwards: *forwards,
            has_other_server: false,
            namespace: namespace.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(zones: &[(&str, &str)], places: &[&str]) -> DnsSpec {
        let zone = |name: &str| {
            Arc::new(Zone {
                name: name.to_owned(),
                ..Zone::default()
            })
        };
        let place = |zones: Vec<String>| PlaceSpec {
            netns: BTreeSet::new(),
            zones,
            forwards: true,
            ..PlaceSpec::default()
        };
        let ids = || zones.iter().map(|(id, _)| (*id).to_owned()).collect();
        DnsSpec {
            resolv_conf: PathBuf::from("/etc/resolv.conf"),
            zones: { zones.iter() }
                .map(|(id, name)| ((*id).to_owned(), zone(name)))
                .collect(),
            places: { places.iter() }
                .map(|key| ((*key).to_owned(), Arc::new(place(ids()))))
                .collect(),
        }
    }

    #[test]
    fn updates_produce_the_desired_spec() {
        let steps = [
            spec(&[("1", "web")], &["a"]),
            spec(&[("1", "web"), ("2", "db")], &["a", "b"]),
            spec(&[("1", "other"), ("2", "db")], &["b"]),
            spec(&[], &[]),
        ];
        let mut have = DnsSpec::default();
        let mut told: Option<(u64, &DnsSpec)> = None;
        for (number, step) in (1..).zip(&steps) {
            let update = step.since(told, number);
            let text = serde_json::to_string(&update).unwrap();
            have.apply(serde_json::from_str(&text).unwrap());
            assert_eq!(have, *step);
            told = Some((number, step));
        }
        let again = steps[1].since(Some((2, &steps[1])), 3);
        assert!(again.zones.is_empty() && again.places.is_empty());
        // Without a base, the update is complete.
        have.apply(steps[1].since(None, 9));
        assert_eq!(have, steps[1]);
    }

    #[test]
    fn update_names_the_containers_concerned() {
        let (mut have, wanted) = (spec(&[], &["a", "b"]), spec(&[], &["b", "c"]));
        let touched = have.clone().apply(wanted.since(Some((1, &have)), 2));
        assert_eq!(Vec::from_iter(touched), ["a", "c"]);
        let touched = have.apply(wanted.since(None, 2));
        assert_eq!(Vec::from_iter(touched), ["a", "b", "c"]);
    }

    #[test]
    fn update_does_not_grow_with_the_zone() {
        let with_hosts = |hosts: std::ops::Range<u8>| {
            let mut spec = spec(&[("1", "web")], &["a"]);
            let zone = Arc::make_mut(spec.zones.get_mut("1").unwrap());
            for host in hosts {
                let address = IpAddr::from([10, 0, 0, host]);
                zone.names.insert(format!("e{host}"), vec![address]);
                zone.reverse.insert(address, format!("e{host}"));
            }
            spec
        };
        let (mut have, wanted) = (with_hosts(1..200), with_hosts(2..201));
        let text = serde_json::to_string(&wanted.since(Some((1, &have)), 2)).unwrap();
        assert!(text.len() < 300, "{text}");
        have.apply(serde_json::from_str(&text).unwrap());
        assert_eq!(have, wanted);
    }

    #[test]
    fn update_includes_aliases() {
        let mut have = spec(&[("1", "web")], &["a"]);
        let mut wanted = have.clone();
        let zone = Arc::make_mut(wanted.zones.get_mut("1").unwrap());
        zone.dotted.insert("a.b".to_owned(), Vec::new());
        zone.converted
            .insert("a-b".to_owned(), vec!["a.b".to_owned()]);
        let text = serde_json::to_string(&wanted.since(Some((1, &have)), 2)).unwrap();
        have.apply(serde_json::from_str(&text).unwrap());
        assert_eq!(have, wanted);
    }

    #[test]
    fn spec_of_earlier_release_is_read() {
        let text = r#"{"resolv_conf": "/etc/resolv.conf",
            "zones": {"1": {"name": "web", "subnets": [], "names": {}, "reverse": {}, "services": {}}},
            "places": {"a": {"netns": [], "zones": ["1"], "forwards": true}}}"#;
        let read: DnsSpec = serde_json::from_str(text).unwrap();
        assert_eq!(read, spec(&[("1", "web")], &["a"]));
    }

    #[test]
    fn container_gets_zones_of_its_networks() {
        let spec = spec(&[("1", "web"), ("2", "db")], &["a"]);
        let zones = vec!["2".to_owned(), "gone".to_owned()];
        let site = spec.site(&(zones, true, None), &RecentNames::default());
        assert_eq!(site.zones.len(), 1);
        assert_eq!(site.zones[0].name, "db");
    }
}
