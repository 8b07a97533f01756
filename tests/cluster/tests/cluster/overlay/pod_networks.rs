//! Networks with `--opt kubernetes=true`. NAT rules stand in for kube-proxy; `tests/cluster/scripts/kubernetes`
//! runs the real one.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use weft_cluster_tests::backend::Client;
use weft_cluster_tests::capture::Capture;
use weft_cluster_tests::cluster::{Cluster, OUTSIDE, options};
use weft_cluster_tests::talk::Talk;
use weft_cluster_tests::{disk, eventually, power};

use super::host_networks::{addresses, nothing_left};

cases![
    services_keep_their_clients,
    only_translated_connections_enter,
    policies_judge_the_backend,
    restricted_pods_cannot_evade_their_host,
    hosts_stay_until_the_network_ends,
    pods_outlast_a_restore,
    published_ports_work_beside_services,
    services_are_traced_and_counted_once,
];

/// The addresses of a Service whose backend is `web`, and of one whose backend is the outside host.
const SERVICE: [&str; 2] = ["10.96.0.22", "fd00:96::22"];
const EXTERNAL_SERVICE: &str = "10.96.0.23";
/// Ports of the nodes that lead to `web`: one keeps the client's address, and one masquerades it.
const LOCAL_PORT: u16 = 30081;
const CLUSTER_PORT: u16 = 30080;
const VXLAN: u16 = 4789;
const H2: &str = "198.18.0.2";
const H3: &str = "198.18.0.3";
const OUTSIDE4: &str = "198.18.0.254";

/// Starts `far` on the manager h1, and `near` and `web` on the worker h2. The worker h3 has no pod.
fn with_pods(network_options: &str) -> Result<Cluster> {
    let mut options = options(3)?;
    options.managers = 1;
    let cluster = Cluster::with(&options)?;
    let create = "network create pods --ipv6 --opt kubernetes=true";
    cluster.weft(1, &format!("{create} {network_options}"))?;
    cluster.backend(1, "pods", "far", 80, "")?;
    cluster.backend(2, "pods", "near", 80, "")?;
    cluster.backend(
        2,
        "pods",
        "web",
        80,
        "--label io.kubernetes.pod.namespace=default",
    )?;
    let [web, web6] = addresses(&cluster, "web.pods")?;
    let [service, service6] = SERVICE;
    let rules = format!(
        "table inet proxy {{
            chain services {{
                ip daddr {service} dnat ip to {web}
                ip6 daddr {service6} dnat ip6 to {web6}
                ip daddr {EXTERNAL_SERVICE} dnat ip to {OUTSIDE4}
                fib daddr type local tcp dport {{ {LOCAL_PORT}, {CLUSTER_PORT} }} dnat ip to {web}:80
            }}
            chain prerouting {{ type nat hook prerouting priority -100; jump services; }}
            chain output {{ type nat hook output priority -100; jump services; }}
            chain forward {{ type filter hook forward priority 0; ct state invalid drop; }}
            chain postrouting {{
                type nat hook postrouting priority 100
                meta l4proto tcp ct original proto-dst {CLUSTER_PORT} masquerade
            }}
        }}"
    );
    for host in 1..=3 {
        cluster.sh(host, &["nft", &rules])?;
        cluster.sh(host, &["sysctl", "net.ipv4.conf.all.rp_filter=1"])?;
        cluster.sh(
            host,
            &["ip", "route", "replace", "default", "via", OUTSIDE4],
        )?;
    }
    cluster.settle(1)?;
    Ok(cluster)
}

/// Waits until a TCP server answers, and returns the address that it has seen.
fn seen(client: &Client<'_>, to: &str, port: u16) -> Result<IpAddr> {
    let ask = || Ok(client.tcp(to, port, 1)?[0].peer);
    eventually(&format!("{to} answers at port {port}"), ask)
}

fn is_closed(client: &Client<'_>, to: &str, port: u16) -> Result<()> {
    ensure!(client.is_blocked(to, port)?, "{to} answers at port {port}");
    Ok(())
}

fn serve_outside(cluster: &Cluster) -> Result<Talk> {
    Talk::begin(cluster, OUTSIDE, &[], &["serve", "outside", "80"])
}

/// Sends one datagram from a host, or from a container there.
fn send(
    cluster: &Cluster,
    host: usize,
    container: Option<&str>,
    datagram: Datagram<'_>,
) -> Result<()> {
    let Datagram { from, to, text } = datagram;
    let script = format!(
        "import socket; s = socket.socket(type=socket.SOCK_DGRAM); s.bind({from:?}); s.sendto(b'{text}', {to:?})"
    );
    let mut argv = container.map_or(Vec::new(), |name| vec!["weft", "exec", name, "--"]);
    argv.extend(["python3", "-c", &script]);
    cluster.sh(host, &argv).map(drop)
}

#[derive(Clone, Copy)]
struct Datagram<'a> {
    from: (&'a str, u16),
    to: (&'a str, u16),
    text: &'a str,
}

/// Checks that `web` does not receive a datagram. A later one of its own node shows that it would have arrived by now.
fn is_lost(
    cluster: &Cluster,
    host: usize,
    container: Option<&str>,
    datagram: Datagram<'_>,
) -> Result<()> {
    let (web, port) = (cluster.address(1, "web")?, datagram.to.1);
    let through = ["weft", "exec", "web", "--"];
    let mut ear = Talk::start(cluster, 2, &through, &["hear", &port.to_string()])?;
    send(cluster, host, container, datagram)?;
    let probe = Datagram {
        from: ("", 0),
        to: (&web, port),
        text: "probe",
    };
    send(cluster, 2, None, probe)?;
    let first = ear.line()?;
    ensure!(first.contains(probe.text), "web has received {first}");
    Ok(())
}

fn services_keep_their_clients() -> Result<()> {
    let cluster = with_pods("--fast-path")?;
    let _server = serve_outside(&cluster)?;
    let check = || {
        for (host, name) in [(1, "far"), (2, "near")] {
            let client = cluster.client_in(host, name);
            for (service, own) in SERVICE.into_iter().zip(addresses(&cluster, name)?) {
                ensure!(seen(&client, service, 80)? == own, "{name} to {service}");
                ensure!(client.udp(service, 80, 1)?[0].peer == own, "{name} by UDP");
            }
            let node = cluster.host(host)?.address();
            ensure!(seen(&client, OUTSIDE4, 80)? == node, "egress of {name}");
        }
        let outside = seen(&cluster.client(OUTSIDE), H2, LOCAL_PORT)?;
        ensure!(outside.to_string() == OUTSIDE4, "web sees {outside}");
        // Replies to the node's own address would leave the tunnel.
        let [h3, _] = addresses(&cluster, "host-h3")?;
        ensure!(seen(&cluster.client(3), SERVICE[0], 80)? == h3);
        ensure!(seen(&cluster.client(OUTSIDE), H3, LOCAL_PORT)? == h3);
        anyhow::Ok(())
    };
    check()?;
    cluster.weft(1, "network update pods --encrypted true --fast-path=false")?;
    cluster.settle(1)?;
    let capture = Capture::start(&cluster, 2, "eth0", VXLAN)?;
    seen(&cluster.client(3), SERVICE[0], 80)?;
    seen(&cluster.client_in(1, "far"), SERVICE[0], 80)?;
    let (frames, web) = (capture.stop()?, cluster.address(1, "web")?);
    let is_clear = |frame: &Value| frame["src"] == web || frame["inner"]["src"] == web;
    ensure!(
        !frames.is_empty() && !frames.iter().any(is_clear),
        "{frames:?}"
    );
    check()
}

fn only_translated_connections_enter() -> Result<()> {
    let cluster = with_pods("--internal")?;
    let _server = serve_outside(&cluster)?;
    let (web, far) = (cluster.address(1, "web")?, cluster.address(1, "far")?);
    cluster.weft(1, "network create other --opt host-access=true")?;
    cluster.backend(2, "other", "stranger", 80, "")?;
    let stranger = cluster.client_in(2, "stranger");
    seen(&stranger, H2, LOCAL_PORT)?;
    is_closed(&stranger, SERVICE[0], 80)?;
    is_closed(&stranger, &web, 80)?;
    let host = cluster.address(1, "host-h2.other")?;
    let route = format!("exec stranger -- ip route add {} via {host}", SERVICE[0]);
    cluster.weft(2, &route)?;
    is_closed(&stranger, SERVICE[0], 80)?;

    // Docker's containers leave their weft networks through a bridge.
    let bridged = "ip link add gateway up type bridge; ip address add 172.30.0.1/24 dev gateway
        ip netns add box; ip link add port up master gateway type veth peer eth0 netns box
        ip -n box address add 172.30.0.2/24 dev eth0; ip -n box link set eth0 up
        ip -n box route add default via 172.30.0.1; weft attach other --netns /run/netns/box --name box --ifname eth1";
    cluster.sh(2, &["sh", "-ec", bridged])?;
    let in_box = cluster.client_in(2, "box");
    seen(&in_box, H2, LOCAL_PORT)?;
    is_closed(&in_box, SERVICE[0], 80)?;

    let outside = cluster.client(OUTSIDE);
    for to in [&web, SERVICE[0]] {
        cluster.sh(OUTSIDE, &["ip", "route", "add", to, "via", H2])?;
    }
    // Like the address of a load balancer.
    seen(&outside, SERVICE[0], 80)?;
    is_closed(&outside, &web, 80)?;
    cluster.sh(OUTSIDE, &["ip", "address", "add", &far, "dev", "lo"])?;
    let forged = Datagram {
        from: (&far, 0),
        to: (SERVICE[0], 9000),
        text: "forged",
    };
    is_lost(&cluster, OUTSIDE, None, forged)?;

    let pod = cluster.client_in(2, "near");
    seen(&pod, EXTERNAL_SERVICE, 80)?;
    is_closed(&pod, OUTSIDE4, 80)?;
    is_closed(&pod, &cluster.address(1, "stranger")?, 80)
}

fn policies_judge_the_backend() -> Result<()> {
    let cluster = with_pods("--fast-path")?;
    let _server = serve_outside(&cluster)?;
    let (far, near) = (cluster.client_in(1, "far"), cluster.client_in(2, "near"));
    let outside = cluster.client(OUTSIDE);
    seen(&far, SERVICE[0], 80)?;
    let mut kept = far.hold(SERVICE[0], 80)?;
    let mut ended = near.hold(SERVICE[0], 80)?;
    cluster.weft(
        1,
        "policy create server --for name=web --allow-from name=far",
    )?;
    cluster.weft(1, "policy create client --for name=far --allow-to name=web")?;
    ensure!(kept.ask()?.starts_with("web"));
    ensure!(!ended.ask().is_ok_and(|it| it.starts_with("web")));
    for service in SERVICE {
        seen(&far, service, 80)?;
        is_closed(&near, service, 80)?;
    }
    // The node's probes pass, but not the clients that it masquerades.
    seen(&cluster.client(2), &cluster.address(1, "web")?, 80)?;
    for port in [LOCAL_PORT, CLUSTER_PORT] {
        is_closed(&outside, H2, port)?;
        is_closed(&near, H2, port)?;
    }
    for to in [EXTERNAL_SERVICE, OUTSIDE4, &cluster.address(1, "near")?] {
        is_closed(&far, to, 80)?;
    }
    is_closed(&far, "198.18.0.1", CLUSTER_PORT)?;
    let flows = cluster.weft(1, "flows")?;
    for words in [["near", "web", "server"], ["far", OUTSIDE4, "client"]] {
        let is_listed = |line: &str| words.iter().all(|word| line.contains(word));
        ensure!(flows.lines().any(is_listed), "{flows}");
    }

    cluster.weft(
        1,
        "policy update server --allow-from outside --allow-from name=far",
    )?;
    cluster.weft(1, "policy update client --allow-to outside")?;
    seen(&outside, H2, LOCAL_PORT)?;
    seen(&far, EXTERNAL_SERVICE, 80)?;
    is_closed(&far, SERVICE[0], 80)?;

    // web sees only h3, which has no restricted container.
    let mut masqueraded = outside.hold(H3, CLUSTER_PORT)?;
    cluster.weft(1, &format!("policy update server --deny-from {OUTSIDE4}"))?;
    ensure!(!masqueraded.ask().is_ok_and(|it| it.starts_with("web")));
    seen(&cluster.client(3), SERVICE[0], 80)?;
    is_closed(&outside, H3, CLUSTER_PORT)
}

fn restricted_pods_cannot_evade_their_host() -> Result<()> {
    let cluster = with_pods("--fast-path")?;
    cluster.weft(
        1,
        "policy create closed --for name=web --for name=far --allow-from none",
    )?;
    // A pod with raw sockets can address its frames to any neighbour.
    let web = cluster.address(1, "web")?;
    let mac = cluster.json(1, "endpoint inspect web")?["mac"].clone();
    let mac = mac.as_str().context("no MAC address")?;
    let direct =
        format!("ip route add {web} dev eth0; ip neighbour add {web} lladdr {mac} dev eth0");
    cluster.sh(2, &["weft", "exec", "near", "--", "sh", "-ec", &direct])?;
    let to_web = Datagram {
        from: ("", 9000),
        to: (&web, 9000),
        text: "forbidden",
    };
    is_lost(&cluster, 2, Some("near"), to_web)?;

    // After its own forbidden datagram, the other pod's would look like a reply.
    let to_web = Datagram {
        from: ("", 9001),
        to: (&web, 9001),
        ..to_web
    };
    let to_far = Datagram {
        to: (&cluster.address(1, "far")?, 9001),
        ..to_web
    };
    send(&cluster, 2, Some("web"), to_far)?;
    is_lost(&cluster, 1, Some("far"), to_web)
}

fn hosts_stay_until_the_network_ends() -> Result<()> {
    let cluster = with_pods("")?;
    let web = cluster.address(1, "web")?;
    let before = seen(&cluster.client(1), &web, 80)?;
    cluster.weft(1, "detach far.pods --force")?;
    cluster.settle(1)?;
    ensure!(seen(&cluster.client(1), &web, 80)? == before);
    cluster.host(3)?.kill_agent()?;
    seen(&cluster.client(3), &web, 80)?;
    power::off(&cluster, 3, [])?;
    cluster.start_agent(3)?;
    eventually("h3 has joined again", || {
        let routes = cluster.sh(3, &["ip", "route"])?;
        ensure!(routes.contains(&format!("{web} via")), "{routes}");
        Ok(())
    })?;
    seen(&cluster.client(3), &web, 80)?;

    cluster.refused(
        1,
        "network update pods --multicast true",
        1,
        &["--multicast is not supported"],
    )?;
    cluster.refused(1, "network rm pods", 1, &["has 2 endpoints"])?;
    for name in ["near", "web"] {
        cluster.weft(2, &format!("detach {name}.pods --force"))?;
    }
    cluster.weft(1, "network rm pods")?;
    nothing_left(&cluster)?;

    // The gateway and the range leave room for two hosts.
    let tiny = "--subnet 10.77.0.0/29 --ip-range 10.77.0.0/30";
    cluster.weft(
        1,
        &format!("network create tiny --opt kubernetes=true {tiny}"),
    )?;
    eventually("doctor names a host outside the network", || {
        let ran = cluster.try_weft(1, "doctor")?;
        ensure!(ran.stdout.contains("cannot join"), "{ran:?}");
        Ok(())
    })
}

/// The backup lacks the pod `late`.
fn pods_outlast_a_restore() -> Result<()> {
    let cluster = with_pods("")?;
    cluster.weft(1, "backup /run/backup")?;
    cluster.backend(3, "pods", "late", 80, "")?;
    let late = cluster.address(3, "late")?;
    cluster.host(1)?.kill_agent()?;
    disk::wipe(&cluster, 1)?;
    cluster.start_agent(1)?;
    cluster.weft(1, "restore /run/backup")?;
    eventually("the pod is registered again", || cluster.address(1, "late"))?;
    cluster.settle(1)?;
    seen(&cluster.client(1), &late, 80)?;
    ensure!(seen(&cluster.client_in(3, "late"), SERVICE[0], 80)?.to_string() == late);
    Ok(())
}

fn published_ports_work_beside_services() -> Result<()> {
    let cluster = with_pods("")?;
    let ports = "--publish 8080:80 --publish 8080:80/udp";
    cluster.weft(1, &format!("service create site --network pods {ports}"))?;
    cluster.weft(1, "endpoint update web --service site")?;
    cluster.settle(1)?;
    let names = cluster.host(1)?.look_up("far", &["site".to_owned()])?;
    let vip = names[0].first().context("no virtual IP")?.to_string();
    for (host, name) in [(1, "far"), (2, "near"), (2, "web")] {
        let (client, node) = (cluster.client_in(host, name), cluster.host(host)?.address());
        for (to, port) in [(&vip, 80), (&node.to_string(), 8080)] {
            seen(&client, to, port)?;
            client.udp(to, port, 1)?;
        }
    }
    // The server listens on all addresses, and must answer each client on the way that it has come.
    cluster.sh(OUTSIDE, &["ip", "route", "add", SERVICE[0], "via", H2])?;
    for (to, port) in [(H2, 8080), (H3, 8080), (SERVICE[0], 80)] {
        let peer = cluster.client(OUTSIDE).udp(to, port, 1)?[0].peer;
        ensure!(peer.to_string() == OUTSIDE4, "web sees {peer} through {to}");
    }
    Ok(())
}

fn services_are_traced_and_counted_once() -> Result<()> {
    let cluster = with_pods("--flows")?;
    let service = format!("{}:80", SERVICE[0]);
    let trace = cluster.weft(1, &format!("trace far {service}/udp"))?;
    ensure!(trace.contains("container web"), "{trace}");
    cluster.weft(1, "policy create cloud --for containers --deny-to metadata")?;
    let check = cluster.weft(1, &format!("policy check far {service}"))?;
    ensure!(check.contains("check its backend pod"), "{check}");

    for (host, name) in [(1, "far"), (2, "near")] {
        let client = cluster.client_in(host, name);
        client.tcp(SERVICE[0], 80, 3)?;
        client.tcp(&cluster.address(1, "web")?, 80, 4)?;
    }
    eventually("each connection is counted once", || {
        let listed = cluster.json(1, "flows --to web")?;
        let flows = listed["flows"].as_array().context("no flows")?.iter();
        let tcp = flows.filter(|flow| flow["protocol"] == "tcp");
        let counts = Vec::from_iter(tcp.map(|flow| &flow["connections"]));
        ensure!(counts == [7, 7], "{listed}");
        Ok(())
    })
}
