//! `weft doctor` finds one fault at a time, and its remedy works.

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use serde_json::Value;
use weft_cluster_tests::cluster::{Cluster, options};
use weft_cluster_tests::weft::probe_exe;
use weft_cluster_tests::{PATIENCE, eventually};
use weft_lab::LabOptions;

use super::doctor::{Expected, filter, findings, is_healthy, shell};
use crate::encryption::secret::{PORT, encrypted, options_with, protected};

cases![
    damaged_store_is_one_finding,
    path_faults_are_told_apart,
    blocked_esp_is_found_with_ports,
    data_path_faults_are_named,
    stalled_dataplane_is_replaced,
    backends_without_server_are_found,
    closed_ports_of_ufw_are_found,
];

/// Waits until a host has exactly these findings. Returns them in the same order.
pub(crate) fn finds_only(
    cluster: &Cluster,
    host: usize,
    expected: &[Expected<'_>],
) -> Result<Vec<Value>> {
    eventually(&format!("h{host} finds only {expected:?}"), || {
        let found = findings(cluster, host)?;
        ensure!(found.len() == expected.len(), "{found:#?}");
        let find = |(check, node, says): &Expected<'_>| {
            let is_it = |it: &&Value| {
                let text = |field: &str| it[field].as_str().unwrap_or("-");
                text("check") == *check && text("node") == *node && text("message").contains(says)
            };
            let one = found.iter().find(is_it).cloned();
            one.with_context(|| format!("{found:#?}"))
        };
        expected.iter().map(find).collect()
    })
}

/// Runs the first command in a finding's remedy.
pub(super) fn follow_remedy(cluster: &Cluster, host: usize, finding: &Value) -> Result<()> {
    let remedy = finding["remedy"].as_str().unwrap_or_default();
    let command = remedy.strip_prefix("allow them with: ");
    let command = command.or_else(|| remedy.split('\'').nth(1));
    shell(cluster, host, command.context("no command")?)
}

/// Drops packets before a host's firewall sees them, like the network.
pub(super) fn drop_on_path(cluster: &Cluster, host: usize, packets: &str) -> Result<()> {
    shell(
        cluster,
        host,
        "nft add table inet mine; nft delete table inet mine",
    )?;
    let rule = format!("{packets} drop");
    filter(cluster, host, "prerouting priority -400", &rule)
}

pub(super) fn manager_and_worker() -> Result<LabOptions> {
    let mut options = options(2)?;
    options.managers = 1;
    Ok(options)
}

fn path_faults_are_told_apart() -> Result<()> {
    let cluster = encrypted(&manager_and_worker()?)?;
    is_healthy(&cluster, 1)?;
    // Drops probes of the first burst only.
    let brief = "udp dport 4789 numgen inc mod 100000 60-200 numgen inc mod 3 0";
    drop_on_path(&cluster, 1, brief)?;
    let said = cluster.weft(1, "doctor")?;
    ensure!(!said.contains("of 168 test packets"), "{said}");
    finds_blocked_esp(&cluster)?;

    let some = "udp dport { 4500, 4789 } numgen random mod 10 < 3";
    drop_on_path(&cluster, 1, "udp dport 4789 numgen random mod 10 < 3")?;
    finds_only(
        &cluster,
        1,
        &[("packet-loss", "h2", "% of 168 test packets")],
    )?;
    drop_on_path(&cluster, 1, some)?;
    let lossy = ["VXLAN", "ESP"].map(|says| ("packet-loss", "h2", says));
    finds_only(&cluster, 1, &lossy)?;
    for host in 1..=2 {
        drop_on_path(&cluster, host, "udp dport 9")?;
    }

    shell(&cluster, 1, "ip route add blackhole 198.18.0.2/31")?;
    let found = finds_only(&cluster, 1, &[("route", "h2", "blackhole 198.18.0.2/31")])?;
    follow_remedy(&cluster, 1, &found[0])?;
    is_healthy(&cluster, 1)
}

fn blocked_esp_is_found_with_ports() -> Result<()> {
    let cluster = encrypted(&options_with(2, PORT)?)?;
    is_healthy(&cluster, 1)?;
    finds_blocked_esp(&cluster)
}

/// Blocks ESP to h2, then also to h1, while the containers are idle.
fn finds_blocked_esp(cluster: &Cluster) -> Result<()> {
    drop_on_path(cluster, 2, "udp dport 4500")?;
    let lost = "(4500/udp) are lost from h1 (198.18.0.1) to h2";
    finds_only(cluster, 1, &[("encryption", "h2", lost)])?;
    finds_only(cluster, 2, &[("encryption", "h1", lost)])?;
    eventually("the agent's own tests find it", || {
        let status = cluster.weft(1, "status")?;
        ensure!(status.contains(lost), "{status}");
        Ok(())
    })?;
    drop_on_path(cluster, 1, "udp dport 4500")?;
    finds_only(cluster, 1, &[("encryption", "h2", "in both directions")])?;
    drop_on_path(cluster, 2, "udp dport 9")
}

fn probe() -> Result<String> {
    Ok(probe_exe()?.display().to_string())
}

fn stop_dataplane(cluster: &Cluster, host: usize) -> Result<()> {
    let pid = &cluster.json(host, "status")?["dataplane"]["pid"];
    shell(cluster, host, &format!("kill -STOP {pid}"))
}

fn is_reached(cluster: &Cluster) -> Result<()> {
    let ping = || cluster.weft(1, "exec a -- ping -c 1 -W 1 b");
    eventually("a reaches b by its name", ping).map(drop)
}

fn data_path_faults_are_named() -> Result<()> {
    crate::encryption::secret::may_make_devices()?;
    let cluster = Cluster::up(2)?;
    let probe = probe()?;
    let holder = cluster.spawn(1, &[&probe, "bind", "udp", "0.0.0.0:4500"])?;
    let is_held = "ss -uln sport = :4500 | grep 4500";
    eventually("the port is held", || shell(&cluster, 1, is_held))?;
    cluster.weft(1, "network create web --encrypted")?;
    cluster.container(1, "web", "a")?;
    cluster.container(2, "web", "b")?;
    finds_only(&cluster, 1, &[("port", "-", "probe uses port 4500/udp")])?;
    holder.stop(Signal::SIGTERM)?;
    protected(&cluster, 1, 1)?;

    stop_dataplane(&cluster, 1)?;
    let found = finds_only(&cluster, 1, &[("data-plane", "-", "does not respond")])?;
    follow_remedy(&cluster, 1, &found[0])?;
    is_reached(&cluster)?;
    is_healthy(&cluster, 1)
}

/// The stalled process holds the device and the port that its successor needs. The agent of h1 finds it at its
/// start, that of h2 while it runs.
fn stalled_dataplane_is_replaced() -> Result<()> {
    let cluster = encrypted(&options(2)?)?;
    stop_dataplane(&cluster, 1)?;
    stop_dataplane(&cluster, 2)?;
    let host = cluster.host(1)?;
    host.kill_agent()?;
    host.start_agent()?;
    host.wait_ready(PATIENCE)?;
    is_reached(&cluster)?;
    let process = &cluster.json(2, "status")?["dataplane"];
    ensure!(process["lost"] == 1, "{process}");
    Ok(())
}

fn backends_without_server_are_found() -> Result<()> {
    let cluster = Cluster::with(&manager_and_worker()?)?;
    cluster.weft(1, "network create web")?;
    let create = "service create shop --network web --publish 8080:80 --publish 8080:80/udp";
    cluster.weft(1, create)?;
    cluster.weft(1, "service create dns --network web --publish 8053:53/udp")?;
    cluster.backend(1, "web", "good", 80, "--service shop")?;
    let run = "run --network web --detach --name";
    let probe = probe()?;
    let local = format!("{probe} bind tcp 127.0.0.1:80");
    cluster.weft(1, &format!("{run} local --service shop -- {local}"))?;
    cluster.weft(2, &format!("{run} idle --service dns -- sleep infinity"))?;
    let expected = [
        (
            "h1",
            "local of service shop listens on port 80/tcp only at the loopback",
        ),
        ("h1", "local of service shop does not listen on port 80/udp"),
        ("h2", "idle of service dns does not listen on port 53/udp"),
    ];
    let expected = expected.map(|(node, says)| ("published-port", node, says));
    for host in 1..=2 {
        finds_only(&cluster, host, &expected)?;
    }
    cluster.weft(1, "detach local --force")?;
    let address = cluster.address(2, "idle")?;
    let server = format!("weft exec idle -- {probe} bind udp {address}:53");
    let _server = cluster.spawn(2, &server.split(' ').collect::<Vec<_>>())?;
    is_healthy(&cluster, 1)
}

fn closed_ports_of_ufw_are_found() -> Result<()> {
    let cluster = Cluster::up(1)?;
    shell(&cluster, 1, include_str!("../services/firewalls/ufw.sh"))?;
    let close = "ufw delete allow 2377/udp; ufw delete allow 4789/udp; ufw allow 60000:61000/udp";
    shell(&cluster, 1, close)?;
    let both = "drops tunnels (4789/udp) and other agents (2377/udp)";
    let found = finds_only(&cluster, 1, &[("firewall", "h1", both)])?;
    follow_remedy(&cluster, 1, &found[0])?;
    is_healthy(&cluster, 1)?;

    shell(&cluster, 1, "ufw prepend deny 4000:5000/udp")?;
    let found = finds_only(&cluster, 1, &[("firewall", "h1", "tunnels (4789/udp):")])?;
    follow_remedy(&cluster, 1, &found[0])?;
    is_healthy(&cluster, 1)?;

    // The cluster does not use IPv6, which this rule leaves closed.
    let restrict = "ufw delete allow 2377/udp; ufw allow from 198.18.0.0/24 to any port 2377";
    shell(&cluster, 1, restrict)?;
    is_healthy(&cluster, 1)?;

    let legacy =
        "iptables-legacy -A INPUT -p udp --dport 5353 -j ACCEPT; iptables-legacy -P INPUT DROP";
    shell(&cluster, 1, legacy)?;
    finds_only(&cluster, 1, &[("firewall", "h1", both)]).map(drop)
}

fn damaged_store_is_one_finding() -> Result<()> {
    let cluster = Cluster::up(3)?;
    cluster.host(3)?.stop_agent()?;
    shell(&cluster, 3, "truncate -s 1000 /var/lib/weft/raft.redb")?;
    cluster.start_agent(3)?;
    for (host, node) in [(1, "h3"), (2, "h3"), (3, "-")] {
        let found = finds_only(&cluster, host, &[("store", node, "raft.redb is damaged")])?;
        ensure!(
            found[0]["remedy"].to_string().contains("weft rejoin"),
            "{found:#?}"
        );
    }
    let status = cluster.weft(3, "status")?;
    ensure!(status.matches("is damaged").count() == 1, "{status}");
    cluster.weft(3, "rejoin")?;
    is_healthy(&cluster, 1)
}
