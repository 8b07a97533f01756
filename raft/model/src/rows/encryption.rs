//! Which traffic between nodes is encrypted.

use std::collections::BTreeSet;
use std::fmt;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{
    Cluster, Listener, Network, Node, NodeId, Protocol, PublishMode, PublishedPort, Revision,
    Service, View,
};
use crate::cause::{Advice, Cause, some_of};
use crate::limits::ESP_PORT;

/// When a cluster encrypts all its overlay networks and published ports.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema, ValueEnum,
)]
#[serde(rename_all = "lowercase")]
pub enum EncryptionMode {
    /// As soon as two hosts meet at a public address or through NAT.
    #[default]
    Auto,
    /// Also on a private network.
    Always,
    /// Only networks with their own option are encrypted.
    Never,
}

impl fmt::Display for EncryptionMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Auto => "auto",
            Self::Always => "always",
            Self::Never => "never",
        })
    }
}

/// Stage of a change between clear and encrypted traffic. Nodes at adjacent stages understand each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum EncryptionStage {
    /// Nodes send in clear, while they open and test the encrypted path.
    #[default]
    Pending,
    /// Nodes send encrypted packets, and also accept clear ones.
    Switching,
    /// Nodes drop clear packets.
    Complete,
}

/// The encryption of all overlay networks and published ports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterEncryption {
    /// `None` in old data, until the leader has upgraded it to [`EncryptionMode::Auto`].
    pub mode: Option<EncryptionMode>,
    /// Whether `stage` rises or falls.
    pub is_wanted: bool,
    /// `None` while nodes have only the clear path.
    pub stage: Option<EncryptionStage>,
    /// Revision of the last change.
    pub since: Revision,
}

impl ClusterEncryption {
    /// Whether pairs that are not local must be encrypted.
    pub fn protects_sites(self) -> bool {
        matches!(
            self.mode,
            Some(EncryptionMode::Auto | EncryptionMode::Always)
        )
    }

    /// Whether nodes send only encrypted packets.
    pub fn sends(self) -> bool {
        self.stage >= Some(EncryptionStage::Switching)
    }

    /// Whether nodes have no clear path.
    pub fn is_complete(self) -> bool {
        self.stage == Some(EncryptionStage::Complete)
    }

    /// Whether nodes have both paths.
    pub fn is_changing(self) -> bool {
        self.stage.is_some() && !self.is_complete()
    }

    /// Whether nodes test the path that they are about to use.
    pub fn is_testing(self) -> bool {
        self.is_changing() && self.is_wanted != self.sends()
    }
}

/// A node's report that it has applied a stage of [`ClusterEncryption`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptionReadiness {
    /// See [`ClusterEncryption::since`].
    pub since: Revision,
    /// Why the next stage would interrupt traffic.
    pub obstacle: Option<EncryptionObstacle>,
}

/// Why a node cannot change to the other path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EncryptionObstacle {
    /// Test packets to this node get no answer.
    Unreached(NodeId),
    /// The host's firewall would drop the connections of published ports.
    Firewall,
}

/// A program that listens on a node.
#[derive(Clone, Copy, Debug)]
pub struct NodeListener<'a> {
    node: &'a Node,
    listener: &'a Listener,
}

impl fmt::Display for NodeListener<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "on node {}, {}", self.node.name, self.listener)
    }
}

impl View {
    /// Returns the UDP port of ESP on every node.
    pub fn esp_port(&self) -> u16 {
        self.cluster.as_ref().map_or(ESP_PORT, Cluster::esp_port)
    }

    /// Returns a program that has this UDP port on the VTEP of a node.
    pub fn udp_listener(&self, port: u16) -> Option<NodeListener<'_>> {
        self.nodes.values().find_map(|node| {
            let listener = node.listeners.iter().find(|listener| {
                listener.protocol == Protocol::Udp
                    && listener.port == port
                    && listener.ip.is_none_or(|ip| ip == node.data_path_addr)
            })?;
            Some(NodeListener { node, listener })
        })
    }

    /// Returns the encryption of the whole cluster.
    pub fn encryption(&self) -> ClusterEncryption {
        self.cluster
            .as_ref()
            .map(|row| row.encryption)
            .unwrap_or_default()
    }

    /// Whether nodes encrypt a network's packets, by its own option or by the cluster's.
    pub fn encrypts(&self, network: &Network) -> bool {
        network.settings.encrypted || network.driver.has_tunnels() && self.encryption().sends()
    }

    /// Returns the stage of a port's encryption; `None` if it needs none.
    pub fn port_stage(&self, service: &Service, port: &PublishedPort) -> Option<EncryptionStage> {
        let own = service.encrypted_ports.get(&port.key()).copied();
        match port.mode {
            PublishMode::Ingress => own.max(self.encryption().stage),
            PublishMode::Host => own,
        }
    }

    /// Whether nodes encrypt a port's packets, even if the ingress network is plain.
    pub fn encrypts_port(&self, service: &Service, port: &PublishedPort) -> bool {
        self.port_stage(service, port) >= Some(EncryptionStage::Switching)
    }

    /// Returns a service that publishes the port of ESP, or of the tunnels inside it, on a VTEP. Only old data has one.
    pub fn encryption_port_holder(&self) -> Option<(&Service, u16)> {
        let needed = [self.esp_port(), self.cluster.as_ref()?.inner_port()];
        let is_vtep = |ip| self.nodes.values().any(|node| node.data_path_addr == ip);
        let is_in_the_way = |port: &&PublishedPort| {
            port.protocol == Protocol::Udp
                && needed.contains(&port.published)
                && port.ip.is_none_or(is_vtep)
        };
        let mut services = self.services.values();
        services.find_map(|service| {
            Some((
                &**service,
                service.ports.iter().find(is_in_the_way)?.published,
            ))
        })
    }

    /// Whether the cluster tests ESP only because a host has asked to join.
    pub fn is_encryption_tentative(&self) -> bool {
        let now = self.encryption();
        now.mode == Some(EncryptionMode::Auto)
            && now.is_wanted
            && now.is_testing()
            && !self.spans_sites()
    }

    /// Names the nodes that are down. They cannot take part in a change of the encryption, while their kernels may forward.
    pub fn silent_members(&self) -> Option<Advice> {
        let down = self.nodes.values().filter(|node| self.is_down(node.id));
        let names = BTreeSet::from_iter(down.map(|node| &node.name));
        if names.is_empty() {
            return None;
        }
        let reason = format!("the agent of {} does not respond", some_of(&names));
        Some(Advice::new(
            Cause::EncryptionWaits,
            reason,
            "start it, or remove the node with 'weft node rm'",
        ))
    }

    /// Explains what a change of the encryption waits for; `None` without a change.
    pub fn encryption_delay(&self) -> Option<Advice> {
        let cluster = self
            .cluster
            .as_ref()
            .filter(|row| row.encryption.is_changing())?;
        let [mut late, mut filtered, mut pairs] = [const { BTreeSet::new() }; 3];
        for node in self.nodes.values() {
            let name = node.name.clone();
            match node.readiness.obstacle {
                _ if node.readiness.since != cluster.encryption.since => late.extend([name]),
                Some(EncryptionObstacle::Firewall) => filtered.extend([name]),
                Some(EncryptionObstacle::Unreached(other)) => {
                    let other = self
                        .nodes
                        .get(&other)
                        .map_or("a former node", |row| &row.name);
                    pairs.insert(format!("{} and {}", other.min(&name), other.max(&name)));
                }
                None => {}
            }
        }
        let (protocol, port) = if cluster.encryption.is_wanted {
            ("ESP", cluster.esp_port())
        } else {
            ("plain VXLAN", cluster.data_path_port)
        };
        let mut remedy = "run 'weft doctor' there".to_owned();
        let reason = if !late.is_empty() {
            format!(
                "the change has not reached the kernel of {}",
                some_of(&late)
            )
        } else if !filtered.is_empty() {
            remedy = "permit forwarding for the interface wfh-ingress as for wf-ingress".to_owned();
            format!(
                "the firewall of {} would drop encrypted published ports",
                some_of(&filtered)
            )
        } else {
            remedy = format!(
                "allow {port}/udp on these hosts and between them, and keep other programs off that port"
            );
            if !cluster.encryption.is_wanted {
                remedy += "; behind NAT, return to 'weft encryption always'";
            }
            format!("no {protocol} passes between {}", some_of(&pairs))
        };
        self.silent_members()
            .or(Some(Advice::new(Cause::EncryptionWaits, reason, remedy)))
    }
}
