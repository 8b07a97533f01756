//! Coexistence with the host's firewall.
//!
//! A packet has to pass every base chain of its hook: an accept in weft's tables cannot override another table's
//! drop. [`HostFirewall`] therefore permits weft's forwarded packets in iptables and firewalld.
//!
//! [`obstacles`] finds other rules. It reads the `forward` and `input` chains of other programs and evaluates
//! them for the few kinds of packets that matter, based on device, protocol and connection tracking state.

mod admission;
mod chain;
mod dbus;
mod extensions;
mod fields;
mod filter;
mod firewalld;
mod judge;
mod legacy;
mod packet;
mod permit;
mod remedy;
mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use weft_netns::Family;
use weft_netns::nft::condition::{TCP, UDP};
use weft_netns::nft::{BaseChain, Chain, Hook, NftError, NftSocket, TableFamily};

pub use self::admission::{Members, Senders};
pub(crate) use self::chain::{DOCKER_PREFIXES, device_bytes};
use self::judge::{ChainEffect, Rules, judge};
use self::packet::{PacketDevice, PacketProperties, TrackedState};
pub(crate) use self::permit::exposed_bridges;
pub use self::permit::{Access, HostFirewall};
use self::rules::TableRules;
use super::{HostLink, is_own_link};

/// Limit for inspected base chains.
const CHAINS_MAX: usize = 64;

/// Failure to read or change the host's firewall.
#[derive(Debug, thiserror::Error)]
pub enum FirewallError {
    /// nftables, which includes iptables-nft.
    #[error(transparent)]
    Nft(#[from] NftError),
    /// iptables-legacy.
    #[error("iptables-legacy: {0}")]
    Legacy(io::Error),
    /// firewalld.
    #[error("firewalld: {0}")]
    Firewalld(io::Error),
    /// The host's links.
    #[error("cannot list this host's interfaces: {0}")]
    Links(nix::Error),
}

/// Traffic that must pass, with its devices and ports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequiredTraffic<'a> {
    /// Device that receives the packets of clients and other nodes.
    pub outside: &'a str,
    /// Further devices that lead to other hosts.
    pub uplinks: &'a [&'a str],
    /// The host's devices in `host-gw` networks.
    pub routed: &'a [&'a str],
    /// Device of the ingress network, which carries published-port traffic between nodes.
    pub mesh: &'a str,
    /// The device that leads to containers.
    pub gateway: &'a str,
    /// UDP port of VXLAN tunnels.
    pub tunnels: Option<u16>,
    /// UDP port of the control plane.
    pub control: u16,
    /// Ports and device of encrypted tunnels, if there are any.
    pub encrypted: Option<Encrypted<'a>>,
    /// The host's links.
    pub links: &'a [HostLink],
}

/// Encrypted tunnels pass the input hook twice: as ESP, and as decrypted VXLAN datagrams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Encrypted<'a> {
    /// UDP port of ESP.
    pub esp: u16,
    /// UDP port of the decrypted datagrams.
    pub inner: u16,
    /// Device that receives the decrypted datagrams.
    pub device: &'a str,
}

/// Kind of traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Traffic {
    /// Connections to published ports, which the host forwards.
    Published,
    /// Connections of containers to other hosts.
    Egress,
    /// Packets of `host-gw` networks.
    Routed,
    /// VXLAN datagrams from other nodes.
    Tunnels,
    /// QUIC datagrams from other agents.
    Control,
    /// ESP from other nodes.
    Sealed,
    /// Decrypted VXLAN datagrams.
    Opened,
}

/// Program that manages a chain, as far as its table reveals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChainManager {
    /// Docker, which reserves one chain for the host's administrator.
    Docker,
    /// ufw.
    Ufw,
    /// firewalld.
    Firewalld,
    /// Unidentified.
    Unknown,
}

/// A base chain that drops traffic of weft.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// Address family of its table.
    pub family: TableFamily,
    /// Whether the table belongs to iptables-legacy, not to nftables.
    pub legacy: bool,
    /// Its table.
    pub table: String,
    /// Its name.
    pub chain: String,
    /// Program that manages it.
    pub keeper: ChainManager,
    /// Dropped traffic.
    pub drops: BTreeSet<Traffic>,
    /// Whether the drop is certain. Otherwise a rule may accept some packets by a condition that cannot be
    /// evaluated, such as the client's address.
    pub sure: bool,
    /// Whether only the chain's policy drops the traffic, so that a rule at its end can accept it.
    pub by_policy: bool,
}

/// Docker's chain for the administrator's own rules.
const DOCKER_USER: &str = "DOCKER-USER";

/// Finds third-party chains that drop traffic of `passing` in the calling thread's network namespace. Other
/// nodes reach this host over the IP versions of `underlay`. Blocks while the kernel dumps the rules.
///
/// # Errors
/// If the kernel's rules cannot be read.
pub fn obstacles(
    passing: &RequiredTraffic<'_>,
    underlay: &[Family],
) -> Result<Vec<Obstacle>, FirewallError> {
    let passing = (passing, underlay);
    let mut netlink = NftSocket::open()?;
    let mut found = Vec::new();
    let mut budget = CHAINS_MAX;
    for family in TableFamily::ALL {
        let chains = netlink.chains_of(family)?;
        let mut tables: BTreeMap<String, Vec<Chain>> = BTreeMap::new();
        for chain in chains.into_iter().filter(|chain| is_judged(family, chain)) {
            tables.entry(chain.table.clone()).or_default().push(chain);
        }
        for (table, chains) in tables {
            let mut rules = TableRules::new(&mut netlink, family, &table);
            found.extend(in_table(&mut rules, family, &chains, passing, &mut budget)?);
        }
    }
    for family in Family::ALL {
        if let Some(mut table) = legacy::read(family).map_err(FirewallError::Legacy)? {
            let (family, chains) = (filter::table_family(family), table.chains());
            let more = in_table(&mut table, family, &chains, passing, &mut budget)?;
            found.extend(more.into_iter().map(|obstacle| Obstacle {
                legacy: true,
                ..obstacle
            }));
        }
    }
    Ok(found)
}

fn is_judged(family: TableFamily, chain: &Chain) -> bool {
    family != TableFamily::Inet
        || !(is_own_link(&chain.table) || chain.table == firewalld::RELOADING)
}

type Verdicts = BTreeMap<Traffic, ChainEffect>;

/// Finds the obstacles among the chains of one table, of which it inspects at most `budget`.
fn in_table(
    rules: &mut dyn Rules,
    family: TableFamily,
    chains: &[Chain],
    (passing, underlay): (&RequiredTraffic<'_>, &[Family]),
    budget: &mut usize,
) -> Result<Vec<Obstacle>, NftError> {
    let mut found = Vec::new();
    for chain in chains {
        let (Some(base), Some(packets), 1..) = (&chain.base, packets(chain, passing), *budget)
        else {
            continue;
        };
        *budget -= 1;
        let packets = in_versions(&packets, family, base, underlay);
        let dropped = drops(rules, &chain.name, base, &packets)?;
        if dropped.is_empty() {
            continue;
        }
        let accepting = BaseChain {
            accept: true,
            ..base.clone()
        };
        found.push(Obstacle {
            family,
            legacy: false,
            table: chain.table.clone(),
            chain: chain.name.clone(),
            keeper: keeper(&chain.table, chains),
            sure: dropped.values().all(|effect| *effect == ChainEffect::Drops),
            drops: dropped.into_keys().collect(),
            by_policy: drops(rules, &chain.name, &accepting, &packets)?.is_empty(),
        });
    }
    Ok(found)
}

fn keeper(table: &str, chains: &[Chain]) -> ChainManager {
    let has = |name: &str| chains.iter().any(|chain| chain.name == name);
    if table == firewalld::TABLE || has(firewalld::IPTABLES_CHAIN) {
        ChainManager::Firewalld
    } else if has("ufw-user-forward") || has("ufw6-user-forward") {
        ChainManager::Ufw
    } else if has(DOCKER_USER) {
        ChainManager::Docker
    } else {
        ChainManager::Unknown
    }
}

/// Returns the packets in each IP version in which they reach a chain.
fn in_versions(
    packets: &[(Traffic, PacketProperties)],
    table: TableFamily,
    base: &BaseChain,
    underlay: &[Family],
) -> Vec<(Traffic, PacketProperties)> {
    let versions = Family::ALL.into_iter().filter(|version| {
        let is_seen = table == TableFamily::Inet || table == filter::table_family(*version);
        is_seen && (base.hook == Hook::FORWARD || underlay.contains(version))
    });
    let all = versions.flat_map(|version| {
        packets.iter().cloned().map(move |(traffic, mut packet)| {
            packet.v6 = version == Family::V6;
            (traffic, packet)
        })
    });
    all.collect()
}

/// Returns the worst verdict of a chain for each kind of traffic that does not pass.
fn drops(
    rules: &mut dyn Rules,
    chain: &str,
    base: &BaseChain,
    packets: &[(Traffic, PacketProperties)],
) -> Result<Verdicts, NftError> {
    let mut verdicts = Verdicts::new();
    for (traffic, packet) in packets {
        let verdict = judge(rules, chain, base, packet)?;
        let worst = verdicts.entry(*traffic).or_insert(verdict);
        if verdict != ChainEffect::Passes && *worst != ChainEffect::Drops {
            *worst = verdict;
        }
    }
    verdicts.retain(|_, verdict| match verdict {
        ChainEffect::Passes => false,
        ChainEffect::Drops => true,
        // Such rules often match peers' addresses, which are not evaluated.
        ChainEffect::MayDrop => base.hook == Hook::FORWARD,
    });
    Ok(verdicts)
}

/// Returns the packets that reach a chain; `None` if the chain sees no relevant traffic.
fn packets(
    chain: &Chain,
    passing: &RequiredTraffic<'_>,
) -> Option<Vec<(Traffic, PacketProperties)>> {
    let base = chain.base.as_ref().filter(|base| base.kind == "filter")?;
    let device = |name: &str| {
        let link = passing.links.iter().find(|link| link.name == name);
        PacketDevice {
            name: name.to_owned(),
            index: link.map_or(0, |link| link.index),
        }
    };
    let [outside, mesh, gateway] = [passing.outside, passing.mesh, passing.gateway].map(device);
    match base.hook {
        Hook::FORWARD => {
            let mut ways = vec![
                (Traffic::Published, &outside, &mesh),
                (Traffic::Published, &mesh, &gateway),
                (Traffic::Published, &outside, &gateway),
                (Traffic::Egress, &gateway, &outside),
            ];
            let encrypted = device(crate::names::ENCRYPTED_MESH);
            if passing.encrypted.is_some() {
                ways.push((Traffic::Published, &outside, &encrypted));
                ways.push((Traffic::Published, &encrypted, &gateway));
            }
            let routed: Vec<PacketDevice> = passing.routed.iter().copied().map(device).collect();
            for routed in &routed {
                ways.push((Traffic::Routed, routed, &outside));
                ways.push((Traffic::Routed, &outside, routed));
            }
            Some(ways.into_iter().flat_map(connection).collect())
        }
        Hook::INPUT => {
            let arriving = |input: &PacketDevice, port, flow| PacketProperties {
                input: input.clone(),
                output: PacketDevice::default(),
                v6: false,
                protocol: UDP,
                port: Some(port),
                flow,
                translated: false,
            };
            let mut packets = Vec::from_iter(passing.tunnels.map(|port| {
                (
                    Traffic::Tunnels,
                    arriving(&outside, port, TrackedState::Untracked),
                )
            }));
            packets.push((
                Traffic::Control,
                arriving(&outside, passing.control, TrackedState::New),
            ));
            if let Some(by) = passing.encrypted {
                // Only the first packets of ESP are tracked.
                for flow in [TrackedState::New, TrackedState::Untracked] {
                    packets.push((Traffic::Sealed, arriving(&outside, by.esp, flow)));
                }
                let inner = arriving(&device(by.device), by.inner, TrackedState::Untracked);
                packets.push((Traffic::Opened, inner));
            }
            Some(packets)
        }
        _ => None,
    }
}

/// Returns the first packet of a forwarded connection, and its reply.
fn connection(
    (traffic, input, output): (Traffic, &PacketDevice, &PacketDevice),
) -> [(Traffic, PacketProperties); 2] {
    let first = PacketProperties {
        input: input.clone(),
        output: output.clone(),
        v6: false,
        protocol: TCP,
        port: None,
        flow: TrackedState::New,
        translated: traffic == Traffic::Published,
    };
    let answer = PacketProperties {
        input: output.clone(),
        output: input.clone(),
        flow: TrackedState::Reply,
        ..first.clone()
    };
    [first, answer].map(|packet| (traffic, packet))
}

#[cfg(test)]
mod tests;
