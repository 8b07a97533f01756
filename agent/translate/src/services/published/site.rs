//! Translates the published ports of single services.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::Ipv4Net;
use weft_lb::spec::{Address, Family, Spec};
use weft_model::{PublishMode, Service, ServiceId, TargetPort, View};
use weft_netns::NamespaceIdentity;
use weft_overlay::gateway::LegAddresses;

use super::backends::{Backends, PortKind, is_relayed};
use super::{Published, host_ports, retired};
use crate::services::{LocalNode, ServiceIndex};

/// The inputs of [`published`](super::published).
#[derive(Clone, Copy, Debug)]
pub struct Site<'a> {
    /// The cluster's state.
    pub view: &'a View,
    /// Its index.
    pub index: &'a ServiceIndex,
    /// This node.
    pub here: LocalNode<'a>,
    /// The subnet of the legs.
    pub gateway4: Ipv4Net,
    /// The addresses of this node's legs.
    pub legs: &'a BTreeMap<NamespaceIdentity, LegAddresses>,
}

impl Site<'_> {
    /// Returns the part of [`Published::balance`] that these services' endpoints may change; `None` if they may change
    /// more than the backends of its keys.
    pub fn backends(&self, services: &BTreeSet<ServiceId>) -> Option<Spec> {
        if self.view.services.values().any(|row| row.is_retired()) {
            return None;
        }
        let mut part = Published::default();
        for id in services {
            let service = self.view.services.get(id)?;
            if service
                .ports
                .iter()
                .any(|port| port.mode == PublishMode::Host)
            {
                return None;
            }
            self.add_service(service, &mut part);
        }
        self.add_host_ports(&mut part);
        (part.relay.is_empty() && part.down.is_empty()).then_some(part.balance)
    }

    pub(super) fn add_service(&self, service: &Service, all: &mut Published) {
        let Self {
            view, index, here, ..
        } = *self;
        let is_all_encrypted = view.ingress().is_some_and(|row| row.settings.encrypted);
        let members = index
            .members(service.id)
            .filter_map(|id| view.endpoints.get(&id));
        let failing: BTreeSet<TargetPort> = members.flat_map(|row| row.failing_ports()).collect();
        let is_retired = service.is_retired();
        let mut by_kind = BTreeMap::new();
        for port in &service.ports {
            let kind = PortKind {
                is_encrypted: is_all_encrypted || view.encrypts_port(service, port),
                is_in_host_mode: port.mode == PublishMode::Host,
                is_relayed: is_relayed(port),
                protocol: port.protocol,
                failing: failing.contains(&port.target_port()).then_some(port.target),
            };
            let backends = by_kind
                .entry(kind)
                .or_insert_with(|| Backends::of(self, service, kind));
            if !backends.is_needed(port) {
                continue;
            }
            if !is_retired {
                backends.add_rules(service, port, &mut all.rules);
            }
            let families = [Family::V4, Family::V6].into_iter();
            for family in families.filter(|family| here.ipv6 || *family == Family::V4) {
                let made = backends.of_port(service, port, family);
                // A floating IP belongs to weft, even if a program listens on all addresses.
                let may_yield = !port.force && !backends.is_floating(port);
                let own = backends.address(port, family).filter(|_| may_yield);
                all.yielding
                    .extend(made.keys().filter(|key| Some(key.address) == own));
                all.down
                    .extend(backends.at_down_nodes(service, port, family));
                let listener = backends.listener(view, service, port, family);
                if is_retired {
                    retired::add_backends(&mut all.balance, made);
                    retired::add_listener(&mut all.relay, listener);
                } else {
                    all.balance.extend(made);
                    all.relay.extend(listener);
                }
            }
        }
    }

    /// Call it last: old data may give a container's port to a service too, which must not take it.
    pub(super) fn add_host_ports(&self, all: &mut Published) {
        let host_ports = host_ports::services(self.index, self.here, self.legs);
        let reserved = host_ports
            .keys()
            .filter(|key| matches!(key.address, Address::Local(_)));
        all.reserved = reserved.copied().collect();
        all.yielding.extend(&all.reserved);
        all.balance.extend(host_ports);
    }
}
