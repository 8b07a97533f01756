//! Reads which tunnel ports and address ranges a host outside a cluster can use.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use weft_api::types::{Finding, Severity};
use weft_docker::Swarm;
use weft_encrypt::datapath::ESP_PORT;
use weft_encrypt::host::TAP;
use weft_host::config::Config;
use weft_host::facts::MESH_IF;
use weft_host::ports::CONTROL_PORT;
use weft_netns::Family;
use weft_overlay::gateway::layout::HOST_END;
use weft_overlay::host::firewall::{
    Encrypted, Members, Obstacle, RequiredTraffic, Senders, Traffic, obstacles,
};
use weft_overlay::host::{self, HostFacts};

use super::installation::{port_users, taken_vni};

/// What other programs leave to a new node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Survey {
    pub(crate) swarm: Option<Swarm>,
    pub(crate) ports: BTreeMap<u16, PortSurvey>,
}

/// A candidate for the cluster's data-path port.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct PortSurvey {
    /// A program that uses the port.
    pub(crate) program: Option<String>,
    /// Whether another overlay uses the VNIs of weft's first networks on it.
    pub(crate) has_overlay: bool,
    /// Rules of the host's firewall that would drop packets of other nodes. Those for encrypted networks have the
    /// check `encryption`.
    pub(crate) firewall: Vec<Finding>,
}

impl Survey {
    /// Examines these data-path ports for a node at `address`.
    pub(crate) async fn read(
        config: &Config,
        address: Option<IpAddr>,
        ports: &[u16],
        is_encrypted: bool,
        esp_port: Option<u16>,
    ) -> Self {
        let esp_port = esp_port.unwrap_or(ESP_PORT);
        let (facts, swarm) = tokio::join!(host::facts(), Swarm::read(config));
        let facts = facts.unwrap_or_default();
        let address = address.or_else(|| facts.pick_advertise(None).ok());
        let mut programs = port_users(ports, false);
        let mut surveyed = BTreeMap::new();
        for &port in ports {
            let is_swarms = swarm.as_ref().is_some_and(|swarm| swarm.port == Some(port));
            let found = PortSurvey {
                program: programs.remove(&port),
                has_overlay: is_swarms || taken_vni(address, port).await.is_some(),
                firewall: firewall(&facts, address, port, is_encrypted, esp_port),
            };
            surveyed.insert(port, found);
        }
        Self {
            swarm,
            ports: surveyed,
        }
    }
}

fn firewall(
    facts: &HostFacts,
    address: Option<IpAddr>,
    port: u16,
    is_encrypted: bool,
    esp_port: u16,
) -> Vec<Finding> {
    let outside = address.and_then(|address| facts.link_for(address));
    let inner = if is_encrypted {
        esp_port
    } else {
        port.saturating_add(1)
    };
    let passing = RequiredTraffic {
        outside: outside.map_or("", |link| &link.name),
        uplinks: &[],
        routed: &[],
        mesh: MESH_IF,
        gateway: HOST_END,
        tunnels: (!is_encrypted).then_some(port),
        control: CONTROL_PORT,
        encrypted: Some(Encrypted {
            esp: esp_port,
            inner,
            device: TAP,
        }),
        links: &facts.links,
    };
    // The agent takes care of forwarded packets.
    let kinds = [
        (
            "firewall",
            "the cluster needs",
            [(Traffic::Control, CONTROL_PORT), (Traffic::Tunnels, port)],
        ),
        (
            "encryption",
            "encrypted networks need",
            [(Traffic::Sealed, esp_port), (Traffic::Opened, inner)],
        ),
    ];
    let mut findings = Vec::new();
    let underlay = [address.map_or(Family::V4, Family::of)];
    let members = Members {
        agents: Senders::Unknown(underlay[0]),
        tunnels: Senders::Unknown(underlay[0]),
    };
    for obstacle in obstacles(&passing, &underlay).unwrap_or_default() {
        for (check, purpose, needed) in kinds {
            let dropped = needed
                .iter()
                .filter(|(traffic, _)| obstacle.drops.contains(traffic));
            let mut ports: Vec<String> = dropped
                .clone()
                .map(|(_, port)| format!("{port}/udp"))
                .collect();
            ports.dedup();
            if ports.is_empty() {
                continue;
            }
            let part = Obstacle {
                drops: dropped.map(|(traffic, _)| *traffic).collect(),
                ..obstacle.clone()
            };
            let message = format!(
                "this host's firewall drops {}, which {purpose} (chain {} of table {} {})",
                ports.join(" and "),
                part.chain,
                part.family.name(),
                part.table
            );
            let remedy = format!("run on this host: {}", part.remedy(&passing, &members));
            findings.push(Finding::new(Severity::Warning, check, message, remedy));
        }
    }
    findings
}
