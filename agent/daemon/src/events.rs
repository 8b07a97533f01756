mod changes;
mod tasks;
mod warnings;

use std::sync::Arc;

use tokio::sync::{Mutex, broadcast};
use weft_api::lookup;
use weft_api::types::{
    Endpoint, EndpointState, Event, EventAction, EventObject, EventType, Network, Node, Service,
    Warning,
};
use weft_model::{Change, NetworkId, NodeId, Revision, View};

use crate::health_reasons::Reasons;
use crate::translate::{self, EndpointIndex};

/// Number of events that a slow listener may lag behind before it gets a resync event.
const BACKLOG: usize = 1024;

/// Broadcasts events to API clients.
#[derive(Clone, Debug)]
pub(crate) struct EventBroadcaster {
    sender: broadcast::Sender<Arc<Event>>,
    reasons: Reasons,
    /// Whether a task is sending events about the cluster state.
    publishing: Arc<Mutex<bool>>,
}

impl EventBroadcaster {
    pub(super) fn new(reasons: Reasons) -> Self {
        Self {
            sender: broadcast::channel(BACKLOG).0,
            reasons,
            publishing: Arc::default(),
        }
    }

    pub(super) fn listen(&self) -> broadcast::Receiver<Arc<Event>> {
        self.sender.subscribe()
    }

    /// Reports that the whole state was replaced and intermediate changes are unknown.
    fn snapshot(&self, revision: Revision) {
        self.send(resync(revision));
    }

    /// Sends events for the changes from `before` to `revision`.
    fn changes(
        &self,
        before: &View,
        index: &EndpointIndex,
        local: Option<NodeId>,
        revision: Revision,
        changes: &[Change],
    ) {
        if self.sender.receiver_count() == 0 {
            return;
        }
        for change in changes {
            let mut event = event(before, index, local, revision, change);
            if let (Change::Endpoint(row), Some(EventObject::Endpoint(shown))) =
                (change, &mut event.object)
            {
                shown.backend_error = self.reasons.of(row);
            }
            self.send(event);
            for warning in warnings::of_change(before, revision, change) {
                self.send(warning);
            }
        }
        for warning in warnings::of_networks(before, revision, changes) {
            self.send(warning);
        }
    }

    /// Sends a notice about an endpoint of this node.
    pub(super) fn notice(&self, view: &View, row: &weft_model::Endpoint, notice: String) {
        let endpoint = Endpoint {
            notice: Some(notice),
            ..Endpoint::from_row(row, view, EndpointState::Ready, None)
        };
        self.send(Event {
            revision: view.revision,
            object_type: EventType::Endpoint,
            action: EventAction::Changed,
            id: row.id.to_string(),
            name: Some(row.name.clone()),
            object: Some(EventObject::Endpoint(Box::new(endpoint))),
        });
    }

    /// Reports a problem of a network on this node, or its end.
    pub(super) fn trouble(
        &self,
        view: &View,
        (node, network): (NodeId, NetworkId),
        action: EventAction,
        message: &str,
    ) {
        self.send(Event {
            revision: view.revision,
            object_type: EventType::Network,
            action,
            id: network.to_string(),
            name: view.networks.get(&network).map(|row| row.name.clone()),
            object: Some(EventObject::Warning(Warning {
                node: view.nodes.get(&node).map(|row| row.name.clone()),
                message: message.to_owned(),
            })),
        });
    }

    /// Reports that external changes to weft's kernel objects were reverted on this node.
    pub(super) fn repaired(&self, view: &View, node: NodeId, changes: u64) {
        let plural = if changes == 1 { "" } else { "s" };
        let message = format!("reverted {changes} external change{plural}");
        self.of_node(view, node, EventAction::Repaired, message);
    }

    /// Reports a problem of this node, or its end.
    pub(super) fn node_trouble(&self, view: &View, node: NodeId, message: &str, cleared: bool) {
        let action = match cleared {
            true => EventAction::Cleared,
            false => EventAction::Warning,
        };
        self.of_node(view, node, action, message.to_owned());
    }

    fn of_node(&self, view: &View, node: NodeId, action: EventAction, message: String) {
        let name = view.nodes.get(&node).map(|row| row.name.clone());
        self.send(Event {
            revision: view.revision,
            object_type: EventType::Node,
            action,
            id: node.to_string(),
            name: name.clone(),
            object: Some(EventObject::Warning(Warning {
                node: name,
                message,
            })),
        });
    }

    fn send(&self, event: Event) {
        // Sending without listeners is not an error.
        let _ = self.sender.send(Arc::new(event));
    }
}

/// Event for a listener that has missed events: it must read the state again.
pub(super) fn resync(revision: Revision) -> Event {
    Event {
        revision,
        object_type: EventType::Cluster,
        action: EventAction::Resync,
        id: String::new(),
        name: None,
        object: None,
    }
}

fn event(
    before: &View,
    index: &EndpointIndex,
    local: Option<NodeId>,
    revision: Revision,
    change: &Change,
) -> Event {
    let now = |object_type, known, id: &dyn ToString, name: Option<&String>, object| Event {
        revision,
        object_type,
        action: match known {
            true => EventAction::Changed,
            false => EventAction::Created,
        },
        id: id.to_string(),
        name: name.cloned(),
        object,
    };
    let gone = |object_type, id: &dyn ToString, name: Option<&String>| Event {
        revision,
        object_type,
        action: EventAction::Removed,
        id: id.to_string(),
        name: name.cloned(),
        object: None,
    };
    match change {
        Change::Cluster(row) => {
            let known = before.cluster.is_some();
            now(EventType::Cluster, known, &row.id, None, None)
        }
        Change::Node(row) => {
            let known = before.nodes.contains_key(&row.id);
            let object = EventObject::Node(Box::new(Node::from_row(row, None, local)));
            now(
                EventType::Node,
                known,
                &row.id,
                Some(&row.name),
                Some(object),
            )
        }
        Change::NodeGone(id) => {
            let name = before.nodes.get(id).map(|row| &row.name);
            gone(EventType::Node, id, name)
        }
        Change::Network(row) => {
            let known = before.networks.contains_key(&row.id);
            let mtu = translate::network_mtu(before, index, row, local);
            let object = EventObject::Network(Box::new(Network::from_row(row, mtu, before)));
            now(
                EventType::Network,
                known,
                &row.id,
                Some(&row.name),
                Some(object),
            )
        }
        Change::NetworkGone(id) => {
            let name = before.networks.get(id).map(|row| &row.name);
            gone(EventType::Network, id, name)
        }
        Change::Endpoint(row) => {
            let known = before.endpoints.contains_key(&row.id);
            let endpoint = Endpoint::from_row(row, before, EndpointState::Pending, None);
            let object = EventObject::Endpoint(Box::new(endpoint));
            now(
                EventType::Endpoint,
                known,
                &row.id,
                Some(&row.name),
                Some(object),
            )
        }
        Change::EndpointGone(id) => {
            let name = before.endpoints.get(id).map(|row| &row.name);
            gone(EventType::Endpoint, id, name)
        }
        Change::Service(row) => {
            let known = before.services.contains_key(&row.id);
            let members = lookup::members(before, row.id);
            let untold = "events contain no traffic counters; inspect the service";
            let service = Service::from_row(row, members, before, |_| Err(untold.to_owned()));
            let object = EventObject::Service(Box::new(service));
            now(
                EventType::Service,
                known,
                &row.id,
                Some(&row.name),
                Some(object),
            )
        }
        Change::ServiceGone(id) => {
            let name = before.services.get(id).map(|row| &row.name);
            gone(EventType::Service, id, name)
        }
    }
}
