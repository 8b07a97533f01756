//! Damaged and missing files in an agent's data directory.

use std::path::Path;

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::weft::probe_exe;
use weft_cluster_tests::{eventually, kernel};
use weft_lab::PingSpec;

cases![damaged_file_is_named, damaged_page_is_detected,];

/// Page size of a store in bytes.
const PAGE: usize = 4096;

/// Damage to a manager's copy of the cluster state, and the expected message.
const DAMAGED_COPY: &[(&str, &str)] = &[
    ("truncate -s 0 raft.redb", "raft.redb is damaged"),
    ("truncate -s 1000 raft.redb", "raft.redb is damaged"),
    ("truncate -s 100000 raft.redb", "raft.redb is damaged"),
    ("rm raft.redb", "raft.redb is missing"),
    ("rm raft.redb; mkdir raft.redb", "raft.redb: Is a directory"),
    ("rm raft.redb seal.key", "raft.redb is missing"),
    ("FLIP raft.redb 0", "raft.redb is damaged"),
    ("FLIP seal.key 4", "decrypted with seal.key"),
    ("truncate -s 31 seal.key", "seal.key is damaged"),
    ("rm seal.key", "seal.key is missing"),
];
/// Damage to the node's identity and membership, and the file that the error must name.
const DAMAGE: &[(&str, &str)] = &[
    ("FLIP node.key 60", "node.key"),
    ("truncate -s 0 node.key", "node.key"),
    ("rm node.key", "node.key"),
    ("FLIP node.crt 100", "node.crt"),
    ("rm node.crt", "node.crt"),
    ("truncate -s 10 ca.crt", "ca.crt"),
    ("rm ca.crt", "ca.crt"),
    ("truncate -s 0 member", "member"),
    ("echo junk > member", "member"),
    ("rm member", "member"),
];
/// Lists content, size and type of every file except the lock file.
const SUMS: &str = "for f in $(ls | grep -v agent.lock); do stat -c '%n %s %F' $f; \
                    test -d $f || sha256sum $f; done";

/// Starts a single-node cluster with a container that can ping itself, stops the agent and saves
/// its data directory.
fn stopped() -> Result<Cluster> {
    let cluster = Cluster::up(1)?;
    cluster.weft(1, "network create web")?;
    cluster.container(1, "web", "a")?;
    cluster.settle(1)?;
    cluster.host(1)?.stop_agent()?;
    cluster.sh(1, &["cp", "-a", "/var/lib/weft", "/run/good"])?;
    Ok(cluster)
}

/// Restores the saved data directory and damages it.
fn damage(cluster: &Cluster, how: &str) -> Result<()> {
    let flip = format!("'{}' flip", probe_exe()?.display());
    let script = format!(
        "set -e; find /var/lib/weft -mindepth 1 -delete; cp -a /run/good/. /var/lib/weft; \
         cd /var/lib/weft; {}",
        how.replace("FLIP", &flip)
    );
    cluster.sh(1, &["bash", "-c", &script])?;
    Ok(())
}

fn sums(cluster: &Cluster) -> Result<String> {
    let script = format!("cd /var/lib/weft; {SUMS}");
    cluster.sh(1, &["bash", "-c", &script])
}

fn damaged_file_is_named() -> Result<()> {
    let cluster = stopped()?;
    let sandboxes = kernel::sandboxes(&cluster, 1)?;
    let mut wrong = Vec::new();
    for (how, named) in DAMAGE {
        damage(&cluster, how)?;
        let before = sums(&cluster)?;
        let ran = cluster.run(1, &["timeout", "60", "weft", "agent"])?;
        let says = [*named, "/var/lib/weft", "restore", "backup", "join"];
        wrong.extend(ran.is_refused(how, 1, &says).err());
        let after = sums(&cluster)?;
        if before != after {
            wrong.push(anyhow::anyhow!("{how}: {before} became {after}"));
        }
    }
    let wrong: Vec<String> = wrong.iter().map(ToString::to_string).collect();
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    ensure!(
        kernel::sandboxes(&cluster, 1)? == sandboxes,
        "a failed start changed the sandboxes"
    );
    for (how, says) in DAMAGED_COPY {
        damaged_copy(&cluster, how, says)?;
    }
    damage(&cluster, DAMAGED_COPY[0].0)?;
    cluster.start_agent(1)?;
    cluster.refused(1, "network create more", 4, &["0 of 1", "1 needed"])?;
    cluster.host(1)?.stop_agent()?;
    // The saved files are intact: the agent adopts all kernel state again.
    damage(&cluster, "true")?;
    cluster.start_agent(1)?;
    let address = eventually("the log is replayed", || cluster.address(1, "a.web"))?;
    let spec = PingSpec::once(address.parse::<std::net::IpAddr>()?);
    let report = cluster.host(1)?.ping(Some("a.web"), &spec)?;
    ensure!(report.lost == 0, "{report:?}");
    Ok(())
}

/// Checks that the agent runs, reports the damage, and keeps its files and the kernel state.
fn damaged_copy(cluster: &Cluster, how: &str, says: &str) -> Result<()> {
    damage(cluster, how)?;
    let (before, sandboxes) = (sums(cluster)?, kernel::sandboxes(cluster, 1)?);
    cluster.start_agent(1)?;
    let said = store_trouble(cluster)?.unwrap_or_default();
    ensure!(said.contains(says), "{how}: {said}");
    let passes = how.contains("mkdir");
    if !passes {
        ensure!(said.contains("weft rejoin"), "{how}: {said}");
        cluster.refused(1, "rejoin", 1, &["only manager", "weft restore"])?;
    }
    let managers = cluster.json(1, "status")?["managers"].clone();
    ensure!(managers["reachable"] == 0, "{how}: {managers}");
    cluster.host(1)?.stop_agent()?;
    // A running agent appends to its history of events.
    cluster.sh(
        1,
        &[
            "truncate",
            "--reference=/run/good/events",
            "/var/lib/weft/events",
        ],
    )?;
    let after = sums(cluster)?;
    ensure!(before == after, "{how}: {before} became {after}");
    ensure!(
        kernel::sandboxes(cluster, 1)? == sandboxes,
        "{how}: the sandboxes changed"
    );
    Ok(())
}

/// Returns the agent's problem report for its store.
fn store_trouble(cluster: &Cluster) -> Result<Option<String>> {
    let status = cluster.json(1, "status")?;
    let mut problems = status["problems"].as_array().into_iter().flatten();
    let of_store = problems.find(|problem| problem["object"] == "store");
    Ok(of_store.map(|problem| problem["message"].to_string()))
}

/// Returns the numbers of the non-empty pages of a store.
fn pages(store: &Path) -> Result<Vec<usize>> {
    let bytes = std::fs::read(store)?;
    let pages = bytes.chunks(PAGE).enumerate();
    let used = pages.filter(|(_, page)| page.iter().any(|byte| *byte != 0));
    Ok(used.map(|(number, _)| number).collect())
}

fn damaged_page_is_detected() -> Result<()> {
    /// Enough to hit both used and unused pages, and few enough for machines under load.
    const TRIES: usize = 16;
    let cluster = stopped()?;
    let pages = pages(&cluster.host(1)?.root().join("run/good/raft.redb"))?;
    let step = pages.len().div_ceil(TRIES);
    let mut refused = 0;
    for page in pages.iter().step_by(step) {
        // The first byte of a page is its type; the first byte of the file identifies the store.
        let how = format!("FLIP raft.redb {}", page * PAGE);
        damage(&cluster, &how)?;
        cluster.start_agent(1)?;
        // If the page was unused or a copy, the state must be complete.
        let said = eventually(&format!("{how} is reported, or harmless"), || {
            let said = store_trouble(&cluster)?;
            if said.is_none() {
                let networks = cluster.json(1, "network ls")?;
                let is_complete = networks.as_array().map(Vec::len) == Some(2);
                ensure!(is_complete, "started with {networks}");
            }
            Ok(said)
        })?;
        if let Some(said) = said {
            ensure!(
                said.contains("/var/lib/weft/raft.redb is damaged"),
                "{how}: {said}"
            );
            refused += 1;
        }
        cluster.host(1)?.kill_agent()?;
    }
    ensure!(refused > 0, "damage to {pages:?} was never detected");
    Ok(())
}
