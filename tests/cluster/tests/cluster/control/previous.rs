//! Managers of the previous release's real program, in one Raft group with those of this version.

use std::path::Path;

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::eventually;
use weft_cluster_tests::weft::{earlier_exe, weft_exe};

use super::create_eventually;
use super::roles::until_role;
use super::snapshots::{catch_up_second, outrun_second, three_hosts};

cases![
    versions_hand_over_to_each_other,
    earlier_leader_is_elected_and_sends_a_snapshot,
    current_leader_is_elected_and_sends_a_snapshot,
];

/// No case waits for these timeouts, so each new leader results from a hand-over.
const NO_TIMEOUTS: &str = "[timing]\nelection-min = '10m'\nelection-max = '11m'\ndetection = '11m'";

/// Starts the agent of a host from this program.
fn start(cluster: &Cluster, host: usize, program: &Path) -> Result<()> {
    let program = program.to_string_lossy();
    cluster.sh(host, &["mount", "--bind", &program, "/run/weft-bin/weft"])?;
    cluster.start_agent(host)?;
    let running = cluster.api(host)?.status()?.version;
    let wanted = cluster.sh(host, &[&program, "--version"])?;
    ensure!(wanted.contains(&running), "h{host} runs {running}");
    Ok(())
}

/// Returns three managers of the earlier version.
fn earlier_cluster(config: &str) -> Result<Cluster> {
    let (cluster, earlier) = (three_hosts(config)?, earlier_exe()?);
    (1..=3).try_for_each(|host| start(&cluster, host, &earlier))?;
    cluster.form(3, 3)?;
    Ok(cluster)
}

fn upgrade(cluster: &Cluster, host: usize) -> Result<()> {
    cluster.host(host)?.stop_agent()?;
    start(cluster, host, &weft_exe()?)
}

/// Stops the leader. It hands over to the longest-serving of the other managers.
fn hand_over(cluster: &Cluster, from: usize, to: usize) -> Result<()> {
    eventually("the leader reaches all managers", || {
        let managers = cluster.api(from)?.status()?.managers;
        ensure!(managers.reachable == 3, "{managers:?}");
        Ok(())
    })?;
    cluster.settle(from)?;

    cluster.host(from)?.stop_agent()?;
    // A leader that has just started would withhold a new network until the stopped host counts as down.
    let change = format!("node update h3 --label-add after=h{from}");
    eventually("a change succeeds", || cluster.weft(3, &change))?;
    let leader = cluster.leader(3)?;
    ensure!(leader == to, "h{leader} succeeds h{from}");
    cluster.start_agent(from)
}

fn versions_hand_over_to_each_other() -> Result<()> {
    let cluster = earlier_cluster(NO_TIMEOUTS)?;
    // The voter h3 has the earlier version in the first round, and this one in the second.
    for upgraded in [2, 3] {
        upgrade(&cluster, upgraded)?;
        hand_over(&cluster, 1, 2)?;
        hand_over(&cluster, 2, 1)?;
    }
    cluster.settle(1)
}

fn earlier_leader_is_elected_and_sends_a_snapshot() -> Result<()> {
    second_elects_first(2)
}

fn current_leader_is_elected_and_sends_a_snapshot() -> Result<()> {
    second_elects_first(1)
}

fn second_elects_first(upgraded: usize) -> Result<()> {
    let cluster = earlier_cluster("")?;
    upgrade(&cluster, upgraded)?;
    outrun_second(&cluster)?;
    cluster.host(3)?.kill_agent()?;
    cluster.host(1)?.stop_agent()?;
    cluster.start_agent(1)?;
    catch_up_second(&cluster)?;

    // The versions change the membership in different steps.
    cluster.start_agent(3)?;
    for (change, role) in [("demote", "worker"), ("promote", "manager")] {
        eventually(change, || cluster.weft(1, &format!("node {change} h2")))?;
        until_role(&cluster, 2, role)?;
    }
    cluster.host(3)?.kill_agent()?;
    create_eventually(&cluster, 2, "last")
}
