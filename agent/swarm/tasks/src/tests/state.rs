use serde_json::json;
use weft_model::codec::{decode, encode};
use weft_model::command::{Command, EndpointChange, NodeChange, Outcome, RefusalKind};
use weft_model::state::State;
use weft_model::state::testing::*;
use weft_model::workload::*;
use weft_model::{Driver, FileId, LABEL_TASK, LABEL_WORKLOAD, aliases_label, limits};

use super::world::*;

fn put_secret(world: &mut World, data: &[u8]) -> Outcome {
    let spec = FileSpec {
        kind: FileKind::Secret,
        name: "key".to_owned(),
        labels: [].into(),
        is_template: false,
    };
    let base = world
        .all()
        .files
        .get(&FileId::MIN)
        .map(|file| file.stamp.version);
    world.submit(WorkloadCommand::PutFile {
        id: FileId::MIN,
        base,
        spec,
        data: Some(Hidden(data.into())),
    })
}

fn with_secret(replicas: u64) -> Definition {
    let spec = spec(
        "a",
        replicas,
        &[("UpdateConfig/FailureAction", json!("rollback"))],
    );
    Definition {
        files: [(FileId::MIN, 0)].into(),
        ..definition(1, &spec)
    }
}

fn secret_in_use(world: &mut World) -> Vec<u8> {
    world.settle();
    let version = world
        .all()
        .definition_of(&world.tasks(Task::is_serving)[0])
        .unwrap()
        .files[&FileId::MIN];
    world.all().contents[&(FileId::MIN, version)].0.to_vec()
}

fn on_network(network: u8) -> Definition {
    let mut definition = definition(1, &spec("a", 2, &[]));
    definition.service.networks.push(network_id(network));
    definition
}

#[test]
fn changed_secret_rolls_and_rolls_back() {
    let mut world = World::new(1);
    for (data, tasks) in [(b"old", 1), (b"old", 1), (b"new", 2)] {
        put_secret(&mut world, data).unwrap();
        world.define(with_secret(1));
        assert_eq!(
            (secret_in_use(&mut world), world.all().tasks.len()),
            (data.to_vec(), tasks)
        );
    }
    world.crash();
    world.define(with_secret(2));
    assert_eq!(secret_in_use(&mut world), b"old");
    put_secret(&mut world, b"new").unwrap();
    world
        .submit(WorkloadCommand::TakeFiles(service_id(1)))
        .unwrap();
    assert_eq!(secret_in_use(&mut world), b"new");
}

#[test]
fn changed_secret_waits_for_the_spec() {
    let mut world = World::new(1);
    put_secret(&mut world, b"old").unwrap();
    world.define(with_secret(1));
    world.settle();
    put_secret(&mut world, b"new").unwrap();
    assert_eq!(secret_in_use(&mut world), b"old");
    world.define(Definition {
        files: with_secret(1).files,
        ..definition(1, &spec("b", 1, &[]))
    });
    assert_eq!(secret_in_use(&mut world), b"new");
    assert_eq!(
        (world.serving().as_str(), world.all().tasks.len()),
        ("b1", 2)
    );
}

#[test]
fn worker_undoes_only_its_own_pause() {
    use weft_model::Availability::{Active, Drain, Pause};
    let (mut world, manager, worker) = (World::new(2), None, Some(node_id(2)));
    for (step, (by, availability, is_accepted)) in [
        (worker, Drain, true),
        (worker, Active, true),
        (manager, Pause, true),
        (worker, Active, false),
        (worker, Pause, true),
        (worker, Drain, true),
        (worker, Pause, false),
        (worker, Active, false),
        (manager, Active, true),
        (worker, Drain, true),
        (manager, Drain, true),
        (worker, Active, false),
    ]
    .into_iter()
    .enumerate()
    {
        let change = Box::new(NodeChange {
            availability: Some(availability),
            ..NodeChange::default()
        });
        let outcome = world.apply(
            by,
            Command::UpdateNode {
                id: node_id(2),
                change,
            },
        );
        assert_eq!(outcome.is_ok(), is_accepted, "step {step}");
    }
}

#[test]
fn removal_leaves_nothing() {
    let mut world = World::new(1);
    assert!(put_secret(&mut world, &vec![0; limits::SECRET_BYTES + 1]).is_err());
    put_secret(&mut world, b"hush").unwrap();
    world.define(with_secret(2));
    world.settle();
    let copy: State = decode(&encode(&world.state).unwrap()).unwrap();
    assert_eq!(**copy.workloads(), *world.all());
    assert_eq!(
        world
            .submit(WorkloadCommand::RemoveFile(FileId::MIN))
            .unwrap_err()
            .kind,
        RefusalKind::InUse
    );
    assert!(
        world
            .apply(None, Command::RemoveService { id: service_id(1) })
            .is_err()
    );
    world
        .submit(WorkloadCommand::Remove(service_id(1)))
        .unwrap();
    world
        .submit(WorkloadCommand::RemoveFile(FileId::MIN))
        .unwrap();
    world.settle();
    let all = world.all();
    assert_eq!(
        all.tasks.len()
            + all.definitions.len()
            + all.contents.len()
            + world.state.view().services.len(),
        0
    );
}

#[test]
fn worker_acts_only_for_its_own_tasks() {
    let (mut world, worker) = (World::new(2), Some(node_id(2)));
    let mut network = network_spec(1, "closed");
    network.settings.attachable = false;
    world.done(Command::CreateNetwork(Box::new(network)));
    world.define(on_network(1));
    world.settle();
    for task in world.tasks(Task::is_serving) {
        let mut endpoint = endpoint_spec(1, 1, "task");
        (endpoint.node, endpoint.service) = (node_id(2), Some(task.service));
        endpoint
            .labels
            .insert(LABEL_TASK.to_owned(), task.id.to_string());
        assert_eq!(
            world
                .apply(worker, Command::CreateEndpoint(Box::new(endpoint)))
                .is_ok(),
            task.plan.node == worker
        );
        let failed = TaskStatus {
            state: TaskState::Failed,
            ..TaskStatus::default()
        };
        world
            .submit(WorkloadCommand::Report(node_id(2), vec![(task.id, failed)]))
            .unwrap();
    }
    assert_eq!(world.serving(), "a1");
    let change = Box::new(NodeChange {
        labels_add: [("vault".to_owned(), "yes".to_owned())].into(),
        ..NodeChange::default()
    });
    assert!(
        world
            .apply(
                worker,
                Command::UpdateNode {
                    id: node_id(2),
                    change
                }
            )
            .is_err()
    );
}

#[test]
fn only_tasks_and_managers_join_a_workload() {
    let (mut world, worker) = (World::new(2), Some(node_id(2)));
    world.done(Command::CreateNetwork(Box::new(network_spec(1, "open"))));
    let mut guest = endpoint_spec(1, 1, "guest");
    guest.node = node_id(2);
    world
        .apply(worker, Command::CreateEndpoint(Box::new(guest)))
        .unwrap();
    let mut definition = on_network(1);
    definition.service.labels.extend([
        (LABEL_WORKLOAD.to_owned(), String::new()),
        (aliases_label(network_id(1)), "db".to_owned()),
    ]);
    world.define(definition);
    world.settle();

    let mut member = endpoint_spec(2, 1, "member");
    (member.node, member.service) = (node_id(2), Some(service_id(1)));
    let change = Box::new(EndpointChange {
        service: Some(member.service),
        ..EndpointChange::default()
    });
    for (command, reason) in [
        (Command::CreateEndpoint(Box::new(member)), "has tasks"),
        (
            Command::UpdateEndpoint {
                id: endpoint_id(1),
                change,
            },
            "has tasks",
        ),
        (
            Command::CreateService(Box::new(service_spec(2, &[1], "db"))),
            "is an alias",
        ),
    ] {
        let refusal = world.apply(worker, command.clone()).unwrap_err();
        assert!(refusal.message.contains(reason), "{refusal:?}");
        world.done(command);
    }
}

#[test]
fn task_uses_a_closed_network_of_its_node() {
    let (mut world, worker) = (World::new(2), Some(node_id(2)));
    for (number, driver) in [(1, Driver::Bridge), (2, Driver::Overlay)] {
        let mut network = network_spec(number, &driver.to_string());
        (network.driver, network.settings.attachable) = (driver, false);
        world.done(Command::CreateNetwork(Box::new(network)));
    }
    world.define(definition(1, &spec("a", 2, &[])));
    world.settle();
    let tasks = world.tasks(|task| task.plan.node == Some(node_id(2)));
    let accepted = [1, 2].map(|network| {
        let mut endpoint = endpoint_spec(network.into(), network, "task");
        endpoint.node = node_id(2);
        endpoint
            .labels
            .insert(LABEL_TASK.to_owned(), tasks[0].id.to_string());
        world
            .apply(worker, Command::CreateEndpoint(Box::new(endpoint)))
            .is_ok()
    });
    assert_eq!(accepted, [true, false]);
}

#[test]
fn service_leaves_a_network_with_its_last_task() {
    let mut world = World::new(2);
    for (number, name) in [(1, "old"), (2, "new")] {
        world.done(Command::CreateNetwork(Box::new(network_spec(number, name))));
    }
    world.define(on_network(1));
    let mut endpoint = endpoint_spec(1, 1, "task");
    endpoint.service = Some(service_id(1));
    world.done(Command::CreateEndpoint(Box::new(endpoint)));
    world.define(on_network(2));
    assert_eq!(
        world.state.view().services[&service_id(1)].networks.len(),
        2
    );
    world.done(Command::RemoveEndpoint { id: endpoint_id(1) });
    world.done(Command::RemoveNetwork { id: network_id(1) });
}
