use weft_model::state::testing::{network_id, service_id};

use super::*;
use crate::api::tests::{World, spec};

fn shown(world: &World) -> Value {
    let cluster = world.cluster();
    let workload = cluster.service("web").unwrap();
    describe(&cluster, workload, spec_of(&cluster, workload).unwrap())
}

#[test]
fn endpoint_has_the_assigned_ports_and_addresses() {
    let mut world = World::new();
    let ports =
        json!([{"TargetPort": 53, "PublishedPort": 53, "PublishMode": "host"}, {"TargetPort": 80}]);
    world
        .put(1, &spec(json!({"EndpointSpec": {"Ports": ports}})))
        .unwrap();
    let (service, cluster) = (shown(&world), world.cluster());
    let row = &cluster.view.services[&service_id(1)];
    let ports = service["Endpoint"]["Ports"].as_array().unwrap().iter();
    let ports: Value = ports
        .map(|it| json!([it["TargetPort"], it["PublishedPort"]]))
        .collect();
    assert_ne!(row.ports[0].published, 0);
    assert_eq!(ports, json!([[80, row.ports[0].published], [53, 53]]));
    // A client sends the spec back, which must not fix the assigned port.
    assert_eq!(
        service["Spec"]["EndpointSpec"]["Ports"][1]["PublishedPort"]
            .as_u64()
            .unwrap_or(0),
        0
    );
    let address = format!("{}/24", row.networks[0].vip.unwrap());
    assert_eq!(
        service["Endpoint"]["VirtualIPs"],
        json!([{"NetworkID": network_id(1).to_string(), "Addr": address}])
    );
}

#[test]
fn update_and_rollback_show_the_previous_spec() {
    let mut world = World::new();
    let release = |number: &str| spec(json!({"Labels": {"release": number}}));
    let releases = |service: &Value| {
        json!([
            service["Spec"]["Labels"]["release"],
            service["PreviousSpec"]["Labels"]["release"]
        ])
    };
    world.put(1, &release("1")).unwrap();
    let created = shown(&world);
    for absent in ["PreviousSpec", "UpdateStatus", "JobStatus"] {
        assert_eq!(created.get(absent), None);
    }
    world.put(1, &release("2")).unwrap();
    let updated = shown(&world);
    assert_eq!(releases(&updated), json!(["2", "1"]));
    assert_eq!(updated["CreatedAt"], created["CreatedAt"]);
    assert_ne!(updated["UpdatedAt"], created["UpdatedAt"]);

    let base = updated["Version"]["Index"].as_u64().unwrap();
    world
        .submit(WorkloadCommand::Rollback {
            id: service_id(1),
            base,
        })
        .unwrap();
    let restored = shown(&world);
    assert_eq!(releases(&restored), json!(["1", "2"]));
    assert_eq!(restored["UpdateStatus"]["State"], "rollback_started");
}

#[test]
fn job_shows_its_iteration() {
    let mut world = World::new();
    world
        .put(1, &spec(json!({"Mode": {"GlobalJob": {}}})))
        .unwrap();
    let job = shown(&world);
    assert_eq!(
        job["JobStatus"],
        json!({"JobIteration": job["Version"], "LastExecution": job["UpdatedAt"]})
    );
}

#[test]
fn update_states_are_swarms() {
    use UpdatePhase::{Completed, Failed, Paused, Running};
    for (phase, is_rollback, state) in [
        (Running, false, "updating"),
        (Failed, false, "updating"),
        (Paused, false, "paused"),
        (Completed(1500), false, "completed"),
        (Running, true, "rollback_started"),
        (Paused, true, "rollback_paused"),
        (Completed(1500), true, "rollback_completed"),
    ] {
        let status = update_status(&Update {
            phase,
            is_rollback,
            ..Update::default()
        });
        let end = state
            .ends_with("completed")
            .then_some("1970-01-01T00:00:01.500000000Z");
        assert_eq!(
            (status["State"].as_str(), status["CompletedAt"].as_str()),
            (Some(state), end)
        );
    }
}

#[test]
fn name_and_mode_cannot_change() {
    let former = spec(json!({}));
    for (fields, refused) in [
        (json!({"Name": ""}), None),
        (json!({"Mode": {"Replicated": {"Replicas": 5}}}), None),
        (json!({"Name": "www"}), Some("Name")),
        (json!({"Mode": {"Global": {}}}), Some("Mode")),
    ] {
        let mut new = spec(fields);
        let failure = check_unchanged(&mut new, &former).err();
        let found = failure
            .as_ref()
            .map(|it| (it.status.as_u16(), it.message.split(':').next().unwrap()));
        assert_eq!(found, refused.map(|field| (501, field)));
        assert!(!new.name.is_empty());
    }
}
