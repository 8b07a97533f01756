//! The checks that other cases rely on fail when they should.

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::{Cluster, options};
use weft_cluster_tests::eventually;
use weft_cluster_tests::talk::Talk;

cases![failed_probe_is_no_block];

fn failed_probe_is_no_block() -> Result<()> {
    const H2: &str = "198.18.0.2";
    let cluster = Cluster::with(&options(2)?.without_agents())?;
    let client = cluster.client(1);
    let _server = Talk::begin(&cluster, 2, &[], &["serve", "web", "80"])?;
    let _silent = Talk::begin(&cluster, 2, &[], &["bind", "tcp", "0.0.0.0:81"])?;
    eventually("neither listener counts as blocked", || {
        ensure!(!client.is_blocked(H2, 80)?);
        ensure!(client.is_blocked(H2, 81).is_err());
        Ok(())
    })?;
    ensure!(cluster.client_in(1, "nobody").is_blocked(H2, 82).is_err());
    ensure!(client.is_blocked("no address", 82).is_err());

    ensure!(client.is_blocked(H2, 82)?, "a refusal");
    cluster.sh(2, &["ip", "route", "add", "blackhole", "198.18.0.1"])?;
    ensure!(client.is_blocked(H2, 80)?, "a timeout");
    cluster.sh(1, &["ip", "route", "add", "unreachable", H2])?;
    ensure!(client.is_blocked(H2, 80)?, "no route");
    Ok(())
}
