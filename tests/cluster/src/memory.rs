//! Reads the memory usage of agents.

use std::fs;

use anyhow::{Context, Result};

use crate::cluster::Cluster;

/// Memory of an agent in MB.
pub struct Taken {
    /// Resident memory.
    pub all: f64,
    /// Resident memory that is not backed by files.
    pub own: f64,
    /// Maximum resident memory.
    pub peak: f64,
}

/// Returns the memory of a host's agent.
pub fn taken(cluster: &Cluster, host: usize) -> Result<Taken> {
    let host = cluster.host(host)?;
    let status = fs::read_to_string(host.proc_dir(host.agent_pid()?).join("status"))?;
    let mb = |key: &str| -> Result<f64> {
        let line = status.lines().find_map(|line| line.strip_prefix(key));
        let kib: f64 = line
            .and_then(|line| line.split_whitespace().next())
            .with_context(|| format!("no {key}"))?
            .parse()?;
        Ok(kib * 1024.0 / 1e6)
    };
    Ok(Taken {
        all: mb("VmRSS:")?,
        own: mb("RssAnon:")?,
        peak: mb("VmHWM:")?,
    })
}
