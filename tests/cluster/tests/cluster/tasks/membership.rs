//! Steps that run `docker swarm` on weft's socket.

use anyhow::{Result, ensure};

use super::swarm::Swarm;

const STATE: &str = "docker info --format {{.Swarm.LocalNodeState}}";

pub(super) fn last_manager_stays(swarm: &Swarm) -> Result<()> {
    for remedy in ["docker --context default swarm leave", "'weft leave'"] {
        swarm.fails(1, "docker swarm leave --force", remedy)?;
    }
    swarm.fails(1, "docker swarm init", "already part of a swarm")?;
    swarm.prints(1, STATE, "active")
}

pub(super) fn cluster_settings(swarm: &Swarm) -> Result<()> {
    let tokens = || swarm.on(1, "weft token -q worker; weft token -q manager");
    let before = tokens()?;
    let worker = swarm.on(1, "docker swarm join-token -q --rotate worker")?;
    let manager = before.lines().nth(1).unwrap_or_default();
    ensure!(!before.contains(&worker) && tokens()? == format!("{worker}\n{manager}"));
    for flag in ["--task-history-limit", "--max-snapshots"] {
        swarm.fails(1, &format!("docker swarm update --autolock {flag} 9"), flag)?;
    }
    swarm.fails(1, "docker swarm unlock-key", "no unlock key")?;

    let first = swarm.on(
        1,
        "docker swarm update --autolock >/dev/null; docker swarm unlock-key -q",
    )?;
    let key = swarm.on(1, "docker swarm unlock-key -q --rotate")?;
    ensure!(
        key.starts_with("WFKEY-") && key != first,
        "{first} became {key}"
    );
    swarm.host(1)?.stop_agent()?;
    swarm.start_agent(1)?;
    swarm.prints(1, STATE, "locked")?;
    swarm.fails(1, "docker swarm leave --force", "locked")?;
    swarm.on(1, &format!("echo {key} | docker swarm unlock"))?;
    swarm.until_ready()?;
    swarm.on(1, "docker swarm update --autolock=false")?;
    swarm.fails(1, "docker swarm unlock-key", "no unlock key")?;

    let root = swarm.on(1, "docker swarm ca")?;
    let rotated = swarm.on(1, "docker swarm ca --rotate --quiet")?;
    ensure!(root.contains("CERTIFICATE") && rotated != root, "{rotated}");
    Ok(())
}

pub(super) fn host_joins_and_leaves(swarm: &Swarm) -> Result<()> {
    swarm.on(2, "docker swarm leave")?;
    swarm.prints(2, STATE, "inactive")?;
    swarm.fails(2, "docker swarm leave", "not part of a swarm")?;
    swarm.fails(
        2,
        "docker swarm init --dispatcher-heartbeat 9s",
        "--dispatcher-heartbeat",
    )?;
    let init = "docker swarm init --advertise-addr eth0 --data-path-port 14789 --default-addr-pool 10.64.0.0/12";
    ensure!(swarm.on(2, init)?.contains("--token WFTKN-"));
    let settings =
        "docker info --format '{{.Swarm.Cluster.DataPathPort}} {{.Swarm.Cluster.DefaultAddrPool}}'";
    swarm.prints(2, settings, "14789 [10.64.0.0/12]")?;
    swarm.weft(2, "leave --force")?;

    let join = swarm.on(1, "docker swarm join-token manager | grep 'swarm join'")?;
    swarm.prints(2, &join, "This node joined a swarm as a manager.")?;
    let id = swarm.on(2, "docker info --format {{.Swarm.NodeID}}")?;
    let (node, cluster) = (swarm.get(&format!("/nodes/{id}"))?, swarm.get("/swarm")?);
    ensure!(
        node["CreatedAt"].as_str() > cluster["CreatedAt"].as_str(),
        "{node}"
    );
    swarm.fails(2, "docker swarm leave", "--force")?;
    swarm.on(2, "docker swarm leave --force")?;
    swarm.on(1, "docker node update --label-add alone=yes h1")?;
    Ok(())
}
