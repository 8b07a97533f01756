//! Anonymous volumes and bound files, which hold a slot once a task has changed them.

use serde_json::{Value, json};
use weft_model::workload::{Found, Task};
use weft_model::{Availability, NodeStatus};

use super::volumes::{lose, remove, reschedule, says};
use super::world::*;

fn start_first() -> (&'static str, Value) {
    ("UpdateConfig", json!({"Order": "start-first"}))
}

/// Runs service 1 on h1 of two nodes, and returns its anonymous volumes.
fn changed(fields: &[(&str, Value)]) -> (World, Vec<String>) {
    let mut world = World::new(2);
    world.deploy("av", 1, fields);
    world.write_all();
    let volumes = world.anonymous();
    (world, volumes)
}

#[test]
fn unchanged_mounts_hold_nothing() {
    let mut world = World::new(2);
    world.deploy("av", 1, &[mount("/nginx.conf")]);
    let first = world.anonymous();
    world.deploy("bv", 1, &[mount("/nginx.conf")]);
    assert_ne!(world.anonymous(), first);
    world.set_status(1, NodeStatus::Down);
    world.wait(15_000);
    assert_eq!(world.serving(), "bv2");
    assert_eq!(world.inventory().entries(), []);
}

#[test]
fn changed_volume_outlives_its_tasks() {
    for fields in [vec![], vec![mount("")]] {
        let (mut world, volumes) = changed(&fields);
        world.crash();
        assert_eq!(world.anonymous(), volumes);
        world.deploy("bv", 1, &fields);
        assert_eq!(world.anonymous(), volumes);
        world.deploy("bv", 0, &fields);
        let node = world.state.view().nodes.values().next().unwrap();
        assert!(world.inventory().needed_on(node).contains(&volumes[0]));
        world.deploy("bv", 1, &fields);
        remove(&mut world, 1);
        world.deploy("cv", 1, &fields);
        assert_eq!(
            (world.serving(), world.anonymous()),
            ("cv1".to_owned(), volumes)
        );
    }
}

#[test]
fn prune_after_a_removal_lets_a_service_start_afresh() {
    let (mut world, volumes) = changed(&[]);
    remove(&mut world, 1);
    let node = world.state.view().nodes.values().next().unwrap();
    assert!(world.inventory().needed_on(node).is_empty());
    world.put(1, &volumes[0], Found::Missing);
    world.settle();
    world.deploy("av", 1, &[]);
    assert!(world.anonymous().len() == 1 && world.anonymous() != volumes);
}

#[test]
fn changed_mounts_wait_for_their_host() {
    for (image, fields, words) in [
        (
            "av",
            vec![],
            ["anonymous volume at /var/db", "weft.reschedule=always"],
        ),
        (
            "a",
            vec![mount("/acme.json")],
            ["changed file /acme.json", ":ro"],
        ),
    ] {
        let mut world = World::new(2);
        world.deploy(image, 1, &fields);
        world.write_all();
        world.crash();
        lose(&mut world, 1);
        assert_eq!(world.serving(), "");
        says(&world, &words);
        world.deploy(image, 1, &[&fields[..], &[reschedule("always")]].concat());
        assert_eq!(world.serving(), format!("{image}2"));
    }
}

#[test]
fn read_only_is_no_way_out_beside_a_volume() {
    let (mut world, _) = changed(&[mount("/srv/conf")]);
    lose(&mut world, 1);
    says(
        &world,
        &["path /srv/conf and the anonymous volume at /var/db"],
    );
    assert!(!world.problems().contains(":ro"));
}

#[test]
fn write_during_the_stop_reaches_the_successor() {
    let mut world = World::new(2);
    world.writes_at_stop = true;
    world.deploy("av", 1, &[]);
    let volumes = world.anonymous();
    world.deploy("bv", 1, &[]);
    world.wait(60_000);
    assert_eq!((world.anonymous(), world.update()), (volumes, "completed"));
}

#[test]
fn write_during_a_drain_recalls_the_successor() {
    for (image, fields) in [("av", vec![]), ("a", vec![mount("/acme.json")])] {
        let mut world = World::new(2);
        world.writes_at_stop = true;
        world.deploy(image, 1, &fields);
        world.set_availability(1, Availability::Drain);
        world.settle();
        assert_eq!(world.serving(), "");
        world.set_availability(1, Availability::Active);
        world.settle();
        assert_eq!(world.serving(), format!("{image}1"));
    }
}

#[test]
fn changed_volume_forces_stop_first() {
    let (mut world, volumes) = changed(&[start_first()]);
    world.define(definition(1, &spec("bv", 1, &[start_first()])));
    while world.step() {
        let runs = |task: &Task| task.status.has_started && !task.status.state.has_ended();
        assert!(world.tasks(runs).len() <= 1);
    }
    assert_eq!(
        (world.serving(), world.anonymous()),
        ("bv1".to_owned(), volumes)
    );
}

fn is_spared(world: &World, volume: &str) -> bool {
    let node = world.state.view().nodes.values().next().unwrap();
    world.inventory().needed_on(node).contains(volume)
}

#[test]
fn volume_returns_with_the_release_that_has_it() {
    let (key, mut named) = mount("data");
    named[0]["Target"] = "/var/db".into();
    for (image, fields) in [("b", vec![]), ("bv", vec![(key, named)])] {
        let (mut world, volumes) = changed(&[]);
        world.deploy(image, 1, &fields);
        assert!(world.anonymous().is_empty() && is_spared(&world, &volumes[0]));
        says(&world, &["runs without the files", &volumes[0]]);
        world.set_availability(1, Availability::Drain);
        world.settle();
        world.set_availability(1, Availability::Active);
        world.deploy("av", 1, &[]);
        assert_eq!(
            (world.anonymous(), world.problems()),
            (volumes, String::new())
        );
    }
}

#[test]
fn deleting_an_unused_volume_frees_its_slot() {
    let (mut world, volumes) = changed(&[]);
    world.deploy("b", 1, &[]);
    world.put(1, &volumes[0], Found::Missing);
    world.settle();
    assert_eq!(
        (world.problems(), world.inventory().entries()),
        (String::new(), vec![])
    );
    lose(&mut world, 1);
    assert_eq!(world.serving(), "b2");
}

#[test]
fn write_after_the_successors_start_returns_to_the_slot() {
    let mut world = World::new(1);
    world.writes_at_stop = true;
    world.deploy("av", 1, &[start_first()]);
    let first = world.anonymous();
    for image in ["bv", "cv"] {
        world.deploy(image, 1, &[start_first()]);
        assert_eq!(world.anonymous(), first);
        assert_eq!(world.serving(), format!("{image}1"));
    }
    // The task in between has saved its files too.
    says(&world, &["runs without the files"]);
    assert!(!world.problems().contains(&first[0]));
}

#[test]
fn each_slot_has_its_own_volume() {
    for mode in [
        json!({"Replicated": {"Replicas": 3}}),
        json!({"Global": {}}),
    ] {
        let mut world = World::new(2);
        world.deploy("av", 0, &[("Mode", mode.clone())]);
        world.write_all();
        let volumes = world.anonymous();
        world.deploy("bv", 0, &[("Mode", mode)]);
        assert!(volumes.len() > 1 && !world.serving().contains('a'));
        assert_eq!(world.anonymous(), volumes);
    }
}

#[test]
fn jobs_keep_no_volume() {
    let job = ("Mode", json!({"ReplicatedJob": {"TotalCompletions": 1}}));
    let (world, _) = changed(&[job]);
    assert!(world.all().volumes.is_empty());
}
