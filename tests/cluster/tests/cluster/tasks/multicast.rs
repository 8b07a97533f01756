//! Programs that name no interface find each other on a network with `--multicast`, beside one without it.

use anyhow::{Result, ensure};

use super::swarm::{ENGINE, Swarm, Task, steps};

cases![discovery_needs_no_interface];

const PYTHON: [&str; 3] = ["/usr/bin/python3", "-c", include_str!("files/multicast.py")];
/// How the addresses of each network begin, for the destinations of the script.
const FRONT: [&str; 3] = ["10.77.1.", "10.77.1.", "fd77:1:"];
const PEERS: [&str; 3] = ["10.77.2.", "10.77.2.", "fd77:2:"];

fn discovery_needs_no_interface() -> Result<()> {
    Swarm::test(
        1,
        2,
        steps![stack_sets_the_option, routes_return, option_moves],
    )
}

fn stack_sets_the_option(swarm: &Swarm) -> Result<()> {
    let stack = include_str!("files/multicast.yml");
    std::fs::write(swarm.file(1, "/run/multicast.yml")?, stack)?;
    swarm.on(
        1,
        "docker stack deploy --resolve-image never -c multicast.yml grid",
    )?;
    let [first, second] = swarm.running("grid_member")?;
    // Most programs join their groups at once.
    for task in [&first, &second] {
        let output = format!("{ENGINE} logs {}", task.container);
        swarm.until_says(task.host, &output, &["239.1.2.3", PEERS[0]])?;
    }
    swarm.settle(1)?;
    is_heard(swarm, &enter(swarm, &second)?, PEERS)?;
    is_heard(swarm, "weft run --network grid_peers --", PEERS)
}

fn routes_return(swarm: &Swarm) -> Result<()> {
    let [_, second] = swarm.running("grid_member")?;
    let inside = enter(swarm, &second)?;
    let list = format!("{inside} ip route show table all proto 121 | sort");
    let before = swarm.on(2, &list)?;
    for route in ["224.0.0.0/4", "255.255.255.255", "ff00::/8 table local"] {
        swarm.on(2, &format!("{inside} ip route delete {route} proto 121"))?;
    }
    swarm.until(2, &list, &before)
}

fn option_moves(swarm: &Swarm) -> Result<()> {
    let tasks = swarm.running::<2>("grid_member")?;
    swarm.weft(1, "network update grid_front --multicast true")?;
    swarm.weft(1, "network update grid_peers --multicast false")?;
    swarm.settle(1)?;
    is_heard(swarm, &enter(swarm, &tasks[1])?, FRONT)?;
    swarm.until_says(
        1,
        "docker network inspect grid_peers",
        &[r#""weft.multicast": "false""#],
    )?;
    swarm.still_runs("grid_member", &tasks)
}

/// Returns the words that run a command in the network namespace of a task.
fn enter(swarm: &Swarm, task: &Task) -> Result<String> {
    let inspect = format!("{ENGINE} inspect -f {{{{.State.Pid}}}} {}", task.container);
    let pid = swarm.on(task.host, &inspect)?;
    Ok(format!("nsenter --net=/proc/{pid}/ns/net"))
}

/// Fails unless a program that `launcher` runs on h2 hears the task of h1, from addresses with these beginnings.
fn is_heard(swarm: &Swarm, launcher: &str, sources: [&str; 3]) -> Result<()> {
    let [first, _] = swarm.running("grid_member")?;
    let inside = enter(swarm, &first)?;
    let announce = Vec::from_iter(inside.split(' ').chain(PYTHON).chain(["announce"]));
    let _announcer = swarm.spawn(1, &announce)?;
    let hear = Vec::from_iter(launcher.split(' ').chain(PYTHON).chain(["hear"]));
    let heard = swarm.sh(2, &hear)?;
    let addresses = Vec::from_iter(heard.split_whitespace());
    ensure!(addresses.len() == sources.len(), "{heard:?}");
    for (address, source) in addresses.iter().zip(sources) {
        ensure!(address.starts_with(source), "{address} instead of {source}");
    }
    Ok(())
}
