//! Networks that hosts participate in: overlays with host access, and networks of driver host-gw,
//! which send packets between hosts without a tunnel.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use weft_cluster_tests::capture::Capture;
use weft_cluster_tests::cluster::{Cluster, OUTSIDE};
use weft_cluster_tests::ping::steady;
use weft_cluster_tests::talk::Talk;
use weft_cluster_tests::{PATIENCE, conform, eventually};
use weft_lab::PingSpec;

cases![
    host_access_works,
    host_gw_uses_no_tunnel,
    host_gw_survives_agent_kill,
    host_gw_reports_other_segment,
];

const OUTSIDE4: &str = "198.18.0.254";
/// Port of servers outside containers.
const PORT: u16 = 7000;
const VXLAN: u16 = 4789;

/// Reports whether an address answers a container or, with `None`, the host itself.
fn pings(cluster: &Cluster, host: usize, from: Option<&str>, to: IpAddr) -> Result<bool> {
    let report = cluster.host(host)?.ping(from, &PingSpec::once(to))?;
    Ok(report.lost == 0)
}

fn reaches(cluster: &Cluster, host: usize, from: Option<&str>, to: IpAddr) -> Result<()> {
    let who = from.unwrap_or("the host");
    eventually(&format!("h{host}: {who} reaches {to}"), || {
        ensure!(pings(cluster, host, from, to)?, "no answer");
        Ok(())
    })
}

/// Returns both addresses of an endpoint.
pub(super) fn addresses(cluster: &Cluster, endpoint: &str) -> Result<[IpAddr; 2]> {
    let row = cluster.json(1, &format!("endpoint inspect {endpoint}"))?;
    let read = |key: &str| -> Result<IpAddr> {
        Ok(row[key]
            .as_str()
            .with_context(|| format!("no {key}"))?
            .parse()?)
    };
    Ok([read("ipv4")?, read("ipv6")?])
}

fn conforms(cluster: &Cluster, hosts: usize) -> Result<()> {
    for host in 1..=hosts {
        eventually(&format!("h{host} matches the cluster state"), || {
            conform::check(cluster, host)
        })?;
    }
    Ok(())
}

/// Starts two hosts with one container each.
fn pair(options: &str, name: &str) -> Result<Cluster> {
    let cluster = Cluster::looking_again_every("1s")?;
    cluster.weft(1, &format!("network create {name} --ipv6 {options}"))?;
    cluster.container(1, name, "a")?;
    cluster.container(2, name, "b")?;
    cluster.settle(1)?;
    Ok(cluster)
}

/// Waits until both hosts have removed all state of their networks.
pub(super) fn nothing_left(cluster: &Cluster) -> Result<()> {
    for host in 1..=2 {
        eventually(&format!("h{host} has removed it"), || {
            let links = cluster.sh(host, &["ip", "-o", "link"])?;
            let tables = cluster.sh(host, &["nft", "list", "tables"])?;
            let routes = cluster.sh(host, &["ip", "route", "show", "proto", "122"])?;
            let routes6 = cluster.sh(host, &["ip", "-6", "route", "show", "proto", "122"])?;
            let addresses = cluster.sh(host, &["ip", "-6", "addr", "show", "dev", "eth0"])?;
            ensure!(
                !links.contains(": wfh") && !tables.contains("weft-hosts"),
                "{links}{tables}"
            );
            ensure!(
                routes.is_empty() && routes6.is_empty() && !addresses.contains("7765:6674"),
                "{routes}{routes6}{addresses}"
            );
            Ok(())
        })?;
    }
    Ok(())
}

fn host_access_works() -> Result<()> {
    let cluster = pair("--opt host-access=true", "web")?;
    conforms(&cluster, 2)?;
    for endpoint in ["a.web", "b.web"] {
        for to in addresses(&cluster, endpoint)? {
            reaches(&cluster, 1, None, to)?;
            reaches(&cluster, 2, None, to)?;
        }
    }
    for to in addresses(&cluster, "host-h2.web")? {
        reaches(&cluster, 1, Some("a.web"), to)?;
        reaches(&cluster, 2, Some("b.web"), to)?;
    }
    // Hosts forward packets neither between these networks nor from outside into them.
    cluster.weft(1, "network create db --ipv6 --opt host-access=true")?;
    cluster.container(1, "db", "c")?;
    cluster.settle(1)?;
    let [c, _] = addresses(&cluster, "c.db")?;
    reaches(&cluster, 1, None, c)?;
    let [host, _] = addresses(&cluster, "host-h1.web")?;
    let [a, _] = addresses(&cluster, "a.web")?;
    cluster.weft(1, &format!("exec a.web -- ip route add {c} via {host}"))?;
    ensure!(!pings(&cluster, 1, Some("a.web"), c)?, "web reaches db");
    let (a32, by) = (format!("{a}/32"), "198.18.0.1");
    cluster.sh(OUTSIDE, &["ip", "route", "add", &a32, "via", by])?;
    ensure!(
        !pings(&cluster, OUTSIDE, None, a)?,
        "the outside reaches web"
    );

    cluster.refused(
        1,
        "network create x --allow-overlap --opt host-access=true",
        1,
        &["--allow-overlap is not supported for networks with host access"],
    )?;
    cluster.refused(
        1,
        "detach host-h1.web --force",
        1,
        &["is removed with the last other"],
    )?;
    for endpoint in ["a.web", "b.web", "c.db"] {
        cluster.weft(1, &format!("detach {endpoint} --force"))?;
    }
    for network in ["web", "db"] {
        cluster.weft(1, &format!("network rm {network}"))?;
    }
    nothing_left(&cluster)?;
    conforms(&cluster, 2)
}

fn host_gw_uses_no_tunnel() -> Result<()> {
    let cluster = pair("--driver host-gw", "flat")?;
    cluster.container(1, "flat", "near")?;
    cluster.settle(1)?;
    let shown = cluster.json(1, "network inspect flat")?;
    ensure!(
        shown["driver"] == "host-gw" && shown["mtu"] == 1500 && shown["vni"].is_null(),
        "{shown}"
    );
    conforms(&cluster, 2)?;
    let (a, b) = (
        addresses(&cluster, "a.flat")?,
        addresses(&cluster, "b.flat")?,
    );
    for to in b.into_iter().chain(addresses(&cluster, "near.flat")?) {
        reaches(&cluster, 1, Some("a.flat"), to)?;
        reaches(&cluster, 1, None, to)?;
    }
    let capture = Capture::start(&cluster, 2, "eth0", VXLAN)?;
    for to in b {
        let whole = PingSpec::once(to).unfragmented(1500);
        let report = cluster.host(1)?.ping(Some("a.flat"), &whole)?;
        ensure!(report.lost == 0, "1500 bytes to {to}: {report:?}");
    }
    let frames = capture.stop()?;
    for (from, to) in a.into_iter().zip(b) {
        let (from, to) = (from.to_string(), to.to_string());
        let whole = |frame: &&Value| {
            frame["src"] == from.as_str() && frame["dst"] == to.as_str() && frame["len"] == 1514
        };
        let count = frames.iter().filter(whole).count();
        ensure!(
            count == 1,
            "{count} packets of 1500 bytes from {from} to {to}: {frames:?}"
        );
    }
    let tunnels = frames.iter().filter(|frame| frame["dport"] == VXLAN);
    ensure!(tunnels.count() == 0, "VXLAN on the underlay: {frames:?}");

    // Endpoints see each other's addresses; towards the outside, the host's address is used.
    let port = PORT.to_string();
    let _inside = Talk::begin(
        &cluster,
        2,
        &["weft", "exec", "b.flat", "--"],
        &["serve", "b", &port],
    )?;
    let _outside = Talk::begin(&cluster, OUTSIDE, &[], &["serve", "world", &port])?;
    for (to, seen) in [
        (b[0].to_string(), a[0]),
        (OUTSIDE4.to_owned(), [198, 18, 0, 1].into()),
    ] {
        eventually(&format!("{to} answers"), || {
            let answers = cluster.client_in(1, "a.flat").tcp(&to, PORT, 1)?;
            ensure!(
                answers.iter().all(|answer| answer.peer == seen),
                "{answers:?}"
            );
            Ok(())
        })?;
    }
    // Networks of this driver are isolated from each other.
    cluster.weft(1, "network create other --driver host-gw")?;
    cluster.container(2, "other", "c")?;
    cluster.settle(1)?;
    let c: IpAddr = cluster.address(1, "c.other")?.parse()?;
    ensure!(
        !pings(&cluster, 1, Some("a.flat"), c)?,
        "flat reaches other"
    );
    ensure!(
        !pings(&cluster, 2, Some("b.flat"), c)?,
        "flat reaches other"
    );
    Ok(())
}

/// Waits until packets from h1's containers reach their host: the ping has started.
fn flowing(cluster: &Cluster) -> Result<()> {
    let row = cluster.json(1, "endpoint inspect host-h1.flat")?;
    let device = row["ifname"].as_str().context("no ifname")?;
    let received = || -> Result<u64> {
        let shown = cluster.sh(1, &["ip", "-j", "-s", "link", "show", "dev", device])?;
        let link: Value = serde_json::from_str(&shown)?;
        let packets = link[0]["stats64"]["rx"]["packets"].as_u64();
        packets.context("no counter")
    };
    let before = received()?;
    eventually("packets flow", || {
        // More packets than neighbour discovery sends.
        let now = received()?;
        ensure!(now > before + 10, "{before} and then {now}");
        Ok(())
    })
}

fn host_gw_survives_agent_kill() -> Result<()> {
    let cluster = pair("--driver host-gw --internal", "flat")?;
    let b = addresses(&cluster, "b.flat")?;
    for to in b {
        reaches(&cluster, 1, Some("a.flat"), to)?;
    }
    for (host, to) in (1..=2).zip(b) {
        let endless = PingSpec::once(to).endless(10_000);
        let ping = cluster.host(1)?.start_ping(Some("a.flat"), &endless)?;
        flowing(&cluster)?;
        let host = cluster.host(host)?;
        host.kill_agent()?;
        host.start_agent()?;
        host.wait_ready(PATIENCE)?;
        conforms(&cluster, 2)?;
        steady(&ping.finish()?, 0).context(to)?;
    }
    let route = format!("{}/32", b[0]);
    let shown = || cluster.sh(1, &["ip", "route", "show", "proto", "122"]);
    ensure!(shown()?.contains(&b[0].to_string()), "{}", shown()?);
    cluster.sh(1, &["ip", "route", "del", &route])?;
    cluster.sh(1, &["ip", "-6", "route", "flush", "proto", "122"])?;
    for to in b {
        reaches(&cluster, 1, Some("a.flat"), to)?;
    }
    // A moved endpoint keeps its address.
    cluster.weft(2, "detach b.flat --force")?;
    cluster.sh(1, &["ip", "netns", "add", "moved"])?;
    let attach = format!(
        "attach flat --netns /run/netns/moved --name b --ip {}",
        b[0]
    );
    cluster.weft(1, &attach)?;
    reaches(&cluster, 1, Some("a.flat"), b[0])?;
    for endpoint in ["a.flat", "b.flat"] {
        cluster.weft(1, &format!("detach {endpoint} --force"))?;
    }
    cluster.weft(1, "network rm flat")?;
    nothing_left(&cluster)?;
    conforms(&cluster, 2)
}

/// With a /32 address, h1 is on no common segment.
fn host_gw_reports_other_segment() -> Result<()> {
    let cluster = pair("--driver host-gw", "flat")?;
    let [b, _] = addresses(&cluster, "b.flat")?;
    reaches(&cluster, 1, Some("a.flat"), b)?;
    let ip = |args: &str| {
        let argv: Vec<&str> = std::iter::once("ip").chain(args.split(' ')).collect();
        cluster.sh(1, &argv)
    };
    let warned = || {
        cluster
            .json(1, "network inspect flat")
            .map(|row| row["warnings"].to_string())
    };
    ip("route add 198.18.0.0/24 dev eth0 metric 7")?;
    ip("addr add 198.18.0.1/32 dev eth0")?;
    ip("addr del 198.18.0.1/24 dev eth0")?;
    eventually("h2 is named", || {
        let warned = warned()?;
        ensure!(warned.contains("no traffic with h2"), "{warned}");
        Ok(())
    })?;
    let status = cluster.weft(1, "status")?;
    ensure!(status.contains("no traffic with h2"), "{status}");
    let row = cluster.json(1, "endpoint inspect a.flat")?;
    let notice = row["notice"].to_string();
    ensure!(notice.contains("no traffic with h2"), "{row}");
    ip("addr add 198.18.0.1/24 dev eth0")?;
    reaches(&cluster, 1, Some("a.flat"), b)?;
    eventually("no peer is listed", || {
        ensure!(warned()? == "[]", "{}", warned()?);
        Ok(())
    })
}
