//! Keeps the paths that plain tunnels may take: for each other node, the interfaces and the number of hops.
//!
//! A private address does not make a private path. When a link or a VPN fails, the next best route usually leads to
//! the internet. The guard and the fast path therefore pass containers' packets only on paths that a `search` has
//! tested. A `pair` decides when to search. Searches follow changes of routes and lost probes, so an idle host has none.

mod pair;
mod search;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};
use tracing::{debug, info};
use weft_base::mutex::lock;
use weft_model::{NodeId, View, is_public};
use weft_netns::netlink::NetlinkError;
use weft_overlay::guard::{FoundPaths, TestedPaths};
use weft_overlay::host::{Way, Ways};
use weft_overlay::reach::TEST_VNI;

pub(super) use self::pair::Depth;
use self::pair::{Outcome, Pair, Search};
use super::device::{TestDevice, is_vni_free};
use super::health::Moment;

/// Concurrent searches. Each has up to 16 sockets.
const SEARCHES_MAX: usize = 32;

/// The plain tunnels that the cluster's state asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PlainTunnels {
    origin: Origin,
    peers: BTreeSet<IpAddr>,
    /// `None` if a network has the VNI of the tests.
    pub(crate) test_vni: Option<u32>,
}

/// This host's end of all paths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Origin {
    local: IpAddr,
    /// Whether the operator permits clear text between sites.
    may_be_public: bool,
}

/// Handle to the paths. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct PlainPaths(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    started: Instant,
    pairs: Mutex<Pairs>,
    /// Wakes the task that searches.
    due: Notify,
    permitted: watch::Sender<TestedPaths>,
}

#[derive(Debug, Default)]
struct Pairs {
    origin: Option<Origin>,
    by_peer: BTreeMap<IpAddr, Pair>,
}

impl PlainTunnels {
    /// `None` if the view lacks this node.
    pub(crate) fn of(view: &View, this: NodeId) -> Option<Self> {
        let local = view.nodes.get(&this)?.data_path_addr.to_canonical();
        let encryption = view.encryption();
        let members = weft_translate::members(view, this).into_iter();
        let peers = members.map(|peer| peer.to_canonical()).filter(|peer| {
            *peer != local && peer.is_ipv4() == local.is_ipv4() && !encryption.is_complete()
        });
        Some(Self {
            origin: Origin {
                local,
                may_be_public: !encryption.protects_sites(),
            },
            peers: peers.collect(),
            test_vni: is_vni_free(view).then_some(TEST_VNI),
        })
    }

    /// Returns this node's tunnel address.
    pub(crate) fn local(&self) -> IpAddr {
        self.origin.local
    }
}

impl Origin {
    /// Removes the interfaces that face the internet. A provider may deliver private addresses there, so a probe would
    /// prove nothing. The operator has chosen the interface with the tunnel address, whatever else it has.
    fn private_part(self, mut way: Way) -> Way {
        way.links.retain(|_, addresses| {
            self.may_be_public
                || addresses.contains(&self.local)
                || !addresses.iter().copied().any(is_public)
        });
        way
    }
}

impl Default for PlainPaths {
    fn default() -> Self {
        Self(Arc::new(Shared {
            started: Instant::now(),
            pairs: Mutex::default(),
            due: Notify::new(),
            permitted: watch::Sender::default(),
        }))
    }
}

impl PlainPaths {
    /// Follows the paths that containers' packets may take.
    pub(crate) fn subscribe(&self) -> watch::Receiver<TestedPaths> {
        self.0.permitted.subscribe()
    }

    /// Whether [`Self::follow`] needs the kernel's paths.
    pub(crate) fn is_unknown(&self) -> bool {
        lock(&self.0.pairs).origin.is_none()
    }

    /// Adds and removes pairs. `found` are the paths that an earlier agent has left in the kernel.
    pub(crate) fn follow(
        &self,
        wanted: &PlainTunnels,
        found: Option<FoundPaths>,
    ) -> Result<(), NetlinkError> {
        let origin = wanted.origin;
        let mut pairs = lock(&self.0.pairs);
        let former = pairs.origin;
        if former.is_some_and(|former| former.local != origin.local) {
            pairs.by_peer.clear();
        }
        pairs.by_peer.retain(|peer, _| wanted.peers.contains(peer));
        if former == Some(origin) && pairs.by_peer.len() == wanted.peers.len() {
            self.publish(&pairs);
            return Ok(());
        }
        let mut ways = Ways::open(origin.local)?;
        let now = self.0.started.elapsed();
        for peer in &wanted.peers {
            if former == Some(origin) && pairs.by_peer.contains_key(peer) {
                continue;
            }
            let way = origin.private_part(ways.to(*peer)?);
            let pair = pairs.by_peer.entry(*peer).or_insert_with(|| match &found {
                // Closing the route until a probe has passed would lose packets, or all of them without probes.
                Some(FoundPaths::Unrestricted) => Pair::trusting(&way),
                _ if wanted.test_vni.is_none() => Pair::trusting(&way),
                Some(FoundPaths::Tested(paths)) => {
                    Pair::new(paths.get(peer).cloned().unwrap_or_default())
                }
                None => Pair::default(),
            });
            pair.follow(way, now);
        }
        pairs.origin = Some(origin);
        self.publish(&pairs);
        self.0.due.notify_one();
        Ok(())
    }

    /// Looks up all routes again, after a change of the host's links, addresses or routes.
    pub(crate) fn reroute(&self) -> Result<(), NetlinkError> {
        let mut pairs = lock(&self.0.pairs);
        let Some(origin) = pairs.origin else {
            return Ok(());
        };
        if pairs.by_peer.is_empty() {
            return Ok(());
        }
        let mut ways = Ways::open(origin.local)?;
        let now = self.0.started.elapsed();
        for (peer, pair) in &mut pairs.by_peer {
            pair.follow(origin.private_part(ways.to(*peer)?), now);
        }
        self.publish(&pairs);
        self.0.due.notify_one();
        Ok(())
    }

    /// Forgets all paths, for a node that is in no cluster.
    pub(crate) fn clear(&self) {
        let mut pairs = lock(&self.0.pairs);
        *pairs = Pairs::default();
        self.publish(&pairs);
    }

    /// Asks for a search, because a node's routine probes are lost or it gets none.
    pub(super) fn doubt(&self, peer: IpAddr, depth: Depth) {
        let now = self.0.started.elapsed();
        let mut pairs = lock(&self.0.pairs);
        if pairs
            .by_peer
            .get_mut(&peer)
            .is_some_and(|pair| pair.doubt(depth, now))
        {
            self.0.due.notify_one();
        }
    }

    /// Runs the searches that are due. Never returns.
    pub(super) async fn keep(&self, device: &TestDevice) {
        let mut searches = FuturesUnordered::new();
        loop {
            let next =
                self.begin_searches(SEARCHES_MAX - searches.len(), |origin, peer, search| {
                    searches.push(self.search(device, origin, peer, search));
                });
            tokio::select! {
                Some(()) = searches.next() => {}
                () = self.0.due.notified() => {}
                () = sleep_until(self.0.started + next.unwrap_or_default()), if next.is_some() => {}
            }
        }
    }

    /// Begins up to `room` searches that are due. Returns the time of the next one, if there is room for it.
    fn begin_searches(
        &self,
        mut room: usize,
        mut begin: impl FnMut(Origin, IpAddr, Search),
    ) -> Option<Moment> {
        let mut pairs = lock(&self.0.pairs);
        let origin = pairs.origin?;
        let now = self.0.started.elapsed();
        for (peer, pair) in &mut pairs.by_peer {
            if room > 0
                && let Some(search) = pair.begin(now)
            {
                begin(origin, *peer, search);
                room -= 1;
            }
        }
        if room == 0 {
            return None;
        }
        pairs.by_peer.values().filter_map(Pair::due).min()
    }

    async fn search(&self, device: &TestDevice, origin: Origin, peer: IpAddr, search: Search) {
        let outcome = search::run(device, origin.local, peer, &search).await;
        // The probes prove nothing if the route has changed meanwhile. Changes of routing rules are noticed only here.
        let way = Ways::open(origin.local).and_then(|mut ways| ways.to(peer));
        let way =
            way.inspect_err(|error| debug!(%error, %peer, "cannot look up the route to a node"));
        let mut pairs = lock(&self.0.pairs);
        let now = self.0.started.elapsed();
        let is_current = pairs.origin == Some(origin);
        let Some(pair) = pairs.by_peer.get_mut(&peer) else {
            return;
        };
        let before = pair.permitted();
        match way {
            Ok(way) if is_current => {
                pair.follow(origin.private_part(way), now);
                pair.finish(&search, outcome, now);
            }
            _ => pair.finish(&search, Outcome::Untested, now),
        }
        let hops = pair.permitted();
        if hops != before {
            info!(%peer, ?hops, "the paths of the plain tunnel to a node have changed");
            self.publish(&pairs);
        }
    }

    fn publish(&self, pairs: &Pairs) {
        let all = pairs
            .by_peer
            .iter()
            .map(|(peer, pair)| (*peer, pair.permitted()));
        let next: TestedPaths = all.filter(|(_, limits)| !limits.is_empty()).collect();
        self.0.permitted.send_if_modified(|paths| {
            let has_changed = *paths != next;
            *paths = next;
            has_changed
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_interface_needs_the_tunnel_address_or_the_operator() {
        let links = |may_be_public| {
            let link = |name: &str, addresses: &[&str]| {
                (
                    name.to_owned(),
                    addresses.iter().map(|ip| ip.parse().unwrap()).collect(),
                )
            };
            let way = Way {
                links: [
                    link("both", &["10.0.0.1", "192.0.2.1"]),
                    link("private", &["10.1.0.1"]),
                    link("public", &["10.2.0.1", "192.0.2.2"]),
                    link("unnumbered", &[]),
                ]
                .into(),
                ..Way::default()
            };
            let origin = Origin {
                local: [10, 0, 0, 1].into(),
                may_be_public,
            };
            let names: Vec<String> = origin.private_part(way).links.into_keys().collect();
            names.join(" ")
        };
        assert_eq!(links(false), "both private unnumbered");
        assert_eq!(links(true), "both private public unnumbered");
    }
}
