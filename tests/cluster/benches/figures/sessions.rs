use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::crowd::{Crowd, Round, followers, managers};
use weft_cluster_tests::memory::taken;

use crate::state::State;
use crate::table::Table;

const MANAGERS: usize = 3;
/// Default number of workers; `WEFT_WORKERS` overrides it.
const WORKERS: usize = 2000;
const ROUNDS: usize = 20;
const LEADER_DEATHS: usize = 5;
/// Duration of the measurement of idle agents' processor time.
const QUIET: Duration = Duration::from_secs(10);
/// Time after which agents are idle.
const REST: Duration = Duration::from_secs(20);

/// Measures the load of many workers, all in one process, on three managers, and the delay of notifications.
pub(crate) fn sessions(table: &mut Table) -> Result<()> {
    let workers = match std::env::var("WEFT_WORKERS") {
        Ok(count) => count.parse()?,
        Err(_) => WORKERS,
    };
    let state = State::new()?;
    let cluster = state.cluster_with(managers(MANAGERS)?)?;
    sleep(Duration::from_secs(2));
    let before = anonymous(&cluster)?;
    let dir = state.path().join("crowd");
    let joining = Instant::now();
    let mut crowd = Crowd::join(&cluster, &dir.to_string_lossy(), workers)?;
    let took = joining.elapsed().as_secs_f64();
    let who = format!("{workers} workers");
    table.add(
        &format!("{who} join, 8 at a time"),
        format!("{took:.1}"),
        "s",
        String::new(),
    );
    sleep(REST);
    let found = followers(&cluster, 1..=MANAGERS)?;
    let each = (anonymous(&cluster)? - before) * 1e3 / workers as f64;
    let name = "memory of the managers for each worker, its session and its row on all three";
    table.add(
        name,
        format!("{each:.0}"),
        "kB",
        format!("sessions: {found:?}"),
    );
    let (ticks, started) = (ticks(&cluster)?, Instant::now());
    sleep(QUIET);
    let spent = self::ticks(&cluster)?
        .into_iter()
        .zip(&ticks)
        .map(|(now, then)| now - then);
    // A tick is a hundredth of a second on every Linux architecture.
    let shares: Vec<f64> = spent
        .map(|ticks| ticks / started.elapsed().as_secs_f64())
        .collect();
    let mean = shares.iter().sum::<f64>() / shares.len() as f64;
    let name = format!("processor time of a manager with a third of {who}, nothing to do");
    table.add(&name, format!("{mean:.0}"), "%", format!("{shares:.1?}"));
    rounds(table, &mut crowd, &who)?;

    failure(table, (&cluster, &mut crowd), false)?;
    (0..LEADER_DEATHS).try_for_each(|_| failure(table, (&cluster, &mut crowd), true))
}

/// Kills a manager, measures a worker's next change, and starts the manager again.
fn failure(
    table: &mut Table,
    (cluster, crowd): (&Cluster, &mut Crowd),
    is_leader: bool,
) -> Result<()> {
    let leader = cluster.leader(1)?;
    let (host, which) = if is_leader {
        (leader, "the leader")
    } else {
        (leader % MANAGERS + 1, "another manager")
    };
    cluster.host(host)?.kill_agent()?;
    let round = crowd.round()?;
    sleep(QUIET);
    cluster.host(host)?.start_agent()?;
    sleep(REST);
    let downs = round.downs + crowd.round()?.downs;
    let about = format!(
        "at all workers after {:.0}; {downs} marked down",
        round.all_ms
    );
    eprintln!("  {which}: {:.0} ms; {about}", round.committed_ms);
    let name = format!("{which} is killed, until a worker's change is committed");
    table.add(&name, format!("{:.0}", round.committed_ms), "ms", about);
    Ok(())
}

fn rounds(table: &mut Table, crowd: &mut Crowd, who: &str) -> Result<()> {
    let rounds: Vec<Round> = (0..ROUNDS).map(|_| crowd.round()).collect::<Result<_>>()?;
    let times = |of: fn(&Round) -> f64| -> Vec<Duration> {
        let rounds = rounds.iter();
        rounds
            .map(|round| Duration::from_secs_f64(of(round) / 1e3))
            .collect()
    };
    table.times(
        "change of a worker, committed",
        &times(|round| round.committed_ms),
    );
    table.times(
        &format!("the same, at half of {who}"),
        &times(|round| round.half_ms),
    );
    table.times(
        &format!("the same, at all {who}"),
        &times(|round| round.all_ms),
    );
    Ok(())
}

/// Returns the total anonymous memory of the managers' agents in MB.
fn anonymous(cluster: &Cluster) -> Result<f64> {
    let each = (1..=MANAGERS).map(|host| Ok(taken(cluster, host)?.own));
    each.sum()
}

/// Returns the processor time of each manager's agent.
fn ticks(cluster: &Cluster) -> Result<Vec<f64>> {
    let of = |number: usize| -> Result<f64> {
        let host = cluster.host(number)?;
        let stat = fs::read_to_string(host.proc_dir(host.agent_pid()?).join("stat"))?;
        // Skip the process name, which may contain any character (proc_pid_stat(5)).
        let (_, rest) = stat.rsplit_once(')').context("no name")?;
        let fields: Vec<&str> = rest.split_whitespace().collect();
        let field = |at: usize| -> Result<f64> { Ok(fields.get(at).context("no time")?.parse()?) };
        Ok(field(11)? + field(12)?)
    };
    (1..=MANAGERS).map(of).collect()
}
