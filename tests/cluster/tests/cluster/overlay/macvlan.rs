//! Networks of driver macvlan: reachability, frames on the segment, and failures.

use std::net::IpAddr;

use anyhow::{Context, Result, bail, ensure};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use serde_json::json;
use weft_api::exit::CliError;
use weft_api::types::{Event, EventObject};
use weft_cluster_tests::capture::Capture;
use weft_cluster_tests::cluster::{Cluster, OUTSIDE};
use weft_cluster_tests::fast_path::may_load_programs;
use weft_cluster_tests::floating::FLOATING;
use weft_cluster_tests::talk::Talk;
use weft_cluster_tests::{PATIENCE, eventually};
use weft_lab::PingSpec;

cases![
    containers_join_the_segment,
    macvlan_is_repaired_and_removed,
    host_access_is_optional,
    floating_ip_answers_on_its_holder,
    missing_parent_is_reported,
    invalid_options_are_rejected,
];

const PORT: u16 = 7000;
const OUTSIDE4: &str = "198.18.0.254";
const OUTSIDE6: &str = "fd00:18::fe";
const CREATE: &str = "network create lan --driver macvlan --opt parent=eth0 \
                      --subnet 198.18.0.0/24 --gateway 198.18.0.254";

fn reaches(cluster: &Cluster, host: usize, from: &str, to: &str) -> Result<()> {
    let to: IpAddr = to.parse()?;
    eventually(&format!("{from} reaches {to}"), || {
        let report = cluster.host(host)?.ping(Some(from), &PingSpec::once(to))?;
        ensure!(report.received == 1, "no answer");
        Ok(())
    })
}

/// Runs `ip` in the namespace of a container.
fn ip_in(cluster: &Cluster, host: usize, endpoint: &str, args: &str) -> Result<String> {
    let mut argv = vec!["weft", "exec", endpoint, "--", "ip"];
    argv.extend(args.split(' '));
    cluster.sh(host, &argv)
}

fn containers_join_the_segment() -> Result<()> {
    let cluster = Cluster::up(2)?;
    for (host, address) in [(1, "fd00:18::1/64"), (OUTSIDE, "fd00:18::fe/64")] {
        let argv = ["ip", "-6", "addr", "add", address, "dev", "eth0", "nodad"];
        cluster.sh(host, &argv)?;
    }
    cluster.weft(
        1,
        &format!(
            "{CREATE} --subnet fd00:18::/64 --gateway fd00:18::fe --aux-address nas=198.18.0.3"
        ),
    )?;
    let lan = cluster.json(1, "network inspect lan")?;
    let options = json!({"parent": "eth0", "mode": "bridge", "host-access": "false"});
    ensure!(lan["options"] == options && lan["vni"].is_null(), "{lan}");
    let _world = Talk::begin(
        &cluster,
        OUTSIDE,
        &[],
        &["serve", "world", &PORT.to_string()],
    )?;
    cluster.backend(1, "lan", "a", PORT, "")?;
    cluster.backend(2, "lan", "b", PORT, "")?;
    cluster.backend(2, "lan", "c", PORT, "")?;
    cluster.settle(2)?;
    // Skips the hosts' own addresses, the router's and the reserved one.
    for (name, address) in [
        ("a", "198.18.0.4"),
        ("b", "198.18.0.5"),
        ("c", "198.18.0.6"),
    ] {
        let given = cluster.address(1, &format!("{name}.lan"))?;
        ensure!(given == address, "{name} has {given}");
    }
    let capture = Capture::start(&cluster, OUTSIDE, "eth0", 4789)?;
    let v6 = |name: &str| -> Result<String> {
        let found = cluster.json(1, &format!("endpoint inspect {name}.lan"))?;
        Ok(found["ipv6"].as_str().context("no IPv6")?.to_owned())
    };
    for (host, from, to) in [(1, "a.lan", "b"), (2, "b.lan", "c"), (2, "b.lan", "a")] {
        reaches(
            &cluster,
            host,
            from,
            &cluster.address(1, &format!("{to}.lan"))?,
        )?;
        reaches(&cluster, host, from, &v6(to)?)?;
    }
    // The outside machine sees the container's own address, and reaches it, over IPv4 and IPv6.
    for (outside, own) in [(OUTSIDE4, "198.18.0.4".to_owned()), (OUTSIDE6, v6("a")?)] {
        let own: IpAddr = own.parse()?;
        let answers = eventually("the machine outside answers", || {
            cluster.client_in(1, "a.lan").tcp(outside, PORT, 1)
        })?;
        ensure!(
            answers.iter().all(|answer| answer.peer == own),
            "{answers:?}"
        );
        let answers = cluster.client(OUTSIDE).tcp(&own.to_string(), PORT, 1)?;
        let outside: IpAddr = outside.parse()?;
        let right = |peer: IpAddr| peer == outside;
        ensure!(
            answers.iter().all(|a| a.name == "a" && right(a.peer)),
            "{answers:?}"
        );
    }
    let mac = cluster.json(1, "endpoint inspect a.lan")?["mac"].clone();
    let frames = capture.stop()?;
    let from_a = frames.iter().filter(|frame| frame["src_mac"] == mac);
    let plain = from_a.filter(|frame| frame["src"] == "198.18.0.4" && frame["vni"].is_null());
    ensure!(plain.count() > 3, "{frames:?}");
    // Names resolve, and no packet filter is between the container and the segment.
    let found = cluster.sh(1, &["weft", "exec", "a.lan", "--", "getent", "hosts", "b"])?;
    ensure!(
        found.contains("198.18.0.5") || found.contains("fd00:18:"),
        "{found}"
    );
    let rules = cluster.sh(1, &["weft", "exec", "a.lan", "--", "nft", "list", "tables"])?;
    // Without the right to load eBPF programs, a NAT rule redirects DNS.
    let expected = may_load_programs().map_or("table inet weft-dns-7f00000b", |()| "");
    ensure!(rules.trim() == expected, "packet rules: {rules}");
    let links = ip_in(&cluster, 1, "a.lan", "-o link")?;
    ensure!(links.lines().count() == 2, "{links}");
    let way = ip_in(&cluster, 1, "a.lan", "route show default")?;
    ensure!(way.contains("via 198.18.0.254 dev eth0 proto 121"), "{way}");
    Ok(())
}

/// Returns the macvlan interface in a namespace, with its index: a new interface has a new one.
fn made(cluster: &Cluster, netns: &str) -> Result<String> {
    let netns = format!("/run/netns/{netns}");
    let argv = [
        "nsenter",
        &format!("--net={netns}"),
        "ip",
        "-o",
        "link",
        "show",
        "type",
        "macvlan",
    ];
    cluster.sh(2, &argv)
}

fn macvlan_is_repaired_and_removed() -> Result<()> {
    let cluster = Cluster::looking_again_every("1h")?;
    cluster.weft(1, &format!("{CREATE} --internal"))?;
    for name in ["blue", "green"] {
        cluster.sh(2, &["ip", "netns", "add", name])?;
        let attach = format!("attach lan --netns /run/netns/{name} --name {name}");
        cluster.weft(2, &attach)?;
    }
    let a = cluster.container(1, "lan", "a")?;
    let blue = cluster.address(2, "blue.lan")?;
    reaches(&cluster, 1, "a.lan", &blue)?;
    let way = ip_in(&cluster, 1, "a.lan", "route show default")?;
    ensure!(way.is_empty(), "an internal network has {way}");

    // An interface or address that was removed externally is restored.
    cluster.sh(2, &["ip", "-n", "blue", "link", "del", "eth0"])?;
    reaches(&cluster, 1, "a.lan", &blue)?;
    cluster.sh(2, &["ip", "-n", "blue", "addr", "flush", "dev", "eth0"])?;
    reaches(&cluster, 1, "a.lan", &blue)?;

    // Interfaces survive a killed agent, which adopts them after its restart.
    let before = made(&cluster, "blue")?;
    cluster.host(2)?.kill_agent()?;
    reaches(&cluster, 1, "a.lan", &blue)?;
    // An endpoint that is detached in the meantime loses its interface later; its namespace remains.
    cluster.weft(1, "detach green.lan --force")?;
    ensure!(
        !made(&cluster, "green")?.is_empty(),
        "the interface was removed without an agent"
    );
    cluster.host(2)?.start_agent()?;
    cluster.host(2)?.wait_ready(PATIENCE)?;
    eventually("the detached endpoint has no interface", || {
        let left = made(&cluster, "green")?;
        ensure!(left.is_empty(), "{left}");
        Ok(())
    })?;
    ensure!(made(&cluster, "blue")? == before, "replaced: {before}");
    reaches(&cluster, 2, "blue.lan", &a)?;

    cluster.weft(2, "detach blue.lan")?;
    cluster.weft(1, "detach a.lan --force")?;
    cluster.weft(1, "network rm lan")?;
    for host in 1..=2 {
        eventually("all segments are removed", || {
            let left = cluster.sh(host, &["ls", "/run/weft/segments"])?;
            ensure!(left.trim().is_empty(), "{left}");
            Ok(())
        })?;
    }
    let left = made(&cluster, "blue")?;
    ensure!(left.is_empty(), "{left}");
    Ok(())
}

fn host_access_is_optional() -> Result<()> {
    let cluster = Cluster::up(2)?;
    let argv = "ip -6 addr add fd00:18::1/64 dev eth0 nodad";
    cluster.sh(1, &argv.split(' ').collect::<Vec<_>>())?;
    let subnets = "--subnet fd00:18::/64 --gateway fd00:18::fe";
    cluster.weft(1, &format!("{CREATE} {subnets} --opt host-access=true"))?;
    cluster.weft(1, "network create far --driver macvlan --opt parent=eth0")?;
    let a = cluster.container(1, "lan", "a")?;
    let far = cluster.container(1, "far", "far")?;
    let a6 = cluster.json(1, "endpoint inspect a.lan")?["ipv6"].clone();
    let from_host = |to: &str| -> Result<()> {
        let to: IpAddr = to.parse()?;
        let report = cluster.host(1)?.ping(None, &PingSpec::once(to))?;
        ensure!(report.received == 1, "{to} does not answer the host");
        Ok(())
    };
    for address in [&a, a6.as_str().context("no IPv6")?] {
        eventually("the host reaches its container", || from_host(address))?;
    }
    for host in ["198.18.0.1", "198.18.0.2", "fd00:18::1"] {
        reaches(&cluster, 1, "a.lan", host)?;
    }
    // Host access is per network, and its interface is not used for egress.
    let spec = PingSpec::once(far.parse::<IpAddr>()?);
    let report = cluster.host(1)?.ping(None, &spec)?;
    ensure!(report.received == 0, "{far} is reachable");
    let way = ip_in(&cluster, 1, "a.lan", "route show default")?;
    ensure!(
        way.lines().count() == 1 && way.contains("dev eth0"),
        "{way}"
    );
    cluster.weft(1, "detach a.lan --force")?;
    eventually("the host has no route there", || {
        let left = cluster.sh(1, &["ip", "route", "show", &a])?;
        ensure!(left.is_empty(), "{left}");
        Ok(())
    })
}

fn floating_ip_answers_on_its_holder() -> Result<()> {
    let cluster = Cluster::up(2)?;
    cluster.weft(
        1,
        &format!("{CREATE} --ip-range 198.18.0.128/26 --opt host-access=true"),
    )?;
    cluster.container(2, "lan", "a")?;
    cluster.weft(1, &format!("floating-ip create {FLOATING} --node h1"))?;
    for holder in [1, 2, 1] {
        cluster.weft(
            1,
            &format!("floating-ip update {FLOATING} --node h{holder}"),
        )?;
        eventually("the address has moved", || {
            ensure!(cluster.holder(FLOATING)? == holder);
            Ok(())
        })?;
        reaches(&cluster, 2, "a.lan", FLOATING)?;
    }
    Ok(())
}

/// Without their parent, the containers' interfaces disappear. This is reported, and they return with it.
fn missing_parent_is_reported() -> Result<()> {
    let cluster = Cluster::looking_again_every("1s")?;
    let parent = || -> Result<()> {
        for line in [
            "link add p0 type veth peer name p1",
            "link set p0 up",
            "link set p1 up",
        ] {
            let argv: Vec<&str> = std::iter::once("ip").chain(line.split(' ')).collect();
            cluster.sh(1, &argv)?;
        }
        Ok(())
    };
    parent()?;
    cluster.weft(
        1,
        "network create side --driver macvlan --opt parent=p0 --internal",
    )?;
    cluster.container(1, "side", "a")?;
    let b = cluster.container(1, "side", "b")?;
    reaches(&cluster, 1, "a.side", &b)?;
    cluster.api(1)?.ask(async |client| {
        let events = client.events().await?;
        Ok(remove_parent(&cluster, events).await)
    })??;
    eventually("the network reports the missing parent", || {
        let side = cluster.json(1, "network inspect side")?;
        let error = side["error"].as_str().unwrap_or_default();
        ensure!(
            error.starts_with("p0: there is no such interface"),
            "{side}"
        );
        Ok(())
    })?;
    parent()?;
    reaches(&cluster, 1, "a.side", &b)?;
    eventually("the network has no error", || {
        let side = cluster.json(1, "network inspect side")?;
        ensure!(side["error"].is_null(), "{side}");
        Ok(())
    })
}

/// Removes the parent and waits for the event with the reason.
async fn remove_parent(
    cluster: &Cluster,
    mut events: BoxStream<'static, Result<Event, CliError>>,
) -> Result<()> {
    cluster.sh(1, &["ip", "link", "del", "p0"])?;
    let told = async {
        while let Some(event) = events.next().await {
            if let Some(EventObject::Warning(warning)) = event?.object
                && warning.message.contains("p0: there is no such interface")
            {
                return Ok(());
            }
        }
        bail!("the events ended")
    };
    tokio::time::timeout(PATIENCE, told)
        .await
        .context("no event with the reason")?
}

fn invalid_options_are_rejected() -> Result<()> {
    let cluster = Cluster::up(2)?;
    let create = "network create x --driver macvlan";
    for (args, status, says) in [
        ("", 2, &["needs --opt parent=INTERFACE"][..]),
        (
            " --opt parent=eth0 --opt color=red",
            2,
            &["no option `color`", "host-access, mode and parent"],
        ),
        (
            " --opt parent=eth0 --opt mode=l2",
            2,
            &["bridge, private, vepa or passthru"],
        ),
        (
            " --opt parent=eth7",
            1,
            &["parent eth7: there is no such interface"],
        ),
        (
            " --opt parent=eth0 --encrypted",
            1,
            &["this network uses driver macvlan"],
        ),
    ] {
        cluster.refused(1, &format!("{create}{args}"), status, says)?;
    }
    // Create a bridge port.
    for argv in [
        "link add lan0 type bridge",
        "link add p0 type veth peer name p1",
        "link set p0 master lan0",
    ] {
        let argv: Vec<&str> = std::iter::once("ip").chain(argv.split(' ')).collect();
        cluster.sh(1, &argv)?;
    }
    let port = format!("{create} --opt parent=p0");
    cluster.refused(
        1,
        &port,
        1,
        &["parent p0: it is a port of lan0", "parent=lan0"],
    )?;
    // This parent exists on one node only.
    cluster.weft(
        1,
        "network create one --driver macvlan --opt parent=p1 --opt mode=passthru",
    )?;
    let other = "network create two --driver macvlan --opt parent=p1";
    cluster.refused(
        1,
        other,
        1,
        &["p1 is in use by network one (driver macvlan, mode=passthru)"],
    )?;
    let run = "run --network one --name a --detach -- sleep infinity";
    cluster.refused(2, run, 1, &["p1: there is no such interface on this node"])?;
    cluster.weft(1, run)?;
    let taken = "run --network one --name b --detach -- sleep infinity";
    cluster.refused(1, taken, 1, &["passthru"])?;
    // A host's own address is never assigned to a container.
    cluster.weft(1, CREATE)?;
    let own = "run --network lan --ip 198.18.0.2 --detach -- sleep infinity";
    cluster.refused(1, own, 1, &["198.18.0.2 is in use by node h2"])
}
