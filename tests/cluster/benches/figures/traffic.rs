//! Traffic through weft beside its peers. Each path has hosts of its own kind: weft's tables also slow down a host's
//! other traffic, so a baseline on weft's hosts would flatter weft. So would bare namespaces beside
//! Swarm's containers: Docker makes each of its containers track connections.

mod chart;
mod comparison;
pub(crate) mod load;
mod policy;
mod sys;
mod work;

use std::time::Duration;
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use weft_cluster_tests::cluster::OUTSIDE;
use weft_cluster_tests::eventually;

use self::comparison::{Comparison, Role};
use self::load::Path;
pub(crate) use self::policy::policy;
use self::work::Work;
use crate::hosts::{self, Hosts, Pair, Place};
use crate::table::Table;
use crate::usage::{Group, Usage, WEFT};

const CHART: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/images/traffic.svg");
/// With this variable, the hosts' cards split and merge large packets in software, and the chart stays as it is.
const WIRE: &str = "WEFT_WIRE";
const ORDINARY: &str = "--fast-path=false";

const OVERLAY_WORK: &[Work] = &[
    Work::Stream,
    Work::Streams,
    Work::Datagrams,
    Work::RoundTrips,
    Work::Connections,
];
const PORT_WORK: &[Work] = &[Work::Stream, Work::Requests, Work::Connections];

/// Compares overlays and published ports with their peers, and draws the chart.
pub(crate) fn traffic(table: &mut Table) -> Result<()> {
    let is_wire = env::var_os(WIRE).is_some();
    hosts::require(&["dockerd", "busybox", "iptables", "haproxy", "ethtool"])?;
    let overlays = overlays(is_wire)?;
    table.append(&overlays);
    let [local, far] = ports(is_wire)?;
    table.append(&local);
    table.append(&far);
    if !is_wire {
        fs::write(CHART, chart::draw(&[overlays, local, far])).context(CHART)?;
    }
    Ok(())
}

/// Compares networks whose flows are recorded with others, on both paths.
pub(crate) fn flows(table: &mut Table) -> Result<()> {
    for (title, flags) in [("flows, fast path", ""), ("flows, ordinary path", ORDINARY)] {
        let hosts = Hosts::up(4, false)?;
        let (plain, recorded) = ([1, 2], [3, 4]);
        let path = |pair| {
            hosts
                .cluster(pair)
                .and_then(|()| overlay(&hosts, pair, flags))
        };
        let rows = [
            ("not recorded", Role::Baseline, path(plain)?),
            ("recorded", Role::Weft, path(recorded)?),
        ];
        record(&hosts, recorded)?;
        let once = || Comparison::measure(&hosts, title, OVERLAY_WORK, &rows);
        // A flow gets its meter after some seconds, which would be most rounds of the first column.
        let measure = || once().and_then(|_| once());
        let fast: &[&str] = if flags.is_empty() { &["web"] } else { &[] };
        table.append(
            &hosts.on_fast_path(plain, fast, || hosts.on_fast_path(recorded, fast, measure))?,
        );
        if flags.is_empty() {
            full_set(table, &hosts, recorded[0], rows[1].2)?;
        }
    }
    Ok(())
}

fn record(hosts: &Hosts, pair: Pair) -> Result<()> {
    hosts.weft(pair[0], "network update web --flows true")?;
    for host in pair {
        eventually("the recording starts", || {
            hosts.script(host, "nft list tables | grep weft-flows")
        })?;
    }
    Ok(())
}

/// Measures an agent's time after a datagram to each port.
fn full_set(table: &mut Table, hosts: &Hosts, host: usize, path: Path) -> Result<()> {
    let scan = format!(
        "import socket; s = socket.socket(type=socket.SOCK_DGRAM); s.bind(('', 50000)); \
         [s.sendto(b'.', ('{}', port)) for port in range(1, 65536)]",
        path.address
    );
    hosts.sh(
        host,
        &[
            "weft",
            "exec",
            "client",
            "--",
            "/usr/bin/python3",
            "-c",
            &scan,
        ],
    )?;
    hosts.weft(host, "flows --duration 1ms")?;
    let group = Group {
        name: "an agent with a full set of flows, per second",
        hosts: &[host],
        pattern: WEFT,
    };
    let name = group.name;
    let used = Usage::rates(hosts, &[group], Duration::from_secs(20))?[0];
    table.add(
        name,
        format!("{:.0}", used.processor_ms),
        "ms",
        String::new(),
    );
    Ok(())
}

/// Compares calls to virtual IPs with those in Swarm, which needs IPVS.
pub(crate) fn virtual_ips(table: &mut Table) -> Result<()> {
    let hosts = Hosts::up(4, false)?;
    let (swarm, weft) = ([1, 2], [3, 4]);
    hosts.cluster(weft)?;
    let [_, to_service] = with_docker(&hosts, weft, "")?;
    let [client, server] = hosts.swarm(swarm)?;
    let (task, address) = hosts.swarm_service(swarm)?;
    let balanced = Path {
        address,
        ..Path::new(client, task)
    };
    let rows = [
        ("Docker Swarm, to a virtual IP", Role::Baseline, balanced),
        (
            "Docker Swarm, to an address",
            Role::Peer,
            Path::new(client, server),
        ),
        ("weft, to a virtual IP", Role::Fast, to_service),
    ];
    let measure = || Comparison::measure(&hosts, "calls to a service", OVERLAY_WORK, &rows);
    table.append(&hosts.on_fast_path(weft, &["web"], measure)?);
    Ok(())
}

fn overlays(is_wire: bool) -> Result<Comparison> {
    let hosts = Hosts::up(16, is_wire)?;
    let [plain, weft, fast, swarm] = [[1, 2], [3, 4], [5, 6], [7, 8]];
    let [bare, bare_fast, routed] = [[9, 10], [11, 12], [13, 14]];
    let restricted = [15, 16];
    for pair in [weft, fast, bare, bare_fast, restricted] {
        hosts.cluster(pair)?;
    }
    let own = |[from, to]: Pair| anyhow::Ok(Path::new(hosts.itself(from)?, hosts.itself(to)?));
    let between = |[from, to]: [Place; 2]| Path::new(from, to);
    let [to_container, to_service] = with_docker(&hosts, weft, ORDINARY)?;
    let [fast_to_container, fast_to_service] = with_docker(&hosts, fast, "")?;
    let [with_policy, with_policy_to_service] = with_docker(&hosts, restricted, "")?;
    // Lists that permit everything within the network would restrict no endpoint there.
    let peers = "network=web,port=7000-7001,port=7000-7001/udp";
    let rules = format!("--for network=web --allow-from {peers} --allow-to {peers}");
    hosts.weft(restricted[0], &format!("policy create main {rules}"))?;
    record(&hosts, restricted)?;
    #[rustfmt::skip]
    let rows = [
        ("hosts without weft", Role::Baseline, own(plain)?),
        ("weft", Role::Fast, fast_to_container),
        ("weft, policy and flows", Role::Fast, with_policy),
        ("weft, ordinary path", Role::Weft, to_container),
        ("Docker Swarm", Role::Peer, between(hosts.swarm(swarm)?)),
        ("to a virtual IP", Role::Detail, fast_to_service),
        ("to a virtual IP, policy and flows", Role::Detail, with_policy_to_service),
        ("to a virtual IP, ordinary path", Role::Detail, to_service),
        ("bare namespaces", Role::Detail, overlay(&hosts, bare_fast, "")?),
        ("bare namespaces, ordinary path", Role::Detail, overlay(&hosts, bare, ORDINARY)?),
        ("bare namespaces, routed VXLAN as in flannel", Role::Detail, between(hosts.routed(routed)?)),
        ("own traffic of weft's hosts", Role::Detail, own(bare_fast)?),
        ("own traffic of weft's hosts, ordinary path", Role::Detail, own(bare)?),
    ];
    let measure = || {
        Comparison::measure(
            &hosts,
            "Docker's containers on two hosts",
            OVERLAY_WORK,
            &rows,
        )
    };
    hosts.on_fast_path(fast, &["web"], || {
        hosts.on_fast_path(bare_fast, &["web"], || {
            hosts.on_fast_path(restricted, &["web"], measure)
        })
    })
}

/// Creates the network `web` with a bare namespace on each host.
fn overlay(hosts: &Hosts, [first, second]: Pair, flags: &str) -> Result<Path> {
    hosts.weft(first, &format!("network create web {flags}"))?;
    let client = hosts.attach(first, "web", "client", "")?;
    let server = hosts.attach(second, "web", "server", "")?;
    hosts.settle(first)?;
    Ok(Path::new(client, server))
}

/// Creates the network `web` with a container of Docker on each host. The second one forms a service, as in a stack.
/// Returns the paths to its address and to its virtual IP.
fn with_docker(hosts: &Hosts, [first, second]: Pair, flags: &str) -> Result<[Path; 2]> {
    hosts.weft(first, &format!("network create web {flags}"))?;
    hosts.weft(first, "service create api --network web")?;
    for host in [first, second] {
        hosts.start_docker(host)?;
        eventually("Docker knows the network", || {
            hosts.script(host, "docker network inspect web")
        })?;
    }
    let client = hosts.docker_run(first, "")?;
    let server = hosts.docker_run(second, "--label weft.service=api")?;
    let address = eventually("the container serves", || {
        let service = hosts.json(first, "service inspect api")?;
        ensure!(service["endpoints"][0]["state"] == "ready", "{service}");
        let address = service["networks"][0]["vip"].as_str();
        Ok(address.context("the service has no virtual IP")?.parse()?)
    })?;
    hosts.settle(first)?;
    let direct = Path::new(client, server);
    // Each path has a server of its own.
    let port = direct.port + 1;
    Ok([
        direct,
        Path {
            address,
            port,
            ..direct
        },
    ])
}

/// Compares published ports with the backend on the entry host, and on another one.
fn ports(is_wire: bool) -> Result<[Comparison; 2]> {
    let hosts = Hosts::up(6, is_wire)?;
    let [plain, weft, fast] = [[1, 2], [3, 4], [5, 6]];
    for (pair, flags) in [(weft, ORDINARY), (fast, "")] {
        hosts.cluster(pair)?;
        hosts.weft(pair[0], &format!("network create web {flags}"))?;
    }
    hosts.weft(weft[0], &format!("network update ingress {ORDINARY}"))?;
    let client = hosts.itself(OUTSIDE)?;
    let backends = hosts.routed(plain)?;
    let entering = |pair: Pair, port, backend| {
        anyhow::Ok(Path {
            address: hosts.host(pair[0])?.address(),
            port,
            ..Path::new(client, backend)
        })
    };
    // `side` selects the backend's host in each pair.
    let rows = |side: usize, port: u16| {
        let published =
            |pair: Pair| entering(pair, port, hosts.publish(pair[0], pair[side], port)?);
        let (backend, proxy_port) = (backends[side], port + 1);
        hosts.dnat(plain[0], port, backend)?;
        let proxied = Path {
            proxy: Some(hosts.haproxy(plain[0], proxy_port, backend)?),
            ..entering(plain, proxy_port, backend)?
        };
        anyhow::Ok([
            (
                "plain DNAT",
                Role::Baseline,
                entering(plain, port, backend)?,
            ),
            ("weft", Role::Fast, published(fast)?),
            ("weft, ordinary path", Role::Weft, published(weft)?),
            ("HAProxy", Role::Peer, proxied),
        ])
    };
    let (local, far) = (rows(0, 8000)?, rows(1, 8010)?);
    let measure = |title, rows| Comparison::measure(&hosts, title, PORT_WORK, rows);
    hosts.on_fast_path(fast, &["web", "ingress"], || {
        Ok([
            measure("published port, backend on the entry host", &local)?,
            measure("published port, backend on another host", &far)?,
        ])
    })
}
