//! Source addresses of containers.

use anyhow::{Context, Result, ensure};
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::eventually;

cases![forged_sources_are_dropped, all_bridges_filter_sources];

/// Pings once from one of the container's addresses; returns whether a reply arrived.
fn ping(cluster: &Cluster, from: &str, source: &str, to: &str) -> Result<bool> {
    let argv = format!("weft exec {from} -- ping -c 1 -W 1 -I {source} {to}");
    let argv: Vec<&str> = argv.split(' ').collect();
    Ok(cluster.run(1, &argv)?.status == 0)
}

/// Counts packets from the neighbour's and the reserved address that a container received.
fn heard(cluster: &Cluster, host: usize, container: &str) -> Result<u64> {
    let list = cluster.weft(
        host,
        &format!("exec {container} -- nft list chain inet heard in"),
    )?;
    let count = list
        .split("packets ")
        .nth(1)
        .and_then(|rest| rest.split(' ').next());
    Ok(count.context("no counter")?.parse()?)
}

/// A container adds a neighbour's address and sends from it, to both hosts: these packets are dropped.
/// Addresses behind a route and reserved addresses remain usable.
fn forged_sources_are_dropped() -> Result<()> {
    let cluster = Cluster::up(2)?;
    cluster.weft(
        1,
        "network create web --subnet 10.55.0.0/24 --route 203.0.113.0/24=10.55.0.9 \
         --aux-address floating=10.55.0.200",
    )?;
    let run = |host, name: &str, address: &str| {
        let line =
            format!("run --network web --name {name} --ip {address} --detach -- sleep infinity");
        cluster.weft(host, &line)
    };
    run(1, "gateway", "10.55.0.9")?;
    run(1, "neighbour", "10.55.0.10")?;
    run(1, "intruder", "10.55.0.11")?;
    run(1, "near", "10.55.0.21")?;
    run(2, "far", "10.55.0.22")?;
    cluster.settle(1)?;
    let add = |name: &str, address: &str| {
        cluster.weft(
            1,
            &format!("exec {name} -- ip address add {address}/32 dev lo"),
        )
    };
    add("gateway", "203.0.113.5")?;
    add("intruder", "10.55.0.10")?;
    add("intruder", "10.55.0.200")?;
    let targets = [(1, "near", "10.55.0.21"), (2, "far", "10.55.0.22")];
    for (host, name, address) in targets {
        eventually("containers and the route are reachable", || {
            ensure!(ping(&cluster, "intruder", "10.55.0.11", address)?, "{name}");
            let routed = format!("exec {name} -- ping -c 1 -W 1 203.0.113.5");
            cluster.weft(host, &routed)?;
            Ok(())
        })?;
        for rule in [
            "add table inet heard",
            "add chain inet heard in { type filter hook input priority 0 ; }",
            "add rule inet heard in ip saddr { 10.55.0.10, 10.55.0.200 } counter",
        ] {
            cluster.weft(host, &format!("exec {name} -- nft {rule}"))?;
        }
        ensure!(
            !ping(&cluster, "intruder", "10.55.0.10", address)?,
            "{name}"
        );
        ensure!(
            heard(&cluster, host, name)? == 0,
            "{name} receives forged packets"
        );
        ping(&cluster, "intruder", "10.55.0.200", address)?;
        ensure!(
            heard(&cluster, host, name)? == 1,
            "{name}: reserved address"
        );
    }
    let dropped = cluster.json(1, "status")?["drops"]["forged_source"].as_u64();
    ensure!(dropped >= Some(2), "{dropped:?}");
    Ok(())
}

/// On each bridge, a container sends to its neighbour or host from the address of another container.
fn all_bridges_filter_sources() -> Result<()> {
    let cluster = Cluster::up(1)?;
    let forged = || -> Result<u64> {
        let status = cluster.json(1, "status")?;
        status["drops"]["forged_source"]
            .as_u64()
            .context("no counter")
    };
    let attack = |intruder: &str, foreign: &str, to: &str| -> Result<()> {
        cluster.weft(1, &format!("exec {intruder} -- ping -c 1 -w 20 {to}"))?;
        let add = format!("exec {intruder} -- ip address add {foreign}/32 dev lo");
        cluster.weft(1, &add)?;
        let before = forged()?;
        ping(&cluster, intruder, foreign, to)?;
        ensure!(forged()? > before, "{intruder} sends from {foreign}");
        Ok(())
    };
    for (network, options) in [
        ("local", "--driver bridge"),
        ("routed", "--driver host-gw"),
        ("hosted", "--opt host-access=true"),
    ] {
        cluster.weft(1, &format!("network create {network} {options}"))?;
        let start = |name| cluster.container(1, network, &format!("{network}-{name}"));
        let (victim, target, _) = (start("victim")?, start("target")?, start("intruder")?);
        attack(&format!("{network}-intruder"), &victim, &target)?;
    }
    // The first gateway address belongs to a container of another network.
    attack("routed-intruder", "192.168.240.2", "192.168.240.1")
}
