//! Permissions of workers.

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::{Cluster, OUTSIDE, options};
use weft_lab::LabOptions;

cases![
    worker_changes_only_what_it_alone_uses,
    worker_cannot_attach_to_network_of_managers,
];

/// Checks that a worker's command is rejected with these words and a manager's name.
fn refused(cluster: &Cluster, command: &str, says: &str) -> Result<()> {
    cluster.refused(2, command, 1, &[says, "run this on a manager, such as h1"])
}

fn worker_changes_only_what_it_alone_uses() -> Result<()> {
    let cluster = Cluster::with(&LabOptions {
        managers: 1,
        ..options(3)?
    })?;
    cluster.weft(1, "network create web --subnet 10.20.0.0/24")?;
    cluster.weft(1, "service create site --network web --publish 8080:80")?;
    cluster.backend(1, "web", "db", 80, "--service site --alias store")?;
    used_by_others_is_refused(&cluster)?;

    // A worker may add endpoints to any service, and change its own networks and services.
    let run = "run --detach --network";
    cluster.weft(
        2,
        &format!("{run} web --name site2 --service site -- sleep 999"),
    )?;
    cluster.weft(2, "network create own")?;
    cluster.weft(2, &format!("{run} own --name a -- sleep 999"))?;
    cluster.weft(2, "network update own --mtu 1300")?;
    cluster.weft(2, "service create mine --network web --publish 8082:80")?;
    cluster.weft(2, "service update mine --publish-add 8083:80")?;
    cluster.weft(
        3,
        &format!("{run} web --name b --service mine -- sleep 999"),
    )?;
    refused(
        &cluster,
        "service update mine --publish-rm 8083",
        "on node h3",
    )?;
    cluster.weft(3, "detach b --force")?;
    cluster.weft(2, "service rm mine")?;
    cluster.weft(2, "detach site2 --force")?;
    cluster.settle(2)?;

    let answers = cluster.client(OUTSIDE).tcp("198.18.0.3", 8080, 1)?;
    ensure!(answers[0].name == "db", "{answers:?}");
    cluster.weft(1, "network update own --mtu auto")?;
    cluster
        .weft(1, "service update site --publish-rm 8080")
        .map(drop)
}

fn used_by_others_is_refused(cluster: &Cluster) -> Result<()> {
    for change in ["--mtu 1300", "--encrypted true", "--label-add a=b"] {
        refused(
            cluster,
            &format!("network update web {change}"),
            "on node h1",
        )?;
    }
    refused(
        cluster,
        "network update web --route-add 172.16.0.0/12=10.20.0.9",
        "routes",
    )?;
    refused(
        cluster,
        "network create own --subnet 10.21.0.0/24 --route 172.16.0.0/12=10.21.0.9",
        "routes",
    )?;
    for change in ["update ingress --mtu 1300", "rm ingress"] {
        refused(cluster, &format!("network {change}"), "ingress network")?;
    }
    for change in [
        "update site --publish-add 81:80",
        "update site --scheduler random",
        "rm site",
    ] {
        refused(cluster, &format!("service {change}"), "on node h1")?;
    }
    for (name, command) in [
        ("db", "run --network web --alias db -- sleep 9"),
        (
            "store",
            "run --network web --service store --publish 81:80 -- sleep 9",
        ),
        ("db", "service create db --network web"),
    ] {
        refused(cluster, command, &format!("name `{name}`"))?;
    }
    Ok(())
}

fn worker_cannot_attach_to_network_of_managers() -> Result<()> {
    let cluster = Cluster::with(&LabOptions {
        managers: 1,
        ..options(2)?
    })?;
    cluster.weft(
        1,
        "network create db --attachable=false --opt host-access=true",
    )?;
    cluster.weft(1, "service create site --network db --publish 8080:80")?;
    let run = "run --network db --detach --name";
    for command in [
        format!("{run} b -- sleep 999"),
        format!("{run} b --service site -- sleep 999"),
        "network update db --attachable true".to_owned(),
        "network rm db".to_owned(),
    ] {
        refused(&cluster, &command, "network db is not attachable")?;
        refused(
            &cluster,
            &command,
            "`weft network update db --attachable true`",
        )?;
    }
    // The manager's container is reachable through the worker's published port.
    cluster.backend(1, "db", "a", 80, "--service site")?;
    cluster.settle(1)?;
    let answers = cluster.client(OUTSIDE).tcp("198.18.0.2", 8080, 1)?;
    ensure!(answers[0].name == "a", "{answers:?}");

    let endpoints = |expected: &[&str]| -> Result<()> {
        let rows = cluster.json(1, "endpoint ls")?;
        let names = rows.as_array().into_iter().flatten();
        let names: Vec<_> = names.filter_map(|row| row["name"].as_str()).collect();
        ensure!(names == expected, "{names:?}");
        Ok(())
    };
    endpoints(&["a", "host-h1"])?;
    ensure!(cluster.weft(2, "network ls")?.contains("attachable=false"));
    ensure!(cluster.json(2, "network inspect db")?["attachable"] == false);

    cluster.weft(1, "network update db --attachable true")?;
    cluster.settle(1)?;
    cluster.weft(2, &format!("{run} b -- sleep 999"))?;
    cluster.weft(1, "network update db --attachable false")?;
    refused(&cluster, &format!("{run} c -- sleep 999"), "not attachable")?;
    endpoints(&["a", "b", "host-h1", "host-h2"])?;
    cluster.settle(1)?;
    let there = cluster.address(1, "b.db")?;
    cluster
        .weft(1, &format!("exec a -- ping -c 1 -W 5 {there}"))
        .map(drop)
}
