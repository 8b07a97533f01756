use serde_json::{Value, json};

use crate::cluster::{Cluster, constraints, name};
use crate::parking::{Record, pin};
use crate::plan::Plan;
use crate::translate;

fn nodes(prefix: &str) -> Vec<Value> {
    let node = |n| {
        json!({
            "ID": format!("{prefix}{n}"),
            "Spec": {"Role": "manager", "Availability": "active"},
            "Description": {"Hostname": format!("h{n}")},
            "Status": {"State": "ready", "Addr": format!("192.0.2.{n}")},
        })
    };
    (1..=3).map(node).collect()
}

fn task(slot: u64, node: &str, state: &str, created: &str) -> Value {
    json!({
        "ServiceID": "db", "Slot": slot, "NodeID": node, "CreatedAt": created,
        "DesiredState": if state == "running" { "running" } else { "shutdown" },
        "Status": {"State": state, "ContainerStatus": {"ContainerID": "c"}},
    })
}

/// Returns a Swarm whose database has moved from h1 to h2, and an empty weft.
fn clusters() -> (Cluster, Cluster) {
    let service = json!({
        "ID": "db",
        "Spec": {
            "Name": "shop_db",
            "Labels": {"com.docker.stack.namespace": "shop"},
            "Mode": {"Replicated": {"Replicas": 1}},
            "EndpointSpec": {"Ports": [{"Protocol": "tcp", "TargetPort": 80}]},
            "TaskTemplate": {
                "ContainerSpec": {
                    "Image": "db",
                    "Mounts": [{"Type": "volume", "Source": "data", "Target": "/data"}],
                    "Secrets": [{"SecretID": "k", "SecretName": "key", "File": {"Name": "key"}}],
                },
                "Networks": [{"Target": "n"}],
                "Placement": {"Constraints": ["node.role == manager", "node.id != s3"]},
            },
        },
        "Endpoint": {"Ports": [{"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 30007}]},
    });
    let swarm = Cluster {
        this: "s1".into(),
        nodes: nodes("s"),
        services: vec![service],
        tasks: vec![task(1, "s2", "running", "2"), task(1, "s1", "failed", "1")],
        networks: vec![
            json!({"Id": "n", "Name": "app", "Driver": "overlay", "Options": {"encrypted": ""}}),
        ],
        secrets: vec![json!({"ID": "k", "Spec": {"Name": "key"}})],
        ..Cluster::default()
    };
    (
        swarm,
        Cluster {
            nodes: nodes("w"),
            ..Cluster::default()
        },
    )
}

fn problems(change: impl FnOnce(&mut Cluster, &mut Cluster)) -> String {
    let (mut swarm, mut weft) = clusters();
    change(&mut swarm, &mut weft);
    let plan = Plan::to_weft(&["shop".to_owned()], &swarm, &weft);
    Vec::from_iter(&plan.obstacles | &plan.risks).join("\n")
}

#[track_caller]
fn refused(words: &str, change: impl FnOnce(&mut Cluster, &mut Cluster)) {
    let found = problems(change);
    assert!(found.contains(words), "{found}");
}

#[test]
fn spec_keeps_its_nodes_and_ports_also_after_parking() {
    let (mut swarm, mut weft) = clusters();
    weft.nodes[1]["Description"]["Hostname"] = "renamed".into();
    let mut service = swarm.services.remove(0);
    let spec = translate::service(&service, &swarm, &weft);
    assert_eq!(spec["Labels"]["weft.home"], "renamed");
    assert_eq!(constraints(&spec), ["node.role == manager", "node.id !=w3"]);
    assert_eq!(spec["EndpointSpec"]["Ports"][0]["PublishedPort"], 30007);
    assert_eq!(spec["TaskTemplate"]["Networks"][0]["Target"], "app");

    service = json!({"ID": "db", "Spec": Record::of(&swarm, &service).parked(&service)});
    swarm.tasks.clear();
    assert_eq!(service["Spec"]["Mode"]["Replicated"]["Replicas"], 0);
    assert_eq!(translate::service(&service, &swarm, &weft), spec);
}

#[test]
fn home_is_where_the_slot_ran_last() {
    let (mut swarm, _) = clusters();
    swarm.tasks.extend([
        task(1, "s3", "failed", "3"),
        task(2, "s3", "failed", "2"),
        task(2, "s1", "failed", "1"),
        task(2, "s2", "rejected", "3"),
    ]);
    assert_eq!(
        Vec::from_iter(swarm.homes(&swarm.services[0]).into_values()),
        ["s2", "s3"]
    );
}

#[test]
fn nodes_must_take_their_tasks() {
    assert_eq!(problems(|_, weft| drop(weft.nodes.remove(2))), "");
    refused("no tasks on its node h2", |_, weft| {
        drop(weft.nodes.remove(1))
    });
    refused("weft node promote h2", |_, weft| {
        weft.nodes[1]["Spec"]["Role"] = "worker".into()
    });
    refused("h2 takes no new tasks", |swarm, _| {
        swarm.nodes[1]["Spec"]["Availability"] = "pause".into()
    });
    refused("--availability active h1", |swarm, _| {
        swarm.nodes[0]["Spec"]["Availability"] = "drain".into()
    });
}

#[test]
fn networks_keep_neighbours_and_protection() {
    let neighbour = json!({"ID": "p", "Spec": {"Name": "proxy", "Networks": [{"Target": "n"}]}});
    refused("proxy would lose its neighbours", |swarm, _| {
        swarm.services.push(neighbour)
    });
    refused("encrypted or internal only in Swarm", |_, weft| {
        weft.networks.push(json!({"Name": "app"}))
    });
    refused("driver macvlan", |swarm, _| {
        swarm.networks[0]["Driver"] = "macvlan".into()
    });
}

#[test]
fn services_that_would_fail_are_refused() {
    refused("no stack or service `shop`", |swarm, _| {
        swarm.services.clear()
    });
    refused("a service of this name", |swarm, weft| {
        weft.services.clone_from(&swarm.services)
    });
    refused("has its port 30007", |swarm, weft| {
        weft.services
            .push(json!({"Endpoint": swarm.services[0]["Endpoint"]}))
    });
    refused("sctp", |swarm, _| {
        swarm.services[0]["Endpoint"]["Ports"][0]["Protocol"] = "sctp".into()
    });
    refused("secret key has a template", |swarm, _| {
        swarm.secrets[0]["Spec"]["Templating"]["Name"] = "golang".into()
    });
    refused("update is incomplete", |swarm, _| {
        swarm.services[0]["UpdateStatus"]["State"] = "paused".into()
    });
    refused("older secret key", |swarm, weft| {
        swarm.secrets[0]["CreatedAt"] = "2026-02-01T00:00:00Z".into();
        weft.secrets
            .push(json!({"Spec": {"Name": "key"}, "UpdatedAt": "2026-01-01T00:00:00Z"}));
    });
    refused("start empty", |swarm, _| {
        swarm.tasks.push(task(3, "s1", "running", "1"));
        swarm.services[0]["Spec"]["TaskTemplate"]["ContainerSpec"]["Mounts"][0]["Source"] =
            "data{{.Task.Slot}}".into();
    });
}

#[test]
fn jobs_and_moved_services_are_not_started_again() {
    let (mut swarm, weft) = clusters();
    swarm
        .services
        .push(json!({"Spec": {"Name": "once", "Mode": {"GlobalJob": {}}}}));
    let mut record = Record::of(&swarm, &swarm.services[0]);
    for (has_moved, expected) in [(false, &["shop_db"][..]), (true, &[])] {
        record.has_moved = has_moved;
        swarm.services[0]["Spec"] = record.parked(&swarm.services[0]);
        let names: Vec<_> = Plan::to_weft(&[], &swarm, &weft)
            .services
            .into_iter()
            .map(name)
            .collect();
        assert_eq!(names, expected);
        assert_eq!(Plan::to_swarm(&[], &swarm, &weft).services.len(), 1);
    }
}

#[test]
fn several_homes_exclude_the_other_nodes() {
    let ((swarm, _), mut spec) = (clusters(), json!({}));
    pin(&mut spec, &[&swarm.nodes[0], &swarm.nodes[2]], &swarm);
    assert_eq!(constraints(&spec), ["node.id!=s2"]);
    pin(&mut spec, &[&swarm.nodes[1]], &swarm);
    assert_eq!(constraints(&spec), ["node.id==s2"]);
}
