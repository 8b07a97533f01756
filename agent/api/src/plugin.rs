//! Operations for front ends in the agent's process that connect containers. They have no routes.

mod inventory;
mod report;

use std::path::Path;
use std::sync::Arc;

use futures_util::stream::BoxStream;
use ipnet::IpNet;
use tokio::sync::watch;
use weft_model::command::{EndpointChange, ServiceChange};
use weft_model::{
    Endpoint, EndpointId, EndpointIndex, EndpointKind, Labels, Network, NetworkId, NodeId, Service,
    ServiceId, View, WatchItem,
};

use crate::backend::{ApiBackend, ApiFuture};
use crate::types::{ApiError, AttachRequest, ErrorCode, Port};

pub use inventory::{ContainerNamespace, ContainerTask, DockerContainer, DockerPort, Inventory};
pub use report::{DockerReport, Findings};

/// An [`ApiBackend`] with the operations that a runtime's plugin needs.
///
/// A runtime asks for addresses before its container exists. Its plugin therefore reserves an endpoint, completes it
/// when the namespace exists, and detaches it like any other. A change returns when this node's view has it.
pub trait PluginBackend: ApiBackend {
    /// Returns this node's id; `None` outside a cluster, and while this manager is locked and its view is empty.
    fn local_node(&self) -> Option<NodeId>;
    /// Whether this node knows a leader.
    fn has_leader(&self) -> bool;
    /// Whether the view reflects the cluster's current state, or this node is in no cluster. Otherwise existing
    /// objects would seem to be removed.
    fn has_state(&self) -> bool;
    /// Waits without a limit until this node has received the cluster's state.
    fn state_received(&self) -> ApiFuture<'_, ()>;
    /// Calls `look` with this node's view, which cannot change meanwhile.
    fn read(&self, look: ViewReader<'_>);
    /// Streams the view and its changes, until the agent stops.
    fn watch(&self) -> BoxStream<'static, WatchItem>;

    /// Creates an endpoint whose namespace is not known yet. `request.pid` and `request.netns` are `None`.
    fn reserve(&self, request: AttachRequest, kind: EndpointKind) -> ApiFuture<'_, Arc<Endpoint>>;
    /// Returns the addresses that an endpoint's interface gets, with their prefix lengths.
    fn interface_addresses(&self, network: &Network, row: &Endpoint) -> Vec<IpNet>;
    /// Waits until this node's kernel has an endpoint's interface.
    fn programmed<'a>(&'a self, row: &'a Arc<Endpoint>) -> ApiFuture<'a, ()>;
    /// Answers DNS queries in the namespace of a reserved endpoint, until [`Self::end_early_dns`].
    fn start_early_dns(&self, row: &Endpoint, netns: &Path) -> Result<(), ApiError>;
    /// Leaves an endpoint's DNS to the cluster's state again.
    fn end_early_dns(&self, id: EndpointId);
    /// Attaches a namespace to a reserved endpoint. Responds like [`ApiBackend::attach`].
    fn complete<'a>(&'a self, id: EndpointId, netns: &'a Path) -> ApiFuture<'a, ()>;
    /// Gives an endpoint the names of its container. Returns those that the cluster refuses.
    fn name<'a>(
        &'a self,
        id: EndpointId,
        names: &'a ContainerNames,
    ) -> ApiFuture<'a, Vec<RefusedName>>;
    /// Changes an endpoint, without draining it.
    fn change_endpoint(
        &self,
        id: EndpointId,
        change: EndpointChange,
    ) -> ApiFuture<'_, Arc<Endpoint>>;

    /// Removes idle services that have one of these ports.
    fn free_ports<'a>(&'a self, ports: &'a [Port]) -> ApiFuture<'a, ()>;
    /// Creates a service that ends with its endpoints.
    fn create_service(&self, service: ContainerService) -> ApiFuture<'_, Arc<Service>>;
    /// Changes a service. First checks and frees the `ports` that it needs.
    fn change_service<'a>(
        &'a self,
        id: ServiceId,
        change: ServiceChange,
        ports: &'a [Port],
    ) -> ApiFuture<'a, Arc<Service>>;

    /// Returns the report that [`ApiBackend::status`] includes.
    fn docker_report(&self) -> watch::Sender<Arc<DockerReport>>;

    /// Returns the containers that policies and flows know beside the endpoints.
    fn inventory(&self) -> &watch::Sender<Arc<Inventory>>;

    /// Waits until a starting container of the inventory may send. Returns whether a policy or a recording needs its
    /// addresses before its program runs.
    fn admit_container<'a>(&'a self, id: &'a str) -> ApiFuture<'a, bool>;
}

/// Argument of [`PluginBackend::read`].
pub type ViewReader<'a> = Box<dyn FnOnce(&View, &EndpointIndex) + 'a>;

impl dyn PluginBackend {
    /// Reads this node's view.
    pub fn with_view<R>(&self, look: impl FnOnce(&View) -> R) -> R {
        self.with_index(|view, _| look(view))
    }

    /// Reads this node's view and its index.
    pub fn with_index<R>(&self, look: impl FnOnce(&View, &EndpointIndex) -> R) -> R {
        let mut result = None;
        self.read(Box::new(|view, index| result = Some(look(view, index))));
        result.expect("`read` calls its argument")
    }

    /// Returns the current row of an endpoint.
    pub fn row(&self, id: EndpointId) -> Result<Arc<Endpoint>, ApiError> {
        let row = self.with_view(|view| view.endpoints.get(&id).cloned());
        row.ok_or_else(|| ApiError::not_found(format!("its endpoint {id} has been removed")))
    }

    /// Replaces or removes a container of the inventory.
    pub fn update_container(
        &self,
        id: &str,
        update: impl FnOnce(Option<&DockerContainer>) -> Option<DockerContainer>,
    ) {
        self.inventory().send_if_modified(|inventory| {
            let old = inventory.containers.get(id).map(AsRef::as_ref);
            let new = update(old);
            if new.as_ref() == old {
                return false;
            }
            let all = &mut Arc::make_mut(inventory).containers;
            all.remove(id);
            all.extend(new.map(|it| (id.to_owned(), Arc::new(it))));
            true
        });
    }

    /// Changes an endpoint, unless the change is empty.
    pub async fn change(
        &self,
        row: &Arc<Endpoint>,
        change: EndpointChange,
    ) -> Result<Arc<Endpoint>, ApiError> {
        if change == EndpointChange::default() {
            return Ok(row.clone());
        }
        self.change_endpoint(row.id, change).await
    }
}

/// A service that a container requests.
#[derive(Debug)]
pub struct ContainerService {
    /// Name of the service.
    pub name: String,
    /// Its networks.
    pub networks: Vec<NetworkId>,
    /// Its published ports.
    pub ports: Vec<Port>,
    /// Its labels.
    pub labels: Labels,
}

/// Names of a container on one network, as users write them.
#[derive(Debug, Default)]
pub struct ContainerNames {
    /// Name of the container.
    pub name: String,
    /// Its further names.
    pub aliases: Vec<String>,
    /// Containers on other workers that may have the same names, see [`weft_model::REPLICA_SET`].
    pub replica_set: Option<String>,
    /// The value of [`weft_model::LABEL_DIGEST`], which follows all names.
    pub digest: Option<String>,
}

/// A name that the cluster refuses, and the reason.
pub type RefusedName = (String, ApiError);

/// Returns those of the wanted labels that differ from the present ones.
pub fn new_labels<'a>(
    present: &Labels,
    wanted: impl IntoIterator<Item = (&'a str, Option<&'a String>)>,
) -> Labels {
    let differing = wanted
        .into_iter()
        .filter(|(key, value)| present.get(*key) != *value);
    differing
        .filter_map(|(key, value)| Some((key.to_owned(), value?.clone())))
        .collect()
}

/// Whether the cluster has refused a request. Otherwise it was unavailable, and the request may still take effect.
pub fn is_refusal(error: &ApiError) -> bool {
    use ErrorCode::{Conflict, Exhausted, InUse, Invalid, NotFound};
    matches!(
        error.code,
        Conflict | Exhausted | InUse | Invalid | NotFound
    )
}
