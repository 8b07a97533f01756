//! Services that the labels of Docker containers request.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use weft_cluster_tests::cluster::Cluster;
use weft_cluster_tests::eventually;

use super::docker_host::{
    RUN, ask, daemon, docker, offers, reaches, shell, until_answers, with_app, with_workers,
};

cases![
    only_healthy_containers_serve,
    service_outlasts_its_container,
    replicas_run_on_workers
];

/// Returns the labels of a container of a Compose service.
fn compose(project: &str, service: &str) -> String {
    let label = "--label com.docker.compose";
    format!("{label}.project={project} {label}.service={service} {label}.oneoff=False")
}

/// Waits until a field of an answer on a host has a value.
fn shows(cluster: &Cluster, host: usize, args: &str, field: &str, wanted: &Value) -> Result<()> {
    eventually(&format!("{field} of `{args}` is {wanted}"), || {
        let shown = cluster.json(host, args)?;
        ensure!(shown[field] == *wanted, "{shown}");
        Ok(())
    })
}

/// Waits until a service has these published ports, and this number of ready endpoints.
fn serves(cluster: &Cluster, service: &str, ports: &[u64], ready: usize) -> Result<()> {
    eventually(
        &format!("{service} has {ports:?} and {ready} endpoints"),
        || {
            let shown = cluster.json(1, &format!("service inspect {service}"))?;
            let list = |field: &str| shown[field].as_array().into_iter().flatten();
            let published: Vec<u64> = list("ports")
                .filter_map(|port| port["published"].as_u64())
                .collect();
            let members = list("endpoints").filter(|member| member["state"] == "ready");
            ensure!(published == ports && members.count() == ready, "{shown}");
            Ok(())
        },
    )
}

/// Waits until a host's status mentions a text in this field, or no longer does.
fn reports(cluster: &Cluster, host: usize, field: &str, text: &str, wanted: bool) -> Result<()> {
    eventually(
        &format!("the {field} of h{host} mention {text}: {wanted}"),
        || {
            let shown = cluster.json(host, "status")?[field].to_string();
            ensure!(shown.contains(text) == wanted, "{shown}");
            Ok(())
        },
    )
}

fn only_healthy_containers_serve() -> Result<()> {
    let cluster = with_app(Cluster::up(1)?, &[1])?;
    let site = "--label weft.service=site --label weft.publish=8080:80";
    docker(
        &cluster,
        1,
        &format!("{RUN} --name stays --hostname stays {site} box"),
    )?;
    let check = "--health-interval 200ms --health-retries 1 --health-start-period 600s --health-cmd 'cat /ok'";
    // It survives its signals, like a server that finishes its work.
    let program = "trap : HUP QUIT; httpd -h /www; while :; do sleep 1; done";
    let run =
        format!("docker {RUN} --name goes --hostname goes --stop-signal QUIT {site} {check} box");
    shell(&cluster, 1, &format!("{run} sh -c '{program}'"))?;
    for (command, state, reason) in [
        ("true", "starting", None),
        ("docker exec goes sh -c ': >/ok'", "ready", None),
        (
            "docker exec goes busybox rm /ok",
            "unhealthy",
            Some("its container is unhealthy"),
        ),
        (
            "docker kill --signal HUP goes; docker exec goes sh -c ': >/ok'",
            "ready",
            None,
        ),
        (
            "docker kill --signal QUIT goes",
            "unhealthy",
            Some("its container is stopping"),
        ),
    ] {
        shell(&cluster, 1, command)?;
        shows(
            &cluster,
            1,
            "endpoint inspect goes.app",
            "backend",
            &json!(state),
        )?;
        shows(
            &cluster,
            1,
            "endpoint inspect goes.app",
            "backend_error",
            &json!(reason),
        )?;
        until_answers(&cluster, 1, 8080, "answer of stays")?;
        if state == "ready" {
            until_answers(&cluster, 1, 8080, "answer of goes")?;
            continue;
        }
        cluster.settle(1)?;
        for _ in 0..4 {
            let answer = ask(&cluster, 1, 8080)?;
            ensure!(answer == "answer of stays", "after `{command}`: {answer}");
        }
    }

    // Only the user's labels publish ports.
    shell(&cluster, 1, "docker commit stays foreign")?;
    docker(&cluster, 1, &format!("{RUN} --name guest foreign"))?;
    reports(
        &cluster,
        1,
        "warnings",
        "container guest: label weft.publish is ignored",
        true,
    )?;
    shows(
        &cluster,
        1,
        "endpoint inspect guest.app",
        "service",
        &Value::Null,
    )
}

fn service_outlasts_its_container() -> Result<()> {
    let cluster = with_app(Cluster::up(1)?, &[1])?;
    cluster.weft(1, "network create back")?;
    offers(&cluster, 1, "back", true)?;
    docker(
        &cluster,
        1,
        "create --network app --name web --label weft.publish=8080:80 box",
    )?;
    docker(&cluster, 1, "network connect back web")?;
    docker(&cluster, 1, "start web")?;
    serves(&cluster, "web", &[8080], 2)?;
    until_answers(&cluster, 1, 8080, "answer of")?;
    cluster.weft(1, "service update web --scheduler maglev")?;
    let before = cluster.json(1, "service inspect web")?;
    docker(&cluster, 1, "restart web")?;
    serves(&cluster, "web", &[8080], 2)?;
    for field in ["id", "networks", "scheduler"] {
        shows(&cluster, 1, "service inspect web", field, &before[field])?;
    }

    // An operator's decision stays, although the container's follower runs again.
    cluster.weft(1, "endpoint update web.back --no-service")?;
    for (from, to) in [("web", "other"), ("other", "web")] {
        docker(&cluster, 1, &format!("rename {from} {to}"))?;
        shows(
            &cluster,
            1,
            &format!("endpoint inspect {to}.back"),
            "service",
            &Value::Null,
        )?;
    }
    serves(&cluster, "web", &[8080], 1)?;

    // An idle service obstructs nothing.
    docker(&cluster, 1, "rm --force web")?;
    docker(
        &cluster,
        1,
        &format!("{RUN} --name next --label weft.publish=8080:80 box"),
    )?;
    serves(&cluster, "next", &[8080], 1)?;
    docker(&cluster, 1, "rm --force next")?;
    cluster.weft(1, "network rm app").map(drop)
}

fn replicas_run_on_workers() -> Result<()> {
    let cluster = with_workers(3)?;
    let web = |ports| {
        format!(
            "docker {RUN} {} --label 'weft.publish={ports}' --restart always",
            compose("shop", "web")
        )
    };
    let together = format!(
        "for n in 1 2; do {} --name shop-web-$n box & done; wait",
        web("8080:80")
    );
    let starts = [2, 3].map(|host| cluster.spawn(host, &["sh", "-c", &together]));
    for start in starts {
        let ran = start?.wait()?;
        ensure!(ran.stderr.is_empty(), "{ran:?}");
    }
    serves(&cluster, "web", &[8080], 4)?;
    daemon(&cluster, 2, "stop")?;
    serves(&cluster, "web", &[8080], 2)?;
    daemon(&cluster, 2, "start")?;
    serves(&cluster, "web", &[8080], 4)?;

    // A changed port is rolled out host by host.
    for (host, ports, ready) in [(2, &[8080, 8443][..], 3), (3, &[8443], 2)] {
        docker(&cluster, host, "rm --force shop-web-1 shop-web-2")?;
        shell(
            &cluster,
            host,
            &format!("{} --name shop-web-1 box", web("8443:80")),
        )?;
        serves(&cluster, "web", ports, ready)?;
    }
    until_answers(&cluster, 1, 8443, "answer of")?;

    // Another project gets its own service, but not the name that the first one uses.
    docker(
        &cluster,
        2,
        &format!(
            "{RUN} {} --name blog --label weft.publish=8082:80 box",
            compose("blog", "web")
        ),
    )?;
    serves(&cluster, "blog_web", &[8082], 1)?;
    reports(&cluster, 2, "problems", "lacks the name web", true)?;
    docker(&cluster, 2, "rm --force blog")?;
    reports(&cluster, 2, "problems", "lacks the name", false)?;

    // A replica gets its name as soon as a manager's container no longer has it.
    cluster.container(1, "app", "api")?;
    for host in [2, 3] {
        docker(
            &cluster,
            host,
            &format!("{RUN} {} --name shop-api-1 box", compose("shop", "api")),
        )?;
        reports(&cluster, host, "problems", "lacks the name api", true)?;
    }
    cluster.weft(1, "detach api.app")?;
    for host in [2, 3] {
        reports(&cluster, host, "problems", "lacks the name", false)?;
    }
    docker(&cluster, 2, "rm --force shop-api-1")?;
    reaches(&cluster, 2, "shop-web-1", "api")
}
