use super::*;
use crate::api::tests::World;

#[test]
fn only_configs_show_their_data() {
    let mut world = World::new();
    world.put_file(1, FileKind::Secret, "key").unwrap();
    world.put_file(2, FileKind::Config, "key").unwrap();
    let cluster = world.cluster();
    let shown = |kind| describe(&cluster, cluster.file(kind, "key").unwrap());
    let hush = BASE64_STANDARD.encode("hush");
    assert_eq!(
        shown(FileKind::Config)["Spec"],
        json!({"Name": "key", "Labels": {}, "Data": hush})
    );
    assert_eq!(
        shown(FileKind::Secret)["Spec"],
        json!({"Name": "key", "Labels": {}})
    );
    assert!(!shown(FileKind::Secret).to_string().contains(&hush));
}

#[test]
fn refusals_name_the_field() {
    let data = |bytes: &[u8]| BASE64_STANDARD.encode(bytes);
    let golang = json!({"Name": "golang"});
    for (body, field) in [
        (
            json!({"Name": "a.b-c_d", "Data": data(&vec![0; limits::SECRET_BYTES])}),
            None,
        ),
        (
            json!({"Name": "a", "Data": data(&vec![0; limits::SECRET_BYTES + 1])}),
            Some("Data"),
        ),
        (json!({"Name": ""}), Some("Name")),
        (json!({"Name": "a/b"}), Some("Name")),
        (json!({"Name": "a."}), Some("Name")),
        (json!({"Name": "a".repeat(NAME_BYTES + 1)}), Some("Name")),
        (json!({"Name": "a", "Data": "?"}), Some("Data")),
        (
            json!({"Name": "a", "Driver": {"Name": "vault"}}),
            Some("Driver"),
        ),
        (
            json!({"Name": "a", "Templating": {"Name": "jinja"}}),
            Some("Templating"),
        ),
        (json!({"Name": "a", "Data": data(b"{{")}), None),
        (
            json!({"Name": "a", "Data": data(b"{{"), "Templating": golang}),
            Some("Data"),
        ),
        (
            json!({"Name": "a", "Data": data(b"\xff"), "Templating": golang}),
            Some("Data"),
        ),
    ] {
        let why = parse(FileKind::Secret, body.to_string().as_bytes()).err();
        let found = why.as_ref().and_then(|why| why.split(':').next());
        assert_eq!(found, field, "{:.80}", body.to_string());
    }
}
