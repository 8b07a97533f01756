//! Members relay for pairs that cannot meet.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use weft_cluster_tests::crowd::metric;
use weft_cluster_tests::weft::{Release, weft_exe};
use weft_cluster_tests::{PATIENCE, durations, eventually, eventually_within};

use super::world::{CONFIG, World};
use crate::encryption::ports::doctor_says;

cases![
    homes_with_one_address_meet_through_a_relay,
    upgraded_relay_loses_nothing,
    previous_release_upgrades_through_a_relay,
    second_relay_takes_over_without_a_leader,
    pair_leaves_and_regains_its_direct_path,
    poor_direct_path_is_avoided,
    throttled_direct_path_is_avoided,
    quorum_outlasts_the_relays_agent,
    rebooted_worker_finds_its_manager_through_a_relay,
    ip_versions_mix,
    separate_lans_meet_once_encrypted,
    removed_node_gets_nothing_relayed,
    pods_meet_through_a_relay,
];

/// h2 and h3 have the same address, behind routers that choose random ports.
const HOMES: &str =
    "rented h1 1; site 2 fully-random; behind 2 h2 2; site 3 fully-random; behind 3 h3 2 2
    for host in h1 h2 h3; do only_ports $host 2377,4500; done";
const METRICS: &str = "metrics = \"127.0.0.1:9100\"";
/// The longest interruption after the loss of a path.
const FAILOVER: Duration = Duration::from_secs(10);

fn homes(role: &str) -> Result<World> {
    homes_with(role, METRICS)
}

/// `config` is that of h3.
fn homes_with(role: &str, config: &str) -> Result<World> {
    let world = World::configured(&[METRICS, METRICS, config], HOMES)?;
    world.weft(1, "init")?;
    for host in [2, 3] {
        world.weft(host, &world.joining(role, "192.0.2.1")?)?;
    }
    world.deploy(&[2, 3])?;
    world.is_meshed(&[2, 3])?;
    Ok(world)
}

/// Waits until both directions of a pair use this relay, or none.
fn is_relayed(world: &World, [one, other]: [usize; 2], relay: Option<&str>) -> Result<()> {
    eventually("the pair has its path", || {
        for path in [world.path(one, other)?, world.path(other, one)?] {
            ensure!(path["relay"]["node"].as_str() == relay, "{path}");
        }
        Ok(())
    })
}

/// Returns the bytes of ESP that h1 has forwarded to a host.
fn forwarded(world: &World, to: usize) -> Result<usize> {
    metric(
        world,
        1,
        &format!("weft_relay_bytes_total{{peer=\"h{to}\"}}"),
    )
}

/// Requires that doctor finds nothing about the cluster. A lab's hosts have shortcomings of their own.
fn is_healthy(world: &World, host: usize) -> Result<()> {
    eventually("doctor is content", || {
        let said = world.try_weft(host, "doctor --format json")?.stdout;
        let findings: Vec<Value> = serde_json::from_str(&said)?;
        let of_lab = ["disk", "systemd", "start", "resolver"];
        ensure!(
            findings
                .iter()
                .all(|it| of_lab.iter().any(|check| it["check"] == *check)),
            "{said}"
        );
        Ok(())
    })
}

fn homes_with_one_address_meet_through_a_relay() -> Result<()> {
    let world = homes("worker")?;
    world.serve(1)?;
    world.is_meshed(&[1, 2, 3])?;
    is_relayed(&world, [2, 3], Some("h1"))?;
    eventually("both ends count the bytes", || {
        ensure!(
            forwarded(&world, 3)? > 0 && world.path(2, 3)?["relay"]["bytes"].as_u64() > Some(0)
        );
        Ok(())
    })?;
    ensure!(metric(&world, 2, "weft_path_relay{peer=\"h3\",relay=\"h1\"}")? == 1);
    ensure!(metric(&world, 2, "weft_path_relayed_bytes_total{peer=\"h3\"}")? > 0);
    metric(&world, 2, "weft_path_changes_total{peer=\"h3\"}")?;
    let trace = world.weft(1, "trace c2 c3:80")?;
    ensure!(
        trace.contains("h2 reaches h3 through the relay h1"),
        "{trace}"
    );
    let status = world.weft(2, "status")?;
    ensure!(status.contains("via h1"), "{status}");
    world.refused(
        1,
        "encryption never",
        1,
        &["only encrypted tunnels connect h3"],
    )?;

    // Longer than a path lasts without answers.
    let long = ping_for(&world, 3, 6)?;
    let ping = world
        .host(2)?
        .start_ping(Some("c2"), &world.ping_to(3)?.endless(20_000))?;
    for host in [1, 3] {
        world.host(host)?.kill_agent()?;
        world.host(2)?.ping(Some("c2"), &long)?;
        world.start_agent(host)?;
        world.settle(1)?;
    }
    let report = ping.finish()?;
    ensure!(report.lost == 0, "{report:?}");
    world.was_sealed()
}

/// Returns requests for so many seconds.
fn ping_for(world: &World, to: usize, seconds: u32) -> Result<weft_lab::PingSpec> {
    Ok(world.ping_to(to)?.times(10 * seconds, 100_000))
}

fn upgraded_relay_loses_nothing() -> Result<()> {
    let world = homes("worker")?;
    is_healthy(&world, 1)?;
    let long = ping_for(&world, 3, 6)?;
    let ping = world
        .host(2)?
        .start_ping(Some("c2"), &world.ping_to(3)?.endless(20_000))?;
    // A copy is a different file, as after an upgrade.
    let copy = "/var/lib/weft/next";
    let own = weft_exe()?;
    let mut agents = Vec::new();
    for host in [1, 3] {
        let before = world.json(host, "status")?["dataplane"]["pid"].take();
        world.sh(host, &["cp", own.to_str().context("a path")?, copy])?;
        world.host(host)?.kill_agent()?;
        let agent = format!("exec {copy} agent --config {CONFIG} >/dev/null 2>&1");
        agents.push(world.spawn(host, &["sh", "-c", &agent])?);
        eventually("a new process has taken over", || {
            let pid = world.json(host, "status")?["dataplane"]["pid"].take();
            ensure!(pid.is_u64() && pid != before, "{pid}");
            Ok(())
        })?;
    }
    world.host(2)?.ping(Some("c2"), &long)?;
    let report = ping.finish()?;
    ensure!(report.lost == 0, "{report:?}");
    world.was_sealed()
}

fn previous_release_upgrades_through_a_relay() -> Result<()> {
    let world = World::new(3, HOMES)?;
    (1..=3).try_for_each(|host| world.change_release(host, Release::Previous))?;
    world.weft(1, "init")?;
    (2..=3).try_for_each(|host| world.join_at(host, "192.0.2.1"))?;
    world.deploy(&[2, 3])?;
    world.is_meshed(&[2, 3])?;
    let ping = world
        .host(2)?
        .start_ping(Some("c2"), &world.ping_to(3)?.endless(100_000))?;
    for host in [2, 1, 3] {
        world.change_release(host, Release::Current)?;
        world.settle(1)?;
        world.is_meshed(&[2, 3])?;
        is_relayed(&world, [2, 3], Some("h1"))?;
    }
    is_healthy(&world, 1)?;
    let report = ping.finish()?;
    // Each end drops packets for some milliseconds while it lengthens the queue of 0.5.0's TAP.
    ensure!(report.lost <= 2, "{report:?}");
    world.was_sealed()
}

fn second_relay_takes_over_without_a_leader() -> Result<()> {
    let world = World::new(4, &format!("{HOMES}; rented h4 4"))?;
    world.weft(1, "init")?;
    (2..=4).try_for_each(|host| world.join_at(host, "192.0.2.1"))?;
    world.deploy(&[2, 3])?;
    world.is_meshed(&[2, 3])?;
    world.weft(1, "node update h4 --label-add weft.relay=false")?;
    is_relayed(&world, [2, 3], Some("h1"))?;
    world.weft(1, "node update h4 --label-rm weft.relay")?;
    world.settle(1)?;

    let requests = ping_for(&world, 3, 12)?;
    world.change("ip link set to-h1 down")?;
    let report = world.host(2)?.ping(Some("c2"), &requests)?;
    println!("traffic returns after {:?} µs", report.first_reply_us);
    let gap = Duration::from_micros(report.longest_gap_us);
    durations::check("the longest gap of the ping", gap, FAILOVER)?;
    is_relayed(&world, [2, 3], Some("h4"))?;
    world.was_sealed()
}

/// Returns two homes that meet directly.
fn direct_homes() -> Result<World> {
    let world = World::new(
        3,
        "rented h1 1; site 2; behind 2 h2 2; site 3; behind 3 h3 3",
    )?;
    world.weft(1, "init")?;
    (2..=3).try_for_each(|host| world.join_at(host, "192.0.2.1"))?;
    world.deploy(&[2, 3])?;
    world.is_meshed(&[2, 3])?;
    is_relayed(&world, [2, 3], None)?;
    Ok(world)
}

fn pair_leaves_and_regains_its_direct_path() -> Result<()> {
    let world = direct_homes()?;
    let (start, endless) = (world.host(2)?, world.ping_to(3)?.endless(20_000));
    let ping = start.start_ping(Some("c2"), &endless)?;
    world.change("separate 2 103")?;
    is_relayed(&world, [2, 3], Some("h1"))?;
    let report = ping.finish()?;
    let gap = Duration::from_micros(report.longest_gap_us);
    durations::check("the longest gap of the ping", gap, FAILOVER)?;

    let ping = start.start_ping(Some("c2"), &endless)?;
    world.change("separate 2")?;
    is_relayed(&world, [2, 3], None)?;
    world.change("ip link set to-h1 down")?;
    start.ping(Some("c2"), &ping_for(&world, 3, 1)?)?;
    let report = ping.finish()?;
    ensure!(report.lost == 0, "{report:?}");
    world.was_sealed()
}

fn poor_direct_path_is_avoided() -> Result<()> {
    let world = direct_homes()?;
    world.change("separate 2 103 'meta length > 600'; separate 3 102 'meta length > 600'")?;
    let large = ping_for(&world, 3, 1)?.unfragmented(1_000);
    // The next large probe and the next review may each take their time.
    eventually_within(3 * PATIENCE, "large packets pass", || {
        let report = world.host(2)?.ping(Some("c2"), &large)?;
        ensure!(report.received == 10, "{report:?}");
        Ok(())
    })?;
    is_relayed(&world, [2, 3], Some("h1"))?;
    world.is_meshed(&[2, 3])?;
    world.was_sealed()
}

fn throttled_direct_path_is_avoided() -> Result<()> {
    let world = direct_homes()?;
    let limit = "'udp length > 8 limit rate over 20 kbytes/second'";
    world.change(&format!("separate 2 103 {limit}; separate 3 102 {limit}"))?;
    // Probes alone stay below the limit.
    eventually_within(3 * PATIENCE, "a stream passes", || {
        world.carries_stream(2, 3)
    })?;
    is_relayed(&world, [2, 3], Some("h1"))?;
    let said = world.try_weft(2, "doctor")?.stdout;
    ensure!(!said.contains("MTU"), "{said}");
    Ok(())
}

fn quorum_outlasts_the_relays_agent() -> Result<()> {
    let world = homes_with("manager", "[encryption]\npath = 'userspace-port'")?;
    doctor_says(&world, 1, "the quorum depends on the relay h1")?;
    world.host(1)?.kill_agent()?;
    for (host, network) in [(2, "second"), (3, "third")] {
        eventually("the homes accept a change", || {
            world.weft(host, &format!("network create {network}"))
        })?;
    }
    // The new session of the pair needs no agent at the relay either.
    world.host(3)?.kill_agent()?;
    world.start_agent(3)?;
    eventually("the homes accept a change", || {
        world.weft(3, "network create fourth")
    })?;
    world.is_meshed(&[2, 3])?;
    world.was_sealed()
}

fn rebooted_worker_finds_its_manager_through_a_relay() -> Result<()> {
    let world = homes("worker")?;
    world.weft(1, "node promote h2")?;
    world.weft(2, "node demote h1")?;
    eventually("h3 uses the new manager", || {
        ensure!(world.json(3, "node inspect h1")?["role"] == "worker");
        Ok(())
    })?;
    let dataplane = world.json(3, "status")?["dataplane"]["pid"].to_string();
    world.host(3)?.kill_agent()?;
    let reboot = format!("kill -KILL {dataplane}; rm /run/weft/view /run/weft/peer-routes");
    world.sh(3, &["sh", "-ec", &reboot])?;
    world.start_agent(3)?;
    eventually("the worker reaches its manager", || {
        world.weft(3, "network create second")
    })?;
    world.is_meshed(&[2, 3])?;
    world.was_sealed()
}

fn ip_versions_mix() -> Result<()> {
    let topology = "rented h1 1; ipv6 h1 1; site 2; behind 2 h2 2; rented h3 3; ipv6 h3 3 only";
    let world = World::new(3, topology)?;
    world.weft(1, "init")?;
    world.join_at(2, "192.0.2.1")?;
    world.join_at(3, "[2001:db8::1]:2377")?;
    world.deploy(&[1, 2, 3])?;
    world.is_meshed(&[1, 2, 3])?;
    is_relayed(&world, [2, 3], Some("h1"))?;
    is_relayed(&world, [1, 3], None)?;
    let path = |host| anyhow::Ok(world.json(host, "status")?["encryption"]["path"].take());
    ensure!(path(1)? == "userspace" && path(3)? == path(2)?);
    is_healthy(&world, 1)?;
    world.was_sealed()
}

fn separate_lans_meet_once_encrypted() -> Result<()> {
    let apart = "ip netns exec h2 nft 'table ip apart { chain in { type filter hook input priority 0; iifname eth0 ip saddr 198.18.0.3 drop; }; }'";
    let world = World::new(3, apart)?;
    world.weft(1, "init")?;
    (2..=3).try_for_each(|host| world.join_at(host, "198.18.0.1"))?;
    world.deploy(&[2, 3])?;
    doctor_says(&world, 2, "weft encryption always")?;
    world.weft(1, "encryption always")?;
    world.is_meshed(&[2, 3])?;
    is_relayed(&world, [2, 3], Some("h1"))
}

fn removed_node_gets_nothing_relayed() -> Result<()> {
    let world = homes("worker")?;
    let _spray = world.spray(3, 2)?;
    // h1 has the number 0, h2 the number 1, and h3 the number 2.
    let count = "add table ip seen { chain in { type filter hook input priority 0; udp dport 4500 @th,72,24 0x002001 counter; }; }";
    // Returns whether h3's ESP arrives at h2 within a second.
    let arrives = || -> Result<bool> {
        let script =
            format!("nft '{count}'; sleep 1; nft list table ip seen; nft delete table ip seen");
        Ok(!world.sh(2, &["sh", "-ec", &script])?.contains("packets 0 "))
    };
    // Its data plane continues, with keys and paths.
    world.host(3)?.kill_agent()?;
    eventually("h3 is down", || {
        ensure!(world.json(1, "node inspect h3")?["status"] == "down");
        Ok(())
    })?;
    ensure!(arrives()?);
    world.weft(1, "node rm --force h3")?;
    world.settle(1)?;
    eventually("the relay has stopped", || {
        ensure!(!arrives()?);
        Ok(())
    })?;
    world.was_sealed()
}

/// A NAT rule stands in for kube-proxy.
fn pods_meet_through_a_relay() -> Result<()> {
    const SERVICE: &str = "10.96.0.22";
    let world = homes("worker")?;
    world.weft(1, "network create pods --opt kubernetes=true")?;
    world.backend(2, "pods", "client", 80, "")?;
    world.backend(3, "pods", "server", 80, "")?;
    let (client, server) = (world.address(1, "client")?, world.address(1, "server")?);
    let rules = format!(
        "table ip proxy {{
            chain prerouting {{ type nat hook prerouting priority -100; ip daddr {SERVICE} dnat to {server}; }}
            chain output {{ type nat hook output priority -100; ip daddr {SERVICE} dnat to {server}; }}
        }}"
    );
    for host in 1..=3 {
        world.sh(host, &["nft", &rules])?;
        let node = world.client(host);
        eventually("a node reaches the Service", || node.tcp(SERVICE, 80, 1))?;
    }
    let pod = world.client_in(2, "client");
    let answers = eventually("a pod reaches the Service", || pod.tcp(SERVICE, 80, 1))?;
    ensure!(answers[0].peer.to_string() == client);
    world.weft(
        2,
        &format!("exec client -- ping -c 1 -W 5 -s 4000 {server}"),
    )?;
    is_relayed(&world, [2, 3], Some("h1"))?;
    is_healthy(&world, 1)?;
    world.was_sealed()
}
