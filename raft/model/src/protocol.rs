//! Protocol versions of running agents. The cluster uses the newest one that all its nodes support.

use std::collections::BTreeSet;

use crate::cause::{Advice, Cause, some_of};
use crate::rows::{Node, RequiredProtocol, View};

/// Protocol of the oldest release whose agents work together with this one. Older data is upgraded first.
pub const OLDEST_PEER: u16 = 14;
/// The release with protocol [`OLDEST_PEER`].
pub const OLDEST_PEER_RELEASE: &str = "0.5.0";
/// How to upgrade a cluster whose agents are older than [`OLDEST_PEER`].
pub const UPGRADE_STEP: &str = "upgrade all hosts to weft 0.5.0 first, or stop the agents on all hosts, install \
                                this release on them, and reboot each host";

/// A behaviour that agents of [`OLDEST_PEER`] lack, so that it must wait until all nodes are upgraded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Nodes close the sessions in which they have agreed on keys, and repeat unchanged findings rarely.
    QuietPeers,
    /// Nodes keep the settings that a restore takes from the cluster.
    KeptSettings,
    /// An update fails if a new task does not listen although its predecessor did.
    SilentReleases,
    /// Nodes report which anonymous volumes and bound files their tasks have changed, and on which disk data is.
    ChangedMounts,
    /// A service can publish more than 1,024 ports.
    PortRanges,
    /// Workers need Docker's `Attachable`, and a manager to join a service with tasks or to get labels.
    ConfinedWorkers,
    /// A member reports its move to another site, its DNS name, and that all its tunnels fail. It may take an address
    /// that another member has lost.
    MovedNodes,
    /// The port of ESP is a setting, and a joining host tests it.
    EspPort,
    /// A failed transfer has a typed cause, and an import needs its client until the data is replaced.
    GuardedTransfers,
    /// Replicas whose spec has only a tag agree on one image.
    TaskImages,
    /// The ingress network gets further subnets, and a host that would get no address on it cannot join.
    GrowingIngress,
    /// The limit for the endpoints of a service is higher, and applies to each of its networks.
    LargeServices,
}

impl Feature {
    /// Returns the protocol version that has introduced it.
    pub fn protocol(self) -> u16 {
        match self {
            Self::QuietPeers
            | Self::KeptSettings
            | Self::SilentReleases
            | Self::ChangedMounts
            | Self::PortRanges
            | Self::ConfinedWorkers
            | Self::GuardedTransfers
            | Self::TaskImages
            | Self::GrowingIngress
            | Self::LargeServices
            | Self::EspPort
            | Self::MovedNodes => 15,
        }
    }
}

impl View {
    /// Returns the requirement that the leader must record, because the cluster's protocol has risen.
    pub fn unrecorded_protocol(&self) -> Option<RequiredProtocol> {
        let cluster = self.cluster.as_ref()?;
        RequiredProtocol::of(cluster.protocol).filter(|due| cluster.required_protocol < Some(*due))
    }

    /// Whether all nodes support a feature.
    pub fn has(&self, feature: Feature) -> bool {
        self.is_at(feature.protocol())
    }

    /// Whether the cluster is older than [`OLDEST_PEER`]. An agent must not act on such a view.
    pub fn awaits_upgrade(&self) -> bool {
        self.cluster.is_some() && !self.is_at(OLDEST_PEER)
    }

    /// Returns the nodes that keep the cluster below [`OLDEST_PEER`].
    pub fn outdated_nodes(&self) -> impl Iterator<Item = &Node> + Clone {
        let nodes = self.nodes.values().map(AsRef::as_ref);
        nodes.filter(|node| node.protocol < OLDEST_PEER)
    }

    /// Explains why agents wait; `None` unless the cluster [awaits its upgrade](Self::awaits_upgrade).
    pub fn upgrade_delay(&self) -> Option<Advice> {
        if !self.awaits_upgrade() {
            return None;
        }
        // Nodes that are down delay the upgrade only if the managers lack a quorum without them.
        let are_all_down = self.outdated_nodes().all(|node| self.is_down(node.id));
        let awaited: BTreeSet<&String> = self
            .outdated_nodes()
            .filter(|node| are_all_down || !self.is_down(node.id))
            .map(|node| &node.name)
            .collect();
        let reason = format!(
            "the cluster is older than weft {OLDEST_PEER_RELEASE}, so this agent changes nothing and waits for the \
             upgrade of {}",
            some_of(&awaited)
        );
        Some(Advice::new(Cause::Version, reason, UPGRADE_STEP))
    }

    pub(crate) fn is_at(&self, protocol: u16) -> bool {
        let cluster = self.cluster.as_ref();
        cluster.is_some_and(|cluster| cluster.protocol >= protocol)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::rows::NodeStatus::{Down, Ready};
    use crate::samples;

    #[test]
    fn running_old_nodes_are_named() {
        let awaited = |nodes: [(u16, _); 3]| {
            let mut view = samples::view();
            view.nodes.clear();
            for (number, (protocol, status)) in (1..).zip(nodes) {
                let node = Node {
                    name: format!("h{number}"),
                    protocol,
                    status,
                    ..samples::node(number, 1500)
                };
                view.nodes.insert(node.id, Arc::new(node));
            }
            view.cluster.as_mut().unwrap().protocol =
                nodes.iter().map(|node| node.0).min().unwrap();
            let reason = view.upgrade_delay()?.reason;
            Some(reason.split_once("upgrade of ").unwrap().1.to_owned())
        };
        assert_eq!(awaited([(15, Ready), (14, Ready), (14, Down)]), None);
        assert_eq!(
            awaited([(15, Ready), (13, Ready), (8, Down)]).unwrap(),
            "h2"
        );
        assert_eq!(awaited([(15, Ready), (14, Down), (8, Down)]).unwrap(), "h3");
        assert_eq!(View::default().upgrade_delay(), None);
    }
}
