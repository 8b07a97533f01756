//! Costs that should not grow with the number of endpoints.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use weft_cluster_tests::cluster::{Cluster, options};
use weft_cluster_tests::memory::taken;

use crate::memory::many;
use crate::state::State;
use crate::table::Table;

/// Endpoints on the host before each measurement. A host has room for 1,022.
const SIZES: [usize; 3] = [10, 100, 980];
/// Members of the service on the host before each measurement.
const MEMBERS: [usize; 2] = [0, 180];
/// Endpoints of a large cluster.
const IN_CLUSTER: usize = 20_000;
/// Attachments per measurement.
const ROUNDS: usize = 20;
/// A release to compare with, if set.
const OTHER: &str = "WEFT_OTHER";

/// Measures `weft attach` from a script, its propagation, and the agent's memory, with a growing number of
/// endpoints on the host.
pub(crate) fn growth(table: &mut Table) -> Result<()> {
    let other = std::env::var_os(OTHER).filter(|path| !path.is_empty());
    let other = other.map(PathBuf::from);
    for (name, exe) in [("", None), ("other release: ", other.as_deref())] {
        if name.is_empty() || exe.is_some() {
            of_release(table, name, exe)?;
            members(table, name, exe)?;
            large_cluster(table, name, exe)?;
        }
    }
    Ok(())
}

fn of_release(table: &mut Table, name: &str, exe: Option<&Path>) -> Result<()> {
    let state = State::new()?;
    let cluster = cluster(&state, exe)?;
    cluster.weft(1, "network create plain --subnet 10.64.0.0/20")?;
    for host in [2, 3] {
        cluster.container(host, "plain", &format!("peer{host}"))?;
    }
    let mut present = 0;
    let measured = |from: usize, then: &str| {
        let times = attach(&cluster, from..from + ROUNDS, "plain", then)?;
        Ok::<_, anyhow::Error>((times, from + ROUNDS))
    };
    for size in SIZES {
        attach(&cluster, present..size, "plain", "")?;
        let (times, next) = measured(size, "")?;
        let what = format!("{name}weft attach, {size} endpoints on the host");
        table.times(&what, &times);
        let (times, next) = measured(next, "weft wait --endpoint n$n >/dev/null")?;
        table.times(&format!("{what}, until all kernels reflect it"), &times);
        present = next;
        let own = taken(&cluster, 1)?.own;
        let memory = format!("{name}memory of the agent, {present} endpoints on the host");
        table.add(
            &memory,
            format!("{own:.1}"),
            "MB",
            "without files".to_owned(),
        );
    }
    Ok(())
}

/// Every container on the network has a table with the service's backends.
fn members(table: &mut Table, name: &str, exe: Option<&Path>) -> Result<()> {
    let state = State::new()?;
    let cluster = cluster(&state, exe)?;
    cluster.weft(1, "network create web --subnet 10.64.0.0/20")?;
    cluster.weft(1, "service create site --network web")?;
    let mut present = 0;
    for size in MEMBERS {
        attach(&cluster, present..size, "web --service site", "")?;
        present = size + ROUNDS;
        let times = attach(&cluster, size..present, "web --service site", "")?;
        table.times(
            &format!("{name}weft attach --service, {size} members"),
            &times,
        );
    }
    Ok(())
}

/// The other endpoints belong to a simulated node, and to one network.
fn large_cluster(table: &mut Table, name: &str, exe: Option<&Path>) -> Result<()> {
    let state = State::new()?;
    let cluster = cluster(&state, exe)?;
    cluster.weft(1, "network create big --subnet 10.128.0.0/16")?;
    cluster.weft(1, "network create small")?;
    many(&cluster, &state, IN_CLUSTER)?;
    for (first, network, place) in [(0, "small", "another"), (ROUNDS, "big", "the same")] {
        cluster.container(1, network, "first")?;
        cluster.settle(1)?;
        let times = attach(&cluster, first..first + ROUNDS, network, "")?;
        let among = format!("{IN_CLUSTER} endpoints on {place} network");
        table.times(&format!("{name}weft attach, {among}"), &times);
        let times = timed(
            &cluster,
            first..first + ROUNDS,
            ":",
            "weft detach n$n >/dev/null",
        )?;
        table.times(&format!("{name}weft detach, {among}"), &times);
    }
    Ok(())
}

fn cluster(state: &State, exe: Option<&Path>) -> Result<Cluster> {
    let mut options = options(3)?;
    if let Some(exe) = exe {
        options.weft_exe = exe.to_owned();
    }
    state.cluster_with(options)
}

/// Attaches new namespaces one after the other, and returns the time of each command and of `then`.
fn attach(
    cluster: &Cluster,
    numbers: std::ops::Range<usize>,
    network: &str,
    then: &str,
) -> Result<Vec<Duration>> {
    let attach =
        format!("weft attach --netns /run/netns/n$n --name n$n {network} >/dev/null; {then}");
    timed(cluster, numbers, "ip netns add n$n", &attach)
}

/// Runs both scripts for each number `$n`, and returns the times of the second one.
fn timed(
    cluster: &Cluster,
    numbers: std::ops::Range<usize>,
    prepare: &str,
    measured: &str,
) -> Result<Vec<Duration>> {
    let (first, end) = (numbers.start, numbers.end);
    let script = format!(
        "set -e; for ((n = {first}; n < {end}; n++)); do {prepare}; start=$EPOCHREALTIME
         {measured}
         echo ${{start/./}} ${{EPOCHREALTIME/./}}; done"
    );
    let printed = cluster.sh(1, &["bash", "-c", &script])?;
    let time = |line: &str| {
        let (start, end) = line.split_once(' ').context("no times")?;
        let micros = end.parse::<u64>()?.saturating_sub(start.parse()?);
        Ok(Duration::from_micros(micros))
    };
    printed.lines().map(time).collect()
}
