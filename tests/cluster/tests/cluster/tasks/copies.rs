//! The bytes that images take on links and disks. The hosts have the stores of [`super::images`].

use anyhow::{Result, ensure};
use serde_json::json;

use super::images::{build, build_padded, copy_of, create, runs, stores_are_mixed};
use super::swarm::{CREATE, ENGINE, Swarm, steps};

cases![images_spare_links_and_disks];

const BASE_BYTES: usize = 8_000_000;

fn images_spare_links_and_disks() -> Result<()> {
    Swarm::test(
        3,
        4,
        steps![
            stores_are_mixed,
            full_disks_are_named,
            only_new_layers_travel,
            program_releases_only_on_purpose,
            each_platform_is_pinned,
            prune_spares_names_and_rollbacks,
        ],
    )
}

fn received(swarm: &Swarm) -> Result<Vec<usize>> {
    let script = r#"awk '$1 == "eth0:" { print $2 }' /proc/net/dev"#;
    (1..=4)
        .map(|host| Ok(swarm.on(host, script)?.parse()?))
        .collect()
}

fn only_new_layers_travel(swarm: &Swarm) -> Result<()> {
    for builder in [1, 3] {
        let name = format!("layered{builder}");
        build_padded(swarm, builder, "base", "0", BASE_BYTES)?;
        let create = format!("{CREATE} --name {name} --mode global --update-parallelism 0 {name}");
        let update = format!("docker service update --detach --image {name} {name}");
        let mut before = Vec::new();
        for (release, command) in [("1", create), ("2", update)] {
            before = received(swarm)?;
            let script = format!(
                "cd app; echo {release} >release; printf 'FROM base\\nCOPY release /\\n' >Dockerfile
                docker build --tag {name} .; {command}"
            );
            swarm.on(builder, &script)?;
            for host in 1..=4 {
                swarm.until(
                    1,
                    &format!("docker exec {name}.h{host} cat /release"),
                    release,
                )?;
            }
        }
        let after = received(swarm)?;
        let mut growth = after
            .iter()
            .zip(&before)
            .map(|(after, before)| after - before);
        ensure!(
            growth.all(|bytes| bytes < BASE_BYTES / 2),
            "{before:?} {after:?}"
        );
        swarm.remove(&name)?;
    }
    Ok(())
}

fn program_releases_only_on_purpose(swarm: &Swarm) -> Result<()> {
    build(swarm, 1, "panel", "1")?;
    swarm.on(1, &format!("{CREATE} --name panel --replicas 0 panel"))?;
    for (release, force_update, asks, is_release) in [
        ("2", 0, false, false),
        ("3", 1, false, true),
        ("4", 1, true, true),
    ] {
        build(swarm, 1, "panel", release)?;
        let (former, mut service) = (copy_of(swarm, "panel")?, swarm.get("/services/panel")?);
        let task = &mut service["Spec"]["TaskTemplate"];
        ensure!(task["ContainerSpec"]["Image"] == "panel:latest", "{task}");
        task["ContainerSpec"]["Env"] = json!([format!("RELEASE={release}")]);
        task["ForceUpdate"] = force_update.into();
        if asks {
            swarm.get("/distribution/panel/json")?;
        }
        let route = format!(
            "POST /services/panel/update?version={}",
            service["Version"]["Index"]
        );
        ensure!(swarm.request(1, &route, &service["Spec"].to_string())?.0 == 200);
        ensure!(
            (copy_of(swarm, "panel")? != former) == is_release,
            "{release}"
        );
    }
    swarm.remove("panel")
}

fn each_platform_is_pinned(swarm: &Swarm) -> Result<()> {
    std::fs::write(
        swarm.file(3, "/run/platforms.py")?,
        include_str!("files/platforms.py"),
    )?;
    let native = swarm.on(3, "docker version -f {{.Server.Arch}}")?;
    swarm.on(
        3,
        &format!("/usr/bin/python3 platforms.py 386 {native} s390x | docker load"),
    )?;
    for host in [1, 3, 4] {
        let name = format!("multi{host}");
        create(swarm, 3, &name, host, "multi")?;
        swarm.until(
            1,
            &format!("docker exec {name} sh -c 'echo $PAGE'"),
            &native,
        )?;
    }
    let copies = copy_of(swarm, "multi1")?;
    ensure!(copies.lines().count() == 3, "{copies}");
    for copy in copies.lines() {
        swarm.until(2, &format!("ls {copy} | wc -l"), "2")?;
    }
    swarm.remove("multi1 multi3 multi4")
}

/// Leaves Docker's disk this many bytes.
fn leave_room(swarm: &Swarm, host: usize, bytes: usize) -> Result<()> {
    let size = format!("$(($(df -B1 --output=used /run | tail -n 1) + {bytes}))");
    swarm
        .on(
            host,
            &format!("mount --options-mode ignore -o remount,size={size} /run"),
        )
        .map(drop)
}

/// Runs first: the cleanup after another step would make room.
fn full_disks_are_named(swarm: &Swarm) -> Result<()> {
    build_padded(swarm, 2, "tight", "1", BASE_BYTES)?;
    [2, 4]
        .into_iter()
        .try_for_each(|host| leave_room(swarm, host, BASE_BYTES / 2))?;
    let before = received(swarm)?[3];
    let said = swarm.on(
        2,
        &format!("{CREATE} --name tight --constraint node.hostname==h4 tight 2>&1"),
    )?;
    ensure!(said.contains("not safe from pruning"), "{said}");
    swarm.until_explains("tight", &["h2: it needs", "free disk space"])?;
    leave_room(swarm, 2, 1 << 30)?;
    swarm.until_explains(
        "tight",
        &["this node cannot store it", "/run/docker/containerd"],
    )?;
    ensure!(received(swarm)?[3] - before < BASE_BYTES / 4);
    leave_room(swarm, 4, 1 << 30)?;
    runs(swarm, "tight", 1, "1")?;
    for host in [2, 4] {
        swarm.prints(host, "grep -c 'no space left' docker/log || true", "0")?;
    }
    swarm.remove("tight")
}

fn prune_spares_names_and_rollbacks(swarm: &Swarm) -> Result<()> {
    let prune = format!("{ENGINE} system prune --all --force");
    for host in [1, 3] {
        let [app, job] = ["app", "job"].map(|name| format!("{name}{host}"));
        build(swarm, host, &app, "1")?;
        create(swarm, host, &app, host, &app)?;
        build(swarm, host, &app, "2")?;
        swarm.on(
            host,
            &format!("docker service update --detach --image {app} {app}"),
        )?;
        runs(swarm, &app, 1, "2")?;
        build(swarm, host, &job, "nightly")?;
        swarm.on(
            host,
            &format!("{CREATE} --name {job} --replicas 0 {job}; {prune}"),
        )?;
        swarm.prints(
            host,
            &format!("docker run --rm --pull never {app} cat /release"),
            "2",
        )?;
        swarm.on(
            2,
            &format!(
                "docker service rollback --detach {app}; docker service scale --detach {job}=1"
            ),
        )?;
        runs(swarm, &app, 1, "1")?;
        runs(swarm, &job, 1, "nightly")?;
    }
    Ok(())
}
