//! Names of the addresses in a node's flows.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use weft_api::types::{FlowPeer, PeerKind};
use weft_model::{Endpoint, EndpointIndex, EndpointKind, NetworkId, NodeId, View};
use weft_netns::listeners::{IPPROTO_TCP, listeners};

use super::ledger::{FlowId, Party};
use super::rules::FlowKey;
use crate::containers;
use crate::place::{self, Place};

/// Time for which an ended container keeps its addresses, unless another takes them. Its last packets are read later.
const LINGER: Duration = Duration::from_secs(60);
/// Time in which a new container may still get its gateway interface.
const SETTLING: Duration = Duration::from_secs(5);
/// Interval at which an unknown address has older containers read again.
const SEARCH_INTERVAL: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) struct Directory {
    /// Endpoints by their sandbox, gateway interfaces by [`Place::Gateway`], and nodes by [`Place::Host`].
    parties: BTreeMap<(Place, IpAddr), (Arc<Party>, Instant)>,
    networks: BTreeMap<NetworkId, String>,
    /// Addresses on networks that have an owner, and when each former address lost its owner.
    owned: BTreeSet<(NetworkId, IpAddr)>,
    released: BTreeMap<(NetworkId, IpAddr), Instant>,
    /// Containers of this node by the inode of their namespace.
    local: BTreeMap<u64, LocalContainer>,
    searched: Option<Instant>,
}

struct LocalContainer {
    party: Arc<Party>,
    endpoints: Vec<Arc<Endpoint>>,
    since: Instant,
    /// Addresses outside weft's networks. Docker assigns some, so only the container's kernel knows all.
    gateways: Vec<IpAddr>,
}

impl Directory {
    pub(super) fn update(
        &mut self,
        view: &View,
        index: &EndpointIndex,
        this: NodeId,
        now: Instant,
    ) {
        let mut all: BTreeMap<_, Vec<&Endpoint>> = BTreeMap::new();
        for row in index.networks_of(this).flat_map(|id| index.endpoints(id)) {
            all.entry(containers::key(row)).or_default().push(row);
        }
        let mut former = std::mem::take(&mut self.local);
        for ((node, inode), rows) in all {
            let party = self.add(view, &rows, now);
            if node == this && containers::is_container(rows[0]) {
                let endpoints: Vec<_> = rows
                    .iter()
                    .filter_map(|row| view.endpoints.get(&row.id).cloned())
                    .collect();
                // The kernel reuses inodes.
                let is_same = |it: &LocalContainer| {
                    let ids = it.endpoints.iter().map(|row| row.id);
                    ids.eq(rows.iter().map(|row| row.id))
                };
                let known = former.remove(&inode).filter(is_same);
                let (since, gateways) =
                    known.map_or((now, Vec::new()), |it| (it.since, it.gateways));
                self.local.insert(
                    inode,
                    LocalContainer {
                        party,
                        endpoints,
                        since,
                        gateways,
                    },
                );
            }
        }
        // This node comes last, because hosts share some addresses, such as that of docker0.
        for row in view.nodes.values().chain(view.nodes.get(&this)) {
            let party = Arc::new(Party::new(PeerKind::Node, row.name.clone()));
            let addresses = row.addresses.iter().copied().chain([row.addr.ip()]);
            self.parties
                .extend(addresses.map(|ip| ((Place::Host, ip), (party.clone(), now))));
        }
        self.networks = view
            .networks
            .values()
            .map(|row| (row.id, row.name.clone()))
            .collect();
        self.parties.retain(|_, (_, seen)| now - *seen < LINGER);
        let networks = index
            .networks_of(this)
            .filter_map(|id| view.networks.get(&id));
        let owned = networks.flat_map(|network| {
            let gateways = network.subnets.iter().map(|subnet| subnet.gateway);
            let addresses = index.endpoints(network.id).flat_map(Endpoint::addresses);
            addresses.chain(gateways).map(|ip| (network.id, ip))
        });
        let before = std::mem::replace(&mut self.owned, owned.collect());
        self.released.retain(|_, since| now - *since < SETTLING);
        self.released
            .extend(before.difference(&self.owned).map(|key| (*key, now)));
    }

    /// Whether a container has sought an address that no container has had for some seconds.
    pub(super) fn is_vacant(&self, place: Place, key: FlowKey, now: Instant) -> bool {
        let Place::Sandbox(network) = place else {
            return false;
        };
        let is_recent = self
            .released
            .get(&(network, key.server))
            .is_some_and(|since| now - *since < SETTLING);
        // Containers also seek their own and link-local addresses.
        let is_link_local = matches!(key.server, IpAddr::V6(ip) if ip.is_unicast_link_local());
        let is_owned = |ip| self.owned.contains(&(network, ip));
        is_owned(key.client) && !is_owned(key.server) && !is_recent && !is_link_local
    }

    /// Adds the endpoints of one container.
    pub(super) fn add(&mut self, view: &View, rows: &[&Endpoint], now: Instant) -> Arc<Party> {
        let party = Arc::new(party(view, rows));
        for row in rows {
            // It may have come and gone between two updates.
            if !view.endpoints.contains_key(&row.id) {
                self.released
                    .extend(row.addresses().map(|ip| ((row.network, ip), now)));
            }
            self.parties.extend(
                row.addresses()
                    .map(|ip| ((Place::Sandbox(row.network), ip), (party.clone(), now))),
            );
        }
        party
    }

    /// Reads the gateway addresses of new containers, and of all if one of the host's flows has an unknown one.
    pub(super) fn read_gateways(&mut self, mut flows: impl Iterator<Item = FlowKey>, now: Instant) {
        let is_unknown = |key: FlowKey| {
            ![key.client, key.server]
                .iter()
                .any(|ip| self.find(Place::Gateway, *ip).is_some())
        };
        let searches =
            self.searched.is_none_or(|at| now - at > SEARCH_INTERVAL) && flows.any(is_unknown);
        if searches {
            self.searched = Some(now);
        }
        for container in self.local.values_mut() {
            let is_new = now - container.since < SETTLING;
            if (searches || is_new)
                && let Some(found) = container.visit(place::addresses)
            {
                let own: BTreeSet<_> = container
                    .endpoints
                    .iter()
                    .flat_map(|row| row.addresses())
                    .collect();
                let found = found.into_iter().map(|(ip, _)| ip);
                container.gateways = found
                    .filter(|ip| !ip.is_loopback() && !own.contains(ip))
                    .collect();
            }
            let entry = |ip: &IpAddr| ((Place::Gateway, *ip), (container.party.clone(), now));
            self.parties.extend(container.gateways.iter().map(entry));
        }
    }

    /// Returns the listening TCP sockets of this node's endpoints in a sandbox.
    pub(super) fn servers(&self, place: Place) -> Vec<SocketAddr> {
        let mut found = Vec::new();
        for container in self.local.values() {
            for row in container
                .endpoints
                .iter()
                .filter(|row| Place::Sandbox(row.network) == place)
            {
                let sockets = container
                    .visit(|| listeners(IPPROTO_TCP))
                    .unwrap_or_default();
                for socket in sockets.iter().filter(|it| !it.address.ip().is_loopback()) {
                    found.extend(
                        row.addresses()
                            .map(|ip| SocketAddr::new(ip, socket.address.port())),
                    );
                }
            }
        }
        found
    }

    /// Returns `None` if the network is gone.
    pub(super) fn identify(&self, place: Place, key: FlowKey) -> Option<FlowId> {
        let named = |place, ip: IpAddr| {
            let known = self.find(place, ip).or_else(|| self.find(Place::Host, ip));
            known.unwrap_or_else(|| Arc::new(Party::new(PeerKind::Address, ip.to_string())))
        };
        let (from, to, network) = match place {
            Place::Sandbox(id) => (
                named(place, key.client),
                named(place, key.server),
                Some((id, self.networks.get(&id)?.clone())),
            ),
            _ if key.client.is_unspecified() => {
                let outside = Party::new(PeerKind::Outside, "outside".to_owned());
                (Arc::new(outside), named(Place::Gateway, key.server), None)
            }
            _ => (
                named(Place::Gateway, key.client),
                named(place, key.server),
                None,
            ),
        };
        Some(FlowId {
            from,
            to,
            network,
            protocol: key.protocol,
            port: key.port,
        })
    }

    fn find(&self, place: Place, ip: IpAddr) -> Option<Arc<Party>> {
        self.parties
            .get(&(place, ip))
            .map(|(party, _)| party.clone())
    }
}

impl LocalContainer {
    fn visit<T: Send, E: Send>(&self, work: impl FnOnce() -> Result<T, E> + Send) -> Option<T> {
        place::open_container(&self.endpoints.first()?.attachment)
            .ok()?
            .visit(work)
            .ok()?
            .ok()
    }
}

/// Describes the container with these endpoints, of which there is at least one.
fn party(view: &View, rows: &[&Endpoint]) -> Party {
    let first = rows[0];
    let (kind, name) = match view.nodes.get(&first.node) {
        Some(host) if first.kind == EndpointKind::Host => (PeerKind::Node, host.name.as_str()),
        _ => (PeerKind::Container, first.display_name()),
    };
    Party {
        peer: FlowPeer {
            kind,
            name: name.to_owned(),
        },
        service: rows
            .iter()
            .find_map(|row| Some(view.services.get(&row.service?)?.name.clone())),
        node: Some(first.node),
        networks: rows.iter().map(|row| row.network).collect(),
    }
}
