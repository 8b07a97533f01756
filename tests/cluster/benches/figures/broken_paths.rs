//! How soon a manager reports that one worker loses the packets of another, and how long clients notice it.

use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, ensure};
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::eventually;

use crate::table::Table;

const HOSTS: usize = 10;
const RUNS: usize = 3;
/// Connections per second.
const RATE: u32 = 10;
/// Name, the network whose clients suffer, and the packets from h4 that h5 drops.
const FAULTS: [(&str, &str, &str); 6] = [
    ("all of VXLAN", "plain", "udp dport 4789"),
    ("all of ESP", "secret", "udp dport 4500"),
    ("all, including the control port", "plain", ""),
    (
        "20 % of VXLAN",
        "plain",
        "udp dport 4789 numgen random mod 10 < 2",
    ),
    (
        "20 % of ESP",
        "secret",
        "udp dport 4500 numgen random mod 10 < 2",
    ),
    (
        "10 % of VXLAN",
        "plain",
        "udp dport 4789 numgen random mod 10 < 1",
    ),
];

/// Each run has a new cluster, because a path that has failed repeatedly stays suspect for minutes.
fn start() -> Result<Cluster> {
    let cluster = Cluster::up(HOSTS)?;
    for (network, flags) in [("plain", ""), ("secret", " --encrypted")] {
        cluster.weft(1, &format!("network create {network}{flags}"))?;
        cluster.weft(
            1,
            &format!("service create {network}-api --network {network}"),
        )?;
        for host in 1..=HOSTS {
            let name = format!("{network}{host}");
            let is_backend = host == 5 || host == 6;
            let options = format!("--service {network}-api");
            cluster.backend(
                host,
                network,
                &name,
                80,
                if is_backend { &options } else { "" },
            )?;
        }
    }
    Ok(cluster)
}

pub(crate) fn broken_paths(table: &mut Table) -> Result<()> {
    for (name, network, packets) in FAULTS {
        let runs = (0..RUNS).map(|_| suffer(&start()?, network, packets));
        let runs: Vec<Outcome> = runs.collect::<Result<_>>()?;
        let listed = Vec::from_iter(runs.iter().map(|it| it.listed));
        let lost = Vec::from_iter(runs.iter().map(|it| it.last_loss));
        table.times(&format!("{name}: until a manager lists it"), &listed);
        table.times(&format!("{name}: last slow or lost connection"), &lost);
    }
    Ok(())
}

/// Times since the start of a fault.
struct Outcome {
    listed: Duration,
    last_loss: Duration,
}

fn suffer(cluster: &Cluster, network: &str, packets: &str) -> Result<Outcome> {
    let is_listed = || {
        let findings = cluster.api(1)?.status()?.findings;
        let shown = serde_json::to_string(&findings)?;
        anyhow::Ok(shown.contains("h4") && shown.contains("h5"))
    };
    eventually("the path works", || {
        ensure!(!is_listed()?);
        Ok(())
    })?;
    let service = cluster.json(1, &format!("service inspect {network}-api"))?;
    let address = service["networks"][0]["vip"]
        .as_str()
        .context("no virtual IP")?;
    let load = cluster
        .client_in(4, &format!("{network}4"))
        .load("tcp", address, 80, RATE, None)?;
    let chain =
        format!("type filter hook prerouting priority -400; ip saddr 198.18.0.4 {packets} drop");
    cluster.sh(
        5,
        &[
            "nft",
            &format!("table inet fault {{ chain in {{ {chain}; }}; }}"),
        ],
    )?;
    let (started, began) = (Instant::now(), SystemTime::now());
    let listed = eventually("a manager lists the fault", || {
        ensure!(is_listed()?);
        Ok(started.elapsed())
    })?;
    std::thread::sleep(Duration::from_secs(3));
    let report = load.finish()?;
    cluster.sh(5, &["nft", "delete table inet fault"])?;
    let last = report.last_failed.max(report.last_slow);
    let last_loss = last.and_then(|at| at.duration_since(began).ok());
    Ok(Outcome {
        listed,
        last_loss: last_loss.unwrap_or_default(),
    })
}
