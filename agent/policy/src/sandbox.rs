//! Policy of one network on one node. The sender's node enforces the `to` lists, the receiver's the `from` lists.
//!
//! A restricted sender's node applies the receiver's `from` lists too. Otherwise it would track a connection that the
//! receiver denies, and take the receiver's own forbidden packets for replies.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use weft_model::{EndpointIndex, Network, NodeId, View};
use weft_netns::Family;
use weft_overlay::names;

use crate::classes::Classes;
use crate::syntax::{v4, v6};
use crate::{
    Direction, Directory, End, Guard, Identity, Party, PolicySet, Port, Verdict, final_verdict,
};

/// Addresses of every link: multicast, broadcast and link-local ones.
const ON_EVERY_LINK: [IpNet; 2] = [v4([224, 0, 0, 0], 3), v6([0xfe00, 0, 0, 0, 0, 0, 0, 0], 7)];

/// The restricted endpoints of a sandbox.
#[derive(Debug)]
pub struct SandboxPolicy {
    /// The network.
    pub network: Arc<Network>,
    /// Owners of the network's addresses.
    pub directory: Directory,
    /// By the name of their bridge port.
    pub restricted: BTreeMap<String, RestrictedEndpoint>,
    /// The endpoints of other nodes that may deny a connection, by their addresses.
    pub(crate) remote: BTreeMap<IpAddr, Arc<RemoteEndpoint>>,
    pub(crate) classes: Classes,
    /// The host's port on a network for pods. The host's table then applies the policies.
    pub router: Option<String>,
}

#[derive(Debug)]
pub(crate) struct RemoteEndpoint {
    guard: Guard,
    pub(crate) class: u32,
}

/// A local endpoint whose policies concern its network.
#[derive(Debug)]
pub struct RestrictedEndpoint {
    /// Its rows.
    pub identity: Identity,
    /// Its policies.
    pub guard: Guard,
    /// By [`Direction`].
    pub(crate) classes: [u32; 2],
}

impl SandboxPolicy {
    /// Returns `None` if no policy restricts the node's endpoints on this network.
    pub fn new(
        (view, index): (&View, &EndpointIndex),
        policies: &PolicySet,
        network: &Arc<Network>,
        node: NodeId,
    ) -> Option<Self> {
        if network.driver.is_shared() || policies.all().is_empty() {
            return None;
        }
        let local = index.endpoints(network.id).filter(|row| row.node == node);
        let guarded = local.filter_map(|row| {
            let identity = Identity::of(view, row)?;
            let guard = policies.guard(std::slice::from_ref(&identity));
            (!guard.is_open()).then_some((identity, guard))
        });
        let mut guarded = guarded.peekable();
        guarded.peek()?;
        let directory = Directory::of_network(view, network, index.endpoints(network.id));
        let (mut classes, reachable) = (Classes::default(), reachable(network));
        let mut restricted = BTreeMap::new();
        for (identity, guard) in guarded {
            let own = [Direction::From, Direction::To]
                .map(|direction| classes.add(&guard, direction, (0, &directory)));
            // A list such as `deny-to metadata` must cost a network nothing.
            if own
                .iter()
                .all(|class| classes.permits(*class).is_open_within(&reachable))
            {
                continue;
            }
            let port = names::port(&identity.endpoint.id.to_string());
            let classes = own;
            restricted.insert(
                port,
                RestrictedEndpoint {
                    identity,
                    guard,
                    classes,
                },
            );
        }
        let router = if network.driver.is_for_pods() {
            index.host(network.id, node)
        } else {
            None
        };
        (!restricted.is_empty()).then(|| Self {
            router: router.map(|row| names::port(&row.id.to_string())),
            network: network.clone(),
            remote: remote_endpoints(&directory, policies, node, &mut classes),
            directory,
            restricted,
            classes,
        })
    }

    /// Returns the owner of an address, with its policies if it is a restricted endpoint of this node.
    pub fn end(&self, address: IpAddr) -> End<'_> {
        let peer = self.directory.peer(address);
        let guard = match peer.party {
            Party::Container(identity) => {
                let port = names::port(&identity.endpoint.id.to_string());
                self.restricted.get(&port).map(|local| &local.guard)
            }
            _ => None,
        };
        End { guard, peer }
    }

    /// Returns the [`final_verdict`] of this node's endpoints.
    pub fn verdict(&self, client: IpAddr, server: IpAddr, port: Port) -> Verdict<'_> {
        final_verdict(self.end(client), self.end(server), port)
    }

    /// Returns the ends of a connection, with all policies that this node applies to it.
    pub fn ends(&self, client: IpAddr, server: IpAddr) -> [End<'_>; 2] {
        let (source, mut destination) = (self.end(client), self.end(server));
        if let (Some(_), Some(remote)) = (source.guard, self.remote.get(&server)) {
            destination.guard = Some(&remote.guard);
        }
        [source, destination]
    }

    /// Whether an endpoint is a restricted one of this node.
    pub fn restricts(&self, identity: &Identity) -> bool {
        self.restricted
            .contains_key(&names::port(&identity.endpoint.id.to_string()))
    }
}

fn remote_endpoints(
    directory: &Directory,
    policies: &PolicySet,
    node: NodeId,
    classes: &mut Classes,
) -> BTreeMap<IpAddr, Arc<RemoteEndpoint>> {
    let senders = directory.without_remote(node);
    let mut by_endpoint = BTreeMap::new();
    let guarded = directory.remote(node).filter_map(|(address, identity)| {
        let endpoint = by_endpoint.entry(identity.endpoint.id).or_insert_with(|| {
            let guard = policies.guard(std::slice::from_ref(identity));
            guard.filters(Direction::From).then(|| {
                let class = classes.add_remote(&guard, &senders);
                Arc::new(RemoteEndpoint { guard, class })
            })
        });
        Some((address, endpoint.clone()?))
    });
    guarded.collect()
}

/// Returns the addresses for which the network's endpoints may answer or forward.
fn reachable(network: &Network) -> Vec<IpNet> {
    if network.driver.has_hosts() {
        return Family::ALL.map(Family::everything).into();
    }
    let subnets = network.subnets.iter().map(|subnet| subnet.cidr);
    let routes = network.routes.iter().map(|route| route.destination);
    subnets.chain(routes).chain(ON_EVERY_LINK).collect()
}
