//! Replicas and services that share the name of a volume or a directory.

use serde_json::{Value, json};
use weft_model::NodeStatus;
use weft_model::command::Command;
use weft_model::state::testing::node_id;
use weft_model::workload::Found;

use super::volumes::{lose, on, remove, reschedule, says};
use super::world::*;
use crate::plan::inventory::AcceptError;

fn in_stack(volumes: &[&str]) -> Vec<(&'static str, Value)> {
    let mount =
        |name: &&str| json!({"Type": "volume", "Source": name, "Target": format!("/{name}")});
    vec![
        ("Labels/com.docker.stack.namespace", json!("shop")),
        ("C/Mounts", volumes.iter().map(mount).collect()),
    ]
}

#[test]
fn new_replicas_spread_and_then_stay() {
    for name in ["uploads", "/srv/uploads"] {
        let mut world = World::new(3);
        world.deploy("a", 2, &[mount(name)]);
        assert_eq!(world.serving(), "a1 a2");
        lose(&mut world, 2);
        assert_eq!(world.serving(), "a1");
        says(&world, &["node h2", name, "weft.reschedule=always"]);
        world.deploy("a", 2, &[mount(name), reschedule("always")]);
        assert_eq!(world.serving(), "a1 a3");
    }
}

#[test]
fn read_only_directory_holds_no_replica() {
    let mut world = World::new(3);
    let (key, mut mounts) = mount("/srv/conf");
    mounts[0]["ReadOnly"] = true.into();
    world.deploy("a", 2, &[(key, mounts)]);
    world.set_status(2, NodeStatus::Down);
    world.wait(15_000);
    assert_eq!(world.serving(), "a1 a3");
}

#[test]
fn replicas_on_a_share_leave_only_for_nodes_that_have_it() {
    let mut world = World::new(4);
    for node in [1, 2, 4] {
        world.put(node, "/mnt/uploads", Found::Shared);
    }
    world.deploy("a", 2, &[mount("/mnt/uploads")]);
    world.set_status(2, NodeStatus::Down);
    world.wait(15_000);
    assert_eq!(world.serving(), "a1 a4");
}

#[test]
fn further_replicas_join_the_only_copy() {
    let limit = ("T/Placement/MaxReplicas", json!(2));
    for (fields, wanted) in [(vec![], "a1 a1 a1"), (vec![limit], "a1 a1 a2")] {
        let mut world = World::new(2);
        let fields = [&fields[..], &[mount("uploads")]].concat();
        world.deploy("a", 1, &fields);
        world.deploy("a", 3, &fields);
        assert_eq!(world.serving(), wanted);
    }
}

#[test]
fn further_replica_waits_for_the_lost_copy() {
    let mut world = World::new(2);
    world.deploy("a", 1, &[mount("uploads")]);
    lose(&mut world, 1);
    world.deploy("a", 2, &[mount("uploads")]);
    assert_eq!(world.serving(), "");
}

#[test]
fn last_replica_keeps_its_copy_under_any_number() {
    let mut world = World::new(2);
    world.deploy("a", 2, &[mount("uploads")]);
    lose(&mut world, 1);
    world.deploy("a", 1, &[mount("uploads")]);
    assert_eq!(world.serving(), "a2");
    world.set_status(1, NodeStatus::Ready);
    remove(&mut world, 1);
    world.deploy("a", 1, &[mount("uploads")]);
    assert_eq!(world.serving(), "a2");
    world.deploy("a", 2, &[mount("uploads")]);
    assert_eq!(world.serving(), "a2 a1");
}

#[test]
fn update_passes_a_replica_on_a_lost_host() {
    for is_lost_midway in [false, true] {
        let mut world = World::new(2);
        world.deploy("a", 2, &[mount("uploads")]);
        world.define(definition(1, &spec("b", 2, &[mount("uploads")])));
        if is_lost_midway {
            (0..2).for_each(|_| _ = world.step());
        }
        world.set_status(1, NodeStatus::Down);
        world.wait(30_000);
        assert_eq!((&*world.serving(), world.update()), ("b2", "completed"));
    }
}

#[test]
fn new_services_that_share_volumes_start_together() {
    for order in [[1, 2, 3], [3, 2, 1], [2, 3, 1]] {
        let mut world = World::new(3);
        for number in order {
            let (replicas, fields) = match number {
                1 => (1, in_stack(&["db"])),
                2 => (2, in_stack(&["site"])),
                _ => (1, [in_stack(&["db", "site"]), vec![on("h3")]].concat()),
            };
            world.define(definition(number, &spec("a", replicas, &fields)));
            world.wait(1000);
        }
        world.wait(3000);
        assert_eq!(world.serving(), "a3 a3 a3 a3", "{order:?}");
    }
}

#[test]
fn late_user_of_two_volumes_names_the_move() {
    let mut world = World::new(2);
    for (number, volumes) in [(2, &["db"][..]), (3, &["site"]), (1, &["db", "site"])] {
        world.define(definition(number, &spec("a", 1, &in_stack(volumes))));
        world.wait(60_000);
    }
    says(&world, &["'weft volume move site h1'"]);
}

#[test]
fn one_command_gives_up_all_data_of_a_removed_node() {
    let mut world = World::new(2);
    world.deploy("av", 2, &[mount("ledger"), on("h2")]);
    world.deploy("av", 2, &[mount("ledger")]);
    world.write_all();
    let abandon = |world: &World, name| world.inventory().abandon(name);
    let refusal = abandon(&world, "h2").unwrap_err();
    assert_eq!(refusal, AcceptError::Member("h2".to_owned()));

    world.done(Command::RemoveNode { id: node_id(2) });
    world.wait(60_000);
    says(&world, &["weft volume abandon h2"]);
    let abandoned = abandon(&world, "H2").unwrap();
    assert!(abandoned.is_complete && abandoned.names.len() == 3);
    world.submit(abandoned.command).unwrap();
    world.settle();
    assert_eq!(world.serving(), "av1 av1");
    assert!(abandon(&world, "h2").is_err());
}
