use std::sync::Arc;

use serde_json::json;
use weft_model::workload::{Task, TaskImage, TaskState, TaskStatus, WorkloadCommand};

use super::world::{World, definition, spec};
use crate::siblings::Siblings;

const OLD: TaskImage = TaskImage::Cached([1; 32]);
const NEW: TaskImage = TaskImage::Pulled([2; 32]);

fn siblings<'a>(world: &'a World, task: &'a Task) -> Siblings<'a> {
    Siblings::of(world.all(), &world.versions, task)
}

/// Returns the image that a task gets.
fn offer(world: &mut World, task: &Task, image: TaskImage) -> TaskImage {
    let command = siblings(world, task).propose(image);
    world.submit(command).unwrap();
    world.all().task_images[&task.id]
}

/// Returns the wanted tasks that have no image yet.
fn new_tasks(world: &World) -> Vec<Arc<Task>> {
    let all = world.all();
    let is_new = |task: &&Arc<Task>| task.is_wanted() && !all.task_images.contains_key(&task.id);
    all.tasks.values().filter(is_new).cloned().collect()
}

#[test]
fn first_of_concurrent_proposals_decides() {
    for (first, second) in [(OLD, NEW), (NEW, OLD), (TaskImage::Built, NEW)] {
        let world = &mut World::new(2);
        world.deploy("app", 2, &[]);
        let tasks = new_tasks(world);
        let late = siblings(world, &tasks[0]).propose(second);
        assert_eq!(offer(world, &tasks[1], first), first);
        world.submit(late).unwrap();
        assert_eq!(world.all().task_images[&tasks[0].id], first);
    }
}

#[test]
fn scaling_keeps_the_image_but_an_update_and_another_service_do_not() {
    let world = &mut World::new(2);
    world.deploy("app", 1, &[]);
    offer(world, &new_tasks(world)[0], OLD);
    world.deploy("app", 2, &[]);
    assert_eq!(offer(world, &new_tasks(world)[0], NEW), OLD);

    world.define(definition(2, &spec("app", 1, &[])));
    world.settle();
    assert_eq!(offer(world, &new_tasks(world)[0], NEW), NEW);

    let update = [
        ("T/ForceUpdate", json!(1)),
        ("UpdateConfig/Delay", json!(3_600_000_000_000_u64)),
    ];
    world.deploy("app", 2, &update);
    assert_eq!(offer(world, &new_tasks(world)[0], NEW), NEW);
}

#[test]
fn image_ends_with_its_last_task() {
    let world = &mut World::new(1);
    world.deploy("app", 1, &[]);
    let first = &new_tasks(world)[0];
    offer(world, first, OLD);
    let status = TaskStatus {
        state: TaskState::Failed,
        has_started: true,
        ..TaskStatus::default()
    };
    let report = WorkloadCommand::Report(first.plan.node.unwrap(), vec![(first.id, status)]);
    world.submit(report).unwrap();
    world.settle();
    let second = &new_tasks(world)[0];
    assert!(siblings(world, second).have_started());
    assert_eq!(offer(world, second, NEW), NEW);
}
