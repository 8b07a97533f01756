//! The network driver of Podman 4.5 and later, called as netavark calls it: Debian 12 has an older Podman.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use weft_cluster_tests::backend::Server;
use weft_cluster_tests::cluster::{Cluster, Ran};
use weft_cluster_tests::eventually;

use super::cni_plugin::{Plugin, answers, with_workers};
use super::run::endpoints;

cases![
    netavark_calls_are_served,
    container_leaves_one_of_two_networks,
    contradictions_are_refused
];

/// Runs a command of the plugin with `input`.
fn call(cluster: &Cluster, host: usize, words: &[&str], input: &Value) -> Result<Ran> {
    let input = input.to_string();
    let script = r#"printf %s "$0" | weft "$@""#;
    cluster.run(host, &[&["sh", "-c", script, &input], words].concat())
}

fn answer(cluster: &Cluster, host: usize, words: &[&str], input: &Value) -> Result<Value> {
    let ran = call(cluster, host, words, input)?;
    ensure!(ran.status == 0, "{words:?}: {ran:?}");
    serde_json::from_str(&ran.stdout).with_context(|| format!("{words:?}: {ran:?}"))
}

/// Input for a container named `api` with host port 8080.
fn container(id: &str) -> Value {
    json!({
        "container_id": id, "container_name": "api",
        "port_mappings": [
            {"container_port": 80, "host_ip": "", "host_port": 8080, "protocol": "tcp", "range": 1},
        ],
        "network": {"name": "app", "id": "4c8650c7", "driver": "weft", "options": {"weft.network": "web"}},
        "network_options": {"interface_name": "eth0", "aliases": [id]},
    })
}

fn netavark_calls_are_served() -> Result<()> {
    let cluster = with_workers(2)?;
    let network = json!({"name": "web", "id": "4c8650c7", "driver": "weft"});
    let created = answer(&cluster, 1, &["create"], &network)?;
    ensure!(created["id"] == network["id"], "{created}");
    let missing = json!({"name": "none", "id": "4c8650c7", "driver": "weft"});
    let refused = call(&cluster, 1, &["create"], &missing)?;
    ensure!(
        refused.status == 1 && refused.stdout.contains("no network `none`"),
        "{refused:?}"
    );

    // Podman listens on a host port itself, to reserve it.
    cluster.sh(1, &["busybox", "httpd", "-p", "8080", "-h", "/run"])?;
    // Containers with the same name and port on both hosts.
    let servers = [1, 2].map(|host| Server::start(&cluster, host, "box", 80));
    let _servers = servers.into_iter().collect::<Result<Vec<_>>>()?;
    for host in [1, 1, 2] {
        let id = format!("id{host}");
        let result = answer(
            &cluster,
            host,
            &["setup", "/run/netns/box"],
            &container(&id),
        )?;
        let listed = endpoints(&cluster, host)?;
        let own = { listed.iter() }.find(|endpoint| endpoint["labels"]["weft.container"] == *id);
        let own = own.context("not attached")?;
        let address = format!("{}/24", own["ipv4"].as_str().unwrap_or_default());
        let interface = &result["interfaces"]["eth0"];
        ensure!(
            interface["subnets"][0]["ipnet"] == address && interface["mac_address"] == own["mac"],
            "{result}"
        );
        ensure!(listed.len() == host, "{listed:?}");
    }
    cluster.settle(1)?;
    for (from, to) in [(1, "127.0.0.1"), (2, "198.18.0.1"), (1, "198.18.0.2")] {
        let answers = cluster.client(from).tcp(to, 8080, 1)?;
        ensure!(answers[0].name == "box", "h{from} to {to}: {answers:?}");
    }

    // A repeated call finds nothing.
    for host in [1, 1, 2] {
        let input = container(&format!("id{host}"));
        let ran = call(&cluster, host, &["teardown", "/run/netns/box"], &input)?;
        ensure!(ran.status == 0 && ran.stdout.is_empty(), "{ran:?}");
    }
    eventually("nothing is left", || {
        let (left, services) = (endpoints(&cluster, 1)?, cluster.json(1, "service ls")?);
        ensure!(left.is_empty(), "{left:?}");
        ensure!(services == json!([]), "{services}");
        Ok(())
    })?;
    cluster.host(1)?.stop_agent()?;
    let ran = call(
        &cluster,
        1,
        &["teardown", "/run/netns/box"],
        &container("id1"),
    )?;
    ensure!(ran.status == 0, "{ran:?}");
    Ok(())
}

fn container_leaves_one_of_two_networks() -> Result<()> {
    let cluster = with_workers(2)?;
    cluster.container(1, "back", "db")?;
    let _server = Server::start(&cluster, 2, "box", 80)?;
    let (front, mut back) = (container("id"), container("id"));
    back["network"]["options"]["weft.network"] = json!("back");
    back["network_options"]["interface_name"] = json!("eth1");
    let setup = |input| {
        anyhow::Ok(
            answer(&cluster, 2, &["setup", "/run/netns/box"], input)?["dns_server_ips"][0].take(),
        )
    };
    let (removed, kept) = (setup(&front)?, setup(&back)?);
    ensure!(removed != kept, "both networks report {kept}");

    cluster.host(2)?.stop_agent()?;
    let ran = call(&cluster, 2, &["teardown", "/run/netns/box"], &front)?;
    ensure!(ran.status == 0, "{ran:?}");
    let has_only_back = || {
        let script =
            format!("! ip link show eth0 && dig +short @{kept} db && dig +short +tcp @{kept} db");
        let found = Plugin::on(&cluster, 2, "box").inside(&script)?;
        ensure!(found == "10.0.2.2\n10.0.2.2\n", "{found}");
        answers(&cluster, 1, "198.18.0.2", 8080, "box")
    };
    has_only_back()?;
    cluster.start_agent(2)?;
    eventually("the endpoint is removed", || {
        cluster.refused(1, "endpoint inspect api.web", 1, &[])
    })?;
    cluster.settle(1)?;
    has_only_back()
}

fn contradictions_are_refused() -> Result<()> {
    let cluster = with_workers(1)?;
    let refused = |words: &[&str], input: &Value, says: &str| {
        let ran = call(&cluster, 1, words, input)?;
        ensure!(ran.status == 1 && ran.stdout.contains(says), "{ran:?}");
        Ok(())
    };
    refused(
        &["create"],
        &json!({"name": "web", "internal": true}),
        "--internal",
    )?;
    refused(
        &["create"],
        &json!({"name": "web", "ipv6_enabled": true}),
        "--ipv6",
    )?;
    cluster.weft(1, "network create inner --internal --ipv6")?;
    answer(
        &cluster,
        1,
        &["create"],
        &json!({"name": "inner", "internal": true, "ipv6_enabled": true}),
    )?;
    let mut input = container("id");
    input["port_mappings"][0]["range"] = json!(10_001);
    refused(&["setup", "/run/netns/box"], &input, "at most 1024")?;
    input["network"]["internal"] = json!(true);
    refused(&["setup", "/run/netns/box"], &input, "--internal")
}
