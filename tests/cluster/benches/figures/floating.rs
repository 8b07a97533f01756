//! Floating IPs: the outage after the loss of the holder, beside keepalived, and moves without a cause.

use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use weft_cluster_tests::cluster::{Cluster, OUTSIDE, Running, options};
use weft_cluster_tests::eventually;
use weft_cluster_tests::floating::FLOATING;
use weft_cluster_tests::talk::Talk;
use weft_cluster_tests::weft::probe_exe;
use weft_lab::Cable;

use crate::alarms::under_load;
use crate::table::Table;

const HOSTS: [usize; 3] = [1, 2, 3];
const LOSSES: u32 = 20;
/// Only the settings that have no default.
const KEEPALIVED: &str =
    "vrrp_instance v {\n interface eth0\n virtual_router_id 51\n virtual_ipaddress {\n";
/// Drops 2 % of the frames that a host receives.
const LOSS: &str = "add table netdev loss; \
                    add chain netdev loss in { type filter hook ingress device eth0 priority 0; }; \
                    add rule netdev loss in numgen random mod 100 < 2 drop";

/// Starts a cluster with a floating IP. A fourth host has the only backend, and is no candidate.
fn with_weft() -> Result<Cluster> {
    let cluster = Cluster::up(4)?;
    cluster.weft(1, "network create app")?;
    cluster.weft(1, "service create web --network app --publish 8080:80")?;
    cluster.backend(4, "app", "b", 80, "--service web")?;
    cluster.weft(
        1,
        &format!("floating-ip create {FLOATING} --node h1 --node h2 --node h3"),
    )?;
    cluster.settle(1)?;
    Ok(cluster)
}

/// Starts hosts without weft, each with keepalived and a server.
fn with_keepalived() -> Result<(Vec<Running>, Cluster)> {
    let cluster = Cluster::with(&options(HOSTS.len())?.without_cluster().without_agents())?;
    let mut programs = Vec::new();
    for host in HOSTS {
        let settings = format!("{KEEPALIVED}{FLOATING}/24\n }}\n}}\n");
        std::fs::write(cluster.file(host, "/run/keepalived.conf")?, settings)?;
        programs.push(cluster.spawn(
            host,
            &[&probe_exe()?.to_string_lossy(), "serve", "b", "8080"],
        )?);
        programs.push(cluster.spawn(
            host,
            &[
                "keepalived",
                "--dont-fork",
                "--use-file=/run/keepalived.conf",
            ],
        )?);
    }
    Ok((programs, cluster))
}

/// Measures the time between an outside client's last connection through a host that fails and its next one.
pub(crate) fn failover(table: &mut Table) -> Result<()> {
    let version = Command::new("keepalived").arg("--version").output();
    let version = version
        .context("there is no keepalived; Debian has it")?
        .stderr;
    let version = String::from_utf8_lossy(&version);
    let (weft, (_programs, peer)) = (with_weft()?, with_keepalived()?);
    let (mut own, mut of_peer) = (Vec::new(), Vec::new());
    for turn in 0..LOSSES {
        // The losses cover all phases of keepalived's advertisements.
        let delay = Duration::from_secs(1) * turn / LOSSES;
        own.push(outage(&weft, delay)?);
        of_peer.push(outage(&peer, delay)?);
    }
    let name = "holder lost, until a client is served";
    table.times(&format!("{name}: weft"), &own);
    table.times(
        &format!("{name}: {}", version.lines().next().unwrap_or_default()),
        &of_peer,
    );
    Ok(())
}

/// Cuts the holder off without a loss of carrier, like a crash for the other hosts.
fn outage(cluster: &Cluster, delay: Duration) -> Result<Duration> {
    let holder = cluster.holder(FLOATING)?;
    let mut client = Talk::start(cluster, OUTSIDE, &[], &["outage", FLOATING, "8080"])?;
    sleep(Duration::from_secs(1) + delay);
    ensure!(
        cluster.holders(FLOATING)? == [holder],
        "the address has moved early"
    );
    cluster.host(holder)?.set_cable(Cable::Silent)?;
    let millis = client.line()?.parse()?;
    cluster.host(holder)?.set_cable(Cable::In)?;
    cluster.holder(FLOATING)?;
    if cluster.host(holder)?.agent()?.is_some() {
        eventually("the host is back", || cluster.settle(holder))?;
    }
    Ok(Duration::from_millis(millis))
}

/// Counts the changes of the hosts' addresses under loss and load.
pub(crate) fn false_moves(table: &mut Table) -> Result<()> {
    let cluster = with_weft()?;
    for host in 1..=4 {
        cluster.sh(host, &["nft", LOSS])?;
    }
    let monitors = HOSTS.map(|host| cluster.spawn(host, &["ip", "-o", "monitor", "address"]));
    let ((), during) = under_load(|duration| {
        sleep(duration);
        Ok(())
    })?;
    let mut changes = 0;
    for monitor in monitors {
        changes += monitor?
            .stop(Signal::SIGTERM)?
            .stdout
            .matches(FLOATING)
            .count();
    }
    cluster.holder(FLOATING)?;
    let name = format!("additions and removals of a floating IP at 2 % loss, {during}");
    table.add(&name, changes.to_string(), "", String::new());
    Ok(())
}
