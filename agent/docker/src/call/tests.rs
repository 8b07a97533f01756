use serde_json::json;

use super::*;

fn call(method: &str, body: &Value) -> Result<Call, Refused> {
    Call::decode(method, body.to_string().as_bytes())
}

fn refusal(method: &str, body: &Value) -> String {
    match call(method, body) {
        Err(Refused::Invalid(why)) => why,
        other => panic!("{other:?}"),
    }
}

fn network(space: &str, generic: &Value) -> Value {
    json!({
        "NetworkID": "8ca8e1b9", "IPv4Data": [{"AddressSpace": space, "Pool": "0.0.0.0/0"}], "IPv6Data": null,
        "Options": {
            "com.docker.network.enable_ipv6": false,
            "com.docker.network.internal": true,
            "com.docker.network.generic": generic,
        },
    })
}

#[test]
fn network_needs_null_ipam_and_name() {
    let method = "NetworkDriver.CreateNetwork";
    let app = json!({"weft.network": "app"});
    let created = CreateNetwork {
        id: "8ca8e1b9".to_owned(),
        network: "app".to_owned(),
        internal: true,
        managed: false,
    };
    assert_eq!(
        call(method, &network("null", &app)),
        Ok(Call::CreateNetwork(created))
    );
    let refused = refusal(method, &network("LocalDefault", &app));
    assert!(refused.contains("--ipam-driver null"), "{refused}");
    for none in [json!({}), Value::Null, json!({"weft.network": ""})] {
        let refused = refusal(method, &network("null", &none));
        assert!(refused.contains("-o weft.network=NAME"), "{refused}");
    }
    let refused = refusal(method, &network("null", &json!({"mtu": "1400"})));
    assert!(refused.contains("`mtu` is unknown"), "{refused}");
}

#[test]
fn endpoint_options_select_addresses() {
    let method = "NetworkDriver.CreateEndpoint";
    let body = |options: Value| {
        json!({
            "NetworkID": "8ca8e1b9", "EndpointID": "585e92c6",
            "Interface": {"Address": "", "AddressIPv6": "", "MacAddress": "02:00:00:00:00:99"},
            "Options": options,
        })
    };
    let options = json!({
        "com.docker.network.portmap": [{"Proto": 6, "Port": 80, "HostPort": 8080}],
        "weft.ip": "10.0.1.9", "weft.ip6": "fd00::9",
    });
    let created = CreateEndpoint {
        task: None,
        network: "8ca8e1b9".to_owned(),
        endpoint: "585e92c6".to_owned(),
        ip: Some("10.0.1.9".parse().unwrap()),
        ip6: Some("fd00::9".parse().unwrap()),
        mac: Some(MacAddr([2, 0, 0, 0, 0, 0x99])),
        ifname: None,
    };
    assert_eq!(
        call(method, &body(options)),
        Ok(Call::CreateEndpoint(created))
    );
    let refused = refusal(method, &body(json!({"weft.ip": "10.0.1"})));
    assert!(
        refused.contains("write it like weft.ip=10.0.1.9"),
        "{refused}"
    );
    let refused = refusal(method, &body(json!({"weft.ipv4": "10.0.1.9"})));
    assert!(refused.contains("`weft.ipv4` is unknown"), "{refused}");
}

#[test]
fn repeated_call_without_body_is_refused() {
    for method in [
        "CreateNetwork",
        "CreateEndpoint",
        "Join",
        "Leave",
        "DeleteEndpoint",
    ] {
        match Call::decode(&format!("NetworkDriver.{method}"), b"") {
            Err(Refused::Invalid(why)) => assert!(why.contains("repeat it"), "{why}"),
            other => panic!("{method}: {other:?}"),
        }
    }
    assert_eq!(Call::decode("Plugin.Activate", b""), Ok(Call::Activate));
}

#[test]
fn unknown_method_is_told_apart() {
    for method in [
        "",
        "NetworkDriver.AllocateNetwork",
        "IpamDriver.RequestPool",
    ] {
        assert_eq!(call(method, &json!({})), Err(Refused::Unknown), "{method}");
    }
}

#[test]
fn interface_omits_fields_that_docker_set() {
    let interface = Interface {
        address: "10.0.1.9/24".to_owned(),
        ..Interface::default()
    };
    assert_eq!(json!(interface), json!({"Address": "10.0.1.9/24"}));
}
