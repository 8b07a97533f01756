//! Host ports of containers.

use anyhow::{Result, ensure};
use weft_cluster_tests::backend::Server;
use weft_cluster_tests::eventually;

use super::cni_plugin::{Plugin, answers, with_workers};

cases![
    host_port_belongs_to_its_node,
    host_port_ends_with_its_container,
];

fn host_port_belongs_to_its_node() -> Result<()> {
    let cluster = with_workers(2)?;
    let servers = [(1, "one"), (2, "two"), (2, "late")]
        .map(|(host, name)| Server::start(&cluster, host, name, 80));
    let _servers = servers.into_iter().collect::<Result<Vec<_>>>()?;
    Plugin::on(&cluster, 1, "one")
        .with_port("", 8080)
        .done("ADD")?;
    let two = Plugin::on(&cluster, 2, "two").with_port("", 8080);
    two.done("ADD")?;
    two.done("ADD")?;
    for (host, to, name) in [
        (2, "127.0.0.1", "two"),
        (2, "::1", "two"),
        (1, "198.18.0.2", "two"),
        (2, "198.18.0.1", "one"),
    ] {
        answers(&cluster, host, to, 8080, name)?;
    }
    ensure!(cluster.client(1).udp("198.18.0.2", 8080, 1)?[0].name == "two");
    let tables = cluster.sh(2, &["nft", "list", "tables"])?;
    ensure!(tables.lines().all(|line| line.contains("weft")), "{tables}");

    // The later user is refused.
    let late = Plugin::on(&cluster, 2, "late");
    late.with_port("127.0.0.1", 8080)
        .refused("ADD", 100, "endpoint two on node h2")?;
    cluster.refused(
        1,
        "service create s --network web --publish 8080:80",
        1,
        &["host port"],
    )?;
    cluster.weft(1, "service create s --network web --publish 8081:80")?;
    late.with_port("", 8081).refused("ADD", 100, "service s")?;
    late.with_port("", 4789).refused("ADD", 100, "4789/udp")?;
    late.with_port("198.18.0.1", 8082)
        .refused("ADD", 7, "does not have the address")?;
    cluster.sh(2, &["busybox", "httpd", "-p", "8082", "-h", "/run"])?;
    late.with_port("", 8082).refused("ADD", 100, "busybox")?;

    // A service's port on other hosts restricts nothing here, and a program keeps its loopback address.
    cluster.weft(
        1,
        "service update s --publish-add published=8083,target=80,mode=host,allow-from=192.0.2.0/24",
    )?;
    cluster.sh(
        2,
        &["busybox", "httpd", "-p", "127.0.0.53:8083", "-h", "/etc"],
    )?;
    for (name, options) in [
        ("local", "--driver bridge"),
        ("inner", "--internal"),
        (
            "lan",
            "--driver macvlan --opt parent=eth0 --subnet 192.0.2.0/24",
        ),
    ] {
        cluster.weft(1, &format!("network create {name} {options}"))?;
        let late = late.to(name, "eth0").with_port("", 8083);
        late.done("ADD")?;
        answers(&cluster, 1, "198.18.0.2", 8083, "late")?;
        cluster.sh(
            2,
            &[
                "timeout",
                "30",
                "busybox",
                "wget",
                "-qO-",
                "http://127.0.0.53:8083/hosts",
            ],
        )?;
        late.done("DEL")?;
    }
    late.with_port("127.0.0.1", 8084).done("ADD")?;
    answers(&cluster, 2, "127.0.0.1", 8084, "late")?;
    ensure!(cluster.client(1).is_blocked("198.18.0.2", 8084)?);
    Ok(())
}

fn host_port_ends_with_its_container() -> Result<()> {
    let cluster = with_workers(2)?;
    let start = |name| {
        anyhow::Ok((
            Server::start(&cluster, 2, name, 80)?,
            Plugin::on(&cluster, 2, name),
        ))
    };
    let (server, first) = start("first")?;
    first.with_port("", 8080).done("ADD")?;
    cluster.host(2)?.stop_agent()?;
    cluster.sh(2, &["nft", "flush", "ruleset"])?;
    ensure!(cluster.client(1).is_blocked("198.18.0.2", 8080)?);
    cluster.start_agent(2)?;
    answers(&cluster, 1, "198.18.0.2", 8080, "first")?;

    // No DEL follows, and the successor arrives before the agent notices the end.
    let (next, second) = start("second")?;
    server.end(&cluster)?;
    let given = second.with_port("", 8080).done("ADD")?;
    answers(&cluster, 1, "198.18.0.2", 8080, "second")?;

    next.end(&cluster)?;
    eventually("the endpoint is removed", || {
        cluster.refused(2, "endpoint inspect second", 1, &[])
    })?;
    let (_server, secret) = start("secret")?;
    let reused = secret.to("back", "eth0").done("ADD")?;
    ensure!(reused["ips"][1] == given["ips"][1], "{given} {reused}");
    ensure!(cluster.client(1).is_blocked("198.18.0.2", 8080)?);
    Ok(())
}
