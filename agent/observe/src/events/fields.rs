//! Describes the changes of rows. Commands are left out, because they may contain secrets.

#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use weft_api::types::{Event, EventAction, EventType, FieldChange, Task};
use weft_model::{
    BackendState, CaDigest, Change, Cluster, Endpoint, FloatingIp, HIDDEN_LABELS, LABEL_LISTED,
    LABEL_LISTENS, Labels, Network, Node, NodeStatus, Policy, PolicyId, PortRange, Probe,
    PublishMode, Revision, Service, SourceMode, View,
};

/// General reason of a removal. The endpoint's node may know details.
pub const ENDED: &str = "its container has ended or was detached";
/// General reason of an unhealthy backend, likewise.
pub const UNHEALTHY: &str = "its health check fails";
/// Characters of a value.
const VALUE_MAX: usize = 200;
/// Labels in which a node notes the progress of a starting task.
const PROGRESS_LABELS: [&str; 2] = [LABEL_LISTED, LABEL_LISTENS];

/// Names and values. An empty value is unset.
type Fields = Vec<(&'static str, String)>;

trait Row {
    const TYPE: EventType;
    fn identity(&self) -> (&str, &Labels);
    /// Fields that are also shown at creation and removal.
    fn main(&self, view: &View) -> Fields;
    fn details(&self) -> Fields;
}

/// Describes a change of `view`. `all` are the changes of the same revision.
pub fn event(view: &View, revision: Revision, change: &Change, all: &[Change]) -> Event {
    let mut event = match change {
        Change::Cluster(row) => {
            let action = view
                .cluster
                .as_ref()
                .map_or(EventAction::Created, |_| EventAction::Changed);
            let changes = compare(view.cluster.as_ref().map(of_cluster), Some(of_cluster(row)));
            Event {
                changes,
                ..Event::new(0, EventType::Cluster, action, row.id)
            }
        }
        Change::Node(row) => of_row(view, &view.nodes, row.id, Some(row)),
        Change::NodeGone(id) => of_row(view, &view.nodes, *id, None),
        Change::Network(row) => of_row(view, &view.networks, row.id, Some(row)),
        Change::NetworkGone(id) => of_row(view, &view.networks, *id, None),
        Change::Endpoint(row) => of_row(view, &view.endpoints, row.id, Some(row)),
        Change::EndpointGone(id) => of_row(view, &view.endpoints, *id, None),
        Change::Service(row) => of_row(view, &view.services, row.id, Some(row)),
        Change::ServiceGone(id) => of_row(view, &view.services, *id, None),
        Change::Policy(row) => of_policy(view, row.id, Some(row)),
        Change::PolicyGone(id) => of_policy(view, *id, None),
        Change::FloatingIp(row) => of_floating_ip(view, row.address, Some(row)),
        Change::FloatingIpGone(address) => of_floating_ip(view, *address, None),
    };
    event.revision = revision;
    let has = |field| event.changes.iter().any(|it| it.field == field);
    event.reason = match change {
        Change::Node(row) if row.status == NodeStatus::Down && has("status") => {
            Some("the managers have lost contact with its agent")
        }
        Change::Endpoint(row) if row.backend == BackendState::Unhealthy && has("backend") => {
            Some(UNHEALTHY)
        }
        Change::EndpointGone(_)
            if endpoint(view, change)
                .is_some_and(|row| all.contains(&Change::NodeGone(row.node))) =>
        {
            Some("its node was removed")
        }
        Change::EndpointGone(_) => Some(ENDED),
        _ => None,
    }
    .map(str::to_owned);
    if let Some(row) = endpoint(view, change) {
        event.task = row.task_name().map(str::to_owned);
        event.node = name(&view.nodes, row.node);
        event.network = name(&view.networks, row.network);
        let created = |id| {
            all.iter().find_map(|change| match change {
                Change::Service(service) if service.id == id => Some(service.name.clone()),
                _ => None,
            })
        };
        event.service = row
            .service
            .and_then(|id| name(&view.services, id).or_else(|| created(id)));
    } else if event.object_type == EventType::Node {
        event.node = event.name.clone();
    }
    event
}

/// Whether a change only notes the progress of a starting task, which is worth no event.
pub fn is_progress(view: &View, change: &Change) -> bool {
    let Change::Endpoint(new) = change else {
        return false;
    };
    let essence = |row: &Endpoint| {
        let mut row = row.clone();
        row.labels
            .retain(|key, _| !PROGRESS_LABELS.contains(&key.as_str()));
        row.revision = 0;
        row
    };
    let old = view.endpoints.get(&new.id);
    old.is_some_and(|old| old.labels != new.labels && essence(old) == essence(new))
}

/// Returns the last state of a changed endpoint.
pub fn endpoint<'a>(view: &'a View, change: &'a Change) -> Option<&'a Arc<Endpoint>> {
    match change {
        Change::Endpoint(row) => Some(row),
        Change::EndpointGone(id) => view.endpoints.get(id),
        _ => None,
    }
}

fn of_row<K: Ord + ToString, R: Row>(
    view: &View,
    rows: &BTreeMap<K, Arc<R>>,
    id: K,
    new: Option<&Arc<R>>,
) -> Event {
    let old = rows.get(&id);
    let mut changes = compare(old.map(|row| row.main(view)), new.map(|row| row.main(view)));
    let action =
        match (old, new) {
            (_, None) => EventAction::Removed,
            (None, _) => EventAction::Created,
            (Some(old), Some(new)) => {
                changes.extend(compare(Some(old.details()), Some(new.details())));
                let (old, new) = (old.identity().1, new.identity().1);
                let keys = old
                    .keys()
                    .chain(new.keys().filter(|key| !old.contains_key(*key)))
                    .filter(|key| !HIDDEN_LABELS.contains(&key.as_str()))
                    .filter(|key| !PROGRESS_LABELS.contains(&key.as_str()));
                changes.extend(keys.filter_map(|key| {
                    difference(&format!("label {key}"), old.get(key), new.get(key))
                }));
                EventAction::Changed
            }
        };
    Event {
        name: new.or(old).map(|row| row.identity().0.to_owned()),
        changes,
        ..Event::new(0, R::TYPE, action, id)
    }
}

/// A policy appears as a change of the cluster, because the clients of earlier releases refuse a new type of event.
fn of_policy(view: &View, id: PolicyId, new: Option<&Arc<Policy>>) -> Event {
    let old = view.policies.get(&id);
    // The peer `none` must differ from an absent list.
    let bracketed =
        |entries: &[String]| list(entries.first().map(|_| format!("[{}]", list(entries))));
    let fields = |row: &Arc<Policy>| {
        let lists = row
            .rules
            .lists()
            .map(|(name, entries)| (name, bracketed(entries)));
        let audit = ("audit", list(row.rules.audit.then_some(true)));
        [&[("policy", row.name.clone())][..], &lists, &[audit]].concat()
    };
    Event {
        name: new.or(old).map(|row| row.name.clone()),
        changes: compare(old.map(fields), new.map(fields)),
        ..Event::new(0, EventType::Cluster, EventAction::Changed, id)
    }
}

/// Has the type of [`of_policy`], for the same reason.
fn of_floating_ip(view: &View, address: IpAddr, new: Option<&Arc<FloatingIp>>) -> Event {
    let fields = |row: &Arc<FloatingIp>| {
        let nodes = row
            .nodes
            .iter()
            .filter_map(|id| Some(&view.nodes.get(id)?.name));
        let labels = row
            .node_labels
            .iter()
            .map(|(key, value)| format!("{key}={value}"));
        vec![
            ("floating-ip", address.to_string()),
            ("nodes", list(nodes)),
            ("node-labels", list(labels)),
        ]
    };
    Event {
        name: Some(address.to_string()),
        changes: compare(view.floating_ips.get(&address).map(fields), new.map(fields)),
        ..Event::new(0, EventType::Cluster, EventAction::Changed, address)
    }
}

fn compare(old: Option<Fields>, new: Option<Fields>) -> Vec<FieldChange> {
    let fields = new
        .as_ref()
        .or(old.as_ref())
        .into_iter()
        .flatten()
        .enumerate();
    let changes = fields.filter_map(|(index, (field, _))| {
        let [old, new] = [&old, &new]
            .map(|fields| Some(&fields.as_ref()?.get(index)?.1).filter(|it| !it.is_empty()));
        difference(field, old, new)
    });
    changes.collect()
}

fn difference(field: &str, old: Option<&String>, new: Option<&String>) -> Option<FieldChange> {
    (old != new).then(|| field_change(field, old, new))
}

/// Describes a change, with values of limited length.
pub fn field_change(field: &str, old: Option<&String>, new: Option<&String>) -> FieldChange {
    let short = |text: &String| {
        text.char_indices()
            .nth(VALUE_MAX)
            .map_or_else(|| text.clone(), |(end, _)| format!("{}…", &text[..end]))
    };
    FieldChange {
        field: field.to_owned(),
        old: old.map(short),
        new: new.map(short),
    }
}

fn list(items: impl IntoIterator<Item: ToString>) -> String {
    items
        .into_iter()
        .map(|item| item.to_string())
        .collect::<Vec<_>>()
        .join(" ")
}

fn name<K: Ord, R: Row>(rows: &BTreeMap<K, Arc<R>>, id: K) -> Option<String> {
    rows.get(&id).map(|row| row.identity().0.to_owned())
}

fn ports(range: PortRange<'_>) -> String {
    let port = range.first;
    let mut text = format!(
        "{}:{}/{}",
        range.published(),
        range.targets(),
        port.protocol
    );
    text.extend(port.ip.map(|ip| format!(",ip={ip}")));
    text.extend((port.mode != PublishMode::Ingress).then(|| format!(",mode={}", port.mode)));
    text.extend((port.source != SourceMode::Preserve).then(|| format!(",source={}", port.source)));
    text.extend(
        port.allow_from
            .iter()
            .map(|range| format!(",allow-from={range}")),
    );
    text
}

/// Compares two states of a task.
pub fn task_changes(old: Option<&Task>, new: Option<&Task>) -> Vec<FieldChange> {
    compare(old.map(of_task), new.map(of_task))
}

fn of_task(task: &Task) -> Fields {
    vec![
        ("state", task.state.clone()),
        ("desired", task.desired.clone()),
        ("node", list(&task.node)),
    ]
}

fn of_cluster(row: &Cluster) -> Fields {
    vec![
        ("protocol", row.protocol.to_string()),
        ("ca", CaDigest::of(&row.ca_cert).to_string()),
        ("unlock_key_revision", list(row.autolock)),
        ("encryption", list(row.encryption.mode)),
        ("encrypted", row.encryption.is_complete().to_string()),
    ]
}

impl Row for Node {
    const TYPE: EventType = EventType::Node;

    fn identity(&self) -> (&str, &Labels) {
        (&self.name, &self.labels)
    }

    fn main(&self, _: &View) -> Fields {
        vec![
            ("role", self.role.to_string()),
            ("addr", self.addr.to_string()),
            ("version", self.version.clone()),
        ]
    }

    fn details(&self) -> Fields {
        vec![
            ("name", self.name.clone()),
            ("status", self.status.to_string()),
            ("availability", self.availability.to_string()),
            ("data_path_addr", self.data_path_addr.to_string()),
            ("underlay_mtu", self.underlay_mtu.to_string()),
            ("addresses", list(&self.addresses)),
            (
                "certificate_not_after",
                list(
                    self.certificate.iter().map(|it| {
                        Event::time_of(it.not_after_s.cast_signed().saturating_mul(1000))
                    }),
                ),
            ),
        ]
    }
}

impl Row for Network {
    const TYPE: EventType = EventType::Network;

    fn identity(&self) -> (&str, &Labels) {
        (self.given_name(), &self.labels)
    }

    fn main(&self, _: &View) -> Fields {
        vec![
            ("driver", self.driver.to_string()),
            ("subnets", list(self.subnets.iter().map(|it| it.cidr))),
        ]
    }

    fn details(&self) -> Fields {
        vec![
            ("encrypted", self.settings.encrypted.to_string()),
            ("multicast", self.settings.multicast.to_string()),
            ("attachable", self.settings.attachable.to_string()),
            ("flows", self.settings.flows.to_string()),
            ("fast_path", self.settings.fast_path.to_string()),
            ("fast_path_mode", self.settings.fast_mode().to_string()),
            ("mtu", list(self.mtu)),
            (
                "routes",
                list(
                    self.routes
                        .iter()
                        .map(|it| format!("{}={}", it.destination, it.via)),
                ),
            ),
            ("aux_addresses", list(self.aux_addresses.values())),
        ]
    }
}

impl Row for Endpoint {
    const TYPE: EventType = EventType::Endpoint;

    fn identity(&self) -> (&str, &Labels) {
        (&self.name, &self.labels)
    }

    fn main(&self, view: &View) -> Fields {
        vec![
            ("addresses", list(self.addresses())),
            (
                "service",
                list(self.service.and_then(|id| name(&view.services, id))),
            ),
        ]
    }

    fn details(&self) -> Fields {
        // Every task gains its container's ID as an alias, which is worth no event.
        let aliases = if self.is_of_task() {
            &[][..]
        } else {
            &self.aliases
        };
        vec![
            ("name", self.name.clone()),
            ("aliases", list(aliases)),
            ("backend", list(self.service.map(|_| self.backend))),
            ("failing-ports", list(self.failing_ports())),
            ("weight", self.weight.to_string()),
        ]
    }
}

impl Row for Service {
    const TYPE: EventType = EventType::Service;

    fn identity(&self) -> (&str, &Labels) {
        (self.given_name(), &self.labels)
    }

    fn main(&self, view: &View) -> Fields {
        vec![
            (
                "networks",
                list(
                    self.networks
                        .iter()
                        .filter_map(|on| name(&view.networks, on.network)),
                ),
            ),
            ("ports", list(PortRange::split(&self.ports).map(ports))),
        ]
    }

    fn details(&self) -> Fields {
        let health = self.settings.health.iter().map(|check| {
            let probe = match &check.probe {
                Probe::Tcp { port } => format!("tcp:{port}"),
                Probe::Http { port, .. } => format!("http:{port}"),
                Probe::Exec { .. } => "exec".to_owned(),
            };
            format!(
                "{probe} every {} ms, timeout {} ms, {} retries",
                check.interval_ms, check.timeout_ms, check.retries
            )
        });
        vec![
            ("mode", self.mode.to_string()),
            ("scheduler", self.settings.scheduler.to_string()),
            (
                "affinity_timeout_s",
                list(self.settings.affinity.map(|it| it.timeout_s)),
            ),
            (
                "drain_timeout_ms",
                self.settings.drain_timeout_ms.to_string(),
            ),
            ("idle_timeout_s", list(self.settings.idle_timeout_s)),
            ("health", list(health)),
        ]
    }
}
