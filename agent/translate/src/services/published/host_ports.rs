//! Translates the host ports of this node's containers.

use std::collections::BTreeMap;
use std::num::NonZeroU16;

use weft_lb::spec::{Address, Family, Scheduler, ServiceKey, Spec, VirtualService};
use weft_model::{HostPort, PublishedPort};
use weft_netns::NamespaceIdentity;
use weft_overlay::gateway::LegAddresses;

use super::backends::{by_leg, port_key};
use crate::services::index::identity;
use crate::services::{LocalNode, ServiceIndex};

/// Returns a service with one backend for each host port. A container that has ended has no leg, and so no ports.
pub(super) fn services(
    index: &ServiceIndex,
    here: LocalNode<'_>,
    legs: &BTreeMap<NamespaceIdentity, LegAddresses>,
) -> Spec {
    let mut services = Spec::new();
    let rows = index.endpoints_on(here.node);
    for row in rows.filter(|row| row.attachment.boot_id == here.boot_id) {
        let Some(leg) = legs.get(&identity(&row.attachment)) else {
            continue;
        };
        for port in row.host_ports().flat_map(HostPort::each) {
            let families = Family::ALL.into_iter();
            services.extend(families.filter_map(|family| service(&port, family, leg)));
        }
    }
    services
}

fn service(
    port: &PublishedPort,
    family: Family,
    leg: &LegAddresses,
) -> Option<(ServiceKey, VirtualService)> {
    let address = match port.ip {
        Some(ip) if Family::of(ip) != family => return None,
        Some(ip) if !ip.is_unspecified() => Address::Vip(ip),
        _ => Address::Local(family),
    };
    let service = VirtualService {
        scheduler: Scheduler::RoundRobin,
        affinity: None,
        idle: None,
        backends: [(by_leg(leg, port, family)?, 1)].into(),
    };
    Some((
        port_key(address, port, NonZeroU16::new(port.published)?),
        service,
    ))
}
