//! A task gets its current data, and is its only writer. h2 is a worker.

use anyhow::{Result, ensure};

use super::swarm::{CREATE, ENGINE, IMAGE, Swarm, hosts, steps};

cases![data_has_one_home_and_one_writer];

const DATA: &str = "--mount source=data,target=/data";
/// Logs its start and its slow end to `/data/log`.
const WRITER: &str = "sh -c 'trap \"sleep 3; echo stop >>/data/log; exit\" TERM; echo start >>/data/log; sleep 1000 & wait'";

fn data_has_one_home_and_one_writer() -> Result<()> {
    Swarm::test(
        1,
        2,
        steps![
            unknown_copies,
            former_membership,
            restore,
            deleted_volume,
            removed_writer,
            writer_of_swarm,
            warnings,
        ],
    )
}

fn create_writer(swarm: &Swarm, name: &str, options: &str) -> Result<()> {
    let command =
        format!("{CREATE} --name {name} --stop-grace-period 1m {options} {IMAGE} {WRITER}");
    swarm.on(1, &command).map(drop)
}

fn until_logged(swarm: &Swarm, service: &str, wanted: &str) -> Result<()> {
    let [task] = swarm.running(service)?;
    let log = format!("docker exec {} cat /data/log | xargs", task.container);
    swarm.until(task.host, &log, wanted)
}

/// Waits until the manager has all reports that a host has sent so far.
fn sync_volumes(swarm: &Swarm, host: usize) -> Result<()> {
    // A task that has run and ended takes several reports, and the description of Docker goes between them.
    let pinned = format!("--constraint node.hostname==h{host}");
    swarm.create("probe", &pinned)?;
    swarm.running::<1>("probe")?;
    swarm.remove("probe")?;
    swarm.until(host, "docker ps -aq --filter name=probe", "")
}

fn unknown_copies(swarm: &Swarm) -> Result<()> {
    for host in 1..=2 {
        swarm.on(host, "docker volume create data")?;
        sync_volumes(swarm, host)?;
    }
    create_writer(swarm, "db", DATA)?;
    swarm.until_explains("db", &["volume data is on h1, h2", "weft.home=NODE"])?;
    swarm.update("db", "--label-add weft.home=h2")?;
    ensure!(hosts(&swarm.running::<1>("db")?) == [2]);
    swarm.update("db", "--label-rm weft.home")?;
    until_logged(swarm, "db", "start")
}

fn former_membership(swarm: &Swarm) -> Result<()> {
    let old = swarm.running::<1>("db")?;
    let token = swarm.on(1, "weft token worker -q")?;
    swarm.on(2, &format!("weft leave; weft join --token {token} h1"))?;
    ensure!(hosts(&swarm.replaced::<1>("db", &old)?) == [2]);
    until_logged(swarm, "db", "start stop start")
}

/// The backup has the task on h2, but its successor has written on h1 since.
fn restore(swarm: &Swarm) -> Result<()> {
    let old = swarm.running::<1>("db")?;
    swarm.on(1, "weft backup backup 2>&1")?;
    swarm.update("db", "--label-add weft.home=h1")?;
    ensure!(hosts(&swarm.replaced::<1>("db", &old)?) == [1]);
    swarm.until_explains("db", &["volume data", "stays on node h2"])?;
    swarm.restore("backup")?;
    swarm.until_explains("db", &["volume data is on h1, h2"])?;
    swarm.prints(2, "docker ps -q", "")?;
    swarm.update("db", "--label-add weft.home=h1")?;
    until_logged(swarm, "db", "start stop start")
}

fn deleted_volume(swarm: &Swarm) -> Result<()> {
    swarm.remove("db")?;
    swarm.until(1, "docker volume rm data 2>&1 || :", "data")?;
    create_writer(
        swarm,
        "db",
        &format!("{DATA} --constraint node.hostname==h2"),
    )?;
    ensure!(hosts(&swarm.running::<1>("db")?) == [2]);
    swarm.remove("db")
}

fn removed_writer(swarm: &Swarm) -> Result<()> {
    let bind = "--constraint node.hostname==h1 --mount type=bind,source=/run/shared,target=/data";
    swarm.on(1, "mkdir shared")?;
    // These share the path on purpose.
    swarm.on(
        1,
        &format!("{ENGINE} run --detach --volume /run/shared:/data {IMAGE}"),
    )?;
    swarm.create("neighbour", bind)?;
    swarm.running::<1>("neighbour")?;
    create_writer(swarm, "first", bind)?;
    until_logged(swarm, "first", "start")?;
    swarm.remove("first")?;
    create_writer(swarm, "second", bind)?;
    until_logged(swarm, "second", "start stop start")
}

/// The container has the name and the labels of Swarm's tasks. `tests/systemd` has a real Swarm.
fn writer_of_swarm(swarm: &Swarm) -> Result<()> {
    let labels = "-l com.docker.swarm.task.id=abc -l com.docker.swarm.service.name=old";
    swarm.on(
        2,
        &format!("{ENGINE} run --detach --name old.1.abc {labels} --volume rows:/data {IMAGE}"),
    )?;
    swarm.create(
        "new",
        "--constraint node.hostname==h2 --mount source=rows,target=/data",
    )?;
    swarm.until_says(
        1,
        "weft status",
        &["Swarm's task old.1.abc", "volume rows", "weft migrate"],
    )?;
    swarm.prints(2, "docker ps -q --filter name=new", "")?;
    swarm.on(2, "docker stop old.1.abc")?;
    swarm.running::<1>("new").map(drop)
}

fn warnings(swarm: &Swarm) -> Result<()> {
    let update = "docker service update --detach --update-order start-first --label-add weft.home=h9 new 2>&1";
    swarm.until_says(
        1,
        update,
        &["unknown node h9", "two tasks write to volume rows"],
    )?;
    swarm.until_explains("new", &["unknown node h9", "start-first"])?;
    let invalid = "docker service update --detach --label-add weft.reschedule=maybe new";
    swarm.fails(1, invalid, "always or never")
}
