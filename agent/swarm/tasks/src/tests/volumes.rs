//! Where tasks with local volumes start, and when they wait.

use serde_json::{Value, json};
use weft_model::command::Command;
use weft_model::state::testing::*;
use weft_model::workload::*;
use weft_model::{Availability, NodeStatus};

use super::world::*;

pub(super) fn home(names: &str) -> (&'static str, Value) {
    ("Labels/weft.home", json!(names))
}

pub(super) fn reschedule(value: &str) -> (&'static str, Value) {
    ("Labels/weft.reschedule", json!(value))
}

pub(super) fn on(host: &str) -> (&'static str, Value) {
    let rule = format!("node.hostname=={host}");
    ("T/Placement/Constraints", json!([rule]))
}

/// Runs service 1 on h2 of three nodes. h1 is idle, and has an old copy of its volume.
pub(super) fn database(mut world: World, fields: &[(&str, Value)]) -> World {
    world.set_volumes(1, &["data"]);
    world.deploy("a", 1, &[fields, &[mount("data"), on("h2")]].concat());
    world.set_volumes(2, &["data"]);
    world.deploy("a", 1, &[fields, &[mount("data")]].concat());
    assert_eq!(world.serving(), "a2");
    world
}

pub(super) fn lose(world: &mut World, node: u8) {
    world.set_status(node, NodeStatus::Down);
    world.wait(60_000);
}

pub(super) fn remove(world: &mut World, service: u8) {
    world
        .submit(WorkloadCommand::Remove(service_id(service)))
        .unwrap();
    world.settle();
}

#[track_caller]
pub(super) fn says(world: &World, words: &[&str]) {
    let problems = world.problems();
    assert!(
        words.iter().all(|word| problems.contains(word)),
        "{problems}"
    );
}

#[test]
fn task_waits_for_its_lost_node() {
    let mut world = database(World::new(3), &[]);
    lose(&mut world, 2);
    assert_eq!(world.serving(), "");
    says(
        &world,
        &[
            "waits for node h2",
            "volume data",
            "--label-add weft.home=NODE s1",
        ],
    );
    world.set_status(2, NodeStatus::Ready);
    world.settle();
    assert_eq!(
        (world.serving().as_str(), world.all().tasks.len()),
        ("a2", 1)
    );

    lose(&mut world, 2);
    world.deploy("a", 1, &[mount("data"), home("h3")]);
    assert_eq!(world.serving(), "a3");
    says(&world, &["volume data, which stays on node h2"]);
}

#[test]
fn drain_stops_the_task_until_the_node_is_active() {
    let mut world = database(World::new(3), &[]);
    world.set_availability(2, Availability::Drain);
    world.settle();
    assert!(
        world
            .tasks(|task| !task.status.state.has_ended() && task.plan.node.is_some())
            .is_empty()
    );
    says(
        &world,
        &["docker node update --availability active h2", "weft.home"],
    );
    world.set_availability(2, Availability::Active);
    world.settle();
    assert_eq!(
        (world.serving().as_str(), world.problems().as_str()),
        ("a2", "")
    );
}

#[test]
fn record_outlives_slot_service_and_name() {
    let mut world = database(World::new(3), &[]);
    for replicas in [0, 1] {
        world.deploy("a", replicas, &[mount("data")]);
    }
    assert_eq!(world.serving(), "a2");
    remove(&mut world, 1);
    world.define(definition(2, &spec("b", 1, &[mount("data")])));
    world.settle();
    assert_eq!(world.serving(), "b2");
}

#[test]
fn slots_keep_their_volumes() {
    let (mut world, fields) = (World::new(2), [mount("data-{{.Task.Slot}}")]);
    world.set_availability(2, Availability::Pause);
    world.deploy("a", 2, &fields);
    world.set_availability(2, Availability::Active);
    world.deploy("a", 3, &fields);
    world.deploy("a", 2, &fields);
    assert_eq!(world.serving(), "a1 a1");
    remove(&mut world, 1);
    world.deploy("b", 3, &fields);
    assert_eq!(world.serving(), "b1 b1 b2");
    lose(&mut world, 2);
    says(&world, &["s1.3", "weft.home=,,NODE"]);
    world.deploy("b", 3, &[fields[0].clone(), home(",,h1")]);
    assert_eq!(world.serving(), "b1 b1 b1");
}

#[test]
fn host_is_recognised_after_it_has_joined_again() {
    let own = database(World::new(3), &[]).all().engines[&node_id(2)].storage["data"].found;
    for (found, disk, serving) in [
        (own, "", "a9"),
        (own, "new", ""),
        (Found::Local(Some(0)), "", ""),
        (Found::Missing, "", ""),
    ] {
        let mut world = database(World::new(3), &[]);
        world.done(Command::RemoveNode { id: node_id(2) });
        world.settle();
        says(&world, &["waits for node h2", "removed"]);
        world.join(9, "h2");
        world.set_engine(
            9,
            EngineInfo {
                id: disk.to_owned(),
                ..engine()
            },
        );
        world.put(9, "data", found);
        world.settle();
        assert_eq!(world.serving(), serving);
        world.deploy("a", 1, &[mount("data"), home("h2")]);
        assert_eq!(
            (world.serving().as_str(), world.problems().as_str()),
            ("a9", "")
        );
    }
}

#[test]
fn never_follows_the_name_of_a_host() {
    let bind = (
        "C/Mounts",
        json!([{"Type": "bind", "Source": "/srv", "Target": "/srv"}]),
    );
    let (mut world, fields) = (World::new(2), [bind, reschedule("never")]);
    world.deploy("a", 1, &[&fields[..], &[on("h2")]].concat());
    remove(&mut world, 1);
    world.deploy("a", 1, &fields);
    assert_eq!(world.serving(), "a2");
    world.done(Command::RemoveNode { id: node_id(2) });
    world.join(9, "h2");
    world.set_volumes(9, &[]);
    world.settle();
    assert_eq!(world.serving(), "a9");
}

#[test]
fn unknown_copies_are_listed_until_the_label_decides() {
    let mut world = World::new(3);
    (2..=3).for_each(|node| world.set_volumes(node, &["data"]));
    world.deploy("a", 1, &[mount("data")]);
    says(&world, &["is pending", "volume data is on h2, h3"]);
    world.deploy("a", 1, &[mount("data"), home("h7")]);
    says(&world, &["is pending", "h7", "unknown"]);
    world.deploy("a", 1, &[mount("data"), home("h3")]);
    assert_eq!(
        (world.serving().as_str(), world.problems().as_str()),
        ("a3", "")
    );
}

#[test]
fn only_a_changed_label_moves_a_task() {
    let mut world = database(World::new(3), &[]);
    world.deploy("a", 1, &[mount("data"), home("h7")]);
    assert_eq!(world.serving(), "a2");
    says(&world, &["unknown node h7"]);
    world.deploy("a", 1, &[mount("data"), home("h2")]);
    world.deploy("a", 1, &[mount("data"), home("h1")]);
    assert_eq!(world.serving(), "a1");
    says(&world, &["stays on node h2"]);
    // The former label names the older copy.
    let base = world.all().services[&service_id(1)].stamp.version;
    world
        .submit(WorkloadCommand::Rollback {
            id: service_id(1),
            base,
        })
        .unwrap();
    world.wait(60_000);
    world.crash();
    assert_eq!(world.serving(), "a1");
}

#[test]
fn rejected_task_leaves_no_record() {
    let mut world = database(World::new(3), &[]);
    world.deploy("absent", 1, &[mount("data"), home("h3")]);
    world.deploy("b", 1, &[mount("data")]);
    assert_eq!(
        (world.serving().as_str(), world.problems().as_str()),
        ("b2", "")
    );
}

#[test]
fn copy_is_remembered_before_a_task_has_started_on_it() {
    let mut world = World::new(2);
    world.set_volumes(2, &["data"]);
    world.deploy("absent", 1, &[mount("data")]);
    world.done(Command::RemoveNode { id: node_id(2) });
    world.deploy("a", 1, &[mount("data")]);
    says(&world, &["waits for node h2", "removed"]);
}

#[test]
fn always_moves_with_a_lasting_warning() {
    let fields = [mount("data"), reschedule("always")];
    let mut world = database(World::new(3), &fields[1..]);
    lose(&mut world, 2);
    world.set_status(2, NodeStatus::Ready);
    world.deploy("b", 1, &fields);
    remove(&mut world, 1);
    world.deploy("c", 1, &fields);
    assert_eq!(world.serving(), "c1");
    says(&world, &["volume data, which stays on node h2"]);
    world.set_volumes(2, &[]);
    world.settle();
    assert_eq!(world.problems(), "");
}

#[test]
fn only_deletion_ends_a_record() {
    let mut world = database(World::new(3), &[]);
    world.deploy("a", 0, &[mount("data")]);
    world.set_engine(
        2,
        EngineInfo {
            omits_volumes: true,
            ..engine()
        },
    );
    world.settle();
    world.set_engine(
        2,
        EngineInfo {
            id: "empty disk".to_owned(),
            ..engine()
        },
    );
    world.deploy("a", 1, &[mount("data")]);
    says(&world, &["is pending", "another data directory"]);
    remove(&mut world, 1);
    world.set_volumes(2, &[]);
    world.settle();
    assert!(world.all().volumes.is_empty());
}

#[test]
fn services_share_a_name_only_where_both_can_run() {
    let mut world = database(World::new(3), &[]);
    world.define(definition(2, &spec("b", 1, &[mount("data")])));
    world.define(definition(3, &spec("c", 1, &[mount("data"), on("h3")])));
    world.settle();
    assert_eq!(world.serving(), "a2 b2 c3");
    world.crash();
    assert_eq!(world.serving(), "a2 b2 c3");
}

#[test]
fn restored_record_yields_to_a_copy_that_may_be_newer() {
    let mut world = database(World::new(3), &[]);
    let backup = world.state.clone();
    for has_survived in [true, false] {
        world.restore(&backup);
        if !has_survived {
            world.crash();
            says(&world, &["restored", "h1, h2, h3"]);
        }
        (1..=3).for_each(|node| world.set_volumes(node, &["data"]));
        world.settle();
        if has_survived {
            world.crash();
            assert_eq!(world.serving(), "a2");
        }
    }
    says(&world, &["is pending", "volume data is on h1, h2, h3"]);
    assert_eq!(
        world.inventory().entries()[0].condition,
        VolumeState::Uncertain
    );
    assert!(world.accept("data", None).is_err());
    world.accept("data", Some(3)).unwrap();
    world.settle();
    assert_eq!(world.serving(), "a3");
}

#[test]
fn start_first_is_honoured_with_a_warning() {
    let fields = [mount("data"), ("UpdateConfig/Order", json!("start-first"))];
    let mut world = database(World::new(3), &fields[1..]);
    says(&world, &["start-first", "volume data"]);
    world.define(definition(1, &spec("b", 1, &fields)));
    world.lead();
    assert_eq!(
        world
            .tasks(|task| task.plan.desired == Desired::Running)
            .len(),
        2
    );
}
