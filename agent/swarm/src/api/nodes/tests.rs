use std::sync::Arc;

use weft_model::state::testing::node_id;
use weft_model::workload::EngineInfo;

use super::*;
use crate::api::tests::World;

#[test]
fn only_managers_have_a_manager_status() {
    let cluster = World::new().cluster();
    let (manager, worker) = (cluster.node("h1").unwrap(), cluster.node("h2").unwrap());
    assert_eq!(
        describe(&cluster, manager, Some(node_id(1)), &Value::Null)["ManagerStatus"],
        json!({"Leader": true, "Reachability": "reachable", "Addr": "198.18.0.1:2377"})
    );
    let down = Node {
        status: NodeStatus::Down,
        ..manager.clone()
    };
    let shown = describe(&cluster, &down, None, &Value::Null);
    assert_eq!(shown["Status"]["State"], "down");
    assert_eq!(
        shown["ManagerStatus"],
        json!({"Leader": false, "Reachability": "unreachable", "Addr": "198.18.0.1:2377"})
    );
    let shown = describe(&cluster, worker, Some(node_id(1)), &Value::Null);
    assert_eq!(
        shown["Spec"],
        json!({"Labels": {}, "Role": "worker", "Availability": "active"})
    );
    assert_eq!(shown.get("ManagerStatus"), None);
}

/// `weft migrate` decides by the message and the version whether a node takes tasks.
#[test]
fn node_without_docker_has_a_message() {
    let mut cluster = World::new().cluster();
    for (engine, version, has_message) in [
        (None, "", true),
        (Some(true), "28", false),
        (Some(false), "28", true),
    ] {
        if let Some(is_up) = engine {
            let engine = EngineInfo {
                is_up,
                version: "28".to_owned(),
                ..EngineInfo::default()
            };
            Arc::make_mut(&mut cluster.workloads)
                .engines
                .insert(node_id(1), Arc::new(engine));
        }
        let shown = describe(&cluster, cluster.node("h1").unwrap(), None, &Value::Null);
        assert_eq!(shown["Description"]["Engine"]["EngineVersion"], version);
        assert_eq!(
            shown["Description"]["Engine"]["Plugins"],
            json!([{"Type": "Network", "Name": "overlay"}])
        );
        assert_eq!(
            shown["Status"].get("Message").is_some(),
            has_message,
            "{shown}"
        );
    }
}
