//! Makes an endpoint a member of the service that its container's labels request.

use std::collections::BTreeSet;
use std::sync::Arc;

use weft_api::plugin::{ContainerService, PluginBackend, is_refusal, new_labels};
use weft_api::types::{ApiError, ErrorCode};
use weft_model::command::EndpointChange;
use weft_model::{
    Endpoint, EndpointId, Hold, LABEL_PORTS, Labels, NetworkId, PublishedPort, REPLICA_SET, Service,
};

use crate::identity::ServiceWish;
use crate::service_plan::{Choice, Planner, requests};

/// Label of an endpoint: the id of the service that it has joined for its container. If it is no member any longer,
/// an operator has taken it out.
const JOINED: &str = "weft.joined";
/// Maximum number of attempts while other containers change the service.
const ATTEMPTS: usize = 8;

/// A container's request for a service, for one of its endpoints.
#[derive(Clone, Copy)]
pub(super) struct Applicant<'a> {
    pub(super) daemon: &'a dyn PluginBackend,
    pub(super) endpoint: EndpointId,
    pub(super) wish: &'a ServiceWish,
    /// The container's weft networks.
    pub(super) networks: &'a BTreeSet<NetworkId>,
    /// Why the container must get no connections yet.
    pub(super) hold: Option<Hold>,
}

impl Applicant<'_> {
    /// Creates or updates the service, and joins it. Returns a problem that does not prevent the start.
    pub(super) async fn join(self) -> Result<Option<String>, ApiError> {
        let is_new = !self.daemon.row(self.endpoint)?.labels.contains_key(JOINED);
        let mut attempts = 1;
        loop {
            let before = self.plan(|planner| planner.choose());
            let result = self.attempt(is_new).await;
            if result
                .as_ref()
                .map_or_else(|error| !is_refusal(error), Option::is_none)
            {
                return result;
            }
            // Replicas that start together race for their service. An empty change updates this node's view.
            let nothing = EndpointChange::default();
            self.daemon.change_endpoint(self.endpoint, nothing).await?;
            if attempts == ATTEMPTS || self.plan(|planner| planner.choose()) == before {
                return result;
            }
            attempts += 1;
        }
    }

    async fn attempt(self, is_new: bool) -> Result<Option<String>, ApiError> {
        let row = self.daemon.row(self.endpoint)?;
        let Some(service) = self.service(&row).await? else {
            return Ok(None);
        };
        let (may_change, fits, is_alone) = self.plan(|planner| {
            let is_alone = planner.members(&service).all(|member| member.id == row.id);
            (
                planner.may_change(&service),
                planner.shares_network(&service),
                is_alone,
            )
        });
        if !may_change && row.service.is_none() {
            if !fits {
                return Err(self.wrong_network(&service, &row));
            }
            if let Some(port) = self.plan(|planner| planner.missing(&service)) {
                return Err(missing_port(&service, &port));
            }
        }
        // Workers may change a shared service only as members.
        self.enter(&row, &service).await?;
        let service = match self.update(&service, is_new).await {
            Ok(service) => service,
            Err(error) if is_alone || !is_refusal(&error) => return Err(error),
            Err(error) => return Ok(self.lack(&service, Some(error))),
        };
        self.enter(&self.daemon.row(row.id)?, &service).await?;
        Ok(self.lack(&service, None))
    }

    /// Finds or creates the service. `None` if an operator has chosen another one for the endpoint, or none.
    async fn service(self, row: &Endpoint) -> Result<Option<Arc<Service>>, ApiError> {
        let joined = row.labels.get(JOINED);
        let choice = self.plan(|planner| planner.choose());
        match (choice, row.service) {
            (Choice::Existing(service), Some(id)) => Ok((service.id == id).then_some(service)),
            (Choice::Existing(service), None) => {
                Ok((joined != Some(&service.id.to_string())).then_some(service))
            }
            (Choice::New(_), None) if joined.is_none() => self.create(row).await.map(Some),
            (Choice::New(_), _) => Ok(None),
        }
    }

    async fn create(self, row: &Endpoint) -> Result<Arc<Service>, ApiError> {
        let ports = requests(&self.wish.ports);
        // This may free the short name too.
        self.daemon.free_ports(&ports).await?;
        let name = match self.plan(|planner| planner.choose()) {
            Choice::Existing(service) => return Ok(service),
            Choice::New(name) => name,
        };
        if ports.is_empty() {
            let network = self.network_name(row.network);
            return Err(ApiError::not_found(format!(
                "label weft.service: no service `{name}`; create it with 'weft service create {name} \
                 --network {network}', or add the label weft.publish=8080:80"
            )));
        }
        let mut networks = self.plan(|planner| planner.service_networks());
        // Without a suitable network, the cluster explains why.
        if networks.is_empty() {
            networks.push(row.network);
        }
        let labels = self.labels(&Labels::new(), None);
        self.daemon
            .create_service(ContainerService {
                name,
                networks,
                ports,
                labels,
            })
            .await
    }

    async fn update(self, service: &Arc<Service>, is_new: bool) -> Result<Arc<Service>, ApiError> {
        let Some(change) = self.plan(|planner| planner.change(service, is_new)) else {
            return Ok(service.clone());
        };
        let ports = requests(&self.wish.ports);
        self.daemon.change_service(service.id, change, &ports).await
    }

    /// Adds the endpoint to the service, if the service is on its network.
    async fn enter(self, row: &Arc<Endpoint>, service: &Service) -> Result<(), ApiError> {
        if !service.networks.iter().any(|on| on.network == row.network) {
            return Ok(());
        }
        let joins = row.service.is_none();
        let change = EndpointChange {
            service: joins.then_some(Some(service.id)),
            hold: joins.then_some(self.hold),
            labels_add: self.labels(&row.labels, Some(&service.id.to_string())),
            ..EndpointChange::default()
        };
        self.daemon.change(row, change).await.map(drop)
    }

    /// Returns the labels that record the request, except those that are present.
    fn labels(self, present: &Labels, joined: Option<&String>) -> Labels {
        let ports = Some(self.wish.ports.join(" ")).filter(|ports| !ports.is_empty());
        let set = self.wish.replica_set.as_ref();
        new_labels(
            present,
            [
                (LABEL_PORTS, ports.as_ref()),
                (REPLICA_SET, set),
                (JOINED, joined),
            ],
        )
    }

    /// Describes the part of the request that a shared service does not fulfil.
    fn lack(self, service: &Service, refusal: Option<ApiError>) -> Option<String> {
        let (port, is_missed) = self.plan(|planner| {
            let is_on = |id: &NetworkId| service.networks.iter().any(|on| on.network == *id);
            (
                planner.missing(service),
                !planner.service_networks().iter().all(is_on),
            )
        });
        let name = &service.name;
        match (port, refusal) {
            (Some(port), Some(why)) => Some(format!(
                "service {name} lacks port {}: {why}",
                port.published
            )),
            (Some(port), None) => Some(format!(
                "port {} of service {name} follows the settings of another container; give all of its \
                 containers the same label weft.publish",
                port.published
            )),
            (None, Some(why)) if is_missed => {
                Some(format!("service {name} lacks one of its networks: {why}"))
            }
            (None, _) => None,
        }
    }

    fn wrong_network(self, service: &Service, row: &Endpoint) -> ApiError {
        ApiError::invalid(format!(
            "service {0} is on none of this container's networks; use 'weft service update --network-add {1} {0}', \
             or name another service with the label weft.service",
            service.name,
            self.network_name(row.network)
        ))
    }

    fn network_name(self, id: NetworkId) -> String {
        let name = self.plan(|planner| planner.view.networks.get(&id).map(|row| row.name.clone()));
        name.unwrap_or_default()
    }

    fn plan<R>(self, act: impl FnOnce(Planner<'_>) -> R) -> R {
        let (wish, networks) = (self.wish, self.networks);
        self.daemon.with_index(|view, index| {
            act(Planner {
                view,
                index,
                wish,
                networks,
            })
        })
    }
}

fn missing_port(service: &Service, port: &PublishedPort) -> ApiError {
    let PublishedPort {
        published,
        target,
        protocol,
        ..
    } = port;
    let message = format!(
        "label weft.publish: service {0} exists without port {published}; add it with \
         'weft service update {0} --publish-add {published}:{target}/{protocol}'",
        service.name
    );
    ApiError::new(ErrorCode::Conflict, message)
}
