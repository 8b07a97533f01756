//! Describes the paths between nodes for `weft status`.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::Mutex;
use tokio::time::Instant;
use weft_api::types::{NodePath, PathFault, PathRelay};
use weft_base::route::source_towards;
use weft_encrypt::steering::SteeredState;
use weft_model::limits::{ESP_PORT, NODES};
use weft_model::topic::Topic;
use weft_model::{Cluster, Node, NodeId, NodeStatus, PathEnds, Role, is_public};

use super::daemon::Daemon;

/// Size of a cluster up to which a manager shows all pairs. Their number grows with its square.
const GATHERED_MAX: usize = 12;
const ANSWER: Duration = Duration::from_secs(1);
/// Age up to which answers are used again, because the web page asks every second.
const FRESH: Duration = Duration::from_secs(3);

/// The last answers of the other nodes. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct OtherPaths(Arc<Mutex<Gathered>>);

#[derive(Debug, Default)]
struct Gathered {
    at: Option<Instant>,
    paths: Vec<NodePath>,
}

impl Daemon {
    /// Returns the paths from this node, by name.
    pub(super) fn own_paths(&self) -> Vec<NodePath> {
        let rows = self.member_view(|view, this| {
            Ok((
                view.cluster.clone(),
                view.nodes.get(&this).cloned(),
                view.nodes.clone(),
            ))
        });
        let Ok((Some(cluster), Some(here), nodes)) = rows else {
            return Vec::new();
        };
        let others = nodes.values().filter(|row| row.id != here.id);
        let mut paths = Vec::from_iter(others.map(|peer| self.path(&cluster, &here, peer)));
        paths.sort_by(|a, b| a.to.cmp(&b.to));
        paths
    }

    fn path(&self, cluster: &Cluster, here: &Node, peer: &Node) -> NodePath {
        let encrypted = cluster.encryption.sends();
        let mut address = SocketAddr::new(peer.data_path_addr, cluster.data_path_port);
        if encrypted {
            address.set_port(ESP_PORT);
            address = self
                .encryption
                .borrow()
                .peers
                .get(&peer.id)
                .and_then(|it| it.state.remote)
                .unwrap_or(address);
        }
        let steered = self.steered(peer);
        let relay = self.relay(peer);
        let ends = self
            .tunnels
            .ends(peer.id)
            .or_else(|| self.control_ends(here, peer));
        let hidden = match ends {
            Some(ends) if relay.is_none() => [ends.hides_local(), ends.hides(peer)],
            _ => [here, peer].map(|node| node.site.public_addr.is_some()),
        };
        let nat = [here, peer]
            .into_iter()
            .zip(hidden)
            .filter(|(_, is_hidden)| *is_hidden);
        let fault = self
            .tunnels
            .monitored(encrypted)
            .get(&peer.id)
            .and_then(|it| it.fault);
        NodePath {
            from: here.name.clone(),
            to: peer.name.clone(),
            address,
            nat: nat.map(|(node, _)| node.name.clone()).collect(),
            encrypted,
            blocked: matches!(fault, Some(PathFault::Blocked { .. }))
                || encrypted && !self.tunnels.has_keys(peer.id),
            rtt_us: match peer.status {
                NodeStatus::Ready => self
                    .tunnels
                    .round_trip(peer.id)
                    .map(|rtt| rtt.as_micros() as u64),
                NodeStatus::Down => None,
            },
            relay,
            forwarded_bytes: steered.map_or(0, |it| it.forwarded_bytes),
        }
    }

    fn steered(&self, peer: &Node) -> Option<SteeredState> {
        self.encryption.borrow().peers.get(&peer.id)?.state.steered
    }

    fn relay(&self, peer: &Node) -> Option<PathRelay> {
        let (steered, relay) = (
            self.steered(peer)?,
            self.encryption.borrow().relay_to(peer.id)?,
        );
        Some(PathRelay {
            node: self
                .control
                .with_view(|view| Some(view.nodes.get(&relay)?.name.clone()))?,
            bytes: steered.relayed_bytes,
            has_spare: steered.has_spare_relay,
        })
    }

    /// Returns the relayed paths from these nodes, as far as this node may ask them.
    pub(super) async fn relayed_paths(&self, nodes: &[NodeId]) -> Vec<NodePath> {
        let rows = self.control.with_view(|view| {
            let rows = nodes.iter().filter_map(|node| view.nodes.get(node));
            Vec::from_iter(
                rows.filter(|row| !view.is_down(row.id))
                    .take(GATHERED_MAX)
                    .cloned(),
            )
        });
        let ask = async |row: &Arc<Node>| {
            if self.this() == Ok(row.id) {
                return Some(self.own_paths());
            }
            self.paths_of(row).await
        };
        let paths = join_all(rows.iter().map(ask))
            .await
            .into_iter()
            .flatten()
            .flatten();
        paths.filter(|path| path.relay.is_some()).collect()
    }

    /// Returns the addresses of the last connection between both agents.
    fn control_ends(&self, here: &Node, peer: &Node) -> Option<PathEnds> {
        let remote = self.control.last_address(peer.id)?;
        // The source matters only towards a public address, which spares a LAN the lookups.
        let local = if is_public(remote.ip()) {
            source_towards(remote)?
        } else {
            here.data_path_addr
        };
        Some(PathEnds {
            local,
            remote: reached_at(here, peer, remote.ip()),
        })
    }

    /// Returns the paths from the other nodes that answer, if this is a manager of a cluster with sites or relays. In a large
    /// one, those are only the paths between managers.
    pub(super) async fn gather_paths(&self) -> Vec<NodePath> {
        let nodes = self.member_view(|view, this| {
            let is_manager = view
                .nodes
                .get(&this)
                .is_some_and(|row| row.role == Role::Manager);
            if !(is_manager && (view.spans_sites() || view.has_relays())) {
                return Ok(Vec::new());
            }
            Ok(view
                .nodes
                .values()
                .filter(|row| view.nodes.len() <= GATHERED_MAX || row.role == Role::Manager)
                .cloned()
                .collect())
        });
        let nodes: Vec<Arc<Node>> = nodes.unwrap_or_default();
        let mut known = self.other_paths.0.lock().await;
        if known.at.is_none_or(|at| at.elapsed() > FRESH) {
            let asked = nodes
                .iter()
                .filter(|node| node.status == NodeStatus::Ready && self.this() != Ok(node.id));
            let answers = join_all(asked.map(|node| self.paths_of(node))).await;
            let is_shown = |path: &NodePath| nodes.iter().any(|node| node.name == path.to);
            let shown =
                |paths: Vec<NodePath>| paths.into_iter().filter(is_shown).take(GATHERED_MAX);
            known.paths = answers.into_iter().flatten().flat_map(shown).collect();
            known.paths.sort_by(|a, b| a.from.cmp(&b.from));
            known.at = Some(Instant::now());
        }
        known.paths.clone()
    }

    async fn paths_of(&self, node: &Node) -> Option<Vec<NodePath>> {
        let answer = self
            .control
            .call(node.id, Topic::Paths, Vec::new(), ANSWER)
            .await;
        let mut paths: Vec<NodePath> = serde_json::from_slice(&answer.ok()?).ok()?;
        // A node speaks only for itself.
        paths.retain(|path| path.from == node.name);
        paths.truncate(NODES);
        Some(paths)
    }
}

/// Returns the address of a peer whose last connection had the address `seen`.
///
/// On one private network, an unknown private address shows no NAT. The peer has a new address, which either its row or
/// that connection lacks.
fn reached_at(here: &Node, peer: &Node, seen: IpAddr) -> IpAddr {
    if is_public(seen) || here.is_remote() || peer.is_remote() {
        seen
    } else {
        peer.data_path_addr
    }
}

#[cfg(test)]
mod tests {
    use weft_model::samples::node;

    use super::*;

    #[test]
    fn new_address_on_a_lan_is_no_nat() {
        let (here, mut peer) = (node(1, 1500), node(2, 1500));
        let is_nat = |peer: &Node, seen: &str| {
            !peer.has_on_interface(reached_at(&here, peer, seen.parse().unwrap()))
        };
        assert!(!is_nat(&peer, "198.18.0.22"));
        assert!(is_nat(&peer, "203.0.113.2"));
        peer.site.is_remote = true;
        assert!(is_nat(&peer, "198.18.0.22"));
    }
}
