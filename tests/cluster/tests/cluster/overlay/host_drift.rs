//! Repair of weft's objects in a host's own namespace after external changes. Kernel notifications must
//! trigger it, because the periodic comparison runs every hour only. Objects of other programs remain
//! unchanged.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use weft_cluster_tests::cluster::{Cluster, OUTSIDE};
use weft_cluster_tests::eventually;

cases![host_objects_are_restored, encryption_rules_are_restored,];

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
    cluster.weft(1, "network create web")?;
    cluster.weft(1, "service create shop --network web --publish 8080:80")?;
    cluster.backend(1, "web", "b1", 80, "--service shop")?;
    cluster.backend(2, "web", "b2", 80, "--service shop")?;
    cluster.settle(1)?;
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
