use serde_json::{Value, json};
use weft_model::Network;
use weft_model::samples::{network, view};

use super::*;

fn parsed(body: &Value) -> Result<(NetworkCreateRequest, Vec<String>), String> {
    parse(&view(), body.to_string().as_bytes())
}

#[test]
fn options_are_applied_and_read_back() {
    let options = json!({ENCRYPTED: "false", MTU: "1300", "other": "1"});
    let pools = json!({"Config": [{"Subnet": "10.9.0.7/24"}]});
    let (request, warnings) =
        parsed(&json!({"Name": "app", "IPAM": pools, "Options": options})).unwrap();
    assert_eq!(
        (request.settings.encrypted, request.mtu),
        (true, Some(1300))
    );
    assert_eq!(request.subnets, ["10.9.0.0/24".parse::<IpNet>().unwrap()]);
    assert_eq!(
        warnings,
        ["Options.other is ignored: weft does not know this option"]
    );

    let mut row = Network {
        labels: request.labels,
        settings: request.settings,
        ..network(1)
    };
    assert_eq!(
        json!(DockerSettings::of(&row)),
        json!({"attachable": false, "options": options, "is_applied": true})
    );
    // `weft network update` does not change the label.
    row.settings.encrypted = false;
    assert!(!DockerSettings::of(&row).options.contains_key(ENCRYPTED));
}

#[test]
fn workers_need_attachable() {
    let admits = |body| parsed(&body).unwrap().0.settings.attachable;
    assert!(!admits(json!({"Name": "app"})));
    assert!(admits(json!({"Name": "app", "Attachable": true})));
}

#[test]
fn refusals_name_the_field() {
    for (body, field) in [
        (json!({"IPAM": {"Driver": "dhcp"}}), "IPAM.Driver:"),
        (json!({"ConfigFrom": {"Network": "base"}}), "ConfigFrom:"),
        (json!({"EnableIPv4": false}), "EnableIPv4:"),
        (json!({"Options": {MTU: "big"}}), "Options:"),
    ] {
        let why = parsed(&body).unwrap_err();
        assert!(why.starts_with(field), "{why}");
    }
}

#[test]
fn local_networks_are_left_to_the_engine() {
    for (body, wanted) in [
        (r#"{"Driver": "overlay"}"#, true),
        (r#"{"Driver": "macvlan", "Scope": "swarm"}"#, true),
        (r#"{"Driver": "macvlan"}"#, false),
        ("{}", false),
        ("{", false),
    ] {
        assert_eq!(is_for_cluster(body.as_bytes()), wanted, "{body}");
    }
}

#[test]
fn option_sets_the_fast_path() {
    let mode = |value: &str| {
        let body = serde_json::json!({"Name": "n", "Options": {"weft.fast-path": value}});
        let (request, warnings) = parse(&view(), body.to_string().as_bytes())?;
        assert!(warnings.is_empty());
        Ok::<_, String>(request.settings.fast_path_mode.unwrap().to_string())
    };
    assert_eq!(
        ["auto", "true", "false"].map(|it| mode(it).unwrap()),
        ["auto", "on", "off"]
    );
    assert!(mode("often").unwrap_err().contains("auto, true or false"));
}

#[test]
fn option_sets_multicast() {
    let multicast = |value: &str| {
        let body = json!({"Name": "n", "Options": {"weft.multicast": value}});
        let (request, warnings) = parse(&view(), body.to_string().as_bytes())?;
        assert!(warnings.is_empty());
        Ok::<_, String>(request.settings.multicast)
    };
    assert_eq!(multicast("true"), Ok(true));
    assert_eq!(multicast("false"), Ok(false));
    assert_eq!(
        multicast("yes").unwrap_err(),
        "Options: weft.multicast=yes is invalid; use true or false"
    );
}
