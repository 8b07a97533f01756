//! Clusters with the default timing on slow links and disks.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use weft_cluster_tests::cluster::{Cluster, options};
use weft_cluster_tests::eventually;
use weft_cluster_tests::slow::{self, SlowLinks};

use super::roles::until_role;
use super::{contains_all, create_eventually, until_not_reported, until_reported};

cases![
    slow_cluster_keeps_a_leader,
    too_slow_disks_are_reported,
    too_far_manager_gets_no_vote,
    hung_disk_is_reported,
    demotion_waits_for_a_hung_disk
];

/// Limits of the default timing.
const ROUND_TRIP: Duration = Duration::from_millis(150);
const FLUSH: Duration = Duration::from_millis(100);
/// Duration of a flush that the default timing cannot serve.
const TOO_SLOW: Duration = Duration::from_millis(1_500);
/// A round trip that the default timing cannot serve.
const TOO_FAR: Duration = Duration::from_millis(700);
/// Time for which a leader must stay: several election timeouts.
const STABLE: Duration = Duration::from_secs(6);

/// Starts agents with the default configuration.
fn with_defaults(hosts: usize) -> Result<Cluster> {
    let cluster = Cluster::with(&options(hosts)?.without_agents())?;
    slow::start_agents(&cluster, hosts)?;
    Ok(cluster)
}

fn slow_cluster_keeps_a_leader() -> Result<()> {
    let hosts = [1, 2, 3, 4];
    let cluster = with_defaults(hosts.len())?;
    let links = SlowLinks::new(&cluster, hosts.len())?;
    links.set_round_trip(&hosts, ROUND_TRIP)?;
    slow::set_flush_time(&cluster, &hosts, FLUSH)?;
    let started = Instant::now();
    cluster.sh(1, &["ping", "-c", "1", "198.18.0.2"])?;
    ensure!(started.elapsed() >= ROUND_TRIP, "the link has no delay");

    cluster.form(3, hosts.len())?;
    cluster.weft(4, "network create web")?;
    cluster.container(4, "web", "a")?;
    let leader = stable_leader(&cluster, &hosts)?;

    cluster.host(leader)?.kill_agent()?;
    create_eventually(&cluster, 4, "later")?;
    let others: Vec<usize> = hosts.into_iter().filter(|host| *host != leader).collect();
    let next = stable_leader(&cluster, &others)?;
    ensure!(next != leader, "h{leader} is still the leader");
    cluster.container(4, "later", "b").map(drop)
}

/// Waits until these hosts have kept one leader for [`STABLE`] while all their changes succeeded, and returns
/// it. A busy machine may cause single elections.
fn stable_leader(cluster: &Cluster, hosts: &[usize]) -> Result<usize> {
    let mut changes = 0;
    eventually("the leader stays", || {
        let (leader, since) = (cluster.leader(hosts[0])?, Instant::now());
        let id = cluster.json(leader, "status")?["node"].take();
        while since.elapsed() < STABLE {
            changes += 1;
            let host = hosts[changes % hosts.len()];
            cluster.weft(host, &format!("network create n{}-{changes}", hosts.len()))?;
            for host in hosts {
                let known = cluster.json(*host, "status")?["leader"].take();
                ensure!(known == id, "h{host} has the leader {known}, not h{leader}");
            }
        }
        let nodes = cluster.json(leader, "node ls")?;
        let rows = nodes.as_array().context("no nodes")?.iter();
        let ready = rows.filter(|node| node["status"] == "ready");
        ensure!(ready.count() == hosts.len(), "{nodes}");
        Ok(leader)
    })
}

fn too_slow_disks_are_reported() -> Result<()> {
    const SAYS: [&str; 2] = ["flush", "timing."];
    let managers = [1, 2, 3];
    let cluster = with_defaults(managers.len())?;
    cluster.form(managers.len(), managers.len())?;
    let leader = cluster.leader(1)?;
    slow::set_flush_time(&cluster, &managers, TOO_SLOW)?;
    // The election makes the others flush.
    cluster.host(leader)?.kill_agent()?;
    let other = leader % 3 + 1;
    until_reported(&cluster, other, &SAYS)?;
    eventually("weft doctor names the cause", || {
        let ran = cluster.try_weft(other, "doctor --format json")?;
        let findings: Vec<Value> = serde_json::from_str(&ran.stdout)?;
        let mut texts = findings.iter().map(Value::to_string);
        ensure!(texts.any(|text| contains_all(&text, &SAYS)), "{ran:?}");
        Ok(())
    })?;
    slow::set_flush_time(&cluster, &managers, Duration::ZERO)?;
    create_eventually(&cluster, other, "web")
}

fn hung_disk_is_reported() -> Result<()> {
    let cluster = with_defaults(3)?;
    cluster.form(3, 3)?;
    let leader = cluster.leader(1)?;
    slow::set_flush_time(&cluster, &[leader], Duration::from_secs(3600))?;
    create_eventually(&cluster, leader % 3 + 1, "web")?;
    until_reported(&cluster, leader, &["flush", "has not finished"])?;
    slow::set_flush_time(&cluster, &[leader], Duration::ZERO)?;
    until_not_reported(&cluster, leader, "flush")
}

/// A manager whose disk hangs answers heartbeats, but cannot replace the demoted one in a quorum.
fn demotion_waits_for_a_hung_disk() -> Result<()> {
    let cluster = with_defaults(3)?;
    cluster.form(3, 3)?;
    let leader = cluster.leader(1)?;
    let [hung, demoted] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    slow::set_flush_time(&cluster, &[hung], Duration::from_secs(3600))?;
    cluster.weft(leader, &format!("node demote h{demoted}"))?;
    create_eventually(&cluster, leader, "web")?;
    slow::set_flush_time(&cluster, &[hung], Duration::ZERO)?;
    until_role(&cluster, demoted, "worker")
}

fn too_far_manager_gets_no_vote() -> Result<()> {
    let cluster = with_defaults(2)?;
    let links = SlowLinks::new(&cluster, 2)?;
    links.set_round_trip(&[1, 2], TOO_FAR)?;
    cluster.form(1, 1)?;
    let token = cluster.weft(1, "token manager -q")?;
    let join = format!("join --token {} 198.18.0.1", token.trim());
    cluster.refused(2, &join, 4, &["has admitted", "round trip"])?;
    for host in [1, 2] {
        until_reported(&cluster, host, &["round trip", "timing.election-min"])?;
    }
    cluster.host(2)?.kill_agent()?;
    cluster.weft(1, "network create web").map(drop)
}
