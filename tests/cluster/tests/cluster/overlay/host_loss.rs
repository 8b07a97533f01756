//! Addresses that move to another host, and hosts that return.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::{PATIENCE, conform, durations, eventually, power};
use weft_lab::{Cable, PingSpec};

cases![
    moved_address_recovers_in_1s,
    host_returns_empty_after_power_loss,
    partitioned_hosts_converge,
];

/// Namespace on each host for the endpoint that moves.
const BLUE: &str = "/run/netns/blue";
/// Downtime of a host: longer than the 10 s for which agents keep a connection to a node that does
/// not answer.
const AWAY: Duration = Duration::from_secs(12);

fn pings(cluster: &Cluster, host: usize, from: &str, to: &str) -> Result<()> {
    let spec = PingSpec::once(to.parse::<IpAddr>()?);
    let report = cluster.host(host)?.ping(Some(from), &spec)?;
    ensure!(report.lost == 0, "{from} to {to}: {report:?}");
    Ok(())
}

fn conforms(cluster: &Cluster, hosts: usize) -> Result<()> {
    eventually("every kernel matches the cluster state", || {
        (1..=hosts).try_for_each(|host| conform::check(cluster, host))
    })
}

/// Moves an address between h1 and h2 while h3 pings it, and returns how long replies were missing
/// after each move. `own` returns further options for the endpoint after each move.
fn gaps(cluster: &Cluster, address: &str, own: impl Fn(usize) -> String) -> Result<Vec<Duration>> {
    let attach = |host: usize, turn: usize| {
        let own = own(turn);
        cluster.weft(host, &format!("attach web --netns {BLUE} --name m {own}"))
    };
    attach(1, 0)?;
    eventually("the address is reachable", || {
        pings(cluster, 3, "c.web", address)
    })?;
    let mut gaps = Vec::new();
    for turn in 1..=5 {
        let (from, to) = if turn % 2 == 1 { (1, 2) } else { (2, 1) };
        let spec = PingSpec {
            timeout_ms: 200,
            ..PingSpec::once(address.parse::<IpAddr>()?).endless(5_000)
        };
        let ping = cluster.host(3)?.start_ping(Some("c.web"), &spec)?;
        // Make sure that replies have come from the old host.
        pings(cluster, 3, "c.web", address)?;
        let began = Instant::now();
        cluster.weft(from, "detach m.web")?;
        attach(to, turn)?;
        // How long the commands take depends on the machine.
        let moving = began.elapsed();
        eventually("the address is reachable again", || {
            pings(cluster, 3, "c.web", address)
        })?;
        let report = ping.finish()?;
        let gap = Duration::from_micros(report.longest_gap_us);
        gaps.push(gap.saturating_sub(moving));
        cluster.settle(1)?;
        conforms(cluster, 3)?;
    }
    cluster.weft(2, "detach m.web")?;
    gaps.sort();
    Ok(gaps)
}

fn moved_address_recovers_in_1s() -> Result<()> {
    let cluster = Cluster::up(3)?;
    cluster.weft(
        1,
        "network create web --subnet 10.70.0.0/24 --subnet fd00:70::/64",
    )?;
    for host in 1..=2 {
        cluster.sh(host, &["ip", "netns", "add", "blue"])?;
    }
    cluster.container(3, "web", "c")?;
    let (v4, v6) = ("10.70.0.50", "fd00:70::50");
    let same = |_| format!("--ip {v4}");
    // The MAC address is derived from the IPv4 address, so an endpoint that keeps only its IPv6
    // address has a new one.
    let other_mac = |turn| format!("--ip {v4} --mac 02:00:00:00:00:{turn:02x}");
    let other_v4 = |turn| format!("--ip6 {v6} --ip 10.70.0.{}", 60 + turn);
    for (what, gaps) in [
        ("with the same MAC address", gaps(&cluster, v4, same)?),
        ("with others", gaps(&cluster, v4, other_mac)?),
        ("with others over IPv6", gaps(&cluster, v6, other_v4)?),
    ] {
        println!("    {what}: {gaps:?}");
        // Use the median: on a busy machine, the ping itself may pause.
        durations::check(what, gaps[2], Duration::from_secs(1))?;
    }
    Ok(())
}

fn host_returns_empty_after_power_loss() -> Result<()> {
    let cluster = Cluster::up(3)?;
    cluster.weft(1, "network create web")?;
    for host in 1..=3 {
        cluster.container(host, "web", &format!("c{host}"))?;
    }
    let address = cluster.address(1, "c3.web")?;
    cluster.settle(1)?;
    pings(&cluster, 1, "c1.web", &address)?;
    let netns = cluster.json(1, "endpoint inspect c3.web")?;
    let netns = netns["netns"].as_str().context("no namespace")?;
    let off = Instant::now();
    let host = cluster.host(3)?;
    host.set_cable(Cable::Silent)?;
    host.kill_agent()?;
    power::off(&cluster, 3, [netns])?;
    eventually("the node is down", || {
        let node = cluster.json(1, "node inspect h3")?;
        ensure!(node["status"] == "down", "{node}");
        Ok(())
    })?;
    println!("    given up after {:?}", off.elapsed());
    // The other hosts cannot tell whether its containers still run, and keep their names.
    cluster.settle(1)?;
    let found = cluster.weft(1, "exec c1.web -- dig +short +tries=1 +time=5 c3")?;
    ensure!(found.trim() == address, "{found}");
    // The other hosts continue to work.
    cluster.container(2, "web", "d")?;
    std::thread::sleep(AWAY.saturating_sub(off.elapsed()));

    host.set_cable(Cable::In)?;
    host.start_agent()?;
    host.wait_ready(PATIENCE)?;
    eventually("its endpoint is removed", || {
        let endpoints = cluster.api(1)?.endpoints()?;
        ensure!(endpoints.iter().all(|e| e.name != "c3"), "{endpoints:?}");
        Ok(())
    })?;
    // A new container takes the previous address.
    let run = format!("run --network web --name c3 --ip {address} --detach -- sleep infinity");
    cluster.weft(3, &run)?;
    cluster.settle(1)?;
    for host in 1..=2 {
        // The underlay's neighbour entry of the returned host may have to expire first.
        let from = format!("c{host}.web");
        eventually("the new container answers", || {
            pings(&cluster, host, &from, &address)
        })?;
    }
    conforms(&cluster, 3)
}

fn partitioned_hosts_converge() -> Result<()> {
    let cluster = Cluster::up(5)?;
    cluster.weft(1, "network create web")?;
    for host in 1..=5 {
        cluster.container(host, "web", &format!("c{host}"))?;
    }
    cluster.settle(1)?;
    // Cut the leader and a worker off from all other hosts and from each other.
    let (leader, worker) = (cluster.leader(1)?, 5);
    let here = (1..=3).find(|host| *host != leader).context("no other")?;
    let moved = cluster.address(1, &format!("c{worker}.web"))?;
    let cut = Instant::now();
    for host in [leader, worker] {
        cluster.host(host)?.set_cable(Cable::Silent)?;
    }
    eventually("a new leader is elected", || {
        let now = cluster.leader(here)?;
        ensure!(now != leader, "it is still h{now}");
        cluster.weft(here, "network create later")
    })?;
    // A node without quorum rejects changes and reports the reason.
    cluster.refused(leader, "network create never", 4, &["1 of 3 managers"])?;
    // Detach the unreachable endpoint by force and reuse its address.
    cluster.weft(here, &format!("detach c{worker}.web --force"))?;
    let run = format!("run --network web --name m --ip {moved} --detach -- sleep infinity");
    cluster.weft(4, &run)?;
    let from = format!("c{here}.web");
    eventually("the new host is reachable", || {
        pings(&cluster, here, &from, &moved)
    })?;
    std::thread::sleep(AWAY.saturating_sub(cut.elapsed()));

    for host in [leader, worker] {
        cluster.host(host)?.set_cable(Cable::In)?;
    }
    let healed = Instant::now();
    let old = format!("c{leader}.web");
    eventually("the old leader reaches the new host", || {
        pings(&cluster, leader, &old, &moved)
    })?;
    println!("    after {:?} it is reached", healed.elapsed());
    conforms(&cluster, 5)?;
    println!("    after {:?} every kernel is as wanted", healed.elapsed());
    for host in [here, leader, worker] {
        eventually("all have the same networks", || {
            let networks = cluster.weft(host, "network ls")?;
            let right = networks.contains("later") && !networks.contains("never");
            ensure!(right, "h{host}: {networks}");
            Ok(())
        })?;
    }
    // The previous host of the address has removed it.
    eventually("the worker lists all endpoints", || {
        let endpoints = cluster.api(worker)?.endpoints()?;
        ensure!(endpoints.len() == 5, "{endpoints:?}");
        Ok(())
    })
}
