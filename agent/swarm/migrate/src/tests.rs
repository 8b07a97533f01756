use serde_json::{Value, from_value, json};
use weft_model::SwarmService;

use crate::cluster::{Cluster, constraints, name};
use crate::objects::{Availability, Node, Role, Task, TaskContainer, TaskState};
use crate::parking::{Record, pin};
use crate::plan::Plan;
use crate::waiting::has_stopped;
use crate::{secrets, survey, translate};

fn nodes(prefix: &str) -> Vec<Node> {
    let node = |n| {
        json!({
            "ID": format!("{prefix}{n}"),
            "Spec": {"Role": "manager", "Availability": "active"},
            "Description": {"Hostname": format!("h{n}"), "Engine": {"EngineVersion": "28"}},
            "Status": {"State": "ready", "Addr": format!("192.0.2.{n}")},
        })
    };
    from_value((1..=3).map(node).collect()).unwrap()
}

fn task(slot: u64, node: &str, state: &str, created: &str) -> Task {
    from_value(task_json(slot, node, state, created)).unwrap()
}

fn task_json(slot: u64, node: &str, state: &str, created: &str) -> Value {
    json!({
        "ID": "t", "Spec": {}, "ServiceID": "db", "Slot": slot, "NodeID": node, "CreatedAt": created,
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
        containers: [("t".to_owned(), TaskContainer::default())].into(),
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
    weft.nodes[1].description.hostname = "renamed".into();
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
        weft.nodes[1].spec.role = Role::Worker
    });
    refused("h2 takes no new tasks", |swarm, _| {
        swarm.nodes[1].spec.availability = Availability::Pause
    });
    refused("--availability active h1", |swarm, _| {
        swarm.nodes[0].spec.availability = Availability::Drain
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
fn pins_replace_only_earlier_pins() {
    let (swarm, _) = clusters();
    let mut service = swarm.services[0].clone();
    let own = ["node.role == manager", "node.id != s3"];
    for (homes, added) in [(&[0, 2][..], "node.id!=s2"), (&[1], "node.id==s2")] {
        let mut spec = Record::of(&swarm, &service).resumed(&service);
        assert_eq!(constraints(&spec), own);
        let homes: Vec<_> = homes.iter().map(|place| &swarm.nodes[*place]).collect();
        pin(&mut spec, &homes, &swarm);
        assert_eq!(constraints(&spec), [own[0], own[1], added]);
        service["Spec"] = spec;
    }
}

#[test]
fn anonymous_volumes_are_refused_with_their_paths() {
    let volume = |name: &str| {
        let container = TaskContainer {
            anonymous: [("/cache".to_owned(), name.to_owned())].into(),
            ..TaskContainer::default()
        };
        [("t".to_owned(), container)].into()
    };
    refused(
        "service shop_db: /cache is an anonymous volume on node h2",
        |swarm, _| swarm.containers = volume("abc"),
    );
    refused(
        "cannot look for anonymous volumes on node h2",
        |swarm, _| swarm.containers.clear(),
    );
    let mounted_by_name = problems(|swarm, _| {
        swarm.containers = volume("abc");
        swarm.tasks[0].spec = json!({"ContainerSpec": {"Mounts": [{"Source": "abc"}]}});
    });
    assert_eq!(mounted_by_name, "");
}

#[test]
fn ended_tasks_do_not_run_again() {
    refused("1 of its tasks have ended", |swarm, _| {
        swarm.tasks.push(task(2, "s1", "complete", "1"))
    });
    let (mut swarm, weft) = clusters();
    assert_eq!(
        survey::state(&swarm.services[0], &swarm.tasks),
        SwarmService::Active
    );
    swarm.tasks[0] = task(1, "s2", "complete", "2");
    assert!(Plan::to_weft(&[], &swarm, &weft).services.is_empty());
    assert_eq!(
        survey::state(&swarm.services[0], &swarm.tasks),
        SwarmService::Idle
    );

    let (swarm, mut weft) = moved();
    weft.tasks[0] = task(1, "w2", "complete", "2");
    assert!(Plan::to_swarm(&[], &swarm, &weft).services.is_empty());
}

#[test]
fn writers_of_one_volume_move_together() {
    refused("backup writes to its volume data", |swarm, _| {
        let spec = json!({"Name": "backup", "TaskTemplate": {"ContainerSpec": swarm.services[0]["Spec"]["TaskTemplate"]["ContainerSpec"]}});
        swarm.services.push(json!({"ID": "b", "Spec": spec}));
        swarm.tasks.push(Task {
            service: "b".to_owned(),
            ..task(1, "s2", "running", "1")
        });
    });
}

/// Returns both clusters after the move.
fn moved() -> (Cluster, Cluster) {
    let (mut swarm, mut weft) = clusters();
    let service = swarm.services[0].clone();
    weft.services = vec![json!({"ID": "db", "Spec": translate::service(&service, &swarm, &weft)})];
    weft.tasks = vec![task(1, "w2", "running", "3")];
    weft.secrets = vec![json!({"Spec": {"Name": "key"}, "DataVersion": {"Index": 7}})];
    weft.containers.clone_from(&swarm.containers);
    let record = Record {
        has_moved: true,
        secrets: [("key".to_owned(), 7)].into(),
        ..Record::of(&swarm, &service)
    };
    swarm.services[0]["Spec"] = record.parked(&service);
    swarm.tasks.clear();
    (swarm, weft)
}

#[test]
fn return_lists_what_it_undoes() {
    let risks = |change: fn(&mut Value, &mut Cluster)| {
        let (swarm, mut weft) = moved();
        let mut spec = weft.services[0]["Spec"].take();
        change(&mut spec, &mut weft);
        weft.services[0]["Spec"] = spec;
        let plan = Plan::to_swarm(&[], &swarm, &weft);
        Vec::from_iter(&plan.obstacles | &plan.risks)
            .join("\n")
            .replace("service shop_db: ", "")
    };
    assert_eq!(
        risks(|spec, _| spec["TaskTemplate"]["ForceUpdate"] = 3.into()),
        ""
    );
    assert_eq!(
        risks(|spec, _| {
            spec["TaskTemplate"]["ContainerSpec"]["Image"] = "db:2".into();
            spec["TaskTemplate"]["ContainerSpec"]["Env"] = json!(["PASSWORD=hush"]);
            spec["Mode"]["Replicated"]["Replicas"] = 2.into();
        }),
        "Env would get its former value\nImage would return from db:2 to db\nReplicas would return from 2 to 1"
    );
    assert_eq!(
        risks(|_, weft| weft.secrets[0]["DataVersion"]["Index"] = 8.into()),
        "secret key would get its former content"
    );
    let excluded = risks(|_, weft| weft.tasks[0].node = Some("w3".to_owned()));
    assert!(
        excluded.contains("`node.id != s3` in Swarm excludes"),
        "{excluded}"
    );
}

#[test]
fn only_a_known_end_counts_as_stopped() {
    let (mut swarm, _) = clusters();
    for (state, wanted) in [
        ("shutdown", true),
        ("running", false),
        ("preparing", false),
        ("novel", false),
    ] {
        assert_eq!(
            has_stopped(&task(1, "s2", state, "1"), &swarm),
            wanted,
            "{state}"
        );
    }
    let mut running = task(1, "s2", "running", "1");
    swarm.nodes[1].status.state = from_value("unknown".into()).unwrap();
    assert!(!has_stopped(&running, &swarm));
    running.node = None;
    assert!(!has_stopped(&running, &swarm) && running.status.state == TaskState::Running);
    let misspelt = task_json(1, "s2", "running", "1")
        .to_string()
        .replace("\"State\"", "\"Stat\"");
    assert!(serde_json::from_str::<Task>(&misspelt).is_err());
}

#[test]
fn name_does_not_make_a_service_the_secret_reader() {
    assert!(!secrets::is_reader(
        &json!({"Spec": {"Name": "weft-secret-reader"}})
    ));
}

#[test]
fn network_grows_unless_its_spec_names_the_subnet() {
    let network = |subnet: &str| json!({"Id": "n", "IPAM": {"Config": [{"Subnet": subnet}]}});
    let grows = |subnet: &str, spec: Option<Value>| {
        let (mut swarm, _) = clusters();
        let attached = spec
            .map(|it| json!([{"Network": {"ID": "n", "Spec": {"IPAMOptions": {"Configs": it}}}}]));
        swarm.tasks[0].networks_attachments = attached.unwrap_or_default();
        translate::network(&network(subnet), &swarm)["IPAM"]["Options"]["weft.grows"] == "true"
    };
    assert!(grows("172.20.1.0/26", Some(Value::Null)));
    assert!(!grows(
        "10.0.1.0/24",
        Some(json!([{"Subnet": "10.0.1.0/24"}]))
    ));
    assert!(grows("10.0.1.0/24", None) && !grows("172.20.0.0/16", None));
}
