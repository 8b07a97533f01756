use serde_json::{Value, json};
use weft_model::Availability;
use weft_model::state::testing::*;
use weft_model::workload::*;

use super::world::*;

const SECOND: u64 = 1_000_000_000;

#[test]
fn restart_is_immediate_and_then_slower() {
    let mut world = World::new(1);
    world.deploy("a", 1, &[]);
    for (delay, run) in [
        (0, 0),
        (250, 0),
        (500, 0),
        (1000, 0),
        (2000, 10_000),
        (0, 0),
    ] {
        world.crash();
        assert_eq!(
            world.plan().again_in.unwrap_or_default().as_millis() as u64,
            delay
        );
        world.wait(delay + run);
    }
    assert_eq!(
        (world.serving().as_str(), world.all().tasks.len()),
        ("a1", 5)
    );
}

#[test]
fn restart_policy_limits_the_attempts() {
    for (image, policy, tasks) in [
        ("bad", json!({"Condition": "none"}), 1),
        ("once", json!({"Condition": "on-failure"}), 1),
        ("once", json!({"MaxAttempts": 2}), 3),
        ("bad", json!({"MaxAttempts": 2, "Window": 60 * SECOND}), 3),
        (
            "bad",
            json!({"MaxAttempts": 2, "Window": SECOND, "Delay": 2 * SECOND}),
            5,
        ),
    ] {
        let (mut world, fields) = (World::new(1), [("T/RestartPolicy", policy)]);
        world.deploy(image, 1, &fields);
        world.wait(20_000);
        assert_eq!(world.all().tasks.len(), tasks, "{fields:?}");
        world.deploy("a", 1, &fields);
        assert_eq!(world.serving(), "a1");
    }
}

#[test]
fn update_keeps_parallelism_delay_and_monitor() {
    let (mut world, fields) = (
        World::new(1),
        [(
            "UpdateConfig",
            json!({"Parallelism": 2, "Delay": 3 * SECOND}),
        )],
    );
    world.deploy("a", 3, &fields);
    world.deploy("b", 3, &fields);
    for (ms, serving, state) in [
        (2999, "b1 b1 a1", "updating"),
        (5000, "b1 b1 b1", "updating"),
        (1, "b1 b1 b1", "completed"),
    ] {
        world.wait(ms);
        assert_eq!((world.serving().as_str(), world.update()), (serving, state));
    }
}

#[test]
fn failure_action_applies() {
    for (action, order, ratio, serving, state) in [
        ("pause", "stop-first", 0.0, "a1 a1", "paused"),
        ("pause", "stop-first", 0.5, "a1", "paused"),
        ("pause", "start-first", 0.0, "a1 a1 a1", "paused"),
        ("continue", "stop-first", 0.0, "", "completed"),
        (
            "rollback",
            "stop-first",
            0.0,
            "a1 a1 a1",
            "rollback_completed",
        ),
        (
            "rollback",
            "start-first",
            0.0,
            "a1 a1 a1",
            "rollback_completed",
        ),
    ] {
        let config = json!({"Parallelism": 1, "FailureAction": action, "Order": order, "MaxFailureRatio": ratio});
        let (mut world, fields) = (World::new(1), [("UpdateConfig", config)]);
        world.deploy("a", 3, &fields);
        world.deploy("bad", 3, &fields);
        world.wait(20_000);
        assert_eq!(
            (world.serving().as_str(), world.update()),
            (serving, state),
            "{fields:?}"
        );
        world.deploy("c", 3, &fields);
        assert_eq!(world.serving(), "c1 c1 c1");
    }
}

#[test]
fn settings_outside_the_container_replace_nothing() {
    let mut world = World::new(1);
    world.deploy("a", 1, &[]);
    world.deploy(
        "a",
        1,
        &[
            ("Labels/team", json!("blue")),
            ("T/Placement/Constraints", json!(["node.role==manager"])),
            ("T/Resources", json!({"Limits": {}})),
            ("C/StopGracePeriod", json!(10 * SECOND)),
            ("C/Env", Value::Null),
        ],
    );
    assert_eq!((world.all().tasks.len(), world.update()), (1, ""));
    world.deploy("a", 1, &[("T/ForceUpdate", json!(1))]);
    assert_eq!(world.all().tasks.len(), 2);
}

#[test]
fn drain_and_update_leave_a_task_serving() {
    for (replicas, order) in [(2, "stop-first"), (1, "start-first")] {
        for image in ["a", "b"] {
            let (mut world, fields) = (
                World::new(2),
                [("UpdateConfig", json!({"Parallelism": 1, "Order": order}))],
            );
            world.set_availability(2, Availability::Pause);
            world.deploy("a", replicas, &fields);
            world.set_availability(2, Availability::Active);
            world.set_availability(1, Availability::Drain);
            world.define(definition(1, &spec(image, replicas, &fields)));
            while world.step() {
                assert_ne!(world.serving(), "");
            }
            assert_eq!(
                world.serving().matches(&format!("{image}2")).count() as u64,
                replicas
            );
        }
    }
}

#[test]
fn job_runs_again_with_each_update() {
    for (mode, total) in [
        (
            json!({"ReplicatedJob": {"MaxConcurrent": 2, "TotalCompletions": 5}}),
            5,
        ),
        (json!({"GlobalJob": {}}), 2),
    ] {
        let mut world = World::new(2);
        for _ in 0..2 {
            world.define(definition(1, &spec("once", 0, &[("Mode", mode.clone())])));
            while world.step() {
                assert!(world.tasks(|task| !task.status.state.has_ended()).len() <= 2);
            }
            let summary = &crate::summary::all(world.all(), &world.versions)[&service_id(1)];
            assert_eq!(
                (summary.completed(), summary.tasks.len() as u64),
                (total, total)
            );
        }
    }
}

#[test]
fn rejected_task_is_retried_slowly() {
    let mut world = World::new(1);
    world.deploy("absent", 1, &[]);
    world.wait(60_000);
    assert_eq!(world.tasks(Task::is_wanted)[0].plan.restarts.count, 9);
}

#[test]
fn second_attempt_must_last_before_the_old_task_stops() {
    let (mut world, fields) = (
        World::new(1),
        [("UpdateConfig/Order", json!("start-first"))],
    );
    world.deploy("a", 1, &fields);
    world.define(definition(1, &spec("b", 1, &fields)));
    world.lead();
    world.report(&world.tasks(Task::is_wanted)[1], TaskState::Failed);
    world.wait(4999);
    assert_eq!(world.serving(), "a1 b1");
    world.wait(1);
    assert_eq!(world.serving(), "b1");
}

#[test]
fn task_knows_that_its_predecessor_listened() {
    let ports = json!({"Ports": [{"TargetPort": 80, "PublishedPort": 80, "PublishMode": "host"}]});
    for (fields, follows_listener) in [(vec![("EndpointSpec", ports)], true), (vec![], false)] {
        let mut world = World::new(1);
        world.deploy("a", 1, &fields);
        assert!(world.tasks(|task| task.plan.follows_listener).is_empty());
        world.deploy("b", 1, &fields);
        let new = world.tasks(|task| task.plan.cause == Cause::Update);
        assert_eq!(new[0].plan.follows_listener, follows_listener);
    }
}
