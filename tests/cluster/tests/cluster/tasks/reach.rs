//! Commands about a container, on a manager, for a task on a worker.

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use weft_cluster_tests::cluster::Running;
use weft_lab::Cable;

use super::swarm::{ENGINE, IMAGE, START, Swarm, steps};
use crate::containers::docker_host::daemon;

cases![managers_reach_tasks_on_other_nodes];

const ON_H2: &str = "--constraint node.hostname==h2 --restart-delay 1s";

fn managers_reach_tasks_on_other_nodes() -> Result<()> {
    Swarm::test(
        1,
        2,
        steps![
            all_names_work,
            exec_has_streams_and_a_status,
            other_commands_work,
            local_container_wins,
            history_omits_the_command,
            only_managers_reach_only_tasks,
            kill_replaces_the_task,
            session_outlasts_a_gap,
            failures_are_never_success,
            host_without_tasks_refuses,
        ],
    )
}

fn all_names_work(swarm: &Swarm) -> Result<()> {
    swarm.on(1, "docker network create -d overlay app")?;
    swarm.create("far", &format!("{ON_H2} --network app --env PAGE=far"))?;
    swarm.create("all", "--mode global --hostname {{.Node.Hostname}}")?;
    let [task] = swarm.running("far")?;
    swarm.running::<2>("all")?;
    let name = format!("far.1.{}", task.id);
    for name in [
        "far",
        "far.1",
        &name,
        &task.container,
        &task.container[..12],
    ] {
        swarm.prints(1, &format!("docker exec {name} cat /www/index.html"), "far")?;
    }
    for host in ["h1", "h2"] {
        swarm.prints(1, &format!("docker exec all.{host} busybox hostname"), host)?;
    }
    for name in ["far.2", &task.container[..4]] {
        swarm.fails(1, &format!("docker exec {name} true"), "No such container")?;
    }
    swarm.fails(1, "docker exec all true", "all.h2")?;
    swarm.prints(1, "docker inspect -f {{.Spec.Name}} far all", "far\nall")?;
    swarm.prints(1, "docker logs far", "serving far")?;
    ensure!(swarm.request(1, "GET /containers/far/json", "")?.0 == 404);
    swarm.on(1, "docker volume create far")?;
    swarm.prints(1, "docker inspect -f {{.Driver}} far", "local")?;
    swarm.fails(1, "docker exec far true", "far.1")?;
    swarm.prints(1, "docker ps -aq --filter name=far", "")
}

fn exec_has_streams_and_a_status(swarm: &Swarm) -> Result<()> {
    let both = "docker exec far.1 sh -c 'echo out; echo err >&2; exit 7' 2>err || echo $?; cat err";
    swarm.prints(1, both, "out\n7\nerr")?;
    swarm.on(
        1,
        "head -c 20000000 /dev/urandom >data; docker exec -i far.1 cat <data | cmp - data",
    )?;
    swarm.prints(
        1,
        "docker exec -i far.1 sh -c 'echo unread' <data",
        "unread",
    )?;
    swarm.on(
        1,
        "docker exec --detach far.1 sh -c 'echo later >/detached'",
    )?;
    swarm.until(1, "docker exec far.1 cat /detached", "later")?;
    swarm.has_terminal(1, "far.1")
}

fn other_commands_work(swarm: &Swarm) -> Result<()> {
    swarm.prints(1, "docker logs far.1", "serving far")?;
    swarm.until_says(1, "docker top far.1", &["httpd"])?;
    swarm.until_says(1, "docker stats --no-stream far.1", &["far.1."])?;
    swarm.on(
        1,
        "docker cp data far.1:/data; docker cp far.1:/data back; cmp data back",
    )?;
    let network = swarm.on(1, "docker network inspect -f {{.Id}} app")?;
    let shown = "docker inspect -f {{.NetworkSettings.Networks.app.NetworkID}} far.1";
    swarm.prints(1, shown, &network)
}

fn local_container_wins(swarm: &Swarm) -> Result<()> {
    let page = "docker exec far.1 sh -c 'echo $PAGE'";
    swarm.on(
        1,
        &format!("docker run -d --name far.1 -e PAGE=near {IMAGE}"),
    )?;
    swarm.prints(1, page, "near")?;
    swarm.on(1, "docker rm -f far.1")?;
    swarm.prints(1, page, "far")
}

fn history_omits_the_command(swarm: &Swarm) -> Result<()> {
    swarm.on(1, "docker exec --env KEY=hush all.h2 true hush")?;
    let history = "weft events --since 1h --until now";
    for (host, node) in [(1, "h1"), (1, "h2"), (2, "h2")] {
        let lines = format!("{history} | grep 'task all'");
        swarm.until_says(host, &lines, &[&format!("changed on {node}: exec from h1")])?;
        swarm.prints(
            host,
            &format!("{history} --format json | grep -c hush || true"),
            "0",
        )?;
    }
    Ok(())
}

fn only_managers_reach_only_tasks(swarm: &Swarm) -> Result<()> {
    let [near, _] = swarm.running("all")?;
    for name in ["all.h1", &near.container] {
        swarm.fails(2, &format!("docker exec {name} true"), "No such container")?;
    }
    let plain = swarm.on(2, &format!("docker run -d --name plain {IMAGE}"))?;
    for name in ["plain", &plain] {
        swarm.fails(1, &format!("docker exec {name} true"), "No such container")?;
    }
    swarm.fails(2, "docker kill all.h1", "No such container")?;
    swarm.remove("all")
}

fn kill_replaces_the_task(swarm: &Swarm) -> Result<()> {
    let tasks = swarm.running::<1>("far")?;
    swarm.fails(
        1,
        "docker restart far.1",
        "docker service update --force far",
    )?;
    swarm.fails(1, "docker kill far", "far.1")?;
    swarm.still_runs("far", &tasks)?;
    swarm.on(1, "docker kill --signal TERM far.1")?;
    swarm.replaced::<1>("far", &tasks).map(drop)
}

/// Starts an `exec` that ends with status 0 once `/run/gate/open` exists on h2, and a reader of logs.
fn begin_sessions(swarm: &Swarm) -> Result<[Running; 2]> {
    swarm.until_ready()?;
    swarm.on(2, "rm -f gate/open")?;
    swarm.until(1, "rm -f out.*; docker exec gated.1 true", "")?;
    let wait = "echo first; until test -e /gate/open; do sleep 0.1; done; echo last";
    let logs = "trap 'touch out.ended' EXIT; docker logs --follow gated.1 >out.logs";
    let sessions = [
        swarm.begin(1, &format!("docker exec gated.1 sh -c '{wait}' >out.exec"))?,
        swarm.begin(1, logs)?,
    ];
    swarm.until(1, "cat out.exec; test -s out.logs", "first")?;
    Ok(sessions)
}

fn session_outlasts_a_gap(swarm: &Swarm) -> Result<()> {
    swarm.on(2, "mkdir gate")?;
    swarm.create(
        "gated",
        &format!("{ON_H2} --mount type=bind,src=/run/gate,dst=/gate"),
    )?;
    let [exec, _] = begin_sessions(swarm)?;
    swarm.host(2)?.set_cable(Cable::Silent)?;
    // The gap itself is the subject: twice the idle timeout of other connections.
    swarm.on(2, "touch gate/open; sleep 5")?;
    swarm.host(2)?.set_cable(Cable::In)?;
    ensure!(exec.wait()?.status == 0);
    swarm.prints(1, "cat out.exec", "first\nlast")
}

fn failures_are_never_success(swarm: &Swarm) -> Result<()> {
    let (manager, worker) = (swarm.host(1)?, swarm.host(2)?);
    // A node counts as down before it counts as lost. If it returns in between, its sessions continue.
    let until_cut = || swarm.until(1, "test -e out.ended", "");
    type Action<'a> = &'a dyn Fn() -> Result<()>;
    let failures: [(&str, Action<'_>, Action<'_>); 6] = [
        ("killed agent", &|| Ok(worker.kill_agent()?), &|| {
            swarm.start_agent(2)
        }),
        ("stopped agent", &|| Ok(worker.stop_agent()?), &|| {
            swarm.start_agent(2)
        }),
        ("killed manager", &|| Ok(manager.kill_agent()?), &|| {
            swarm.start_agent(1)
        }),
        (
            "frozen agent",
            &|| Ok(worker.signal_agent(Signal::SIGSTOP)?),
            &|| {
                swarm.until_says(
                    1,
                    "docker exec gated.1 true 2>&1 || true",
                    &["on node h2: it is down"],
                )?;
                until_cut()?;
                worker.signal_agent(Signal::SIGCONT)?;
                // It answers before it counts as ready.
                swarm.on(1, "docker logs gated.1").map(drop)
            },
        ),
        ("cable", &|| Ok(worker.set_cable(Cable::Silent)?), &|| {
            swarm.until(1, "docker node inspect -f {{.Status.State}} h2", "down")?;
            until_cut()?;
            Ok(worker.set_cable(Cable::In)?)
        }),
        ("killed Docker", &|| daemon(swarm, 2, "kill"), &|| {
            daemon(swarm, 2, START)
        }),
    ];
    for (name, fail, repair) in failures {
        let sessions = begin_sessions(swarm)?;
        fail()?;
        // The command itself succeeds, and its node would say so.
        swarm.on(2, "touch gate/open")?;
        repair()?;
        for (command, session) in ["exec", "logs"].into_iter().zip(sessions) {
            let ran = session.wait()?;
            ensure!(
                ![0, 124].contains(&ran.status),
                "{name}: {command}: {ran:?}"
            );
        }
    }
    Ok(())
}

fn host_without_tasks_refuses(swarm: &Swarm) -> Result<()> {
    let [task] = swarm.running("far")?;
    swarm.host(2)?.stop_agent()?;
    swarm.on(2, "echo 'docker.tasks = false' >/etc/weft/weft.toml")?;
    swarm.start_agent(2)?;
    swarm.on(2, &format!("{ENGINE} inspect {}", task.container))?;
    for command in ["exec $id true", "logs $id", "cp $id:/bin/serve ."] {
        let script = format!("id={}; docker {command} 2>&1 || true", task.container);
        swarm.until_says(1, &script, &["node h2: it has `tasks = false`"])?;
    }
    Ok(())
}
