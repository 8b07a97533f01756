//! Follows changes of single endpoints, at a cost that does not grow with the other services.

use std::collections::BTreeSet;

use weft_lb::spec::Scheduler;
use weft_model::{Endpoint, ServiceId};
use weft_netns::NamespaceIdentity;
use weft_translate::services::{ContainerKey, container_of, published};

use super::PublishedPorts;
use crate::service_plane::loads::BackendLoad;
use crate::service_plane::plan::TableInputs;

/// What published ports and legs have not followed yet.
#[derive(Debug, Default)]
pub(in crate::service_plane) struct PortsDirty {
    /// Any input of published ports.
    pub(in crate::service_plane) all: bool,
    /// Whether a container of this node may have gained or lost egress.
    pub(in crate::service_plane) egress: bool,
    /// The loads of backends.
    pub(in crate::service_plane) loads: bool,
    /// Containers whose legs another program may have changed.
    pub(in crate::service_plane) suspect_legs: BTreeSet<NamespaceIdentity>,
    /// The services and the containers of changed backends.
    pub(in crate::service_plane) services: BTreeSet<ServiceId>,
    pub(in crate::service_plane) places: BTreeSet<ContainerKey>,
}

impl PortsDirty {
    pub(in crate::service_plane) fn add_backend(&mut self, row: &Endpoint) {
        self.all |= row.has_host_ports();
        self.services.extend(row.service);
        self.places.insert(container_of(row));
    }

    /// Whether the tables may be outdated.
    pub(in crate::service_plane) fn has_ports(&self) -> bool {
        self.all || !self.places.is_empty()
    }

    pub(in crate::service_plane) fn is_clean(&self) -> bool {
        !self.has_ports() && !self.egress && !self.loads && self.suspect_legs.is_empty()
    }
}

impl PublishedPorts {
    /// Applies the changes, or with `full` everything. `places` are all changed containers. Returns the number of
    /// changes.
    pub(in crate::service_plane) async fn follow(
        &mut self,
        wanted: TableInputs<'_>,
        load: Option<&BackendLoad>,
        mut dirty: PortsDirty,
        places: &BTreeSet<ContainerKey>,
        full: bool,
    ) -> usize {
        let has_ports = dirty.has_ports();
        dirty.places.extend(places);
        let (mut ops, mut is_done) = (0, !dirty.all && !full);
        if is_done && (has_ports || dirty.egress) {
            let done = self.change_legs(wanted, &dirty.places).await;
            (ops, is_done) = (done.unwrap_or(0), done.is_some());
        }
        if is_done && has_ports {
            let done = self.change_backends(wanted, &dirty).await;
            (ops, is_done) = (ops + done.unwrap_or(0), done.is_some());
        }
        if !is_done {
            ops += self.reconcile(wanted, load, full, has_ports).await;
        }
        let repairs = self.recheck_legs(&dirty.suspect_legs).await;
        // A repaired leg may have another address.
        if repairs > 0 || self.lost_target {
            ops += repairs + self.reconcile(wanted, load, false, true).await;
        }
        if dirty.loads {
            ops += self.weigh(load).await;
        }
        ops
    }

    /// Updates the changed backends. Returns the number of changes, or `None` if that does not suffice.
    async fn change_backends(
        &mut self,
        wanted: TableInputs<'_>,
        changed: &PortsDirty,
    ) -> Option<usize> {
        let TableInputs {
            view, index, here, ..
        } = wanted;
        // The host's own interfaces appear in the rules.
        if changed.places.contains(&(here.node, here.host)) {
            return None;
        }
        // All services of a container share its leg.
        let rows = changed.places.iter().flat_map(|it| index.endpoints_at(*it));
        let mut services = changed.services.clone();
        services.extend(rows.filter_map(|row| row.service));
        let site = published::Site {
            view,
            index,
            here,
            gateway4: self.subnet4?,
            legs: &self.legs,
        };
        let part = site.backends(&services)?;
        let is_weighed = part
            .values()
            .any(|it| it.scheduler == Scheduler::LeastConnections);
        let mut tables = self.tables.take_if(|it| !is_weighed && it.serves(&part))?;
        let change = move || tables.change_backends(part).map(|ops| (tables, ops));
        Some(self.change_tables(change).await)
    }
}
