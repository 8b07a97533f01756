//! DNS in containers on a Docker network, where Docker redirects queries to its own server.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::durations;
use weft_cluster_tests::eventually;

use super::dns::{PYTHON, Reply, host_asks, process, says, upstream};
use crate::containers::docker_host::start;

cases![
    docker_names_are_preserved,
    docker_container_resolves_all_names,
    private_name_precedes_cluster_name,
    legacy_redirection_is_preceded,
];

const RESOLVER: &str = include_str!("docker/resolver.py");
const RULES: &str = include_str!("docker/rules.nft");
/// Longest time until Docker's server answers instead of a data-plane process that has ended: clients repeat a
/// query for this long by default (resolv.conf(5)).
const FALLBACK: Duration = Duration::from_secs(10);

/// Prefix of commands in the container.
const INSIDE: [&str; 2] = ["nsenter", "--net=/run/netns/box"];

fn inside(cluster: &Cluster, argv: &[&str]) -> Result<String> {
    cluster.sh(1, &[&INSIDE, argv].concat())
}

/// Adds Docker's redirection to the namespace that `enter` leads to.
pub(super) fn redirect(cluster: &Cluster, enter: &[&str]) -> Result<()> {
    cluster.sh(1, &[enter, &["nft", RULES]].concat()).map(drop)
}

/// Sends a query from the container, without its resolv.conf.
fn ask(cluster: &Cluster, query: &str) -> Result<Reply> {
    ask_in(cluster, &INSIDE, query)
}

/// Sends a query from the namespace that `enter` leads to.
fn ask_in(cluster: &Cluster, enter: &[&str], query: &str) -> Result<Reply> {
    let dig = "dig @127.0.0.11 +noall +comments +answer +tries=1 +time=5";
    let argv: Vec<&str> = dig.split(' ').chain(query.split(' ')).collect();
    Reply::read(&cluster.sh(1, &[enter, &argv].concat())?).with_context(|| query.to_owned())
}

fn docker_names_are_preserved() -> Result<()> {
    let cluster = Cluster::up(1)?;
    cluster.weft(1, "network create web --internal")?;
    let one = cluster.container(1, "web", "one")?;
    cluster.container(1, "web", "gone")?;
    cluster.sh(1, &["ip", "netns", "add", "box"])?;
    cluster.sh(1, &["ip", "-n", "box", "link", "set", "lo", "up"])?;
    cluster.weft(1, "attach web --netns /run/netns/box --name box")?;
    eventually("weft answers", || {
        says(&ask(&cluster, "one")?, "NOERROR", &[&one])?;
        says(&ask(&cluster, "db")?, "NXDOMAIN", &[])
    })?;
    cluster.weft(1, "detach gone.web")?;

    // Docker sets its rules after weft has opened its sockets.
    let resolver = [&INSIDE[..], &[PYTHON, "-c", RESOLVER]].concat();
    let resolver = cluster.spawn(1, &resolver)?;
    eventually("Docker's server listens", || {
        let sockets = inside(&cluster, &["cat", "/proc/self/net/udp"])?;
        ensure!(sockets.contains(":A05D "), "{sockets}");
        Ok(())
    })?;
    redirect(&cluster, &INSIDE)?;
    let answers_all = || {
        for (query, status, records) in [
            ("one", "NOERROR", vec![one.as_str()]),
            ("+tcp one.web", "NOERROR", vec![&one]),
            ("db", "NOERROR", vec!["172.18.0.2"]),
            ("+tcp db", "NOERROR", vec!["172.18.0.2"]),
            // Names of a network and of a former container.
            ("web", "NOERROR", vec!["172.18.0.3"]),
            ("gone", "NOERROR", vec!["172.18.0.4"]),
            ("www.example", "NOERROR", vec!["203.0.113.1"]),
            ("nobody", "NXDOMAIN", vec![]),
            ("+tcp none.example", "NXDOMAIN", vec![]),
        ] {
            says(&ask(&cluster, query)?, status, &records).context(query)?;
        }
        Ok(())
    };
    eventually("both servers answer", answers_all)?;

    // Without a data-plane process, Docker answers alone.
    let pid = process(&cluster)?.to_string();
    cluster.host(1)?.kill_agent()?;
    eventually("both servers answer without an agent", answers_all)?;
    cluster.sh(1, &["kill", "-KILL", &pid])?;
    let killed = Instant::now();
    eventually("Docker's server answers", || {
        says(&ask(&cluster, "db")?, "NOERROR", &["172.18.0.2"])?;
        says(&ask(&cluster, "+tcp one")?, "NXDOMAIN", &[])
    })?;
    durations::check("the fallback to Docker", killed.elapsed(), FALLBACK)?;
    cluster.host(1)?.start_agent()?;
    eventually("both servers answer again", answers_all)?;

    // The container leaves its Docker network, then weft's.
    inside(&cluster, &["nft", "delete table ip nat"])?;
    eventually("only weft answers", || {
        says(&ask(&cluster, "one")?, "NOERROR", &[&one])?;
        says(&ask(&cluster, "db")?, "NXDOMAIN", &[])?;
        let tables = inside(&cluster, &["nft", "list", "tables"])?;
        ensure!(!tables.contains("weft-dns"), "{tables}");
        Ok(())
    })?;
    redirect(&cluster, &INSIDE)?;
    eventually("both servers answer once more", answers_all)?;
    cluster.weft(1, "detach box.web")?;
    eventually("only Docker answers", || {
        says(&ask(&cluster, "db")?, "NOERROR", &["172.18.0.2"])?;
        says(&ask(&cluster, "one")?, "NXDOMAIN", &[])
    })?;
    drop(resolver);
    Ok(())
}

fn docker_container_resolves_all_names() -> Result<()> {
    let cluster = Cluster::up(1)?;
    let sh = |line: &str| cluster.sh(1, &["sh", "-c", line]);
    let external = upstream(&cluster, "127.0.0.2", "first")?;
    host_asks(&cluster, "nameserver 127.0.0.2\\n")?;
    start(&cluster, &[1])?;
    cluster.weft(1, "network create web")?;
    let one = cluster.container(1, "web", "one")?;
    sh("docker network create back; docker network create --internal closed")?;
    for (api, options, is_open) in [
        ("api", "--network back", true),
        // Docker's server asks weft's, which must not ask Docker's again.
        ("loop", "--network back --dns 127.0.0.11", true),
        ("shut", "--network closed", false),
    ] {
        let db = format!("db-{api}");
        let run = format!("docker run --detach {options}");
        sh(&format!(
            "{run} --name {db} --network-alias {db}-alias box /bin/sleep 1000"
        ))?;
        sh(&format!("{run} --name {api} box /bin/sleep 1000"))?;
        let pid = format!("$(docker inspect -f '{{{{.State.Pid}}}}' {api})");
        sh(&format!("weft attach web --pid \"{pid}\" --name {api}"))?;
        let address = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
        let address = sh(&format!("docker inspect -f '{address}' {db}"))?;
        let mut names = vec![
            ("one".to_owned(), one.as_str()),
            (format!("{db}-alias"), address.trim()),
            (db, address.trim()),
        ];
        names.extend(is_open.then(|| ("www.example".to_owned(), "203.0.113.1")));
        for (name, address) in names {
            let lookup = format!("docker exec {api} nslookup -type=a {name}");
            eventually(&lookup, || {
                let said = sh(&lookup)?;
                ensure!(said.contains(&format!("Address: {address}")), "{said}");
                Ok(())
            })?;
        }
    }
    drop(external);
    Ok(())
}

fn private_name_precedes_cluster_name() -> Result<()> {
    let cluster = Cluster::up(1)?;
    let sh = |line: &str| cluster.sh(1, &["sh", "-c", line]);
    let external = upstream(&cluster, "127.0.0.2", "first")?;
    host_asks(&cluster, "nameserver 127.0.0.2\\n")?;
    start(&cluster, &[1])?;
    cluster.weft(1, "network create shared")?;
    let foreign = cluster.container(1, "shared", "db")?;
    let cache = cluster.container(1, "shared", "cache")?;
    sh("docker network create own")?;
    eventually("Docker has the network", || {
        sh("docker network inspect shared")
    })?;
    sh("docker run --detach --network shared --name web box /bin/sleep 1000")?;
    let pid = sh("docker inspect -f '{{.State.Pid}}' web")?;
    let enter = ["nsenter", "--net", "--target", pid.trim()];
    let resolves = |query: &str, address: &str| {
        eventually(query, || {
            says(&ask_in(&cluster, &enter, query)?, "NOERROR", &[address])
        })
    };
    // Counts the queries to Docker's server, and those that it forwards.
    let count = |enter: &[&str], condition: &str| {
        let chain = "chain out { type filter hook output priority raw";
        let rules = format!("table ip count {{ {chain}; {condition} counter; }}; }}");
        cluster.sh(1, &[enter, &["nft", &rules]].concat())
    };
    let is_zero = |enter: &[&str]| {
        let table = cluster.sh(1, &[enter, &["nft", "list table ip count"]].concat())?;
        anyhow::Ok(table.contains("counter packets 0 "))
    };
    count(&enter, "meta mark 0x780")?;
    count(&[], "ip daddr 127.0.0.2 udp dport 53")?;
    resolves("db", &foreign)?;
    ensure!(
        is_zero(&enter)?,
        "Docker is asked without a private network"
    );

    sh("docker network connect own web")?;
    sh("docker run --detach --network own --network-alias db --name mine box /bin/sleep 1000")?;
    let own = sh("docker inspect -f '{{.NetworkSettings.Networks.own.IPAddress}}' mine")?;
    resolves("db", own.trim())?;
    resolves("+tcp DB", own.trim())?;
    resolves("db.shared", &foreign)?;
    resolves("cache", &cache)?;
    sh("docker rm --force mine")?;
    resolves("db", &foreign)?;
    ensure!(!is_zero(&enter)?, "Docker is not asked");
    ensure!(is_zero(&[])?, "a name of the cluster has left the host");
    resolves("www.example", "203.0.113.1")?;
    ensure!(!is_zero(&[])?, "external queries are not counted");
    drop(external);
    Ok(())
}

fn legacy_redirection_is_preceded() -> Result<()> {
    let cluster = Cluster::up(1)?;
    cluster.weft(1, "network create web")?;
    let one = cluster.container(1, "web", "one")?;
    cluster.sh(1, &["ip", "netns", "add", "box"])?;
    cluster.sh(1, &["ip", "-n", "box", "link", "set", "lo", "up"])?;
    cluster.weft(1, "attach web --netns /run/netns/box --name box")?;
    let resolver = [&INSIDE[..], &[PYTHON, "-c", RESOLVER]].concat();
    let resolver = cluster.spawn(1, &resolver)?;
    // Docker uses the same kind of iptables on the host and in containers.
    cluster.sh(1, &["iptables-legacy", "-t", "nat", "-N", "DOCKER"])?;
    let rule = "iptables-legacy -t nat -A OUTPUT -d 127.0.0.11 -p udp --dport 53 -j DNAT --to 127.0.0.11:41053";
    inside(&cluster, &Vec::from_iter(rule.split(' ')))?;
    eventually("both servers answer", || {
        says(&ask(&cluster, "db")?, "NOERROR", &["172.18.0.2"])?;
        says(&ask(&cluster, "one")?, "NOERROR", &[&one])
    })?;
    drop(resolver);
    Ok(())
}
