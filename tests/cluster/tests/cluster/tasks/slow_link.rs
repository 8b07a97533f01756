//! Managers without Docker, on a slow link.

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::Cluster;

cases![largest_config_crosses_a_slow_link];

fn largest_config_crosses_a_slow_link() -> Result<()> {
    let mut options = weft_cluster_tests::cluster::options(2)?;
    options.managers = 2;
    let cluster = Cluster::with(&options)?;
    let script = "export DOCKER_CONFIG=/run/cli DOCKER_HOST=unix:///run/weft/docker.sock
        tc qdisc add dev eth0 root tbf rate 3mbit burst 32k latency 50ms
        head -c 1023999 /dev/urandom | docker config create large - >/dev/null
        docker config ls --format {{.Name}}";
    let listed = cluster.sh(cluster.leader(1)?, &["sh", "-ec", script])?;
    ensure!(listed.trim() == "large", "{listed:?}");
    Ok(())
}
