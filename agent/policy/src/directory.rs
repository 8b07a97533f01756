//! Owners of the addresses that an interface can reach.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use weft_model::{Endpoint, EndpointIndex, Network, NodeId, View};
use weft_overlay::Mac;

use crate::peer::lasting_addresses;
use crate::{Identity, Party, Peer};

/// Maps every address to its owner.
#[derive(Clone, Debug)]
pub struct Directory {
    pub(crate) exact: BTreeMap<IpAddr, Party>,
    /// The first that contains an address counts.
    pub(crate) ranges: Vec<(IpNet, Party)>,
    rest: Party,
}

impl Directory {
    /// Assigns all addresses to one owner.
    pub fn all(owner: Party) -> Self {
        Self {
            exact: BTreeMap::new(),
            ranges: Vec::new(),
            rest: owner,
        }
    }

    /// Describes the destinations beyond a host: other nodes, and the outside.
    pub fn beyond_host(view: &View) -> Self {
        Self {
            exact: nodes(view).collect(),
            ..Self::all(Party::Outside)
        }
    }

    /// Describes the clients of published ports that keep their addresses.
    pub fn of_clients(view: &View) -> Self {
        let mut directory = Self::all(Party::Outside);
        for node in view.nodes.values() {
            let client = Party::client(view, node);
            directory.assign(lasting_addresses(view, node), &client);
            if !view.is_down(node.id) {
                directory.assign(node.links.floating.iter().copied(), &client);
            }
        }
        directory
    }

    pub(crate) fn assign(&mut self, addresses: impl IntoIterator<Item = IpAddr>, owner: &Party) {
        self.exact.extend(
            addresses
                .into_iter()
                .map(|address| (address, owner.clone())),
        );
    }

    /// Whether it describes only machines, and no network of containers.
    pub(crate) fn is_external(&self) -> bool {
        let is_network = |(_, owner): &(IpNet, Party)| matches!(owner, Party::Unknown(_));
        matches!(self.rest, Party::Outside) && !self.ranges.iter().any(is_network)
    }

    /// Describes a network with these endpoints.
    pub fn of_network<'a>(
        view: &View,
        network: &Arc<Network>,
        endpoints: impl Iterator<Item = &'a Endpoint>,
    ) -> Self {
        // A container also accepts packets for its addresses on other networks, so only routes lead outside.
        let unknown = Party::Unknown(network.clone());
        let subnets = network.subnets.iter().map(|it| (it.cidr, unknown.clone()));
        let routes = network
            .routes
            .iter()
            .map(|it| (it.destination, Party::Outside));
        let mut exact = BTreeMap::new();
        if network.driver.has_hosts() {
            exact.extend(nodes(view));
        }
        for row in endpoints {
            let host = || Some(Party::Host(view.nodes.get(&row.node)?.name.clone()));
            if let Some(owner) = Identity::of(view, row).map(Party::Container).or_else(host) {
                let link_local = Mac(row.mac.0).link_local().into();
                exact.extend(
                    row.addresses()
                        .chain([link_local])
                        .map(|it| (it, owner.clone())),
                );
            }
        }
        // Every endpoint may send from these.
        exact.retain(|address, _| !network.aux_addresses.values().any(|it| it == address));
        Self {
            exact,
            ranges: subnets.chain(routes).collect(),
            rest: unknown,
        }
    }

    /// Describes the networks for pods, and everything that their hosts route to.
    pub(crate) fn of_pods(view: &View, index: &EndpointIndex) -> Self {
        let mut all = Self::all(Party::Outside);
        for network in view.networks.values().filter(|it| it.driver.is_for_pods()) {
            let own = Self::of_network(view, network, index.endpoints(network.id));
            all.exact.extend(own.exact);
            all.ranges.extend(own.ranges);
        }
        all
    }

    /// Omits the containers of other nodes.
    pub(crate) fn without_remote(&self, node: NodeId) -> Self {
        let mut local = self.clone();
        local.exact.retain(|_, party| party.remote(node).is_none());
        local
    }

    /// Returns the containers of other nodes, once for each address.
    pub(crate) fn remote(&self, node: NodeId) -> impl Iterator<Item = (IpAddr, &Identity)> {
        let all = self.exact.iter();
        all.filter_map(move |(address, party)| Some((*address, party.remote(node)?)))
    }

    /// Returns the owner of an address, with the address.
    pub fn peer(&self, address: IpAddr) -> Peer<'_> {
        let exact = self.exact.get(&address);
        Peer {
            party: exact.unwrap_or_else(|| self.owner_of_range(address.into())),
            address: Some(address),
        }
    }

    pub(crate) fn owner_of_range(&self, subnet: IpNet) -> &Party {
        let found = self
            .ranges
            .iter()
            .find(|(range, _)| range.contains(&subnet));
        found.map_or(&self.rest, |(_, owner)| owner)
    }
}

fn nodes(view: &View) -> impl Iterator<Item = (IpAddr, Party)> {
    let own = view.nodes.values().flat_map(|node| {
        let own = [node.addr.ip(), node.data_path_addr];
        let addresses = node.addresses.iter().copied().chain(own);
        addresses.map(|address| (address, Party::Host(node.name.clone())))
    });
    // The programs of its holder answer at a floating IP.
    let floating = view.floating_ips.keys();
    own.chain(floating.map(|address| (*address, Party::Host(address.to_string()))))
}
