use std::sync::Arc;

use serde_json::json;
use weft_model::state::testing::node_id;
use weft_model::workload::{
    Definition, ImagePin, Layer, Task, TaskState, TaskStatus, WorkloadCommand,
};

use super::world::{World, definition, spec};
use crate::image::ImageKey;
use crate::image_use::ImageUse;

pub(super) fn pin(build: u8) -> ImagePin {
    ImagePin {
        config: [build; 32],
        layers: vec![Layer::plain([build; 32])],
        ..ImagePin::default()
    }
}

fn tag(build: u8) -> String {
    ImageKey::pinned("app", &pin(build)).tag()
}

/// One replica on the worker h2.
pub(super) fn built(build: u8) -> Definition {
    let on_h2 = ("T/Placement/Constraints", json!(["node.hostname==h2"]));
    Definition {
        pin: Some(Arc::new(pin(build))),
        ..definition(1, &spec("app", 1, &[on_h2]))
    }
}

fn deploy(world: &mut World, build: u8) {
    world.define(built(build));
    world.wait(60_000);
}

pub(super) fn usage(world: &World) -> ImageUse<'_> {
    ImageUse {
        view: world.state.view(),
        workloads: world.all(),
        versions: &world.versions,
    }
}

#[test]
fn only_another_pin_replaces_tasks() {
    let mut world = World::new(2);
    for (build, tasks) in [(1, 1), (1, 1), (2, 2)] {
        deploy(&mut world, build);
        assert_eq!(world.all().tasks.len(), tasks);
    }
}

#[test]
fn worker_gets_only_the_images_of_its_tasks() {
    let mut world = World::new(3);
    (1..=3).for_each(|build| deploy(&mut world, build));
    let all = usage(&world);
    let builds =
        |holds: &dyn Fn(&str) -> bool| Vec::from_iter((1..=4).filter(|it| holds(&tag(*it))));
    for (node, receives, keeps) in [
        (1, &[2, 3][..], &[2, 3][..]),
        (2, &[3], &[1, 2, 3]),
        (3, &[], &[2, 3]),
    ] {
        assert_eq!(builds(&|tag| all.may_receive(node_id(node), tag)), receives);
        assert_eq!(
            builds(&|tag| all.needed(node_id(node)).contains(tag)),
            keeps
        );
    }
    let kept = all
        .kept()
        .into_values()
        .map(|it| (it.key.tag(), it.is_current));
    assert_eq!(Vec::from_iter(kept), [(tag(2), false), (tag(3), true)]);
}

#[test]
fn transfer_is_no_problem_and_delays_the_copies() {
    let mut world = World::new(40);
    world.define(built(1));
    world.lead();
    let task = world.tasks(Task::is_wanted)[0].id;
    for (state, is_progress) in [(TaskState::Preparing, true), (TaskState::Ready, false)] {
        let status = TaskStatus {
            state,
            error: "40%".to_owned(),
            container: if is_progress { "" } else { "c" }.to_owned(),
            is_progress,
            ..TaskStatus::default()
        };
        world
            .submit(WorkloadCommand::Report(node_id(2), vec![(task, status)]))
            .unwrap();
        assert_eq!(world.problems().is_empty(), is_progress);
        assert_eq!(usage(&world).kept()[&pin(1)].is_awaited, is_progress);
    }
    for seed in 0..9 {
        let sources = usage(&world).sources(node_id(3), &tag(1), seed);
        assert_eq!(
            (&sources[..2], sources.len()),
            (&[node_id(1), node_id(2)][..], 16)
        );
    }
}
