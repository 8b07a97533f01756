use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{Endpoint, Network, Node, Service, Task, Warning};

/// A change in the cluster, as one line of the event stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Event {
    /// Log index of the change. Never decreases along a stream.
    pub revision: u64,
    /// Kind of the object.
    #[serde(rename = "type")]
    pub object_type: EventType,
    /// Kind of the change.
    pub action: EventAction,
    /// Id of the object.
    pub id: String,
    /// Name of the object, if known.
    pub name: Option<String>,
    /// New state of the object; `null` if it was removed.
    pub object: Option<EventObject>,
}

/// Options of the event stream.
#[derive(Clone, Copy, Debug, Default, Deserialize, IntoParams)]
#[serde(default)]
#[into_params(parameter_in = Query)]
pub struct EventsQuery {
    /// Include events of type `task`, which older clients cannot decode.
    pub tasks: bool,
}

/// Kind of the object that an event describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum EventType {
    /// Settings of the whole cluster.
    Cluster,
    /// A node.
    Node,
    /// A network.
    Network,
    /// An endpoint.
    Endpoint,
    /// A service.
    Service,
    /// A task; only on managers, and on request.
    Task,
}

/// Kind of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum EventAction {
    /// The object was created.
    Created,
    /// The object was changed.
    Changed,
    /// The object was removed.
    Removed,
    /// A problem began.
    Warning,
    /// The problem of an earlier warning ended.
    Cleared,
    /// The agent reverted external changes on this node.
    Repaired,
    /// Events were lost: read the complete state again. Comes with type `cluster` only.
    Resync,
}

/// An object of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
pub enum EventObject {
    /// A node.
    Node(Box<Node>),
    /// A network.
    Network(Box<Network>),
    /// An endpoint.
    Endpoint(Box<Endpoint>),
    /// A service.
    Service(Box<Service>),
    /// A task.
    Task(Box<Task>),
    /// A problem, or the external changes that were reverted.
    Warning(Warning),
}
