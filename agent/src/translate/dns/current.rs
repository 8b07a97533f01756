//! Keeps the DNS configuration of a node up to date, without deriving unaffected parts again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weft_lb::dns::Zone;
use weft_netns::NamespaceIdentity;
use weft_raft::model::{Change, Endpoint, EndpointId, NetworkId, NodeId, ServiceId, View};

use super::{affected_networks, endpoints, is_listed, places, service, zone};
use crate::dataplane::dns::PlaceSpec;
use crate::translate::EndpointIndex;
use crate::translate::services::{ContainerKey, LocalNode, ServiceIndex, container_of};

/// The containers of this node and their zones.
#[derive(Debug, Default)]
pub(crate) struct ContainerDns {
    pub(crate) zones: BTreeMap<NetworkId, Arc<Zone>>,
    /// By [`container_key`].
    pub(crate) places: BTreeMap<String, Arc<PlaceSpec>>,
    /// `None` if anything may have changed.
    pending: Option<PendingChanges>,
}

#[derive(Debug, Default, PartialEq)]
struct PendingChanges {
    /// Zones to derive again.
    zones: BTreeSet<NetworkId>,
    /// Endpoints that have had no records so far.
    added: BTreeSet<EndpointId>,
    /// Services whose own records in a zone must be derived again.
    services: BTreeSet<(NetworkId, ServiceId)>,
    containers: BTreeSet<ContainerKey>,
    all_containers: bool,
}

impl ContainerDns {
    /// Marks everything as changed, after the view was replaced.
    pub(crate) fn snapshot(&mut self) {
        self.pending = None;
    }

    /// Marks what these changes of the view `before` affect.
    pub(crate) fn changes(&mut self, before: &View, changes: &[Change]) {
        let Some(pending) = &mut self.pending else {
            return;
        };
        for change in changes {
            let (old, new) = match change {
                Change::Endpoint(row) => (before.endpoints.get(&row.id), Some(row)),
                Change::EndpointGone(id) => (before.endpoints.get(id), None),
                _ => (None, None),
            };
            let rows = old.into_iter().chain(new);
            pending.containers.extend(rows.map(|row| container_of(row)));
            pending.all_containers |= matches!(change, Change::Network(_) | Change::NetworkGone(_));
            let is_new = old.is_none_or(|old| old.attachment.is_reserved());
            let is_share = |row: &Endpoint| old.is_some_and(|old| only_share_differs(old, row));
            if let Some(row) = new.filter(|row| is_new || is_share(row)) {
                pending.added.extend(is_new.then_some(row.id));
                pending
                    .services
                    .extend(row.service.map(|id| (row.network, id)));
            } else {
                pending
                    .zones
                    .extend(affected_networks(before, std::slice::from_ref(change)));
            }
        }
    }

    /// Whether nothing has changed since the last update.
    pub(crate) fn is_clean(&self) -> bool {
        self.pending == Some(PendingChanges::default())
    }

    /// Derives the marked parts from the view. Returns whether there are new containers.
    pub(crate) fn update(
        &mut self,
        view: &View,
        (networks, containers): (&EndpointIndex, &ServiceIndex),
        here: LocalNode<'_>,
    ) -> bool {
        let pending = self.pending.replace(PendingChanges::default());
        let pending = pending.unwrap_or_else(|| PendingChanges {
            zones: self.zones.keys().copied().collect(),
            all_containers: true,
            ..PendingChanges::default()
        });
        let has_new = self.update_places(view, containers, here, &pending);
        let mut used = BTreeSet::new();
        used.extend(self.places.values().flat_map(|place| &place.zones));
        let used: BTreeSet<NetworkId> = used.iter().filter_map(|id| id.parse().ok()).collect();
        self.zones
            .retain(|network, _| used.contains(network) && !pending.zones.contains(network));
        for row in pending.added.iter().filter_map(|id| view.endpoints.get(id)) {
            self.add(view, row, here.node);
        }
        for service in &pending.services {
            self.update_service(view, containers, *service, here.node);
        }
        for network in used {
            if !self.zones.contains_key(&network)
                && let Some(zone) = zone(view, networks, network, here.node)
            {
                self.zones.insert(network, Arc::new(zone));
            }
        }
        has_new
    }

    fn update_places(
        &mut self,
        view: &View,
        index: &ServiceIndex,
        here: LocalNode<'_>,
        pending: &PendingChanges,
    ) -> bool {
        let (former, current) = if pending.all_containers {
            let rows = index.endpoints_on(here.node);
            (std::mem::take(&mut self.places), places(view, rows, here))
        } else {
            let local = pending
                .containers
                .iter()
                .filter(|(node, _)| *node == here.node);
            let rows = local.clone().flat_map(|place| index.endpoints_at(*place));
            let former =
                local.filter_map(|(_, place)| self.places.remove_entry(&container_key(*place)));
            (former.collect(), places(view, rows, here))
        };
        let mut has_new = false;
        for (place, spec) in current {
            let key = container_key(place);
            has_new |= !former.contains_key(&key);
            self.places.insert(key, Arc::new(spec));
        }
        has_new
    }

    /// Adds the records of a new endpoint. Drops the zone instead if a name exists, because precedence then matters.
    fn add(&mut self, view: &View, row: &Endpoint, local: NodeId) {
        let network = view.networks.get(&row.network);
        let is_listed = network.is_some_and(|network| is_listed(network, row, local));
        let Some(zone) = self.zones.get_mut(&row.network).filter(|_| is_listed) else {
            return;
        };
        let mut names = row.aliases.iter().chain([&row.name]);
        if names.any(|name| zone.names.contains_key(name)) {
            self.zones.remove(&row.network);
        } else {
            endpoints(view, &[row], Arc::make_mut(zone));
        }
    }

    /// Derives the records of a service's own names in a zone.
    fn update_service(
        &mut self,
        view: &View,
        index: &ServiceIndex,
        (network, id): (NetworkId, ServiceId),
        local: NodeId,
    ) {
        let rows = view.networks.get(&network).zip(view.services.get(&id));
        let Some(((network, row), zone)) = rows.zip(self.zones.get_mut(&network)) else {
            return;
        };
        let members = index.members(id).filter_map(|id| view.endpoints.get(&id));
        let mut members: Vec<&Endpoint> = members.map(AsRef::as_ref).collect();
        members.retain(|member| member.network == network.id && is_listed(network, member, local));
        // The order in which a whole zone is derived.
        members.sort_by_key(|member| (member.node, member.id));
        service(view, network, row, &members, Arc::make_mut(zone));
    }
}

/// Whether a change of an endpoint affects only the records of its service. Aliases also depend on its readiness.
fn only_share_differs(old: &Endpoint, new: &Endpoint) -> bool {
    let same = Endpoint {
        backend: new.backend,
        weight: new.weight,
        revision: new.revision,
        ..old.clone()
    };
    same == *new && new.aliases.is_empty()
}

/// Returns the key of a container in the configuration of the data-plane process.
pub(crate) fn container_key(place: NamespaceIdentity) -> String {
    format!("{}-{}", place.device, place.inode)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use weft_raft::model::{Attachment, BackendState};

    use super::*;
    use crate::translate::services::testing::{HERE, IndexedView, client, service};

    fn change(number: u8, kind: u8) -> Change {
        let mut row = client(number, 1 + number % 2, 1 + number / 5);
        match kind {
            0 | 1 => return Change::EndpointGone(row.id),
            2 => row.attachment = Attachment::reserved(row.id),
            3 => row.attachment = client(1, 1, 1).attachment,
            4 => row.aliases.extend(["s1".to_owned(), "shared".to_owned()]),
            5..=7 => {
                row.service = Some(service(1, &[1]).id);
                row.backend = if kind == 5 {
                    BackendState::Starting
                } else {
                    BackendState::Ready
                };
            }
            _ => {}
        }
        Change::Endpoint(Arc::new(row))
    }

    #[test]
    fn new_member_keeps_the_other_records() {
        let rows: Vec<Endpoint> = (10..=255).map(|number| client(number, 1, 1)).collect();
        let mut known = IndexedView::of(&[service(1, &[1])], &rows);
        let mut kept = ContainerDns::default();
        kept.update(
            &known.view,
            (&EndpointIndex::of(&known.view), &known.index),
            HERE,
        );
        let before = kept.zones.first_key_value().unwrap().1.clone();
        for kind in [5, 6] {
            let changes = [change(2, kind)];
            kept.changes(&known.view, &changes);
            known.apply(&changes);
            kept.update(
                &known.view,
                (&EndpointIndex::of(&known.view), &known.index),
                HERE,
            );
        }
        let after = kept.zones.first_key_value().unwrap().1;
        assert_eq!(after.names["tasks.s1"].len(), 1);
        let copied = after.names.unshared(&before.names).count();
        assert!(copied < rows.len(), "{copied}");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn updates_match_a_fresh_start(steps in prop::collection::vec((1..8_u8, 0..10_u8, any::<bool>()), 40)) {
            let mut known = IndexedView::of(&[service(1, &[1])], &[]);
            let mut kept = ContainerDns::default();
            for (number, kind, updates) in steps {
                let changes = [change(number, kind)];
                kept.changes(&known.view, &changes);
                known.apply(&changes);
                if updates {
                    let indices = (&EndpointIndex::of(&known.view), &known.index);
                    let mut fresh = ContainerDns::default();
                    fresh.update(&known.view, indices, HERE);
                    let has_new = fresh.places.keys().any(|key| !kept.places.contains_key(key));
                    prop_assert_eq!(kept.update(&known.view, indices, HERE), has_new);
                    prop_assert_eq!((&kept.zones, &kept.places), (&fresh.zones, &fresh.places));
                }
            }
        }
    }
}
