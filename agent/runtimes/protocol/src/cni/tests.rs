use serde_json::{Value, json};

use super::call::{self, Call, Command};
use super::error::{CniError, Code};
use super::network_config;
use super::version::CniVersion;
use crate::{Container, ContainerInterface, Link, MAX_INPUT, PortRange};

const NETNS: &str = "/var/run/netns/cni-2aa76601";

/// A pod's configuration as containerd 2.1 passes it.
fn pod() -> Value {
    json!({
        "cniVersion": "1.1.0", "name": "app", "type": "weft", "network": "web",
        "capabilities": {"aliases": true, "io.kubernetes.cri.pod-annotations": true, "portMappings": true},
        "runtimeConfig": {
            "portMappings": [{"HostPort": 8080, "ContainerPort": 80, "Protocol": "tcp", "HostIP": ""}],
            "dns": {"Servers": ["10.96.0.10"], "Searches": ["shop.svc.cluster.local"], "Options": ["ndots:5"]},
            "io.kubernetes.cri.pod-annotations": {"weft.service": "site"},
        },
    })
}

fn parse(variables: &[(&str, &str)], config: &Value) -> Result<Call, CniError> {
    let variable = |name: &str| {
        let found = variables.iter().find(|(key, _)| *key == name);
        found.map(|(_, value)| (*value).to_owned())
    };
    call::call(&variable, call::config(config.to_string().as_bytes())?)
}

/// Parses `ADD` with further arguments.
fn add(args: &str, config: &Value) -> Call {
    let id = "212cea2b".repeat(8);
    let variables = [
        ("CNI_COMMAND", "ADD"),
        ("CNI_CONTAINERID", &id),
        ("CNI_IFNAME", "eth0"),
        ("CNI_NETNS", NETNS),
        ("CNI_ARGS", args),
    ];
    parse(&variables, config).unwrap()
}

#[test]
fn pod_is_read() {
    let args = "IgnoreUnknown=1;K8S_POD_NAMESPACE=shop;K8S_POD_NAME=web-0;K8S_POD_UID=uid-web-0";
    let expected = Container {
        name: Some("web-0".to_owned()),
        namespace: Some("shop".to_owned()),
        service: Some("site".to_owned()),
        ports: vec![PortRange {
            is_udp: false,
            ip: None,
            first: 8080,
            last: 8080,
            target: 80,
        }],
        ..Container::default()
    };
    assert_eq!(add(args, &pod()).container(), Ok(expected));
}

#[test]
fn settings_have_several_sources() {
    let mut config = json!({"cniVersion": "1.0.0", "name": "app", "type": "weft",
        "runtimeConfig": {"aliases": {"app": ["My_db", "db"], "other": ["x"]}}});
    let args =
        "IgnoreUnknown=1;K8S_POD_NAME=shop_db;IP=10.0.1.9;MAC=02:00:00:00:00:77;weft.service=s";
    let read = |config: &Value| add(args, config).container();
    let found = read(&config).unwrap();
    assert_eq!(found.ip, "10.0.1.9".parse().ok());
    assert_eq!(found.mac.unwrap(), "02:00:00:00:00:77");
    assert_eq!(found.aliases, ["My_db", "db"]);
    assert_eq!(found.service.unwrap(), "s");

    config["args"] = json!({"cni": {"ips": ["10.0.1.8/24"]}});
    assert_eq!(read(&config).unwrap().ip, "10.0.1.8".parse().ok());

    config["runtimeConfig"] = json!({"ips": ["10.0.1.7/24", "fd00::7/64"], "mac": "02:00:00:00:00:78", "aliases": ["one"]});
    let found = read(&config).unwrap();
    assert_eq!(
        (found.ip, found.ip6),
        ("10.0.1.7".parse().ok(), "fd00::7".parse().ok())
    );
    assert_eq!(found.mac.unwrap(), "02:00:00:00:00:78");
    assert_eq!(found.aliases, ["one"]);

    for (ips, reason) in [
        (json!(["10.0.1"]), "\"10.0.1\""),
        (json!(["10.0.1.7", "10.0.1.8"]), "at most one"),
    ] {
        config["runtimeConfig"] = json!({"ips": ips});
        let refused = read(&config).unwrap_err();
        assert_eq!(refused.code, Code::InvalidConfig as u32);
        assert!(refused.message.contains(reason), "{refused:?}");
    }
}

fn result(args: &str, config: &Value) -> Value {
    let link = |name: &str, address: &str, routes| Link {
        name: name.to_owned(),
        mac: "02:42:0a:00:01:02".to_owned(),
        addresses: vec![address.parse().unwrap()],
        routes,
    };
    let default = ("0.0.0.0/0".parse().unwrap(), "172.18.0.1".parse().ok());
    let links = (
        &link("eth0", "10.0.1.2/24", vec![]),
        Some(&link("wfgw", "172.18.0.2/16", vec![default])),
    );
    let call = add(args, config);
    call.result(
        call.previous().unwrap(),
        NETNS.as_ref(),
        links,
        [127, 0, 0, 11].into(),
    )
}

#[test]
fn result_extends_the_previous_one() {
    let mut config = pod();
    config["prevResult"] = json!({"interfaces": [{"name": "lo"}], "ips": [{"address": "127.0.0.1/8", "interface": 0}]});
    let expected = json!({
        "cniVersion": "1.1.0",
        "interfaces": [
            {"name": "lo"},
            {"name": "eth0", "mac": "02:42:0a:00:01:02", "sandbox": NETNS},
            {"name": "wfgw", "mac": "02:42:0a:00:01:02", "sandbox": NETNS},
        ],
        "ips": [
            {"address": "127.0.0.1/8", "interface": 0},
            {"address": "10.0.1.2/24", "interface": 1},
            {"address": "172.18.0.2/16", "gateway": "172.18.0.1", "interface": 2},
        ],
        "routes": [{"dst": "0.0.0.0/0", "gw": "172.18.0.1"}],
        "dns": {"nameservers": ["127.0.0.11"], "options": ["ndots:0"]},
    });
    assert_eq!(result("", &config), expected);
    for version in ["0.3.0", "0.3.1", "0.4.0"] {
        config["cniVersion"] = json!(version);
        assert_eq!(result("", &config)["ips"][1]["version"], "4");
    }
}

#[test]
fn podman_gets_one_interface() {
    let count = |args| result(args, &pod())["interfaces"].as_array().unwrap().len();
    assert_eq!(count("K8S_POD_NAME=api"), 1);
    assert_eq!(
        count("K8S_POD_NAME=api;K8S_POD_NAMESPACE=api;K8S_POD_UID=7"),
        2
    );
}

#[test]
fn large_input_names_the_limit() {
    let refused = call::config(&vec![b'{'; MAX_INPUT + 1]).unwrap_err();
    assert!(refused.message.contains("too large"), "{refused:?}");
}

#[test]
fn del_needs_neither_namespace_nor_valid_settings() {
    let variables = [
        ("CNI_COMMAND", "DEL"),
        ("CNI_CONTAINERID", "212cea2b"),
        ("CNI_IFNAME", "eth0"),
        ("CNI_NETNS", ""),
    ];
    let interface = ContainerInterface {
        container: "212cea2b".to_owned(),
        ifname: "eth0".to_owned(),
        network: "web".to_owned(),
    };
    let mut config = pod();
    config["runtimeConfig"] = json!({"aliases": 7, "portMappings": "none"});
    let command = parse(&variables, &config).unwrap().command;
    assert_eq!(command, Command::Del(interface));
}

#[test]
fn invalid_calls_are_refused_with_codes() {
    let version = |version: &str| json!({"cniVersion": version, "name": "app"});
    for (command, config, code, reason) in [
        ("ADD", json!({"name": "app"}), 1, "\"0.1.0\""),
        ("ADD", version("2.0.0"), 1, "1.1.0"),
        ("ADD", version("1.0.0"), 4, "CNI_CONTAINERID"),
        ("ADD", json!({"cniVersion": "1.0.0"}), 7, "`name`"),
        ("ADD", json!(["app"]), 6, "standard input"),
        ("CHECK", version("0.3.1"), 1, "0.4.0"),
        ("STATUS", version("1.0.0"), 1, "1.1.0"),
        ("GC", version("1.1.0"), 7, "cni.dev/valid-attachments"),
        ("RESET", version("1.1.0"), 4, "\"RESET\""),
    ] {
        let refused = parse(&[("CNI_COMMAND", command)], &config).unwrap_err();
        assert_eq!(refused.code, code, "{command}: {refused:?}");
        assert!(refused.message.contains(reason), "{command}: {refused:?}");
    }
}

#[test]
fn gc_keeps_the_listed_attachments() {
    let config = json!({"cniVersion": "1.1.0", "name": "app",
        "cni.dev/valid-attachments": [{"containerID": "a", "ifname": "eth0"}]});
    let valid = vec![ContainerInterface {
        container: "a".to_owned(),
        ifname: "eth0".to_owned(),
        network: "app".to_owned(),
    }];
    let command = parse(&[("CNI_COMMAND", "GC")], &config).unwrap().command;
    assert_eq!(command, Command::Gc(valid));
    let none = json!({"cniVersion": "1.1.0", "name": "app", "cni.dev/valid-attachments": null});
    assert_eq!(
        parse(&[("CNI_COMMAND", "GC")], &none).unwrap().command,
        Command::Gc(Vec::new())
    );
}

#[test]
fn version_needs_no_configuration() {
    let variable = |name: &str| (name == "CNI_COMMAND").then(|| "VERSION".to_owned());
    let call = call::call(&variable, call::config(b"").unwrap()).unwrap();
    assert_eq!(
        (call.version, call.command),
        (CniVersion::V1_1_0, Command::Version)
    );
}

#[test]
fn configuration_names_the_socket_only_if_needed() {
    let config = network_config("web", None);
    assert_eq!(config["name"], "web");
    assert_eq!(config["cniVersions"], json!(["0.4.0", "1.0.0"]));
    assert_eq!(config["disableGC"], true);
    assert_eq!(config["plugins"][0].get("socket"), None);
    let config = network_config("web", Some("/run/b/weft.sock".as_ref()));
    let plugin = config["plugins"][0].clone();
    assert_eq!(plugin["socket"], "/run/b/weft.sock");
    // The plugin accepts the generated configuration.
    let read = call::config(plugin.to_string().as_bytes()).unwrap();
    assert_eq!(read.network(), "web");
    assert_eq!(read.socket, Some("/run/b/weft.sock".into()));
}
