//! Checks that all nodes have the same state, in their agents and in their kernels.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use weft_api::types::{NodeStatus, Role};
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::{PATIENCE, conform, eventually};

use super::HOSTS;
use crate::control::crash::able;

/// Bytes of a backup before and after the state: its creator and time, and a digest.
const BACKUP_HEAD: usize = 512;
const BACKUP_TAIL: usize = 32;
/// Prints the IPv4 addresses in all of a host's containers, whether its agent knows them or not.
const ADDRESSES: &str = r#"
for file in /run/netns/* $(sed 's|.*|/proc/&/ns/net|' /run/witness-*.pid); do
    [ ! -e "$file" ] || nsenter --net="$file" ip -4 -brief address || exit 1
done"#;

/// Waits until all nodes have the same state and report no problem, and no address is in use twice.
pub(super) fn until_equal(cluster: &Cluster) -> Result<()> {
    // A panic explains any other failure.
    let whole = whole_again(cluster);
    no_panics(cluster).and(whole)?;
    eventually("all nodes have the same lists", || {
        let first = lists(cluster, 1)?;
        (2..=HOSTS).try_for_each(|host| {
            let other = lists(cluster, host)?;
            ensure!(other == first, "h1 has {first:?}, h{host} has {other:?}");
            Ok(())
        })
    })?;
    eventually("all nodes have one revision", || same_revision(cluster))?;
    eventually("all managers have the same state", || same_state(cluster))?;
    eventually("addresses are unique", || unique_addresses(cluster))
}

/// Fails if an agent has panicked, as on a failed assertion of openraft. The next restart would hide that.
fn no_panics(cluster: &Cluster) -> Result<()> {
    (1..=HOSTS).try_for_each(|host| {
        let log = std::fs::read_to_string(cluster.host(host)?.log())?;
        let panic = log.lines().skip_while(|line| !line.contains("panicked"));
        let panic: Vec<&str> = panic.take(2).collect();
        ensure!(panic.is_empty(), "h{host}: {}", panic.join(" "));
        Ok(())
    })
}

/// Waits until every node is ready and every kernel matches the cluster state.
fn whole_again(cluster: &Cluster) -> Result<()> {
    for host in 1..=HOSTS {
        cluster.host(host)?.wait_ready(PATIENCE)?;
        able(&cluster.api(host)?).with_context(|| format!("h{host}"))?;
    }
    eventually("every node is ready", || {
        let nodes = cluster.api(1)?.nodes()?;
        let ready = nodes.iter().filter(|node| node.status == NodeStatus::Ready);
        ensure!(ready.count() == HOSTS, "{nodes:?}");
        Ok(())
    })?;
    eventually("every kernel matches the cluster state", || {
        cluster.settle(1)?;
        (1..=HOSTS).try_for_each(|host| conform::check(cluster, host))
    })
}

/// Fields of each list that all nodes must agree on.
const AGREED: [(&str, &[&str]); 4] = [
    ("node ls", &["id", "name", "role", "status", "revision"]),
    ("network ls", &["id", "name", "vni", "subnets", "revision"]),
    (
        "endpoint ls",
        &["id", "name", "node", "ipv4", "mac", "revision"],
    ),
    ("service ls", &["id", "name", "networks", "revision"]),
];

/// Returns the agreed fields of all lists on a node.
fn lists(cluster: &Cluster, host: usize) -> Result<Vec<Value>> {
    let mut agreed = Vec::new();
    for (list, fields) in AGREED {
        let rows = cluster.json(host, list)?;
        let rows = rows.as_array().into_iter().flatten();
        agreed.extend(rows.map(|row| fields.iter().map(|field| row[field].clone()).collect()));
    }
    Ok(agreed)
}

/// Compares the revisions of the nodes' own views and kernels. A worker's lists may come from a manager.
fn same_revision(cluster: &Cluster) -> Result<()> {
    let revision = cluster.api(1)?.status()?.revision;
    (1..=HOSTS).try_for_each(|host| {
        let status = cluster.api(host)?.status()?;
        let own = [status.revision, status.applied];
        ensure!(own == [revision; 2], "h1 has {revision}, h{host} {own:?}");
        ensure!(status.problems.is_empty(), "h{host}: {:?}", status.problems);
        Ok(())
    })
}

/// Fails if two interfaces in containers have the same address. No two networks of this test overlap.
fn unique_addresses(cluster: &Cluster) -> Result<()> {
    let mut users = BTreeMap::new();
    for host in 1..=HOSTS {
        let listed = cluster.sh(host, &["sh", "-c", ADDRESSES])?;
        // Addresses of loopback and gateway interfaces are local to a container or a host.
        for line in listed.lines().filter(|line| line.starts_with("eth")) {
            for address in line.split_whitespace().skip(2) {
                if let Some(other) = users.insert(address.to_owned(), host) {
                    bail!("{address} is in use on h{other} and h{host}");
                }
            }
        }
    }
    ensure!(!users.is_empty(), "no container has an address");
    Ok(())
}

/// Compares the managers' backups, except for the parts that depend on the manager.
fn same_state(cluster: &Cluster) -> Result<()> {
    let nodes = cluster.api(1)?.nodes()?;
    let mut first: Option<(String, u64, Vec<u8>)> = None;
    for node in nodes.iter().filter(|node| node.role == Role::Manager) {
        let api = cluster.api(node.name.trim_start_matches('h').parse()?)?;
        let backup = api.ask(async |api| api.backup().await)?;
        let end = backup.bytes.len().saturating_sub(BACKUP_TAIL);
        let state = &backup.bytes[..end];
        let Some((name, revision, known)) = &first else {
            first = Some((node.name.clone(), backup.revision, state.to_vec()));
            continue;
        };
        ensure!(
            *revision == backup.revision,
            "{name} is at {revision}, {} at {}",
            node.name,
            backup.revision
        );
        let common = known.len().min(state.len()).saturating_sub(BACKUP_HEAD);
        ensure!(common > BACKUP_HEAD, "a state of {common} bytes");
        let (one, other) = (&known[known.len() - common..], &state[end - common..]);
        ensure!(
            one == other && known.len().abs_diff(state.len()) < BACKUP_HEAD,
            "the states of {name} and {} differ at revision {revision}",
            node.name
        );
    }
    Ok(())
}
