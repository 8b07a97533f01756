use std::path::Path;

use serde_json::json;

use super::world::{definition, spec};
use crate::container::{self, HostPaths};
use crate::filter::Filters;
use crate::template::{Context, FileAccess};
use crate::validate::parse;
use crate::version::Version;

#[test]
fn spelling_of_other_clients_is_accepted() {
    let given = br#"{"mode":{"replicated":{"replicas":2}},"Labels":null,"Colour":"red","Shade":{},"Networks":[{"Target":"n"}],
        "taskTemplate":{"ContainerSpec":{"image":"a","HealthCheck":{"Test":["NONE"]}},"RestartPolicy":{"Condition":""}}}"#;
    let (spec, warnings) = parse(given).unwrap();
    assert_eq!(
        (spec.mode.slots(), spec.task_template.networks.len()),
        (Some(2), 1)
    );
    assert!(spec.container().healthcheck.is_some());
    assert_eq!(
        warnings,
        ["Colour is ignored: weft does not know this field"]
    );
    assert_eq!(parse(&spec.to_json()).unwrap(), (spec, Vec::new()));
}

#[test]
fn refusal_names_the_field_and_no_password() {
    for (path, value, named) in [
        ("Name", json!("a.b"), "Name"),
        ("Mode/Global", json!({}), "Mode"),
        (
            "Mode/Replicated/Replicas",
            json!(-1),
            "Mode.Replicated.Replicas",
        ),
        ("Mode/Replicated/Replicas", json!(4097), "at most 4096"),
        ("C/Image", json!("Nginx"), "ContainerSpec.Image"),
        ("C/Env", json!("KEY=hush"), "ContainerSpec.Env"),
        ("C/Env", json!(["KEY=hush{{.hush}}"]), "Env KEY"),
        ("C/Mounts", json!([{"Type": "cluster"}]), "Mounts.0.Type"),
        (
            "C/Mounts",
            json!([{"Source": "here", "Target": "/a"}]),
            "Mounts.Source",
        ),
        (
            "C/Secrets",
            json!([{"File": {"Name": "a", "UID": "www"}}]),
            "Secrets.File.UID",
        ),
        ("T/Runtime", json!("plugin"), "Runtime"),
        (
            "T/Placement/Constraints",
            json!(["node.role=manager"]),
            "Constraints",
        ),
        (
            "T/Resources/Reservations/GenericResources",
            json!([{}]),
            "GenericResources",
        ),
        (
            "EndpointSpec/Ports",
            json!([{"Protocol": "sctp"}]),
            "Ports.0.Protocol",
        ),
        (
            "Labels/weft.host-config",
            json!(r#"{"Binds":[]}"#),
            "weft.host-config",
        ),
    ] {
        let error = parse(spec("a", 1, &[(path, value)]).to_string().as_bytes()).unwrap_err();
        assert!(error.contains(named) && !error.contains("hush"), "{error}");
    }
}

#[test]
fn templates_expand() {
    let context = Context {
        task_slot: "2".to_owned(),
        service_labels: [("a.b".to_owned(), "c".to_owned())].into(),
        files: FileAccess::Values(
            [(("secret".to_owned(), "key".to_owned()), "hush".repeat(1000))].into(),
        ),
        ..Context::default()
    };
    for (template, text) in [
        ("a {{- .Task.Slot -}} b}}", "a2b}}"),
        (
            r#"{{index .Service.Labels "a.b"}}{{/* no */}}{{"{{"}}"#,
            "c{{",
        ),
        (r#"{{or (env "X") (join "-" `x` .Task.Slot)}}"#, "x-2"),
        (
            r#"{{if eq .Task.Slot "1"}}{{secret "none"}}{{else if secret "key"}}b{{else}}c{{end}}"#,
            "b",
        ),
    ] {
        assert_eq!(context.expand(template).as_deref(), Ok(text));
    }
    let (deep, large) = (
        format!("{{{{{}", "(".repeat(99_999)),
        r#"{{secret "key"}}"#.repeat(2000),
    );
    for template in [
        "{{",
        "{{end}}",
        "{{if .Task.ID}}",
        "{{range .}}",
        r#"{{secret "none"}}"#,
        &deep,
        &large,
    ] {
        assert!(context.expand(template).is_err(), "{template}");
    }
}

#[test]
fn filters_have_two_forms() {
    let filters = Filters::parse(r#"{"name":{"We":true},"label":["a=1","b"]}"#).unwrap();
    assert!(
        filters.prefix("name", "web")
            && !filters.exact("name", "web")
            && filters.exact("id", "any")
    );
    assert!(!filters.labels("label", &[("a".to_owned(), "1".to_owned())].into()));
    assert!(filters.only(&["name"]).unwrap_err().contains("'label'"));
}

#[test]
fn container_gets_files_socket_and_devices() {
    let fields = [
        ("C/Hosts", json!(["10.0.0.1 a b"])),
        (
            "C/Mounts",
            json!([{"Source": "/var/run/docker.sock", "Target": "/d"}]),
        ),
        ("C/Secrets", json!([{"File": {"Name": "key"}}])),
        ("C/Privileges/NoNewPrivileges", json!(true)),
        (
            "Labels/weft.host-config",
            json!(r#"{"Devices":["/dev/fuse:r"],"SecurityOpt":["label=disable"]}"#),
        ),
    ];
    let version = Version::of(&definition(1, &spec("a", 1, &fields))).unwrap();
    let paths = HostPaths {
        files: Path::new("/f"),
        engine_socket: Path::new("/e"),
        task_socket: Path::new("/w"),
    };
    let body = container::request(
        &version,
        version.spec.container(),
        &Context::default(),
        paths,
    )
    .unwrap();
    let host = &body["HostConfig"];
    assert!(body["Entrypoint"].is_null());
    assert_eq!(host["ExtraHosts"], json!(["a:10.0.0.1", "b:10.0.0.1"]));
    assert_eq!(
        host["SecurityOpt"],
        json!(["no-new-privileges=true", "label=disable"])
    );
    assert_eq!(host["Devices"][0]["CgroupPermissions"], "r");
    assert_eq!(host["Mounts"][0]["Source"], "/w");
    assert_eq!(
        host["Mounts"][1],
        json!({"Type": "bind", "Source": "/f/0", "Target": "/run/secrets/key", "ReadOnly": true})
    );
}

#[test]
fn wildcard_alias_is_only_a_warning() {
    let spec = spec(
        "a",
        1,
        &[(
            "T/Networks",
            json!([{"Target": "n", "Aliases": ["*.test"]}]),
        )],
    );
    assert!(parse(spec.to_string().as_bytes()).unwrap().1[0].contains("`*.test`"));
}

#[test]
fn ratio_survives_its_storage() {
    for slots in 1..200 {
        let given = spec(
            "a",
            1,
            &[(
                "UpdateConfig/MaxFailureRatio",
                json!(1e-9 / f64::from(slots)),
            )],
        );
        let (stored, _) = parse(given.to_string().as_bytes()).unwrap();
        assert_eq!(parse(&stored.to_json()).unwrap().0, stored);
    }
}

#[test]
fn specs_of_the_release_keep_their_fields() {
    let answer = include_str!("../../../../testdata/0.5.0/answers/docker-services.json");
    let services: Vec<serde_json::Value> = serde_json::from_str(answer).unwrap();
    assert_eq!(services.len(), 4);
    for service in services {
        let (spec, warnings) = parse(service["Spec"].to_string().as_bytes()).unwrap();
        assert_eq!(warnings, [""; 0]);
        let container = "/TaskTemplate/ContainerSpec";
        assert_eq!(
            json!(spec).pointer(container),
            service["Spec"].pointer(container)
        );
    }
}
