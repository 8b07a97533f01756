use serde_json::{Value, json};

use super::call::{self, Call, Command};
use super::error::{CniError, Code};
use super::version::CniVersion;
use super::{convert, network_config};
use crate::api::fake::{a_network, an_endpoint};
use crate::api::types::AttachRequest;
use crate::exit::CliError;
use crate::runtime::ContainerInterface;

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

/// Parses `ADD` with further arguments, and converts it.
fn request(args: &str, config: &Value) -> Result<(String, AttachRequest), CniError> {
    let variables = [
        ("CNI_COMMAND", "ADD"),
        ("CNI_CONTAINERID", "212cea2b"),
        ("CNI_IFNAME", "eth0"),
        ("CNI_NETNS", NETNS),
        ("CNI_ARGS", args),
    ];
    let call = parse(&variables, config)?;
    match &call.command {
        Command::Add { interface, netns } => convert::attach_request(&call, interface, netns),
        other => panic!("{other:?}"),
    }
}

#[test]
fn pod_becomes_attach_request() {
    let args = "IgnoreUnknown=1;K8S_POD_NAMESPACE=shop;K8S_POD_NAME=web-0;K8S_POD_UID=uid-web-0";
    let (name, request) = request(args, &pod()).unwrap();
    assert_eq!(name, "web-0");
    let expected = AttachRequest {
        netns: Some(NETNS.into()),
        service: Some("site".to_owned()),
        labels: [("io.kubernetes.pod.namespace".to_owned(), "shop".to_owned())].into(),
        ..AttachRequest::new("web")
    };
    assert_eq!(request, expected);
}

#[test]
fn podman_options_are_converted() {
    let mut config = json!({"cniVersion": "1.0.0", "name": "app", "type": "weft",
        "runtimeConfig": {"aliases": {"app": ["My_db", "db"], "other": ["x"]}}});
    let args = "IgnoreUnknown=1;K8S_POD_NAME=shop_db;IP=10.0.1.9;MAC=02:00:00:00:00:77";
    let (name, found) = request(args, &config).unwrap();
    assert_eq!(name, "shop_db");
    assert_eq!(found.network, "app");
    assert_eq!(found.ip, Some("10.0.1.9".parse().unwrap()));
    assert_eq!(found.mac.unwrap().to_string(), "02:00:00:00:00:77");
    assert_eq!(found.aliases, ["My_db", "db"]);

    // Capabilities take precedence over arguments.
    config["runtimeConfig"] =
        json!({"ips": ["10.0.1.7/24", "fd00::7/64"], "mac": "02:00:00:00:00:78"});
    let (_, found) = request(args, &config).unwrap();
    assert_eq!(found.ip, Some("10.0.1.7".parse().unwrap()));
    assert_eq!(found.ip6, Some("fd00::7".parse().unwrap()));
    assert_eq!(found.mac.unwrap().to_string(), "02:00:00:00:00:78");

    // Without a name, it is derived from the id.
    assert_eq!(request("", &config).unwrap().0, "212cea2b");
    config["runtimeConfig"] = json!({"ips": ["10.0.1"]});
    let refused = request("", &config).unwrap_err();
    assert_eq!(refused.code, Code::InvalidConfig as u32);
    assert!(refused.message.contains("\"10.0.1\""), "{refused:?}");
}

#[test]
fn result_has_the_form_of_its_version() {
    let (endpoint, network) = (an_endpoint(), a_network());
    let result = |version| convert::result(version, NETNS.as_ref(), &endpoint, &network);
    let expected = json!({
        "cniVersion": "1.1.0",
        "interfaces": [{"name": "eth0", "mac": "02:42:0a:00:01:02", "sandbox": NETNS}],
        "ips": [{"address": "10.0.1.2/24", "gateway": "10.0.1.1", "interface": 0}],
        "routes": [{"dst": "0.0.0.0/0"}, {"dst": "172.16.0.0/12", "gw": "10.0.1.9"}],
        "dns": {"nameservers": ["127.0.0.11"], "options": ["ndots:0"]},
    });
    assert_eq!(result(CniVersion::V1_1_0), expected);
    for version in [CniVersion::V0_3_0, CniVersion::V0_3_1, CniVersion::V0_4_0] {
        let mut expected = expected.clone();
        expected["cniVersion"] = json!(version.text());
        expected["ips"][0]["version"] = json!("4");
        assert_eq!(result(version), expected);
    }
}

#[test]
fn repeated_del_without_namespace_is_accepted() {
    let variables = [
        ("CNI_COMMAND", "DEL"),
        ("CNI_CONTAINERID", "212cea2b"),
        ("CNI_IFNAME", "eth0"),
        ("CNI_NETNS", ""),
    ];
    let interface = ContainerInterface {
        container: "212cea2b".to_owned(),
        ifname: "eth0".to_owned(),
    };
    let command = parse(&variables, &pod()).unwrap().command;
    assert_eq!(command, Command::Del { interface });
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
    }];
    let command = parse(&[("CNI_COMMAND", "GC")], &config).unwrap().command;
    assert_eq!(command, Command::Gc { valid });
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
fn error_has_the_form_of_the_protocol() {
    let error = CliError::Unreachable {
        socket: "/s".into(),
        reason: "gone".to_owned(),
        hint: "start it".into(),
    };
    let error = CniError::from(error).to_json(CniVersion::V0_4_0);
    let message = "weft: cannot reach the agent at /s: gone; start it";
    assert_eq!(
        error,
        json!({"cniVersion": "0.4.0", "code": 11, "msg": message})
    );
}

#[test]
fn configuration_names_the_socket_only_if_needed() {
    let config = network_config("web", None);
    assert_eq!(config["name"], "web");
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
