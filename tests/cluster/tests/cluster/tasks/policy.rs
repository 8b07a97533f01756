//! Policies of a stack: recorded, suggested, deployed, and kept through a rolling update.

use anyhow::{Result, ensure};
use weft_cluster_tests::cluster::OUTSIDE;
use weft_cluster_tests::eventually;
use weft_cluster_tests::talk::Talk;

use super::swarm::{CREATE, ENGINE, IMAGE, Swarm, Task, steps};
use super::traffic::lost_requests;

cases![stack_carries_its_policy];

const DEPLOY: &str = "docker stack deploy --detach=true --resolve-image never -c shop.yml";

fn stack_carries_its_policy() -> Result<()> {
    Swarm::test(
        1,
        2,
        steps![
            suggested_labels_close_all_other_pairs,
            rolling_update_loses_no_request,
            starting_task_sends_nothing_forbidden,
            wrong_labels_refuse_the_deployment,
            containers_are_selected_by_their_labels,
        ],
    )
}

/// Returns the services among `to` that a task reaches.
fn reached(swarm: &Swarm, task: &Task, to: &str) -> Result<String> {
    let ask = "(busybox timeout 2 wget -qO /dev/null http://$to/ && echo $to) &";
    let found = swarm.exec(
        task,
        &format!("for to in {to}; do {ask} done 2>/dev/null; wait"),
    )?;
    let mut found = Vec::from_iter(found.lines());
    found.sort_unstable();
    Ok(found.join(" "))
}

fn suggested_labels_close_all_other_pairs(swarm: &Swarm) -> Result<()> {
    std::fs::write(
        swarm.file(1, "/run/shop.yml")?,
        include_str!("files/policy.yml"),
    )?;
    swarm.on(1, &format!("{DEPLOY} shop"))?;
    let ([web, _], [api, _]) = (swarm.running("shop_web")?, swarm.running("shop_api")?);
    let [db] = swarm.running("shop_db")?;
    eventually("all pairs are open", || {
        ensure!(reached(swarm, &db, "api web")? == "api web");
        Ok(())
    })?;
    swarm.on(1, "weft network update shop_default --flows")?;
    eventually("the flows are recorded", || {
        swarm.until_serves(2, "8080/cgi-bin/order", "version1")?;
        let labels = swarm.on(1, "weft policy suggest shop --duration 1s | tee policy.yml")?;
        ensure!(labels.matches("service=").count() == 4, "{labels}");
        Ok(())
    })?;

    let tasks = swarm.history("shop_web")?;
    swarm.on(1, &format!("{DEPLOY} -c policy.yml shop"))?;
    swarm.settle(1)?;
    ensure!(
        swarm.history("shop_web")? == tasks,
        "labels have replaced tasks"
    );
    swarm.until_serves(1, "8080/cgi-bin/order", "version1")?;
    for (task, to, wanted) in [
        (&web, "api db 198.18.0.1:8080", "api"),
        (&api, "web db 198.18.0.2:8080", "db"),
        (&db, "web api 198.18.0.1:8080", ""),
    ] {
        let found = reached(swarm, task, to)?;
        ensure!(
            found == wanted,
            "{task:?} reaches {found:?}: {}",
            swarm.on(1, "cat policy.yml")?
        );
    }
    swarm.until_says(
        1,
        "weft flows --duration 1ms --from shop_db",
        &["service/shop_db", "denied"],
    )
}

fn rolling_update_loses_no_request(swarm: &Swarm) -> Result<()> {
    let (web, api) = (
        swarm.running::<2>("shop_web")?,
        swarm.running::<2>("shop_api")?,
    );
    let lost = lost_requests(swarm, "/cgi-bin/order", || {
        swarm.on(1, &format!("VERSION=2 {DEPLOY} -c policy.yml shop"))?;
        swarm.replaced::<2>("shop_web", &web)?;
        swarm.replaced::<2>("shop_api", &api)?;
        web.iter()
            .chain(&api)
            .try_for_each(|task| swarm.until_stopped(task))
    })?;
    ensure!(lost.is_empty(), "lost requests: {lost}");
    Ok(())
}

/// A lookup sends its datagram at once, and needs no answer.
fn starting_task_sends_nothing_forbidden(swarm: &Swarm) -> Result<()> {
    swarm.on(1, "docker network create --driver overlay --attachable app")?;
    swarm.container(1, "app", "ear")?;
    let mut ears = [
        Talk::start(swarm, 1, &["weft", "exec", "ear", "--"], &["hear", "9000"])?,
        Talk::start(swarm, OUTSIDE, &[], &["hear", "9000"])?,
    ];
    let (ear, outside) = (swarm.address(1, "ear")?, swarm.host(OUTSIDE)?.address());
    for (name, label) in [("jailed", "weft.allow-to=none"), ("free", "a=b")] {
        let send =
            format!("nslookup {name}. {ear}:9000 & nslookup {name}. {outside}:9000 & sleep 1");
        let options = format!("--name {name} --mode global-job --network app --label {label}");
        swarm.on(1, &format!("{CREATE} {options} {IMAGE} sh -c '{send}'"))?;
        swarm.until(
            1,
            &format!("docker service ps {name} | grep -c Complete.*Complete"),
            "2",
        )?;
    }
    for ear in &mut ears {
        let first = ear.line()?;
        ensure!(first.contains("free"), "{first:?}");
    }
    Ok(())
}

fn wrong_labels_refuse_the_deployment(swarm: &Swarm) -> Result<()> {
    for (options, word) in [
        (
            "--network app --label weft.allow-from=servcie=api",
            "is no peer",
        ),
        (
            "--network app --label weft.allow_from=none",
            "use weft.allow-from",
        ),
        (
            "--network app --container-label weft.allow-to=none",
            "deploy.labels",
        ),
        (
            "--network host --label weft.allow-to=none",
            "cannot enforce a policy on network host",
        ),
        (
            "--network app --label weft.allow-from=service=web,service=cron",
            "can never match",
        ),
    ] {
        swarm.fails(1, &format!("{CREATE} --name wrong {options} {IMAGE}"), word)?;
    }
    let closed = format!(
        "{CREATE} --name shut --replicas 0 -p 8099:80 --label weft.allow-from=none {IMAGE} 2>&1"
    );
    swarm.until_says(1, &closed, &["no client is allowed"])
}

fn containers_are_selected_by_their_labels(swarm: &Swarm) -> Result<()> {
    swarm.on(
        1,
        "weft policy create pay --for label=app=pay --allow-from stack=shop --allow-to none",
    )?;
    swarm.on(2, &format!("{ENGINE} run -d --name pay --label app=pay --network app -p 8090:80 -e PAGE=pay {IMAGE}"))?;
    swarm.until_says(
        1,
        "weft policy inspect pay",
        &["pay.app", "port 80/tcp of pay is published"],
    )?;
    let ask = "timeout 2 busybox wget -qO- http://198.18.0.2:8090/ || echo closed";
    swarm.prints(OUTSIDE, ask, "closed")?;
    swarm.on(1, "weft policy update pay --allow-from outside,port=80")?;
    swarm.until_serves(2, "8090/", "pay")?;
    swarm.on(2, &format!("{ENGINE} network connect bridge pay"))?;
    let out = format!("{ENGINE} exec pay wget -qO- http://198.18.0.1:8080/ 2>&1 || true");
    swarm.until_says(2, &out, &["refused"])?;
    swarm.on(
        2,
        &format!("{ENGINE} network create -d macvlan -o parent=eth0 lan; {ENGINE} network connect lan pay"),
    )?;
    swarm.until_says(
        1,
        "weft policy inspect pay",
        &["belongs to no weft network"],
    )
}
