use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use weft_api::types::{AttachRequest, Endpoint};
use weft_cluster_tests::api::Api;
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::echo::now_ns;
use weft_cluster_tests::talk::Talk;

use crate::state::State;
use crate::table::Table;

const SIZES: [usize; 3] = [3, 10, 25];
const ROUNDS: usize = 110;
const WARM: usize = 10;
/// Longest wait for a kernel.
const LIMIT: Duration = Duration::from_secs(10);
/// Interval between concurrent changes under churn: 50 a second.
const CHURN: Duration = Duration::from_millis(20);

/// A change of a table in one host's sandbox.
struct Heard {
    host: usize,
    at_ns: u64,
    what: String,
}

/// Measures the time until the kernels of all nodes reflect a change on one of them. Each kernel reports
/// changes of its tables, without polling.
pub(crate) fn convergence(table: &mut Table) -> Result<()> {
    SIZES.iter().try_for_each(|hosts| of_size(table, *hosts))
}

fn of_size(table: &mut Table, hosts: usize) -> Result<()> {
    let state = State::new()?;
    let cluster = state.cluster(hosts)?;
    cluster.weft(1, "network create web")?;
    for host in 1..=hosts {
        cluster.container(host, "web", &format!("c{host}"))?;
        for name in ["blue", "green"] {
            cluster.sh(host, &["ip", "netns", "add", name])?;
        }
    }
    cluster.settle(1)?;
    let network = cluster.json(1, "network inspect web")?["id"]
        .as_str()
        .context("no id")?
        .to_owned();
    let (tell, heard) = channel();
    for host in 1..=hosts {
        listen(&cluster, host, &network, tell.clone())?;
    }
    let apis: Vec<Api> = (1..=hosts)
        .map(|host| cluster.api(host))
        .collect::<Result<_>>()?;
    let leader = cluster.leader(1)?;
    let committed = commits(&cluster, leader)?;
    for number in 0.. {
        // Repeat until the stream is open: it omits earlier events.
        cluster.weft(1, &format!("network create early{number}"))?;
        if committed.recv_timeout(Duration::from_millis(200)).is_ok() {
            break;
        }
    }
    rounds(table, &apis, &heard, &committed, "quiet")?;
    let over = AtomicBool::new(false);
    thread::scope(|scope| {
        let churn = scope.spawn(|| churn(&cluster, hosts, &over));
        let done = rounds(table, &apis, &heard, &committed, "50 other changes/s");
        over.store(true, Ordering::Relaxed);
        let churned = churn.join().map_err(|_| anyhow!("the churn panicked"))?;
        eprintln!("  {} changes meanwhile", churned?);
        done
    })
}

fn rounds(
    table: &mut Table,
    apis: &[Api],
    heard: &Receiver<Heard>,
    committed: &Receiver<(String, u64)>,
    how: &str,
) -> Result<()> {
    let mut times = Times::default();
    for round in 0..WARM + ROUNDS {
        let host = 1 + round % apis.len();
        let found = one(apis, host, heard, committed)?;
        if round >= WARM {
            times.add(&found);
        }
    }
    let last = format!("to the last of {} kernels, {how}", apis.len());
    table.times(&format!("attach, request {last}"), &times.attach);
    table.times(&format!("attach, commit {last}"), &times.commit);
    table.times(&format!("detach, request {last}"), &times.detach);
    Ok(())
}

/// Adds and removes endpoints on all hosts in turn. Returns the number of changes.
fn churn(cluster: &Cluster, hosts: usize, over: &AtomicBool) -> Result<usize> {
    let apis: Vec<Api> = (1..=hosts)
        .map(|host| cluster.api(host))
        .collect::<Result<_>>()?;
    let request = AttachRequest {
        netns: Some(PathBuf::from("/run/netns/green")),
        ..AttachRequest::new("web")
    };
    let mut changes = 0;
    for api in apis.iter().cycle() {
        if over.load(Ordering::Relaxed) {
            break;
        }
        let started = Instant::now();
        let endpoint = api.ask(async |client| client.attach(&request).await)?;
        thread::sleep(CHURN.saturating_sub(started.elapsed()));
        let started = Instant::now();
        api.ask(async |client| client.detach(&endpoint.id, false).await)?;
        thread::sleep(CHURN.saturating_sub(started.elapsed()));
        changes += 2;
    }
    Ok(changes)
}

#[derive(Default)]
struct Times {
    attach: Vec<Duration>,
    commit: Vec<Duration>,
    detach: Vec<Duration>,
}

/// Nanoseconds since the Unix epoch.
struct Round {
    asked: u64,
    committed: u64,
    everywhere: u64,
    detach_asked: u64,
    gone_everywhere: u64,
}

impl Times {
    fn add(&mut self, round: &Round) {
        let span = |from: u64, to: u64| Duration::from_nanos(to.saturating_sub(from));
        self.attach.push(span(round.asked, round.everywhere));
        self.commit.push(span(round.committed, round.everywhere));
        self.detach
            .push(span(round.detach_asked, round.gone_everywhere));
    }
}

fn one(
    apis: &[Api],
    host: usize,
    heard: &Receiver<Heard>,
    committed: &Receiver<(String, u64)>,
) -> Result<Round> {
    let api = apis.get(host - 1).context("no such host")?;
    let request = AttachRequest {
        netns: Some(PathBuf::from("/run/netns/blue")),
        ..AttachRequest::new("web")
    };
    while heard.try_recv().is_ok() {}
    let asked = now_ns();
    let endpoint = api.ask(async |client| client.attach(&request).await)?;
    let everywhere = last(heard, (host, apis.len()), &endpoint, "new")?;
    let told = loop {
        let (id, at_ns) = committed
            .recv_timeout(LIMIT)
            .context("the leader tells nothing")?;
        if id == endpoint.id {
            break at_ns;
        }
    };
    // Let the follow-up of a change (reports of applied revisions) finish.
    thread::sleep(Duration::from_millis(20));
    let detach_asked = now_ns();
    api.ask(async |client| client.detach(&endpoint.id, false).await)?;
    let gone_everywhere = last(heard, (host, apis.len()), &endpoint, "gone")?;
    thread::sleep(Duration::from_millis(20));
    Ok(Round {
        asked,
        committed: told,
        everywhere,
        detach_asked,
        gone_everywhere,
    })
}

/// Time at which the last host had the complete entries: the station on the endpoint's host, the tunnel and
/// neighbour entries on all others.
fn last(
    heard: &Receiver<Heard>,
    (at, hosts): (usize, usize),
    endpoint: &Endpoint,
    what: &str,
) -> Result<u64> {
    let mut missing: BTreeMap<(usize, String), ()> = BTreeMap::new();
    let mac = endpoint.mac.as_deref().unwrap_or_default();
    for host in 1..=hosts {
        if host == at {
            missing.insert((host, format!("{what} station {mac}")), ());
        } else {
            missing.insert((host, format!("{what} tunnel {mac}")), ());
            for address in endpoint.addresses() {
                missing.insert((host, format!("{what} neighbour {address}")), ());
            }
        }
    }
    let mut latest = 0;
    while !missing.is_empty() {
        let next = heard.recv_timeout(LIMIT);
        let next = next.with_context(|| format!("never heard: {:?}", missing.keys()))?;
        if missing.remove(&(next.host, next.what)).is_some() {
            latest = latest.max(next.at_ns);
        }
    }
    Ok(latest)
}

fn listen(cluster: &Cluster, host: usize, network: &str, tell: Sender<Heard>) -> Result<()> {
    let sandbox = format!("--net=/run/weft/netns/{network}");
    let mut probe = Talk::start(cluster, host, &["nsenter", &sandbox], &["watch-neighbours"])?;
    thread::spawn(move || {
        // Ends with the lab, and with the section.
        while let Ok(line) = probe.line() {
            let Some((at, what)) = line.split_once(' ') else {
                continue;
            };
            let (at_ns, what) = (at.parse().unwrap_or(0), what.to_owned());
            if tell.send(Heard { host, at_ns, what }).is_err() {
                return;
            }
        }
    });
    Ok(())
}

/// Receives the ids of changed objects from the leader's events, with their times.
fn commits(cluster: &Cluster, leader: usize) -> Result<Receiver<(String, u64)>> {
    let (tell, told) = channel();
    let mut events = cluster
        .host(leader)?
        .command("weft")
        .args(["events", "--format", "json"])
        .stdin(std::process::Stdio::null())
        .stdout(std::process::Stdio::piped())
        .spawn()?;
    let lines = std::io::BufReader::new(events.stdout.take().context("no stdout")?);
    thread::spawn(move || {
        use std::io::BufRead;
        for line in lines.lines().map_while(Result::ok) {
            let at = now_ns();
            let event: serde_json::Value = serde_json::from_str(&line).unwrap_or_default();
            let id = event["id"].as_str().unwrap_or_default().to_owned();
            if tell.send((id, at)).is_err() {
                break;
            }
        }
        let _ = events.kill();
        let _ = events.wait();
    });
    Ok(told)
}
