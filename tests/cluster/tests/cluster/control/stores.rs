//! Managers whose disks fail, and the cluster's operation without them.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use weft_cluster_tests::cluster::{Cluster, options};
use weft_cluster_tests::ping::steady;
use weft_cluster_tests::weft::probe_exe;
use weft_cluster_tests::{eventually, kernel};
use weft_lab::PingSpec;

use super::{until_not_reported, until_reported};

cases![
    full_disk_moves_leadership,
    read_only_manager_follows,
    damaged_manager_rejoins,
    worker_runs_on_read_only_disk,
];

/// Data directory of agents.
const DIR: &str = "/var/lib/weft";

fn script(cluster: &Cluster, host: usize, script: &str) -> Result<String> {
    cluster.sh(host, &["bash", "-c", script])
}

/// Starts three managers, each with a 6 MiB disk for its state and a container.
fn on_small_disks() -> Result<Cluster> {
    let mut options = options(3)?.without_cluster();
    options.agents = false;
    let cluster = Cluster::with(&options)?;
    for host in 1..=3 {
        let mount = format!("mkdir -p {DIR}; mount -t tmpfs -o size=6m,mode=0700 small {DIR}");
        script(&cluster, host, &mount)?;
        cluster.start_agent(host)?;
    }
    cluster.weft(1, "init")?;
    let token = cluster.weft(1, "token manager -q")?;
    for host in 2..=3 {
        cluster.weft(host, &format!("join --token {} 198.18.0.1", token.trim()))?;
    }
    until_managers(&cluster, 1, 3)?;
    cluster.weft(1, "network create web")?;
    for host in 1..=3 {
        cluster.container(host, "web", &format!("c{host}"))?;
    }
    cluster.settle(1)?;
    Ok(cluster)
}

fn until_managers(cluster: &Cluster, asked: usize, reachable: u64) -> Result<()> {
    eventually(&format!("h{asked} reaches {reachable} managers"), || {
        let managers = cluster.json(asked, "status")?["managers"].clone();
        ensure!(managers["reachable"] == reachable, "{managers}");
        Ok(())
    })
}

/// Returns a host's problem report for its store.
fn trouble(cluster: &Cluster, host: usize) -> Result<Option<String>> {
    let status = cluster.json(host, "status")?;
    let problems = status["problems"].as_array().context("no problems")?;
    let of_store = problems.iter().find(|problem| problem["object"] == "store");
    Ok(of_store.map(|problem| problem["message"].to_string()))
}

fn until_says(cluster: &Cluster, host: usize, says: &[&str]) -> Result<()> {
    eventually(&format!("h{host} reports {says:?}"), || {
        let said = trouble(cluster, host)?.unwrap_or_default();
        ensure!(says.iter().all(|word| said.contains(word)), "{said:?}");
        Ok(())
    })
}

fn until_well(cluster: &Cluster, host: usize) -> Result<()> {
    eventually(&format!("h{host} participates again"), || {
        let said = trouble(cluster, host)?;
        ensure!(said.is_none(), "{said:?}");
        Ok(())
    })
}

fn names(networks: &Value) -> Vec<&str> {
    let rows = networks.as_array().into_iter().flatten();
    rows.filter_map(|row| row["name"].as_str()).collect()
}

/// Checks that `host` still receives changes from the other managers: its container must reach a
/// new one on another host.
fn hears_of_others(cluster: &Cluster, host: usize, name: &str) -> Result<()> {
    let other = host % 3 + 1;
    let address: IpAddr = cluster.container(other, "web", name)?.parse()?;
    eventually(&format!("h{host} reaches {name}"), || {
        let from = format!("c{host}.web");
        let report = { cluster.host(host)? }.ping(Some(&from), &PingSpec::once(address))?;
        ensure!(report.lost == 0, "{report:?}");
        Ok(())
    })
}

/// Checks that this manager votes: without one of the others, a write needs its vote.
fn votes(cluster: &Cluster, host: usize) -> Result<()> {
    until_managers(cluster, host, 3)?;
    let lost = host % 3 + 1;
    cluster.host(lost)?.kill_agent()?;
    let name = format!("by-h{host}");
    cluster.weft(host, &format!("network create {name}"))?;
    cluster.start_agent(lost)
}

fn full_disk_moves_leadership() -> Result<()> {
    let cluster = on_small_disks()?;
    let full = cluster.leader(1)?;
    let (other, third) = (full % 3 + 1, (full + 1) % 3 + 1);
    let there: IpAddr = cluster.address(other, &format!("c{other}.web"))?.parse()?;
    let from = format!("c{full}.web");
    let spec = PingSpec::once(there).endless(10_000);
    let pinger = cluster.host(full)?.start_ping(Some(&from), &spec)?;
    kernel::flowing(&cluster, full, "web")?;
    let follow = "exec weft events --format json >/run/events";
    let events = cluster.spawn(full, &["sh", "-c", follow])?;
    let mut probes = 0;
    eventually("events arrive", || {
        probes += 1;
        cluster.weft(other, &format!("network create probe{probes}"))?;
        cluster.sh(full, &["test", "-s", "/run/events"])
    })?;

    let fill = format!("cat /dev/zero >{DIR}/fill 2>/dev/null; true");
    script(&cluster, full, &fill)?;
    // The store reuses existing pages first, so the disk fills up only after several changes.
    let mut made = Vec::new();
    while trouble(&cluster, full)?.is_none() {
        ensure!(made.len() < 500, "the full disk had no effect");
        let name = format!("n{}", made.len());
        cluster.weft(other, &format!("network create {name}"))?;
        made.push(name);
    }
    until_says(&cluster, full, &[DIR, "No space left"])?;
    eventually("another manager leads", || {
        let next = cluster.leader(other)?;
        ensure!(next != full, "h{full} is still the leader");
        Ok(())
    })?;
    until_managers(&cluster, third, 2)?;
    eventually("no acknowledged change is lost", || {
        let networks = cluster.json(third, "network ls")?;
        let there = names(&networks);
        let mut lost = made.iter().filter(|name| !there.contains(&name.as_str()));
        ensure!(lost.next().is_none(), "{made:?} became {there:?}");
        Ok(())
    })?;
    hears_of_others(&cluster, full, "late")?;
    cluster.weft(full, "network create by-others")?;
    eventually("the events have a warning", || {
        let told = cluster.sh(full, &["cat", "/run/events"])?;
        let warned = told.lines().find(|line| line.contains("No space left"));
        ensure!(
            warned.is_some_and(|line| line.contains("warning")),
            "{told}"
        );
        Ok(())
    })?;

    // An agent that starts on a full disk behaves in the same way.
    cluster.host(full)?.kill_agent()?;
    cluster.start_agent(full)?;
    hears_of_others(&cluster, full, "later")?;

    script(&cluster, full, &format!("rm {DIR}/fill"))?;
    until_well(&cluster, full)?;
    votes(&cluster, full)?;
    steady(&pinger.finish()?, 0)?;
    events.wait()?;
    Ok(())
}

fn read_only_manager_follows() -> Result<()> {
    let cluster = on_small_disks()?;
    cluster.host(3)?.stop_agent()?;
    script(&cluster, 3, &format!("mount -o remount,ro {DIR}"))?;
    cluster.start_agent(3)?;
    until_says(&cluster, 3, &[DIR, "Read-only file system"])?;
    let refused = ["while the disk fails", "Read-only"];
    cluster.refused(3, "rejoin", 1, &refused)?;
    hears_of_others(&cluster, 3, "late")?;
    script(&cluster, 3, &format!("mount -o remount,rw {DIR}"))?;
    until_well(&cluster, 3)?;
    votes(&cluster, 3)
}

fn damaged_manager_rejoins() -> Result<()> {
    let cluster = Cluster::up(4)?;
    cluster.weft(1, "network create web")?;
    for host in 1..=4 {
        cluster.container(host, "web", &format!("c{host}"))?;
    }
    cluster.settle(1)?;
    let there: IpAddr = cluster.address(4, "c4.web")?.parse()?;
    let spec = PingSpec::once(there).endless(10_000);
    let pinger = cluster.host(3)?.start_ping(Some("c3.web"), &spec)?;
    kernel::flowing(&cluster, 3, "web")?;
    cluster.refused(4, "rejoin", 1, &["worker"])?;
    cluster.refused(3, "rejoin", 1, &["intact", "nothing to rebuild"])?;

    cluster.host(3)?.kill_agent()?;
    let flip = format!("'{}' flip {DIR}/seal.key 4", probe_exe()?.display());
    script(&cluster, 3, &flip)?;
    cluster.start_agent(3)?;
    until_says(
        &cluster,
        3,
        &["raft.redb is damaged", "seal.key", "weft rejoin"],
    )?;
    until_managers(&cluster, 1, 2)?;
    hears_of_others(&cluster, 3, "late")?;

    cluster.host(1)?.kill_agent()?;
    until_managers(&cluster, 3, 1)?;
    // h2 may miss the probe that precedes the answer.
    eventually("h3 needs another manager", || {
        cluster.refused(3, "rejoin", 4, &["1 of 3 reachable", "2 needed"])
    })?;
    cluster.start_agent(1)?;
    until_managers(&cluster, 3, 2)?;

    let said = cluster.weft(3, "rejoin")?;
    ensure!(said.contains("votes again"), "{said}");
    until_well(&cluster, 3)?;
    cluster.refused(3, "rejoin", 1, &["nothing to rebuild"])?;
    votes(&cluster, 3)?;
    steady(&pinger.finish()?, 0)
}

fn worker_runs_on_read_only_disk() -> Result<()> {
    let cluster = Cluster::with(&options(2)?.without_agents())?;
    let mount = format!("mkdir -p {DIR}; mount -t tmpfs -o mode=0700 disk {DIR}");
    script(&cluster, 2, &mount)?;
    for host in 1..=2 {
        cluster.start_agent(host)?;
    }
    cluster.weft(1, "init --cert-expiry 10s")?;
    cluster.join(2, "worker", 1)?;
    cluster.host(2)?.kill_agent()?;
    script(&cluster, 2, &format!("mount -o remount,ro {DIR}"))?;
    cluster.start_agent(2)?;
    let on_disk = || script(&cluster, 2, &format!("cksum {DIR}/node.crt"));
    let expiry =
        || Ok::<_, anyhow::Error>(cluster.json(2, "status")?["certificate"]["not_after"].take());
    let (saved, first_expiry) = (on_disk()?, expiry()?);
    eventually("the certificate is renewed", || {
        ensure!(
            expiry()? != first_expiry,
            "it still expires at {first_expiry}"
        );
        Ok(())
    })?;
    until_reported(&cluster, 2, &["certificate", "in memory only"])?;
    cluster.weft(2, "network create web")?;

    script(&cluster, 2, &format!("mount -o remount,rw {DIR}"))?;
    until_not_reported(&cluster, 2, "in memory only")?;
    ensure!(on_disk()? != saved, "the certificate is not saved");
    Ok(())
}
