//! Runs many workers in one process, to measure their cost for the managers. Each worker is a
//! control plane without a kernel, with its own port, key and session. It has no tunnels and no problems.

use std::io::{BufRead, Write};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};
use weft_lab::LabOptions;
use weft_model::command::{Command, NodeChange};
use weft_model::topic::Topic;
use weft_model::{Availability, Change, NodeId, NodeStatus, Role, WatchItem};
use weft_raft::control::{
    ControlConfig, ControlPlane, JoinRequest, NodeFacts, NodeHandler, StreamTask,
};
use weft_raft::watch::Subscription;

use crate::cluster::{Cluster, OUTSIDE, options};
use crate::talk::Talk;

/// Number of workers that join in parallel.
const LANES: usize = 8;
/// Number of retries of a join: on a machine loaded by all the workers, an answer may come too late.
const RETRIES: usize = 5;
/// UDP port of the first worker.
const FIRST_PORT: u16 = 10_000;
/// Time limit for a change to reach all workers.
const LIMIT: Duration = Duration::from_secs(60);

/// Propagation times of one change; the crowd prints them as one line of JSON.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Round {
    /// Milliseconds from the request to the commit.
    pub committed_ms: f64,
    /// Milliseconds from the request until half of the workers have the change.
    pub half_ms: f64,
    /// Milliseconds from the request until all workers have the change.
    pub all_ms: f64,
    /// How often a worker was marked down since the previous round.
    pub downs: usize,
}

/// Workers in a lab's cluster, on the host without an agent.
pub struct Crowd {
    talk: Talk,
}

impl Crowd {
    /// Adds `count` workers to the cluster; they keep their files in `dir`.
    pub fn join(cluster: &Cluster, dir: &str, count: usize) -> Result<Self> {
        // The workers' IP version would start the encryption. They have no ESP, and would refuse a handshake of each
        // manager every second.
        cluster.weft(1, "encryption never")?;
        let token = cluster.weft(1, "token worker -q")?;
        let count = count.to_string();
        let args = [
            "crowd",
            dir,
            "198.18.0.254",
            "198.18.0.1",
            token.trim(),
            &count,
        ];
        Ok(Self {
            talk: Talk::start(cluster, OUTSIDE, &[], &args)?,
        })
    }

    /// Makes one worker propose a change and measures its propagation.
    pub fn round(&mut self) -> Result<Round> {
        self.talk.tell()?;
        let line = self.talk.line()?;
        serde_json::from_str(&line).with_context(|| line)
    }
}

/// Options for agents that export their number of followers as a metric.
pub fn managers(hosts: usize) -> Result<LabOptions> {
    Ok(LabOptions {
        agent_args: ["--metrics", "127.0.0.1:9100"].map(str::to_owned).into(),
        ..options(hosts)?
    })
}

/// Returns the number of nodes that follow the state through each of these hosts.
pub fn followers(cluster: &Cluster, hosts: impl IntoIterator<Item = usize>) -> Result<Vec<usize>> {
    let count = |host| metric(cluster, host, "weft_followers");
    hosts.into_iter().map(count).collect()
}

/// Returns a series of the metrics of an agent that serves them at 127.0.0.1:9100.
pub fn metric(cluster: &Cluster, host: usize, name: &str) -> Result<usize> {
    const FETCH: &str = r"exec 3<>/dev/tcp/127.0.0.1/9100 &&
        printf 'GET /metrics HTTP/1.1
Host: x

' >&3 && cat <&3";
    let page = cluster.sh(host, &["bash", "-c", FETCH])?;
    let mut lines = page.lines();
    let line = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    Ok(line.context("no such line")?.parse()?)
}

/// Adds `count` workers to the cluster and prints `ready`. For every line on standard input, one of
/// them proposes a change, and a result is printed once all workers have it.
pub fn main(dir: &str, address: &str, manager: &str, token: &str, count: &str) -> Result<()> {
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE)?;
    setrlimit(Resource::RLIMIT_NOFILE, most, most)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    let count: u16 = count.parse()?;
    let joining = (0..count).map(|number| join(dir, address, manager, token, number));
    let crowd: Vec<ControlPlane> =
        runtime.block_on(stream::iter(joining).buffered(LANES).try_collect())?;
    let first = crowd.first().context("no workers")?;
    let mut followed = first.subscribe();
    say("ready")?;
    for (number, line) in std::io::stdin().lock().lines().enumerate() {
        line?;
        let mut round = runtime.block_on(round(&crowd, number))?;
        round.downs = downs(&mut followed);
        say(&serde_json::to_string(&round)?)?;
    }
    Ok(())
}

/// Answers the managers' requests for a worker's findings.
struct NoProblems;

impl NodeHandler for NoProblems {
    fn call(&self, _: NodeId, topic: Topic, _: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>, String>> {
        let answer = (topic == Topic::OwnFindings).then(|| b"[]".to_vec());
        Box::pin(std::future::ready(
            answer.ok_or_else(|| "not simulated".to_owned()),
        ))
    }

    fn stream(&self, _: NodeId, _: Topic, _: Vec<u8>) -> Result<StreamTask, String> {
        Err("not simulated".to_owned())
    }
}

fn say(line: &str) -> Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{line}")?;
    Ok(out.flush()?)
}

async fn join(
    dir: &str,
    address: &str,
    manager: &str,
    token: &str,
    number: u16,
) -> Result<ControlPlane> {
    let dir = Path::new(dir).join(number.to_string());
    std::fs::create_dir_all(&dir)?;
    let plane = ControlPlane::open(ControlConfig::new(dir, "crowd")).await?;
    let address: IpAddr = address.parse()?;
    let at = SocketAddr::new(address, FIRST_PORT + number);
    plane.serve_nodes(Arc::new(NoProblems));
    let request = JoinRequest {
        token: token.parse()?,
        remotes: vec![SocketAddr::new(manager.parse()?, 2377)],
        listen: at,
        advertise: at,
        facts: NodeFacts {
            name: format!("crowd-{number}"),
            // Unique, and of another IP version than the managers', which therefore probe no tunnel to it.
            data_path_addr: IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 1, number]),
            underlay_mtu: 1500,
            host_routes: Vec::new(),
            surroundings: Vec::new(),
        },
        availability: Availability::Active,
        may_move: false,
    };
    let mut joined = plane.join(request.clone()).await;
    for _ in 0..RETRIES {
        if joined.is_err() {
            joined = plane.join(request.clone()).await;
        }
    }
    joined.with_context(|| format!("worker {number} of the crowd"))?;
    Ok(plane)
}

async fn round(crowd: &[ControlPlane], number: usize) -> Result<Round> {
    let maker = &crowd[number % crowd.len()];
    let node = maker.membership().context("no member")?.node;
    let change = NodeChange {
        underlay_mtu: Some(1400 + number as u32 % 100),
        ..Default::default()
    };
    let update = Command::UpdateNode {
        id: node,
        change: Box::new(change),
    };
    let asked = Instant::now();
    let revision = maker.propose(update, LIMIT).await?.revision;
    let committed = asked.elapsed();
    let reached = crowd.iter().map(|plane| async move {
        plane.wait_revision(revision, LIMIT).await?;
        anyhow::Ok(asked.elapsed())
    });
    let mut times: Vec<Duration> = futures_util::future::try_join_all(reached).await?;
    times.sort_unstable();
    ensure!(!times.is_empty(), "no workers");
    let ms = |time: &Duration| time.as_secs_f64() * 1e3;
    Ok(Round {
        committed_ms: ms(&committed),
        half_ms: ms(&times[times.len() / 2]),
        all_ms: ms(&times[times.len() - 1]),
        downs: 0,
    })
}

/// Counts how often new changes mark a worker down.
fn downs(followed: &mut Subscription) -> usize {
    let mut count = 0;
    while let Some(item) = followed.try_next() {
        let WatchItem::Changes { changes, .. } = item else {
            continue;
        };
        let down = |change: &&Change| matches!(change, Change::Node(row) if (row.role, row.status) == (Role::Worker, NodeStatus::Down));
        count += changes.iter().filter(down).count();
    }
    count
}
