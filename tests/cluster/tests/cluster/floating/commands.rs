//! Planned moves, mistakes and conflicts.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use weft_cluster_tests::cluster::OUTSIDE;
use weft_cluster_tests::eventually;
use weft_cluster_tests::floating::FLOATING;

use super::{BOTH, FLOATING6, hosts, served, shows, site};

cases![
    drain_shutdown_and_leave_hand_over_first,
    addresses_spread_and_follow_their_selection,
    mistakes_change_nothing,
];

fn drain_shutdown_and_leave_hand_over_first() -> Result<()> {
    let cluster = site(&[1])?;
    // A move ends connections, but the holder's kernel answers these without a gap.
    let ping = cluster.spawn(OUTSIDE, &["ping", "-O", "-i", "0.02", FLOATING])?;
    cluster.weft(1, "node update h1 --availability drain")?;
    let first = eventually("the address leaves h1", || {
        Some(cluster.holder(FLOATING)?)
            .filter(|it| *it != 1)
            .context("it is there")
    })?;

    cluster.host(first)?.signal_agent(Signal::SIGUSR1)?;
    let second = 5 - first;
    shows(
        &cluster,
        1,
        "status",
        &format!("{FLOATING} is held by h{second}"),
    )?;

    cluster.weft(1, "node update h1 --availability active")?;
    cluster.settle(1)?;
    cluster.weft(second, "leave")?;
    ensure!(cluster.holders(FLOATING)? == [1]);
    let output = ping.stop(Signal::SIGINT)?.stdout;
    let numbers = output.lines().filter(|line| line.contains("bytes from"));
    let numbers = numbers.filter_map(|line| {
        line.split_once("icmp_seq=")?
            .1
            .split(' ')
            .next()?
            .parse()
            .ok()
    });
    let numbers: Vec<u32> = numbers.collect();
    // A failover takes 35 intervals.
    ensure!(
        numbers.len() > 5 && numbers.windows(2).all(|pair| pair[1] <= pair[0] + 5),
        "{output}"
    );
    ensure!(served(&cluster)? == [1, 1]);
    Ok(())
}

fn addresses_spread_and_follow_their_selection() -> Result<()> {
    let cluster = hosts()?;
    let addresses = ["198.18.0.102", FLOATING, FLOATING6];
    let mut holders = BTreeSet::new();
    for address in addresses {
        ensure!(
            cluster
                .weft(1, &format!("floating-ip create {address}"))?
                .trim()
                == address
        );
        let [holder] = cluster.holders(address)?[..] else {
            anyhow::bail!("{address} has not one holder when the command returns");
        };
        ensure!(
            cluster.json(1, &format!("floating-ip inspect {address}"))?["holder"]
                == format!("h{holder}")
        );
        holders.insert(holder);
    }
    ensure!(holders.len() == 3, "{holders:?}");

    cluster.weft(1, "node update h3 --label-add role=edge")?;
    for address in BOTH {
        cluster.weft(
            1,
            &format!("floating-ip update {address} --node-label role=edge"),
        )?;
        ensure!(cluster.holder(address)? == 3);
    }
    // The host's own traffic and its row do not use the addresses.
    for outside in ["198.18.0.254", "fd00:18::101"] {
        let route = cluster.sh(3, &["ip", "route", "get", outside])?;
        ensure!(!route.contains("100 "), "{route}");
    }
    let node = cluster.weft(1, "node inspect h3")?;
    ensure!(BOTH.iter().all(|address| !node.contains(address)), "{node}");

    cluster.weft(1, "node update h3 --availability drain")?;
    shows(&cluster, 1, "doctor", &format!("{FLOATING} stays on h3"))?;
    cluster.weft(1, &format!("floating-ip rm {}", addresses.join(" ")))?;
    for address in addresses {
        ensure!(cluster.holders(address)?.is_empty(), "{address} remains");
    }
    Ok(())
}

fn mistakes_change_nothing() -> Result<()> {
    let cluster = hosts()?;
    cluster.sh(
        2,
        &[
            "ip",
            "address",
            "add",
            "198.18.0.77/32",
            "dev",
            "eth0",
            "preferred_lft",
            "0",
        ],
    )?;
    for (arguments, reason) in [
        ("198.18.0.254", "in use by another machine"),
        ("fd00:18::a0", "in use by another machine"),
        ("198.18.0.2", "belongs to node h2"),
        ("198.18.0.77", "in use by node h2"),
        ("192.0.2.1", "no node's subnet"),
        ("10.0.1.9", "network app"),
        ("198.18.0.100 --node h9", "h9"),
    ] {
        cluster.refused(1, &format!("floating-ip create {arguments}"), 1, &[reason])?;
    }
    cluster.refused(
        2,
        &format!("floating-ip create {FLOATING}"),
        1,
        &["manager, such as h1"],
    )?;
    cluster.refused(
        1,
        "floating-ip create 198.18.0.100/24",
        2,
        &["198.18.0.100/24"],
    )?;
    ensure!(cluster.weft(1, "floating-ip ls -q")?.is_empty());

    // The conflict reaches the manager's doctor from a worker.
    cluster.weft(1, &format!("floating-ip create {FLOATING} --node h2"))?;
    cluster.refused(2, &format!("floating-ip rm {FLOATING}"), 1, &["manager"])?;
    let foreign = |verb| {
        cluster.sh(
            OUTSIDE,
            &[
                "ip",
                "address",
                verb,
                &format!("{FLOATING}/24"),
                "dev",
                "eth0",
            ],
        )
    };
    foreign("add")?;
    shows(
        &cluster,
        1,
        "doctor",
        &format!("floating IP {FLOATING}: another machine"),
    )?;
    ensure!(cluster.holders(FLOATING)? == [2]);
    foreign("delete")?;
    eventually("the problem ends", || {
        let shown = cluster.try_weft(1, "doctor")?.stdout;
        ensure!(!shown.contains(FLOATING), "{shown}");
        Ok(())
    })?;

    // Without a holder, no node reports health.
    cluster.pause(2)?;
    shows(
        &cluster,
        1,
        "doctor",
        &format!("no node holds floating IP {FLOATING}"),
    )
}
