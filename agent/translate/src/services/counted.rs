//! Selects the backends whose traffic is counted in a container, and assigns the counters to them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::num::NonZeroU16;

use weft_lb::spec as lb;
use weft_lb::stats::{NamespaceTotals, StatsSpec, TrafficCounts};
use weft_model::{Endpoint, EndpointId, EndpointIndex, NodeId, Protocol, ServiceId, View};
use weft_netns::NamespaceIdentity;
use weft_overlay::NetnsRef;
use weft_overlay::gateway::layout::{LEG, MARK_LEG};

use super::index::identity;
use crate::{hosts, netns};

/// A container of this node with backends, and their counters' keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CountedContainer {
    /// References to its namespace.
    pub netns: BTreeSet<NetnsRef>,
    /// Addresses of all its endpoints.
    pub own: BTreeSet<IpAddr>,
    /// Its endpoints that are backends, by address. Networks may overlap.
    pub addresses: BTreeMap<IpAddr, BTreeSet<EndpointId>>,
    /// Its backends behind published ports, by target port. A container with several endpoints in a service
    /// is one backend there, represented by the first endpoint. If two services share a target port, their
    /// connections cannot be distinguished and count for both.
    pub ports: BTreeMap<TargetPort, BTreeSet<EndpointId>>,
    /// See [`StatsSpec::default_sources`].
    pub default_sources: BTreeSet<IpAddr>,
}

/// Target port of a published port in a container.
pub type TargetPort = (lb::Protocol, NonZeroU16);

/// Returns the containers of these endpoints whose traffic is counted. Skips those of an earlier boot.
pub fn counted(
    view: &View,
    mut rows: Vec<&Endpoint>,
    boot_id: &str,
) -> BTreeMap<NamespaceIdentity, CountedContainer> {
    rows.retain(|row| row.attachment.boot_id == boot_id);
    of_rows(view, &rows)
}

/// Returns the counted containers of a node.
pub fn counted_on(
    view: &View,
    index: &EndpointIndex,
    node: NodeId,
) -> BTreeMap<NamespaceIdentity, CountedContainer> {
    let mut rows: Vec<&Endpoint> = index.endpoints_on(node).map(AsRef::as_ref).collect();
    rows.sort_by_key(|row| row.id);
    of_rows(view, &rows)
}

/// Expects the rows of each container in the order of their ids, so that the first endpoint stays the first
/// when others are added.
fn of_rows(view: &View, rows: &[&Endpoint]) -> BTreeMap<NamespaceIdentity, CountedContainer> {
    let mut found: BTreeMap<NamespaceIdentity, CountedContainer> = BTreeMap::new();
    let mut seen: BTreeSet<(NamespaceIdentity, ServiceId)> = BTreeSet::new();
    for row in rows {
        let Some(service) = row.service.and_then(|id| view.services.get(&id)) else {
            continue;
        };
        let place = identity(&row.attachment);
        let counted = found.entry(place).or_default();
        for address in row.addresses() {
            let named = counted.addresses.entry(address).or_default();
            named.insert(row.id);
        }
        if !seen.insert((place, service.id)) {
            continue;
        }
        let targets = service.ports.iter();
        for target in targets.filter_map(|port| target(port.protocol, port.target)) {
            counted.ports.entry(target).or_default().insert(row.id);
        }
    }
    // The same table leads host ports to servers that listen only at their container's own address.
    for row in rows.iter().filter(|row| row.has_host_ports()) {
        let counted = found.entry(identity(&row.attachment)).or_default();
        if counted.ports.is_empty() {
            for address in row.addresses() {
                counted.addresses.entry(address).or_default();
            }
        }
        let ports = row.host_ports();
        for target in ports.filter_map(|port| target(port.protocol, port.target)) {
            counted.ports.entry(target).or_default();
        }
    }
    for row in rows {
        if let Some(counted) = found.get_mut(&identity(&row.attachment)) {
            counted.netns.insert(netns(&row.attachment));
            counted.own.extend(row.addresses());
            counted
                .default_sources
                .extend(hosts::default_sources(view, row));
        }
    }
    found
}

impl CountedContainer {
    /// Returns the specification of the namespace's counters.
    pub fn spec(&self) -> StatsSpec {
        StatsSpec {
            addresses: self.addresses.keys().copied().collect(),
            leg: LEG.to_owned(),
            leg_mark: MARK_LEG,
            ports: self.ports.keys().copied().collect(),
            default_sources: self.default_sources.clone(),
        }
    }

    /// Returns the traffic of each backend, without backends that the namespace does not count yet.
    pub fn share(&self, totals: &NamespaceTotals) -> BTreeMap<EndpointId, TrafficCounts> {
        let addresses = self.addresses.iter();
        let addresses = addresses.map(|(address, ids)| (ids, totals.addresses.get(address)));
        let ports = self.ports.iter();
        let ports = ports.map(|(port, ids)| (ids, totals.ports.get(port)));
        let mut shares: BTreeMap<EndpointId, Option<TrafficCounts>> = BTreeMap::new();
        for (ids, counts) in addresses.chain(ports) {
            for id in ids {
                let share = shares.entry(*id).or_insert(Some(TrafficCounts::default()));
                match (share.as_mut(), counts) {
                    (Some(sum), Some(counts)) => *sum += *counts,
                    // Partial counters would be misleading.
                    _ => *share = None,
                }
            }
        }
        let shares = shares.into_iter();
        shares
            .filter_map(|(id, share)| Some((id, share?)))
            .collect()
    }

    /// Returns the backends that receive connections to an address and port of the container.
    pub fn backends_at(
        &self,
        address: IpAddr,
        target: Option<TargetPort>,
    ) -> impl Iterator<Item = EndpointId> {
        let ids = match self.own.contains(&address) {
            true => self.addresses.get(&address),
            // Through the leg.
            false => target.and_then(|target| self.ports.get(&target)),
        };
        ids.into_iter().flatten().copied()
    }
}

fn target(protocol: Protocol, port: u16) -> Option<TargetPort> {
    Some((super::protocol(protocol), NonZeroU16::new(port)?))
}

#[cfg(test)]
mod tests {
    use weft_model::PublishedPort;
    use weft_model::samples::{PORT, client, member, service};

    use super::*;
    use crate::services::testing::{HERE, IndexedView, place};

    fn published(target: u16) -> PublishedPort {
        PublishedPort {
            published: 8000 + target,
            target,
            ..PORT
        }
    }

    fn port(number: u16) -> TargetPort {
        (lb::Protocol::Tcp, NonZeroU16::new(number).unwrap())
    }

    fn counts(connections: u64) -> TrafficCounts {
        TrafficCounts {
            connections,
            ..TrafficCounts::default()
        }
    }

    /// Endpoints 2 and 3 are one container in service 1, which publishes port 80, on both of its
    /// networks; 4 is no backend; 5 is on another node.
    fn known() -> IndexedView {
        let mut shop = service(1, &[1, 2]);
        shop.ports = vec![published(80)];
        let mut second = member(3, 2, 1, 1);
        second.attachment = member(2, 1, 1, 1).attachment;
        let rows = [
            member(2, 1, 1, 1),
            second,
            client(4, 1, 1),
            member(5, 1, 2, 1),
        ];
        IndexedView::of(&[shop], &rows)
    }

    fn counted_here(known: &IndexedView) -> BTreeMap<NamespaceIdentity, CountedContainer> {
        let rows = known.index.endpoints_on(HERE.node);
        counted(&known.view, rows.collect(), HERE.boot_id)
    }

    #[test]
    fn local_backends_are_counted_per_container() {
        let known = known();
        let found = counted_here(&known);
        assert_eq!(found.keys().copied().collect::<Vec<_>>(), [place(2)]);
        assert_eq!(
            found,
            counted_on(&known.view, &EndpointIndex::of(&known.view), HERE.node)
        );
        let spec = found[&place(2)].spec();
        assert_eq!((spec.addresses.len(), spec.ports.len()), (2, 1));
        let rows = known.index.endpoints_on(HERE.node).collect();
        assert_eq!(counted(&known.view, rows, "the next boot"), BTreeMap::new());
    }

    #[test]
    fn published_connection_is_counted_once() {
        let known = known();
        let found = &counted_here(&known)[&place(2)];
        let addresses: Vec<IpAddr> = found.addresses.keys().copied().collect();
        let mut totals = NamespaceTotals {
            addresses: [(addresses[0], counts(3)), (addresses[1], counts(4))].into(),
            ports: [(port(80), counts(10))].into(),
        };
        let shares = |totals: &NamespaceTotals| {
            let shares = found.share(totals);
            shares
                .values()
                .map(|counts| counts.connections)
                .collect::<Vec<_>>()
        };
        assert_eq!(shares(&totals), [13, 4]);
        // A backend without counters is omitted, not reported as zero.
        totals.addresses.remove(&addresses[1]);
        assert_eq!(shares(&totals), [13]);
        totals.ports.clear();
        assert_eq!(shares(&totals), [0; 0]);
    }

    #[test]
    fn flow_counts_for_its_backend() {
        let known = known();
        let found = &counted_here(&known)[&place(2)];
        let at = |address: IpAddr, target| found.backends_at(address, target).collect::<Vec<_>>();
        let [first, second] = [2, 3].map(|number| EndpointId::new([number; 10]));
        let address = |id| known.view.endpoints[&id].addresses().next().unwrap();
        assert_eq!(at(address(first), Some(port(80))), [first]);
        assert_eq!(at(address(second), None), [second]);
        for leg in ["172.31.0.2", "fd77:6566:7400::2"] {
            assert_eq!(at(leg.parse().unwrap(), Some(port(80))), [first]);
            assert_eq!(at(leg.parse().unwrap(), Some(port(81))), []);
        }
    }
}
