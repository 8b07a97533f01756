//! Debian's nghttpd, Redis, Mosquitto and rsyslog through a scale-up, an update and a lost host, on a plain and an
//! encrypted network. Only the answers to their own clients count.

mod clients;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::OUTSIDE;
use weft_cluster_tests::{eventually, eventually_within};
use weft_test_netns::tools;

use self::clients::{CONTAINER, Client, FILES, Program, Role, SCRIPT, Server, Way};
use super::rollout::Rollout;
use super::swarm::{CREATE, ENGINE, Swarm, Task, hosts, steps};

cases![real_programs_are_served];

const REPLICAS: usize = 3;
/// Containers that connect once to each server. With a random choice, one of the 24 replicas gets none of them in
/// 24 * (2/3)^32 of all runs, or one in 18,000.
const JOBS: usize = 32;
/// Long flows for each server and way: two turns through the replicas.
const FLOWS: usize = 2 * REPLICAS;
/// An update can move a flow once for each replica, with a datagram on its way. A flow that stays with a stopping
/// collector loses 20.
const LOST_DATAGRAMS: usize = REPLICAS;
/// Clients of a lost host are reset after about 70 s.
const RESET: Duration = Duration::from_secs(150);

/// Takes the programs from the machine.
const IMAGE: &str = "--mount type=bind,source=/usr,target=/usr,readonly localhost:1/programs";
const IMPORT: &str = "mkdir -p image/usr image/run image/tmp; cp programs.sh image/run
    for name in bin lib lib64; do ln -s usr/$name image/$name; done
    tar -C image -c . | docker import - localhost:1/programs";

fn real_programs_are_served() -> Result<()> {
    let script = include_str!("files/programs.sh");
    tools::check(script)?;
    Swarm::test(
        1,
        3,
        steps![deploy, scale_up, first_connections, update, lost_host],
    )
}

fn deploy(swarm: &Swarm) -> Result<()> {
    for host in [1, OUTSIDE] {
        std::fs::write(swarm.file(host, SCRIPT)?, include_str!("files/programs.sh"))?;
    }
    swarm.on(1, IMPORT)?;
    let create = "docker network create --driver overlay --attachable";
    swarm.on(
        1,
        &format!("{create} plain; {create} --opt encrypted secret"),
    )?;
    for server in Server::all() {
        let Server {
            program,
            network,
            port,
        } = server;
        let protocol = if program == Program::Syslog {
            "udp"
        } else {
            "tcp"
        };
        // The listeners would use up the default timeout of each drain.
        let options = format!(
            "--name {server} --network {network} --publish {port}:{port}/{protocol} --env TASK={{{{.Task.ID}}}} \
             --label weft.drain-timeout=3s --update-monitor 1s"
        );
        let command = format!("bash {SCRIPT} serve {} {port}", program.name());
        swarm.on(1, &format!("{CREATE} {options} {IMAGE} {command}"))?;
    }
    let run = format!("docker run --detach --name {CONTAINER} --volume {FILES}:{FILES}");
    swarm.on(
        1,
        &format!("{run} --network plain --network secret {IMAGE} sleep infinity"),
    )?;
    all_answer::<1>(swarm, "deploy")
}

fn scale_up(swarm: &Swarm) -> Result<()> {
    let askers = Role::Ask.start(swarm, "scale", 1)?;
    for server in Server::all() {
        swarm.update(&server.to_string(), &format!("--replicas {REPLICAS}"))?;
    }
    let answered = all_answer::<REPLICAS>(swarm, "scale");
    clients::stop(&askers)?;
    answered?;
    all(&askers, |client| lost_no_request(swarm, client))
}

/// All containers are on one host, so that a start for each host does not suffice.
fn first_connections(swarm: &Swarm) -> Result<()> {
    let servers = Server::all();
    let addresses = Vec::from_iter(servers.iter().map(|server| server.address(Way::Name)));
    let job = format!("weft run --network plain --network secret -- bash {SCRIPT} once job");
    let jobs = format!("seq {JOBS} | xargs -P 4 -I @ {job} {}", addresses.join(" "));
    let answers = swarm.on(1, &jobs)?;
    all(&servers, |server| {
        let tasks = replicas(swarm, *server)?;
        let counts = eventually(&format!("{server} serves all jobs"), || {
            let mut counts = Vec::new();
            for task in &tasks {
                counts.push(served(swarm, *server, task, "job", &answers)?);
            }
            ensure!(
                counts.iter().sum::<usize>() == JOBS,
                "{counts:?}: {answers}"
            );
            Ok(counts)
        })?;
        ensure!(
            !counts.contains(&0),
            "the replicas of {server} got {counts:?} jobs"
        );
        Ok(())
    })
}

fn update(swarm: &Swarm) -> Result<()> {
    let servers = Server::all();
    let listeners = Role::Listen.start(swarm, "update", REPLICAS)?;
    let senders = Role::Send.start(swarm, "update", REPLICAS)?;
    let askers = Role::Ask.start(swarm, "update", 1)?;
    let mut old = Vec::new();
    for server in &servers {
        old.push(replicas(swarm, *server)?);
        swarm.update(&server.to_string(), "--env-add RELEASE=2")?;
    }
    let replaced = servers
        .iter()
        .zip(&old)
        .try_for_each(|(server, tasks)| until_replaced(swarm, *server, tasks));
    clients::stop(&askers)?;
    clients::stop(&senders)?;
    replaced?;

    let mut collected = String::new();
    for (server, old) in servers.iter().zip(old) {
        if server.program == Program::Syslog {
            for task in old.iter().chain(&replicas(swarm, *server)?) {
                collected += &(messages(swarm, task)? + "\n");
            }
        }
    }
    let outcomes = [
        all(&askers, |client| lost_no_request(swarm, client)),
        all(&senders, |client| lost_few_datagrams(client, &collected)),
        eventually("the listeners use new tasks", || {
            use_replicas(swarm, &listeners)
        }),
    ];
    report(outcomes)
}

fn lost_host(swarm: &Swarm) -> Result<()> {
    swarm.settle(1)?;
    let listeners = Role::Listen.start(swarm, "loss", FLOWS)?;
    let senders = Role::Send.start(swarm, "loss", FLOWS)?;
    let mut lost = Vec::new();
    for server in Server::all() {
        let tasks = replicas(swarm, server)?;
        ensure!(hosts(&tasks) == [1, 2, 3], "{server}: {tasks:?}");
        let [.., task] = tasks;
        for way in Way::ALL {
            let clients = listeners.iter().chain(&senders);
            let own = Vec::from_iter(
                clients.filter(|client| client.server == server && client.way == way),
            );
            if !own.is_empty() {
                eventually("a client uses h3", || has_client(swarm, &task, &own))?;
            }
        }
        lost.push(task);
    }

    swarm.on(3, "ip link set eth0 down")?;
    for server in Server::all() {
        swarm.replaced::<REPLICAS>(&server.to_string(), &lost)?;
    }
    let outcomes = [
        all_answer::<REPLICAS>(swarm, "loss"),
        are_collected(swarm, &senders),
        clients::stop(&senders),
        eventually_within(RESET, "the listeners leave h3", || {
            use_replicas(swarm, &listeners)
        }),
    ];
    report(outcomes)
}

/// Fails with all errors: which programs, networks and ways are affected points to the cause.
fn report(outcomes: impl IntoIterator<Item = Result<()>>) -> Result<()> {
    let errors = outcomes.into_iter().filter_map(Result::err);
    let lines = Vec::from_iter(errors.map(|error| format!("{error:#}")));
    ensure!(lines.is_empty(), "{}", lines.join("\n"));
    Ok(())
}

fn all<T>(subjects: &[T], check: impl FnMut(&T) -> Result<()>) -> Result<()> {
    report(subjects.iter().map(check))
}

fn replicas(swarm: &Swarm, server: Server) -> Result<[Task; REPLICAS]> {
    swarm.running(&server.to_string())
}

/// Returns the lines that a collector has written: the sender's tag, and the message.
fn messages(swarm: &Swarm, task: &Task) -> Result<String> {
    swarm.on(task.host, &format!("{ENGINE} logs {}", task.container))
}

/// Counts the single requests under `tag` that a task has served. `answers` is the clients' output.
fn served(swarm: &Swarm, server: Server, task: &Task, tag: &str, answers: &str) -> Result<usize> {
    if server.program == Program::Syslog {
        return Ok(messages(swarm, task)?
            .matches(&format!("{tag} once"))
            .count());
    }
    Ok(answers.matches(&task.id).count())
}

/// Waits until each replica of each server has served a request, on both ways.
fn all_answer<const N: usize>(swarm: &Swarm, step: &str) -> Result<()> {
    for server in Server::all() {
        let tasks = swarm.running::<N>(&server.to_string())?;
        for way in Way::ALL {
            let tag = format!("{step}-{way:?}");
            let requests = format!("once {tag} {}", vec![server.address(way); N].join(" "));
            let mut answers = String::new();
            eventually(
                &format!("all replicas of {server} answer by {way:?}"),
                || {
                    answers += &way.run(swarm, &requests)?;
                    for task in &tasks {
                        ensure!(
                            served(swarm, server, task, &tag, &answers)? > 0,
                            "{task:?}: {answers}"
                        );
                    }
                    Ok(())
                },
            )?;
        }
    }
    Ok(())
}

fn until_replaced(swarm: &Swarm, server: Server, old: &[Task]) -> Result<()> {
    let service = &server.to_string();
    let rollout = Rollout {
        swarm,
        manager: 1,
        service,
        replicas: REPLICAS,
    };
    rollout.until(&format!("{service} is updated"), || {
        let status = &swarm.get(&format!("/services/{service}"))?["UpdateStatus"];
        ensure!(status["State"] == "completed", "{status}");
        Ok(())
    })?;
    swarm.replaced::<REPLICAS>(service, old)?;
    old.iter().try_for_each(|task| swarm.until_stopped(task))
}

fn lost_no_request(swarm: &Swarm, client: &Client) -> Result<()> {
    let tasks = swarm.history(&client.server.to_string())?;
    let output = client.output()?;
    let failures = Vec::from_iter(output.lines().filter(|answer| !tasks.contains(*answer)));
    ensure!(failures.is_empty(), "{client} lost requests: {failures:?}");
    Ok(())
}

/// Returns the numbers of a sender's datagrams in the output of collectors.
fn numbers(client: &Client, collected: &str) -> BTreeSet<usize> {
    let lines = collected.lines().filter_map(|line| line.split_once(' '));
    let own = lines.filter(|(tag, _)| *tag == client.name);
    own.filter_map(|(_, number)| number.parse().ok()).collect()
}

fn lost_few_datagrams(client: &Client, collected: &str) -> Result<()> {
    let sent = client.last_line()?.parse()?;
    let arrived = numbers(client, collected);
    let lost = Vec::from_iter((1..=sent).filter(|number| !arrived.contains(number)));
    ensure!(
        lost.len() <= LOST_DATAGRAMS,
        "{client} lost {} of {sent} datagrams: {lost:?}",
        lost.len()
    );
    Ok(())
}

/// Fails unless one of these listeners or senders of a server uses the task.
fn has_client(swarm: &Swarm, task: &Task, clients: &[&Client]) -> Result<()> {
    let collected = messages(swarm, task)?;
    let uses_task = |client: &&Client| {
        client.last_line().is_ok_and(|answer| answer == task.id)
            || !numbers(client, &collected).is_empty()
    };
    ensure!(clients.iter().any(uses_task), "{task:?} has none");
    Ok(())
}

/// Fails unless the last answer of each listener is from a running task.
fn use_replicas(swarm: &Swarm, listeners: &[Client]) -> Result<()> {
    let mut running = BTreeSet::new();
    for server in Server::all() {
        running.extend(replicas(swarm, server)?.map(|task| task.id));
    }
    all(listeners, |client| {
        let answer = client.last_line()?;
        ensure!(
            running.contains(&answer),
            "{client} still waits after {answer:?}"
        );
        Ok(())
    })
}

/// Waits until running tasks have collected a further datagram of each sender.
fn are_collected(swarm: &Swarm, senders: &[Client]) -> Result<()> {
    let mut sent = Vec::new();
    for client in senders {
        sent.push(client.last_line()?.parse::<usize>()?);
    }
    eventually("the senders leave h3", || {
        let mut collected = String::new();
        for server in Server::all() {
            if server.program == Program::Syslog {
                for task in replicas(swarm, server)? {
                    collected += &(messages(swarm, &task)? + "\n");
                }
            }
        }
        report(senders.iter().zip(&sent).map(|(client, sent)| {
            ensure!(
                numbers(client, &collected).last() > Some(sent),
                "{client} is not heard"
            );
            Ok(())
        }))
    })
}
