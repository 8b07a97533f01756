//! Sessions and containers that use weft's Docker socket while its processes end.

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::Running;
use weft_cluster_tests::eventually;

use super::swarm::{ENGINE, IMAGE, SOCKET, START, Swarm, steps};
use crate::containers::docker_host::daemon;

cases![docker_socket_outlives_the_agent];

/// Prints a line, and another one with status 7 after the test has created a file.
const WAITING: &str =
    "sh -c 'echo first; until test -e /gate/open; do sleep 0.1; done; echo last; exit 7'";
const GATE: &str = "-v /run/gate:/gate";

fn docker_socket_outlives_the_agent() -> Result<()> {
    Swarm::test(
        1,
        1,
        steps![
            containers_get_the_socket,
            sessions_survive,
            streams_of_the_agent_fail,
            cut_sessions_fail,
            late_socket_starts_containers,
        ],
    )
}

fn containers_get_the_socket(swarm: &Swarm) -> Result<()> {
    for (name, mount) in [
        ("binds", "-v /run/docker.sock:/socket:ro"),
        (
            "mounts",
            "--mount type=bind,src=/var/run/docker.sock,dst=/socket",
        ),
        ("direct", &format!("-v {SOCKET}:/socket")),
    ] {
        swarm.on(
            1,
            &format!("docker run -d --restart always --name {name} {GATE} {mount} {IMAGE}"),
        )?;
    }
    let shown = "docker inspect -f '{{.HostConfig.Binds}} {{.Config.Labels}}' binds | tr -d [] | xargs -n1 | sort | xargs";
    swarm.prints(1, shown, "/run/docker.sock:/socket:ro /run/gate:/gate map")?;
    containers_see_the_cluster(swarm)
}

fn containers_see_the_cluster(swarm: &Swarm) -> Result<()> {
    let ask = "docker --host unix:///proc/$pid/root/socket node ls --format {{.Hostname}}";
    let all = format!(
        "for pid in $(docker inspect -f {{{{.State.Pid}}}} binds mounts direct); do {ask}; done"
    );
    swarm.until(1, &all, "h1\nh1\nh1")
}

/// Starts `exec`, `run` and `logs`, and returns when each has printed its first line.
fn begin_sessions(swarm: &Swarm) -> Result<Vec<Running>> {
    swarm.on(1, "rm -f gate/open out.*; docker rm -f attached")?;
    let commands = [
        format!("docker exec binds {WAITING}"),
        format!("docker run --name attached {GATE} {IMAGE} {WAITING}"),
        "docker logs --follow attached".to_owned(),
    ];
    let begin = |(number, command)| {
        let running = swarm.begin(1, &format!("{command} >out.{number}"))?;
        swarm.until(1, &format!("cat out.{number}"), "first")?;
        Ok(running)
    };
    commands.into_iter().enumerate().map(begin).collect()
}

fn statuses(sessions: Vec<Running>) -> Result<Vec<i32>> {
    sessions
        .into_iter()
        .map(|it| Ok(it.wait()?.status))
        .collect()
}

fn dataplane(swarm: &Swarm) -> Result<String> {
    eventually("the data-plane process runs", || {
        let pid = &swarm.json(1, "status")?["dataplane"]["pid"];
        ensure!(pid.is_number());
        Ok(pid.to_string())
    })
}

fn sessions_survive(swarm: &Swarm) -> Result<()> {
    let (sessions, host, first) = (begin_sessions(swarm)?, swarm.host(1)?, dataplane(swarm)?);
    host.kill_agent()?;
    swarm.start_agent(1)?;
    host.stop_agent()?;
    // As in an upgrade.
    let link = "readlink /run/weft/dataplane.sock";
    let before = swarm.on(1, link)?;
    swarm.on(
        1,
        "setsid weft dataplane --run-dir /run/weft >/dev/null 2>&1 &",
    )?;
    swarm.until(1, &format!("test $({link}) != {before}"), "")?;
    // The sessions end, and ask for their result, while no agent runs.
    swarm.on(1, "touch gate/open")?;
    swarm.until(1, "cat out.* | xargs", &["first last"; 3].join(" "))?;
    swarm.start_agent(1)?;
    let statuses = statuses(sessions)?;
    ensure!(statuses == [7, 7, 0], "{statuses:?}");
    swarm.until(
        1,
        &format!("test ! -e /proc/{first}/exe; ls weft/tasks/sessions"),
        "",
    )?;
    containers_see_the_cluster(swarm)
}

/// These need the cluster's state, so they end with the agent. Events also end with the engine.
fn streams_of_the_agent_fail(swarm: &Swarm) -> Result<()> {
    let begin = |command: &str| {
        let running = swarm.begin(1, &format!("{command} >stream"))?;
        swarm.until(1, "test -s stream; rm stream", "")?;
        anyhow::Ok(running)
    };
    swarm.create("web", "")?;
    let events = "docker events --since 1h";
    let mut streams = vec![begin("docker service logs --follow web")?, begin(events)?];
    swarm.host(1)?.stop_agent()?;
    swarm.start_agent(1)?;
    swarm.remove("web")?;
    swarm.until(1, "docker ps -q -f name=web", "")?;
    streams.push(begin(events)?);
    daemon(swarm, 1, "kill")?;
    let statuses = statuses(streams)?;
    ensure!(statuses == [1; 3], "{statuses:?}");
    daemon(swarm, 1, START)?;
    containers_see_the_cluster(swarm)
}

/// Both processes die, so the sockets are created anew.
fn cut_sessions_fail(swarm: &Swarm) -> Result<()> {
    let pids = "docker inspect -f {{.State.Pid}} binds mounts direct";
    let (sessions, before) = (begin_sessions(swarm)?, swarm.on(1, pids)?);
    swarm.on(1, &format!("kill -KILL {}", dataplane(swarm)?))?;
    let statuses = statuses(sessions)?;
    ensure!(!statuses.contains(&0), "{statuses:?}");

    end_both_processes(swarm)?;
    swarm.start_agent(1)?;
    containers_see_the_cluster(swarm)?;
    swarm.prints(1, pids, &before)?;
    swarm.fails(
        1,
        "docker exec binds busybox chmod 777 /socket",
        "Read-only",
    )
}

fn end_both_processes(swarm: &Swarm) -> Result<()> {
    swarm.host(1)?.kill_agent()?;
    let kill = "pkill -KILL --ns $$ --nslist net -x weft-dataplane || true";
    swarm.until(
        1,
        &format!("{kill}; ! timeout 5 docker version >/dev/null"),
        "",
    )
}

/// After a boot in which Docker starts before the agent, the sources of the mounts are missing.
fn late_socket_starts_containers(swarm: &Swarm) -> Result<()> {
    daemon(swarm, 1, "stop")?;
    end_both_processes(swarm)?;
    swarm.on(1, &format!("rm {SOCKET} weft/tasks/docker.sock"))?;
    daemon(swarm, 1, START)?;
    swarm.prints(1, &format!("{ENGINE} ps -q"), "")?;
    swarm.start_agent(1)?;
    containers_see_the_cluster(swarm)
}
