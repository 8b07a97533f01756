//! Interfaces, addresses and names of Docker containers.

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::eventually;

use super::docker_host::{
    RUN, docker, endpoints, is_clean, offers, reaches, shell, with_app, with_workers,
};

cases![
    overlay_is_eth0,
    every_driver_is_eth0,
    address_precedes_the_program
];

/// Creates `copy` from the inspected settings of `web`, as update tools do. `$0` is a command to run in between.
const RECREATE: &str = r#"mac=$(docker inspect -f '{{.NetworkSettings.Networks.app.MacAddress}}' web); $0 >/dev/null
    body='{"Image": "box", "MacAddress": "'$mac'", "HostConfig": {"NetworkMode": "app"}}'
    printf 'POST /containers/create?name=copy HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: %s\r\n\r\n%s' \
        "${#body}" "$body" | docker system dial-stdio
    docker start copy"#;

/// Waits until an interface of a container has the address of an endpoint, under both of its names.
fn has_interface(
    cluster: &Cluster,
    host: usize,
    endpoint: &str,
    [name, alternative]: [&str; 2],
) -> Result<()> {
    eventually(&format!("{endpoint} is {name}"), || {
        let address = cluster.address(host, endpoint)?;
        let shown = shell(
            cluster,
            host,
            &format!("weft exec {endpoint} -- ip address show {alternative}"),
        )?;
        let wanted = [
            format!(": {name}@"),
            format!("inet {address}/"),
            format!("altname {alternative}"),
        ];
        ensure!(wanted.iter().all(|part| shown.contains(part)), "{shown}");
        Ok(())
    })
}

fn overlay_is_eth0() -> Result<()> {
    let cluster = with_app(Cluster::up(2)?, &[1, 2])?;
    let names = "--name shop_DB --hostname rabbit1 --network-alias db.shop.example";
    let id = docker(&cluster, 1, &format!("{RUN} {names} box"))?;
    docker(&cluster, 2, &format!("{RUN} --name web box"))?;
    has_interface(&cluster, 1, "shop_DB.app", ["eth0", "weft0"])?;
    for name in [
        "shop_DB",
        "shop_db.app",
        "shop-db",
        "rabbit1",
        "db.shop.example",
        &id[..12],
    ] {
        reaches(&cluster, 2, "web", name)?;
    }

    cluster.weft(1, "network create back")?;
    offers(&cluster, 2, "back", true)?;
    docker(&cluster, 2, "network connect back web")?;
    has_interface(&cluster, 2, "web.back", ["eth2", "weft1"])?;
    docker(&cluster, 2, "network disconnect back web")?;
    let named = "--driver-opt com.docker.network.endpoint.ifname=lan7";
    docker(&cluster, 2, &format!("network connect {named} back web"))?;
    has_interface(&cluster, 2, "web.back", ["lan0", "lan7"])?;
    docker(&cluster, 2, "network disconnect back web")?;
    endpoints(&cluster, &["shop_DB.app", "web.app"])?;

    // The copy gets another address while the original runs, and its address afterwards.
    let address = cluster.address(2, "web.app")?;
    for (between, is_same) in [("true", false), ("docker rm --force web copy", true)] {
        cluster.sh(2, &["sh", "-ec", RECREATE, between])?;
        reaches(&cluster, 1, "shop_DB", "copy")?;
        let now = cluster.address(2, "copy.app")?;
        ensure!((now == address) == is_same, "{now} after `{between}`");
    }
    docker(&cluster, 1, "rm --force shop_DB")?;
    docker(&cluster, 2, "rm --force copy")?;
    is_clean(&cluster)
}

fn every_driver_is_eth0() -> Result<()> {
    let cluster = with_app(Cluster::up(2)?, &[1, 2])?;
    let lan = "--driver macvlan --opt parent=eth0 --subnet 198.18.0.0/24 --gateway 198.18.0.254";
    for (network, options) in [
        ("routed", "--driver host-gw"),
        ("lan", lan),
        ("dual", "--ipv6 --internal"),
    ] {
        cluster.weft(1, &format!("network create {network} {options}"))?;
        for (host, name) in [(1, "one"), (2, "two")] {
            offers(&cluster, host, network, true)?;
            docker(
                &cluster,
                host,
                &format!("run --detach --network {network} --name {name} box"),
            )?;
            has_interface(
                &cluster,
                host,
                &format!("{name}.{network}"),
                ["eth0", "weft0"],
            )?;
        }
        reaches(&cluster, 1, "one", "two")?;
        for (host, name) in [(1, "one"), (2, "two")] {
            docker(&cluster, host, &format!("rm --force {name}"))?;
        }
    }
    is_clean(&cluster)
}

/// The leader stops as soon as the container is named, so its address and its DNS cannot depend on the cluster.
fn address_precedes_the_program() -> Result<()> {
    let cluster = with_workers(2)?;
    cluster.container(1, "app", "peer")?;
    // The runtime creates the container's namespace, which waits for this file.
    shell(
        &cluster,
        2,
        "sed -i '1a while [ -e /run/wait ]; do sleep 0.02; done' /run/docker/runtime; touch /run/wait",
    )?;
    let program = "ip address show eth0; until ping -c 1 -w 1 peer; do sleep 0.1; done";
    let run = [
        "docker",
        "run",
        "--name",
        "early",
        "--network",
        "app",
        "box",
        "busybox",
        "timeout",
        "30",
        "sh",
        "-ec",
        program,
    ];
    let running = cluster.spawn(2, &run)?;
    let address = eventually("the endpoint is named", || cluster.address(2, "early.app"))?;
    cluster.settle(2)?;
    cluster.host(1)?.signal_agent(Signal::SIGSTOP)?;
    shell(&cluster, 2, "rm /run/wait")?;
    let ran = running.wait();
    cluster.host(1)?.signal_agent(Signal::SIGCONT)?;
    let ran = ran?;
    ensure!(
        ran.status == 0 && ran.stdout.contains(&format!("inet {address}/")),
        "{ran:?}"
    );
    Ok(())
}
