//! Connections without traffic for a long time.

use anyhow::{Result, ensure};
use weft_cluster_tests::backend::Client;
use weft_cluster_tests::cluster::{Cluster, OUTSIDE};
use weft_cluster_tests::eventually;
use weft_cluster_tests::talk::Talk;

cases![
    connection_survives_20_idle_minutes,
    idle_timeout_applies_on_every_hop,
    udp_flow_outlasts_keepalives,
    half_closed_connection_lasts,
];

const PORT: u16 = 80;
const PUBLISHED: u16 = 8080;
/// Host that outside clients connect to; the backend is on h2.
const ENTRY: &str = "198.18.0.3";
/// The kernel's default timeout for an established connection, in seconds (five days).
const USUAL: u32 = 432_000;

/// Starts three hosts with the service `web`, a backend on h2 and a container `c1` on h1.
fn web(options: &str) -> Result<(Cluster, String)> {
    let cluster = Cluster::up(3)?;
    cluster.weft(1, "network create app")?;
    let create = format!(
        "service create web --network app --publish {PUBLISHED}:{PORT} \
         --publish {PUBLISHED}:{PORT}/udp {options}"
    );
    cluster.weft(1, &create)?;
    cluster.container(1, "app", "c1")?;
    cluster.backend(2, "app", "b2", PORT, "--service web")?;
    cluster.weft(1, "wait --service web --timeout 60s")?;
    let service = cluster.json(1, "service inspect web")?;
    let vip = service["networks"][0]["vip"].as_str().unwrap_or_default();
    Ok((cluster, vip.to_owned()))
}

/// Lists the namespaces that track the connections, each with the destination port there.
fn hops(cluster: &Cluster) -> [(&'static str, Client<'_>, u16); 3] {
    [
        (
            "the client's container",
            cluster.client_in(1, "c1.app"),
            PORT,
        ),
        ("the entry node", cluster.client(3), PUBLISHED),
        ("the backend's node", cluster.client(2), PUBLISHED),
    ]
}

/// Opens a connection from outside through the entry node, and one from the container.
fn connections(cluster: &Cluster, vip: &str) -> Result<[Talk; 2]> {
    let outside = cluster.client(OUTSIDE).hold(ENTRY, PUBLISHED)?;
    let inside = cluster.client_in(1, "c1.app").hold(vip, PORT)?;
    Ok([outside, inside])
}

fn all_answer(connections: &mut [Talk]) -> Result<()> {
    for connection in connections {
        connection.tell()?;
        let line = connection.line()?;
        ensure!(line.starts_with("b2 "), "{line}");
    }
    Ok(())
}

/// Waits until the remaining timeouts are in this range: the kernel uses other timeouts until all
/// segments are acknowledged.
fn are_left(cluster: &Cluster, seconds: std::ops::RangeInclusive<u32>) -> Result<()> {
    for (hop, client, port) in hops(cluster) {
        eventually(hop, || {
            let left = client.flows(port)?;
            let good = left.iter().all(|left| seconds.contains(left));
            ensure!(good && !left.is_empty(), "{left:?} s left");
            Ok(())
        })?;
    }
    Ok(())
}

fn connection_survives_20_idle_minutes() -> Result<()> {
    let (cluster, vip) = web("")?;
    let mut held = connections(&cluster, &vip)?;
    all_answer(&mut held)?;
    are_left(&cluster, USUAL - 1000..=USUAL)?;
    // Simulate 20 minutes without traffic.
    for (hop, client, port) in hops(&cluster) {
        let left = client.let_idle(port, 20 * 60)?;
        let good = left.iter().all(|left| *left <= USUAL - 20 * 60);
        ensure!(good && !left.is_empty(), "{hop}: {left:?}");
    }
    all_answer(&mut held)?;
    are_left(&cluster, USUAL - 1000..=USUAL)
}

fn idle_timeout_applies_on_every_hop() -> Result<()> {
    let (cluster, vip) = web("--idle-timeout 5m")?;
    let service = cluster.json(1, "service inspect web")?;
    ensure!(service["idle_timeout_s"] == 300, "{service}");
    let mut held = connections(&cluster, &vip)?;
    all_answer(&mut held)?;
    let mut datagrams = [
        cluster.client(OUTSIDE).hold_udp(ENTRY, PUBLISHED)?,
        cluster.client_in(1, "c1.app").hold_udp(&vip, PORT)?,
    ];
    all_answer(&mut datagrams)?;
    are_left(&cluster, 251..=300)?;
    drop((held, datagrams));

    // Without the setting, new connections get the kernel's default timeout.
    cluster.weft(2, "service update web --idle-timeout 0s")?;
    cluster.settle(2)?;
    let service = cluster.json(1, "service inspect web")?;
    ensure!(service["idle_timeout_s"].is_null(), "{service}");
    let mut held = connections(&cluster, &vip)?;
    all_answer(&mut held)?;
    for (hop, client, port) in hops(&cluster) {
        eventually(hop, || {
            let left = client.flows(port)?;
            let most = left.iter().max();
            ensure!(most.is_some_and(|left| *left >= 431_000), "{left:?} s left");
            Ok(())
        })?;
    }
    Ok(())
}

fn udp_flow_outlasts_keepalives() -> Result<()> {
    let (cluster, vip) = web("")?;
    let mut flows = [
        cluster.client(OUTSIDE).hold_udp(ENTRY, PUBLISHED)?,
        cluster.client_in(1, "c1.app").hold_udp(&vip, PORT)?,
    ];
    all_answer(&mut flows)?;
    are_left(&cluster, 200..=300)
}

fn half_closed_connection_lasts() -> Result<()> {
    const CLIENT: &str = "import socket, sys, time
server = socket.create_connection((sys.argv[1], int(sys.argv[2])))
server.shutdown(socket.SHUT_WR)
time.sleep(600)";
    let (cluster, vip) = web("")?;
    // The server's kernel acknowledges the end of a request, and the program does not close its own direction.
    let stop = "kill -STOP $(pgrep -f 'serve b2 8[0]$')";
    cluster.sh(2, &["sh", "-ec", stop])?;
    let python = ["/usr/bin/python3", "-c", CLIENT];
    let _clients = [
        cluster.spawn(
            OUTSIDE,
            &[&python[..], &[ENTRY, &PUBLISHED.to_string()]].concat(),
        )?,
        cluster.spawn(
            1,
            &[
                &["weft", "exec", "c1.app", "--"][..],
                &python,
                &[&vip, &PORT.to_string()],
            ]
            .concat(),
        )?,
    ];
    eventually("both requests have ended", || {
        let sockets = cluster.weft(2, "exec b2.app -- ss -Htn state close-wait")?;
        ensure!(sockets.lines().count() == 2, "{sockets}");
        Ok(())
    })?;
    for (hop, client, port) in hops(&cluster) {
        let left = client.flows(port)?;
        ensure!(
            left.iter().any(|left| *left > USUAL - 1000),
            "{hop}: {left:?} s left"
        );
    }
    Ok(())
}
