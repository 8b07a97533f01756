use std::sync::Arc;

use weft_model::state::testing::{network_id, node_id, service_id};
use weft_model::{NodeStatus, Protocol};

use super::*;
use crate::api::tests::{World, spec};
use crate::samples;

/// Returns a cluster whose h2 is down, and a task on h1.
fn cluster_and_task() -> (Cluster, Task) {
    let mut world = World::new();
    world.put(1, &spec(json!({}))).unwrap();
    let mut cluster = world.cluster();
    let down = Arc::make_mut(&mut cluster.view).nodes.get_mut(&node_id(2));
    Arc::make_mut(down.unwrap()).status = NodeStatus::Down;
    let mut task = samples::task(Desired::Running);
    task.service = service_id(1);
    task.plan.definition = cluster.service("web").unwrap().current;
    task.plan.node = Some(node_id(1));
    (cluster, task)
}

#[test]
fn states_are_swarms() {
    use Desired::{Running as Run, Shutdown as Stop};
    use TaskState::{Failed, Pending, Running, Starting};
    let (cluster, mut task) = cluster_and_task();
    let [up, down, removed] = [1, 2, 9].map(|number| Some(node_id(number)));
    for row @ (desired, state, node, reason, wanted) in [
        (Desired::Ready, Pending, None, "no suitable node", "pending"),
        (Desired::Ready, Pending, up, "", "assigned"),
        (Run, Starting, up, "", "starting"),
        (Run, Running, up, "", "running"),
        // The planner still waits for the node's return.
        (Run, Running, down, "", "running"),
        (Run, Running, down, "waits for node h2", "pending"),
        (Stop, Running, up, "node h1 was down", "running"),
        (Stop, Running, down, "", "running"),
        (Stop, Running, down, "node h2 was down", "orphaned"),
        (Stop, Running, removed, "", "orphaned"),
        (Stop, Failed, removed, "", "failed"),
    ] {
        (task.plan.desired, task.status.state) = (desired, state);
        (task.plan.node, task.plan.reason) = (node, reason.to_owned());
        assert_eq!(
            status(&cluster, &task, &Related::default())["State"],
            wanted,
            "{row:?}"
        );
    }
}

#[test]
fn derived_states_date_from_the_decision() {
    let (cluster, mut task) = cluster_and_task();
    (task.status.time_ms, task.stamp.updated_ms) = (1_000, 9_000);
    let assigned = status(&cluster, &task, &Related::default());
    assert_eq!(assigned["Timestamp"], time(9_000), "{assigned}");

    task.status.state = TaskState::Running;
    assert_eq!(
        status(&cluster, &task, &Related::default())["Timestamp"],
        time(1_000)
    );

    task.plan.node = Some(node_id(2));
    task.plan.reason = "node h2 is down".to_owned();
    for desired in [Desired::Running, Desired::Shutdown] {
        task.plan.desired = desired;
        let shown = status(&cluster, &task, &Related::default());
        assert_eq!(shown["Timestamp"], time(9_000), "{shown}");
    }
}

#[test]
fn desired_states_are_swarms() {
    use TaskState::{Complete, Failed, Pending, Running};
    for row @ (desired, state, is_placed, of_service, of_job) in [
        (Desired::Ready, Pending, false, "running", "complete"),
        (Desired::Ready, Pending, true, "ready", "ready"),
        (Desired::Running, Running, true, "running", "complete"),
        (Desired::Shutdown, Complete, true, "shutdown", "complete"),
        (Desired::Shutdown, Failed, true, "shutdown", "shutdown"),
        (Desired::Remove, Complete, true, "remove", "remove"),
    ] {
        let mut task = samples::task(desired);
        (task.status.state, task.plan.node) = (state, is_placed.then(|| node_id(1)));
        assert_eq!(desired_state(&task), of_service, "{row:?}");
        task.plan.iteration = Some(1);
        assert_eq!(desired_state(&task), of_job, "{row:?}");
    }
}

#[test]
fn status_has_container_ports_and_error() {
    let (cluster, mut task) = cluster_and_task();
    let epoch = "1970-01-01T00:00:00.000000000Z";
    assert_eq!(
        status(&cluster, &task, &Related::default()),
        json!({"Timestamp": epoch, "State": "assigned", "Message": "assigned", "PortStatus": {},
            "ContainerStatus": {"ContainerID": "", "PID": 0, "ExitCode": 0}})
    );
    (task.status.state, task.status.pid) = (TaskState::Running, 42);
    task.status.container = "c1".to_owned();
    task.status.ports = vec![(Protocol::Udp, 53, 5353)];
    task.plan.warning = "moved".to_owned();
    assert_eq!(
        status(&cluster, &task, &Related::default()),
        json!({
            "Timestamp": epoch, "State": "running", "Message": "started", "Err": "moved",
            "ContainerStatus": {"ContainerID": "c1", "PID": 42, "ExitCode": 0},
            "PortStatus": {"Ports": [{"Protocol": "udp", "TargetPort": 53, "PublishedPort": 5353, "PublishMode": "host"}]},
        })
    );
    (task.status.state, task.status.error) = (TaskState::Failed, "exit 1".to_owned());
    assert_eq!(
        status(&cluster, &task, &Related::default())["Err"],
        "exit 1"
    );
}

#[test]
fn global_task_has_a_node_instead_of_a_slot() {
    let (cluster, mut task) = cluster_and_task();
    let shown = describe(&cluster, &task, &Related::default()).unwrap();
    assert_eq!(
        (&shown["Slot"], &shown["NodeID"]),
        (&json!(1), &json!(node_id(1).to_string()))
    );
    assert!(shown["Spec"]["Resources"].is_object() && shown["Spec"]["Placement"].is_object());

    (task.plan.slot, task.plan.node) = (Slot::Node(node_id(2)), None);
    let shown = describe(&cluster, &task, &Related::default()).unwrap();
    assert_eq!(
        (shown.get("Slot"), &shown["NodeID"]),
        (None, &json!(node_id(2).to_string()))
    );
}

#[test]
fn task_shows_only_the_endpoints_on_its_node() {
    let (mut cluster, task) = cluster_and_task();
    let subnet = cluster.view.networks[&network_id(1)].subnets[0].cidr;
    let address = |number: u8| subnet.hosts().nth(number.into()).unwrap();
    for number in [1, 2] {
        let row = Endpoint {
            network: network_id(1),
            node: node_id(number),
            ipv4: address(number).to_string().parse().ok(),
            labels: [(LABEL_TASK.to_owned(), task.id.to_string())].into(),
            ..weft_model::samples::endpoint(number, 1, number)
        };
        Arc::make_mut(&mut cluster.view)
            .endpoints
            .insert(row.id, Arc::new(row));
    }
    let shown = describe(&cluster, &task, &related(&cluster, BTreeSet::new())).unwrap();
    let [own] = &shown["NetworksAttachments"].as_array().unwrap()[..] else {
        panic!("{shown}")
    };
    assert_eq!(own["Network"]["Spec"]["Name"], "app");
    assert_eq!(own["Addresses"], json!([format!("{}/24", address(1))]));
}

#[test]
fn retry_of_a_rejected_task_has_what_ansible_reads() {
    let (mut cluster, mut retry) = cluster_and_task();
    let mut last = retry.clone();
    last.id = TaskId::new([9; 10]);
    (retry.plan.node, last.plan.node) = (None, Some(node_id(2)));
    for (state, node) in [
        (TaskState::Rejected, json!(node_id(2).to_string())),
        (TaskState::Failed, Value::Null),
    ] {
        last.status.state = state;
        let tasks = &mut Arc::make_mut(&mut cluster.workloads).tasks;
        for task in [&last, &retry] {
            tasks.insert(task.id, Arc::new(task.clone()));
        }
        let shown = describe(&cluster, &retry, &related(&cluster, BTreeSet::new())).unwrap();
        assert_eq!(shown["NodeID"], node);
        assert_eq!(shown["Status"]["ContainerStatus"]["ContainerID"], "");
    }
}
