use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{Endpoint, Network, Node, Service, Task, Warning};

/// A change in the cluster, as one line of the event stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Event {
    /// Log index of the change. Never decreases along a stream of `/v1/events`.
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
    /// New state of the object; `null` if it was removed, and in the history.
    pub object: Option<EventObject>,
    /// When this node learned of the change (RFC 3339, UTC, with milliseconds).
    pub time: Option<String>,
    /// Name of the object's node, if it has one.
    pub node: Option<String>,
    /// Name of the service of an endpoint or task.
    pub service: Option<String>,
    /// `SERVICE.SLOT` if the object is an endpoint of a task.
    #[serde(default)]
    pub task: Option<String>,
    /// Name of an endpoint's network.
    pub network: Option<String>,
    /// Changed fields. A created object has only new values, a removed one only old ones.
    #[serde(default)]
    pub changes: Vec<FieldChange>,
    /// Cause of the change, if known, or the message of a warning.
    pub reason: Option<String>,
}

impl Event {
    /// Creates an event without details.
    pub fn new(
        revision: u64,
        object_type: EventType,
        action: EventAction,
        id: impl ToString,
    ) -> Self {
        Self {
            revision,
            object_type,
            action,
            id: id.to_string(),
            name: None,
            object: None,
            time: None,
            node: None,
            service: None,
            task: None,
            network: None,
            changes: Vec::new(),
            reason: None,
        }
    }

    /// Formats milliseconds since the Unix epoch for [`time`](Self::time). The results sort like the times.
    pub fn time_of(millis: i64) -> String {
        format!(
            "{:.3}",
            Timestamp::from_millisecond(millis.max(0)).unwrap_or(Timestamp::MAX)
        )
    }
}

/// The values of a field before and after a change, as text for people.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FieldChange {
    /// Name of the field, or `label KEY`.
    pub field: String,
    /// `null` if it was unset.
    pub old: Option<String>,
    /// `null` if it is unset.
    pub new: Option<String>,
}

/// A period of the history.
#[derive(Clone, Copy, Debug, Default, Deserialize, IntoParams)]
#[serde(default, deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct HistoryQuery {
    /// Its start, in milliseconds since the Unix epoch.
    pub since_ms: i64,
    /// Its end. Without one, the stream continues with new events.
    pub until_ms: Option<i64>,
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
    /// Events were lost: read the complete state again. In the history, a gap. Comes with type `cluster` only.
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
