//! Where tasks run: constraints, availability, local volumes and lost nodes. h2 and h3 are workers.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use weft_cluster_tests::durations;
use weft_cluster_tests::eventually;
use weft_lab::Cable;

use super::swarm::{Swarm, hosts, steps};

cases![tasks_follow_nodes_and_volumes];

/// Time within which another node gets the tasks of a lost one. They must run after 25 s, which leaves five for Docker.
/// Its part is not timed: beside other tests, starting a container takes much longer.
const MOVED: Duration = Duration::from_secs(20);
const MOVABLE: &str =
    "--constraint node.role==worker --mount source=db,target=/data --label weft.reschedule=always";
const VOLUME: &str = "--constraint node.role==worker --mount source={{.Service.Name}},target=/data";

fn tasks_follow_nodes_and_volumes() -> Result<()> {
    Swarm::test(
        1,
        3,
        steps![
            pending_reasons,
            pause,
            volumes_hold_tasks,
            drain,
            lost_node,
            excluded_node,
        ],
    )
}

fn pending_reasons(swarm: &Swarm) -> Result<()> {
    swarm.create("greedy", "--reserve-memory 1000T")?;
    swarm.until_explains("greedy", &["insufficient"])?;
    swarm.create(
        "picky",
        "--constraint node.labels.disk==ssd --replicas 2 --replicas-max-per-node 1",
    )?;
    swarm.until_explains("picky", &["constraint"])?;
    // A worker could otherwise attract tasks, and so their secrets.
    swarm.fails(2, "weft node update h2 --label-add disk=ssd", "manager")?;
    swarm.on(1, "docker node update --label-add disk=ssd h3")?;
    swarm.until_explains("picky", &["replicas"])?;
    swarm.update("picky", "--replicas 1")?;
    ensure!(hosts(&swarm.running::<1>("picky")?) == [3]);
    swarm.remove("greedy")
}

fn pause(swarm: &Swarm) -> Result<()> {
    let picky = swarm.running::<1>("picky")?;
    swarm.weft(1, "node update h3 --availability pause")?;
    swarm.create("db", MOVABLE)?;
    swarm.create("pinned", VOLUME)?;
    swarm.create(
        "web",
        "--constraint node.role==worker --publish 8080:80 --env PAGE={{.Node.Hostname}}",
    )?;
    for service in ["db", "pinned", "web"] {
        ensure!(hosts(&swarm.running::<1>(service)?) == [2], "{service}");
    }
    swarm.still_runs("picky", &picky)?;
    swarm.remove("picky")?;
    swarm.set_availability(3, "active")
}

/// Without its volume, each new task would go to the empty h3.
fn volumes_hold_tasks(swarm: &Swarm) -> Result<()> {
    let [first] = swarm.running("db")?;
    swarm.exec(&first, "echo rows >/data/table")?;
    let successor = |old| {
        let [task] = swarm.replaced("db", &[old])?;
        ensure!(swarm.exec(&task, "cat /data/table")? == "rows");
        Ok(task)
    };
    swarm.on(2, &format!("docker kill {}", first.container))?;
    let restarted = successor(first)?;
    swarm.update("db", "--force")?;
    let updated = successor(restarted)?;
    swarm.remove("db")?;
    swarm.create("db", MOVABLE)?;
    successor(updated).map(drop)
}

fn drain(swarm: &Swarm) -> Result<()> {
    let (db, web) = (swarm.running::<1>("db")?, swarm.running::<1>("web")?);
    swarm.set_availability(2, "drain")?;
    ensure!(hosts(&swarm.replaced::<1>("db", &db)?) == [3]);
    swarm.until_explains("db", &["volume", "h2"])?;
    let web = swarm.replaced::<1>("web", &web)?;
    swarm.until_explains("pinned", &["volume pinned", "--availability active h2"])?;
    swarm.until_says(
        1,
        "weft status; weft doctor || :",
        &["pinned.1 is pending", "weft.home=NODE"],
    )?;
    swarm.until(2, "docker ps -q", "")?;
    swarm.remove("db")?;
    swarm.create("stays", VOLUME)?;
    swarm.create(
        "held",
        "--constraint node.role==worker --label weft.reschedule=never",
    )?;
    ensure!(hosts(&swarm.running::<1>("held")?) == [3]);
    ensure!(hosts(&swarm.running::<1>("stays")?) == [3]);
    swarm.set_availability(2, "active")?;
    ensure!(hosts(&swarm.running::<1>("pinned")?) == [2]);
    swarm.still_runs("web", &web)
}

fn lost_node(swarm: &Swarm) -> Result<()> {
    let old = swarm.running::<1>("web")?;
    let other = &swarm.get("/nodes/h2")?["ID"];
    swarm.host(3)?.set_cable(Cable::Silent)?;
    let lost = Instant::now();
    eventually("h2 has the task", || {
        let mut tasks = swarm.tasks("web")?.into_iter();
        ensure!(tasks.any(|task| &task["NodeID"] == other && task["DesiredState"] == "running"));
        Ok(())
    })?;
    let time = lost.elapsed();
    durations::check("the move of the task", time, MOVED)?;
    let new = swarm.replaced::<1>("web", &old)?;
    println!(
        "a lost node's task has moved after {time:.1?} and runs after {:.1?}",
        lost.elapsed()
    );
    swarm.until_serves(1, "8080/", "h2")?;
    swarm.until_says(1, "docker service logs web 2>&1", &["serving h2", "h3"])?;
    swarm.until_explains("stays", &["volume stays", "h3", "weft.home"])?;
    swarm.until_explains("held", &["weft.reschedule", "h3"])?;
    swarm.is_alive(&old[0])?;

    swarm.host(3)?.set_cable(Cable::In)?;
    swarm.until_stopped(&old[0])?;
    ensure!(hosts(&swarm.running::<1>("stays")?) == [3]);
    swarm.prints(2, "docker ps -aq --filter name=stays", "")?;
    swarm.still_runs("web", &new)
}

fn excluded_node(swarm: &Swarm) -> Result<()> {
    swarm.on(1, "echo 'docker.tasks = false' >/etc/weft/weft.toml")?;
    swarm.host(1)?.kill_agent()?;
    swarm.start_agent(1)?;
    swarm.until_says(1, "docker node inspect h1", &["takes no tasks"])?;
    swarm.create("spread", "--replicas 3")?;
    ensure!(!hosts(&swarm.running::<3>("spread")?).contains(&1));
    Ok(())
}
