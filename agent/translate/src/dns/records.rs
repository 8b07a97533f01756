//! Updates the records of a zone for single endpoints and services, at a cost that does not depend on the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weft_lb::dns::Zone;
use weft_model::{Endpoint, EndpointId, Network, NodeId, Service, ServiceId, View, aliases_in};
use weft_netns::fnv1a;

use super::{is_listed, names_of, service, set_name, zone};
use crate::EndpointIndex;
use crate::services::ServiceIndex;

/// A zone, with the owners of its names.
#[derive(Debug, PartialEq)]
pub(super) struct IndexedZone {
    pub(super) zone: Arc<Zone>,
    /// Endpoints by the hashes of their names and aliases.
    holders: BTreeSet<(u32, EndpointId)>,
    /// Names that services take from endpoints.
    of_services: BTreeSet<String>,
    /// Whether a service has aliases here.
    has_aliases: bool,
}

/// Changed rows that concern a zone, each in its state before the first change.
#[derive(Debug, Default, PartialEq)]
pub(super) struct ChangedRows {
    pub(super) endpoints: BTreeMap<EndpointId, Option<Arc<Endpoint>>>,
    pub(super) services: BTreeMap<ServiceId, Option<Arc<Service>>>,
}

/// The current state of a network, as seen from one node.
#[derive(Clone, Copy)]
pub(super) struct ZoneSource<'a> {
    pub(super) view: &'a View,
    pub(super) network: &'a Network,
    pub(super) local: NodeId,
}

impl<'a> ZoneSource<'a> {
    fn lists(&self, row: &Endpoint) -> bool {
        row.network == self.network.id && is_listed(self.network, row, self.local)
    }

    /// Returns those of these endpoints that have records, in the order in which a whole zone is derived.
    fn rows(&self, ids: impl Iterator<Item = EndpointId>) -> Vec<&'a Endpoint> {
        let rows = ids.filter_map(|id| self.view.endpoints.get(&id).map(AsRef::as_ref));
        let mut rows: Vec<&Endpoint> = rows.filter(|row| self.lists(row)).collect();
        rows.sort_by_key(|row| (row.node, row.id));
        rows
    }

    fn has_aliases(&self, row: &Service) -> bool {
        aliases_in(&row.labels, self.network.id).next().is_some()
    }

    /// Returns a zone with the keys of a service's records.
    fn keys_of(&self, row: &Service) -> Zone {
        let mut keys = Zone::default();
        service(self.view, self.network, row, &[], &mut keys);
        keys
    }
}

impl IndexedZone {
    /// Derives the whole zone.
    pub(super) fn new(source: ZoneSource<'_>, index: &EndpointIndex) -> Self {
        let rows = { index.endpoints(source.network.id) }.filter(|row| source.lists(row));
        let mut of_services = BTreeSet::new();
        for row in source.view.services.values() {
            of_services.extend(
                source
                    .keys_of(row)
                    .names
                    .iter()
                    .map(|(name, _)| name.clone()),
            );
        }
        Self {
            zone: Arc::new(zone(source.view, index, source.network, source.local)),
            holders: rows.flat_map(holdings).collect(),
            of_services,
            has_aliases: source
                .view
                .services
                .values()
                .any(|row| source.has_aliases(row)),
        }
    }

    /// Whether [`Self::update`] suffices. It does not follow aliases of services, which depend on several rows.
    pub(super) fn can_update(&self, source: ZoneSource<'_>, changed: &ChangedRows) -> bool {
        let mut services = changed
            .services
            .keys()
            .filter_map(|id| source.view.services.get(id));
        !self.has_aliases && !services.any(|row| source.has_aliases(row))
    }

    /// Replaces the records of changed rows.
    pub(super) fn update(
        &mut self,
        source: ZoneSource<'_>,
        index: &ServiceIndex,
        changed: &ChangedRows,
    ) {
        let former = changed.endpoints.values().flatten().map(AsRef::as_ref);
        let former: Vec<&Endpoint> = former.filter(|row| source.lists(row)).collect();
        let current = source.rows(changed.endpoints.keys().copied());
        let rows = || former.iter().chain(&current);
        let mut names: BTreeSet<String> = rows().flat_map(|row| names_of(row)).collect();
        // Removals come first, because another row may have the address or name by now.
        for row in changed.services.values().flatten() {
            names.extend(self.remove_service(&source.keys_of(row)));
        }
        self.replace_endpoints(&former, &current);
        let services = rows().filter_map(|row| row.service);
        let services: BTreeSet<_> = services.chain(changed.services.keys().copied()).collect();
        let zone = Arc::make_mut(&mut self.zone);
        for row in services
            .iter()
            .filter_map(|id| source.view.services.get(id))
        {
            let keys = source.keys_of(row);
            self.of_services
                .extend(keys.names.iter().map(|(name, _)| name.clone()));
            let members = source.rows(index.members(row.id));
            service(source.view, source.network, row, &members, zone);
        }
        // An alias `tasks.NAME` has a record beside that of the service.
        let is_of_endpoints =
            |name: &&String| name.contains('.') || !self.of_services.contains(*name);
        for name in names.iter().filter(is_of_endpoints) {
            let hash = fnv1a(name.as_bytes());
            let candidates = self.holders.range((hash, EndpointId::MIN)..);
            let candidates = candidates.map_while(|(other, id)| (*other == hash).then_some(*id));
            let mut rows = source.rows(candidates);
            rows.retain(|row| names_of(row).any(|other| other == *name));
            set_name(source.view, name, &rows, zone);
        }
    }

    /// Removes the records with these keys. Returns their names, which an endpoint may have too.
    fn remove_service(&mut self, keys: &Zone) -> Vec<String> {
        let zone = Arc::make_mut(&mut self.zone);
        for (address, _) in keys.reverse.iter() {
            zone.reverse.remove(address);
        }
        for (name, _) in keys.services.iter() {
            zone.services.remove(name);
        }
        for (name, _) in keys.names.iter() {
            zone.names.remove(name);
        }
        let names = keys.names.iter();
        names
            .filter_map(|(name, _)| self.of_services.take(name))
            .collect()
    }

    /// Replaces the reverse records and holdings of endpoints.
    fn replace_endpoints(&mut self, former: &[&Endpoint], current: &[&Endpoint]) {
        let zone = Arc::make_mut(&mut self.zone);
        for row in former {
            row.addresses()
                .for_each(|address| zone.reverse.remove(&address));
            for holding in holdings(row) {
                self.holders.remove(&holding);
            }
        }
        for row in current {
            row.addresses()
                .for_each(|address| zone.reverse.insert(address, row.name.clone()));
            self.holders.extend(holdings(row));
        }
    }
}

fn holdings(row: &Endpoint) -> impl Iterator<Item = (u32, EndpointId)> {
    names_of(row).map(|name| (fnv1a(name.as_bytes()), row.id))
}
