//! Tasks in weft's own commands, and the data-plane process that keeps their socket.

use anyhow::{Context, Result, ensure};
use weft_api::types::{Availability, InitRequest};
use weft_cluster_tests::cluster::{Cluster, options};
use weft_cluster_tests::eventually;

use crate::containers::docker_host;

cases![commands_cover_tasks];

const DOCKER: &str = "docker --host unix:///run/weft/docker.sock";
const PASSWORD: &str = "swordfish";
const PENDING: &str = "task web.1 is pending: no suitable node";
const METRICS: &str = "busybox wget -qO- http://127.0.0.1:9100/metrics";
const EVENTS: &str = "cat /run/events";

fn commands_cover_tasks() -> Result<()> {
    let mut options = options(2)?;
    options.managers = 1;
    options.agent_args = ["--metrics", "127.0.0.1:9100"].map(str::to_owned).into();
    let cluster = Cluster::with(&options)?;
    let _events = cluster.spawn(1, &["sh", "-c", "exec weft events >/run/events"])?;
    docker_host::start(&cluster, &[2])?;
    let probe = format!("weft node update h1 --label-add probe=$$; {EVENTS}");
    says(&cluster, 1, &probe, &["node h1 changed"])?;
    pending(&cluster)?;
    running(&cluster)?;
    socket_survives(&cluster)?;
    cluster.sh(1, &["sh", "-c", &format!("{DOCKER} service rm web")])?;
    says(&cluster, 1, EVENTS, &["task web.1 removed"])?;
    eventually("only the host with Docker has a data-plane process", || {
        ensure!(cluster.api(1)?.status()?.dataplane.is_none());
        ensure!(cluster.api(2)?.status()?.dataplane.is_some());
        Ok(())
    })?;
    cluster.weft(2, "leave")?;
    let paused = InitRequest {
        availability: Some(Availability::Pause),
        ..InitRequest::default()
    };
    let answer = cluster
        .api(2)?
        .ask(async |client| client.init(&paused).await);
    ensure!(answer.is_err_and(|error| error.to_string().contains("active or drain")));
    says(
        &cluster,
        2,
        "weft init --advertise-addr 198.18.0.2",
        &["host=unix:///run/weft/docker.sock", "socket-group"],
    )
}

fn pending(cluster: &Cluster) -> Result<()> {
    cluster.weft(1, "node update h2 --availability pause")?;
    let image = cluster.sh(2, &["docker", "images", "--quiet", "--no-trunc"])?;
    let image = image.lines().next().context("no image")?;
    let create = format!(
        "{DOCKER} service create --detach --no-resolve-image --name web --env KEY={PASSWORD} \
         --stop-signal KILL --mount type=bind,src=/run/docker.sock,dst=/docker.sock {image} sleep 1000"
    );
    cluster.sh(1, &["sh", "-c", &create])?;
    says(cluster, 1, "weft service ls", &["REPLICAS", "0/1"])?;
    says(cluster, 1, "weft service inspect web", &[PENDING, "pause"])?;
    says(cluster, 1, "weft status", &["0 of 1 running", PENDING])?;
    says(cluster, 1, "weft doctor --format json", &[PENDING])?;
    says(cluster, 1, EVENTS, &["task web.1 created", PENDING])?;
    let warning = r#"weft_service_task_warnings{service="web"} 1"#;
    says(cluster, 1, METRICS, &[warning])
}

fn running(cluster: &Cluster) -> Result<()> {
    cluster.weft(1, "node update h2 --availability active")?;
    says(
        cluster,
        1,
        EVENTS,
        &["is running on h2", "web warning cleared"],
    )?;
    let inspect = "weft service inspect web --format table";
    says(
        cluster,
        1,
        inspect,
        &["1/1", "web.1  h2    running  running"],
    )?;
    says(cluster, 2, inspect, &["on a manager"])?;
    let replicas = r#"weft_service_replicas{service="web",count="running"} 1"#;
    says(cluster, 1, METRICS, &[replicas])
}

/// The host has no endpoints, so only the socket needs the data-plane process.
fn socket_survives(cluster: &Cluster) -> Result<()> {
    let process = |former| {
        eventually("a data-plane process runs", || {
            let pid = cluster.api(2)?.status()?.dataplane.map(|it| it.pid);
            pid.filter(|pid| Some(*pid) != former).context("none")
        })
    };
    let task = cluster.sh(
        2,
        &[
            "sh",
            "-c",
            "docker inspect -f {{.State.Pid}} $(docker ps -q)",
        ],
    )?;
    let first = process(None)?;
    cluster.sh(2, &["sh", "-c", &format!("kill -KILL {first}")])?;
    process(Some(first))?;
    cluster.host(2)?.kill_agent()?;
    cluster.start_agent(2)?;
    let ps = format!(
        "docker --host unix:///proc/{}/root/docker.sock ps",
        task.trim()
    );
    says(cluster, 2, &ps, &["web.1."])
}

/// Waits until shell commands print each of `words`, but not the password.
fn says(cluster: &Cluster, host: usize, script: &str, words: &[&str]) -> Result<()> {
    let said = eventually(&format!("`{script}` says {words:?}"), || {
        let said = cluster.sh(host, &["timeout", "60", "sh", "-ec", script])?;
        ensure!(words.iter().all(|word| said.contains(word)), "{said}");
        Ok(said)
    })?;
    ensure!(!said.contains(PASSWORD), "{said}");
    Ok(())
}
