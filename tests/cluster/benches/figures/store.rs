use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use weft_api::types::AttachRequest;
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::eventually;

use crate::memory::{many, tell};
use crate::state::State;
use crate::table::Table;

const ENDPOINTS: usize = 100_000;
/// Managers are h1 to h3; the last host is a worker.
const HOSTS: usize = 4;
const ROUNDS: usize = 100;
/// Time after which an agent is idle.
const REST: Duration = Duration::from_secs(3);

/// Measures the effect of 100,000 endpoints in the store on nodes without any of them.
pub(crate) fn store(table: &mut Table) -> Result<()> {
    let state = State::new()?;
    let cluster = state.cluster(HOSTS)?;
    cluster.weft(1, "network create big --subnet 10.128.0.0/14")?;
    cluster.weft(1, "network create small")?;
    for host in [1, HOSTS] {
        cluster.container(host, "small", &format!("c{host}"))?;
        cluster.sh(host, &["ip", "netns", "add", "blue"])?;
    }
    table.times("attach by a worker, empty store", &attach(&cluster)?);
    let took = many(&cluster, &state, ENDPOINTS)?;
    let rate = ENDPOINTS as f64 / took;
    table.add(
        &format!("{ENDPOINTS} endpoints created, 64 at a time, by a worker"),
        format!("{rate:.0}"),
        "1/s",
        format!("{took:.1} s"),
    );
    std::thread::sleep(REST);
    let with = format!("{ENDPOINTS} endpoints of another network in the store");
    table.times(&format!("attach by a worker, {with}"), &attach(&cluster)?);
    for (host, role) in [(1, "manager"), (HOSTS, "worker")] {
        tell(
            table,
            &format!("memory of a {role}'s agent, {with}"),
            &cluster,
            host,
        )?;
    }
    let last = cluster.revision(1)?;
    for (host, role) in [(2, "manager"), (HOSTS, "worker")] {
        cluster.host(host)?.kill_agent()?;
        let started = Instant::now();
        cluster.host(host)?.start_agent()?;
        eventually("it is up to date", || {
            let applied = cluster.json(host, "status")?["applied"].as_u64();
            ensure!(applied >= Some(last), "{applied:?} of {last}");
            Ok(())
        })?;
        let took = started.elapsed().as_secs_f64();
        let name = format!("start of a {role}'s agent until its kernel is up to date, {with}");
        table.add(&name, format!("{took:.2}"), "s", String::new());
        std::thread::sleep(REST);
        let name = format!("memory of a {role}'s agent after that");
        tell(table, &name, &cluster, host)?;
    }
    Ok(())
}

fn attach(cluster: &Cluster) -> Result<Vec<Duration>> {
    let api = cluster.api(HOSTS)?;
    let request = AttachRequest {
        netns: Some(PathBuf::from("/run/netns/blue")),
        ..AttachRequest::new("small")
    };
    let round = |_| {
        let asked = Instant::now();
        let endpoint = api.ask(async |client| client.attach(&request).await)?;
        let took = asked.elapsed();
        api.ask(async |client| client.detach(&endpoint.id, false).await)?;
        Ok(took)
    };
    (0..ROUNDS).map(round).collect()
}
