//! Containers of Podman, through CNI.

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::eventually;
use weft_cluster_tests::talk::Talk;

use super::cni_plugin::with_workers;
use super::run::endpoints;

cases![podman_containers_reach_each_other];

const SETUP: &str = include_str!("podman/setup.sh");

/// Installs the plugin and writes the networks' configurations.
const INSTALL: &str = "ln -s \"$(command -v weft)\" /run/podman-test/bin/weft && \
    for it in web back; do weft network cni $it /run/podman-test/net/90-weft-$it.conflist; done";

fn podman(cluster: &Cluster, host: usize, words: &str) -> Result<String> {
    let script = "export CONTAINERS_CONF=/run/podman-test/containers.conf \
                  CONTAINERS_STORAGE_CONF=/run/podman-test/storage.conf; exec podman \"$@\"";
    let words = words.split_whitespace();
    let argv: Vec<&str> = ["sh", "-c", script, "podman"]
        .into_iter()
        .chain(words)
        .collect();
    cluster.sh(host, &argv)
}

fn podman_containers_reach_each_other() -> Result<()> {
    let cluster = with_workers(2)?;
    for host in 1..=2 {
        cluster.sh(host, &["sh", "-c", SETUP])?;
        cluster.sh(host, &["sh", "-c", INSTALL])?;
    }
    // Both hosts use the same name and the same host port.
    let run = |host, options: &str| {
        let run = "run --detach --name api --network web --publish 8080:80";
        let root = "--rootfs /run/podman-test/root sleep 1000";
        podman(&cluster, host, &format!("{run} {options} {root}"))
    };
    run(1, "--ip 10.0.1.77 --network-alias one")?;
    run(2, "--mac-address 06:00:00:00:00:02 --network-alias two")?;
    cluster.settle(1)?;
    let shown = cluster.json(1, "endpoint inspect api-h2.web")?;
    ensure!(shown["mac"] == "06:00:00:00:00:02", "{shown}");
    let second = cluster.address(1, "api-h2.web")?;
    for (host, name, address) in [(1, "two", &*second), (2, "one", "10.0.1.77")] {
        eventually(&format!("h{host} reaches {name}"), || {
            let ping = podman(&cluster, host, &format!("exec api ping -c 1 -w 9 {name}"))?;
            ensure!(ping.contains(address), "{ping}");
            Ok(())
        })?;
        let endpoint = ["api.web", "api-h2.web"][host - 1];
        let through = ["weft", "exec", endpoint, "--"];
        let _server = Talk::start(&cluster, host, &through, &["serve", endpoint, "80"])?;
        let published = format!("198.18.0.{host}");
        let answers = cluster.client(3 - host).tcp(&published, 8080, 1)?;
        ensure!(answers[0].name == endpoint, "{published}: {answers:?}");
    }
    worker_changes_networks(&cluster)?;
    for host in 1..=2 {
        podman(&cluster, host, "rm --force --time 0 api")?;
    }
    eventually("the endpoints are removed", || {
        let left = endpoints(&cluster, 1)?;
        ensure!(left.is_empty(), "{left:?}");
        Ok(())
    })
}

/// Moves h2's container from `web` to `back`, partly without the agent.
fn worker_changes_networks(cluster: &Cluster) -> Result<()> {
    podman(cluster, 1, "network connect --alias shop_db.1 back api")?;
    podman(cluster, 2, "network connect back api")?;
    podman(cluster, 2, "network reload api")?;
    cluster.settle(2)?;
    cluster.host(2)?.stop_agent()?;
    podman(cluster, 2, "network disconnect web api")?;
    let links = podman(cluster, 2, "exec api busybox ip link")?;
    ensure!(!links.contains("eth0"), "{links}");
    podman(cluster, 2, "exec api ping -c 1 -w 9 shop_db.1")?;
    cluster.start_agent(2)?;
    eventually("the endpoint is removed", || {
        cluster.refused(1, "endpoint inspect api-h2.web", 1, &[])
    })
}
