//! Decides which published ports are encrypted between nodes.
//!
//! Workers do not know the other networks of remote containers, so the result is part of each service's row. It
//! outlasts the container that caused it, until the service or a network's encryption changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{CommandDecision, State};
use crate::command::Object;
use crate::replay::ENCRYPTED_PORTS;
use crate::rows::{Change, EncryptionStage, Endpoint, PortKey, Service, ServiceId};

type Stages = BTreeMap<PortKey, EncryptionStage>;

/// What [`State::encrypt_ports`] needs from the state before a command.
pub(super) struct PortReview {
    /// Services to decide anew, with their former stages.
    services: BTreeMap<ServiceId, Stages>,
    /// The stage at which further ports begin.
    first: EncryptionStage,
    /// Whether the nodes may be ready for a later stage.
    may_advance: bool,
}

impl State {
    /// Examines changes that the view does not contain yet.
    pub(super) fn review_ports(&self, changes: &[Change]) -> PortReview {
        let view = &self.view;
        let mut services = Vec::new();
        let mut first = EncryptionStage::Complete;
        let mut may_advance = false;
        for change in changes {
            match change {
                Change::Cluster(_) if !self.is_at(ENCRYPTED_PORTS) => {
                    services.extend(view.services.keys());
                    first = EncryptionStage::Pending;
                    may_advance = true;
                }
                Change::Network(row) => {
                    let old = view.networks.get(&row.id);
                    if old.is_some_and(|old| old.settings.encrypted != row.settings.encrypted) {
                        services.extend(view.services.keys());
                        may_advance = true;
                    }
                }
                Change::Service(row) => services.push(row.id),
                Change::Node(row) => {
                    let old = view.nodes.get(&row.id);
                    may_advance |= old.is_some_and(|old| old.port_encryption < row.port_encryption);
                }
                Change::NodeGone(_) => may_advance = true,
                _ => {}
            }
        }
        let with_stages = |id| {
            let stages = view
                .services
                .get(&id)
                .map(|row| row.encrypted_ports.clone());
            (id, stages.unwrap_or_default())
        };
        PortReview {
            services: services.into_iter().map(with_stages).collect(),
            first,
            may_advance,
        }
    }

    /// Completes a decision that the view already contains.
    pub(super) fn encrypt_ports(&mut self, mut review: PortReview, decision: &mut CommandDecision) {
        if !self.is_at(ENCRYPTED_PORTS) {
            return;
        }
        for id in self.newly_encrypted(&decision.changes) {
            review.services.entry(id).or_default();
        }
        for (id, former) in review.services {
            let service = self.view.services.get(&id);
            let service = service.filter(|row| self.needs_encryption(row));
            let ports = service.into_iter().flat_map(|row| row.ingress_ports());
            let stage = |key| (key, former.get(&key).copied().unwrap_or(review.first));
            let stages = ports.map(|port| stage(port.key())).collect();
            self.set_stages(id, stages, decision);
        }
        if review.may_advance {
            self.advance_ports(decision);
        }
    }

    /// Returns the services without encrypted ports that have got a container on an encrypted network.
    fn newly_encrypted(&self, changes: &[Change]) -> Vec<ServiceId> {
        let mut found = Vec::new();
        for change in changes {
            if let Change::Endpoint(row) = change
                && self.is_container_encrypted(row)
            {
                let siblings = self
                    .index
                    .in_namespace(&self.view, row.node, &row.attachment);
                let services = siblings.filter_map(|it| self.view.services.get(&it.service?));
                found.extend(
                    services
                        .filter(|it| it.encrypted_ports.is_empty())
                        .map(|it| it.id),
                );
            }
        }
        found
    }

    fn needs_encryption(&self, service: &Service) -> bool {
        if service.ingress_ports().next().is_none() {
            return false;
        }
        let members = self.index.backends(service.id);
        let mut members = members.filter_map(|id| self.view.endpoints.get(&id));
        service
            .networks
            .iter()
            .any(|on| self.view.is_encrypted(on.network))
            || members.any(|row| self.is_container_encrypted(row))
    }

    fn is_container_encrypted(&self, row: &Endpoint) -> bool {
        let mut siblings = self
            .index
            .in_namespace(&self.view, row.node, &row.attachment);
        // A reserved endpoint has no container yet.
        !row.attachment.is_reserved() && siblings.any(|it| self.view.is_encrypted(it.network))
    }

    /// Nodes that are down count too: their kernels may still forward.
    fn advance_ports(&mut self, decision: &mut CommandDecision) {
        let reached = if self
            .index
            .ingress
            .is_some_and(|id| self.view.is_encrypted(id))
        {
            EncryptionStage::Complete
        } else {
            let stages = self.view.nodes.values().map(|row| row.port_encryption);
            stages.min().unwrap_or_default()
        };
        let is_behind = |row: &&Arc<Service>| row.encrypted_ports.values().any(|it| *it < reached);
        for row in Vec::from_iter(self.view.services.values().filter(is_behind).cloned()) {
            let stages = row.encrypted_ports.iter();
            let stages = stages.map(|(key, stage)| (*key, reached.max(*stage)));
            self.set_stages(row.id, stages.collect(), decision);
        }
    }

    /// Changes a service in the view and in the decision. No index depends on the stages.
    fn set_stages(&mut self, id: ServiceId, stages: Stages, decision: &mut CommandDecision) {
        let row = self.view.services.get_mut(&id);
        let Some(row) = row.filter(|row| row.encrypted_ports != stages) else {
            return;
        };
        let service = Arc::make_mut(row);
        service.encrypted_ports = stages;
        service.revision = self.view.revision;
        if matches!(&decision.object, Object::Service(it) if it.id == id) {
            decision.object = Object::Service(row.clone());
        }
        let change = Change::Service(row.clone());
        let mut changes = decision.changes.iter_mut();
        match changes.rfind(|it| matches!(it, Change::Service(it) if it.id == id)) {
            Some(earlier) => *earlier = change,
            None => decision.changes.push(change),
        }
    }
}
