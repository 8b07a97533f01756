//! The checks that other cases rely on fail when they should.

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::{Cluster, options};
use weft_cluster_tests::eventually;
use weft_cluster_tests::ping::steady;
use weft_cluster_tests::talk::Talk;
use weft_lab::PingSpec;
use weft_test_netns::echo::GAP_MAX;

cases![failed_probe_is_no_block, stalled_ping_is_rejected];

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

/// Losses are permitted here, so only the gap can fail the check.
fn stalled_ping_is_rejected() -> Result<()> {
    let cluster = Cluster::with(&options(2)?.without_agents())?;
    let (host, once) = (cluster.host(1)?, PingSpec::once(cluster.host(2)?.address()));
    let spec = PingSpec {
        timeout_ms: 1000,
        ..once.clone().endless(10_000)
    };
    let route = |verb| cluster.sh(1, &["ip", "route", verb, "blackhole", "198.18.0.2"]);
    let flows = || steady(&host.ping(None, &once.clone().times(50, 10_000))?, 0);

    let at_end = host.start_ping(None, &spec)?;
    let midway = host.start_ping(None, &spec)?;
    flows()?;
    route("add")?;
    let at_start = host.start_ping(None, &spec)?;
    // The stall itself, with a margin for replies that were still queued.
    std::thread::sleep(GAP_MAX * 3 / 2);
    let at_end = at_end.finish()?;
    route("del")?;
    flows()?;
    for report in [at_start.finish()?, midway.finish()?, at_end] {
        ensure!(steady(&report, u64::MAX).is_err(), "{report:?} passes");
    }
    Ok(())
}
