//! Underlays that keep agents or encrypted networks from working are named in `status`, `doctor` and errors.

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::{PATIENCE, eventually};

use super::doctor::{findings, is_healthy, shell};
use super::doctor_remedies::{drop_on_path, finds_only, follow_remedy, manager_and_worker};
use crate::encryption::secret::encrypted;

cases![
    small_mtu_is_named,
    missing_route_behind_nat_is_named,
    new_outage_is_named_in_time
];

fn status_says(cluster: &Cluster, host: usize, says: &str) -> Result<()> {
    eventually(&format!("the status of h{host} says {says}"), || {
        let problems = cluster.json(host, "status")?["problems"].to_string();
        ensure!(problems.contains(says), "{problems}");
        Ok(())
    })
}

fn small_mtu_is_named() -> Result<()> {
    let cluster = Cluster::unformed(2)?;
    cluster.weft(1, "init")?;
    let token = cluster.weft(1, "token worker -q")?;
    let join = format!("join --token {} 198.18.0.1", token.trim());
    let says = "eth0 has an MTU of 1227 bytes, but connections between agents need at least 1228";
    shell(&cluster, 2, "ip link set eth0 mtu 1227")?;
    cluster.refused(2, &join, 1, &[says])?;
    shell(&cluster, 2, "ip link set eth0 mtu 1228")?;
    cluster.weft(2, &join)?;

    let worker = cluster.host(2)?;
    worker.kill_agent()?;
    shell(&cluster, 2, "ip link set eth0 mtu 1227")?;
    worker.start_agent()?;
    status_says(&cluster, 2, says)?;
    let found = finds_only(&cluster, 2, &[("mtu", "-", says), ("quorum", "-", "")])?;
    ensure!(!found[1].to_string().contains("--force"), "{found:#?}");

    // The manager has to measure the path.
    drop_on_path(&cluster, 2, "meta length > 1200")?;
    let path = "the path to 198.18.0.2 has an MTU of 1200 bytes";
    finds_only(&cluster, 1, &[("mtu", "-", path)])?;
    drop_on_path(&cluster, 2, "udp dport 9")?;
    follow_remedy(&cluster, 2, &found[0])?;
    worker.wait_ready(PATIENCE)?;
    is_healthy(&cluster, 2)
}

fn missing_route_behind_nat_is_named() -> Result<()> {
    let cluster = encrypted(&manager_and_worker()?)?;
    weft_test_netns::tools::may_rewrite_packets()?;
    // h1 sends its ESP packets from another address, like a router in front of it.
    let translate = "nft 'table ip nat { chain out { type filter hook postrouting priority 200; \
                     udp dport 4500 ip saddr set 198.18.0.101; }; }'";
    shell(&cluster, 1, translate)?;
    // The packet tells h2 the new address. Nothing receives the reply.
    cluster.try_weft(1, "exec a -- ping -c 1 -W 0.1 b")?;
    shell(&cluster, 2, "ip route add unreachable 198.18.0.1")?;
    let says = "h1, which is behind NAT: this host has no route to that node's address 198.18.0.1";
    status_says(&cluster, 2, says)?;
    let found = findings(&cluster, 2)?;
    let is_it = |it: &&serde_json::Value| it.to_string().contains(says);
    let checks: Vec<_> = found.iter().filter(is_it).map(|it| &it["check"]).collect();
    ensure!(checks == ["route"], "{found:#?}");
    Ok(())
}

/// The tests of the path time out, and the agent lists none of the problems yet.
fn new_outage_is_named_in_time() -> Result<()> {
    let cluster = encrypted(&manager_and_worker()?)?;
    is_healthy(&cluster, 2)?;
    drop_on_path(&cluster, 2, "ip saddr 198.18.0.1")?;
    ensure!(!findings(&cluster, 2)?.is_empty(), "no problem is found");
    Ok(())
}
