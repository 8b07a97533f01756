//! Managers of the previous release's real program, in one Raft group with those of this version.

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::{Cluster, OUTSIDE, options};
use weft_cluster_tests::eventually;
use weft_cluster_tests::weft::Release::{Current, Previous};

use super::create_eventually;
use super::roles::until_role;
use super::snapshots::{catch_up_second, outrun_second, three_hosts};
use crate::encryption::ports::publish;
use crate::encryption::secret::may_make_devices;

cases![
    versions_hand_over_to_each_other,
    earlier_leader_is_elected_and_sends_a_snapshot,
    current_leader_is_elected_and_sends_a_snapshot,
    held_cluster_goes_back_under_traffic,
    raised_cluster_refuses_previous_agents,
];

/// No case waits for these timeouts, so each new leader results from a hand-over.
const NO_TIMEOUTS: &str = "[timing]\nelection-min = '10m'\nelection-max = '11m'\ndetection = '11m'";

/// Returns three managers of the earlier version.
fn earlier_cluster(config: &str) -> Result<Cluster> {
    let cluster = three_hosts(config)?;
    (1..=3).try_for_each(|host| cluster.start_release(host, Previous))?;
    cluster.form(3, 3)?;
    Ok(cluster)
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
        cluster.change_release(upgraded, Current)?;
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
    cluster.change_release(upgraded, Current)?;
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

/// Lets the container `client` of a host resolve the service `secret`, and connect to it.
pub(super) fn reaches_by_name(cluster: &Cluster, host: usize) -> Result<()> {
    let address = cluster.weft(host, "exec client -- dig +short @127.0.0.11 secret")?;
    cluster
        .client_in(host, "client")
        .tcp(address.trim(), 80, 1)
        .map(drop)
}

/// Follows "Going back" in docs/upgrades.md, and then upgrades for good.
fn held_cluster_goes_back_under_traffic() -> Result<()> {
    const CONFIG: &str = "/etc/weft/weft.toml";
    may_make_devices()?;
    let cluster = earlier_cluster("")?;
    publish(&cluster, "plain", "", 8080)?;
    publish(&cluster, "secret", "--encrypted", 8081)?;
    cluster.container(3, "secret", "client")?;
    cluster.settle(1)?;
    let outside = cluster.client(OUTSIDE);
    eventually("the ports answer", || outside.tcp("198.18.0.1", 8081, 1))?;
    let load = |protocol, port| outside.load(protocol, "198.18.0.1", port, 50, None);
    let mut loads = vec![load("tcp", 8080)?, load("udp", 8080)?, load("tcp", 8081)?];
    let mut open = outside.hold("198.18.0.3", 8081)?;

    let held = format!(
        "protocol = {}",
        cluster.json(1, "node inspect self")?["protocol"]
    );
    for (round, (config, release)) in [(&*held, Current), (&held, Previous), ("", Current)]
        .into_iter()
        .enumerate()
    {
        for host in 1..=3 {
            std::fs::write(cluster.file(host, CONFIG)?, config)?;
            cluster.change_release(host, release)?;
            create_eventually(&cluster, host, &format!("round-{round}-{host}"))?;
            cluster.settle(host)?;
            reaches_by_name(&cluster, 3)?;
        }
        if round == 0 {
            // The kernel drops packets while this version lengthens the queue of 0.5.0's TAP, which happens once.
            loads.push(load("udp", 8081)?);
        }
        // The next release must read what this one stores.
        cluster.weft(
            1,
            &format!("policy create p{round} --for name=other --allow-to none"),
        )?;
    }
    open.ask()?;
    loads
        .into_iter()
        .try_for_each(|load| load.finish()?.none_failed())
}

fn raised_cluster_refuses_previous_agents() -> Result<()> {
    let cluster = Cluster::with(&options(4)?.without_cluster().without_agents())?;
    (1..=4).try_for_each(|host| cluster.start_release(host, Previous))?;
    cluster.form(3, 4)?;
    (1..=4).try_for_each(|host| cluster.change_release(host, Current))?;
    // 0.5.0 can decode this command, but would refuse it, and so compute another state.
    let wide = "service create wide --publish 10000-12000:10000-12000 --network web";
    create_eventually(&cluster, 1, "web")?;
    eventually("the range is accepted", || cluster.weft(1, wide))?;
    cluster.settle(1)?;

    for host in [3, 4] {
        cluster.change_release(host, Previous)?;
        eventually(&format!("h{host} names the cause"), || {
            let problems = cluster.json(host, "status")?["problems"].to_string();
            ensure!(problems.contains("protocol 15"), "{problems}");
            Ok(())
        })?;
    }
    does_not_count(&cluster, "h3")?;

    for host in [3, 4] {
        cluster.change_release(host, Current)?;
        eventually("the service is there", || {
            cluster.weft(host, "service inspect wide")
        })?;
    }
    cluster.settle(1)
}

/// Waits until h1 reports one of three managers as too old for the quorum.
pub(super) fn does_not_count(cluster: &Cluster, manager: &str) -> Result<()> {
    eventually(&format!("{manager} does not count"), || {
        let status = cluster.json(1, "status")?;
        let named = format!("manager {manager} is older than the cluster");
        ensure!(
            status["managers"]["reachable"] == 2 && status["problems"].to_string().contains(&named),
            "{status}"
        );
        Ok(())
    })
}
