//! Repair of weft's objects in a host's own namespace after external changes. Kernel notifications must
//! trigger it, because the periodic comparison runs every hour only. Objects of other programs remain
//! unchanged.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use weft_cluster_tests::cluster::{Cluster, OUTSIDE};
use weft_cluster_tests::eventually;

cases![
    host_objects_are_restored,
    encryption_rules_are_restored,
    endpoints_are_restored,
    own_changes_compare_no_other_endpoint
];

/// External changes to weft's objects.
const HARM: &[&str] = &[
    "ip rule del pref 199",
    "ip -6 rule del pref 199",
    "ip route flush table all proto 119",
    "ip addr flush dev weft-gw",
    "ip link set weft-gw down",
    "ip link del weft-gw",
    "ip link del wf-ingress",
    "echo 0 > /proc/sys/net/ipv4/conf/weft-gw/forwarding",
    "echo 0 > /proc/sys/net/ipv4/ip_forward",
    "ip rule add pref 519 fwmark 0x1010 goto 774 proto 119",
];

/// Objects of the same kinds that belong to other programs.
const FOREIGN: &str = "ip link add other0 type veth peer name other1 && ip link set other0 up && \
     ip addr add 203.0.113.1/24 dev other0 && ip rule add pref 5000 to 203.0.113.0/24 table 77 && \
     ip route add blackhole 203.0.113.0/24 table 77 && nft add table inet other";

/// Lists weft's and the other programs' objects. Omits what differs after a repair: indexes,
/// link-local addresses and the order of output.
const SHOW: &str = "ip rule; ip -6 rule; ip route show table all proto 119; \
     ip -6 route show table all proto 119; ip route show table 77; nft list tables; \
     for dev in weft-gw wf-ingress other0; do ip -br addr show dev $dev | sed 's/@[^ ]*//' | \
     tr -s ' ' '\\n' | grep -v '^fe80::42:' | sort; done; \
     cat /proc/sys/net/ipv4/conf/weft-gw/forwarding /proc/sys/net/ipv4/ip_forward";

fn host_objects_are_restored() -> Result<()> {
    let cluster = Cluster::looking_again_every("1h")?;
    shop(&cluster)?;
    cluster.sh(1, &["sh", "-c", FOREIGN])?;
    let show = || cluster.sh(1, &["sh", "-c", SHOW]);
    let asks = || cluster.client(OUTSIDE).tcp("198.18.0.1", 8080, 4);
    // A new device takes a moment to come up.
    let before = eventually("the host's state is stable", || {
        let before = show()?;
        ensure!(before.contains("weft-gw") && !before.contains("tentative"));
        ensure!(asks()?.len() == 4);
        ensure!(show()? == before, "{before}");
        Ok(before)
    })?;
    for harm in HARM {
        let known = repairs(&cluster)?;
        cluster.sh(1, &["sh", "-c", harm])?;
        let started = Instant::now();
        eventually(&format!("`{harm}` is repaired"), || {
            let after = show()?;
            ensure!(after == before, "{after} instead of {before}");
            Ok(())
        })?;
        println!("    `{harm}`: {:?}", started.elapsed());
        told(&cluster, known)?;
    }
    ensure!(asks()?.len() == 4);

    // The namespace of the bridge that connects the containers' gateway interfaces.
    let hub = |command: &str| {
        let command = format!("nsenter --net=/run/weft/gateway {command}");
        cluster.sh(1, &["sh", "-c", &command])
    };
    let show = || -> Result<String> { Ok(hub("ip -br link")? + &hub("bridge link")?) };
    let before = show()?;
    let mut links = before.split(['@', ' ', '\n']);
    let leg = links.find(|name| name.starts_with("wfg"));
    let leg = leg.context("no gateway interface")?;
    for harm in ["down", "nomaster"] {
        hub(&format!("ip link set {leg} {harm}"))?;
        eventually(&format!("{harm} is repaired"), || {
            let after = show()?;
            ensure!(after == before, "{after} instead of {before}");
            Ok(())
        })?;
    }
    Ok(())
}

/// Starts a published service with a backend on each host. Returns the prefix of commands in h1's sandbox.
fn shop(cluster: &Cluster) -> Result<String> {
    cluster.weft(1, "network create web")?;
    cluster.weft(1, "service create shop --network web --publish 8080:80")?;
    cluster.backend(1, "web", "b1", 80, "--service shop")?;
    cluster.backend(2, "web", "b2", 80, "--service shop")?;
    cluster.settle(1)?;
    let shown = cluster.json(1, "network inspect web")?;
    let id = shown["id"].as_str().context("no id")?;
    Ok(format!("nsenter --net=/run/weft/netns/{id}"))
}

/// Most of these notifications lead to a comparison of one endpoint only.
fn endpoints_are_restored() -> Result<()> {
    let cluster = Cluster::looking_again_every("1h")?;
    let sandbox = shop(&cluster)?;
    let on = |script: &str| cluster.sh(1, &["sh", "-ec", script]);
    let port = on(&format!("{sandbox} ip -br link | grep -o '^wf[a-z0-9]*'"))?;
    let port = port.trim();
    let remote = cluster.json(1, "endpoint inspect b2")?;
    let mac = remote["mac"].as_str().context("no MAC address")?;
    let show = || {
        on(&format!(
            "{sandbox} ip -d link show {port} | grep -oE 'mtu [0-9]+|master br0|state UP|learning o[nf]|alias .*'
            {sandbox} bridge fdb | grep '^02:42' | sort; weft exec b1 -- ip -br -4 address | sed 's/@[^ ]* *//' | sort"
        ))
    };
    let before = show()?;
    let in_sandbox = [
        format!("ip link set {port} down"),
        format!("ip link set {port} nomaster"),
        format!("ip link set {port} mtu 1200"),
        format!("ip link set {port} alias other"),
        format!("ip link set dev {port} type bridge_slave learning on"),
        format!("ip link del {port}"),
        format!("bridge fdb del {mac} dev vxlan0 self"),
    ];
    let harms = in_sandbox.iter().map(|harm| format!("{sandbox} {harm}"));
    let in_container = ["ip link del wfgw", "ip address flush dev wfgw"];
    for harm in harms.chain(in_container.map(|harm| format!("weft exec b1 -- {harm}"))) {
        on(&harm)?;
        let started = Instant::now();
        eventually(&format!("`{harm}` is repaired"), || {
            let after = show()?;
            ensure!(after == before, "{after} instead of {before}");
            Ok(())
        })?;
        println!("    `{harm}`: {:?}", started.elapsed());
    }
    eventually("both backends answer", || {
        let answers = cluster.client(OUTSIDE).tcp("198.18.0.1", 8080, 4)?;
        ensure!(answers.len() == 4);
        Ok(())
    })
}

/// The kernel does not report the change of the witness, so only a comparison of the whole sandbox reverts it.
fn own_changes_compare_no_other_endpoint() -> Result<()> {
    /// Longer than the monitor defers a comparison.
    const DEFERRAL: Duration = Duration::from_secs(7);
    let verbose = ["--log-level", "info,weft_overlay::drift=debug"];
    let cluster = Cluster::looking_again_with("1h", &verbose)?;
    let sandbox = shop(&cluster)?;
    let on = |script: &str| cluster.sh(1, &["sh", "-ec", &format!("{sandbox} {script}")]);
    // The bridge reports the tunnel again after its forward delay of 15 s.
    std::thread::sleep(Duration::from_secs(15) + DEFERRAL);
    on("nft add chain bridge weft-sources witness")?;
    let is_reverted = || on("nft list chain bridge weft-sources witness").is_err();
    for host in 1..=2 {
        cluster.backend(host, "web", &format!("new{host}"), 80, "--service shop")?;
    }
    cluster.weft(1, "service create other --network web --publish 8081:80")?;
    cluster.weft(2, "detach new2")?;
    cluster.settle(1)?;
    std::thread::sleep(DEFERRAL);
    ensure!(
        !is_reverted(),
        "the agent has compared the sandbox:\n{}",
        cluster.host(1)?.log_tail(20).join("\n")
    );
    on("ip link set br0 mtu 1300")?;
    eventually("another program's change is compared", || {
        ensure!(is_reverted());
        Ok(())
    })?;
    // Ports have random addresses. The lowest one must not become the bridge's, which would count as a change.
    on("ip link set vxlan0 address 02:00:00:00:00:01")?;
    let bridge = on("ip -br link show br0")?;
    ensure!(!bridge.contains("02:00:00:00:00:01"), "{bridge}");
    Ok(())
}

/// Lists the rules and routes that block clear text of encrypted networks.
const SHOW_CLOSED: &str = "ip rule | grep 'proto 121'; ip route show table all proto 121";

fn encryption_rules_are_restored() -> Result<()> {
    crate::encryption::secret::may_make_devices()?;
    let cluster = Cluster::looking_again_every("1h")?;
    cluster.weft(1, "network create web --encrypted")?;
    for (host, name) in [(1, "a"), (2, "b")] {
        cluster.container(host, "web", name)?;
    }
    cluster.settle(1)?;
    let show = || cluster.sh(1, &["sh", "-c", SHOW_CLOSED]);
    let before = eventually("the data path has a route", || {
        let before = show()?;
        ensure!(before.contains("blackhole") && before.contains("dev wf-esp"));
        Ok(before)
    })?;
    for harm in ["ip route flush table all proto 121", "ip rule del pref 110"] {
        let known = repairs(&cluster)?;
        cluster.sh(1, &["sh", "-c", harm])?;
        eventually(&format!("`{harm}` is repaired"), || {
            let after = show()?;
            ensure!(after == before, "{after} instead of {before}");
            Ok(())
        })?;
        told(&cluster, known)?;
    }
    Ok(())
}

fn repairs(cluster: &Cluster) -> Result<u64> {
    let status: Value = cluster.json(1, "status")?;
    let repairs = status["drops"]["kernel_repairs"].as_u64();
    Ok(repairs.unwrap_or_default())
}

fn told(cluster: &Cluster, known: u64) -> Result<()> {
    eventually("the repair is counted", || {
        ensure!(repairs(cluster)? > known, "no new repair");
        Ok(())
    })
}
