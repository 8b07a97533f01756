//! Tests this host and its paths: at once for `weft doctor`, and from the continuous probes for the agent itself.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use weft_api::types::{
    Diagnosis, EspReport, MissingRoute, PathFault, PathReport, Protocol, TestPackets, TunnelReport,
    Warning,
};
use weft_dataplane::client::DataplaneClient;
use weft_diagnosis::detect::Tests;
use weft_host::checks;
use weft_host::facts::disk;
use weft_model::{NodeId, Role, View};
use weft_node::encryption::Protection;
use weft_node::host_ports::HostPorts;
use weft_node::tunnels::{BurstReport, PeerPath};
use weft_node::{port_obstacles, small_mtu};
use weft_overlay::host;

use super::daemon::Daemon;
use super::{policies, underlay};

/// Time limit for an answer of the data-plane process, which normally takes a millisecond.
const STALLED_AFTER: Duration = Duration::from_millis(2500);

/// Returns the results of all tests, with this host's warnings and the other nodes' reports.
pub(super) async fn diagnose(daemon: &Daemon) -> Diagnosis {
    let (tests, faults, reports, mistakes) = tokio::join!(
        fresh(daemon),
        daemon.faults(),
        daemon.fetched_reports(),
        policies::mistakes(daemon),
    );
    let warnings = faults.warnings.into_iter().chain(tests.full_networks);
    let warnings = warnings.map(|fault| fault.advice);
    // Other tests report a missing manager.
    let warnings = warnings.chain(mistakes.unwrap_or_default());
    let obstacles = tests.firewall.unwrap_or_default();
    Diagnosis {
        firewall: obstacles.iter().map(ToString::to_string).collect(),
        obstacles,
        warnings: warnings
            .map(|advice| Warning::advised(None, &advice))
            .collect(),
        reports,
        ..tests.results
    }
}

/// Sends test packets on all paths, and reads the firewall.
pub(super) async fn fresh(daemon: &Daemon) -> Tests {
    let firewall = async {
        let member = daemon.control.membership()?;
        let found = port_obstacles::firewall_now(&daemon.control, member.node).await?;
        Some(
            found
                .iter()
                .map(|advice| Warning::advised(None, advice))
                .collect(),
        )
    };
    let (mut tests, plain, encrypted, firewall, missing_routes, small_mtus, other_paths) = tokio::join!(
        known(daemon),
        daemon.tunnels.burst(false),
        daemon.tunnels.burst(true),
        firewall,
        missing_routes(daemon),
        underlay::small_mtus(daemon, small_mtu::measured),
        daemon.gather_paths(),
    );
    tests.firewall = firewall;
    tests.paths.extend(other_paths);
    let results = &mut tests.results;
    results.missing_routes = missing_routes;
    results.small_mtus = small_mtus;
    if plain.is_none() {
        results
            .tunnels_error
            .get_or_insert_with(|| "the agent has just started".to_owned());
    }
    let port = data_path_port(daemon);
    for burst in plain.iter().flatten() {
        add_burst(results, burst, false, port, false);
        tests
            .clocks
            .extend(burst.clock_ahead_ms.map(|ahead| (burst.node, ahead)));
    }
    let esp_port = daemon.control.with_view(View::esp_port);
    let peers = daemon.tunnels.peer_paths();
    for burst in encrypted.iter().flatten() {
        let is_port_open = peers.get(&burst.node).is_some_and(is_port_proven);
        add_burst(results, burst, true, esp_port, is_port_open);
    }
    tests
}

/// Returns the results of the continuous tests, and looks for the causes of failures. It sends no packets.
pub(crate) async fn routine(daemon: &Daemon) -> Tests {
    let mut tests = known(daemon).await;
    let has_down_nodes = daemon
        .control
        .with_view(|view| view.nodes.keys().any(|node| view.is_down(*node)));
    if has_down_nodes || !tests.results.paths.is_empty() || daemon.control.leader().is_none() {
        tests.results.missing_routes = missing_routes(daemon).await;
    }
    tests.results.small_mtus = underlay::small_mtus(daemon, small_mtu::configured).await;
    tests
}

async fn known(daemon: &Daemon) -> Tests {
    let peers = daemon.tunnels.peer_paths();
    let process = daemon.dataplane_paths.current();
    let nodes = peers.len() + 1;
    let (esp_port_user, stalled_dataplane, host, files) = tokio::join!(
        esp_port_user(daemon),
        DataplaneClient::stalled(&process, STALLED_AFTER),
        host::facts(),
        tokio::task::spawn_blocking(move || checks::files(nodes)),
    );
    let results = Diagnosis {
        tunnels_error: daemon
            .tunnels
            .error(false)
            .or_else(|| daemon.tunnels.error(true)),
        disk: disk(&daemon.data_dir),
        esp_port_user,
        stalled_dataplane,
        paths: [false, true]
            .into_iter()
            .flat_map(|encrypted| faulty_paths(daemon, &peers, encrypted))
            .collect(),
        ..Diagnosis::default()
    };
    let clocks = peers
        .iter()
        .filter_map(|(node, path)| Some((*node, path.clock_ahead_ms?)));
    let mut tests = Tests {
        paths: daemon.own_paths(),
        clocks: clocks.collect(),
        missing_keys: missing_keys(daemon),
        host: files.unwrap_or_default(),
        results,
        ..Tests::default()
    };
    let disk = tests.results.disk.as_ref();
    tests.host.extend(disk.and_then(checks::disk_space));
    let host = host.unwrap_or_default();
    let this = daemon.this().ok();
    daemon.control.with_view(|view| {
        let own = view.nodes.get(&this?)?;
        tests.host.extend(checks::address_ranges(view, &host));
        tests.uplink = host
            .link_for(own.data_path_addr)
            .map(|link| link.name.clone());
        if own.role == Role::Manager {
            tests.full_networks = weft_translate::full_networks(view);
        }
        Some(())
    });
    tests
}

/// Returns why encrypted networks have no keys for some nodes.
pub(super) fn missing_keys(daemon: &Daemon) -> BTreeMap<NodeId, String> {
    let report = daemon.encryption.report();
    // An error of this node's data path blocks all peers, and is a fault of its own.
    if report.path.is_none() || report.error.is_some() {
        return BTreeMap::new();
    }
    let blocked = report
        .peers
        .iter()
        .filter_map(|(node, peer)| match &peer.protection {
            Protection::Protected => None,
            Protection::Blocked(reason) => Some((*node, reason.clone())),
        });
    blocked.collect()
}

fn faulty_paths(
    daemon: &Daemon,
    peers: &BTreeMap<NodeId, PeerPath>,
    encrypted: bool,
) -> Vec<PathReport> {
    let port = if encrypted {
        daemon.control.with_view(View::esp_port)
    } else {
        data_path_port(daemon)
    };
    // Missing keys have their own finding.
    let tested = peers.iter().filter(|(_, path)| !encrypted || path.has_keys);
    let faulty = tested.filter_map(|(node, path)| {
        let verdict = path.verdict(encrypted)?;
        Some(PathReport {
            node: node.to_string(),
            encrypted,
            port,
            fault: verdict.fault?,
            avoided: verdict.is_avoided,
            is_port_open: encrypted && is_port_proven(path),
        })
    });
    faulty.collect()
}

/// Whether the port of ESP has passed probes since the tunnel has failed. Only a confirmed fault has caused such
/// probes, and older answers prove nothing.
fn is_port_proven(path: &PeerPath) -> bool {
    path.is_esp_port_open
        && path
            .verdict(true)
            .is_some_and(|verdict| verdict.fault.is_some())
}

fn data_path_port(daemon: &Daemon) -> u16 {
    daemon
        .control
        .with_view(|view| view.cluster.as_ref().map_or(0, |row| row.data_path_port))
}

/// Adds a fresh result. Its fault replaces the monitor's.
fn add_burst(
    known: &mut Diagnosis,
    burst: &BurstReport,
    encrypted: bool,
    port: u16,
    is_port_open: bool,
) {
    let node = burst.node.to_string();
    if let Some(fault) = burst.fault {
        match known
            .paths
            .iter_mut()
            .find(|it| it.node == node && it.encrypted == encrypted)
        {
            Some(path) => path.fault = fault,
            None => known.paths.push(PathReport {
                node: node.clone(),
                encrypted,
                port,
                fault,
                avoided: false,
                is_port_open,
            }),
        }
    } else {
        // The monitor keeps its verdict for some seconds after a repair.
        known.paths.retain(|path| {
            let is_blocked = matches!(path.fault, PathFault::Blocked { .. });
            !(is_blocked && path.node == node && path.encrypted == encrypted)
        });
    }
    let (works, arrives, returns) = match burst.fault {
        Some(PathFault::Blocked { arrives, returns }) => (false, arrives, returns),
        _ => (true, None, None),
    };
    if !encrypted {
        known.tunnels.push(TunnelReport {
            node,
            port,
            works,
            arrives,
            returns,
            clock_ahead_ms: burst.clock_ahead_ms,
            round_trips: works.then_some(burst.round_trips),
        });
    } else if burst.fault.is_some() {
        let [outbound, inbound] = [arrives, returns].map(|passes| match passes {
            Some(true) => TestPackets {
                lost: 0,
                ..burst.round_trips
            },
            _ => burst.round_trips,
        });
        known.esp.push(EspReport {
            node,
            port,
            outbound,
            inbound,
        });
    }
}

/// Returns the program that keeps the data path from opening its socket.
async fn esp_port_user(daemon: &Daemon) -> Option<String> {
    daemon.encryption.report().error.as_ref()?;
    let this = daemon.this().ok()?;
    let local =
        { &daemon.control }.with_view(|view| Some(view.nodes.get(&this)?.data_path_addr))?;
    let port = daemon.control.with_view(View::esp_port);
    let find = move || HostPorts::read().ok()?.program(Protocol::Udp, port, local);
    let program = tokio::task::spawn_blocking(find).await.ok()??;
    (!program.starts_with("weft")).then_some(program)
}

async fn missing_routes(daemon: &Daemon) -> Vec<MissingRoute> {
    let peers = daemon.member_view(|view, this| {
        let others = view.nodes.values().filter(|node| node.id != this);
        let addresses = others.flat_map(|node| [node.addr.ip(), node.data_path_addr]);
        let mut addresses = BTreeSet::from_iter(addresses);
        // Another member connects the IP versions.
        if view.mixes_versions()
            && let Some(own) = view.nodes.get(&this)
        {
            addresses.retain(|ip| own.data_path_addr.is_ipv4() == ip.is_ipv4());
        }
        Ok(addresses)
    });
    let found = host::unrouted(&peers.unwrap_or_default()).await;
    let found = found.unwrap_or_default().into_iter();
    let missing = found.map(|(address, route)| MissingRoute {
        address,
        rejected_by: route.map(|route| format!("{} {}", route.kind, route.prefix)),
    });
    missing.collect()
}
