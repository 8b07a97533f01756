//! Images that are built on a manager, without a registry. h1 and h2 have the classic image store, h3 and the worker h4
//! have containerd's.

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use serde_json::json;
use weft_cluster_tests::cluster::Running;
use weft_cluster_tests::eventually;

use super::swarm::{CREATE, ENGINE, IMAGE, START, Swarm, hosts, steps};
use crate::containers::docker_host::daemon;

cases![built_images_reach_all_nodes];

pub(super) const CONTAINERD: &str = "--feature containerd-snapshotter --storage-driver native";
/// Stands in for Docker Hub on a host that runs `files/registry.py`.
const MIRROR: &str = "--registry-mirror http://127.0.0.1:5000";
const DEPLOY: &str = "docker stack deploy --compose-file stack.yml shop";
const TAGS: &str = "docker images --format {{.Repository}}:{{.Tag}}";

fn built_images_reach_all_nodes() -> Result<()> {
    Swarm::test(
        3,
        4,
        steps![
            stores_are_mixed,
            all_copies_are_lost,
            unneeded_image_is_left,
            stack_runs_on_all_hosts,
            only_a_new_build_rolls_the_service,
            rollback_returns_to_the_former_image,
            first_pin_waits_for_a_change,
            other_content_is_refused,
            other_architecture_gets_no_task,
            pulled_images_are_not_pinned,
            layer_is_sent_in_its_stored_form,
            digest_outlasts_its_registry,
            slow_transfer_changes_its_source,
            unneeded_image_is_removed,
            doctor_reports_the_missing_copy,
            images_outlast_their_builder,
        ],
    )
}

fn start_docker(swarm: &Swarm, host: usize) -> Result<()> {
    let store = if host >= 3 { CONTAINERD } else { "" };
    daemon(swarm, host, format!("{START} {MIRROR} {store}").trim())
}

pub(super) fn stores_are_mixed(swarm: &Swarm) -> Result<()> {
    for host in 2..=4 {
        daemon(swarm, host, "stop")?;
        start_docker(swarm, host)?;
    }
    for host in [3, 4] {
        swarm.on(
            host,
            &format!("docker import --change 'CMD [\"/bin/serve\"]' box.tar {IMAGE}"),
        )?;
        swarm.until_says(host, "docker info", &["io.containerd.snapshotter"])?;
    }
    swarm.until_ready()
}

/// Builds an image whose file `/release` has this text, and that has `/padding` with this many random bytes.
pub(super) fn build_padded(
    swarm: &Swarm,
    host: usize,
    name: &str,
    release: &str,
    bytes: usize,
) -> Result<()> {
    let script = format!(
        "mkdir -p app; cd app; echo {release} >release; head -c {bytes} /dev/urandom >padding
        printf 'FROM {IMAGE}\\nCOPY release padding /\\nLABEL name={name}\\n' >Dockerfile; docker build --tag {name} ."
    );
    swarm.on(host, &script).map(drop)
}

pub(super) fn build(swarm: &Swarm, host: usize, name: &str, release: &str) -> Result<()> {
    build_padded(swarm, host, name, release, 0)
}

/// Creates a service through one manager, for one host.
pub(super) fn create(
    swarm: &Swarm,
    manager: usize,
    name: &str,
    host: usize,
    image: &str,
) -> Result<()> {
    let options = format!("--name {name} --constraint node.hostname==h{host}");
    swarm
        .on(manager, &format!("{CREATE} {options} {image}"))
        .map(drop)
}

/// Waits until the first tasks of a service have this release.
pub(super) fn runs(swarm: &Swarm, service: &str, slots: usize, release: &str) -> Result<()> {
    let script =
        format!("for slot in $(seq {slots}); do docker exec {service}.$slot cat /release; done");
    swarm.until(1, &script, &vec![release; slots].join("\n"))
}

/// Waits until a host has this many of weft's tags for an image, and returns them.
fn has_tags(swarm: &Swarm, host: usize, name: &str, count: usize) -> Result<String> {
    let tags = format!("{TAGS} | grep ^weft.internal/{name}:");
    swarm.until(host, &format!("{tags} | wc -l"), &count.to_string())?;
    swarm.on(host, &format!("{tags} || true"))
}

/// Returns the directory of a service's current build on each manager.
pub(super) fn copy_of(swarm: &Swarm, service: &str) -> Result<String> {
    let inspect =
        format!("weft service inspect --format json {service} | grep -o 'sha256:[0-9a-f]*'");
    let digest = eventually("the service has a pin", || swarm.on(1, &inspect))?;
    Ok(digest.replace("sha256:", "/var/lib/weft/images/"))
}

/// Waits until a manager has the configuration and both layers of a service's build, and returns their directory.
pub(super) fn has_copy(swarm: &Swarm, host: usize, service: &str) -> Result<String> {
    let copy = copy_of(swarm, service)?;
    swarm.until(host, &format!("ls {copy} | wc -l"), "3")?;
    Ok(copy)
}

fn has_no_pin(swarm: &Swarm, manager: usize, service: &str) -> Result<()> {
    let inspect = format!("weft service inspect --format json {service}");
    swarm.until_says(manager, &inspect, &[r#""pin": null"#])
}

/// Removes a service's build from the files of these managers.
pub(super) fn lose_copies(swarm: &Swarm, hosts: &[usize], service: &str) -> Result<()> {
    let copies: Result<Vec<_>> = hosts
        .iter()
        .map(|host| has_copy(swarm, *host, service))
        .collect();
    for (host, copy) in hosts.iter().zip(copies?) {
        swarm.on(*host, &format!("rm -r {copy}"))?;
    }
    Ok(())
}

/// The warning needs two attempts, for which the following steps leave time.
fn all_copies_are_lost(swarm: &Swarm) -> Result<()> {
    build(swarm, 2, "lost", "1")?;
    swarm.on(2, &format!("{CREATE} --name lost --replicas 0 lost"))?;
    swarm.on(2, "docker rmi lost")?;
    lose_copies(swarm, &[1, 2, 3], "lost")
}

fn doctor_reports_the_missing_copy(swarm: &Swarm) -> Result<()> {
    let doctor = "weft doctor || true";
    let words = ["image lost", "no other node has it", "deploy again"];
    for host in [3, 1] {
        swarm.until_says(host, doctor, &words)?;
    }
    build(swarm, 1, "lost", "2")?;
    swarm.update("lost", "--image lost")?;
    swarm.until(1, "weft doctor | grep -c 'image lost' || true", "0")?;
    swarm.remove("lost")
}

/// Its removal takes a minute, which the following steps use.
fn unneeded_image_is_left(swarm: &Swarm) -> Result<()> {
    build(swarm, 2, "old", "1")?;
    swarm.on(2, "docker inspect -f {{.Id}} old >old.id")?;
    create(swarm, 2, "old", 4, "old")?;
    runs(swarm, "old", 1, "1")?;
    has_tags(swarm, 4, "old", 1)?;
    for host in 1..=3 {
        swarm.on(
            host,
            &format!("ln -s {} old.copy", has_copy(swarm, host, "old")?),
        )?;
    }
    create(swarm, 2, "older", 1, "old")?;
    runs(swarm, "older", 1, "1")?;
    // A copy stays weft's when it gets a second name.
    swarm.on(2, "docker tag old alias")?;
    create(swarm, 2, "alias", 1, "alias")?;
    runs(swarm, "alias", 1, "1")?;
    build(swarm, 2, "pruned", "1")?;
    swarm.on(
        2,
        &format!("{CREATE} --name pruned --replicas 0 pruned; docker rmi pruned"),
    )?;
    swarm.remove("pruned old older alias")
}

fn stack_runs_on_all_hosts(swarm: &Swarm) -> Result<()> {
    for host in [1, 2] {
        std::fs::write(
            swarm.file(host, "/run/stack.yml")?,
            include_str!("files/shop.yml"),
        )?;
    }
    // A host's own image of that name neither runs nor changes.
    build(swarm, 4, "shop/app", "own")?;
    build(swarm, 2, "shop/app", "1")?;
    swarm.prints(2, &format!("{DEPLOY} 2>&1 | grep -c registry || true"), "0")?;
    ensure!(hosts(&swarm.running::<4>("shop_app")?) == [1, 2, 3, 4]);
    runs(swarm, "shop_app", 4, "1")?;
    swarm.has_terminal(2, "shop_app.2")?;
    swarm.until_says(1, "docker ps", &["weft.internal/shop/app:"])?;
    swarm.prints(4, "docker run --rm shop/app cat /release", "own")?;
    let shown = "docker service inspect -f {{.Spec.TaskTemplate.ContainerSpec.Image}} shop_app";
    swarm.prints(1, shown, "shop/app:latest")
}

fn only_a_new_build_rolls_the_service(swarm: &Swarm) -> Result<()> {
    let tasks = swarm.running::<4>("shop_app")?;
    swarm.on(2, DEPLOY)?;
    // This manager has not built it.
    swarm.on(1, DEPLOY)?;
    build(swarm, 2, "shop/app", "2")?;
    swarm.until_says(
        2,
        "docker service scale --detach shop_app=5 2>&1",
        &["another build"],
    )?;
    runs(swarm, "shop_app", 5, "1")?;
    tasks.iter().try_for_each(|task| swarm.is_alive(task))?;
    swarm.on(2, &format!("{DEPLOY} --resolve-image never"))?;
    swarm.replaced::<4>("shop_app", &tasks)?;
    swarm.until(1, "for id in $(docker service ps -qf desired-state=running shop_app); do
        docker exec $(docker inspect -f {{.Status.ContainerStatus.ContainerID}} $id) cat /release; done | uniq", "2")?;
    swarm.until_says(
        1,
        "weft service inspect --format table shop_app",
        &["Pinned build", "from h2 at 20"],
    )?;
    swarm.until_says(
        1,
        "weft events --since 1h --until now",
        &["pinned image", "from h2 at 20"],
    )
}

fn rollback_returns_to_the_former_image(swarm: &Swarm) -> Result<()> {
    swarm.on(1, "docker service rm shop_app")?;
    swarm.on(2, DEPLOY)?;
    runs(swarm, "shop_app", 4, "2")?;
    build(swarm, 2, "shop/app", "3")?;
    swarm.on(
        2,
        "docker service update --detach --image shop/app shop_app; docker image prune --force --filter label=name=shop/app",
    )?;
    runs(swarm, "shop_app", 4, "3")?;
    swarm.on(1, "docker service rollback --detach shop_app")?;
    runs(swarm, "shop_app", 4, "2")?;

    build(swarm, 1, "stale", "1")?;
    build(swarm, 2, "stale", "2")?;
    swarm.on(2, &format!("{CREATE} --name stale --replicas 0 stale"))?;
    let newer = copy_of(swarm, "stale")?;
    let said = swarm.on(1, "docker service update --detach --force stale 2>&1")?;
    ensure!(said.contains("is older than"), "{said}");
    ensure!(copy_of(swarm, "stale")? == newer);
    swarm.remove("stale")
}

/// For services from Swarm and from 0.3.0.
fn first_pin_waits_for_a_change(swarm: &Swarm) -> Result<()> {
    build(swarm, 1, "moved", "1")?;
    let placement = json!({"Constraints": ["node.hostname==h1"]});
    let template = json!({"ContainerSpec": {"Image": "moved:latest"}, "Placement": placement});
    let spec = json!({"Name": "moved", "TaskTemplate": template}).to_string();
    let created = swarm.request(1, "POST /services/create?keepPin=1", &spec)?;
    ensure!(created.0 == 201, "{created:?}");
    let tasks = swarm.running::<1>("moved")?;
    swarm.update("moved", "--image moved")?;
    has_no_pin(swarm, 1, "moved")?;
    swarm.still_runs("moved", &tasks)?;
    build(swarm, 1, "moved", "2")?;
    swarm.update("moved", "--image moved")?;
    runs(swarm, "moved", 1, "2")?;
    swarm.remove("moved")
}

fn other_content_is_refused(swarm: &Swarm) -> Result<()> {
    build(swarm, 3, "pinned", "right")?;
    create(swarm, 3, "first", 4, "pinned")?;
    runs(swarm, "first", 1, "right")?;
    let tag = has_tags(swarm, 4, "pinned", 1)?;
    build(swarm, 4, &tag, "forged")?;
    // Only the worker offers it for now.
    swarm.on(3, "docker rmi pinned")?;
    let copy = has_copy(swarm, 3, "first")?;
    swarm.on(3, &format!("cp -r {copy} hidden"))?;
    lose_copies(swarm, &[1, 2, 3], "first")?;
    create(swarm, 1, "second", 1, "pinned")?;
    swarm.until_explains(
        "second",
        &["h4: it sent other content than the pinned image"],
    )?;
    has_tags(swarm, 1, "pinned", 0)?;
    swarm.until_says(
        1,
        "weft events --since 1h --until now",
        &["node h4 changed: its image pinned"],
    )?;
    swarm.on(3, &format!("mkdir -p {copy}; cp -n hidden/* {copy}"))?;
    runs(swarm, "second", 1, "right")?;
    swarm.remove("first second")
}

fn other_architecture_gets_no_task(swarm: &Swarm) -> Result<()> {
    swarm.on(1, "docker import --platform linux/s390x box.tar foreign")?;
    build(swarm, 4, "foreign", "own")?;
    create(swarm, 1, "foreign", 4, "foreign")?;
    swarm.until_explains("foreign", &["built for another architecture"])?;
    swarm.create("everywhere", "--mode global --constraint node.hostname==h1")?;
    swarm.fails(
        1,
        "docker service update --detach --image foreign everywhere",
        "built for s390x",
    )?;
    swarm.remove("foreign everywhere")
}

fn pulled_images_are_not_pinned(swarm: &Swarm) -> Result<()> {
    for host in [2, 3] {
        let hub = registry(swarm, host)?;
        swarm.on(host, "docker pull public")?;
        create(swarm, host, "public", host, "public")?;
        swarm.running::<1>("public")?;
        has_no_pin(swarm, host, "public")?;
        swarm.remove("public")?;
        hub.stop(Signal::SIGTERM)?;
        // Without a way to the registry, operators load such images.
        swarm.on(host, "docker tag public loaded; docker save loaded >saved; docker rmi --force public loaded; docker load <saved")?;
        create(swarm, host, "loaded", 4, "loaded")?;
        swarm.running::<1>("loaded")?;
        swarm.remove("loaded")?;
    }
    Ok(())
}

fn layer_is_sent_in_its_stored_form(swarm: &Swarm) -> Result<()> {
    let _registry = registry(swarm, 3)?;
    let image = "127.0.0.1:5000/partial";
    swarm.on(
        3,
        &format!("docker import box.tar base; docker pull {image}; docker tag {image} partial"),
    )?;
    create(swarm, 3, "partial", 1, "partial")?;
    swarm.running::<1>("partial")?;
    swarm.remove("partial")
}

fn registry(swarm: &Swarm, host: usize) -> Result<Running> {
    // containerd does not download a layer that it has unpacked already, and then cannot save the image.
    swarm.on(host, "date +%N >box/unique; tar -C box -cf box.tar .")?;
    let running = swarm.spawn(
        host,
        &["/usr/bin/python3", "-c", include_str!("files/registry.py")],
    )?;
    swarm.until_says(host, "ss -ltn", &["127.0.0.1:5000"])?;
    Ok(running)
}

/// A manager with the classic store vouches for the digest. A worker proves it.
fn digest_outlasts_its_registry(swarm: &Swarm) -> Result<()> {
    for (source, host) in [(2, 4), (4, 1)] {
        let (registry, image) = (
            registry(swarm, source)?,
            format!("127.0.0.1:5000/from{source}"),
        );
        let digest = swarm.on(
            source,
            &format!("docker pull {image} >pulled; sed -n 's/^Digest: //p' pulled"),
        )?;
        create(
            swarm,
            1,
            "digest",
            host,
            &format!("{image}:latest@{digest}"),
        )?;
        swarm.running::<1>("digest")?;
        has_tags(swarm, host, &format!("from{source}"), 1)?;
        swarm.remove("digest")?;
        registry.stop(Signal::SIGTERM)?;
    }
    Ok(())
}

fn slow_transfer_changes_its_source(swarm: &Swarm) -> Result<()> {
    build_padded(swarm, 2, "large", "1", 12_000_000)?;
    swarm.on(
        2,
        &format!("{CREATE} --name large --replicas 0 --constraint node.hostname==h4 large"),
    )?;
    (1..=3).try_for_each(|host| has_copy(swarm, host, "large").map(drop))?;
    has_tags(swarm, 4, "large", 0)?;
    for host in 1..=3 {
        swarm.on(
            host,
            "tc qdisc add dev eth0 root tbf rate 12mbit burst 32k limit 8m",
        )?;
    }
    swarm.on(1, "docker service scale --detach large=1")?;
    let progress = "docker service ps --format {{.Error}} large | sed -n 's/.*image [1-9][0-9]*% of .* from h//p' | tr -cd 0-9 | grep .";
    let source: usize = eventually("the task shows its progress", || {
        Ok(swarm.on(1, progress)?.parse()?)
    })?;
    swarm.prints(1, "weft status | grep -c 'task large' || true", "0")?;
    swarm.host(source)?.kill_agent()?;
    swarm.until_says(4, "docker ps", &["weft.internal/large"])?;
    let partial_files = "ls docker/containerd/root/io.containerd.content.v1.content/ingest";
    swarm.until(4, partial_files, "")?;
    swarm.start_agent(source)?;
    runs(swarm, "large", 1, "1")?;
    (1..=3).try_for_each(|host| swarm.on(host, "tc qdisc del dev eth0 root").map(drop))?;
    swarm.remove("large")?;
    swarm.until_ready()
}

fn unneeded_image_is_removed(swarm: &Swarm) -> Result<()> {
    for name in ["old", "alias"] {
        (1..=4).try_for_each(|host| has_tags(swarm, host, name, 0).map(drop))?;
    }
    (1..=3).try_for_each(|host| swarm.until(host, "test ! -e old.copy", ""))?;
    // The last copy of a removed service waits for a new deployment.
    create(swarm, 1, "pruned", 4, "pruned")?;
    runs(swarm, "pruned", 1, "1")?;
    let id = swarm.on(2, "cat old.id")?;
    swarm.fails(1, &format!("{ENGINE} image inspect {id}"), "No such image")?;
    // weft has not created the builder's image.
    swarm.prints(2, &format!("docker run --rm {id} cat /release"), "1")
}

fn images_outlast_their_builder(swarm: &Swarm) -> Result<()> {
    // No other node runs these two builds.
    build(swarm, 2, "lone", "1")?;
    swarm.on(2, "docker node update --label-add lone=1 h2")?;
    swarm.on(
        2,
        &format!("{CREATE} --name lone --constraint node.labels.lone==1 lone"),
    )?;
    runs(swarm, "lone", 1, "1")?;
    has_copy(swarm, 1, "lone")?;
    build(swarm, 2, "lone", "2")?;
    swarm.on(2, "docker service update --detach --image lone lone")?;
    runs(swarm, "lone", 1, "2")?;
    has_copy(swarm, 1, "lone")?;

    swarm.host(2)?.kill_agent()?;
    daemon(swarm, 2, "kill")?;
    swarm.until(1, "docker node update --label-add lone=1 h4", "h4")?;
    runs(swarm, "lone", 1, "2")?;
    swarm.on(1, "docker service rollback --detach lone")?;
    runs(swarm, "lone", 1, "1")?;
    runs(swarm, "shop_app", 4, "2")
}
