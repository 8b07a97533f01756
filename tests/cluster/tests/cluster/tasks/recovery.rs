//! Failed tasks, a restart of Docker, a restore and the departure of the worker h2, beside foreign containers.

use anyhow::{Result, ensure};

use super::swarm::{CREATE, ENGINE, IMAGE, START, Swarm, steps};
use crate::containers::docker_host::daemon;

cases![tasks_recover_and_spare_other_containers];

const ON_H2: &str = "--constraint node.hostname==h2";

fn tasks_recover_and_spare_other_containers() -> Result<()> {
    Swarm::test(
        1,
        2,
        steps![
            failures,
            health,
            docker_restart,
            foreign_containers,
            restore,
            leave,
        ],
    )
}

fn failures(swarm: &Swarm) -> Result<()> {
    swarm.on(
        1,
        &format!("{CREATE} --name mistyped --restart-delay 1h localhost:1/absent"),
    )?;
    swarm.until_explains("mistyped", &["No such image"])?;
    swarm.on(
        1,
        &format!("{CREATE} --name broken --restart-max-attempts 1 {IMAGE} sh -c 'exit 3'"),
    )?;
    swarm.until(
        1,
        "docker service ps --no-trunc broken | grep -c 'Failed.*exit (3)'",
        "2",
    )?;
    ensure!(
        swarm.history("mistyped")?.len() == 2,
        "rejected tasks are replaced without delay"
    );
    swarm.remove("mistyped")
}

fn health(swarm: &Swarm) -> Result<()> {
    let check =
        "--health-cmd 'test ! -e /ill -a -z \"$ILL\"' --health-interval 1s --health-retries 1";
    swarm.create("checked", &format!("{check} --update-failure-action rollback --update-order start-first --rollback-monitor 1s"))?;
    let [first] = swarm.running("checked")?;
    swarm.exec(&first, "echo >/ill")?;
    let second = swarm.replaced::<1>("checked", &[first])?;
    swarm.until_explains("checked", &["unhealthy"])?;
    swarm.update("checked", "--env-add ILL=yes")?;
    swarm.until_update("checked", "rollback_completed")?;
    swarm.still_runs("checked", &second)?;
    ensure!(swarm.history("broken")?.len() == 2, "too many attempts");
    swarm.remove("checked broken")
}

/// The servers exit with status 0 when Docker stops them.
fn docker_restart(swarm: &Swarm) -> Result<()> {
    swarm.on(
        1,
        "docker network create --driver overlay app; echo hush | docker secret create key -",
    )?;
    swarm.create(
        "web",
        &format!("{ON_H2} --network app -p 8080:80 --secret source=key,target=/www/key"),
    )?;
    swarm.create(
        "careful",
        &format!("{ON_H2} --restart-condition on-failure"),
    )?;
    let (web, careful) = (swarm.running::<1>("web")?, swarm.running::<1>("careful")?);
    daemon(swarm, 2, "stop")?;
    daemon(swarm, 2, START)?;
    for (service, old) in [("web", web), ("careful", careful)] {
        let [task] = swarm.replaced(service, &old)?;
        swarm.is_alive(&task)?;
    }
    swarm.until_serves(1, "8080/key", "hush")?;
    swarm.remove("careful")
}

/// Starts containers like those of a real Swarm and of another agent. The last step checks them.
fn foreign_containers(swarm: &Swarm) -> Result<()> {
    let labels = [
        "task=",
        "task.id=other",
        "service.id=other",
        "service.name=web",
    ];
    let labels = labels
        .map(|label| format!("-l com.docker.swarm.{label}"))
        .join(" ");
    for options in [
        "--name web.1.swarm",
        "--name web.2.agent -l weft.owner=/run/other",
    ] {
        swarm.on(
            2,
            &format!("{ENGINE} run --detach {labels} {options} {IMAGE}"),
        )?;
    }
    Ok(())
}

fn restore(swarm: &Swarm) -> Result<()> {
    let web = swarm.running::<1>("web")?;
    let said = swarm.on(1, "weft backup backup 2>&1")?;
    ensure!(said.contains("secrets"), "{said}");
    swarm.create("later", ON_H2)?;
    let [later] = swarm.running("later")?;
    swarm.restore("backup")?;
    swarm.until_says(2, "weft status 2>&1 || :", &["later"])?;
    swarm.still_runs("web", &web)?;

    // A new task gets spec and secret from the backup.
    swarm.update("web", "--force")?;
    swarm.replaced::<1>("web", &web)?;
    swarm.until_serves(1, "8080/key", "hush")?;
    swarm.is_alive(&later)?;
    swarm.create("later", ON_H2)?;
    swarm.running::<1>("later")?;
    swarm.until_stopped(&later)
}

fn leave(swarm: &Swarm) -> Result<()> {
    swarm.weft(2, "leave")?;
    let list = format!("{ENGINE} ps -a --format '{{{{.Names}}}} {{{{.State}}}}' | sort");
    swarm.until(2, &list, "web.1.swarm running\nweb.2.agent running")?;
    swarm.until(2, "find weft -path 'weft/tasks/files/*'", "")?;
    swarm.until_explains("web", &["constraint"])
}
