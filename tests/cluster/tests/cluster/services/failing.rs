//! A backend without a health check gets no flows on a port that refuses or ignores them, and returns by itself.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use weft_cluster_tests::backend::{Client, spread};
use weft_cluster_tests::eventually;
use weft_cluster_tests::talk::Talk;

use crate::services::site::{HOSTS, PORT, PUBLISHED, Site, underlay};

cases![closed_port_is_avoided, silent_port_is_avoided];

/// A port that the service does not publish.
const INNER: u16 = 81;
/// Runs a command in the namespace of the backend `b`.
const IN_B: [&str; 2] = ["nsenter", "--net=/run/netns/b"];

/// Starts the backends `a` on h1 and `b` on h2.
fn open() -> Result<Site> {
    let ports = format!("--publish {PUBLISHED}:{PORT} --publish {PUBLISHED}:{PORT}/udp");
    Site::open(&ports, &[(1, "a"), (2, "b")])
}

fn serve(site: &Site, host: usize, name: &str, port: u16) -> Result<Talk> {
    let inside = ["nsenter", &format!("--net=/run/netns/{name}")];
    Talk::start(
        &site.cluster,
        host,
        &inside,
        &["serve", name, &port.to_string()],
    )
}

/// Fails unless these are the failing ports of `b`, and all hosts have applied that.
fn b_fails_on(site: &Site, ports: &[&str]) -> Result<()> {
    let shown = site.cluster.json(2, "service inspect web")?;
    let endpoints = shown["endpoints"].as_array().context("no endpoints")?;
    let b = endpoints
        .iter()
        .find(|row| row["name"] == "b")
        .context("no b")?;
    ensure!(b["failing_ports"] == json!(ports), "{b}");
    site.settle(2)
}

/// Returns a client, an address and a port for each way to the service.
fn ways(site: &Site) -> Vec<(Client<'_>, String, u16)> {
    let published = HOSTS.map(|host| (site.outside(), underlay(host), PUBLISHED));
    let inside = HOSTS.map(|host| (site.inside(host), site.vip.clone(), PORT));
    published.into_iter().chain(inside).collect()
}

fn answers_come_from(site: &Site, tcp: &[&str], udp: &[&str]) -> Result<()> {
    for (client, address, port) in ways(site) {
        for (answers, wanted) in [
            (client.tcp(&address, port, 6)?, tcp),
            (client.udp(&address, port, 6)?, udp),
        ] {
            let names = spread(&answers);
            ensure!(
                names.keys().eq(wanted),
                "{address}:{port}: {names:?} instead of {wanted:?}"
            );
        }
    }
    Ok(())
}

fn closed_port_is_avoided() -> Result<()> {
    let site = open()?;
    let _others = [serve(&site, 1, "a", INNER)?, serve(&site, 2, "b", INNER)?];
    let mut senders = Vec::new();
    for (client, address, port) in ways(&site) {
        let mut names = BTreeSet::new();
        while !names.contains("b") {
            let mut sender = client.hold_udp(&address, port)?;
            names.insert(sender.ask()?);
            senders.push(sender);
            ensure!(senders.len() < 50, "no flow reaches b");
        }
    }

    site.cluster
        .sh(2, &["sh", "-ec", "kill $(pgrep -f 'serve b 8[0]$')"])?;
    eventually("b fails", || b_fails_on(&site, &["80/tcp", "80/udp"]))?;
    answers_come_from(&site, &["a"], &["a"])?;
    for sender in &mut senders {
        ensure!(sender.ask()? == "a");
    }
    let on_other_port = spread(&site.inside(3).tcp(&site.vip, INNER, 6)?);
    ensure!(on_other_port.len() == 2, "{on_other_port:?}");

    let _server = serve(&site, 2, "b", PORT)?;
    eventually("b returns", || b_fails_on(&site, &[]))?;
    answers_come_from(&site, &["a", "b"], &["a", "b"])
}

fn silent_port_is_avoided() -> Result<()> {
    let site = open()?;
    let in_b = |script: &str| {
        site.cluster
            .sh(2, &[&IN_B[..], &["sh", "-ec", script]].concat())
    };
    let filter = "nft 'table inet own { chain input { type filter hook input priority 0; tcp dport 80 drop; }; }'";
    for (fault, repair) in [
        (
            "kill -STOP $(ip netns pids b | head -n 1)",
            "kill -CONT $(ip netns pids b | head -n 1)",
        ),
        (filter, "nft delete table inet own"),
    ] {
        in_b(fault)?;
        eventually(&format!("b fails after {fault}"), || {
            // These requests are the evidence, and every second one fails.
            let _ = site.outside().is_blocked(&underlay(3), PUBLISHED);
            b_fails_on(&site, &["80/tcp"])
        })?;
        for (client, address, port) in ways(&site) {
            let names = spread(&client.tcp(&address, port, 6)?);
            ensure!(names.keys().eq(["a"]), "{address}:{port}: {names:?}");
        }
        in_b(repair)?;
        eventually("b returns", || b_fails_on(&site, &[]))?;
        answers_come_from(&site, &["a", "b"], &["a", "b"])?;
    }
    Ok(())
}
