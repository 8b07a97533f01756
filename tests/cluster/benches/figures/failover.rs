use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use nix::sys::signal::Signal;
use weft_api::types::{NodeStatus, NodeUpdateRequest, Role};
use weft_cluster_tests::api::Api;
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::{PATIENCE, eventually};

use crate::state::State;
use crate::table::Table;

const MANAGERS: usize = 3;
/// The last host is a worker.
const HOSTS: usize = 4;
const KILLS: usize = 100;
/// Number of leadership transfers in each of the two ways.
const TRANSFERS: usize = 25;
/// Number of times that the worker is killed.
const DEATHS: usize = 20;
/// Interval of checks whether it is marked down.
const POLL: Duration = Duration::from_millis(10);
/// Duration of the writes before and after a transfer.
const AROUND: Duration = Duration::from_millis(200);

/// Measures how long writes are unavailable after the loss of the leader, and during a leadership transfer.
/// Also measures the time to notice a dead worker.
pub(crate) fn failover(table: &mut Table) -> Result<()> {
    let state = State::new()?;
    let cluster = state.cluster(HOSTS)?;
    kills(table, &cluster)?;
    transfers(table, &cluster)?;
    deaths(table, &cluster)
}

fn deaths(table: &mut Table, cluster: &Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let name = format!("h{HOSTS}");
    let until = |status: NodeStatus| -> Result<Duration> {
        let began = Instant::now();
        while api.ask(async |api| api.node(&name).await)?.status != status {
            ensure!(began.elapsed() < PATIENCE, "{name} is not {status:?}");
            std::thread::sleep(POLL);
        }
        Ok(began.elapsed())
    };
    let mut noticed = Vec::new();
    for _ in 0..DEATHS {
        rested(cluster)?;
        until(NodeStatus::Ready)?;
        cluster.host(HOSTS)?.kill_agent()?;
        noticed.push(until(NodeStatus::Down)?);
        cluster.host(HOSTS)?.start_agent()?;
    }
    table.times("worker killed, until it is marked down", &noticed);
    Ok(())
}

fn kills(table: &mut Table, cluster: &Cluster) -> Result<()> {
    let (mut manager, mut worker) = (Vec::new(), Vec::new());
    for turn in 0..KILLS {
        let leader = rested(cluster)?;
        let other = leader % MANAGERS + 1;
        let killed = Instant::now();
        cluster.host(leader)?.kill_agent()?;
        let until = |host: usize| -> Result<Duration> {
            write(&cluster.api(host)?, host, turn)?;
            Ok(killed.elapsed())
        };
        let (by_manager, by_worker) = std::thread::scope(|scope| {
            let by_worker = scope.spawn(|| until(HOSTS));
            (until(other), by_worker.join())
        });
        manager.push(by_manager?);
        worker.push(by_worker.map_err(|_| anyhow!("a writer panicked"))??);
        cluster.host(leader)?.start_agent()?;
    }
    let name = "leader killed, until a write is answered";
    table.times(&format!("{name} by another manager"), &manager);
    table.times(&format!("{name} by a worker"), &worker);
    Ok(())
}

fn transfers(table: &mut Table, cluster: &Cluster) -> Result<()> {
    let (mut demoted, mut stopped, mut usual) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..TRANSFERS {
        let leader = rested(cluster)?;
        let other = leader % MANAGERS + 1;
        demoted.push(longest_write(cluster, other, &mut usual, || {
            set_role(cluster, other, leader, Role::Worker)
        })?);
        set_role(cluster, other, leader, Role::Manager)?;

        let leader = rested(cluster)?;
        let other = leader % MANAGERS + 1;
        stopped.push(longest_write(cluster, other, &mut usual, || {
            Ok(cluster.host(leader)?.signal_agent(Signal::SIGTERM)?)
        })?);
        cluster.host(leader)?.stop_agent().ok();
        cluster.host(leader)?.start_agent()?;
    }
    table.times("leader demoted, longest write meanwhile", &demoted);
    table.times(
        "leader stopped (SIGTERM), longest write meanwhile",
        &stopped,
    );
    table.times("all writes around these", &usual);
    Ok(())
}

/// Writes sequentially before, during and after `change`. The longest write includes the time without a
/// leader that accepts writes, and a normal write.
fn longest_write(
    cluster: &Cluster,
    host: usize,
    usual: &mut Vec<Duration>,
    change: impl FnOnce() -> Result<()>,
) -> Result<Duration> {
    let enough = AtomicBool::new(false);
    let times = std::thread::scope(|scope| {
        let writing = scope.spawn(|| {
            let (api, mut times) = (cluster.api(host)?, Vec::new());
            while !enough.load(Ordering::Relaxed) {
                let began = Instant::now();
                write(&api, host, times.len())?;
                times.push(began.elapsed());
            }
            anyhow::Ok(times)
        });
        std::thread::sleep(AROUND);
        let changed = change();
        std::thread::sleep(AROUND);
        enough.store(true, Ordering::Relaxed);
        let times = writing.join().map_err(|_| anyhow!("the writer panicked"))?;
        changed.and(times)
    })?;
    usual.extend(&times);
    times.into_iter().max().context("no write")
}

/// Makes the smallest possible change.
fn write(api: &Api, host: usize, turn: usize) -> Result<()> {
    let request = NodeUpdateRequest {
        labels_add: [("turn".to_owned(), turn.to_string())].into(),
        ..Default::default()
    };
    let name = format!("h{host}");
    api.ask(async |api| api.node_update(&name, &request).await)?;
    Ok(())
}

fn set_role(cluster: &Cluster, asked: usize, host: usize, role: Role) -> Result<()> {
    let request = NodeUpdateRequest {
        role: Some(role),
        ..Default::default()
    };
    let name = format!("h{host}");
    cluster
        .api(asked)?
        .ask(async |api| api.node_update(&name, &request).await)?;
    Ok(())
}

/// Waits until every manager is connected and reports it. Returns the leader.
fn rested(cluster: &Cluster) -> Result<usize> {
    for host in 1..=HOSTS {
        cluster.host(host)?.wait_ready(PATIENCE)?;
    }
    eventually("all managers are there and agree on the leader", || {
        let mut leaders = Vec::new();
        for host in 1..=HOSTS {
            let status = cluster.api(host)?.status()?;
            let managers = status.managers;
            // Workers query the managers' state less often.
            let all = managers.reachable == managers.total || host > MANAGERS;
            ensure!(all && managers.total == 3, "h{host} sees {managers:?}");
            leaders.push(status.leader.context("no leader")?);
        }
        leaders.dedup();
        ensure!(leaders.len() == 1, "{leaders:?}");
        cluster.leader(1)
    })
}
