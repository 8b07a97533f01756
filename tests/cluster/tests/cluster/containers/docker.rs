//! Attaches Docker containers as the documentation describes.

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::{conform, eventually};

use super::docker_host::{shell as sh, start};

cases![docker_containers_reach_each_other,];

/// Command as in the documentation.
const RUN: &str = "docker run --detach --network none --dns 127.0.0.11 --dns-option ndots:0";

/// Attaches a running container and returns its address.
fn attach(cluster: &Cluster, host: usize, name: &str) -> Result<String> {
    let pid = format!("$(docker inspect -f '{{{{.State.Pid}}}}' {name})");
    let attach = format!("weft attach web --pid \"{pid}\" --name {name}");
    sh(cluster, host, &attach)?;
    cluster.address(host, &format!("{name}.web"))
}

/// Checks that a container reaches another by address and by name, and that `nslookup` resolves the name.
fn reaches(cluster: &Cluster, host: usize, from: &str, to: (&str, &str)) -> Result<()> {
    let (name, address) = to;
    // Running containers know the names of new ones a moment later.
    for target in [address, name] {
        let ping = format!("docker exec {from} ping -c 1 -w 20 {target}");
        eventually(&ping, || {
            let said = sh(cluster, host, &ping)?;
            ensure!(said.contains(&format!("({address})")), "{said}");
            Ok(())
        })?;
    }
    let lookup = format!("docker exec {from} nslookup -type=a {name}.web");
    let said = sh(cluster, host, &lookup)?;
    ensure!(
        said.contains(&format!("Address: {address}")),
        "{lookup}: {said}"
    );
    Ok(())
}

fn docker_containers_reach_each_other() -> Result<()> {
    let cluster = Cluster::up(2)?;
    start(&cluster, &[1, 2])?;
    cluster.weft(1, "network create web")?;
    for (host, name) in [(1, "one"), (2, "two")] {
        sh(
            &cluster,
            host,
            &format!("{RUN} --name {name} box /bin/sleep 1000"),
        )?;
    }
    let one = attach(&cluster, 1, "one")?;
    let two = attach(&cluster, 2, "two")?;
    cluster.settle(1)?;
    reaches(&cluster, 1, "one", ("two", &two))?;
    reaches(&cluster, 2, "two", ("one", &one))?;

    // A restarted container has a new namespace.
    sh(&cluster, 2, "docker restart --time 0 two")?;
    let there = |names: &[&str]| {
        eventually(&format!("the endpoints are {names:?}"), || {
            let list = cluster.json(1, "endpoint ls")?;
            let list: Vec<&str> = { list.as_array().into_iter().flatten() }
                .filter_map(|endpoint| endpoint["name"].as_str())
                .collect();
            ensure!(list == names, "{list:?}");
            Ok(())
        })
    };
    there(&["one"])?;
    let two = attach(&cluster, 2, "two")?;
    cluster.settle(2)?;
    reaches(&cluster, 1, "one", ("two", &two))?;

    for (host, name) in [(1, "one"), (2, "two")] {
        sh(&cluster, host, &format!("docker rm --force {name}"))?;
    }
    there(&[])?;
    (1..=2).try_for_each(|host| {
        eventually(&format!("h{host} has removed all state"), || {
            conform::check(&cluster, host)
        })
    })
}
