//! Published ports: every node accepts connections, and the backend sees the client's address.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use weft_cluster_tests::backend::{WebAnswer, spread};
use weft_cluster_tests::cluster::{Cluster, OUTSIDE};
use weft_cluster_tests::eventually;

cases![
    down_node_keeps_connections,
    unpublished_ports_leave_nothing,
    allow_from_is_enforced,
    dead_node_is_skipped,
];

const OUTSIDE_ADDRESS: &str = "198.18.0.254";

/// Starts a cluster of three with a network and a service on it.
fn publishing(options: &str) -> Result<Cluster> {
    let cluster = Cluster::up(3)?;
    cluster.weft(1, "network create app")?;
    // The health check keeps traffic away until the backend listens.
    cluster.weft(
        1,
        &format!("service create web --network app --health tcp:80 {options}"),
    )?;
    Ok(cluster)
}

/// Starts a backend of `web` on port 80, and waits until every node sends traffic to it.
fn backend(cluster: &Cluster, host: usize, name: &str) -> Result<()> {
    cluster.backend(host, "app", name, 80, "--service web")?;
    serving(cluster, name)
}

/// Waits until a backend is ready and every kernel is up to date.
fn serving(cluster: &Cluster, name: &str) -> Result<()> {
    eventually(&format!("{name} is ready"), || {
        let service = cluster.json(1, "service inspect web")?;
        let endpoints = service["endpoints"].as_array().context("no endpoints")?;
        let found = endpoints.iter().find(|endpoint| endpoint["name"] == name);
        let found = found.with_context(|| format!("not in {service}"))?;
        ensure!(found["state"] == "ready", "{found}");
        Ok(())
    })?;
    cluster.weft(1, "wait --service web --timeout 60s")?;
    Ok(())
}

fn underlay(host: usize) -> String {
    format!("198.18.0.{host}")
}

/// Checks that all answers come from these backends, and that they see the client's address.
fn all_from(answers: &[WebAnswer], names: &[&str], client: &str) -> Result<()> {
    let client: IpAddr = client.parse()?;
    for answer in answers {
        ensure!(names.contains(&answer.name.as_str()), "{answer:?}");
        ensure!(answer.peer == client, "{answer:?} is not {client}");
    }
    Ok(())
}

/// Returns the names of all objects for published ports found on a host.
fn traces(cluster: &Cluster, host: usize) -> Result<Vec<String>> {
    let links = cluster.sh(host, &["ip", "-o", "link"])?;
    let tables = cluster.sh(host, &["nft", "list", "tables"])?;
    let rules4 = cluster.sh(host, &["ip", "-4", "rule"])?;
    let rules6 = cluster.sh(host, &["ip", "-6", "rule"])?;
    let sandboxes = cluster.sh(host, &["ls", "/run/weft/netns", "/run/weft"])?;
    let all = [links, tables, rules4, rules6, sandboxes].concat();
    let ours = [
        "weft-gw",
        "wf-ingress",
        "weft-ports",
        "weft-ingress",
        "fwmark",
        "gateway",
    ];
    let found = ours.into_iter().filter(|word| all.contains(word));
    Ok(found.map(str::to_owned).collect())
}

fn unpublished_ports_leave_nothing() -> Result<()> {
    let cluster = Cluster::up(3)?;
    // A container on an internal network has a gateway interface for published ports only.
    cluster.weft(1, "network create app --internal")?;
    cluster.weft(1, "service create web --network app --health tcp:80")?;
    backend(&cluster, 1, "a")?;
    ensure!(
        traces(&cluster, 1)?.is_empty(),
        "{:?}",
        traces(&cluster, 1)?
    );
    cluster.weft(1, "service update web --publish-add 8080:80")?;
    cluster.weft(1, "wait --service web --timeout 60s")?;
    cluster.client(OUTSIDE).tcp(&underlay(2), 8080, 2)?;
    let all = [
        "weft-gw",
        "wf-ingress",
        "weft-ports",
        "weft-ingress",
        "fwmark",
        "gateway",
    ];
    ensure!(traces(&cluster, 2)? == all, "{:?}", traces(&cluster, 2)?);
    cluster.weft(1, "service rm web")?;
    for host in 1..=3 {
        eventually("all its objects are removed", || {
            let left = traces(&cluster, host)?;
            ensure!(left.is_empty(), "{left:?}");
            Ok(())
        })?;
    }
    Ok(())
}

fn allow_from_is_enforced() -> Result<()> {
    let may = "published=8080,target=80,allow-from=198.18.0.254/32";
    let cluster = publishing(&format!("--publish {may} --publish 8081:80"))?;
    backend(&cluster, 2, "b2")?;
    cluster.client(OUTSIDE).tcp(&underlay(1), 8080, 2)?;
    cluster.client(3).tcp(&underlay(1), 8081, 1)?;
    ensure!(
        cluster.client(3).is_blocked(&underlay(1), 8080)?,
        "h3 reaches the port"
    );
    Ok(())
}

fn dead_node_is_skipped() -> Result<()> {
    let cluster = publishing("--publish 8080:80")?;
    backend(&cluster, 1, "a")?;
    backend(&cluster, 3, "c")?;
    cluster.host(3)?.set_cable(weft_lab::Cable::Silent)?;
    eventually("the node is down", || {
        let nodes = cluster.json(1, "node ls")?;
        let down = { nodes.as_array().into_iter().flatten() }.any(|n| n["status"] == "down");
        ensure!(down, "{nodes}");
        Ok(())
    })?;
    eventually("no connection goes to h3", || {
        let answers = cluster.client(OUTSIDE).tcp(&underlay(2), 8080, 10)?;
        all_from(&answers, &["a"], OUTSIDE_ADDRESS)
    })?;
    cluster.host(3)?.set_cable(weft_lab::Cable::In)?;
    eventually("h3 serves again", || {
        let answers = cluster.client(OUTSIDE).tcp(&underlay(2), 8080, 10)?;
        ensure!(spread(&answers).len() == 2, "{answers:?}");
        Ok(())
    })
}

fn down_node_keeps_connections() -> Result<()> {
    let cluster = publishing("--publish 8080:80 --publish 8080:80/udp")?;
    backend(&cluster, 3, "c")?;
    let outside = cluster.client(OUTSIDE);
    let mut held = outside.hold(&underlay(1), 8080)?;
    let mut datagrams = outside.hold_udp(&underlay(1), 8080)?;
    ensure!(held.ask()? == "c" && datagrams.ask()? == "c");
    // Without its agent, the only backend still gets new connections.
    cluster.host(3)?.kill_agent()?;
    eventually("the backend is down", || {
        let service = cluster.json(1, "service inspect web")?;
        let endpoints = service["endpoints"].as_array().context("no endpoints")?;
        let down = endpoints.iter().any(|endpoint| endpoint["state"] == "down");
        ensure!(down, "{service}");
        Ok(())
    })?;
    cluster.settle(1)?;
    all_from(
        &outside.tcp(&underlay(2), 8080, 2)?,
        &["c"],
        OUTSIDE_ADDRESS,
    )?;

    cluster.host(3)?.set_cable(weft_lab::Cable::Silent)?;
    backend(&cluster, 2, "b")?;
    eventually("the datagrams go to b", || {
        ensure!(datagrams.ask()? == "b", "to another");
        Ok(())
    })?;
    held.tell()?;
    cluster.host(3)?.set_cable(weft_lab::Cable::In)?;
    let heard = held.line()?;
    ensure!(heard == format!("c {OUTSIDE_ADDRESS}"), "{heard}");

    cluster.weft(1, "detach c --force")?;
    cluster.settle(1)?;
    // The client's next segment is answered with a reset, instead of a timeout.
    held.tell()?;
    let heard = held.line()?;
    ensure!(
        heard.starts_with("failed: ") && heard.contains("reset"),
        "{heard}"
    );
    Ok(())
}
