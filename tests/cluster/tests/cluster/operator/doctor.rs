//! `weft doctor` on hosts with and without faults.

use std::io::Write;
use std::process::Stdio;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use weft_cluster_tests::cluster::{Cluster, options};
use weft_cluster_tests::weft::probe_exe;
use weft_cluster_tests::{PATIENCE, durations, eventually};

cases![
    network_faults_are_found,
    host_faults_are_found,
    warning_reaches_every_output
];

/// Time limit for a run of `weft doctor`, which also applies to ten nodes.
const LIMIT: Duration = Duration::from_secs(5);

/// Expected finding: its check, its node or `-`, and a part of its message.
pub(crate) type Expected<'a> = (&'a str, &'a str, &'a str);

pub(super) fn findings(cluster: &Cluster, host: usize) -> Result<Vec<Value>> {
    let started = Instant::now();
    let found = cluster.json(host, "doctor")?;
    durations::check("weft doctor", started.elapsed(), LIMIT)?;
    let found = found.as_array().context("no list")?;
    for finding in found {
        let remedy = finding["remedy"].as_str().unwrap_or_default();
        ensure!(!remedy.is_empty(), "{finding}");
    }
    Ok(found.clone())
}

fn are_found(cluster: &Cluster, host: usize, expected: &[Expected<'_>]) -> Result<()> {
    let matches = |finding: &Value, (check, node, says): &Expected<'_>| {
        let text = |field: &str| finding[field].as_str().unwrap_or("-");
        text("check") == *check && text("node") == *node && text("message").contains(says)
    };
    eventually(&format!("h{host} finds the planted faults"), || {
        let found = findings(cluster, host)?;
        for one in expected {
            let is_found = found.iter().any(|finding| matches(finding, one));
            ensure!(is_found, "{one:?} is not in {found:#?}");
        }
        Ok(())
    })
}

pub(super) fn is_healthy(cluster: &Cluster, host: usize) -> Result<()> {
    eventually(&format!("h{host} has no findings"), || {
        let found = findings(cluster, host)?;
        ensure!(found.is_empty(), "{found:#?}");
        Ok(())
    })
}

pub(super) fn shell(cluster: &Cluster, host: usize, command: &str) -> Result<()> {
    cluster.sh(host, &["sh", "-ec", command]).map(drop)
}

/// Adds a packet filter rule in a table of its own.
pub(super) fn filter(cluster: &Cluster, host: usize, hook: &str, rule: &str) -> Result<()> {
    let rules = format!("table inet mine {{ chain in {{ type filter hook {hook}; {rule}; }}; }}");
    cluster.sh(host, &["nft", &rules]).map(drop)
}

fn network_faults_are_found() -> Result<()> {
    let cluster = Cluster::up(4)?;
    for network in ["web", "db"] {
        cluster.weft(1, &format!("network create {network}"))?;
    }
    for host in 1..=3 {
        cluster.container(host, "web", &format!("c{host}"))?;
    }
    for host in 1..=4 {
        is_healthy(&cluster, host)?;
    }
    plant_on_paths(&cluster)?;
    // The MTU of a new path is probed at once, that of a known one only later.
    cluster.container(4, "web", "c4")?;
    let probe = probe_exe()?;
    let probe = probe.to_str().context("a path that is not UTF-8")?;
    let _listening = cluster.spawn(1, &[probe, "serve", "host", "7777"])?;
    eventually("a program listens on h1", || {
        cluster.client(1).tcp("127.0.0.1", 7777, 1)
    })?;
    cluster.weft(
        1,
        "service create shop --network web --publish 7777:80 --force",
    )?;
    // Addresses, routes and files of h1.
    cluster.sh(1, &["ip", "address", "add", "10.0.1.77/24", "dev", "lo"])?;
    cluster.sh(
        1,
        &["ip", "route", "add", "10.0.2.0/25", "via", "198.18.0.254"],
    )?;
    let save = "rm -f /etc/nftables.conf; nft list ruleset > /etc/nftables.conf";
    shell(&cluster, 1, save)?;
    shell(&cluster, 1, "echo nameserver 127.0.0.9 > /etc/resolv.conf")?;
    // The agent may apply the new name server after some queries.
    let ask = "while :; do dig +tries=1 +time=1 www.example >/dev/null; sleep 0.2; done";
    let _asking = cluster.spawn(1, &["weft", "exec", "c1", "--", "sh", "-c", ask])?;
    are_found(
        &cluster,
        1,
        &[
            ("tunnel", "h2", "from h2 (198.18.0.2) to h1"),
            ("tunnel", "h3", "from h1 (198.18.0.1) to h3"),
            ("tunnel", "h3", "likewise between h3 and h2, h4"),
            ("firewall", "h3", "4789/udp"),
            ("clock", "h4", "ahead of"),
            ("mtu", "h1", "h4"),
            ("published-port", "h1", "7777/tcp"),
            ("address-range", "-", "10.0.1.77/24"),
            ("address-range", "-", "route 10.0.2.0/25"),
            ("saved-ruleset", "-", "/etc/nftables.conf"),
            ("resolver", "-", "127.0.0.9"),
        ],
    )?;
    let to_h1 = "from h2 (198.18.0.2) to h1";
    let both = "(198.18.0.3), in both directions";
    are_found(
        &cluster,
        2,
        &[("tunnel", "h1", to_h1), ("tunnel", "h3", both)],
    )
}

/// Tunnels lose packets from h2 to h1 and from h3 to h2 on the path, and all packets to h3 in its firewall. The
/// path to h4 is narrow, and its clock is an hour ahead.
fn plant_on_paths(cluster: &Cluster) -> Result<()> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis();
    let ahead = (now + 3_600_000) % 86_400_000;
    weft_test_netns::tools::may_rewrite_packets()?;
    // All hosts of a lab have one clock. This changes the timestamp in ICMP replies within VXLAN (RFC 792).
    let clock = format!("ip saddr 198.18.0.4 udp dport 4789 @th,400,8 14 @th,528,32 set {ahead}");
    let lost = "ip saddr 198.18.0.2 udp dport 4789 drop";
    let both = format!("{lost}; {clock}");
    filter(cluster, 1, "prerouting priority -400", &both)?;
    let lost = "ip saddr 198.18.0.3 udp dport 4789 drop";
    filter(cluster, 2, "prerouting priority -400", lost)?;
    filter(cluster, 3, "input priority 0", "udp dport 4789 drop")?;
    let narrow = "add table netdev narrow; add chain netdev narrow in { type filter hook ingress \
                  device eth0 priority 0; }; add rule netdev narrow in meta length > 1400 drop";
    cluster.sh(4, &["nft", narrow]).map(drop)
}

/// The name server of a worker lies in the subnet of the ingress network. Only the worker's files show that, and
/// no periodic reconciliation reads them here.
fn warning_reaches_every_output() -> Result<()> {
    let cluster = Cluster::looking_again_every("1h")?;
    shell(&cluster, 2, "echo nameserver 10.0.0.200 > /etc/resolv.conf")?;
    let warning = eventually("the worker warns", || {
        let warnings = cluster.json(2, "status")?["warnings"].clone();
        let [warning]: [String; 1] = serde_json::from_value(warnings)?;
        Ok(warning)
    })?;
    let is_it = |finding: &Value| {
        let text = |field: &str| finding[field].as_str().unwrap_or_default();
        format!("{}; {}", text("message"), text("remedy")) == warning
    };
    let history = |host| cluster.weft(host, "events --since 1h --until now ingress");
    for host in [2, 1] {
        eventually("all outputs agree", || {
            let found = findings(&cluster, host)?;
            ensure!(found.iter().any(is_it), "{found:#?}");
            let listed = &cluster.json(host, "status")?["findings"];
            ensure!(*listed == Value::from(found), "{listed:#}");
            let history = history(host)?;
            ensure!(history.matches(&warning).count() == 1, "{history}");
            Ok(())
        })?;
    }
    shell(&cluster, 2, "echo nameserver 127.0.0.9 > /etc/resolv.conf")?;
    eventually("the manager records its end", || {
        let history = history(1)?;
        ensure!(history.contains("ingress warning cleared"), "{history}");
        Ok(())
    })
}

fn host_faults_are_found() -> Result<()> {
    let cluster = Cluster::with(&options(4)?.without_agents())?;
    // A small disk, and a kernel without IPv6.
    shell(
        &cluster,
        1,
        "mount -t tmpfs -o size=100m small /var/lib/weft",
    )?;
    shell(&cluster, 1, "mount -t tmpfs none /proc/sys/net/ipv6")?;
    let start = |host: usize| -> Result<()> {
        cluster.host(host)?.start_agent()?;
        Ok(cluster.host(host)?.wait_ready(PATIENCE)?)
    };
    for host in 1..=4 {
        start(host)?;
    }
    cluster.weft(1, "init --cert-expiry 10s")?;
    let token = cluster.weft(1, "token manager -q")?;
    for host in 2..=3 {
        cluster.weft(host, &format!("join --token {} 198.18.0.1", token.trim()))?;
    }
    are_found(
        &cluster,
        1,
        &[("disk", "-", "/var/lib/weft"), ("kernel", "-", "ipv6")],
    )?;
    are_found(&cluster, 4, &[("membership", "-", "not in a cluster")])?;

    copy_identity(&cluster, 3, 4)?;
    start(4)?;
    are_found(&cluster, 4, &[("identity", "-", "copy of the identity")])?;

    cluster.host(3)?.kill_agent()?;
    filter(&cluster, 2, "input priority 0", "udp dport 2377 drop")?;
    are_found(&cluster, 3, &[("agent", "-", "")])?;
    are_found(&cluster, 2, &[("firewall", "h2", "2377/udp")])?;
    are_found(
        &cluster,
        1,
        &[
            ("control-port", "h2", "198.18.0.2:2377"),
            ("control-port", "h3", "198.18.0.3:2377"),
            ("quorum", "-", "1 of 3 managers"),
        ],
    )?;
    // The certificate of h2 may expire in the same minute.
    eventually("h1 finds the expired certificate", || {
        let found = findings(&cluster, 1)?;
        let is_it =
            |it: &Value| it["cause"] == "certificate" && it["nodes"].to_string().contains("h3");
        ensure!(found.iter().any(is_it), "{found:#?}");
        Ok(())
    })
}

/// Stops the agent of host `to` and gives it the state of host `from`, like a cloned disk.
fn copy_identity(cluster: &Cluster, from: usize, to: usize) -> Result<()> {
    const STATE: &str = "/var/lib/weft";
    cluster.host(to)?.stop_agent()?;
    let state = cluster.host(from)?.run(&["tar", "-C", STATE, "-c", "."])?;
    let mut unpack = cluster.host(to)?.command("tar");
    unpack.args(["-C", STATE, "-x"]).stdin(Stdio::piped());
    let mut unpack = unpack.spawn()?;
    let mut input = unpack.stdin.take().context("no input")?;
    input.write_all(&state.stdout)?;
    drop(input);
    let unpacked = unpack.wait()?;
    ensure!(unpacked.success(), "{unpacked}");
    Ok(())
}
