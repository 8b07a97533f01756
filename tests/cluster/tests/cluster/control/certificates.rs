//! Renews expired certificates, and rotates the CA during operation.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::ping::steady;
use weft_cluster_tests::{PATIENCE, eventually, kernel};
use weft_lab::PingSpec;

use super::create_eventually;

cases![expired_certificates_are_renewed, new_ca_reaches_absent_node,];

/// Forms a cluster: the first host initialises it, and the others join with these roles.
fn formed(cluster: &Cluster, init: &str, roles: &[&str]) -> Result<()> {
    cluster.weft(1, init)?;
    for (host, role) in (2..).zip(roles) {
        join(cluster, host, &token(cluster, role)?)?;
    }
    Ok(())
}

fn token(cluster: &Cluster, role: &str) -> Result<String> {
    let token = cluster.weft(1, &format!("token {role} -q"))?;
    Ok(token.trim().to_owned())
}

fn join(cluster: &Cluster, host: usize, token: &str) -> Result<()> {
    let joined = cluster.weft(host, &format!("join --token {token} 198.18.0.1"));
    joined.map(drop)
}

/// Returns the expiry times of all nodes' certificates, as the cluster lists them.
fn ends(cluster: &Cluster, asked: usize) -> Result<Vec<u64>> {
    let nodes = cluster.json(asked, "node ls")?;
    let nodes = nodes.as_array().context("no list")?;
    let end = |node: &Value| node["certificate_not_after"].as_u64();
    nodes
        .iter()
        .map(|node| end(node).context("not reported yet"))
        .collect()
}

fn wait_past(end: u64) -> Result<()> {
    eventually("the certificates have expired", || {
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
        ensure!(now > end, "{now} is before {end}");
        Ok(())
    })
}

fn expired_certificates_are_renewed() -> Result<()> {
    let cluster = Cluster::unformed(3)?;
    formed(&cluster, "init --cert-expiry 10s", &["manager", "worker"])?;
    cluster.weft(1, "network create web")?;
    cluster.container(1, "web", "a")?;
    let far = cluster.container(3, "web", "b")?;
    cluster.settle(1)?;
    let spec = PingSpec::once(far.parse::<std::net::IpAddr>()?).endless(10_000);
    let ping = cluster.host(1)?.start_ping(Some("a.web"), &spec)?;
    kernel::flowing(&cluster, 1, "web")?;

    let first = eventually("all expiry times", || ends(&cluster, 1))?;
    eventually("all have renewed", || {
        let now = ends(&cluster, 3)?;
        let later = now.iter().zip(&first).all(|(now, first)| now > first);
        ensure!(later, "{now:?} after {first:?}");
        Ok(())
    })?;

    // First a worker that is down past its expiry, then all nodes.
    for hosts in [vec![3], vec![1, 2, 3]] {
        for host in &hosts {
            cluster.host(*host)?.kill_agent()?;
        }
        // No certificate expires later than one issued now.
        wait_past(SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() + 10)?;
        for host in &hosts {
            cluster.host(*host)?.start_agent()?;
        }
        for host in &hosts {
            cluster.host(*host)?.wait_ready(PATIENCE)?;
        }
        let name = format!("after-{}", hosts.len());
        create_eventually(&cluster, 3, &name)?;
        cluster.settle(3)?;
    }
    steady(&ping.finish()?, 0)
}

fn new_ca_reaches_absent_node() -> Result<()> {
    let cluster = Cluster::unformed(4)?;
    formed(&cluster, "init", &["manager", "worker"])?;
    let before = cluster.json(1, "ca")?;
    ensure!(before["waiting_for"].is_null(), "{before}");
    let old_token = token(&cluster, "worker")?;
    let digest = before["digest"].as_str().context("no digest")?;
    ensure!(old_token.contains(digest), "{old_token} is not of {digest}");

    cluster.host(3)?.kill_agent()?;
    cluster.refused(4, "ca", 1, &["not in a cluster"])?;
    let rotated = cluster.json(2, "ca --rotate")?;
    ensure!(rotated["digest"] != before["digest"], "{rotated}");
    let down = json!([{"name": "h3", "status": "down"}]);
    ensure!(rotated["waiting_for"] == down, "{rotated}");
    cluster.refused(1, "ca --rotate", 1, &["h3"])?;

    let late = format!("join --token {old_token} 198.18.0.1");
    cluster.refused(4, &late, 1, &["weft token"])?;
    join(&cluster, 4, &token(&cluster, "worker")?)?;
    cluster.refused(4, "ca --rotate", 1, &["manager"])?;

    cluster.start_agent(3)?;
    eventually("all nodes use the new CA", || {
        let ca = cluster.json(3, "ca")?;
        let done = ca["digest"] == rotated["digest"] && ca["waiting_for"].is_null();
        ensure!(done, "{ca}");
        Ok(())
    })?;
    cluster.weft(3, "network create web")?;
    cluster.settle(3)
}
