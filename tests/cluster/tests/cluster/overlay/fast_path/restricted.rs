//! The fast path with policies and recorded flows.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use weft_api::types::FlowReport;
use weft_cluster_tests::talk::Talk;
use weft_cluster_tests::weft::probe_exe;
use weft_cluster_tests::{PATIENCE, eventually, eventually_within};

use super::pair::Pair;
use crate::observe::mesh::PEER;

cases![
    permitted_connections_bypass_the_bridges,
    tracking_outlasts_the_leases,
    forbidden_flows_end_with_the_command,
    mutual_senders_are_no_connection,
    reused_address_inherits_no_lease,
    recorded_flows_are_counted_exactly,
];

/// Packets that may pass the bridges of both hosts for one connection: its handshake, a FIN and a few renewals.
const BRIDGED_MAX: u64 = 20;

/// Only `a` may connect, and not to port 50051.
fn restricted() -> Result<Pair> {
    let pair = Pair::up()?;
    let ports = "port=80,port=514/udp,port=9000,port=9000/udp";
    let rules = format!("--for network=web --allow-from name=a,{ports}");
    pair.weft(1, &format!("policy create only {rules}"))?;
    until_ready(&pair)?;
    Ok(pair)
}

/// Returns the arguments for a TCP connection and a UDP flow, each with 300 requests.
fn loads(server: &str) -> [String; 2] {
    [
        format!("chat tcp {server} 80 300 30000"),
        format!("chat udp {server} 514 300 6"),
    ]
}

fn until_ready(pair: &Pair) -> Result<()> {
    (1..=2).try_for_each(|host| pair.until_state(host, true, ""))
}

/// Counts the packets that arrive in a container from now on.
fn witness(pair: &Pair, host: usize, name: &str, condition: &str) -> Result<()> {
    let chain = format!("type filter hook prerouting priority 0; {condition} counter");
    let table = format!("table inet seen {{ chain c {{ {chain}; }}; }}");
    pair.sh(host, &["weft", "exec", name, "--", "nft", &table])
        .map(drop)
}

fn witnessed(pair: &Pair, host: usize, name: &str) -> Result<u64> {
    let listed = pair.weft(host, &format!("exec {name} -- nft list table inet seen"))?;
    let (_, rest) = listed.split_once("packets ").context("no counter")?;
    Ok(rest.split(' ').next().unwrap_or_default().parse()?)
}

fn permitted_connections_bypass_the_bridges() -> Result<()> {
    let pair = restricted()?;
    let all_bypass = || {
        for name in ["near", "far"] {
            let shown = pair.json(1, &format!("endpoint inspect {name}"))?;
            for family in ["ipv4", "ipv6"] {
                let server = shown[family].as_str().context("no address")?;
                for load in loads(server) {
                    let ask = || pair.ask(&load).map(drop);
                    let bridged = pair.bridged("web", ask)?;
                    ensure!((1..=BRIDGED_MAX).contains(&bridged), "{bridged}: {load}");
                }
            }
        }
        let far = pair.address(1, "far")?;
        ensure!(pair.client_in(1, "a").is_blocked(&far, 50051)?);
        ensure!(pair.client_in(1, "near").is_blocked(&far, 80)?);
        Ok(())
    };
    all_bypass()?;
    pair.host(2)?.kill_agent()?;
    all_bypass().context("without the agent")?;
    pair.start_agent(2)?;
    pair.settle(2)?;
    until_ready(&pair)?;
    all_bypass().context("with the next agent")
}

/// Returns the timeouts of the connections to port 9000 that h2's sandbox tracks as not yet ended.
fn tracked(pair: &Pair) -> Result<Vec<u32>> {
    let list = format!(
        "{} {} flows 9000",
        pair.inside("web")?,
        probe_exe()?.display()
    );
    let listed = pair.on(2, &list)?;
    Ok(listed.lines().map(str::parse).collect::<Result<_, _>>()?)
}

fn tracking_outlasts_the_leases() -> Result<()> {
    const DAY: u32 = 86_400;
    let lasting = |pair: &Pair| anyhow::Ok(tracked(pair)?.iter().filter(|it| **it > DAY).count());
    let pair = restricted()?;
    pair.backend(2, "web", "db", 9000, "")?;
    until_ready(&pair)?;
    let (client, db) = (pair.client_in(1, "a"), pair.address(1, "db")?);
    let mut held = client.hold(&db, 9000)?;
    ensure!(
        lasting(&pair)? == 1,
        "a connection without data would expire"
    );
    ensure!(held.ask()? == "db");
    client.tcp(&db, 9000, 20)?;
    pair.ask(&format!("reset {db} 9000 20"))?;
    eventually_within(2 * PATIENCE, "only open connections remain", || {
        ensure!(lasting(&pair)? == 1, "{:?}", tracked(&pair)?);
        Ok(())
    })?;
    // The first request and its answer then renew the leases, so the answer's acknowledgement is not tracked.
    for change in [
        "policy update only --deny-from name=near",
        "network update web --fast-path=false",
        "network update web --fast-path",
        "network update web --flows",
    ] {
        pair.weft(1, change)?;
        pair.settle(1)?;
        for _ in 0..3 {
            ensure!(held.ask()? == "db", "after {change}");
        }
        ensure!(
            lasting(&pair)? == 1,
            "after {change}: {:?}",
            tracked(&pair)?
        );
    }
    Ok(())
}

/// Datagrams have no socket that the agent could reset. The flows renew their leases at different times.
fn forbidden_flows_end_with_the_command() -> Result<()> {
    let pair = restricted()?;
    let stream = |to| format!("exec weft exec a -- {PEER} streams {to} 9000");
    let _senders = [
        pair.spawn(1, &["sh", "-c", &stream("near")])?,
        pair.spawn(1, &["sh", "-c", &stream("far")])?,
    ];
    let receivers = [(1, "near"), (2, "far")];
    for (host, name) in receivers {
        witness(&pair, host, name, "udp dport 9000")?;
        eventually("all flows have started", || {
            ensure!(witnessed(&pair, host, name)? > 1500);
            Ok(())
        })?;
    }
    let counts = || receivers.map(|(host, name)| witnessed(&pair, host, name).ok());
    pair.weft(1, "policy update only --deny-from name=a,port=9000/udp")?;
    let before = counts();
    // Longer than a lease.
    std::thread::sleep(Duration::from_millis(1100));
    ensure!(counts() == before && !before.contains(&None), "{before:?}");
    Ok(())
}

/// Each host tracks its own container as the client, so the other one's datagrams look like replies.
fn mutual_senders_are_no_connection() -> Result<()> {
    let pair = restricted()?;
    let ends = [(1, "a", "far"), (2, "far", "a")];
    let mut senders = Vec::new();
    for (host, name, other) in ends {
        witness(&pair, host, name, "udp dport 9000-9002")?;
        let shown = pair.json(1, &format!("endpoint inspect {other}"))?;
        // Only the first port is permitted.
        for (family, port) in [("ipv4", 9000), ("ipv4", 9001), ("ipv6", 9002)] {
            let to = shown[family].as_str().context("no address")?;
            let script = format!("exec weft exec {name} -- {PEER} gossip {to} {port}");
            senders.push(pair.spawn(host, &["sh", "-c", &script])?);
        }
    }
    let counts = || ends.map(|(host, name, _)| witnessed(&pair, host, name).ok());
    eventually("datagrams arrive at both ends", || {
        ensure!(counts().iter().all(|it| *it > Some(100)));
        Ok(())
    })?;
    pair.weft(1, "policy update only --allow-from none")?;
    let before = counts();
    std::thread::sleep(Duration::from_millis(1100));
    ensure!(counts() == before, "{:?} after {before:?}", counts());
    Ok(())
}

/// The server keeps repeating its data for the former owner.
fn reused_address_inherits_no_lease() -> Result<()> {
    let pair = restricted()?;
    let probe = probe_exe()?.display().to_string();
    let run = "run --detach --network web --name";
    pair.weft(2, &format!("{run} db -- {probe} push 9000"))?;
    until_ready(&pair)?;
    let through = ["weft", "exec", "a", "--"];
    let mut client = eventually("db listens", || {
        Talk::start(&pair, 1, &through, &["pull", "db", "9000"])
    })?;
    ensure!(client.ask()? == "alive");
    let address = pair.address(1, "a")?;
    pair.weft(1, "detach a.web")?;
    pair.weft(1, &format!("{run} next --ip {address} -- sleep infinity"))?;
    // Longer than the pause between the server's attempts.
    std::thread::sleep(Duration::from_secs(3));
    let segments = "weft exec next -- awk '/^Tcp: [0-9]/ { print $11 }' /proc/net/snmp";
    let segments = pair.on(1, segments)?;
    ensure!(
        segments.trim() == "0",
        "it has received {segments} segments"
    );
    Ok(())
}

fn recorded_flows_are_counted_exactly() -> Result<()> {
    let pair = restricted()?;
    pair.weft(1, "network update web --flows")?;
    pair.settle(1)?;
    let flow = |port| -> Result<[u64; 3]> {
        let report: FlowReport = serde_json::from_value(pair.json(1, "flows --duration 1ms")?)?;
        let mut flows = report.flows.iter();
        let found = flows.find(|it| it.to.name == "far" && it.port == port);
        Ok(found.map_or([0; 3], |it| {
            [it.connections, it.sent_bytes, it.returned_bytes]
        }))
    };
    flow(80)?;
    pair.on(
        2,
        &format!("weft exec far -- {}", crate::observe::flows::WITNESS),
    )?;
    let shown = pair.json(1, "endpoint inspect far")?;
    let load = || {
        for family in ["ipv4", "ipv6"] {
            let server = shown[family].as_str().context("no address")?;
            for load in loads(server) {
                pair.ask(&load)?;
            }
        }
        Ok(())
    };
    load()?;
    let changes = ["policy update only --deny-from name=near", "policy rm only"];
    for change in changes {
        pair.weft(1, change)?;
        flow(80)?;
        let bridged = pair.bridged("web", load)?;
        ensure!(bridged <= 4 * BRIDGED_MAX, "{bridged} after {change}");
    }
    // The last bytes of a fast path still count.
    pair.weft(1, "network update web --fast-path=false")?;
    pair.settle(1)?;
    load()?;
    let counted = "weft exec far -- nft list table inet witness | sed -n 's/.* bytes //p'";
    let counted = pair.on(2, counted)?;
    let bytes: Vec<u64> = counted.lines().map(str::parse).collect::<Result<_, _>>()?;
    ensure!(
        flow(80)?[..] == [&[8], &bytes[..]].concat(),
        "{:?}, {bytes:?}",
        flow(80)?
    );
    // A datagram has six bytes, and 28 or 48 of headers.
    let datagrams = 4 * 300 * (34 + 54);
    ensure!(flow(514)? == [0, datagrams, datagrams], "{:?}", flow(514)?);
    Ok(())
}
