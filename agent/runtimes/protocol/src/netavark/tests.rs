use super::*;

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

fn container(input: &Value) -> Result<Container, String> {
    SetupInput::parse(input.to_string().as_bytes())?.container()
}

#[test]
fn container_is_read() {
    let mut input = setup();
    input["network_options"]["options"] = json!({"weft.service": "site"});
    let port = |is_udp, ip: &str, first, last, target| PortRange {
        is_udp,
        ip: ip.parse().ok(),
        first,
        last,
        target,
    };
    let expected = Container {
        name: Some("pa".to_owned()),
        ip: "10.0.1.9".parse().ok(),
        mac: Some("02:00:00:00:00:77".to_owned()),
        aliases: vec!["web".to_owned(), "0220104b895f".to_owned()],
        service: Some("site".to_owned()),
        ports: vec![
            port(false, "", 8080, 8080, 80),
            port(false, "192.0.2.1", 53, 54, 53),
            port(true, "192.0.2.1", 53, 54, 53),
        ],
        reserves_ports: true,
        ..Container::default()
    };
    assert_eq!(container(&input), Ok(expected));
}

#[test]
fn unsupported_container_is_refused() {
    for (path, value, reason) in [
        ("/port_mappings/0/protocol", json!("sctp"), "\"sctp\""),
        (
            "/port_mappings/0/protocol",
            json!("tcp,tcp,tcp"),
            "use tcp or udp",
        ),
        ("/port_mappings/0/range", json!(65_535), "the last is 65535"),
        (
            "/network_options/options",
            json!({"weft.servce": "a"}),
            "\"weft.servce\"",
        ),
    ] {
        let mut input = setup();
        *input.pointer_mut(path).unwrap() = value;
        let refused = container(&input).unwrap_err();
        assert!(refused.contains(reason), "{refused}");
    }
}

#[test]
fn new_network_has_only_settings_that_apply() {
    let create = |key: &str, value| {
        let mut network = setup()["network"].take();
        network[key] = value;
        NetworkConfig::create(network.to_string().as_bytes())
    };
    let (config, answer) = create("ipam_options", Value::Null).unwrap();
    assert_eq!(config.network(), "web");
    assert_eq!(answer, setup()["network"]);
    assert_eq!(create("options", Value::Null).unwrap().0.network(), "app");
    for (key, value, reason) in [
        (
            "subnets",
            json!([{"subnet": "10.9.0.0/24"}]),
            "omit --subnet",
        ),
        ("routes", json!([{}]), "omit --route"),
        ("network_dns_servers", json!(["192.0.2.1"]), "omit --dns"),
        ("network_interface", json!("br7"), "omit --interface-name"),
        (
            "ipam_options",
            json!({"driver": "dhcp"}),
            "omit --ipam-driver",
        ),
        ("options", json!({"mtu": "1200"}), "\"mtu\""),
    ] {
        let refused = create(key, value).unwrap_err();
        assert!(refused.contains(reason), "{refused}");
    }
    assert!(NetworkConfig::create(br#"["web", null, null]"#).is_err());
}

#[test]
fn result_describes_the_interface() {
    let link = Link {
        name: "eth0".to_owned(),
        mac: "02:42:0a:00:01:02".to_owned(),
        addresses: ["10.0.1.2/24", "fd00::2/64"]
            .map(|net| net.parse().unwrap())
            .into(),
        routes: vec![("0.0.0.0/0".parse().unwrap(), "10.0.1.1".parse().ok())],
    };
    let expected = json!({
        "dns_search_domains": [],
        "dns_server_ips": ["127.0.0.11"],
        "interfaces": {"eth0": {
            "mac_address": "02:42:0a:00:01:02",
            "subnets": [{"ipnet": "10.0.1.2/24", "gateway": "10.0.1.1"}, {"ipnet": "fd00::2/64"}],
        }},
    });
    assert_eq!(result(&link, [127, 0, 0, 11].into()), expected);
}
