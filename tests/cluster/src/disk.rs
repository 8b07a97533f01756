//! Snapshots and the loss of an agent's data directory.

use anyhow::Result;
use nix::sys::signal::Signal;

use crate::cluster::Cluster;

const WIPE: &str = "find /var/lib/weft -mindepth 1 -delete";
const SNAPSHOT: &str = "/run/disk-snapshot";

/// Copies the data directory of a running agent at one point in time, like a snapshot of a virtual machine.
pub fn snapshot(cluster: &Cluster, host: usize) -> Result<()> {
    let agent = cluster.host(host)?;
    agent.signal_agent(Signal::SIGSTOP)?;
    let copy = format!("rm -rf {SNAPSHOT}; cp -a /var/lib/weft {SNAPSHOT}");
    cluster.sh(host, &["sh", "-ec", &copy])?;
    Ok(agent.signal_agent(Signal::SIGCONT)?)
}

/// Returns the data directory to its [`snapshot`]. The agent must not be running.
pub fn revert(cluster: &Cluster, host: usize) -> Result<()> {
    let copy = format!("{WIPE}; cp -a {SNAPSHOT}/. /var/lib/weft");
    cluster.sh(host, &["sh", "-ec", &copy]).map(drop)
}

/// Empties the data directory. The agent must not be running.
pub fn wipe(cluster: &Cluster, host: usize) -> Result<()> {
    cluster.sh(host, &["sh", "-ec", WIPE]).map(drop)
}
