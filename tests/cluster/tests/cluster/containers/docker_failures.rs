//! Docker containers on weft networks while Docker or the agent fails.

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::{PATIENCE, eventually};

use super::docker_host::{
    RUN, daemon, docker, endpoints, is_clean, offers, reaches, try_docker, with_app, with_workers,
};

cases![
    docker_failures_leave_nothing,
    agent_failures_leave_nothing,
    worker_keeps_two_networks_without_agent
];

fn with_containers() -> Result<Cluster> {
    let cluster = with_app(Cluster::up(2)?, &[1, 2])?;
    docker(&cluster, 1, &format!("{RUN} --name one box"))?;
    docker(
        &cluster,
        2,
        &format!("{RUN} --name two --restart always box"),
    )?;
    reaches(&cluster, 1, "one", "two")?;
    Ok(cluster)
}

fn docker_failures_leave_nothing() -> Result<()> {
    let cluster = with_containers()?;
    docker(&cluster, 2, "restart two")?;
    reaches(&cluster, 1, "one", "two")?;

    // A stopped Docker stops its containers, and starts them before it answers questions.
    daemon(&cluster, 2, "stop")?;
    endpoints(&cluster, &["one.app"])?;
    daemon(&cluster, 2, "start")?;
    reaches(&cluster, 1, "one", "two")?;

    // With live-restore, containers outlive Docker.
    daemon(&cluster, 2, "stop")?;
    daemon(&cluster, 2, "start --live-restore")?;
    reaches(&cluster, 1, "one", "two")?;
    let address = cluster.address(1, "two.app")?;
    daemon(&cluster, 2, "kill")?;
    docker_is_not_needed(&cluster, &address)?;
    daemon(&cluster, 2, "start --live-restore")?;
    reaches(&cluster, 1, "one", "two")?;
    ensure!(
        cluster.address(1, "two.app")? == address,
        "it was attached again"
    );

    // Without, the next Docker starts them again.
    daemon(&cluster, 2, "kill")?;
    daemon(&cluster, 2, "start")?;
    reaches(&cluster, 1, "one", "two")?;

    // Killed while containers start.
    let starting = format!("for i in 1 2 3 4; do docker {RUN} box & done; sleep 0.4");
    cluster.run(2, &["sh", "-c", &starting])?;
    daemon(&cluster, 2, "kill")?;
    daemon(&cluster, 2, "start")?;
    for host in 1..=2 {
        // Docker refuses to remove a container that it is starting again.
        eventually(&format!("h{host} has no containers"), || {
            let remove = "docker rm --force $(docker ps --all --quiet)";
            cluster.run(host, &["sh", "-c", remove])?;
            let left = docker(&cluster, host, "ps --all --quiet")?;
            ensure!(left.is_empty(), "{left}");
            Ok(())
        })?;
    }
    is_clean(&cluster)
}

fn docker_is_not_needed(cluster: &Cluster, address: &str) -> Result<()> {
    docker(cluster, 1, &format!("exec one ping -c 1 -w 20 {address}")).map(drop)
}

fn agent_failures_leave_nothing() -> Result<()> {
    let cluster = with_containers()?;
    let host = cluster.host(2)?;

    // Docker starts while the agent is away, and gives up. It also tries a container that the user has stopped.
    let always = "--restart always box";
    docker(
        &cluster,
        2,
        &format!("run --detach --network container:two --name sidecar {always} sleep 1000"),
    )?;
    docker(&cluster, 2, &format!("{RUN} --name stopped {always}"))?;
    docker(&cluster, 2, "stop stopped")?;
    host.kill_agent()?;
    daemon(&cluster, 2, "stop")?;
    daemon(&cluster, 2, "start")?;
    eventually("Docker has given up", || {
        let state = docker(&cluster, 2, "inspect --format {{.State.Status}} two")?;
        ensure!(state == "exited", "{state}");
        Ok(())
    })?;
    host.start_agent()?;
    host.wait_ready(PATIENCE)?;
    reaches(&cluster, 1, "one", "two")?;
    reaches(&cluster, 2, "sidecar", "one")?;
    let state = docker(&cluster, 2, "inspect --format {{.State.Status}} stopped")?;
    ensure!(state == "exited", "the stopped container is {state}");
    docker(&cluster, 2, "rm --force sidecar stopped")?;

    // A container that starts meanwhile waits for the agent.
    host.kill_agent()?;
    std::thread::scope(|scope| {
        let running = scope.spawn(|| docker(&cluster, 2, &format!("{RUN} --name three box")));
        host.start_agent()?;
        host.wait_ready(PATIENCE)?;
        running
            .join()
            .map_err(|_| anyhow::anyhow!("a thread panicked"))?
    })?;
    reaches(&cluster, 1, "one", "three")?;

    // Killed at any moment of a start, which then succeeds or leaves nothing.
    for (number, delay) in ["0.02", "0.05", "0.1", "0.2"].into_iter().enumerate() {
        let name = format!("late{number}");
        let run = format!("{RUN} --name {name} box");
        std::thread::scope(|scope| {
            let running = scope.spawn(|| try_docker(&cluster, 2, &run));
            cluster.sh(2, &["sleep", delay])?;
            host.kill_agent()?;
            host.start_agent()?;
            host.wait_ready(PATIENCE)?;
            running
                .join()
                .map_err(|_| anyhow::anyhow!("a thread panicked"))?
        })?;
        let state = docker(
            &cluster,
            2,
            &format!("inspect --format {{{{.State.Status}}}} {name}"),
        )?;
        if state == "running" {
            reaches(&cluster, 1, "one", &name)?;
        }
        docker(&cluster, 2, &format!("rm --force {name}"))?;
    }
    endpoints(&cluster, &["one.app", "three.app", "two.app"])?;

    // A container that stops while the agent is away.
    host.kill_agent()?;
    docker(&cluster, 2, "rm --force two three")?;
    host.start_agent()?;
    host.wait_ready(PATIENCE)?;
    endpoints(&cluster, &["one.app"])?;
    docker(&cluster, 1, "rm --force one")?;
    is_clean(&cluster)
}

fn worker_keeps_two_networks_without_agent() -> Result<()> {
    let cluster = with_workers(2)?;
    cluster.weft(1, "network create back")?;
    cluster.container(1, "app", "one")?;
    cluster.container(1, "back", "db")?;
    offers(&cluster, 2, "back", true)?;
    docker(&cluster, 2, &format!("{RUN} --name two box"))?;
    docker(&cluster, 2, "network connect back two")?;
    reaches(&cluster, 2, "two", "db")?;
    cluster.host(2)?.stop_agent()?;
    reaches(&cluster, 2, "two", "one")?;
    reaches(&cluster, 2, "two", "db")?;
    cluster.start_agent(2)?;
    docker(&cluster, 2, "network disconnect back two")?;
    endpoints(&cluster, &["one.app", "two.app", "db.back"])
}
