//! Policy of gateway interfaces: egress, published ports and the host's programs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use weft_model::{CONTAINER_NAME, Endpoint, EndpointKind, LABEL_TASK, NodeId, SourceMode, View};

use crate::classes::Classes;
use crate::labels::ports_of_docker;
use crate::{
    Direction, Directory, End, Guard, Identity, Party, Peer, PolicySet, Port, Verdict, verdict,
};

/// The way of a connection through a gateway interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Passage {
    /// From the container to any other machine.
    Egress,
    /// From the container to its host, or to a published port there.
    ToHost,
    /// From the client of a published port.
    Published,
    /// From a program of the host.
    FromHost,
}

impl Passage {
    pub(crate) const ALL: [Self; 4] = [Self::Egress, Self::ToHost, Self::Published, Self::FromHost];

    /// Returns the direction of the lists that apply.
    pub fn direction(self) -> Direction {
        match self {
            Self::Egress | Self::ToHost => Direction::To,
            Self::Published | Self::FromHost => Direction::From,
        }
    }
}

/// A container with the policies of all its endpoints.
#[derive(Clone, Debug)]
pub struct GuardedContainer {
    /// Its endpoints; at least one.
    pub identities: Vec<Identity>,
    /// Its policies.
    pub guard: Guard,
    /// Its ports to which a program of the host passes on the clients of published ports.
    pub(crate) relayed: BTreeSet<Port>,
    party: Party,
}

impl GuardedContainer {
    /// Returns `None` without an endpoint. `resolvers` are the host's name servers.
    pub fn new(
        policies: &PolicySet,
        identities: Vec<Identity>,
        resolvers: &[IpAddr],
    ) -> Option<Self> {
        let named = identities
            .iter()
            .min_by_key(|it| it.service_name().is_none())?;
        let services = identities.iter().filter_map(|it| it.service.as_ref());
        let ports = services.flat_map(|service| &service.ports);
        let proxied = ports.filter(|port| port.source == SourceMode::ProxyV2);
        let proxied = proxied.map(|port| Port::new(port.protocol, port.target));
        let of_docker = identities
            .iter()
            .flat_map(|it| ports_of_docker(&it.endpoint.labels));
        let of_docker = of_docker.map(|(protocol, number)| Port::new(protocol, number));
        let mut container = Self {
            guard: policies.guard(&identities),
            relayed: proxied.chain(of_docker).collect(),
            party: Party::Container(named.clone()),
            identities,
        };
        // weft forwards DNS queries from the host, but Docker from inside the container.
        if container.is_of_docker() {
            container.guard.resolvers = resolvers.to_vec();
        }
        Some(container)
    }

    /// Whether Docker gives it its gateway interface.
    pub fn is_of_docker(&self) -> bool {
        let mut rows = self.identities.iter().map(|it| &it.endpoint);
        rows.any(|row| matches!(row.kind, EndpointKind::Docker { .. }))
    }

    /// Returns its name for people.
    pub fn name(&self) -> String {
        self.party.shown(None, true).name
    }

    /// Returns the container as one end of a connection.
    pub fn end(&self) -> End<'_> {
        End {
            guard: Some(&self.guard),
            peer: Peer {
                party: &self.party,
                address: None,
            },
        }
    }

    /// Decides about a connection with a peer beyond the gateway.
    pub fn verdict<'a>(&'a self, direction: Direction, peer: Peer<'a>, port: Port) -> Verdict<'a> {
        let other = End { guard: None, peer };
        match direction {
            Direction::From => verdict(other, self.end(), port),
            Direction::To => verdict(self.end(), other, port),
        }
    }

    /// Returns the way of a connection that a program of the host opens.
    pub fn passage_from_host(&self, port: Port) -> Passage {
        if self.relayed.contains(&port) {
            Passage::Published
        } else {
            Passage::FromHost
        }
    }
}

/// Groups endpoints by container. Docker names a container before its namespace exists, so that its first packet already
/// meets the policies of all its networks.
pub fn containers<'a>(view: &View, rows: impl Iterator<Item = &'a Endpoint>) -> Vec<Vec<Identity>> {
    let (reserved, attached): (Vec<_>, Vec<_>) = rows
        .filter_map(|row| Identity::of(view, row))
        .partition(|it| it.endpoint.attachment.is_reserved());
    let name = |it: &Identity| {
        let labels = &it.endpoint.labels;
        let name = labels.get(LABEL_TASK).or(labels.get(CONTAINER_NAME))?;
        Some((it.endpoint.node, name.clone()))
    };
    let (mut groups, mut named) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::new());
    for identity in attached.into_iter().chain(reserved) {
        let Endpoint {
            node, attachment, ..
        } = &*identity.endpoint;
        let own = (*node, attachment.device, attachment.inode);
        let first = name(&identity).map_or(own, |name| *named.entry(name).or_insert(own));
        let key = if attachment.is_reserved() { first } else { own };
        groups.entry(key).or_default().push(identity);
    }
    groups.into_values().collect()
}

/// The containers of one node with their policies.
#[derive(Debug)]
pub struct GatewayPolicy {
    /// Includes containers without a policy.
    pub containers: Vec<Arc<GuardedContainer>>,
    /// By [`Passage`].
    directories: [Directory; 4],
}

impl GatewayPolicy {
    /// `rows` are the endpoints of `node`, and `resolvers` its name servers.
    pub fn new<'a>(
        view: &View,
        policies: &PolicySet,
        (node, rows): (NodeId, impl Iterator<Item = &'a Endpoint>),
        resolvers: &[IpAddr],
    ) -> Self {
        let name = view.nodes.get(&node).map(|row| row.name.clone());
        let host = Directory::all(Party::Host(name.unwrap_or_default()));
        let guarded = |group| GuardedContainer::new(policies, group, resolvers).map(Arc::new);
        Self {
            containers: containers(view, rows)
                .into_iter()
                .filter_map(guarded)
                .collect(),
            directories: [
                Directory::beyond_host(view),
                host.clone(),
                Directory::all(Party::Outside),
                host,
            ],
        }
    }

    /// Returns the containers with a policy.
    pub fn restricted(&self) -> impl Iterator<Item = &Arc<GuardedContainer>> {
        self.containers.iter().filter(|it| !it.guard.is_open())
    }

    /// Returns the owner of an address beyond the gateway.
    pub fn peer(&self, passage: Passage, address: IpAddr) -> Peer<'_> {
        self.directories[passage as usize].peer(address)
    }

    pub(crate) fn add_class(&self, classes: &mut Classes, guard: &Guard, passage: Passage) -> u32 {
        let directory = &self.directories[passage as usize];
        classes.add(guard, passage.direction(), (passage as u8, directory))
    }
}
