//! The control plane: membership, leadership, storage and recovery.

use anyhow::{Result, ensure};
use serde_json::Value;
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::eventually;

mod agent_kill;
mod certificates;
mod chaos;
mod cluster;
mod control_port;
pub(crate) mod crash;
mod damaged_files;
mod many_workers;
mod members;
mod memory;
mod older;
mod previous;
mod recovery;
mod released;
mod restore;
mod roles;
mod snapshots;
mod stores;
mod timing;
mod upgrades;
mod witness;

/// Test cases of this folder.
pub(crate) const CASES: &[&[crate::Case]] = &[
    agent_kill::CASES,
    certificates::CASES,
    chaos::CASES,
    cluster::CASES,
    control_port::CASES,
    crash::CASES,
    damaged_files::CASES,
    many_workers::CASES,
    members::CASES,
    memory::CASES,
    older::CASES,
    previous::CASES,
    recovery::CASES,
    released::CASES,
    restore::CASES,
    roles::CASES,
    snapshots::CASES,
    stores::CASES,
    timing::CASES,
    upgrades::CASES,
];

/// Creates a network as soon as a host accepts changes. An attempt whose answer was lost may have created it.
fn create_eventually(cluster: &Cluster, host: usize, name: &str) -> Result<()> {
    eventually(&format!("h{host} creates {name}"), || {
        let ran = cluster.try_weft(host, &format!("network create {name}"))?;
        let exists = ran.status == 1 && ran.stderr.contains("already taken");
        ensure!(ran.status == 0 || exists, "{ran:?}");
        Ok(())
    })
}

/// Returns a host's list of endpoints once it shows all of them as ready, like all nodes.
fn ready_endpoints(cluster: &Cluster, host: usize) -> Result<Value> {
    eventually(&format!("h{host} shows all endpoints as ready"), || {
        let endpoints = cluster.json(host, "endpoint ls")?;
        let mut rows = endpoints.as_array().into_iter().flatten();
        ensure!(rows.all(|row| row["state"] == "ready"), "{endpoints}");
        Ok(endpoints)
    })
}

/// Waits until one problem or warning in a host's status contains each of `says`.
fn until_reported(cluster: &Cluster, host: usize, says: &[&str]) -> Result<()> {
    eventually(&format!("h{host} reports {says:?}"), || {
        let reports = reports(cluster, host)?;
        let found = reports.iter().any(|report| contains_all(report, says));
        ensure!(found, "{reports:?}");
        Ok(())
    })
}

/// Waits until no problem or warning in a host's status contains `word`.
fn until_not_reported(cluster: &Cluster, host: usize, word: &str) -> Result<()> {
    eventually(&format!("h{host} no longer reports {word:?}"), || {
        let reports = reports(cluster, host)?;
        let found = reports.iter().any(|report| report.contains(word));
        ensure!(!found, "{reports:?}");
        Ok(())
    })
}

/// Returns the problems and warnings in a host's status.
fn reports(cluster: &Cluster, host: usize) -> Result<Vec<String>> {
    let status = cluster.api(host)?.status()?;
    let problems = status.problems.into_iter().map(|problem| problem.message);
    Ok(problems.chain(status.warnings).collect())
}

fn contains_all(text: &str, words: &[&str]) -> bool {
    words.iter().all(|word| text.contains(word))
}
