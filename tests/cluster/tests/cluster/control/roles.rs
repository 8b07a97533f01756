//! Managers that change their role or their address.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::ping::steady;
use weft_cluster_tests::{PATIENCE, eventually, kernel, partition};
use weft_lab::PingSpec;

use super::witness::Witness;
use super::{create_eventually, ready_endpoints};

cases![
    promotion_keeps_traffic,
    unsafe_role_changes_are_rejected,
    absent_manager_learns_its_role,
    manager_address_change_is_found,
    all_managers_change_address,
];

fn role(cluster: &Cluster, host: usize) -> Result<String> {
    let status = cluster.json(host, "status")?;
    Ok(status["role"].as_str().context("no role")?.to_owned())
}

pub(super) fn until_role(cluster: &Cluster, host: usize, wanted: &str) -> Result<()> {
    eventually(&format!("h{host} is a {wanted}"), || {
        let found = role(cluster, host)?;
        ensure!(found == wanted, "{found}");
        Ok(())
    })
}

fn until_managers(cluster: &Cluster, asked: usize, wanted: u64) -> Result<()> {
    eventually(&format!("{wanted} managers"), || {
        let managers = cluster.json(asked, "status")?["managers"].clone();
        let all = managers["total"] == wanted && managers["reachable"] == wanted;
        ensure!(all, "{managers}");
        Ok(())
    })
}

/// Demotes a leader that is cut off, and then a follower whose agent is stopped.
fn absent_manager_learns_its_role() -> Result<()> {
    const HOSTS: usize = 3;
    let cluster = Cluster::up(HOSTS)?;
    cluster.weft(1, "network create web")?;
    for is_cut in [true, false] {
        until_managers(&cluster, 1, 3)?;
        let leader = cluster.leader(1)?;
        let absent = if is_cut { leader } else { leader % HOSTS + 1 };
        let other = absent % HOSTS + 1;
        let witness = Witness::run(&cluster, absent, "web", &format!("c-{is_cut}"), "")?;
        if is_cut {
            let cuts = partition::cuts(HOSTS, |to, from| (to == absent) != (from == absent));
            partition::set(&cluster, HOSTS, &cuts)?;
        } else {
            cluster.host(absent)?.kill_agent()?;
        }
        eventually("the absent manager is demoted", || {
            cluster.weft(other, &format!("node demote h{absent}"))
        })?;
        until_managers(&cluster, other, 2)?;
        if is_cut {
            partition::set(&cluster, HOSTS, &partition::cuts(HOSTS, |_, _| false))?;
        } else {
            cluster.start_agent(absent)?;
        }

        until_role(&cluster, absent, "worker")?;
        create_eventually(&cluster, absent, &format!("after-{is_cut}"))?;
        witness.check(&cluster, other)?;
        eventually("it is promoted again", || {
            cluster.weft(other, &format!("node promote h{absent}"))
        })?;
    }
    until_managers(&cluster, 1, 3)
}

fn promotion_keeps_traffic() -> Result<()> {
    let cluster = Cluster::up(4)?;
    cluster.weft(1, "network create web")?;
    let first = cluster.container(1, "web", "a")?;
    cluster.container(4, "web", "d")?;
    cluster.settle(1)?;
    let spec = PingSpec::once(first.parse::<IpAddr>()?).endless(10_000);
    let ping = cluster.host(4)?.start_ping(Some("d.web"), &spec)?;
    kernel::flowing(&cluster, 4, "web")?;
    let agent = cluster.host(4)?.agent_pid()?;

    let promoted = cluster.try_weft(1, "node promote h4")?;
    ensure!(
        promoted.status == 0 && promoted.stdout == "h4\n" && promoted.stderr.contains("4 managers"),
        "{promoted:?}"
    );
    ensure!(
        role(&cluster, 4)? == "manager",
        "h4 does not report its new role"
    );
    until_managers(&cluster, 4, 4)?;
    cluster.weft(4, "token manager -q")?;
    cluster.weft(4, "network create by-a-manager")?;
    cluster.weft(4, "node demote self")?;
    until_role(&cluster, 4, "worker")?;
    until_managers(&cluster, 1, 3)?;
    cluster.refused(4, "token manager -q", 1, &["managers"])?;
    cluster.weft(4, "network create by-a-worker")?;
    eventually("the log is removed", || {
        let files = cluster.sh(4, &["ls", "/var/lib/weft"])?;
        ensure!(!files.contains("raft.redb"), "{files}");
        Ok(())
    })?;

    ensure!(
        cluster.host(4)?.agent_pid()? == agent,
        "the agent restarted"
    );
    steady(&ping.finish()?, 0)
}

fn unsafe_role_changes_are_rejected() -> Result<()> {
    let cluster = Cluster::up(4)?;
    cluster.refused(1, "node promote h9", 1, &["h9", "node ls"])?;
    cluster.weft(1, "node update h4 --availability drain")?;
    cluster.refused(
        1,
        "node promote h4",
        1,
        &["drained", "--availability active"],
    )?;
    cluster.refused(4, "node promote h4", 1, &["managers"])?;
    cluster.host(3)?.kill_agent()?;
    eventually("h3 is down", || {
        let node = cluster.json(1, "node inspect h3")?;
        ensure!(node["status"] == "down", "{node}");
        Ok(())
    })?;
    let counts = ["2 managers", "1 up", "a quorum needs 2"];
    cluster.refused(1, "node demote h2", 1, &counts)?;
    cluster.weft(1, "node rm h3")?;
    cluster.weft(1, "node demote h2")?;
    cluster.refused(1, "node demote h1", 1, &["the last manager"])?;
    cluster.refused(1, "leave", 1, &["--force"])?;
    cluster.weft(1, "network create goes-on")?;
    until_role(&cluster, 2, "worker")
}

/// Changes a host's address from 198.18.0.N to 198.18.0.10N.
fn move_host(cluster: &Cluster, host: usize) -> Result<()> {
    let script = format!(
        "ip address add 198.18.0.10{host}/24 dev eth0; ip address del 198.18.0.{host}/24 dev eth0; \
         ip address add 198.18.0.10{host}/24 dev eth0 2>/dev/null; true"
    );
    cluster.sh(host, &["sh", "-c", &script])?;
    Ok(())
}

fn until_moved(cluster: &Cluster, asked: usize, hosts: &[usize]) -> Result<()> {
    for host in hosts {
        eventually(&format!("h{asked} has the new address of h{host}"), || {
            let node = cluster.json(asked, &format!("node inspect h{host}"))?;
            let moved = node["addr"] == format!("198.18.0.10{host}:2377")
                && node["data_path_addr"] == format!("198.18.0.10{host}")
                && node["status"] == "ready";
            ensure!(moved, "{node}");
            Ok(())
        })?;
    }
    Ok(())
}

fn until_pings(cluster: &Cluster, from: usize, to: &str) -> Result<()> {
    let spec = PingSpec::once(to.parse::<IpAddr>()?);
    eventually("containers reach each other", || {
        let report = cluster
            .host(from)?
            .ping(Some(&format!("c{from}.web")), &spec)?;
        ensure!(report.lost == 0, "{report:?}");
        Ok(())
    })
}

fn manager_address_change_is_found() -> Result<()> {
    let cluster = Cluster::up(3)?;
    cluster.weft(1, "network create web")?;
    cluster.container(1, "web", "c1")?;
    let second = cluster.container(2, "web", "c2")?;
    cluster.settle(1)?;
    // The address changes while the agent runs.
    move_host(&cluster, 2)?;
    until_moved(&cluster, 1, &[2])?;
    until_managers(&cluster, 1, 3)?;
    until_managers(&cluster, 2, 3)?;
    until_pings(&cluster, 1, &second)?;
    // The address changes while the agent is stopped.
    cluster.host(3)?.kill_agent()?;
    move_host(&cluster, 3)?;
    cluster.start_agent(3)?;
    until_moved(&cluster, 1, &[3])?;
    until_managers(&cluster, 3, 3)?;
    cluster.weft(3, "network create more")?;
    cluster.refused(
        1,
        "node update h2 --advertise-addr 198.18.0.77",
        1,
        &["does not respond"],
    )?;
    cluster.refused(
        2,
        "node update self --advertise-addr 0.0.0.0",
        1,
        &["unspecified"],
    )
}

fn all_managers_change_address() -> Result<()> {
    let cluster = Cluster::up(4)?;
    cluster.weft(1, "network create web")?;
    cluster.container(1, "web", "c1")?;
    let fourth = cluster.container(4, "web", "c4")?;
    cluster.settle(1)?;
    let before = ready_endpoints(&cluster, 1)?;
    for host in 1..=4 {
        cluster.host(host)?.kill_agent()?;
    }
    for host in 1..=4 {
        move_host(&cluster, host)?;
        let names = "sed 's/198\\.18\\.0\\.\\([1-9]\\)\\b/198.18.0.10\\1/' /etc/hosts > /tmp/hosts; \
                     cat /tmp/hosts > /etc/hosts";
        cluster.sh(host, &["sh", "-c", names])?;
    }
    for host in 1..=4 {
        cluster.host(host)?.start_agent()?;
    }
    for host in 1..=4 {
        cluster.host(host)?.wait_ready(PATIENCE)?;
    }
    until_moved(&cluster, 1, &[1, 2, 3, 4])?;
    until_managers(&cluster, 2, 3)?;
    cluster.weft(4, "network create more")?;
    until_pings(&cluster, 1, &fourth)?;
    let after = ready_endpoints(&cluster, 3)?;
    ensure!(after == before, "{after} is not {before}");
    Ok(())
}
