//! Traffic statistics of services: they match the backends' own counts on every node, and survive a
//! restart of the agent.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use weft_cluster_tests::backend::{WebAnswer, spread};
use weft_cluster_tests::cluster::{Cluster, OUTSIDE, options};
use weft_cluster_tests::eventually;
use weft_lab::Cable;

cases![
    counts_match_and_survive_agent,
    every_node_reports_same_counts,
    metrics_match_inspect,
];

/// Number of connections by backend name.
type Counts = BTreeMap<String, u64>;

/// Creates the published service `shop` with a backend on each of two hosts, named after the host's number.
fn open_shop(cluster: &Cluster, hosts: [usize; 2]) -> Result<()> {
    cluster.weft(1, "network create web")?;
    let create = "service create shop --network web --health tcp:80 --publish 8080:80";
    cluster.weft(1, create)?;
    for host in hosts {
        let name = format!("b{host}");
        cluster.backend(host, "web", &name, 80, "--service shop")?;
        eventually(&format!("{name} is ready"), || {
            let found = endpoint(&inspect(cluster, 1)?, &name)?;
            ensure!(found["state"] == "ready", "{found}");
            Ok(())
        })?;
    }
    cluster.weft(1, "wait --service shop --timeout 60s")?;
    Ok(())
}

fn inspect(cluster: &Cluster, host: usize) -> Result<Value> {
    cluster.json(host, "service inspect shop")
}

fn endpoint(service: &Value, name: &str) -> Result<Value> {
    let endpoints = service["endpoints"].as_array().context("no endpoints")?;
    let found = endpoints.iter().find(|endpoint| endpoint["name"] == name);
    Ok(found
        .with_context(|| format!("{name} is not in {service}"))?
        .clone())
}

fn number(value: &Value, field: &str) -> Result<u64> {
    let number = value[field].as_u64();
    number.with_context(|| format!("no {field} in {value}"))
}

/// Returns the number of connections of each backend, as its own host reports it.
fn counted(cluster: &Cluster) -> Result<Counts> {
    let mut counts = Counts::new();
    for host in [1, 2] {
        let name = format!("b{host}");
        let found = endpoint(&inspect(cluster, host)?, &name)?;
        counts.insert(name, number(&found["totals"], "connections")?);
    }
    Ok(counts)
}

fn add(counts: &mut Counts, answers: &[WebAnswer]) {
    for (name, count) in spread(answers) {
        *counts.entry(name).or_default() += count as u64;
    }
}

/// Sends requests from all kinds of clients; adds the backends' answers to `taken`.
fn ask(cluster: &Cluster, vip: &str, taken: &mut Counts) -> Result<()> {
    for host in [1, 3] {
        let client = cluster.client_in(host, &format!("c{host}.web"));
        add(taken, &client.tcp(vip, 80, 7)?);
    }
    for host in 1..=3 {
        let through = format!("198.18.0.{host}");
        add(taken, &cluster.client(OUTSIDE).tcp(&through, 8080, 4)?);
        add(taken, &cluster.client(host).tcp("127.0.0.1", 8080, 2)?);
    }
    Ok(())
}

fn counts_match_and_survive_agent() -> Result<()> {
    let cluster = Cluster::up(3)?;
    open_shop(&cluster, [1, 2])?;
    for host in [1, 3] {
        cluster.container(host, "web", &format!("c{host}"))?;
    }
    cluster.settle(1)?;
    let vip = inspect(&cluster, 1)?["networks"][0]["vip"].clone();
    let vip = vip.as_str().context("no vip")?;
    // Health checks and a container's connections to itself do not count.
    let mut taken = Counts::from([("b1".to_owned(), 0), ("b2".to_owned(), 0)]);
    ensure!(counted(&cluster)? == taken, "{:?}", counted(&cluster)?);
    ask(&cluster, vip, &mut taken)?;
    ensure!(taken.values().all(|count| *count > 0), "{taken:?}");
    ensure!(
        counted(&cluster)? == taken,
        "{:?} {taken:?}",
        counted(&cluster)?
    );

    // An open connection is included in the current ones.
    let mut held = cluster.client_in(3, "c3.web").hold(vip, 80)?;
    held.tell()?;
    let said = held.line()?;
    let name = said.split(' ').next().unwrap_or_default().to_owned();
    *taken.get_mut(&name).context("nobody's name")? += 1;
    let host = usize::from(name == "b2") + 1;
    let before = endpoint(&inspect(&cluster, host)?, &name)?;
    ensure!(number(&before, "connections")? > 0, "{before}");
    for _ in 0..20 {
        held.tell()?;
        held.line()?;
    }
    let after = endpoint(&inspect(&cluster, host)?, &name)?;
    let more = |field| -> Result<u64> {
        Ok(number(&after["totals"], field)? - number(&before["totals"], field)?)
    };
    // The request `who` and the answer, each with headers.
    ensure!(more("bytes_in")? >= 20 * (4 + 40), "{before} {after}");
    ensure!(
        more("bytes_out")? >= 20 * (said.len() as u64 + 40),
        "{before} {after}"
    );
    ensure!(
        more("packets_in")? >= 20 && more("packets_out")? >= 20,
        "{before} {after}"
    );

    // All datagrams of one socket count as one connection.
    let mut socket = cluster.client_in(1, "c1.web").hold_udp(vip, 80)?;
    let said_udp = eventually("an answer to a datagram", || {
        socket.tell()?;
        let said = socket.line()?;
        ensure!(!said.starts_with("failed"), "{said}");
        Ok(said)
    })?;
    for _ in 0..4 {
        socket.tell()?;
        socket.line()?;
    }
    let name = said_udp.split(' ').next().unwrap_or_default();
    *taken.get_mut(name).context("nobody's name")? += 1;
    ensure!(
        counted(&cluster)? == taken,
        "{:?} {taken:?}",
        counted(&cluster)?
    );

    // All agents are down for a while.
    for host in 1..=3 {
        cluster.host(host)?.kill_agent()?;
    }
    let outside = cluster.client(OUTSIDE);
    add(&mut taken, &outside.tcp("198.18.0.3", 8080, 6)?);
    for host in 1..=3 {
        cluster.host(host)?.start_agent()?;
    }
    eventually("the agents have recovered", || {
        ensure!(
            counted(&cluster)? == taken,
            "{:?} {taken:?}",
            counted(&cluster)?
        );
        for name in ["b1", "b2"] {
            let found = endpoint(&inspect(&cluster, 1)?, name)?;
            ensure!(found["state"] == "ready", "{found}");
        }
        Ok(())
    })?;
    cluster.settle(1)?;
    ask(&cluster, vip, &mut taken)?;
    ensure!(
        counted(&cluster)? == taken,
        "{:?} {taken:?}",
        counted(&cluster)?
    );
    held.tell()?;
    ensure!(held.line()? == said, "another backend answers");
    Ok(())
}

/// Returns the totals of every endpoint of the service, as a host reports them.
fn told(cluster: &Cluster, host: usize) -> Result<BTreeMap<String, Value>> {
    let service = inspect(cluster, host)?;
    let endpoints = service["endpoints"].as_array().context("no endpoints")?;
    let of = |endpoint: &Value| {
        let name = endpoint["name"].as_str().context("no name")?;
        ensure!(endpoint["numbers_error"].is_null(), "{endpoint}");
        Ok((name.to_owned(), endpoint["totals"].clone()))
    };
    endpoints.iter().map(of).collect()
}

/// The fourth host is a worker; the others are managers.
fn every_node_reports_same_counts() -> Result<()> {
    let cluster = Cluster::up(4)?;
    open_shop(&cluster, [1, 4])?;
    let mut taken = Counts::from([("b1".to_owned(), 0), ("b4".to_owned(), 0)]);
    for host in 1..=4 {
        let through = format!("198.18.0.{host}");
        add(&mut taken, &cluster.client(OUTSIDE).tcp(&through, 8080, 6)?);
    }
    ensure!(taken.values().all(|count| *count > 0), "{taken:?}");
    // The counts are final once all nodes agree, including the last segments of connections.
    for host in 1..=4 {
        eventually("all nodes report the same", || {
            let (own, said) = (told(&cluster, 1)?, told(&cluster, host)?);
            ensure!(said == own, "h{host} reports {said:?}, h1 {own:?}");
            for (name, count) in &taken {
                let counted = number(&said[name], "connections")?;
                ensure!(counted == *count, "{said:?} {taken:?}");
            }
            Ok(())
        })?;
    }
    // On a busy machine, another node's counts may arrive too late for one answer.
    eventually("the service has totals", || {
        let all = inspect(&cluster, 3)?;
        let sum: u64 = taken.values().sum();
        ensure!(number(&all["totals"], "connections")? == sum, "{all}");
        let table = cluster.weft(3, "service inspect shop --format table")?;
        let fits = |line: &str| line.chars().count() <= 100;
        ensure!(
            table.lines().all(fits) && table.contains("TOTAL"),
            "{table}"
        );
        Ok(())
    })?;

    // An unreachable node's counts are unknown; those of other nodes remain available.
    cluster.host(4)?.set_cable(Cable::Silent)?;
    for host in [1, 3] {
        eventually("the unreachable node's counts are unknown", || {
            let service = inspect(&cluster, host)?;
            let lost = endpoint(&service, "b4")?;
            let unknown = lost["connections"].is_null() && lost["totals"].is_null();
            ensure!(unknown, "{lost}");
            let why = lost["numbers_error"].as_str().context("no reason")?;
            ensure!(why.contains("h4"), "{why}");
            let there = endpoint(&service, "b1")?;
            ensure!(there["totals"]["connections"] == taken["b1"], "{there}");
            ensure!(service["totals"].is_null(), "{service}");
            Ok(())
        })?;
    }
    // The unreachable node still knows its own counts.
    let service = inspect(&cluster, 4)?;
    let (own, other) = (endpoint(&service, "b4")?, endpoint(&service, "b1")?);
    ensure!(own["totals"]["connections"] == taken["b4"], "{own}");
    ensure!(other["totals"].is_null(), "{other}");
    cluster.host(4)?.set_cable(Cable::In)?;
    eventually("h4 has recovered", || {
        let said = told(&cluster, 3)?;
        ensure!(
            number(&said["b4"], "connections")? == taken["b4"],
            "{said:?}"
        );
        Ok(())
    })
}

/// Value of each metric, by name and labels as written.
type Samples = BTreeMap<String, u64>;

/// Requests the metrics page and prints the response.
const FETCH: &str = r"exec 3<>/dev/tcp/127.0.0.1/9100 &&
    printf 'GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n' >&3 && cat <&3";

/// Parses the page as a scraper does; fails if the format is invalid.
fn scrape(cluster: &Cluster, host: usize) -> Result<Samples> {
    let answer = cluster.sh(host, &["bash", "-c", FETCH])?;
    let (head, body) = answer.split_once("\r\n\r\n").context("no page")?;
    ensure!(head.starts_with("HTTP/1.1 200 "), "{head}");
    ensure!(head.contains("text/plain; version=0.0.4"), "{head}");
    samples(body)
}

fn samples(page: &str) -> Result<Samples> {
    let mut samples = Samples::new();
    let (mut helped, mut typed) = (Vec::new(), Vec::new());
    for line in page.lines() {
        if let Some(help) = line.strip_prefix("# HELP ") {
            let (name, text) = help.split_once(' ').context("no help")?;
            ensure!(!text.is_empty() && !helped.contains(&name), "{line}");
            helped.push(name);
        } else if let Some(kind) = line.strip_prefix("# TYPE ") {
            let (name, kind) = kind.split_once(' ').context("no type")?;
            ensure!(["counter", "gauge"].contains(&kind), "{line}");
            ensure!(!typed.contains(&name), "{line}");
            typed.push(name);
        } else {
            let (key, value) = line.rsplit_once(' ').context("no value")?;
            let name = key.split('{').next().unwrap_or_default();
            // Samples must belong to the most recent family.
            ensure!(
                typed.last() == Some(&name) && helped.last() == Some(&name),
                "{line}"
            );
            let before = samples.insert(key.to_owned(), value.parse()?);
            ensure!(before.is_none(), "twice: {line}");
        }
    }
    ensure!(page.ends_with('\n') && !samples.is_empty(), "{page}");
    Ok(samples)
}

fn metrics_match_inspect() -> Result<()> {
    let mut options = options(2)?;
    options.agent_args = ["--metrics", "127.0.0.1:9100"].map(str::to_owned).into();
    let cluster = Cluster::with(&options)?;
    open_shop(&cluster, [1, 2])?;
    let mut taken = Counts::new();
    let answers = cluster.client(OUTSIDE).tcp("198.18.0.1", 8080, 10)?;
    add(&mut taken, &answers);
    for host in [1, 2] {
        let name = format!("b{host}");
        eventually("the metrics match the service's totals", || {
            let found = endpoint(&inspect(&cluster, host)?, &name)?;
            let samples = scrape(&cluster, host)?;
            let of = |metric: &str, direction: &str| -> Result<u64> {
                let id = found["id"].as_str().context("no id")?;
                let key = format!(
                    "{metric}{{service=\"shop\",backend=\"{name}\",network=\"web\",id=\"{id}\"{direction}}}"
                );
                let value = samples.get(&key).copied();
                value.with_context(|| format!("{key} is not in {samples:?}"))
            };
            let totals = &found["totals"];
            let counted = of("weft_backend_connections_total", "")?;
            ensure!(counted == number(totals, "connections")?, "{found}");
            ensure!(
                counted == taken.get(&name).copied().unwrap_or(0),
                "{taken:?}"
            );
            for (direction, packets, bytes) in [
                ("in", "packets_in", "bytes_in"),
                ("out", "packets_out", "bytes_out"),
            ] {
                let label = format!(",direction=\"{direction}\"");
                let found = of("weft_backend_packets_total", &label)?;
                ensure!(found == number(totals, packets)?, "{totals}");
                let found = of("weft_backend_bytes_total", &label)?;
                ensure!(found == number(totals, bytes)?, "{totals}");
            }
            Ok(())
        })?;
        eventually("the other metrics are there", || {
            let samples = scrape(&cluster, host)?;
            for (key, at_least) in [
                ("weft_leader_known", 1),
                ("weft_raft_term", 1),
                ("weft_nodes{status=\"ready\"}", 2),
                ("weft_service_backends{service=\"shop\",state=\"ready\"}", 2),
                ("weft_applied_revision", 1),
                ("weft_reconcile_passes_total", 1),
                ("weft_health_probes_total", 1),
                ("weft_guard_dropped_total{family=\"ipv4\"}", 0),
                ("weft_ingress_dropped_total{reason=\"not-published\"}", 0),
                ("weft_control_refused_total{reason=\"overload\"}", 0),
                ("process_resident_memory_bytes", 1 << 20),
            ] {
                let found = samples.get(key);
                ensure!(found >= Some(&at_least), "{key} is {found:?}");
            }
            Ok(())
        })?;
    }
    // The page is available only at the given address.
    let elsewhere = "exec 3<>/dev/tcp/198.18.0.1/9100";
    let ran = cluster.run(2, &["bash", "-c", elsewhere])?;
    ensure!(ran.status != 0, "{ran:?}");
    // An invalid address.
    let agent = "agent --data-dir /run/d2 --run-dir /run/r2 --metrics";
    let ran = cluster.try_weft(2, &format!("{agent} :9100"))?;
    ran.is_refused("weft agent", 2, &[":9100", "is not ADDR:PORT, such as"])
}
