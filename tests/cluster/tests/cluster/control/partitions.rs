//! Partitions in which some links between managers remain.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::{eventually, partition};

use super::create_eventually;

cases![
    worker_leaves_isolated_manager,
    worker_without_link_to_leader_makes_changes,
    connected_majority_elects_a_leader
];

/// Longer than the leader waits for the followers of a lost manager.
const OBSERVED: Duration = Duration::from_secs(7);

/// Cuts these links in both directions.
fn cut(cluster: &Cluster, hosts: usize, links: &[(usize, usize)]) -> Result<()> {
    let is_cut = |to, from| links.contains(&(to, from)) || links.contains(&(from, to));
    partition::set(cluster, hosts, &partition::cuts(hosts, is_cut))
}

fn worker_leaves_isolated_manager() -> Result<()> {
    const WORKER: usize = 4;
    let cluster = Cluster::unformed(WORKER)?;
    cluster.form(3, WORKER)?;
    let leader = cluster.leader(1)?;
    let [isolated, third] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let receives = |network: &str| {
        create_eventually(&cluster, third, network)?;
        let revision = cluster.revision(third)?;
        eventually("the worker receives the change", || {
            ensure!(cluster.revision(WORKER)? >= revision, "it is behind");
            Ok(())
        })
    };
    let is_ready = || {
        let status = cluster.json(third, "node inspect h4")?["status"].take();
        ensure!(status == "ready", "the worker is {status}");
        Ok(())
    };
    // Leaves the worker no choice of manager.
    cut(&cluster, WORKER, &[(WORKER, leader), (WORKER, third)])?;
    receives("before")?;
    eventually("the worker is ready", is_ready)?;

    cut(&cluster, WORKER, &[(isolated, leader)])?;
    let since = Instant::now();
    receives("after")?;
    while since.elapsed() < OBSERVED {
        is_ready()?;
        std::thread::sleep(Duration::from_millis(200));
    }
    is_ready()
}

fn worker_without_link_to_leader_makes_changes() -> Result<()> {
    const WORKER: usize = 4;
    let cluster = Cluster::unformed(WORKER)?;
    cluster.form(3, WORKER)?;
    let leader = cluster.leader(1)?;
    let follower = leader % 3 + 1;
    cluster.weft(follower, "network create web")?;
    let peer = cluster.container(follower, "web", "peer")?;

    cut(&cluster, WORKER, &[(WORKER, leader)])?;
    cluster.container(WORKER, "web", "a")?;
    cluster.weft(WORKER, &format!("exec a -- ping -c 1 -w 20 {peer}"))?;
    cluster.weft(WORKER, "network create own")?;
    cluster.weft(WORKER, "network rm own").map(drop)
}

fn connected_majority_elects_a_leader() -> Result<()> {
    const MANAGERS: usize = 5;
    let cluster = Cluster::unformed(MANAGERS)?;
    cluster.form(MANAGERS, MANAGERS)?;
    let leader = cluster.leader(1)?;
    let [down, first, second] = [0, 1, 2].map(|step| (leader + step) % MANAGERS + 1);
    cluster.host(down)?.kill_agent()?;
    // The leader still reaches the fifth manager, which these two need.
    cut(&cluster, MANAGERS, &[(leader, first), (leader, second)])?;
    create_eventually(&cluster, first, "web")?;
    ensure!(cluster.leader(first)? != leader, "h{leader} still leads");
    Ok(())
}
