//! Retires the services and networks that a client removes while their tasks still stop.
//!
//! The row stays, so that the tasks keep their addresses and connections. It gives up its name, and a service also its
//! ports, so that a new deployment can follow at once.

use std::sync::Arc;

use super::{Change, CommandDecision, NetworkId, Object, Revision, State};
use crate::command::Refusal;
use crate::replay::DEPLOYMENTS;
use crate::rows::{
    BackendState, Endpoint, EndpointKind, HIDDEN_LABELS, LABEL_RETIRED, LABEL_STACK,
    LABEL_WORKLOAD, Network, POLICY_LABELS, Service, ServiceId, retired_name,
};

impl State {
    /// The service drains, and ends with its last endpoint.
    pub(super) fn retire_service(
        &self,
        index: Revision,
        id: ServiceId,
    ) -> Result<CommandDecision, Refusal> {
        let old = self.known_service(id)?;
        let name = retired_name(&old.name, id.0);
        let members = self.index.backends(id);
        let members = Vec::from_iter(members.filter_map(|id| self.view.endpoints.get(&id)));
        // Other containers can join the service of a workload, and do not stop with it.
        let has_only_tasks = !members.is_empty() && members.iter().all(|row| row.is_of_task());
        if !self.is_at(DEPLOYMENTS)
            || !has_only_tasks
            || self.index.service_names.contains_key(&name)
        {
            return self.remove_service(index, id);
        }
        let mut service = Service {
            name,
            ends_with_endpoints: true,
            revision: index,
            ..Service::clone(old)
        };
        // Policies keep selecting its tasks.
        let kept = [
            &[LABEL_WORKLOAD, LABEL_STACK][..],
            &HIDDEN_LABELS,
            &POLICY_LABELS,
        ]
        .concat();
        service.labels.retain(|key, _| kept.contains(&key.as_str()));
        service
            .labels
            .insert(LABEL_RETIRED.to_owned(), old.name.clone());
        let draining = members.into_iter().map(|row| {
            Change::Endpoint(Arc::new(Endpoint {
                backend: BackendState::Draining,
                revision: index,
                ..Endpoint::clone(row)
            }))
        });
        let changes = draining.chain([Change::Service(Arc::new(service))]);
        Ok(CommandDecision::new(
            Object::Service(old.clone()),
            changes.collect(),
        ))
    }

    /// The leader removes the network once it is unused.
    pub(super) fn retire_network(
        &self,
        index: Revision,
        id: NetworkId,
    ) -> Result<CommandDecision, Refusal> {
        let (old, removal) = (self.known_network(id)?, self.remove_network(index, id));
        let name = retired_name(&old.name, id.0);
        if removal.is_ok()
            || old.ingress
            || !self.has_only_removed_users(id)
            || self.index.network_names.contains_key(&name)
        {
            return removal;
        }
        let mut network = Network {
            name,
            revision: index,
            ..Network::clone(old)
        };
        network.labels = [(LABEL_RETIRED.to_owned(), old.name.clone())].into();
        let changes = vec![Change::Network(Arc::new(network))];
        Ok(CommandDecision::new(Object::Network(old.clone()), changes))
    }

    fn has_only_removed_users(&self, network: NetworkId) -> bool {
        let is_retired =
            |id: &ServiceId| self.view.services.get(id).is_some_and(|it| it.is_retired());
        let is_leaving = |row: &Arc<Endpoint>| row.is_of_task() || row.kind == EndpointKind::Host;
        self.index.members.get(&network).is_some_and(|members| {
            let mut rows = members.names.values();
            members.services.iter().all(is_retired)
                && rows.all(|id| self.view.endpoints.get(id).is_none_or(is_leaving))
        })
    }
}
