//! Describes third-party firewall rules that block weft's traffic.

use std::sync::Arc;

use tracing::debug;
use weft_encrypt::host::TAP;
use weft_host::facts::MESH_IF;
use weft_model::cause::{Advice, Cause};
use weft_model::{Node, NodeId, View};
use weft_netns::Family;
use weft_overlay::gateway::layout::HOST_END as GATEWAY_IF;
use weft_overlay::host::firewall::{
    ChainManager, Encrypted, FirewallError, Members, Obstacle, RequiredTraffic, Traffic, obstacles,
};
use weft_overlay::host::{HostFacts, is_own_link};
use weft_overlay::router;

use super::members::MemberAddresses;

/// The traffic of a node.
#[derive(Clone)]
pub(super) struct Needs {
    pub(super) row: Arc<Node>,
    /// The port of plain tunnels, if there are any.
    pub(super) tunnels: Option<u16>,
    /// The ports at which the firewall sees encrypted and decrypted packets, if there are any.
    pub(super) encrypted: Option<Encrypted<'static>>,
    /// Whether the cluster has a network whose packets the hosts route.
    pub(super) routed: bool,
    pub(super) members: MemberAddresses,
}

impl Needs {
    pub(super) fn of(view: &View, id: NodeId) -> Option<Self> {
        let cluster = view.cluster.as_ref()?;
        let inner = if cluster.encryption.stage.is_some() {
            cluster.esp_port()
        } else {
            cluster.inner_port()
        };
        let row = view.nodes.get(&id)?.clone();
        Some(Self {
            members: MemberAddresses::of(view, &row),
            row,
            tunnels: (!cluster.encryption.is_wanted).then_some(cluster.data_path_port),
            encrypted: view.uses_encryption().then_some(Encrypted {
                esp: cluster.esp_port(),
                inner,
                device: TAP,
            }),
            routed: view
                .networks
                .values()
                .any(|network| network.driver.is_routed()),
        })
    }
}

/// A third-party chain that drops traffic which weft needs.
pub(super) struct Blockage {
    pub(super) advice: Advice,
    /// Whether it certainly drops connections to published ports.
    pub(super) drops_ports: bool,
}

/// Examines all chains; `None` if the host's links are unknown.
pub(super) async fn examine(needs: Needs) -> Option<Vec<Blockage>> {
    let Needs {
        row,
        tunnels,
        encrypted,
        routed,
        members,
    } = needs;
    let facts = weft_overlay::host::facts()
        .await
        .inspect_err(|error| debug!(%error, "cannot read the host's links"))
        .ok()?;
    let (data_path, control) = (row.data_path_addr, row.addr.port());
    let underlay = [data_path, row.addr.ip()].map(Family::of);
    let read = move || {
        let outside = facts.link_for(data_path);
        let outside = outside.map_or("", |link| link.name.as_str());
        let names = facts.links.iter().map(|link| link.name.as_str());
        let routed: Vec<&str> = names
            .filter(|name| routed && router::is_device(name))
            .collect();
        let passing = RequiredTraffic {
            outside,
            uplinks: &uplinks(&facts, outside),
            routed: &routed,
            mesh: MESH_IF,
            gateway: GATEWAY_IF,
            tunnels,
            control,
            encrypted,
            links: &facts.links,
        };
        match obstacles(&passing, &underlay) {
            Ok(found) => found
                .iter()
                .map(|one| Blockage {
                    advice: line(one, &passing, &members.locate(outside)),
                    drops_ports: one.sure && one.drops.contains(&Traffic::Published),
                })
                .collect(),
            Err(FirewallError::Legacy(error)) => vec![Blockage {
                drops_ports: false,
                advice: Advice::new(
                    Cause::Firewall,
                    format!("weft cannot read this host's iptables-legacy firewall ({error})"),
                    format!(
                        "check with 'iptables-legacy -S FORWARD' that it accepts traffic of {MESH_IF} and {GATEWAY_IF}"
                    ),
                ),
            }],
            Err(error) => {
                debug!(%error, "cannot read the host's packet filter");
                Vec::new()
            }
        }
    };
    // Fails only if the closure panics.
    tokio::task::spawn_blocking(read).await.ok()
}

/// Returns the devices besides `outside` that have a router. Bridges may lead to another program's containers.
fn uplinks<'a>(facts: &'a HostFacts, outside: &str) -> Vec<&'a str> {
    let has_router = |index| facts.routers.iter().any(|hop| hop.ifindex == index);
    let links = facts.links.iter().filter(|link| has_router(link.index));
    let links = links.filter(|link| link.kind.as_deref() != Some("bridge"));
    let names = links.map(|link| link.name.as_str());
    let names = names.filter(|name| *name != outside && !is_own_link(name));
    names.collect()
}

fn line(obstacle: &Obstacle, passing: &RequiredTraffic<'_>, members: &Members) -> Advice {
    let what = |traffic: &Traffic| match traffic {
        Traffic::Published => "connections to published ports".to_owned(),
        Traffic::Egress => "containers' egress".to_owned(),
        Traffic::Routed => "pod and host-gw networks".to_owned(),
        Traffic::Tunnels => format!("tunnels ({}/udp)", passing.tunnels.unwrap_or_default()),
        Traffic::Control => format!("other agents ({}/udp)", passing.control),
        Traffic::Sealed => format!(
            "encrypted tunnels ({}/udp)",
            passing.encrypted.map_or(0, |ports| ports.esp)
        ),
        Traffic::Opened => format!("decrypted tunnels ({} on {TAP})", inner(passing)),
    };
    let what: Vec<String> = obstacle.drops.iter().map(what).collect();
    let drops = match obstacle.sure {
        true => "drops",
        false => "may drop",
    };
    let kind = if obstacle.legacy {
        "iptables-legacy"
    } else {
        "nftables"
    };
    let reason = format!(
        "this host's firewall {drops} {}: chain {} of {kind} table {} {}",
        what.join(" and "),
        obstacle.chain,
        obstacle.family.name(),
        obstacle.table,
    );
    let cause = match obstacle.keeper {
        ChainManager::Firewalld | ChainManager::Ufw => Cause::Firewall,
        _ => Cause::UnmanagedFirewall,
    };
    let remedy = format!("allow them with: {}", obstacle.remedy(passing, members));
    Advice::new(cause, reason, remedy)
}

fn inner(passing: &RequiredTraffic<'_>) -> String {
    let port = passing.encrypted.map(|by| by.inner);
    port.map_or_else(String::new, |port| format!("{port}/udp"))
}
