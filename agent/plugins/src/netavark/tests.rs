use serde_json::{Value, json};

use super::convert::{self, NetworkConfig, SetupInput};
use crate::api::fake::{a_network, a_service, an_endpoint};
use crate::api::types::{AttachRequest, Port, Protocol, PublishMode, Service};
use crate::exit::CliError;

const NETNS: &str = "/run/netns/netns-1";

/// Input of `setup` as Podman 5.4 passes it.
fn setup() -> Value {
    json!({
        "container_id": "0220104b895f", "container_name": "pa",
        "port_mappings": [
            {"container_port": 80, "host_ip": "", "host_port": 8080, "protocol": "tcp", "range": 1},
            {"container_port": 53, "host_ip": "192.0.2.1", "host_port": 53, "protocol": "tcp,udp", "range": 2},
        ],
        "network": {
            "name": "app", "id": "4c8650c7", "driver": "weft", "options": {"weft.network": "web"},
            "internal": false, "ipv6_enabled": false, "dns_enabled": true, "subnets": null,
            "ipam_options": {"driver": "none"}, "routes": null, "network_interface": null,
            "network_dns_servers": null,
        },
        "network_options": {
            "aliases": ["web", "0220104b895f"], "interface_name": "eth0", "static_ips": ["10.0.1.9"],
            "static_mac": "02:00:00:00:00:77", "options": null,
        },
    })
}

fn request(input: Value) -> Result<(String, AttachRequest), CliError> {
    let input: SetupInput = serde_json::from_value(input).unwrap();
    convert::attach_request(&input, NETNS.as_ref())
}

#[test]
fn setup_becomes_attach_request() {
    let (name, mut request) = request(setup()).unwrap();
    assert_eq!(name, "pa");
    let ports = request.publish.take().unwrap().ports;
    let expected = AttachRequest {
        netns: Some(NETNS.into()),
        ip: Some("10.0.1.9".parse().unwrap()),
        mac: Some("02:00:00:00:00:77".parse().unwrap()),
        aliases: vec!["0220104b895f".to_owned(), "web".to_owned()],
        ..AttachRequest::new("web")
    };
    assert_eq!(request, expected);
    let host = "192.0.2.1".parse().ok();
    let described = |port: &Port| (port.published, port.target, port.protocol, port.ip);
    assert_eq!(
        ports.iter().map(described).collect::<Vec<_>>(),
        [
            (8080, 80, Protocol::Tcp, None),
            (53, 53, Protocol::Tcp, host),
            (54, 54, Protocol::Tcp, host),
            (53, 53, Protocol::Udp, host),
            (54, 54, Protocol::Udp, host),
        ]
    );
    let own = |port: &Port| port.mode == PublishMode::Host && port.force;
    assert!(ports.iter().all(own));
}

#[test]
fn service_member_publishes_no_own_ports() {
    let mut input = setup();
    input["network_options"]["options"] = json!({"weft.service": "site"});
    let refused = request(input.clone()).unwrap_err().to_string();
    assert!(refused.contains("weft service update site"), "{refused}");
    input["port_mappings"] = Value::Null;
    assert_eq!(request(input).unwrap().1.service.as_deref(), Some("site"));
}

#[test]
fn replicas_share_a_service() {
    let ports = request(setup()).unwrap().1.publish.unwrap().ports;
    let mut service = Service {
        ports: ports.iter().rev().cloned().collect(),
        ends_with_endpoints: true,
        ..a_service()
    };
    assert!(convert::is_replicated(&service, &ports));
    assert!(!convert::is_replicated(&service, &ports[1..]));
    service.ends_with_endpoints = false;
    assert!(!convert::is_replicated(&service, &ports));
}

#[test]
fn unsupported_protocol_is_refused() {
    let mut input = setup();
    input["port_mappings"][0]["protocol"] = json!("sctp");
    let refused = request(input).unwrap_err().to_string();
    assert!(refused.contains("\"sctp\""), "{refused}");
}

#[test]
fn new_network_gets_no_addresses_from_podman() {
    let mut network = setup()["network"].clone();
    assert_eq!(NetworkConfig::parse(&network).unwrap().network(), "web");
    network["ipam_options"] = Value::Null;
    let created = convert::created(network.clone());
    assert_eq!(created["ipam_options"], json!({"driver": "none"}));
    assert_eq!(created["id"], network["id"]);

    network["options"] = Value::Null;
    assert_eq!(NetworkConfig::parse(&network).unwrap().network(), "app");
    network["subnets"] = json!([{"subnet": "10.9.0.0/24"}]);
    let refused = NetworkConfig::parse(&network).unwrap_err().to_string();
    assert!(refused.contains("omit --subnet"), "{refused}");
}

#[test]
fn result_describes_the_interface() {
    let expected = json!({
        "dns_search_domains": [],
        "dns_server_ips": ["127.0.0.11"],
        "interfaces": {"eth0": {
            "mac_address": "02:42:0a:00:01:02",
            "subnets": [{"ipnet": "10.0.1.2/24", "gateway": "10.0.1.1"}],
        }},
    });
    assert_eq!(convert::result(&an_endpoint(), &a_network()), expected);
}
