//! Managers that have missed more changes than the log keeps.

use anyhow::{Result, anyhow, ensure};
use weft_api::types::NodeUpdateRequest;
use weft_cluster_tests::cluster::{Cluster, options};
use weft_cluster_tests::eventually;
use weft_raft::control::Compaction;

use super::create_eventually;

cases![snapshot_crosses_a_congested_link];

/// Clients that fill the log. Their changes share flushes and messages.
const CLIENTS: u64 = 64;
/// Lets openraft log the next two messages. No command shows how a manager has caught up.
const LOG_LEVEL: &str = "info,openraft::core::sm=info,openraft::engine::handler::log_handler=info";
const PURGED: &str = "purge log";
const INSTALLED: &str = "Done install complete snapshot";

/// Returns three hosts whose agents, once started, read `weft.toml` and log snapshots.
pub(super) fn three_hosts(config: &str) -> Result<Cluster> {
    const FILE: &str = "/etc/weft/weft.toml";
    let mut options = options(3)?.without_agents();
    let args = ["--config", FILE, "--log-level", LOG_LEVEL];
    options.agent_args = args.map(str::to_owned).into();
    let cluster = Cluster::with(&options)?;
    for host in 1..=3 {
        std::fs::write(cluster.file(host, FILE)?, config)?;
    }
    Ok(cluster)
}

/// Kills the agent of h2, and makes changes until h1 has dropped the entries that h2 lacks.
pub(super) fn outrun_second(cluster: &Cluster) -> Result<()> {
    cluster.host(2)?.kill_agent()?;
    create_eventually(cluster, 1, "missed")?;
    let write = || {
        let api = cluster.api(1)?;
        for turn in 0..Compaction::default().snapshot_every / CLIENTS {
            let request = NodeUpdateRequest {
                labels_add: [("turn".to_owned(), turn.to_string())].into(),
                ..Default::default()
            };
            eventually("a label changes", || {
                Ok(api.ask(async |api| api.node_update("h2", &request).await)?)
            })?;
        }
        anyhow::Ok(())
    };
    std::thread::scope(|scope| {
        let clients = Vec::from_iter((0..CLIENTS).map(|_| scope.spawn(write)));
        let mut ends = clients.into_iter().map(|client| client.join());
        ends.try_for_each(|end| end.map_err(|_| anyhow!("a client panicked"))?)
    })?;
    until_logged(cluster, 1, PURGED)
}

fn until_logged(cluster: &Cluster, host: usize, message: &str) -> Result<()> {
    eventually(&format!("h{host} logs {message:?}"), || {
        let host = cluster.host(host)?;
        let log = std::fs::read_to_string(host.log())?;
        ensure!(log.contains(message), "{:#?}", host.log_tail(10));
        Ok(())
    })
}

/// Starts h2 while h3 is down. Only h1 can lead then, and it commits nothing until h2 has its snapshot.
pub(super) fn catch_up_second(cluster: &Cluster) -> Result<()> {
    cluster.start_agent(2)?;
    until_logged(cluster, 2, INSTALLED)?;
    create_eventually(cluster, 2, "later")?;
    cluster.weft(2, "network inspect missed").map(drop)
}

/// The snapshot fills the link's queue, so heartbeats time out and the leader loses its quorum meanwhile.
fn snapshot_crosses_a_congested_link() -> Result<()> {
    let cluster = three_hosts("")?;
    (1..=3).try_for_each(|host| cluster.start_agent(host))?;
    cluster.form(3, 3)?;
    let ballast = "x".repeat(8000);
    for number in 0..100 {
        cluster.weft(1, &format!("network create n{number} --label a={ballast}"))?;
    }
    outrun_second(&cluster)?;
    cluster.host(3)?.kill_agent()?;
    let limit = "tc qdisc add dev eth0 root tbf rate 1mbit burst 10k latency 2s";
    cluster.sh(1, &["sh", "-c", limit])?;
    catch_up_second(&cluster)
}
