//! Matches selectors and peers against the owners of addresses.

use std::net::IpAddr;
use std::sync::Arc;

use weft_api::types::{FlowPeer, PeerKind};
use weft_model::{
    COMPOSE_PROJECT, Endpoint, EndpointKind, LABEL_DIGEST, LABEL_STACK, LABEL_WORKLOAD, Labels,
    Network, Service, View, aliases_in,
};

use crate::labels::{STARTING, TRUNCATED, label_hash};
use crate::syntax::{PeerPattern, Selector, Term};

/// Result of a selector. Missing facts never open anything: `Maybe` suffices to restrict, but not to permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Match {
    No,
    Maybe,
    Yes,
}

impl Match {
    /// `may_follow` is whether a missing fact could still make it hold.
    fn of(holds: bool, may_follow: bool) -> Self {
        match (holds, may_follow) {
            (true, _) => Self::Yes,
            (false, true) => Self::Maybe,
            (false, false) => Self::No,
        }
    }
}

/// The rows that describe a container's endpoint.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The endpoint.
    pub endpoint: Arc<Endpoint>,
    /// Its network.
    pub network: Arc<Network>,
    /// Its service.
    pub service: Option<Arc<Service>>,
}

/// The owner of an address.
#[derive(Clone, Debug)]
pub enum Party {
    /// A container.
    Container(Identity),
    /// Any container of a network: the address is shared, or its endpoint has not reached this node yet.
    Unknown(Arc<Network>),
    /// The node with this name.
    Host(String),
    /// Any other machine, and every client of a published port.
    Outside,
}

/// The other end of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Peer<'a> {
    /// Its owner.
    pub party: &'a Party,
    /// Its address; `None` for one that lies in no subnet of a policy.
    pub address: Option<IpAddr>,
}

impl Identity {
    /// Returns `None` for a host's endpoint, which no selector matches.
    pub fn of(view: &View, endpoint: &Endpoint) -> Option<Self> {
        let endpoint = view.endpoints.get(&endpoint.id)?;
        (endpoint.kind != EndpointKind::Host).then_some(Self {
            network: view.networks.get(&endpoint.network)?.clone(),
            service: endpoint
                .service
                .and_then(|id| view.services.get(&id).cloned()),
            endpoint: endpoint.clone(),
        })
    }

    /// Returns the name of its service. A task keeps it on networks without that service, and after its removal.
    pub fn service_name(&self) -> Option<&str> {
        let of_task = || Some(self.endpoint.task_name()?.rsplit_once('.')?.0);
        (self.service.as_deref().map(Service::given_name)).or_else(of_task)
    }

    /// Whether Docker has not described its container yet.
    pub(crate) fn is_undescribed(&self) -> bool {
        matches!(self.endpoint.kind, EndpointKind::Docker { .. })
            && !self.endpoint.labels.contains_key(LABEL_DIGEST)
    }

    /// Whether it may still get a name or a service. A task has both from the start.
    fn is_unnamed(&self) -> bool {
        self.is_undescribed() && !self.endpoint.is_of_task()
    }

    pub(crate) fn lacks_labels(&self) -> bool {
        let is_undescribed = |service: &Arc<Service>| {
            service.labels.contains_key(LABEL_WORKLOAD)
                && !service.labels.contains_key(LABEL_DIGEST)
        };
        self.is_undescribed()
            || self.service.as_ref().is_some_and(is_undescribed)
            || self.has_word(TRUNCATED)
    }

    fn labels(&self) -> impl Iterator<Item = &Labels> {
        let of_service = self.service.iter().map(|service| &service.labels);
        of_service.chain([&self.endpoint.labels])
    }

    fn has_word(&self, word: &str) -> bool {
        let mut digests = self.labels().filter_map(|labels| labels.get(LABEL_DIGEST));
        digests.any(|digest| digest.contains(word))
    }

    fn has_label(&self, key: &str, value: Option<&str>, hash: &str) -> bool {
        let mut own = self.labels().filter_map(|labels| labels.get(key));
        own.any(|own| value.is_none_or(|value| value == own)) || self.has_word(hash)
    }

    fn is_in_stack(&self, stack: &str) -> bool {
        let has = |key| self.has_label(key, Some(stack), &label_hash(key, Some(stack)));
        has(LABEL_STACK) || has(COMPOSE_PROJECT)
    }

    fn has_name(&self, wanted: &str) -> bool {
        let row = &self.endpoint;
        // A task gets its further aliases after its start.
        let own = row
            .names()
            .take(if row.is_of_task() { 2 } else { usize::MAX });
        let of_service = self.service.iter();
        let of_service = of_service.flat_map(|service| aliases_in(&service.labels, row.network));
        let mut names = (own.map(String::as_str).chain(of_service))
            .chain(row.task_name())
            .chain(self.service_name());
        names.any(|name| name.eq_ignore_ascii_case(wanted))
    }

    fn matches(&self, term: &Term) -> Match {
        match term {
            Term::Containers => Match::Yes,
            Term::Network(name) => Match::of(is_called(&self.network, name), false),
            Term::Service(name) => {
                let own = self.service_name();
                Match::of(
                    own.is_some_and(|own| own.eq_ignore_ascii_case(name)),
                    own.is_none() && self.is_unnamed(),
                )
            }
            Term::Stack(name) => Match::of(self.is_in_stack(name), self.is_undescribed()),
            Term::Label { key, value, hash } => Match::of(
                self.has_label(key, value.as_deref(), hash),
                self.lacks_labels(),
            ),
            Term::Name(name) => Match::of(
                self.has_name(name),
                self.is_unnamed() || self.has_word(STARTING),
            ),
        }
    }
}

fn is_called(network: &Network, name: &str) -> bool {
    network.given_name().eq_ignore_ascii_case(name)
}

impl Selector {
    pub(crate) fn matches(&self, identity: &Identity) -> Match {
        all(self.terms.iter().map(|term| identity.matches(term)))
    }

    fn matches_unknown(&self, network: &Network) -> Match {
        let is_container = Match::of(!network.driver.has_hosts(), true);
        all(self.terms.iter().map(|term| match term {
            Term::Network(name) if !is_called(network, name) => Match::No,
            Term::Network(_) | Term::Containers => is_container,
            _ => Match::Maybe,
        }))
    }
}

fn all(matches: impl Iterator<Item = Match>) -> Match {
    matches.min().unwrap_or(Match::No)
}

impl PeerPattern {
    pub(crate) fn matches(&self, peer: Peer<'_>) -> Match {
        match (self, peer.party) {
            (Self::Subnets(subnets), _) => {
                let has = |address| subnets.iter().any(|subnet| subnet.contains(&address));
                Match::of(peer.address.is_some_and(has), false)
            }
            (Self::Endpoints(selector), Party::Container(identity)) => selector.matches(identity),
            (Self::Endpoints(selector), Party::Unknown(network)) => {
                selector.matches_unknown(network)
            }
            (Self::Hosts | Self::Outside, Party::Host(_)) | (Self::Outside, Party::Outside) => {
                Match::Yes
            }
            (Self::Hosts | Self::Outside, Party::Unknown(network)) => {
                Match::of(false, network.driver.has_hosts())
            }
            _ => Match::No,
        }
    }
}

impl Party {
    /// Returns the name of the owner of `address`. A container has the name of its service, unless `by_endpoint` is set.
    pub fn shown(&self, address: Option<IpAddr>, by_endpoint: bool) -> FlowPeer {
        let (kind, name) = match (self, address) {
            (Self::Container(identity), _) => match identity.service_name() {
                Some(name) if !by_endpoint => (PeerKind::Service, name.to_owned()),
                _ => (
                    PeerKind::Container,
                    identity.endpoint.display_name().to_owned(),
                ),
            },
            (Self::Host(name), _) => (PeerKind::Node, name.clone()),
            (_, Some(address)) => (PeerKind::Address, address.to_string()),
            (_, None) => (PeerKind::Outside, "outside".to_owned()),
        };
        FlowPeer { kind, name }
    }
}
