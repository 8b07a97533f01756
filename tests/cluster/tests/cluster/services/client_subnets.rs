//! Published ports answer outside clients whose addresses lie in weft's own subnets.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use weft_cluster_tests::cluster::{Cluster, OUTSIDE};
use weft_cluster_tests::eventually;

cases![clients_in_own_subnets_are_served];

const ROUTER4: &str = "198.18.0.254";
const ROUTER6: &str = "fd00:18::fe";
/// Published ports with their backends: on the host that clients use, and on the other.
const PORTS: [(u16, &str); 2] = [(8081, "b1"), (8082, "b2")];

fn script(cluster: &Cluster, host: usize, script: &str) -> Result<String> {
    cluster.sh(host, &["sh", "-ec", script])
}

/// Sends requests from an address behind the hosts' router to h1. Returns the addresses that the backends see.
fn ask(cluster: &Cluster, client: &str) -> Result<Vec<IpAddr>> {
    let (to, flags) = if client.contains(':') {
        ("fd00:18::1", "nodad")
    } else {
        ("198.18.0.1", "")
    };
    let setup = format!(
        "ip address replace {client} dev lo {flags}; ip route replace {to} dev eth0 src {client}"
    );
    script(cluster, OUTSIDE, &setup)?;
    let outside = cluster.client(OUTSIDE);
    let mut seen = Vec::new();
    for (port, backend) in PORTS {
        for answers in [outside.tcp(to, port, 1), outside.udp(to, port, 1)] {
            let answers = answers.with_context(|| format!("{client} to port {port}"))?;
            ensure!(
                answers.len() == 1 && answers[0].name == backend,
                "{answers:?}"
            );
            seen.push(answers[0].peer);
        }
    }
    Ok(seen)
}

fn clients_in_own_subnets_are_served() -> Result<()> {
    let cluster = Cluster::up(2)?;
    let address = format!("ip address add {ROUTER6}/64 dev eth0 nodad");
    script(&cluster, OUTSIDE, &address)?;
    // Like a router, it names no client's address in ARP.
    let announce = "echo 2 > /proc/sys/net/ipv4/conf/eth0/arp_announce";
    script(&cluster, OUTSIDE, announce)?;
    cluster.weft(1, "network create app")?;
    cluster.weft(
        1,
        "network create hosted --subnet 10.77.0.0/24 --opt host-access=true",
    )?;
    cluster.container(1, "hosted", "inside")?;
    for (host, (port, backend)) in (1..).zip(PORTS) {
        let publish = format!("--publish {port}:80 --publish {port}:80/udp");
        cluster.weft(
            1,
            &format!("service create s{host} --network app {publish}"),
        )?;
        cluster.backend(host, "app", backend, 80, &format!("--service s{host}"))?;
        let routes = format!(
            "echo 1 > /proc/sys/net/ipv4/conf/eth0/rp_filter
             ip address add fd00:18::{host}/64 dev eth0 nodad
             ip route add default via {ROUTER4}
             ip route add default via {ROUTER6}"
        );
        script(&cluster, host, &routes)?;
    }
    for client in ["10.0.0.77", "10.77.0.77", "fd77:6566:7401::77"] {
        let seen = eventually("the client is served", || ask(&cluster, client))?;
        let client: IpAddr = client.parse()?;
        ensure!(seen.iter().all(|peer| *peer == client), "{seen:?}");
    }
    // Backends cannot reply to their own subnet through the host, so they see the host's address.
    let node = script(&cluster, 2, "ip -4 -br address show wf-ingress")?;
    let node = node
        .split([' ', '/'])
        .filter(|word| !word.is_empty())
        .nth(2);
    for client in [
        "192.168.240.77",
        "192.168.240.2",
        "fd77:6566:7400::77",
        node.context("no address")?,
    ] {
        ask(&cluster, client)?;
    }
    // Containers have addresses of the gateway's subnet too.
    let inside = cluster.client_in(1, "inside.hosted");
    for (port, _) in PORTS {
        inside.tcp("198.18.0.1", port, 1)?;
        inside.tcp("fd00:18::1", port, 1)?;
    }
    // Replies follow a new default route, here one with several next hops.
    let router = "ip address add 198.18.0.252/24 dev eth0; ip address add 198.18.0.253/24 dev eth0";
    script(&cluster, OUTSIDE, router)?;
    let change = format!(
        "ip neigh replace {ROUTER4} dev eth0 lladdr 02:00:00:00:00:01
         ip route replace default nexthop via 198.18.0.252 nexthop via 198.18.0.253"
    );
    script(&cluster, 1, &change)?;
    eventually("replies use the new route", || {
        ask(&cluster, "10.0.0.77").map(drop)
    })
}
