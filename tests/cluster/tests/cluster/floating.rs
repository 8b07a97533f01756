//! Floating IPs: failures, planned moves, mistakes, and ports on one address.

mod commands;
mod failures;
mod fitness;
mod ports;

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::{Cluster, OUTSIDE};
use weft_cluster_tests::eventually;
use weft_cluster_tests::floating::FLOATING;

/// Test cases of this folder.
pub(crate) const CASES: &[&[crate::Case]] = &[
    commands::CASES,
    failures::CASES,
    fitness::CASES,
    ports::CASES,
];

const FLOATING6: &str = "fd00:18::100";
const BOTH: [&str; 2] = [FLOATING, FLOATING6];

/// Starts a manager and two workers with both IP versions.
fn hosts() -> Result<Cluster> {
    let cluster = Cluster::unformed(3)?;
    for host in [1, 2, 3, OUTSIDE] {
        let own = format!("fd00:18::a{host}/64");
        cluster.sh(
            host,
            &["ip", "address", "add", &own, "dev", "eth0", "nodad"],
        )?;
    }
    cluster.form(1, 3)?;
    cluster.weft(1, "network create app")?;
    Ok(cluster)
}

/// Adds a service on port 8080 with backends on these hosts, and both floating IPs, which h1 holds.
fn site(backends: &[usize]) -> Result<Cluster> {
    let cluster = hosts()?;
    cluster.weft(
        1,
        "service create web --network app --publish 8080:80 --publish 8080:80/udp",
    )?;
    for host in backends {
        cluster.backend(*host, "app", &format!("b{host}"), 80, "--service web")?;
    }
    for address in BOTH {
        cluster.weft(1, &format!("floating-ip create {address} --node h1"))?;
        cluster.weft(1, &format!("floating-ip update {address} --all-nodes"))?;
    }
    cluster.settle(1)?;
    ensure!(served(&cluster)? == [1, 1]);
    Ok(cluster)
}

/// Waits until each address has one holder, and an outside client is served there. Returns the holders.
fn served(cluster: &Cluster) -> Result<[usize; 2]> {
    let holder = |address| {
        eventually(&format!("{address} answers"), || answers(cluster, address))?;
        cluster.holder(address)
    };
    Ok([holder(FLOATING)?, holder(FLOATING6)?])
}

/// Fails unless the backends answer an outside client, and see its address.
fn answers(cluster: &Cluster, address: &str) -> Result<()> {
    let answers = cluster.client(OUTSIDE).tcp(address, 8080, 4)?;
    let is_client = |peer: String| ["198.18.0.254", "fd00:18::a0"].contains(&&*peer);
    ensure!(
        answers.iter().all(|it| is_client(it.peer.to_string())),
        "{answers:?}"
    );
    Ok(())
}

/// Waits until the output of a command contains a text, whatever its exit status.
fn shows(cluster: &Cluster, host: usize, command: &str, text: &str) -> Result<()> {
    eventually(&format!("{command} on h{host} shows `{text}`"), || {
        let shown = cluster.try_weft(host, command)?.stdout;
        ensure!(shown.contains(text), "{shown}");
        Ok(())
    })
}
