//! Manages services on this node: translates the cluster's services into kernel state, and reports the state
//! of local backends to the cluster.
//!
//! East-west: every container balances the service addresses of its networks itself, in a table of its
//! namespace. A backend therefore sees the client's address, and no proxy is in between. A container without
//! service addresses has no table and is never touched.

mod backlog;
mod containers;
mod counting;
mod dead_backends;
mod flows;
mod loads;
pub(super) mod namespace;
mod plan;
mod port_tables;
mod programs;
mod published;
mod range;
mod ready;
pub mod server_flows;
mod statistics;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use ipnet::Ipv4Net;
use tokio::sync::Notify;
use tokio::time::Instant;
use weft_model::{BackendState, Change, Endpoint, EndpointId, Node, NodeId, View};
use weft_overlay::Overlay;
use weft_overlay::gateway::Admission;
use weft_overlay::gateway::Family;
use weft_raft::control::ControlPlane;
use weft_translate::services::near::Distances;
use weft_translate::services::{self, Avoided, LocalNode, ServiceIndex, ServicesDirty};

use self::containers::Containers;
use self::counting::Counting;
use self::dead_backends::{DeadBackendTask, FlowNamespace, Suspects};
use self::loads::{BalancingNamespace, CountedServices, Loads};
use self::plan::{PlanScope, TableInputs};
use self::published::{PortsDirty, PublishedPorts};
use self::ready::Readiness;
use super::dataplane::Dataplane;
use super::kernel_state::KernelState;

pub use self::port_tables::RULES_TABLE as INGRESS_TABLE;
pub use self::statistics::numbers;

/// Services in this node's kernel.
pub(super) struct ServicePlane {
    index: ServiceIndex,
    dirty: ServicesDirty,
    containers: Containers,
    counting: Counting,
    ports: PublishedPorts,
    /// Whether the backlog of `containers` was completed since the last reconciliation.
    has_caught_up: bool,
    ports_dirty: PortsDirty,
    loads: Loads,
    readiness: Readiness,
    lost: DeadBackendTask,
}

impl ServicePlane {
    pub(super) fn new(
        control: ControlPlane,
        hub: PathBuf,
        overlay: &Overlay,
        gateway_subnet: Option<Ipv4Net>,
        dataplane: Dataplane,
        admission: Admission,
    ) -> Self {
        Self {
            index: ServiceIndex::default(),
            dirty: ServicesDirty::everything(),
            containers: Containers::default(),
            counting: Counting::default(),
            has_caught_up: false,
            ports: PublishedPorts::new(hub, overlay, gateway_subnet, dataplane, admission),
            ports_dirty: PortsDirty {
                all: true,
                ..PortsDirty::default()
            },
            loads: Loads::start(),
            readiness: Readiness::new(control),
            lost: DeadBackendTask::start(),
        }
    }

    /// Returns the index of the current view.
    pub(super) fn index(&self) -> &ServiceIndex {
        &self.index
    }

    /// Handles a replacement of the whole view.
    pub(super) fn snapshot(&mut self, view: &View) {
        let avoided = self.index.avoided().clone();
        let keyless = std::mem::take(&mut self.index.keyless);
        let distances = self.index.distances().clone();
        self.index = ServiceIndex::of(view);
        self.index.set_distances(view, distances);
        self.index.keyless = keyless;
        self.index.avoid(avoided);
        self.dirty = ServicesDirty::everything();
        self.containers.drop_backlog();
        self.counting.touch_all();
        self.ports_dirty.all = true;
    }

    /// Handles changes of the view. `local` is this node.
    pub(super) fn changes(&mut self, before: &View, local: Option<NodeId>, changes: &[Change]) {
        self.dirty.merge(self.index.apply(before, changes));
        self.counting.changes(before, changes);
        self.ports_dirty.egress |=
            { changes.iter() }.any(|change| concerns_egress(before, local, change));
        for change in changes
            .iter()
            .filter(|it| concerns_ports(before, local, it))
        {
            let (id, new) = match change {
                Change::Endpoint(row) => (row.id, Some(row)),
                Change::EndpointGone(id) => (*id, None),
                _ => {
                    self.ports_dirty.all = true;
                    continue;
                }
            };
            for row in before.endpoints.get(&id).into_iter().chain(new) {
                self.ports_dirty.add_backend(row);
            }
        }
    }

    /// Sends new connections past these nodes.
    pub(super) fn avoid(&mut self, nodes: Avoided) {
        let mut changed = self.index.avoided().symmetric_difference(&nodes);
        self.ports_dirty.all |= changed.any(|(node, _)| self.index.has_members_on(*node));
        self.dirty.merge(self.index.avoid(nodes));
    }

    /// Updates the services that prefer near backends.
    pub(super) fn set_distances(&mut self, view: &View, distances: Distances) {
        self.dirty.merge(self.index.set_distances(view, distances));
        self.ports_dirty.all = true;
    }

    /// Sends new connections of encrypted ports past these nodes. Returns whether that affects any backend.
    pub(super) fn set_keyless(&mut self, nodes: BTreeSet<NodeId>) -> bool {
        let mut changed = self.index.keyless.symmetric_difference(&nodes);
        let affects_backends = changed.any(|node| self.index.has_members_on(*node));
        self.index.keyless = nodes;
        self.ports_dirty.all |= affects_backends;
        affects_backends
    }

    /// Takes encrypted ports off the ingress network, before that ceases to be encrypted as a whole.
    pub(super) async fn protect_ports(&mut self, view: &View) {
        self.ports.make_paths(view).await;
    }

    /// Schedules a check of an endpoint's container, which has ended or changed.
    pub(super) fn schedule_check(&mut self, endpoint: EndpointId) {
        self.dirty.places.extend(self.index.place_of(endpoint));
    }

    /// Schedules a comparison of the leg of an endpoint's container.
    pub(super) fn recheck_leg(&mut self, endpoint: EndpointId) {
        let place = self.index.place_of(endpoint);
        self.ports_dirty
            .suspect_legs
            .extend(place.map(|(_, netns)| netns));
    }

    /// Whether nothing has changed since the last reconciliation.
    pub(super) fn is_clean(&self) -> bool {
        let tables = self.dirty.is_clean() && !self.is_behind() && !self.has_caught_up;
        tables && self.ports_dirty.is_clean()
    }

    /// Whether published ports must be reconciled.
    pub(super) fn ports_are_dirty(&self) -> bool {
        self.ports_dirty.has_ports()
    }

    /// Returns the notification for changed loads of backends; call [`loads_changed`](Self::loads_changed)
    /// then.
    pub(super) fn on_loads(&self) -> Arc<Notify> {
        self.loads.changed()
    }

    /// Handles changed loads of backends.
    pub(super) fn loads_changed(&mut self) {
        for place in self.loads.take() {
            match place {
                BalancingNamespace::Host => self.ports_dirty.loads = true,
                BalancingNamespace::Container(container) => {
                    self.dirty.loads.insert(container);
                }
            }
        }
    }

    /// Marks failed objects for another attempt.
    pub(super) fn retry(&mut self, node: NodeId) {
        let failed = self.containers.failed().keys();
        self.dirty.places.extend(failed.map(|place| (node, *place)));
        self.ports_dirty.all |= self.ports.error().is_some() || !self.ports.failed().is_empty();
    }

    /// Whether any container lacks a new backend. Until [`catch_up`](Self::catch_up) returns, this node does not
    /// reflect the cluster's state.
    pub(super) fn is_behind(&self) -> bool {
        self.containers.is_behind()
    }

    /// Adds new backends to the containers that lack them; waits forever if none does. Cancel safe.
    pub(super) async fn catch_up(&mut self, view: &View, here: Option<LocalNode<'_>>) {
        let Some(here) = here.filter(|_| self.is_behind()) else {
            return std::future::pending().await;
        };
        let loads = self.loads.known();
        let wanted = TableInputs {
            view,
            index: &self.index,
            here,
            loads: &loads,
        };
        self.containers.catch_up(wanted).await;
        self.has_caught_up = true;
    }

    /// Reconciles the kernel with the changes, or with `full` everything. Call it after the networks are
    /// programmed, because routes to service addresses use them.
    pub(super) async fn reconcile(
        &mut self,
        view: &View,
        here: LocalNode<'_>,
        full: bool,
        next: &mut KernelState,
    ) -> usize {
        let dirty = std::mem::take(&mut self.dirty);
        self.has_caught_up = false;
        let scope = match (dirty.all, full) {
            (true, _) => PlanScope::Start,
            (false, true) => PlanScope::All,
            (false, false) => PlanScope::Touched(&dirty),
        };
        let loads = self.loads.known();
        let wanted = TableInputs {
            view,
            index: &self.index,
            here,
            loads: &loads,
        };
        // Must come first, so that every connection is counted.
        let mut ops = self.counting.reconcile(wanted, full).await;
        let containers = &mut self.containers;
        ops += containers.reconcile(wanted, scope, &dirty).await;
        let load = loads.get(&BalancingNamespace::Host);
        let changed = std::mem::take(&mut self.ports_dirty);
        ops += self
            .ports
            .follow(wanted, load, changed, &dirty.places, full)
            .await;
        let mut counted = self.containers.counted(wanted);
        let published = self.ports.by_load();
        if !published.is_empty() {
            counted.insert(BalancingNamespace::Host, (BTreeSet::new(), published));
        }
        self.loads.set(counted);
        let mut suspects = Containers::suspects(wanted);
        let ports = self.ports.suspects();
        if !ports.is_empty() {
            suspects.insert(FlowNamespace::Host, ports);
        }
        self.lost.set(suspects);
        next.services_failed = self.failed(here);
        next.notices = self.notices(view, here);
        next.left_ports = self.ports.yielded_ports();
        next.ports_error = self.ports.error().cloned();
        ops
    }

    /// Reports backends to the cluster that are ready because this kernel now reflects them, as determined by
    /// `is_there`.
    pub(super) fn tell_ready(
        &mut self,
        view: &View,
        here: LocalNode<'_>,
        is_there: impl Fn(&Endpoint) -> bool,
    ) {
        let rows = services::ready_once_there(view, &self.index, here);
        let ready = rows.filter(|row| is_there(row)).map(|row| row.id);
        self.readiness.report(ready.collect());
    }

    /// Returns the time of the next periodic check.
    pub(super) fn wakeup(&self) -> Option<Instant> {
        let ports = self.ports.wakeup();
        { self.readiness.wakeup().into_iter().chain(ports) }.min()
    }

    /// Clears expired wakeups.
    pub(super) fn woken(&mut self, now: Instant) {
        self.readiness.woken(now);
        self.ports_dirty.all |= self.ports.woken(now);
    }

    /// Removes all service state while this node is not a member of any cluster.
    pub(super) async fn clear(&mut self) {
        self.dirty = ServicesDirty::everything();
        self.readiness.clear();
        self.lost.set(Suspects::new());
        self.loads.set(CountedServices::new());
        self.containers.remove_all().await;
        self.counting.remove_all().await;
        self.ports.remove().await;
        self.ports_dirty.all = true;
    }

    /// Notices for endpoints with egress whose containers use another default route.
    fn notices(&self, view: &View, here: LocalNode<'_>) -> BTreeMap<String, String> {
        let mut notices = BTreeMap::new();
        for (place, families) in self.ports.own_default_routes() {
            let named = families.iter().map(|family| match family {
                Family::V4 => "IPv4",
                Family::V6 => "IPv6",
            });
            let named: Vec<&str> = named.collect();
            let notice = format!(
                "its container keeps its own default route for {}, so weft adds none",
                named.join(" and ")
            );
            let rows = self.index.endpoints_at((here.node, *place));
            let leading = rows.filter(|row| !services::published::egress(view, row).is_empty());
            notices.extend(leading.map(|row| (row.id.to_string(), notice.clone())));
        }
        notices
    }

    /// Endpoints whose containers lack their service addresses or are unreachable through published ports,
    /// with the error.
    fn failed(&self, here: LocalNode<'_>) -> BTreeMap<String, String> {
        let mut failed = BTreeMap::new();
        for (place, why) in self.ports.failed().iter().chain(self.containers.failed()) {
            let container = services::container(&self.index, here, *place);
            let endpoints: BTreeSet<EndpointId> = container
                .map(|container| container.endpoints)
                .unwrap_or_default();
            failed.extend(endpoints.iter().map(|id| (id.to_string(), why.clone())));
        }
        failed
    }
}

/// Whether a change may add or remove egress of a container on this node.
fn concerns_egress(before: &View, local: Option<NodeId>, change: &Change) -> bool {
    let id = match change {
        Change::Endpoint(row) if Some(row.node) == local => {
            let part = |row: &Endpoint| (row.network, row.ipv4, row.ipv6);
            let old = before.endpoints.get(&row.id);
            let same = old.filter(|old| part(old) == part(row) && old.kind == row.kind);
            return same.is_none_or(|old| old.attachment != row.attachment);
        }
        Change::Endpoint(row) => row.id,
        Change::EndpointGone(id) => *id,
        _ => return false,
    };
    let row = before.endpoints.get(&id);
    row.is_some_and(|row| Some(row.node) == local)
}

/// Whether a change may affect published ports on this node.
fn concerns_ports(before: &View, local: Option<NodeId>, change: &Change) -> bool {
    // An unknown service is new.
    let has_ports = |service| {
        let service = before.services.get(&service);
        service.is_none_or(|service| !service.ports.is_empty())
    };
    let is_target = |row: &Endpoint| {
        let is_local = Some(row.node) == local;
        // Most changes of a new container precede its first request.
        let may_serve = is_local || row.backend != BackendState::Starting;
        may_serve && row.service.is_some_and(has_ports) || is_local && row.has_host_ports()
    };
    let old = |id| before.endpoints.get(id).is_some_and(|row| is_target(row));
    match change {
        Change::Endpoint(row) => is_target(row) || old(&row.id),
        Change::EndpointGone(id) => old(id),
        // A node's notices often concern its ports, but never change them.
        Change::Node(row) => before.nodes.get(&row.id).is_none_or(|old| {
            let (notices, revision) = (row.notices.clone(), row.revision);
            **row
                != Node {
                    notices,
                    revision,
                    ..Node::clone(old)
                }
        }),
        Change::Cluster(_)
        | Change::NodeGone(_)
        | Change::Network(_)
        | Change::NetworkGone(_)
        | Change::Service(_)
        | Change::ServiceGone(_)
        | Change::FloatingIp(_)
        | Change::FloatingIpGone(_) => true,
        Change::Policy(_) | Change::PolicyGone(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use weft_model::samples::{member, view};

    use super::*;

    #[test]
    fn ports_ignore_what_cannot_change_them() {
        let view = view();
        let node = view.nodes.values().next().unwrap();
        let concerns = |change| concerns_ports(&view, Some(node.id), &change);
        let mut changed = Node::clone(node);
        changed.revision += 1;
        assert!(!concerns(Change::Node(changed.clone().into())));
        changed.ingress = Some([10, 0, 0, 99].into());
        assert!(concerns(Change::Node(changed.into())));

        let backend = |node, backend| {
            let row = member(99, 1, node, 1);
            Change::Endpoint(Endpoint { backend, ..row }.into())
        };
        assert!(!concerns(backend(2, BackendState::Starting)));
        assert!(concerns(backend(2, BackendState::Ready)));
        assert!(concerns(backend(1, BackendState::Starting)));
    }
}
