use serde_json::{Value, json};
use weft_model::command::{Command, NodeChange};
use weft_model::state::testing::*;
use weft_model::workload::*;
use weft_model::{Availability, NodeStatus};

use super::world::*;

fn host_port() -> (&'static str, Value) {
    (
        "EndpointSpec/Ports",
        json!([{"TargetPort": 80, "PublishedPort": 80, "PublishMode": "host"}]),
    )
}

#[test]
fn replicas_spread_and_shrink_evenly() {
    let mut world = World::new(3);
    world.set_availability(3, Availability::Pause);
    world.deploy("a", 4, &[]);
    world.set_availability(3, Availability::Active);
    world.deploy("a", 5, &[]);
    assert_eq!(world.serving(), "a1 a2 a1 a2 a3");
    world.deploy("a", 3, &[]);
    assert_eq!(
        (world.serving().as_str(), world.all().tasks.len()),
        ("a1 a2 a3", 3)
    );
}

#[test]
fn isolated_node_is_the_last_resort() {
    for (isolated, expected) in [(&[2][..], "a1 a1"), (&[1, 2], "a1 a2")] {
        let mut world = World::new(2);
        for &node in isolated {
            let change = Box::new(NodeChange {
                is_isolated: Some(true),
                ..NodeChange::default()
            });
            world.done(Command::UpdateNode {
                id: node_id(node),
                change,
            });
        }
        world.deploy("a", 2, &[]);
        assert_eq!(world.serving(), expected);
    }
}

#[test]
fn preferences_spread_over_zones() {
    let mut world = World::new(4);
    world.set_zone(4, "east");
    world.deploy(
        "a",
        6,
        &[(
            "T/Placement/Preferences",
            json!([{"Spread": {"SpreadDescriptor": "node.labels.zone"}}]),
        )],
    );
    assert_eq!(world.serving().matches('4').count(), 3);
}

#[test]
fn pending_task_states_its_reason() {
    for (field, running, reason) in [
        (
            ("T/Placement/MaxReplicas", json!(1)),
            2,
            "max replicas per node reached on 2 nodes",
        ),
        (
            ("T/Resources/Reservations/MemoryBytes", json!(3u64 << 30)),
            2,
            "insufficient resources",
        ),
        (
            ("T/Resources/Reservations/NanoCPUs", json!(5_000_000_000u64)),
            0,
            "insufficient resources",
        ),
        (host_port(), 2, "port 80 already in use"),
        (
            ("T/Placement/Constraints", json!(["node.ip!=198.18.0.0/24"])),
            0,
            "(node.ip!=198.18.0.0/24)",
        ),
        (
            ("T/Placement/Platforms", json!([{"Architecture": "arm64"}])),
            0,
            "unsupported platform",
        ),
        (
            ("T/LogDriver/Name", json!("loki")),
            0,
            "missing plugin loki",
        ),
    ] {
        let mut world = World::new(2);
        world.deploy("a", 3, &[field]);
        assert_eq!(world.tasks(Task::is_serving).len(), running, "{reason}");
        assert!(world.problems().contains(reason), "{}", world.problems());
        world.deploy("a", 3, &[]);
        assert_eq!(world.tasks(Task::is_serving).len(), 3, "{reason}");
    }
}

#[test]
fn task_follows_its_constraint() {
    let mut world = World::new(3);
    world.set_zone(2, "East");
    world.deploy(
        "a",
        1,
        &[(
            "T/Placement/Constraints",
            json!(["node.labels.zone == east", "node.role!=manager"]),
        )],
    );
    assert_eq!(world.serving(), "a2");
    for (node, zone, serving) in [(2, "west", ""), (3, "east", "a3")] {
        world.set_zone(node, zone);
        world.settle();
        assert_eq!(world.serving(), serving);
    }
}

#[test]
fn tasks_move_after_fifteen_seconds() {
    let mut world = World::new(2);
    world.deploy(
        "a",
        2,
        &[("T/RestartPolicy/Delay", json!(60_000_000_000u64))],
    );
    world.set_status(2, NodeStatus::Down);
    world.wait(14_999);
    assert_eq!(world.serving(), "a1 a2");
    world.wait(1);
    assert_eq!(world.serving(), "a1 a1");
}

#[test]
fn movable_volume_binds_until_the_node_is_drained() {
    let fields = [mount("data"), ("Labels/weft.reschedule", json!("always"))];
    let mut world = World::new(3);
    world.set_engine(
        2,
        EngineInfo {
            volumes: ["data".to_owned()].into(),
            ..engine()
        },
    );
    world.set_availability(2, Availability::Pause);
    world.deploy("a", 1, &fields);
    assert!(
        world
            .problems()
            .contains("waits for node h2 (it has the local volume data)")
    );
    world.set_availability(2, Availability::Active);
    world.wait(0);
    world.set_engine(2, engine());
    for _ in 0..6 {
        world.crash();
        world.wait(9000);
    }
    world.deploy("b", 1, &fields);
    assert_eq!(world.serving(), "b2");
    world.set_volumes(2, &["data"]);
    world.set_availability(2, Availability::Drain);
    world.settle();
    assert_eq!(world.serving(), "b1");
    assert!(
        world
            .problems()
            .contains("volume data, which stays on node h2")
    );
}

#[test]
fn label_selects_among_copies_of_a_volume() {
    let mut world = World::new(3);
    for node in 1..=3 {
        world.set_engine(
            node,
            EngineInfo {
                volumes: ["data".to_owned()].into(),
                ..engine()
            },
        );
    }
    world.deploy(
        "a",
        2,
        &[mount("data"), ("Labels/weft.home", json!("h3, h2"))],
    );
    assert_eq!(world.serving(), "a3 a2");
    world.deploy("b", 2, &[mount("data")]);
    assert_eq!(world.serving(), "b3 b2");
}

#[test]
fn redeployed_task_waits_for_its_volume() {
    let mut world = World::new(2);
    world.deploy("a", 1, &[mount("data")]);
    world
        .submit(WorkloadCommand::Remove(service_id(1)))
        .unwrap();
    world.define(definition(2, &spec("b", 1, &[mount("data")])));
    world.lead();
    assert!(
        world.tasks(Task::is_wanted)[0]
            .plan
            .reason
            .contains("still uses volume data")
    );
    world.settle();
    assert_eq!(world.serving(), "b1");
}

#[test]
fn pinned_task_waits_for_its_node() {
    let mut world = World::new(2);
    world.deploy("a", 2, &[("Labels/weft.reschedule", json!("never"))]);
    world.set_status(2, NodeStatus::Down);
    world.wait(60_000);
    assert_eq!(world.serving(), "a1");
    assert!(
        world
            .problems()
            .contains("waits for node h2 (weft.reschedule=never)")
    );
    world.set_status(2, NodeStatus::Ready);
    world.settle();
    assert_eq!(
        (world.serving().as_str(), world.all().tasks.len()),
        ("a1 a2", 2)
    );
}

#[test]
fn start_first_never_hangs_on_its_predecessor() {
    for limit in [host_port(), ("T/Placement/MaxReplicas", json!(1))] {
        let mut world = World::new(2);
        let fields = [
            limit,
            (
                "UpdateConfig",
                json!({"Order": "start-first", "Parallelism": 1}),
            ),
        ];
        world.deploy("a", 2, &fields);
        world.deploy("b", 2, &fields);
        assert_eq!(world.serving(), "b1 b2");
    }
}

#[test]
fn global_service_follows_the_nodes() {
    let mut world = World::new(3);
    world.set_engine(1, EngineInfo::default());
    world.deploy("a", 0, &[("Mode", json!({"Global": {}}))]);
    for (availability, serving) in [
        (Availability::Pause, "a2 a3"),
        (Availability::Drain, "a2"),
        (Availability::Active, "a2 a3"),
    ] {
        world.set_availability(3, availability);
        world.settle();
        assert_eq!(world.serving(), serving);
    }
}

#[test]
fn large_changes_take_several_small_plans() {
    let mut world = World::new(3);
    for (image, replicas) in [("a", 600), ("b", 600), ("b", 1)] {
        world.define(definition(
            1,
            &spec(image, replicas, &[("UpdateConfig", json!({}))]),
        ));
        assert!(
            weft_model::codec::encode(&world.plan().commands)
                .unwrap()
                .len()
                < 64 << 10
        );
        world.settle();
        assert_eq!(world.serving().matches(image).count() as u64, replicas);
    }
}

#[test]
fn failed_task_waits_for_a_returning_node() {
    let mut world = World::new(2);
    world.deploy("a", 2, &[]);
    world.set_engine(1, EngineInfo::default());
    world.crash();
    world.set_engine(1, engine());
    world.settle();
    assert_eq!(world.serving(), "a1 a2");
}
