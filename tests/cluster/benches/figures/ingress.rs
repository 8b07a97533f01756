use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use weft_cluster_tests::cluster::{Cluster, OUTSIDE, Running};
use weft_cluster_tests::eventually;

use crate::baseline::{self, cpu_seconds};
use crate::state::State;
use crate::table::Table;
use crate::throughput::{End, PORT as BULK, SECONDS, Way, Work, compare, in_turn, transfer};

/// Concurrent connections of a client.
const AT_A_TIME: &str = "16";
/// Port of the server for short connections.
const SHORT: u16 = BULK + 1;
const CLIENT: End = End(OUTSIDE, &[]);
/// Containers of weft, on the entry host and on another one.
const WEFT_NEAR: End = End(1, &["weft", "exec", "near1.web", "--"]);
const WEFT_FAR: End = End(2, &["weft", "exec", "far1.web", "--"]);
/// Containers of the hosts without weft, and their addresses.
const PLAIN_NEAR: End = End(3, &["nsenter", "--net=/run/netns/box"]);
const PLAIN_FAR: End = End(4, PLAIN_NEAR.1);
const NEAR: &str = "10.244.3.2";
const FAR: &str = "10.244.4.2";

/// A balancer: its name, its server, and its port for bulk transfers. The next port takes short connections.
type Balancer = (&'static str, End, u16);

/// Entry hosts are h1 for weft and h3 for the others. The first balancer of each group is its baseline.
const GROUPS: [(&str, &[Balancer]); 2] = [
    (
        "backend on the entry host",
        &[
            ("plain DNAT", PLAIN_NEAR, 9001),
            ("weft", WEFT_NEAR, 8001),
            ("HAProxy", PLAIN_NEAR, 9011),
        ],
    ),
    (
        "backend on another host",
        &[
            ("plain DNAT", PLAIN_FAR, 9003),
            ("weft", WEFT_FAR, 8003),
            ("weft, source=snat", WEFT_FAR, 8005),
            ("HAProxy", PLAIN_FAR, 9013),
            ("nginx stream", PLAIN_FAR, 9023),
        ],
    ),
];

/// Compares a published port with other ways to forward an external client's connections to a container. Those run on
/// hosts without weft, which routed VXLAN connects.
pub(crate) fn ingress(table: &mut Table) -> Result<()> {
    let state = State::new()?;
    let cluster = baseline::lab(&state)?;
    publish(&cluster)?;
    plain_hosts(&cluster)?;
    // A kernel with pacing by default would distort the result by its timers; Reno is permitted in any namespace.
    let reno = ["sysctl", "net.ipv4.tcp_congestion_control=reno"];
    let servers = [WEFT_NEAR, WEFT_FAR, PLAIN_NEAR, PLAIN_FAR];
    for End(host, inside) in [CLIENT, End(3, &[])].into_iter().chain(servers) {
        cluster.sh(host, &[inside, &reno].concat())?;
    }
    let _peers = [
        haproxy(&cluster, state.path())?,
        nginx(&cluster, state.path())?,
    ];
    let answer = ["answer", &format!("0.0.0.0:{SHORT}")];
    let servers = servers.iter().map(|end| end.start(&cluster, &answer));
    let _servers = servers.collect::<Result<Vec<_>>>()?;
    for (place, balancers) in GROUPS {
        for balancer in balancers {
            eventually(balancer.0, || rate(&cluster, balancer))?;
        }
        let rates = in_turn(balancers, |balancer| rate(&cluster, balancer))?;
        report(
            table,
            &format!("connections, {place}"),
            "1/s",
            balancers,
            &rates,
        );
        let moved = in_turn(balancers, |&(_, into, port)| {
            transfer(&cluster, &way(into), port, 1)
        })?;
        report(
            table,
            &format!("TCP, 1 stream, {place}"),
            "Gbit/s",
            balancers,
            &moved,
        );
    }
    Ok(())
}

fn way(into: End) -> Way<'static> {
    let to = if into.0 <= 2 {
        "198.18.0.1"
    } else {
        "198.18.0.3"
    };
    Way {
        from: CLIENT,
        into,
        to,
    }
}

/// Reports each balancer's result, and its ratios to the first one.
fn report(table: &mut Table, what: &str, unit: &str, balancers: &[Balancer], runs: &[Vec<Work>]) {
    for (index, (name, ..)) in balancers.iter().enumerate() {
        let name = format!("{what}: {name}");
        let figures: Vec<f64> = runs[index].iter().map(|work| work.per_second).collect();
        table.median(&name, unit, 1, &figures);
        if index > 0 {
            compare(
                table,
                &format!("{name} / {}", balancers[0].0),
                &runs[index],
                &runs[0],
            );
        }
    }
}

/// Measures short connections.
fn rate(cluster: &Cluster, &(name, into, port): &Balancer) -> Result<Work> {
    let address = format!("{}:{}", way(into).to, port + 1);
    let before = cpu_seconds(cluster)?;
    let line = CLIENT.ask(cluster, &["ask-briefly", &address, SECONDS, AT_A_TIME])?;
    let spent = cpu_seconds(cluster)? - before;
    let figures: Vec<f64> = line.split(' ').map(str::parse).collect::<Result<_, _>>()?;
    let [answered, took, failed] = figures[..] else {
        anyhow::bail!("{line:?} instead of three figures")
    };
    ensure!(failed == 0.0, "{name}: {failed} connections failed");
    Ok(Work {
        per_second: answered / took,
        per_cpu_second: answered / spent,
    })
}

fn publish(cluster: &Cluster) -> Result<()> {
    cluster.weft(1, "network create web")?;
    let ports = format!("{BULK}-{SHORT}");
    let snat = format!("--publish published=8005-8006,target={ports},source=snat");
    for (host, name, ports) in [
        (1, "near", format!("8001-8002:{ports}")),
        (2, "far", format!("8003-8004:{ports} {snat}")),
    ] {
        cluster.weft(
            1,
            &format!("service create {name} --network web --publish {ports}"),
        )?;
        cluster.settle(1)?;
        let run =
            format!("run --network web --name {name}1 --service {name} --detach -- sleep infinity");
        cluster.weft(host, &run)?;
        cluster.weft(1, &format!("wait --service {name} --timeout 60s"))?;
    }
    Ok(())
}

/// Gives h3 and h4 a container behind a bridge and a routed tunnel, and h3 an administrator's DNAT rules.
fn plain_hosts(cluster: &Cluster) -> Result<()> {
    for (own, other) in [(3, 4), (4, 3)] {
        let script = format!(
            "sysctl net.ipv4.ip_forward=1
             ip link add boxes up mtu 1450 type bridge
             ip address add 10.244.{own}.1/24 dev boxes
             ip netns add box
             ip link add box up mtu 1450 master boxes type veth peer name eth0 mtu 1450 netns box
             ip -n box address add 10.244.{own}.2/24 dev eth0
             ip -n box link set eth0 up
             ip -n box route add default via 10.244.{own}.1
             ip link add tunnel up type vxlan id 1 dev eth0 remote 198.18.0.{other} dstport 4789
             ip address add 10.245.0.{own}/24 dev tunnel
             ip route add 10.244.{other}.0/24 via 10.245.0.{other}"
        );
        cluster.sh(own, &["sh", "-ec", &script])?;
    }
    let rules = format!(
        "add table ip peer
         add chain ip peer in {{ type nat hook prerouting priority dstnat; }}
         add rule ip peer in tcp dport 9001 dnat to {NEAR}:{BULK}
         add rule ip peer in tcp dport 9002 dnat to {NEAR}:{SHORT}
         add rule ip peer in tcp dport 9003 dnat to {FAR}:{BULK}
         add rule ip peer in tcp dport 9004 dnat to {FAR}:{SHORT}
         add chain ip peer out {{ type nat hook postrouting priority srcnat; }}
         add rule ip peer out ct status dnat ip daddr {FAR} masquerade"
    );
    cluster.sh(3, &["nft", &rules])?;
    // The proxies close their connections first, and would run out of source ports in TIME_WAIT.
    cluster.sh(3, &["sysctl", "net.ipv4.tcp_max_tw_buckets=0"])?;
    Ok(())
}

fn haproxy(cluster: &Cluster, dir: &Path) -> Result<Running> {
    let config = format!(
        "global\n  nbthread 2\n  maxconn 4000\n\
         defaults\n  mode tcp\n  timeout connect 5s\n  timeout client 60s\n  timeout server 60s\n  \
         option splice-auto\n\
         listen near-bulk\n  bind :9011\n  server one {NEAR}:{BULK}\n\
         listen near-short\n  bind :9012\n  server one {NEAR}:{SHORT}\n\
         listen far-bulk\n  bind :9013\n  server one {FAR}:{BULK}\n\
         listen far-short\n  bind :9014\n  server one {FAR}:{SHORT}\n"
    );
    peer(cluster, dir, "haproxy", &config, &["haproxy", "-db", "-f"])
}

fn nginx(cluster: &Cluster, dir: &Path) -> Result<Running> {
    let dir_name = dir.display();
    let config = format!(
        "load_module /usr/lib/nginx/modules/ngx_stream_module.so;\n\
         daemon off;\nuser root;\nworker_processes 2;\npid {dir_name}/nginx.pid;\n\
         error_log {dir_name}/nginx.log;\nevents {{ worker_connections 4000; }}\n\
         stream {{\n  server {{ listen 9023 reuseport; proxy_pass {FAR}:{BULK}; }}\n\
         server {{ listen 9024 reuseport; proxy_pass {FAR}:{SHORT}; }}\n}}\n"
    );
    peer(cluster, dir, "nginx", &config, &["nginx", "-c"])
}

/// Starts a program with a configuration file.
fn peer(cluster: &Cluster, dir: &Path, name: &str, config: &str, argv: &[&str]) -> Result<Running> {
    let found = cluster.run(3, &["sh", "-c", &format!("command -v {name}")])?;
    ensure!(
        found.status == 0,
        "{name} is not installed; the packages are haproxy, nginx and libnginx-mod-stream"
    );
    let file = dir.join(format!("{name}.conf"));
    fs::write(&file, config)?;
    let file = file.to_str().context("a path that is not UTF-8")?;
    cluster.spawn(3, &[argv, &[file]].concat())
}
