//! Clusters with agents of two versions, and locked managers.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use weft_cluster_tests::cluster::{Cluster, options};
use weft_cluster_tests::ping::steady;
use weft_cluster_tests::{eventually, kernel};
use weft_lab::PingSpec;

use super::create_eventually;

cases![mixed_versions_interoperate, locked_manager_waits_for_key,];

const CONFIG: &str = "/etc/weft/weft.toml";
/// Needs the newest protocol.
const WIDE: &str = "service create wide --network web --publish 10000-11100:10000-11100";

fn restart(cluster: &Cluster, host: usize) -> Result<()> {
    cluster.host(host)?.kill_agent()?;
    cluster.start_agent(host)
}

fn older(cluster: &Cluster, host: usize) -> Result<()> {
    let write = format!("echo 'protocol = 14' >{CONFIG}");
    cluster.sh(host, &["sh", "-c", &write]).map(drop)
}

fn newer(cluster: &Cluster, host: usize) -> Result<()> {
    cluster.sh(host, &["sh", "-c", &format!(": >{CONFIG}")])?;
    restart(cluster, host)
}

/// Upgrades a cluster node by node; two of three managers and the worker start with an older version.
fn mixed_versions_interoperate() -> Result<()> {
    let mut options = options(4)?.without_cluster();
    options.agent_args = vec!["--config".to_owned(), CONFIG.to_owned()];
    options.agents = false;
    let cluster = Cluster::with(&options)?;
    cluster.sh(1, &["sh", "-c", &format!(": >{CONFIG}")])?;
    for host in 2..=4 {
        older(&cluster, host)?;
    }
    for host in 1..=4 {
        cluster.start_agent(host)?;
    }
    cluster.weft(1, "init")?;
    for (host, role) in [(2, "manager"), (3, "manager"), (4, "worker")] {
        let token = cluster.weft(1, &format!("token {role} -q"));
        if host == 2 {
            // An older node cannot join a cluster that has only newer ones.
            let join = format!("join --token {} 198.18.0.1", token?.trim());
            cluster.refused(2, &join, 1, &["protocol 15", "install the version"])?;
            // An upgraded cluster was created by an older version.
            cluster.weft(1, "leave --force")?;
            older(&cluster, 1)?;
            restart(&cluster, 1)?;
            cluster.weft(1, "init")?;
            let token = cluster.weft(1, "token manager -q")?;
            cluster.weft(2, &format!("join --token {} 198.18.0.1", token.trim()))?;
            continue;
        }
        cluster.weft(host, &format!("join --token {} 198.18.0.1", token?.trim()))?;
    }
    cluster.weft(4, "network create web")?;
    cluster.container(1, "web", "a")?;
    let there: IpAddr = cluster.container(4, "web", "b")?.parse()?;
    cluster.settle(1)?;
    let ping = PingSpec::once(there).endless(10_000);
    let ping = cluster.host(1)?.start_ping(Some("a.web"), &ping)?;
    kernel::flowing(&cluster, 1, "web")?;

    for host in 1..=4 {
        // Features that some nodes do not support yet are rejected on every manager.
        let asked = 1 + host % 3;
        cluster.refused(asked, WIDE, 1, &["upgrade"])?;
        newer(&cluster, host)?;
        create_eventually(&cluster, 1 + host % 4, &format!("after-{host}"))?;
        cluster.settle(host)?;
    }
    eventually("all are upgraded", || cluster.weft(2, WIDE))?;
    cluster.settle(1)?;
    steady(&ping.finish()?, 0)
}

fn unlock(cluster: &Cluster, host: usize, key: &str) -> Result<weft_cluster_tests::cluster::Ran> {
    let typed = format!("echo '{}' | weft unlock", key.trim());
    cluster.run(host, &["sh", "-c", &typed])
}

fn locked_manager_waits_for_key() -> Result<()> {
    let cluster = Cluster::unformed(2)?;
    let said = cluster.weft(1, "init --autolock")?;
    let key = cluster.weft(1, "unlock-key -q")?;
    ensure!(said.contains(key.trim()), "{said} does not contain {key}");
    let token = cluster.weft(1, "token worker -q")?;
    cluster.weft(2, &format!("join --token {} 198.18.0.1", token.trim()))?;
    cluster.weft(1, "network create web")?;
    cluster.container(1, "web", "a")?;
    let there: IpAddr = cluster.container(2, "web", "b")?.parse()?;
    cluster.settle(1)?;
    let ping = PingSpec::once(there).endless(10_000);
    let ping = cluster.host(1)?.start_ping(Some("a.web"), &ping)?;
    kernel::flowing(&cluster, 1, "web")?;

    restart(&cluster, 1)?;
    let status = cluster.json(1, "status")?;
    ensure!(status["locked"] == true, "{status}");
    cluster.refused(1, "network ls", 1, &["locked", "weft unlock"])?;
    cluster.refused(1, "init", 1, &["already"])?;
    for file in ["node.key", "seal.key"] {
        let begins = format!("head -c 11 /var/lib/weft/{file}");
        let begins = cluster.sh(1, &["sh", "-c", &begins])?;
        ensure!(begins == "weft locked", "{file} begins with {begins:?}");
    }
    let last = key.trim().chars().last().context("an empty key")?;
    let other = if last == 'a' { 'q' } else { 'a' };
    let wrong = format!("{}{other}", &key.trim()[..key.trim().len() - 1]);
    unlock(&cluster, 1, &wrong)?.is_refused("an incorrect key", 1, &["wrong unlock key"])?;
    unlock(&cluster, 1, "secret")?.is_refused("no key", 1, &["WFKEY-1-"])?;
    unlock(&cluster, 1, &key)?;
    create_eventually(&cluster, 2, "later")?;
    cluster.settle(1)?;
    unlock(&cluster, 1, &key)?.is_refused("a second time", 1, &["not locked"])?;

    let next = cluster.weft(1, "unlock-key --rotate -q")?;
    restart(&cluster, 1)?;
    unlock(&cluster, 1, &key)?.is_refused("the former key", 1, &["rotated"])?;
    unlock(&cluster, 1, &next)?;
    create_eventually(&cluster, 2, "last")?;
    cluster.refused(2, "unlock-key", 1, &["managers"])?;
    cluster.weft(1, "unlock-key --remove")?;
    cluster.refused(1, "unlock-key", 1, &["no unlock key", "--rotate"])?;
    restart(&cluster, 1)?;
    // It needs no key now.
    create_eventually(&cluster, 2, "without-key")?;
    steady(&ping.finish()?, 0)
}
