//! Recovers clusters that have lost their quorum, with `weft init --force-new-cluster`.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::Value;
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::ping::steady;
use weft_cluster_tests::{eventually, partition};
use weft_lab::PingSpec;

use super::witness::Witness;
use super::{contains_all, create_eventually, until_not_reported, until_reported};

cases![last_manager_recovers_cluster, forced_minority_reports_split];

const FORCE: &str = "init --force-new-cluster";
/// Minimum time for which a forced recovery looks for a leader.
const PROBING: Duration = Duration::from_secs(2);

/// Returns all properties that a recovery must preserve, sorted by name: IDs, addresses, VNIs.
pub(super) fn held(cluster: &Cluster, host: usize) -> Result<Vec<Value>> {
    let mut held = Vec::new();
    for (list, fields) in [
        ("network ls", ["id", "name", "vni", "mtu"]),
        ("endpoint ls", ["id", "name", "ipv4", "mac"]),
        ("service ls", ["id", "name", "networks", "ports"]),
    ] {
        let rows = cluster.json(host, list)?;
        let rows = rows.as_array().into_iter().flatten();
        held.extend(rows.map(|row| fields.iter().map(|field| row[field].clone()).collect()));
    }
    Ok(held)
}

fn until_alone(cluster: &Cluster, host: usize) -> Result<()> {
    eventually(&format!("h{host} is alone and does not lead"), || {
        let status = cluster.json(host, "status")?;
        let alone = status["managers"]["reachable"] == 1 && status["leader"].is_null();
        ensure!(alone, "{status}");
        Ok(())
    })
}

fn last_manager_recovers_cluster() -> Result<()> {
    let cluster = Cluster::up(4)?;
    cluster.weft(1, "network create web")?;
    cluster.container(3, "web", "a")?;
    let there: IpAddr = cluster.container(4, "web", "b")?.parse()?;
    cluster.weft(1, "service create front --network web --publish 8080:80")?;
    cluster.settle(1)?;
    let before = held(&cluster, 3)?;
    cluster.refused(3, FORCE, 1, &["has a quorum", "node rm"])?;
    cluster.refused(4, FORCE, 1, &["manager"])?;

    let host = cluster.host(3)?;
    let pinger = host.start_ping(Some("a.web"), &PingSpec::once(there).endless(10_000))?;
    for lost in 1..=2 {
        cluster.host(lost)?.kill_agent()?;
    }
    // Until it gives up leadership, h3 would still write a rejected change to its log.
    until_alone(&cluster, 3)?;
    cluster.refused(3, "network create late", 4, &["1 of 3", "2 needed"])?;
    let said = cluster.weft(3, FORCE)?;
    let says = ["only manager: h3", "h1", "h2"];
    ensure!(contains_all(&said, &says), "{said}");
    let after = held(&cluster, 3)?;
    ensure!(after == before, "{before:?} became {after:?}");
    cluster.weft(4, "network create late")?;
    cluster.settle(3)?;
    steady(&pinger.finish()?, 0)?;

    // The lost managers return with outdated state, and their errors name the solution.
    for lost in 1..=2 {
        cluster.start_agent(lost)?;
    }
    eventually("the lost managers detect the recovery", || {
        let refused = cluster.try_weft(1, "network create other")?;
        refused.is_refused("an outdated manager", 1, &["weft leave --force"])
    })?;
    cluster.weft(1, "leave --force")?;
    cluster.join(1, "manager", 3)?;
    cluster.weft(1, "network create again")?;
    Ok(())
}

/// A manager that is cut off takes the cluster over, while the majority continues.
fn forced_minority_reports_split() -> Result<()> {
    const HOSTS: usize = 4;
    let cluster = Cluster::up(HOSTS)?;
    cluster.settle(1)?;
    let from_managers = partition::cuts(3, |to, from| to == 3 || from == 3);
    partition::set(&cluster, HOSTS, &from_managers)?;
    until_alone(&cluster, 3)?;
    create_eventually(&cluster, 4, "web")?;
    // Only the worker can tell h3 of the leader.
    cluster.refused(3, FORCE, 1, &["leader"])?;

    let from_all = partition::cuts(HOSTS, |to, from| to == 3 || from == 3);
    partition::set(&cluster, HOSTS, &from_all)?;
    let started = Instant::now();
    let said = cluster.weft(3, FORCE)?;
    let took = started.elapsed();
    ensure!(took >= PROBING, "it has probed for {took:?} only");
    ensure!(contains_all(&said, &["h1", "h2"]), "{said}");
    create_eventually(&cluster, 3, "minority")?;
    create_eventually(&cluster, 1, "shop")?;
    let db = Witness::run(&cluster, 4, "shop", "db", "")?;

    partition::end(&cluster, HOSTS)?;
    for host in [3, cluster.leader(1)?] {
        until_reported(&cluster, host, &["split", "weft leave --force"])?;
    }
    for host in [1, 2, 4] {
        create_eventually(&cluster, host, &format!("by-h{host}"))?;
    }
    eventually("the worker follows the majority", || {
        cluster.weft(4, "network inspect by-h1")
    })?;
    cluster.refused(4, "network inspect minority", 1, &["minority"])?;
    db.check(&cluster, 1)?;

    // The reported command ends the split.
    cluster.weft(3, "leave --force")?;
    (1..=3).try_for_each(|host| until_not_reported(&cluster, host, "split"))
}
