use weft_model::TaskId;
use weft_model::workload::{Task, TaskState, TaskStatus, WorkloadCommand};

use super::world::World;

fn name_container(world: &mut World, task: &Task, container: &str) {
    let status = TaskStatus {
        container: container.to_owned(),
        ..task.status.clone()
    };
    let report = WorkloadCommand::Report(task.plan.node.unwrap(), vec![(task.id, status)]);
    world.submit(report).unwrap();
}

fn find(world: &World, wanted: &str) -> Result<Option<TaskId>, String> {
    let found = crate::reach::find(world.state.view(), world.all(), wanted)?;
    Ok(found.map(|task| task.id))
}

#[test]
fn slot_means_its_serving_task_or_else_the_last_one() {
    let mut world = World::new(1);
    world.deploy("a", 1, &[]);
    world.settle();
    let first = world.tasks(Task::is_serving)[0].clone();
    let mut crashed = Task::clone(&first);
    crashed.status.state = TaskState::Failed;
    name_container(&mut world, &crashed, "1");
    world.lead();
    assert_eq!(find(&world, "s1.1"), Ok(Some(first.id)));
    world.wait(60_000);
    let second = world.tasks(Task::is_serving)[0].clone();
    name_container(&mut world, &second, "2");
    assert_eq!(find(&world, "s1.1"), Ok(Some(second.id)));
    assert_eq!(find(&world, &first.name("s1")), Ok(Some(first.id)));
    for other in ["s1", "s1.2", "s.1", "s11.1", &first.name("s2")] {
        assert_eq!(find(&world, other), Ok(None), "{other}");
    }
}

#[test]
fn node_cannot_claim_the_container_of_another() {
    let mut world = World::new(2);
    world.deploy("a", 2, &[]);
    world.settle();
    let (tasks, id) = (world.tasks(Task::is_serving), "db".repeat(32));
    name_container(&mut world, &tasks[0], &id);
    assert_eq!(find(&world, &id[..12]), Ok(Some(tasks[0].id)));
    assert_eq!(find(&world, "db"), Ok(None));
    name_container(&mut world, &tasks[1], &id);
    assert!(find(&world, &id).unwrap_err().contains("ambiguous"));
}
