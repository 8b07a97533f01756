//! Events about obstacles for services that appear or disappear, in addition to the events of the changed
//! rows.

use std::collections::BTreeSet;
use std::net::IpAddr;

use weft_api::types::{Event, EventAction, EventObject, EventType, Warning, unassigned_address};
use weft_model::{Change, Node, NodeId, Revision, View};

use crate::translate;

pub(super) fn of_change(before: &View, revision: Revision, change: &Change) -> Vec<Event> {
    match change {
        Change::Node(row) => {
            let known = before.nodes.get(&row.id).map(AsRef::as_ref);
            let mut events = notices(before, known, row, revision);
            events.extend(addresses(before, row.id, known, Some(row), revision));
            events
        }
        Change::NodeGone(id) => {
            let known = before.nodes.get(id).map(AsRef::as_ref);
            addresses(before, *id, known, None, revision)
        }
        _ => Vec::new(),
    }
}

/// Networks with a new or resolved shortage of addresses or conflict with a host's routes.
pub(super) fn of_networks(before: &View, revision: Revision, changes: &[Change]) -> Vec<Event> {
    let news = translate::shortage_changes(before, changes).into_iter();
    let news = news.chain(translate::overlap_changes(before, changes));
    news.map(|(id, is_short, message)| Event {
        revision,
        object_type: EventType::Network,
        action: match is_short {
            true => EventAction::Warning,
            false => EventAction::Cleared,
        },
        id: id.to_string(),
        name: before.networks.get(&id).map(|row| row.name.clone()),
        object: Some(EventObject::Warning(Warning {
            node: None,
            message,
        })),
    })
    .collect()
}

/// New and resolved notices and narrow paths of a node.
fn notices(view: &View, before: Option<&Node>, now: &Node, revision: Revision) -> Vec<Event> {
    let of = |row: &Node| -> BTreeSet<String> {
        let messages = row.notices.iter().map(|notice| notice.message.clone());
        messages.chain(narrow_paths(view, row)).collect()
    };
    let (was, is) = (before.map(of).unwrap_or_default(), of(now));
    let event = |action, message: &String| Event {
        revision,
        object_type: EventType::Node,
        action,
        id: now.id.to_string(),
        name: Some(now.name.clone()),
        object: Some(EventObject::Warning(Warning {
            node: Some(now.name.clone()),
            message: message.clone(),
        })),
    };
    let gone = was.difference(&is).map(|m| event(EventAction::Cleared, m));
    let new = is.difference(&was).map(|m| event(EventAction::Warning, m));
    gone.chain(new).collect()
}

/// Published ports whose address disappeared from the last node, or appeared on the first one.
fn addresses(
    view: &View,
    id: NodeId,
    before: Option<&Node>,
    now: Option<&Node>,
    revision: Revision,
) -> Vec<Event> {
    let has = |row: Option<&Node>, ip| row.is_some_and(|row| weft_model::has_address(row, ip));
    let others = |ip: IpAddr| {
        let mut others = view.nodes.values().filter(|node| node.id != id);
        ip.is_loopback() || others.any(|node| weft_model::has_address(node, ip))
    };
    let mut events = Vec::new();
    for service in view.services.values() {
        for port in &service.ports {
            let Some(ip) = port.ip else {
                continue;
            };
            let action = match (has(before, ip), has(now, ip)) {
                (true, false) => EventAction::Warning,
                (false, true) => EventAction::Cleared,
                _ => continue,
            };
            if others(ip) {
                continue;
            }
            events.push(Event {
                revision,
                object_type: EventType::Service,
                action,
                id: service.id.to_string(),
                name: Some(service.name.clone()),
                object: Some(EventObject::Warning(Warning {
                    node: None,
                    message: unassigned_address(ip, port),
                })),
            });
        }
    }
    events
}

/// Describes paths with a smaller MTU than the devices at their ends.
fn narrow_paths(view: &View, row: &Node) -> impl Iterator<Item = String> {
    { row.paths.iter() }.filter_map(|(id, mtu)| {
        let peer = view.nodes.get(id)?;
        let devices = row.underlay_mtu.min(peer.underlay_mtu);
        Some(format!(
            "the path to {} carries only {mtu} bytes, although the interfaces at both ends support \
             {devices}: shared networks use a smaller MTU; raise the path's MTU to {devices}",
            peer.name
        ))
    })
}
