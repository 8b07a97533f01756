//! Services from the containers' side: virtual IPs, selection of backends, and changes of backends.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use weft_cluster_tests::backend::{Server, WebAnswer, spread};
use weft_cluster_tests::cluster::{Cluster, Running};
use weft_cluster_tests::talk::Talk;
use weft_cluster_tests::{PATIENCE, eventually};
use weft_lab::Cable;

cases![
    requests_alternate,
    backend_reaches_own_service,
    zero_weight_gets_nothing_new,
    tables_exist_only_where_needed,
    leaving_backend_is_drained,
    interrupted_drain_is_resumed,
    lost_backend_resets_flows,
    dead_node_loses_its_backends,
    foreign_rules_are_kept_apart,
    blocked_container_is_reported,
];

const PORT: u16 = 80;

/// Three hosts with the service `shop` on the network `web`, and one container each, `c1` to `c3`.
pub(crate) struct Shop {
    pub(crate) cluster: Cluster,
    /// Virtual IP of the service.
    pub(crate) vip: String,
}

impl Shop {
    fn open(options: &str) -> Result<Self> {
        Self::on("", options)
    }

    /// Starts the hosts with these options for the network and the service.
    pub(crate) fn on(network: &str, options: &str) -> Result<Self> {
        let cluster = Cluster::up(3)?;
        cluster.weft(1, &format!("network create web {network}"))?;
        cluster.weft(1, &format!("service create shop --network web {options}"))?;
        let vip = vip(&cluster, "shop")?;
        for host in 1..=3 {
            cluster.container(host, "web", &format!("c{host}"))?;
        }
        Ok(Self { cluster, vip })
    }

    /// Returns the address of a host's container, of the same IP version as the service's.
    fn own(&self, host: usize) -> Result<IpAddr> {
        let field = match self.vip.parse()? {
            IpAddr::V4(_) => "ipv4",
            IpAddr::V6(_) => "ipv6",
        };
        let endpoint = format!("endpoint inspect c{host}.web");
        let found = self.cluster.json(host, &endpoint)?;
        Ok(found[field].as_str().context("no address")?.parse()?)
    }

    /// Starts a server and makes it a backend; returns once all hosts use it.
    pub(crate) fn backend(&self, host: usize, name: &str) -> Result<Server> {
        let server = serve(&self.cluster, host, name)?;
        self.join(host, name, "")?;
        self.until_state(host, name, "ready")?;
        self.cluster.settle(host)?;
        Ok(server)
    }

    fn join(&self, host: usize, name: &str, options: &str) -> Result<()> {
        let attach =
            format!("attach web --netns /run/netns/{name} --name {name} --service shop {options}");
        self.cluster.weft(host, &attach)?;
        Ok(())
    }

    /// Sends `times` requests from the container on a host.
    fn ask(&self, host: usize, times: usize) -> Result<Vec<WebAnswer>> {
        let client = self.cluster.client_in(host, &format!("c{host}.web"));
        client.tcp(&self.vip, PORT, times)
    }

    /// Sends `times` requests from a host and counts the answers of each backend.
    fn spread(&self, host: usize, times: usize) -> Result<BTreeMap<String, usize>> {
        Ok(spread(&self.ask(host, times)?))
    }

    /// Opens a connection from the container on a host to this backend.
    fn connected_to(&self, host: usize, backend: &str) -> Result<Talk> {
        eventually(&format!("a connection to {backend}"), || {
            let client = self.cluster.client_in(host, &format!("c{host}.web"));
            let mut talk = client.hold(&self.vip, PORT)?;
            ensure!(talk.ask()? == backend, "to another");
            Ok(talk)
        })
    }

    /// Opens a socket in the container on a host whose datagrams go to this backend.
    fn datagrams_to(&self, host: usize, backend: &str) -> Result<Talk> {
        eventually(&format!("datagrams to {backend}"), || {
            let client = self.cluster.client_in(host, &format!("c{host}.web"));
            let mut talk = client.hold_udp(&self.vip, PORT)?;
            ensure!(talk.ask()? == backend, "to another");
            Ok(talk)
        })
    }

    /// Returns a backend's state, as the cluster reports it.
    fn state(&self, host: usize, backend: &str) -> Result<String> {
        let shown = self.cluster.json(host, "service inspect shop")?;
        let endpoints = shown["endpoints"].as_array().context("no endpoints")?;
        let row = endpoints.iter().find(|row| row["name"] == backend);
        let state = row.and_then(|row| row["state"].as_str());
        Ok(state.unwrap_or("gone").to_owned())
    }

    /// Returns the number of a backend's flows, as a host reports it.
    fn connections(&self, host: usize, backend: &str) -> Result<Value> {
        let shown = self.cluster.json(host, "service inspect shop")?;
        let endpoints = shown["endpoints"].as_array().context("no endpoints")?;
        let row = endpoints.iter().find(|row| row["name"] == backend);
        Ok(row.context("no such backend")?["connections"].clone())
    }

    fn until_state(&self, host: usize, backend: &str, wanted: &str) -> Result<()> {
        eventually(&format!("{backend} is {wanted}"), || {
            let state = self.state(host, backend)?;
            ensure!(state == wanted, "{state}");
            Ok(())
        })
    }

    fn spawn(&self, host: usize, command: &str) -> Result<Running> {
        let argv: Vec<&str> = command.split(' ').collect();
        self.cluster.spawn(host, &argv)
    }
}

fn vip(cluster: &Cluster, service: &str) -> Result<String> {
    let shown = cluster.json(1, &format!("service inspect {service}"))?;
    let vip = shown["networks"][0]["vip"].as_str().context("no vip")?;
    Ok(vip.to_owned())
}

/// Starts a server in a new namespace with this name.
fn serve(cluster: &Cluster, host: usize, name: &str) -> Result<Server> {
    Server::start(cluster, host, name, PORT)
}

/// Lists the nftables tables in the namespace of an endpoint.
fn tables(cluster: &Cluster, host: usize, endpoint: &str) -> Result<Vec<String>> {
    let said = cluster.weft(host, &format!("exec {endpoint} -- nft -j list tables"))?;
    let said: Value = serde_json::from_str(&said)?;
    let rows = said["nftables"].as_array().context("no list")?;
    let names = rows.iter().filter_map(|row| row["table"]["name"].as_str());
    Ok(names.map(str::to_owned).collect())
}

fn requests_alternate() -> Result<()> {
    let shop = Shop::open("")?;
    let _servers = [shop.backend(2, "b2")?, shop.backend(3, "b3")?];
    all_take_turns(&shop)
}

/// Checks that b2 and b3 take turns answering clients on all hosts, over TCP and UDP, and see their
/// addresses.
pub(crate) fn all_take_turns(shop: &Shop) -> Result<()> {
    for host in 1..=3 {
        let own = shop.own(host)?;
        let client = shop.cluster.client_in(host, &format!("c{host}.web"));
        for answers in [
            client.tcp(&shop.vip, PORT, 30)?,
            client.udp(&shop.vip, PORT, 30)?,
        ] {
            ensure!(
                answers.iter().all(|answer| answer.peer == own),
                "h{host}'s backends do not see {own}: {answers:?}"
            );
            let spread = spread(&answers);
            let even = |name| (14..=16).contains(&spread.get(name).copied().unwrap_or(0));
            ensure!(even("b2") && even("b3"), "h{host}: {spread:?}");
        }
        let address = shop.vip.parse::<IpAddr>()?;
        let ping = weft_lab::PingSpec::once(address);
        let report = shop
            .cluster
            .host(host)?
            .ping(Some(&format!("c{host}.web")), &ping)?;
        ensure!(report.lost == 0, "h{host}: {report:?}");
    }
    Ok(())
}

fn backend_reaches_own_service() -> Result<()> {
    let shop = Shop::open("")?;
    let _first = shop.backend(2, "b2")?;
    let client = shop.cluster.client_in(2, "b2.web");
    let answers = client.tcp(&shop.vip, PORT, 6)?;
    ensure!(spread(&answers)["b2"] == 6, "{answers:?}");
    let _second = shop.backend(2, "b3")?;
    let answers = client.tcp(&shop.vip, PORT, 6)?;
    let own = shop.cluster.address(2, "b2.web")?.parse::<IpAddr>()?;
    ensure!(spread(&answers)["b3"] == 3, "{answers:?}");
    let others = answers.iter().filter(|answer| answer.name == "b3");
    let others: Vec<&WebAnswer> = others.collect();
    ensure!(others.iter().all(|answer| answer.peer == own), "{others:?}");
    Ok(())
}

fn zero_weight_gets_nothing_new() -> Result<()> {
    let shop = Shop::open("")?;
    let _servers = [shop.backend(2, "b2")?, shop.backend(3, "b3")?];
    let mut held = shop.connected_to(1, "b2")?;
    shop.cluster.weft(1, "endpoint update b2.web --weight 0")?;
    shop.cluster.settle(1)?;
    let spread = shop.spread(1, 10)?;
    ensure!(spread.keys().eq(["b3"]), "{spread:?}");
    ensure!(held.ask()? == "b2", "the connection was lost");
    shop.cluster.weft(1, "endpoint update b3.web --weight 0")?;
    shop.cluster.settle(1)?;
    let Err(refused) = shop.ask(1, 1) else {
        anyhow::bail!("a backend answered");
    };
    let refused = refused.to_string();
    ensure!(refused.contains("refused"), "{refused}");
    ensure!(held.ask()? == "b2", "the connection was lost");
    shop.cluster.weft(1, "endpoint update b2.web --weight 5")?;
    shop.cluster.settle(1)?;
    let spread = shop.spread(1, 4)?;
    ensure!(spread.keys().eq(["b2"]), "{spread:?}");
    Ok(())
}

fn tables_exist_only_where_needed() -> Result<()> {
    let cluster = Cluster::up(3)?;
    cluster.weft(1, "network create web")?;
    cluster.weft(1, "network create other")?;
    cluster.container(1, "web", "a")?;
    cluster.container(1, "other", "b")?;
    cluster.sh(1, &["ip", "netns", "add", "blue"])?;
    cluster.weft(1, "attach web --netns /run/netns/blue --name c")?;
    let have = |endpoint: &str| tables(&cluster, 1, endpoint);
    let nothing: [&str; 0] = [];
    ensure!(have("a.web")? == nothing, "{:?}", have("a.web")?);
    cluster.weft(2, "service create shop --network web")?;
    cluster.settle(2)?;
    ensure!(have("a.web")? == ["weft-lb"], "{:?}", have("a.web")?);
    ensure!(have("b.other")? == nothing, "{:?}", have("b.other")?);
    // A container that leaves the network loses the network's tables.
    cluster.weft(1, "detach c.web")?;
    let left = cluster.sh(
        1,
        &["nsenter", "--net=/run/netns/blue", "nft", "list", "tables"],
    )?;
    ensure!(left.trim().is_empty(), "{left}");
    cluster.weft(2, "service rm shop")?;
    cluster.settle(2)?;
    ensure!(have("a.web")? == nothing, "{:?}", have("a.web")?);
    // Services created while the agent is down are set up when it restarts.
    cluster.host(1)?.kill_agent()?;
    cluster.weft(2, "service create shop --network other")?;
    cluster.host(1)?.start_agent()?;
    cluster.host(1)?.wait_ready(PATIENCE)?;
    eventually("the service is in the container", || {
        ensure!(have("b.other")? == ["weft-lb"], "it is missing");
        Ok(())
    })?;
    // Services removed while the agent is down are cleaned up.
    cluster.host(1)?.kill_agent()?;
    cluster.weft(2, "service rm shop")?;
    cluster.host(1)?.start_agent()?;
    cluster.host(1)?.wait_ready(PATIENCE)?;
    eventually("the service is not in the container", || {
        ensure!(have("b.other")? == nothing, "it remains");
        Ok(())
    })
}

fn leaving_backend_is_drained() -> Result<()> {
    drained(&Shop::open("--drain-timeout 1h")?)
}

/// Checks connection draining; the shop must have a drain timeout of an hour.
pub(crate) fn drained(shop: &Shop) -> Result<()> {
    let _servers = [shop.backend(2, "b2")?, shop.backend(3, "b3")?];
    let mut held = shop.connected_to(1, "b2")?;
    let detach = shop.spawn(2, "weft detach b2.web")?;
    shop.until_state(1, "b2", "draining")?;
    shop.cluster.settle(1)?;
    let spread = shop.spread(1, 10)?;
    ensure!(spread.keys().eq(["b3"]), "{spread:?}");
    ensure!(held.ask()? == "b2", "the connection was lost");
    // The backend's host knows all of its clients, and reports them to the other hosts.
    for host in 1..=3 {
        eventually("the only connection is reported", || {
            let found = shop.connections(host, "b2")?;
            ensure!(found == 1, "h{host}: {found}");
            Ok(())
        })?;
    }
    // Draining ends with the last connection, before the timeout; pings do not delay it.
    let address = shop.cluster.address(1, "b2.web")?;
    let option = if address.contains(':') { "-6" } else { "-4" };
    let ping = format!("weft exec c1.web -- ping {option} -q -i 0.2 {address}");
    let _ping = shop.spawn(1, &ping)?;
    drop(held);
    let ran = detach.wait()?;
    ensure!(ran.status == 0, "{ran:?}");
    shop.until_state(1, "b2", "gone")?;

    let mut held = shop.connected_to(1, "b3")?;
    let detach = shop.spawn(3, "weft detach b3.web")?;
    shop.until_state(1, "b3", "draining")?;
    ensure!(held.ask()? == "b3", "the connection was lost");
    // `--force` ends the draining at once, and completes the waiting command as well.
    shop.cluster.weft(3, "detach --force b3.web")?;
    let ran = detach.wait()?;
    ensure!(ran.status == 0, "{ran:?}");
    shop.until_state(1, "b3", "gone")?;
    shop.cluster.refused(3, "detach b3.web", 1, &["b3"])
}

fn interrupted_drain_is_resumed() -> Result<()> {
    let shop = Shop::open("--drain-timeout 1h")?;
    let _servers = [shop.backend(2, "b2")?, shop.backend(3, "b3")?];
    let mut held = shop.connected_to(1, "b2")?;
    let detach = shop.spawn(2, "weft detach b2.web")?;
    shop.until_state(1, "b2", "draining")?;
    shop.cluster.host(2)?.kill_agent()?;
    ensure!(detach.wait()?.status != 0, "the detach succeeded");
    shop.cluster.host(2)?.start_agent()?;
    shop.cluster.host(2)?.wait_ready(PATIENCE)?;
    shop.until_state(2, "b2", "draining")?;
    ensure!(held.ask()? == "b2", "the connection was lost");
    shop.cluster
        .weft(1, "service update shop --drain-timeout 0s")?;
    shop.cluster.settle(1)?;
    shop.cluster.weft(2, "detach b2.web")?;
    ensure!(shop.state(2, "b2")? == "gone", "it still exists");
    Ok(())
}

/// Checks that an open connection is reset.
fn is_reset(held: &mut Talk) -> Result<()> {
    held.tell()?;
    let line = held.line()?;
    ensure!(line.contains("reset"), "{line}");
    Ok(())
}

fn lost_backend_resets_flows() -> Result<()> {
    flows_do_not_hang(&Shop::open("")?)
}

pub(crate) fn flows_do_not_hang(shop: &Shop) -> Result<()> {
    let servers = [shop.backend(2, "b2")?, shop.backend(3, "b3")?];
    let mut tcp = shop.connected_to(1, "b2")?;
    let (mut moves, mut stays) = (shop.datagrams_to(1, "b2")?, shop.datagrams_to(1, "b3")?);
    shop.cluster.weft(2, "detach --force b2.web")?;
    shop.cluster.settle(2)?;
    let moved = moves.ask()?;
    ensure!(moved == "b3", "the datagrams are lost: {moved}");
    ensure!(stays.ask()? == "b3", "datagrams to b3 are lost");
    is_reset(&mut tcp)?;

    // The same if the agent on the client's host learns of it after a restart.
    drop(servers);
    let _servers = [shop.backend(2, "d2")?, shop.backend(3, "d3")?];
    shop.cluster.weft(3, "detach --force b3.web")?;
    let mut tcp = shop.connected_to(1, "d2")?;
    let mut moves = shop.datagrams_to(1, "d2")?;
    let agent = shop.cluster.host(1)?;
    agent.kill_agent()?;
    shop.cluster.weft(2, "detach --force d2.web")?;
    agent.start_agent()?;
    agent.wait_ready(PATIENCE)?;
    // h1 may not have received the latest revision yet.
    let revision = shop.cluster.revision(2)?;
    shop.cluster
        .weft(1, &format!("wait --revision {revision}"))?;
    let moved = moves.ask()?;
    ensure!(moved == "d3", "the datagrams are lost: {moved}");
    is_reset(&mut tcp)
}

fn dead_node_loses_its_backends() -> Result<()> {
    let shop = Shop::open("")?;
    let _servers = [shop.backend(2, "b2")?, shop.backend(3, "b3")?];
    let mut tcp = shop.connected_to(1, "b3")?;
    let mut udp = shop.datagrams_to(1, "b3")?;
    let started = Instant::now();
    shop.cluster.host(3)?.set_cable(Cable::Silent)?;
    shop.until_state(1, "b3", "down")?;
    shop.cluster.settle(1)?;
    println!("    out of every service after {:?}", started.elapsed());
    for host in 1..=2 {
        let spread = shop.spread(host, 10)?;
        ensure!(spread.keys().eq(["b2"]), "h{host}: {spread:?}");
    }
    eventually("the datagrams go to b2", || {
        let backend = udp.ask()?;
        ensure!(backend == "b2", "{backend}");
        Ok(())
    })?;
    println!("    its datagrams moved after {:?}", started.elapsed());
    // The connection survives, although it is in use during the pause.
    tcp.tell()?;
    shop.cluster.host(3)?.set_cable(Cable::In)?;
    let line = tcp.line()?;
    ensure!(line.starts_with("b3 "), "{line}");
    shop.until_state(1, "b3", "ready")?;
    shop.cluster.settle(1)?;
    let spread = shop.spread(1, 10)?;
    ensure!(spread.len() == 2, "{spread:?}");
    Ok(())
}

fn foreign_rules_are_kept_apart() -> Result<()> {
    let shop = Shop::open("")?;
    let _server = shop.backend(2, "b2")?;
    let inside = inside(&shop.cluster, 1, "c1.web")?;
    let nft = |words: &[&str]| {
        let argv = [&["nsenter", &inside, "nft"], words].concat();
        shop.cluster.run(1, &argv)
    };
    let delete = ["delete", "table", "inet", "weft-lb"];
    let refused = nft(&delete)?;
    ensure!(refused.status != 0, "it was deleted");
    ensure!(nft(&["flush", "ruleset"])?.status == 0, "it cannot flush");
    let there = || tables(&shop.cluster, 1, "c1.web");
    ensure!(there()? == ["weft-lb"], "{:?}", there()?);
    shop.ask(1, 3)?;
    // Without an agent, the table has no owner once the kernel has closed the agent's socket.
    let agent = shop.cluster.host(1)?;
    agent.kill_agent()?;
    eventually("the table can be deleted", || {
        let deleted = nft(&delete)?;
        ensure!(deleted.status == 0, "{deleted:?}");
        Ok(())
    })?;
    agent.start_agent()?;
    agent.wait_ready(PATIENCE)?;
    eventually("the service is in the container again", || {
        ensure!(there()? == ["weft-lb"], "it is missing");
        Ok(())
    })?;
    shop.ask(1, 3)?;
    Ok(())
}

/// Returns the nsenter(1) argument for the namespace of an endpoint.
fn inside(cluster: &Cluster, host: usize, endpoint: &str) -> Result<String> {
    let shown = cluster.json(host, &format!("endpoint inspect {endpoint}"))?;
    let netns = shown["netns"].as_str().context("no namespace")?;
    Ok(format!("--net={netns}"))
}

/// Owns the table in a container until `/run/let-go` exists (nft(8): the owner is the process that
/// keeps the socket).
const HOLD_TABLE: &str = "{ echo 'add table inet weft-lb { flags owner; }'; \
                          until [ -e /run/let-go ]; do sleep 0.1; done; } | nft -i";

fn blocked_container_is_reported() -> Result<()> {
    let cluster = Cluster::up(1)?;
    cluster.weft(1, "network create web")?;
    cluster.container(1, "web", "c1")?;
    cluster.container(1, "web", "c2")?;
    let inside = inside(&cluster, 1, "c1.web")?;
    let _holder = cluster.spawn(1, &["nsenter", &inside, "sh", "-c", HOLD_TABLE])?;
    eventually("another process owns the table", || {
        ensure!(tables(&cluster, 1, "c1.web")? == ["weft-lb"], "not yet");
        Ok(())
    })?;
    cluster.weft(1, "service create shop --network web")?;
    let state = |endpoint: &str| -> Result<Value> {
        cluster.json(1, &format!("endpoint inspect {endpoint}"))
    };
    eventually("the endpoint is shown as failed", || {
        let shown = state("c1.web")?;
        ensure!(shown["state"] == "failed", "{shown}");
        let why = shown["error"].as_str().unwrap_or_default();
        ensure!(why.contains("belongs to another"), "{why}");
        Ok(())
    })?;
    let status = cluster.weft(1, "status")?;
    ensure!(status.contains("c1"), "{status}");
    // The other container has its table.
    ensure!(state("c2.web")?["state"] == "ready", "{}", state("c2.web")?);
    ensure!(tables(&cluster, 1, "c2.web")? == ["weft-lb"], "no table");
    cluster.sh(1, &["touch", "/run/let-go"])?;
    eventually("the endpoint is ready", || {
        let shown = state("c1.web")?;
        ensure!(shown["state"] == "ready", "{shown}");
        Ok(())
    })?;
    cluster.settle(1)
}
