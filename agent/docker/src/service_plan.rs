//! Plans the service that a container's labels request.
//!
//! A service that labels made publishes the ports that its members request. Its label [`LABEL_PORTS`] records them,
//! so that the ports which an operator adds or removes stay as they are.
#![deny(clippy::disallowed_methods, reason = "a pure planner")]

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use weft_api::name::{to_label, to_name};
use weft_api::plugin::new_labels;
use weft_api::types::Port;
use weft_api::{lookup, publish};
use weft_model::command::ServiceChange;
use weft_model::limits::DYNAMIC_PORTS;
use weft_model::{
    Endpoint, EndpointIndex, EndpointKind, LABEL_PORTS, Labels, NetworkId, PublishedPort,
    REPLICA_SET, Service, View,
};

use crate::identity::ServiceWish;

/// A container's request for a service, with the state of the cluster.
#[derive(Clone, Copy)]
pub(super) struct Planner<'a> {
    pub(super) view: &'a View,
    pub(super) index: &'a EndpointIndex,
    pub(super) wish: &'a ServiceWish,
    /// The container's weft networks.
    pub(super) networks: &'a BTreeSet<NetworkId>,
}

/// The service that a wish means.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    Existing(Arc<Service>),
    /// None yet; it would have this name.
    New(String),
}

impl<'a> Planner<'a> {
    /// Selects the service. A Compose service gets the name of its project as a prefix if its short name is taken.
    pub(super) fn choose(&self) -> Choice {
        let wish = self.wish;
        let find = |name: Option<&String>| {
            let mut services = self.view.services.values();
            services.find(|row| name.is_some_and(|name| row.name.eq_ignore_ascii_case(name)))
        };
        let short = to_name(&wish.name);
        let long = wish.in_project.as_ref().and_then(|name| to_name(name));
        // A service in old data has a converted name.
        let converted = [Some(&wish.name), wish.in_project.as_ref()]
            .map(|name| name.and_then(|name| to_label(name)));
        let names = [&short, &long].into_iter().chain(&converted);
        if let Some(own) =
            { names.filter_map(|name| find(name.as_ref())) }.find(|row| self.is_own(row))
        {
            return Choice::Existing(own.clone());
        }
        if wish.ports.is_empty()
            && let Ok(named) = lookup::service(self.view, &wish.name)
            && to_label(&named.name).as_ref() == Some(&wish.name)
        {
            return Choice::Existing(named.clone());
        }
        let name = match (find(short.as_ref()), long) {
            (Some(taken), Some(long))
                if taken.ends_with_endpoints || !self.shares_network(taken) =>
            {
                long
            }
            _ => short.unwrap_or_default(),
        };
        find(Some(&name))
            .cloned()
            .map_or(Choice::New(name), Choice::Existing)
    }

    /// Whether a service with a similar name exists for this container or its replicas.
    fn is_own(&self, service: &Service) -> bool {
        match service.labels.get(REPLICA_SET) {
            Some(set) => Some(set) == self.wish.replica_set.as_ref(),
            None => {
                let mut wanted = ports(&self.wish.ports).into_iter();
                self.shares_network(service) && wanted.any(|port| publishes(service, &port))
            }
        }
    }

    /// Whether one of the container's networks has the service.
    pub(super) fn shares_network(&self, service: &Service) -> bool {
        service
            .networks
            .iter()
            .any(|on| self.networks.contains(&on.network))
    }

    /// Returns the container's networks that can have services.
    pub(super) fn service_networks(&self) -> Vec<NetworkId> {
        let networks = self
            .networks
            .iter()
            .filter_map(|id| self.view.networks.get(id));
        networks
            .filter(|row| !row.driver.is_local())
            .map(|row| row.id)
            .collect()
    }

    /// Returns the endpoints of a service.
    pub(super) fn members(&self, service: &'a Service) -> impl Iterator<Item = &'a Endpoint> {
        let index = self.index;
        let rows = service
            .networks
            .iter()
            .flat_map(|on| index.endpoints(on.network));
        rows.filter(|row| row.service == Some(service.id))
    }

    /// Whether the container's labels may change a service. A container of the same name on other networks is
    /// unrelated, and must not get the service's clients.
    pub(super) fn may_change(&self, service: &'a Service) -> bool {
        let is_docker = |row: &Endpoint| matches!(row.kind, EndpointKind::Docker { .. });
        let is_made =
            service.labels.contains_key(LABEL_PORTS) || self.members(service).all(is_docker);
        let is_related = self.shares_network(service)
            || self.is_own(service)
            || self.members(service).next().is_none();
        service.ends_with_endpoints && is_made && is_related && !self.wish.ports.is_empty()
    }

    /// Returns the change that gives a service the networks and ports of the container, and removes ports that no
    /// member requests any longer. If a port has other settings, only a container that `is_new` replaces them.
    pub(super) fn change(&self, service: &'a Service, is_new: bool) -> Option<ServiceChange> {
        if !self.may_change(service) {
            return None;
        }
        let (ports, record) = self.published(service, is_new);
        let present: Vec<NetworkId> = service.networks.iter().map(|on| on.network).collect();
        let wanted = self.service_networks();
        let is_idle = self.members(service).next().is_none() && !wanted.is_empty();
        let is_unclaimed = !service.labels.contains_key(LABEL_PORTS) || is_idle;
        let set = self.wish.replica_set.as_ref().filter(|_| is_unclaimed);
        let change = ServiceChange {
            ports: Some(ports).filter(|ports| *ports != service.ports),
            networks_add: { wanted.iter() }
                .filter(|id| !present.contains(id))
                .copied()
                .collect(),
            networks_remove: { present.iter() }
                .filter(|id| is_idle && !wanted.contains(id))
                .copied()
                .collect(),
            labels_add: new_labels(
                &service.labels,
                [(LABEL_PORTS, Some(&record)), (REPLICA_SET, set)],
            ),
            ..ServiceChange::default()
        };
        (change != ServiceChange::default()).then_some(ServiceChange {
            base: Some(service.revision),
            ..change
        })
    }

    /// Returns the ports that a service should have, and the new value of its label [`LABEL_PORTS`].
    fn published(&self, service: &'a Service, is_new: bool) -> (Vec<PublishedPort>, String) {
        let of_members = self.members(service).flat_map(|row| words(&row.labels));
        let own = || self.wish.ports.iter().map(String::as_str);
        let requested: BTreeSet<&str> = of_members.chain(own()).collect();
        let (mut record, stale): (Vec<&str>, Vec<&str>) =
            words(&service.labels).partition(|word| requested.contains(word));
        let (kept, stale) = (ports(&record), ports(&stale));
        let mut published = service.ports.clone();
        published.retain(|port| {
            let was_assigned =
                |old: &PublishedPort| old.published != 0 || DYNAMIC_PORTS.contains(&port.published);
            !stale
                .iter()
                .any(|old| serves(port, old) && was_assigned(old))
                || kept.iter().any(|other| serves(port, other))
        });
        for word in own() {
            let wanted = ports(&[word]);
            let is_rival = |port: &PublishedPort| wanted.iter().any(|new| competes(port, new));
            let is_blocked = |new: &PublishedPort| {
                published
                    .iter()
                    .any(|port| competes(port, new) && !serves(port, new))
            };
            if record.contains(&word) || (!is_new && wanted.iter().any(is_blocked)) {
                continue;
            }
            if is_new {
                published.retain(|port| !is_rival(port) || wanted.contains(port));
                record.retain(|old| {
                    !ports(&[old])
                        .iter()
                        .any(|port| is_rival(port) && !wanted.contains(port))
                });
            }
            for new in wanted {
                if !published
                    .iter()
                    .any(|port| serves(port, &new) && (new.published == 0 || competes(port, &new)))
                {
                    published.push(new);
                }
            }
            record.push(word);
        }
        (published, record.join(" "))
    }

    /// Returns the first of the container's ports that a service lacks, unless an operator has removed it.
    pub(super) fn missing(&self, service: &Service) -> Option<PublishedPort> {
        let record: Vec<&str> = words(&service.labels).collect();
        let new = self
            .wish
            .ports
            .iter()
            .filter(|word| !record.contains(&word.as_str()));
        let mut wanted = ports(&Vec::from_iter(new)).into_iter();
        wanted.find(|port| !publishes(service, port))
    }
}

/// Parses values of `--publish`. Only an operator can have put an invalid one into a label.
pub(super) fn requests(words: &[impl AsRef<str>]) -> Vec<Port> {
    let parsed = words.iter().flat_map(|word| publish::parse(word.as_ref()));
    parsed.flatten().collect()
}

fn ports(words: &[impl AsRef<str>]) -> Vec<PublishedPort> {
    requests(words).into_iter().map(Into::into).collect()
}

fn words(labels: &Labels) -> impl Iterator<Item = &str> {
    labels
        .get(LABEL_PORTS)
        .into_iter()
        .flat_map(|all| all.split_whitespace())
}

fn publishes(service: &Service, wanted: &PublishedPort) -> bool {
    service.ports.iter().any(|port| serves(port, wanted))
}

/// Whether a port leads from the wanted number to the wanted target.
fn serves(port: &PublishedPort, wanted: &PublishedPort) -> bool {
    (port.target, port.protocol) == (wanted.target, wanted.protocol)
        && [0, port.published].contains(&wanted.published)
}

/// Whether two ports would accept the same connections.
fn competes(port: &PublishedPort, new: &PublishedPort) -> bool {
    new.published != 0
        && (port.published, port.protocol) == (new.published, new.protocol)
        && (port.ip.is_none() || new.ip.is_none() || port.ip == new.ip)
}
