//! Events about obstacles for services that appear or disappear, in addition to the events of the changed
//! rows.

use std::collections::BTreeSet;
use std::net::IpAddr;

use weft_api::types::{Event, EventAction, EventObject, EventType, Warning, unassigned_address};
use weft_model::{Change, NetworkId, Node, NodeId, Revision, View};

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
pub(super) fn of_networks(
    view: &View,
    revision: Revision,
    news: impl IntoIterator<Item = (NetworkId, bool, String)>,
) -> impl Iterator<Item = Event> {
    news.into_iter().map(move |(id, is_new, message)| {
        let action = if is_new {
            EventAction::Warning
        } else {
            EventAction::Cleared
        };
        let name = view.networks.get(&id).map(|row| &row.name);
        warning(
            Event::new(revision, EventType::Network, action, id),
            name,
            None,
            &message,
        )
    })
}

/// Completes the event of a problem of the object `name`.
pub(super) fn warning(
    event: Event,
    name: Option<&String>,
    node: Option<&String>,
    message: &str,
) -> Event {
    Event {
        name: name.cloned(),
        node: node.cloned(),
        reason: Some(message.to_owned()),
        object: Some(EventObject::Warning(Warning::new(
            node.cloned(),
            message.to_owned(),
        ))),
        ..event
    }
}

/// New and resolved notices and narrow paths of a node.
fn notices(view: &View, before: Option<&Node>, now: &Node, revision: Revision) -> Vec<Event> {
    let of = |row: &Node| -> BTreeSet<String> {
        let messages = row.notices.iter().map(|notice| notice.message.clone());
        if view.connects_sites() {
            return messages.collect();
        }
        messages.chain(narrow_paths(view, row)).collect()
    };
    let (was, is) = (before.map(of).unwrap_or_default(), of(now));
    let event = |action, message: &String| {
        warning(
            Event::new(revision, EventType::Node, action, now.id),
            Some(&now.name),
            Some(&now.name),
            message,
        )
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
        ip.is_loopback()
            || view.floating_ips.contains_key(&ip)
            || others.any(|node| weft_model::has_address(node, ip))
    };
    let mut events = Vec::new();
    for service in view.services.values() {
        for range in weft_model::PortRange::split(&service.ports) {
            let Some(ip) = range.first.ip else {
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
            let event = Event::new(revision, EventType::Service, action, service.id);
            events.push(warning(
                event,
                Some(&service.name),
                None,
                &unassigned_address(ip, range),
            ));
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
