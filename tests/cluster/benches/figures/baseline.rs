//! A cluster beside hosts without weft. weft's tables also slow down a host's own traffic, so a baseline on the
//! cluster's hosts would flatter weft.

use std::fs;

use anyhow::{Context, Result};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use weft_cluster_tests::PATIENCE;
use weft_cluster_tests::cluster::{Cluster, OUTSIDE, options};

use crate::state::State;

/// Starts a lab in which h1 and h2 form a cluster, while h3 and h4 never run an agent.
pub(crate) fn lab(state: &State) -> Result<Cluster> {
    let cluster = state.cluster_with(options(4)?.without_agents())?;
    // The switch is in the namespace of the lab's first process. Its filter would add the same cost to every path.
    let unfiltered =
        "nsenter --target 1 --net sysctl --ignore net.bridge.bridge-nf-call-iptables=0";
    cluster.sh(1, &["sh", "-c", unfiltered])?;
    for host in 1..=2 {
        cluster.host(host)?.start_agent()?;
        cluster.host(host)?.wait_ready(PATIENCE)?;
    }
    cluster.weft(1, "init")?;
    let token = cluster.weft(1, "token worker -q")?;
    cluster.weft(2, &format!("join --token {} h1", token.trim()))?;
    Ok(cluster)
}

/// Returns the processor time of the lab's running processes and of the commands that have ended. It includes the
/// forwarding, which the kernel does in the sender's time, and excludes other work on the machine.
pub(crate) fn cpu_seconds(cluster: &Cluster) -> Result<f64> {
    /// `sysconf(_SC_CLK_TCK)` on every Linux architecture that Rust runs on.
    const TICKS_PER_SECOND: f64 = 100.0;
    let first = cluster.host(OUTSIDE)?.proc_dir(1);
    let mut ticks = 0.0;
    for entry in fs::read_dir(first.parent().context("no /proc")?)? {
        let stat = fs::read_to_string(entry?.path().join("stat")).unwrap_or_default();
        if let Some((_, fields)) = stat.rsplit_once(") ") {
            // utime and stime (proc_pid_stat(5)).
            let times = fields.split(' ').skip(11).take(2);
            ticks += times.map(str::parse::<f64>).sum::<Result<f64, _>>()?;
        }
    }
    let ended = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    let ended = (ended.user_time() + ended.system_time()).num_microseconds();
    Ok(ticks / TICKS_PER_SECOND + ended as f64 / 1e6)
}
