//! The life of the fast path. `main.rs` also repeats other cases with it.

pub(super) mod auto;
mod pair;
pub(super) mod restricted;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use weft_cluster_tests::cluster::{Cluster, OUTSIDE};
use weft_cluster_tests::ping::steady;
use weft_cluster_tests::{eventually, fast_path, kernel};

use self::pair::Pair;
use crate::encryption::secret::{may_make_devices, protected};
use crate::observe::mesh::{PEER, says};

cases![
    bridges_are_bypassed,
    switching_loses_no_packet,
    damage_is_repaired,
    routes_are_followed,
    encryption_ends_it,
    observation_pauses_it,
    observation_keeps_delivery,
    flag_is_checked_and_reported,
];

fn bridges_are_bypassed() -> Result<()> {
    let pair = Pair::up()?;
    pair.until_bypassed()?;
    says(
        &pair.weft(2, "status")?,
        &["Fast path on this host:\n", "  web: active\n"],
    )?;
    let mut servers = Vec::new();
    for name in ["near", "far"] {
        let shown = pair.json(1, &format!("endpoint inspect {name}"))?;
        servers.extend(["ipv4", "ipv6"].map(|key| shown[key].as_str().map(str::to_owned)));
    }
    let transfers = || {
        for server in servers.iter().flatten() {
            pair.ask(&format!("tcp {server} 80 3 100000"))?;
            pair.ask(&format!("udp {server} 514 3 1400"))?;
        }
        Ok(())
    };
    let published = || {
        let client = format!("{PEER} tcp 198.18.0.1 8080 3 100000");
        pair.on(OUTSIDE, &client).map(drop)
    };
    pair.weft(1, "network update --fast-path=false ingress")?;
    pair.settle(1)?;
    for bridge in ["ingress", "gateway"] {
        ensure!(pair.bridged(bridge, published)? > 0, "{bridge}");
    }
    pair.weft(1, "network update --fast-path ingress")?;
    pair.settle(1)?;
    // Then as with a card that neither segments nor computes checksums, and merges what it receives.
    for offloads in ["on", "off gro on"] {
        for host in 1..=2 {
            pair.on(host, &format!("ethtool -K eth0 tx {offloads}"))?;
        }
        ensure!(pair.bridged("web", transfers)? == 0, "offloads {offloads}");
        for bridge in ["ingress", "gateway"] {
            ensure!(
                pair.bridged(bridge, published)? == 0,
                "{bridge}, {offloads}"
            );
        }
    }
    // The gateway still connects containers only with the host.
    let leg = pair.on(1, "weft exec near -- ip -4 -o address show wfgw")?;
    let leg = leg
        .split([' ', '/'])
        .skip_while(|word| *word != "inet")
        .nth(1);
    let mac = "$(weft exec near -- ip -o link show wfgw | grep -o '02:42[0-9a-f:]*')";
    let leg = leg.context("no address")?;
    pair.on(
        1,
        &format!("weft exec a -- ip neighbour replace {leg} lladdr {mac} dev wfgw"),
    )?;
    let count = "weft exec near -- nft 'table ip seen { chain c { type filter hook prerouting priority 0; \
        iifname wfgw icmp type echo-request counter; }; }'";
    pair.on(
        1,
        &format!("{count}; weft exec a -- ping -c 1 -W 1 {leg} || true"),
    )?;
    says(
        &pair.weft(1, "exec near -- nft list table ip seen")?,
        &["packets 0 "],
    )?;
    Ok(())
}

fn switching_loses_no_packet() -> Result<()> {
    let pair = Pair::up()?;
    for network in ["ingress", "web"] {
        pair.weft(1, &format!("network update {network} --fast-path=false"))?;
    }
    pair.settle(1)?;
    let links = kernel::links(&pair, 2, None)?;
    pair.tcx(2, "", "foreign eth0")?;
    let foreign = pair.tcx(2, "", "list eth0")?;
    ensure!(foreign.lines().count() == 1, "{foreign}");
    let ping = |to| {
        anyhow::Ok(
            pair.host(1)?
                .start_ping(Some("a.web"), &pair.ping(to)?.endless(5_000))?,
        )
    };
    let pings = [ping("far")?, ping("near")?];
    kernel::flowing(&pair, 1, "web")?;
    for value in ["true", "false", "auto", "true", "auto", "false", "true"] {
        pair.weft(1, &format!("network update web --fast-path {value}"))?;
        pair.settle(1)?;
        if value == "auto" {
            pair.until_bypassed()?;
        }
    }
    let before = pair.tcx(2, "", "list eth0")?;
    ensure!(
        before.starts_with(&format!("{foreign}weft_uplink")),
        "{before}"
    );
    // The programs outlive the agent, and the next one replaces them.
    pair.host(2)?.kill_agent()?;
    pair.until_bypassed()?;
    pair.start_agent(2)?;
    pair.until_state(2, true, "")?;
    pair.until_bypassed()?;
    let after = pair.tcx(2, "", "list eth0")?;
    ensure!(after != before && after.lines().count() == 2, "{after}");
    // It also removes them without ever loading its own.
    pair.host(2)?.kill_agent()?;
    pair.weft(1, "network update web --fast-path=false")?;
    pair.start_agent(2)?;
    pair.settle(1)?;
    ensure!(pair.tcx(2, "", "list eth0")? == foreign);
    ensure!(pair.tcx(2, &pair.inside("web")?, "list vxlan0")?.is_empty());
    ensure!(kernel::links(&pair, 2, None)? == links);
    for ping in pings {
        steady(&ping.finish()?, 0)?;
    }

    pair.weft(1, "network update web --fast-path")?;
    pair.until_bypassed()?;
    pair.weft(2, "leave --force")?;
    eventually("nothing of weft remains", || {
        ensure!(pair.tcx(2, "", "list eth0")? == foreign);
        ensure!(kernel::links(&pair, 2, None)? == ["eth0", "lo"]);
        Ok(())
    })
}

fn damage_is_repaired() -> Result<()> {
    let pair = Pair::up()?;
    let inside = pair.inside("web")?;
    let port = pair.on(
        2,
        &format!("{inside} ip -brief link | grep -o '^wf[a-z0-9]*' | head -n 1"),
    )?;
    for (prefix, harm) in [
        ("", "detach eth0"),
        ("", "detach wffp4097"),
        ("", "empty eth0"),
        (&inside, "detach fast0"),
        (&inside, &format!("detach {port}")),
    ] {
        pair.tcx(2, prefix, harm)?;
        pair.until_bypassed()?;
    }
    for harm in [
        "ip link del wffp4097",
        "ip link set wffp4097 down",
        "weft exec far -- ip link del eth0",
    ] {
        pair.on(2, harm)?;
        pair.until_bypassed()?;
    }
    // Any user can bind a socket to the portal, but sends nothing into the network through it.
    let count = "weft exec far -- grep eth0 /proc/net/dev";
    let received = || {
        anyhow::Ok(
            pair.on(2, count)?
                .split_whitespace()
                .nth(2)
                .map(str::to_owned),
        )
    };
    let send = "import socket; s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM); \
        s.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b'wffp4097'); \
        [s.sendto(b'x', ('10.0.1.4', 514)) for _ in range(1000)]";
    let before: u64 = received()?.unwrap_or_default().parse()?;
    pair.sh(2, &["/usr/bin/python3", "-c", send])?;
    ensure!(received()?.unwrap_or_default().parse::<u64>()? < before + 100);
    Ok(())
}

fn routes_are_followed() -> Result<()> {
    let pair = Pair::up()?;
    let agent = pair.api(2)?.status()?.pid;
    pair.on(
        1,
        &format!("ip link add eth1 up type veth peer name eth1 netns {agent}"),
    )?;
    pair.on(2, "ip link set eth1 up")?;
    for (host, other) in [(1, 2), (2, 1)] {
        let route = format!("ip route add 198.18.0.{other} dev eth1 src 198.18.0.{host}");
        pair.on(host, &route)?;
    }
    pair.until_bypassed()?;
    eventually("the program has moved", || {
        ensure!(pair.tcx(1, "", "list eth0")?.is_empty());
        says(&pair.tcx(1, "", "list eth1")?, &["weft_uplink"])
    })?;
    // The ordinary path fragments packets that exceed the route's MTU, or reports it to their sender.
    pair.weft(1, "network update web --mtu 2000")?;
    kernel::until_mtu(&pair, 1, "a.web", 2000)?;
    pair.settle(1)?;
    let far = pair.address(1, "far")?;
    pair.weft(
        1,
        &format!("exec a -- ping -c 1 -W 20 -M dont -s 1900 {far}"),
    )?;
    pair.ask("tcp far 80 1 100000")?;
    pair.on(1, "ip route replace unreachable 198.18.0.2")?;
    pair.until_state(1, true, "not to 198.18.0.2: this host has no route")
}

fn encryption_ends_it() -> Result<()> {
    may_make_devices()?;
    let pair = Pair::up()?;
    pair.weft(1, "network update ingress --fast-path=false")?;
    pair.settle(1)?;
    pair.until_bypassed()?;
    // h2's next agent finds the programs of the former.
    pair.host(2)?.kill_agent()?;
    let ran = pair.try_weft(1, "network update web --encrypted true")?;
    says(&ran.stderr, &["--fast-path has no effect", "encrypted"])?;
    pair.start_agent(2)?;
    pair.settle(1)?;
    for host in 1..=2 {
        protected(&pair, host, 1)?;
        pair.until_state(host, false, "encrypted")?;
        ensure!(pair.tcx(host, "", "list eth0")?.is_empty());
    }
    let mut wire = weft_cluster_tests::capture::Capture::start(&pair, 2, "eth0", 4789)?;
    let bridged = pair.bridged("web", || pair.ask("tcp far 80 3").map(drop))?;
    wire.until(|_| true)?;
    let clear: Vec<_> = wire
        .stop()?
        .into_iter()
        .filter(|it| it["vni"] == 4097)
        .collect();
    ensure!(bridged > 0 && clear.is_empty(), "{bridged}, {clear:?}");
    Ok(())
}

fn observation_pauses_it() -> Result<()> {
    let pair = Pair::up()?;
    let trace = pair.weft(1, "trace a far:80")?;
    says(
        &trace,
        &["forwarded to the tunnel", "reached container far"],
    )?;
    pair.until_bypassed()?;
    let watcher = pair.spawn(
        1,
        &[
            "sh",
            "-c",
            "exec weft capture --network web >/dev/null 2>&1",
        ],
    )?;
    for host in 1..=2 {
        pair.until_state(host, false, "watch")?;
    }
    ensure!(pair.bridged("web", || pair.ask("tcp far 80").map(drop))? > 0);
    watcher.stop(Signal::SIGINT)?;
    pair.until_bypassed()
}

/// Only the fast path passes these firewalls.
fn observation_keeps_delivery() -> Result<()> {
    let pair = Pair::up()?;
    pair.until_bypassed()?;
    let watcher = pair.spawn(1, &["sh", "-c", "exec weft flows --watch >/dev/null 2>&1"])?;
    for blocked in [2, 1] {
        pair.on(blocked, auto::CLOSED_FIREWALL)?;
        pair.until_state(blocked, true, "is not observed")?;
        eventually("the traffic continues", || pair.ask("tcp far 80 3"))?;
    }
    // A command does not wait as long as the probes need to find the cause.
    for host in 1..=2 {
        pair.until_state(host, true, "firewall")?;
    }
    pair.until_state(2, true, "is not observed")?;
    ensure!(pair.bridged("web", || pair.ask("tcp near 80").map(drop))? > 0);
    watcher.stop(Signal::SIGINT)?;
    for command in ["trace a far:80", "flows --duration 1s"] {
        let ran = pair.try_weft(1, command)?;
        says(
            &(ran.stdout + &ran.stderr),
            &["stays on the fast path", "firewall"],
        )?;
    }
    Ok(())
}

fn flag_is_checked_and_reported() -> Result<()> {
    let cluster = Cluster::up(1)?;
    let bridge = "network create local --driver bridge --fast-path";
    cluster.refused(1, bridge, 1, &["--fast-path", "overlay"])?;
    cluster.weft(1, "network create web --fast-path=false")?;
    cluster.refused(
        1,
        "network update web --fast-path=often",
        2,
        &["often", "auto, true or false"],
    )?;
    cluster.refused(1, "network update --fast-path", 2, &["network is missing"])?;
    ensure!(cluster.api(1)?.status()?.fast_path.is_empty());
    cluster.weft(1, "network update --fast-path web")?;
    let shown = cluster.json(1, "network inspect web")?;
    ensure!(shown["fast_path"] == true && shown["fast_path_mode"] == "on");
    says(&cluster.weft(1, "network ls")?, &["fast-path"])?;
    let state = if !fast_path::has_tcx()? {
        "web: not active; this kernel has no tcx; use Linux 6.6"
    } else if fast_path::may_load_programs().is_err() {
        "web: not active; the agent may not use eBPF"
    } else {
        says(
            &cluster.weft(1, "status")?,
            &["web: not active; it has no endpoint"],
        )?;
        "web: active"
    };
    cluster.container(1, "web", "a")?;
    says(&cluster.weft(1, "status")?, &[state])
}
