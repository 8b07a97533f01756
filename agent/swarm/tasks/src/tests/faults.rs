//! Updates and restarts while nodes, engines and registries fail.

use serde_json::{Value, json};
use weft_model::state::testing::*;
use weft_model::workload::*;
use weft_model::{Availability, NodeStatus};

use super::world::*;

const SECOND: u64 = 1_000_000_000;

fn rolling_back() -> (&'static str, Value) {
    (
        "UpdateConfig",
        json!({"Parallelism": 1, "FailureAction": "rollback"}),
    )
}

fn one_per_node() -> (&'static str, Value) {
    ("T/Placement/MaxReplicas", json!(1))
}

fn global() -> (&'static str, Value) {
    ("Mode", json!({"Global": {}}))
}

/// Updates to `b` until its first task is starting. Returns that task's node.
fn begin_update(world: &mut World, replicas: u64, fields: &[(&str, Value)]) -> u8 {
    world.deploy("a", replicas, fields);
    world.define(definition(1, &spec("b", replicas, fields)));
    loop {
        assert!(world.step());
        if let Some(task) = world
            .tasks(|it| it.status.state == TaskState::Starting)
            .pop()
        {
            return task.plan.node.unwrap().bytes()[1];
        }
    }
}

#[test]
fn slot_belongs_to_the_update_after_its_host_fails() {
    let lose: fn(&mut World, u8) = |world, node| world.set_status(node, NodeStatus::Down);
    let hang: fn(&mut World, u8) = |world, node| world.set_hung(node, true);
    for fail in [lose, hang] {
        let mut world = World::new(3);
        let node = begin_update(&mut world, 2, &[rolling_back()]);
        fail(&mut world, node);
        world.tick(15_000);
        while world.step() {
            assert_ne!(world.serving(), "");
        }
        world.wait(5000);
        assert_eq!(world.update(), "completed");
    }
}

#[test]
fn update_waits_five_minutes_for_the_node_of_a_replica_that_it_has_stopped() {
    let mut world = World::new(3);
    let node = begin_update(&mut world, 3, &[rolling_back(), one_per_node()]);
    world.set_status(node, NodeStatus::Down);
    world.wait(300_000);
    assert_eq!(world.serving(), "a2 a3");
    world.wait(20_000);
    assert_eq!(
        (world.serving().as_str(), world.update()),
        ("b2 b3", "completed")
    );
}

#[test]
fn update_stops_no_replica_while_another_is_unreachable() {
    let mut world = World::new(2);
    world.deploy("a", 2, &[rolling_back()]);
    world.set_status(2, NodeStatus::Down);
    world.deploy("b", 2, &[rolling_back()]);
    assert_eq!(world.serving(), "a1 a2");
    world.wait(20_000);
    assert_eq!(world.serving(), "b1 b1");
}

#[test]
fn replica_without_a_node_blocks_nothing() {
    let large = ("T/Resources/Reservations/MemoryBytes", json!(3_u64 << 30));
    for fields in [
        vec![rolling_back(), one_per_node()],
        vec![rolling_back(), global(), large],
    ] {
        let mut world = World::new(3);
        world.set_engine(
            1,
            EngineInfo {
                memory: 0,
                ..engine()
            },
        );
        if fields.len() == 2 {
            world.set_availability(1, Availability::Drain);
        }
        world.deploy("a", 3, &fields);
        world.deploy("b", 3, &fields);
        world.wait(5000);
        assert_eq!(
            (world.serving().as_str(), world.update()),
            ("b2 b3", "completed")
        );
        assert!(world.problems().contains("is pending"));
        world.tick(1000);
        assert_eq!(world.plan().commands, []);
    }
}

#[test]
fn retries_that_become_ready_together_keep_the_parallelism() {
    let fields = [(
        "UpdateConfig",
        json!({"Parallelism": 1, "FailureAction": "continue"}),
    )];
    let mut world = World::new(1);
    world.deploy("a", 3, &fields);
    world.full_disks = vec![node_id(1)];
    world.deploy("b", 3, &fields);
    world.full_disks.clear();
    world.tick(60_000);
    while world.step() {
        assert!(world.tasks(Task::is_serving).len() >= 2);
    }
    assert_eq!(world.serving(), "b1 b1 b1");
}

#[test]
fn monitor_covers_the_delay() {
    let fields = [rolling_back(), ("UpdateConfig/Delay", json!(20 * SECOND))];
    for (run_ms, state) in [(20_999, "rollback_completed"), (21_001, "completed")] {
        let mut world = World::new(1);
        world.deploy("a", 1, &fields);
        world.deploy("b", 1, &fields);
        world.wait(run_ms);
        world.crash();
        world.wait(10_000);
        assert_eq!(world.update(), state);
    }
}

#[test]
fn broken_node_is_not_blamed_on_the_release() {
    for (fields, was_broken, serving, state) in [
        (vec![], true, "b1 b3 b1", "completed"),
        (vec![], false, "b1 b1 b3", "completed"),
        (vec![one_per_node()], true, "b1 b3", "completed"),
        (vec![global()], true, "b1 b3", "completed"),
        (vec![global()], false, "b1 a2 b3", "paused"),
    ] {
        let (mut world, fields) = (World::new(3), [fields, vec![rolling_back()]].concat());
        world.full_disks.extend(was_broken.then(|| node_id(2)));
        world.deploy("a", 3, &fields);
        world.full_disks = vec![node_id(2)];
        world.deploy("b", 3, &fields);
        world.wait(60_000);
        let sorted = |text: &str| {
            std::collections::BinaryHeap::from_iter(text.split(' ').map(str::to_owned))
                .into_sorted_vec()
        };
        assert_eq!(
            (sorted(&world.serving()), world.update()),
            (sorted(serving), state),
            "{fields:?}"
        );
    }
}

#[test]
fn update_tries_another_node_and_remembers_the_broken_one() {
    let mut world = World::new(2);
    world.deploy("a", 1, &[rolling_back()]);
    world.full_disks = vec![node_id(1)];
    world.deploy("b", 1, &[rolling_back()]);
    world.wait(5000);
    assert_eq!(
        (world.serving().as_str(), world.update()),
        ("b2", "completed")
    );
    world.deploy("c", 2, &[rolling_back()]);
    assert_eq!(world.serving(), "c2 c2");
    assert_eq!(world.tasks(Task::has_failed_to_start).len(), 1);
}

#[test]
fn release_that_no_node_can_start_is_rolled_back() {
    for (nodes, replicas, fields) in [
        (1, 1, vec![]),
        (2, 1, vec![]),
        (5, 4, vec![]),
        (3, 1, vec![mount("data")]),
        (3, 3, vec![one_per_node()]),
        (3, 0, vec![global()]),
    ] {
        let (mut world, fields) = (World::new(nodes), [fields, vec![rolling_back()]].concat());
        world.deploy("a", replicas, &fields);
        let before = world.serving();
        world.deploy("absent", replicas, &fields);
        world.wait(10_000);
        assert_eq!(
            (world.serving(), world.update()),
            (before, "rollback_completed"),
            "{fields:?}"
        );
    }
}

#[test]
fn limited_attempts_last_as_long_as_in_swarm() {
    let mut world = World::new(1);
    world.deploy("bad", 1, &[("T/RestartPolicy/MaxAttempts", json!(3))]);
    world.wait(14_999);
    assert_eq!(world.tasks(Task::is_wanted).len(), 1);
    world.wait(1);
    assert_eq!(world.tasks(Task::is_wanted).len(), 0);
}

#[test]
fn end_by_the_host_is_no_attempt() {
    let policy = json!({"Condition": "on-failure", "MaxAttempts": 1});
    let mut world = World::new(2);
    world.deploy("a", 1, &[("T/RestartPolicy", policy)]);
    for _ in 0..3 {
        world.report(&world.tasks(Task::is_serving)[0], TaskState::Shutdown);
        world.settle();
        let node = world.tasks(Task::is_serving)[0].plan.node.unwrap().bytes()[1];
        world.set_hung(node, true);
        world.wait(15_000);
        world.set_hung(node, false);
        world.settle();
    }
    assert_eq!(world.tasks(Task::is_serving)[0].plan.restarts.count, 0);

    world.deploy("b", 1, &[("T/RestartPolicy/Condition", json!("none"))]);
    world.report(&world.tasks(Task::is_serving)[0], TaskState::Shutdown);
    world.settle();
    assert_eq!(world.serving(), "");
}

#[test]
fn new_credentials_revive_only_failed_tasks() {
    for (image, runs) in [("absent", 2), ("once", 1), ("a", 1)] {
        let mut world = World::new(1);
        for token in [b"old", b"new", b"new"] {
            world.define(Definition {
                registry_auth: Hidden(token[..].into()),
                ..definition(
                    1,
                    &spec(image, 1, &[("T/RestartPolicy/Condition", json!("none"))]),
                )
            });
            world.settle();
        }
        assert_eq!(world.all().tasks.len(), runs, "{image}");
    }
}

#[test]
fn crash_loops_of_any_pace_are_problems() {
    for (run_ms, state, says) in [
        (11_000, TaskState::Failed, "keeps failing"),
        (3_600_000, TaskState::Failed, "keeps failing"),
        (100, TaskState::Complete, "keeps ending with status 0"),
        (3_600_000, TaskState::Complete, ""),
    ] {
        let mut world = World::new(1);
        world.deploy("a", 1, &[]);
        for _ in 0..3 {
            assert_eq!(world.problems(), "");
            world.tick(run_ms);
            let task = world.tasks(Task::is_serving).remove(0);
            world.report(&task, state);
            world.settle();
            world.wait(1000);
        }
        assert_eq!(world.tasks(Task::is_serving).len(), 1);
        let problems = world.problems();
        assert!(
            problems.contains(says) && problems.is_empty() == says.is_empty(),
            "{run_ms}: {problems}"
        );
        world.tick(2 * run_ms + 15_000);
        assert_eq!(world.problems(), "");
    }
}

#[test]
fn warning_of_a_running_task_is_a_problem() {
    let mut world = World::new(1);
    world.deploy("a", 1, &[]);
    let task = &world.tasks(Task::is_serving)[0];
    let status = TaskStatus {
        error: "runs an old image".to_owned(),
        ..task.status.clone()
    };
    world
        .submit(WorkloadCommand::Report(node_id(1), vec![(task.id, status)]))
        .unwrap();
    assert_eq!(world.problems(), "task s1.1 runs an old image");
}

#[test]
fn swap_needs_a_memory_limit() {
    let parse = |limit: u64| {
        let resources = json!({"SwapBytes": 1 << 30, "Limits": {"MemoryBytes": limit}});
        crate::validate::parse(
            spec("a", 1, &[("T/Resources", resources)])
                .to_string()
                .as_bytes(),
        )
    };
    assert!(parse(0).unwrap_err().contains("SwapBytes") && parse(1 << 30).is_ok());
}
