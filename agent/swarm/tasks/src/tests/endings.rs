//! The endpoints, services and networks of tasks that stop.

use weft_model::command::{Command, EndpointSpec};
use weft_model::state::testing::*;
use weft_model::workload::*;
use weft_model::{
    BackendState, EndpointIndex, EndpointKind, LABEL_RETIRED, LABEL_TASK, NodeStatus,
};

use super::world::*;
use crate::leftovers::{self, Leftovers};

fn published(number: u8, network: u8, replicas: u64) -> Definition {
    let mut definition = definition(number, &spec("a", replicas, &[]));
    definition.service.name = "web".to_owned();
    definition.service.networks.push(network_id(network));
    definition.service.ports.push(port(8080, 80));
    definition
}

/// Runs one task on node 1, with the ready endpoint 1.
fn with_task(nodes: u8) -> World {
    let mut world = World::new(nodes);
    world.done(Command::CreateNetwork(Box::new(network_spec(1, "app"))));
    world.define(published(1, 1, 1));
    world.settle();
    let task = &world.tasks(Task::is_serving)[0];
    world.done(Command::CreateEndpoint(Box::new(EndpointSpec {
        node: task.plan.node.unwrap(),
        service: Some(task.service),
        labels: [(LABEL_TASK.to_owned(), task.id.to_string())].into(),
        kind: EndpointKind::Docker {
            endpoint: "e".to_owned(),
        },
        ..endpoint_spec(1, 1, "task")
    })));
    world.done(Command::SetBackends(vec![(
        endpoint_id(1),
        BackendState::Ready,
    )]));
    world
}

fn leftovers(world: &World) -> Leftovers {
    leftovers::find(leftovers::Input {
        view: world.state.view(),
        index: &EndpointIndex::of(world.state.view()),
        workloads: world.all(),
        versions: &world.versions,
        down: &world.down,
        now_ms: world.now_ms,
    })
}

fn remove_stack(world: &mut World) {
    world
        .submit(WorkloadCommand::Remove(service_id(1)))
        .unwrap();
    world
        .submit(WorkloadCommand::RetireNetwork(network_id(1)))
        .unwrap();
}

#[test]
fn replaced_task_drains_once_another_serves() {
    for (nodes, drains) in [(2, vec![endpoint_id(1)]), (1, vec![])] {
        let mut world = with_task(nodes);
        world.set_hung(1, true);
        world.wait(14_000);
        assert_eq!(leftovers(&world), Leftovers::default());
        world.wait(1000);
        assert_eq!(leftovers(&world).drains, drains);
    }
}

#[test]
fn surplus_task_drains_if_its_node_does_nothing() {
    let mut world = with_task(1);
    world.define(published(1, 1, 0));
    world.lead();
    assert!(leftovers(&world).is_waiting && leftovers(&world).drains.is_empty());
    world.tick(3000);
    assert_eq!(leftovers(&world).drains, [endpoint_id(1)]);
}

#[test]
fn removed_stack_stays_for_its_tasks_and_frees_names_and_ports() {
    let mut world = with_task(1);
    assert!(
        world
            .submit(WorkloadCommand::RetireNetwork(network_id(1)))
            .is_err()
    );
    remove_stack(&mut world);
    let view = world.state.view();
    assert_eq!(
        view.endpoints[&endpoint_id(1)].backend,
        BackendState::Draining
    );
    assert_eq!(view.services[&service_id(1)].ports.len(), 1);
    assert!(leftovers(&world).networks.is_empty() && leftovers(&world).services.is_empty());

    world.done(Command::CreateNetwork(Box::new(network_spec(2, "app"))));
    world.define(published(2, 2, 1));
    world.done(Command::RemoveEndpoint { id: endpoint_id(1) });
    assert_eq!(
        Vec::from_iter(world.state.view().services.keys()),
        [&service_id(2)]
    );
    assert_eq!(leftovers(&world).networks, [network_id(1)]);
    // The end of the retired service has not freed the port of the new one.
    let mut rival = service_spec(3, &[2], "rival");
    rival.ports.push(port(8080, 80));
    assert!(
        world
            .apply(None, Command::CreateService(Box::new(rival)))
            .is_err()
    );
}

#[test]
fn label_alone_retires_no_network() {
    let (mut world, mut network) = (World::new(1), network_spec(1, "app"));
    network
        .labels
        .insert(LABEL_RETIRED.to_owned(), "app".to_owned());
    world.done(Command::CreateNetwork(Box::new(network)));
    assert_eq!(leftovers(&world), Leftovers::default());
}

#[test]
fn lost_node_does_not_keep_a_removed_stack() {
    let mut world = with_task(2);
    world.set_status(1, NodeStatus::Down);
    remove_stack(&mut world);
    world.tick(15_000);
    let found = leftovers(&world);
    assert_eq!(
        (found.services, found.endpoints),
        (vec![service_id(1)], vec![endpoint_id(1)])
    );
}
