use serde_json::{Value, json};
use weft_model::state::testing::{network_id, service_id};

use super::*;
use crate::api::tests::{World, spec};

#[test]
fn proxy_protocol_applies_only_to_tcp_ingress_ports() {
    let ports = json!([
        {"TargetPort": 80},
        {"TargetPort": 53, "Protocol": "udp"},
        {"TargetPort": 22, "PublishMode": "host"},
    ]);
    let fields = json!({"Labels": {SOURCE: "proxy-v2", DRAIN_TIMEOUT: "3s"}, "EndpointSpec": {"Ports": ports}});
    let service = service(service_id(1), &spec(fields)).unwrap();
    let ports = service.ports.iter().map(|port| (port.target, port.source));
    assert_eq!(
        Vec::from_iter(ports),
        [(80, SourceMode::ProxyV2), (53, SourceMode::Preserve)]
    );
    assert_eq!(service.settings.drain_timeout_ms, 3000);
}

#[test]
fn invalid_labels_are_refused_and_unknown_ones_named() {
    for key in [SCHEDULER, AFFINITY, DRAIN_TIMEOUT, IDLE_TIMEOUT, SOURCE] {
        let spec = spec(json!({"Labels": {key: "nonsense"}}));
        let why = service(service_id(1), &spec).unwrap_err();
        assert!(why.contains(key), "{why}");
        assert_eq!(unknown_labels(&spec), None);
    }
    let container = json!({"ContainerSpec": {"Labels": {SOURCE: "snat"}}});
    let misplaced =
        spec(json!({"Labels": {"weft.typo": "", "team": ""}, "TaskTemplate": container}));
    let warning = unknown_labels(&misplaced).unwrap();
    assert!(
        warning.starts_with("label weft.typo, weft.source is ignored"),
        "{warning}"
    );
}

#[test]
fn networks_are_resolved_to_ids() {
    let cluster = World::new().cluster();
    let app = network_id(1).to_string();
    for (targets, wanted) in [
        (vec!["app"], Ok((vec![app.clone()], vec![network_id(1)]))),
        (vec!["host"], Ok((vec!["host".to_owned()], vec![]))),
        (vec!["host", "app"], Err(400)),
        (vec!["app", &app], Err(400)),
        (vec!["absent"], Err(404)),
    ] {
        let networks: Value = targets.iter().map(|it| json!({"Target": it})).collect();
        let mut spec = spec(json!({"TaskTemplate": {"Networks": networks}}));
        let mut service = service(service_id(1), &spec).unwrap();
        let outcome = resolve_networks(&cluster.view, &mut spec, &mut service);
        let resolved = spec.task_template.networks.into_iter().map(|it| it.target);
        let found = outcome.map(|()| (resolved.collect(), service.networks));
        assert_eq!(
            found.map_err(|it| it.status.as_u16()),
            wanted,
            "{targets:?}"
        );
    }
}

#[test]
fn host_ports_collide_only_with_ingress_ports() {
    let publishing = |mode: &str, protocol: &str| {
        let port = json!({"TargetPort": 80, "PublishedPort": 8080, "PublishMode": mode, "Protocol": protocol});
        spec(json!({"EndpointSpec": {"Ports": [port]}}))
    };
    for row @ (present, new, protocol, collides) in [
        ("ingress", "host", "tcp", true),
        ("host", "ingress", "tcp", true),
        ("host", "host", "tcp", false),
        ("ingress", "host", "udp", false),
    ] {
        let mut world = World::new();
        world.put(1, &publishing(present, "tcp")).unwrap();
        let (cluster, new) = (world.cluster(), publishing(new, protocol));
        assert_eq!(
            check_host_ports(&cluster, &new, service_id(2)).is_err(),
            collides,
            "{row:?}"
        );
        // An update may change the mode of the service's own port.
        assert_eq!(check_host_ports(&cluster, &new, service_id(1)), Ok(()));
    }
}
