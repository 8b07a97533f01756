//! Changes of a running endpoint, under requests at a constant rate.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use weft_cluster_tests::backend::spread;
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::eventually;
use weft_cluster_tests::talk::Talk;

use crate::services::replacement::Ways;
use crate::services::site::{HOSTS, PORT, PUBLISHED, Site, underlay};

cases![changed_endpoint_loses_no_request];

/// Published port of the second service.
const OTHER: u16 = PUBLISHED + 1;
/// Requests per second on each path.
const RATE: u32 = 10;

/// Endpoint `c` is renamed, gets an alias, and moves from service `web` to `blog` and back. Meanwhile, clients
/// send requests to `web`, and one keeps a connection to the address of `c`.
fn changed_endpoint_loses_no_request() -> Result<()> {
    let options = format!("--publish {PUBLISHED}:{PORT} --drain-timeout 5s");
    let site = Site::open(&options, &[(1, "a"), (2, "c")])?;
    let cluster = &site.cluster;
    let blog = format!("service create blog --network app --publish {OTHER}:{PORT}");
    cluster.weft(1, &blog)?;
    let before = cluster.json(1, "endpoint inspect c.app")?;
    let own = cluster.address(1, "c.app")?;
    let ways = Ways::start(&site, &["tcp"], &[1, 3], RATE)?;
    let mut held = site.inside(3).hold(&own, PORT)?;

    // On any host, by the former and the new name.
    cluster.weft(3, "endpoint update c.app --name d --alias-add shared")?;
    cluster.settle(3)?;
    ensure!(answers(&mut held)?);
    for name in ["d", "d.app", "shared"] {
        let found = resolved(cluster, name)?;
        ensure!(found.as_deref() == Some(&*own), "{name}: {found:?}");
    }
    ensure!(resolved(cluster, "c")?.is_none(), "the former name remains");
    cluster.weft(
        2,
        "endpoint update d.app --alias-rm shared --label-add tier=back",
    )?;
    cluster.settle(2)?;
    ensure!(resolved(cluster, "shared")?.is_none(), "the alias remains");

    joins(cluster, "blog")?;
    ensure!(answers(&mut held)?);
    ensure!(backends(&site, PUBLISHED, "web")? == ["a"]);
    ensure!(backends(&site, OTHER, "blog")? == ["c"]);

    joins(cluster, "web")?;
    ensure!(answers(&mut held)?);
    ensure!(backends(&site, PUBLISHED, "web")? == ["a", "c"]);
    ensure!(site.outside().is_blocked(&underlay(1), OTHER)?);

    cluster.weft(2, "endpoint update d.app --no-service --name c")?;
    cluster.settle(2)?;
    ensure!(answers(&mut held)?);
    ensure!(backends(&site, PUBLISHED, "web")? == ["a"]);
    for (way, report) in ways.none_failed()? {
        ensure!(report.answers.len() == 2, "{way}: {report:?}");
    }
    let after = cluster.json(1, "endpoint inspect c.app")?;
    for field in ["id", "ipv4", "mac", "ifname", "netns"] {
        ensure!(after[field] == before[field], "{field}: {after}");
    }
    ensure!(
        after["service"].is_null() && after["labels"]["tier"] == "back",
        "{after}"
    );
    refused_change_keeps_the_service(cluster)
}

/// Moves the endpoint to a service; returns once all hosts use it there.
fn joins(cluster: &Cluster, service: &str) -> Result<()> {
    cluster.weft(2, &format!("endpoint update d.app --service {service}"))?;
    eventually("the endpoint is ready", || {
        let row = cluster.json(2, "endpoint inspect d.app")?;
        ensure!(row["backend"] == "ready", "{row}");
        Ok(())
    })?;
    cluster.settle(2)
}

/// Checks that an endpoint continues to serve when it cannot leave its service.
fn refused_change_keeps_the_service(cluster: &Cluster) -> Result<()> {
    cluster.weft(1, "network create lonely")?;
    cluster.weft(1, "service create lonely --network lonely")?;
    for (change, says) in [
        ("--service lonely", "not on network app"),
        ("--no-service --name from1", "already taken"),
    ] {
        let update = format!("endpoint update a.app {change}");
        cluster.refused(1, &update, 1, &[says])?;
    }
    let row = cluster.json(1, "endpoint inspect a.app")?;
    ensure!(
        row["backend"] == "ready" && row["service"] == "web",
        "{row}"
    );
    Ok(())
}

/// Whether the connection still leads to server `c`.
fn answers(held: &mut Talk) -> Result<bool> {
    Ok(held.ask()? == "c")
}

/// Returns the address of a name in the container on h1.
fn resolved(cluster: &Cluster, name: &str) -> Result<Option<String>> {
    let found = cluster.try_weft(1, &format!("exec from1.app -- getent ahostsv4 {name}"))?;
    // getent(1): the name was not found.
    if found.status == 2 {
        return Ok(None);
    }
    ensure!(found.status == 0, "{found:?}");
    Ok(found.stdout.split_whitespace().next().map(str::to_owned))
}

/// Returns the servers behind a service: the same ones through each host's published port and virtual IP.
fn backends(site: &Site, port: u16, service: &str) -> Result<Vec<String>> {
    let shown = site
        .cluster
        .json(1, &format!("service inspect {service}"))?;
    let vip = shown["networks"][0]["vip"].as_str().context("no vip")?;
    let mut all: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for host in HOSTS {
        let published = site.outside().tcp(&underlay(host), port, 12)?;
        let inside = site.inside(host).tcp(vip, PORT, 12)?;
        for (way, answers) in [("published", published), ("inside", inside)] {
            all.insert(
                format!("{way} h{host}"),
                spread(&answers).into_keys().collect(),
            );
        }
    }
    let (_, first) = all.first_key_value().context("no host")?;
    ensure!(all.values().all(|found| found == first), "{all:?}");
    Ok(first.clone())
}
