use std::collections::BTreeMap;
use std::io::Read;

use bytes::Bytes;
use serde_json::{Value, json};
use tar::{Archive, Builder, Header};
use weft_model::workload::Layer;

use super::archive::{Malformed, Part, Reader};
use super::files::{Blob, Mismatch};
use super::import::{Import, Present};
use super::manifest::{DOCKER_CONFIG, Documents, OCI_CONFIG};
use super::*;

type File = (String, Vec<u8>);

const CONFIG: &[u8] = br#"{"rootfs": {}}"#;
const PLAIN: &[u8] = &[1; 1300];
const COMPRESSED: &[u8] = b"the same, compressed";
const TOP: &[u8] = &[2; 1024];

fn archive(files: &[File]) -> Vec<u8> {
    let mut builder = Builder::new(Vec::new());
    for (name, content) in files {
        let mut header = Header::new_ustar();
        header.set_size(content.len() as u64);
        builder
            .append_data(&mut header, name, &content[..])
            .unwrap();
    }
    builder.into_inner().unwrap()
}

fn blob(content: &[u8]) -> File {
    (
        format!("blobs/sha256/{}", hex::encode(&sha256(content))),
        content.to_vec(),
    )
}

fn file(name: &str, content: &[u8]) -> File {
    (name.to_owned(), content.to_vec())
}

/// Imports an image whose top layer occurs twice. Returns the files that Docker gets.
fn import(archive: &[u8], piece: usize) -> Result<BTreeMap<String, Vec<u8>>, Mismatch> {
    import_beside(&Present::Lowest(0), archive, piece)
}

fn import_beside(
    present: &Present,
    archive: &[u8],
    piece: usize,
) -> Result<BTreeMap<String, Vec<u8>>, Mismatch> {
    let layers = [(PLAIN, COMPRESSED), (TOP, TOP), (TOP, TOP)].map(|(plain, blob)| Layer {
        diff_id: sha256(plain),
        blob: sha256(blob),
    });
    let pin = ImagePin {
        config: sha256(CONFIG),
        layers: layers.into(),
        ..ImagePin::default()
    };
    let (mut import, mut output) = (Import::new(&pin, present, 7), Vec::new());
    for piece in archive.chunks(piece) {
        output.extend(import.feed(Bytes::copy_from_slice(piece))?.concat());
    }
    output.extend(import.finish("own:tag")?);
    let mut output = Archive::new(&output[..]);
    let files = output
        .entries()
        .unwrap()
        .map(Result::unwrap)
        .map(|mut entry| {
            let mut content = Vec::new();
            entry.read_to_end(&mut content).unwrap();
            (entry.path().unwrap().display().to_string(), content)
        });
    Ok(files.collect())
}

#[test]
fn docker_gets_only_the_pinned_files_and_our_tag() {
    let theirs = file("manifest.json", br#"[{"RepoTags": ["nginx:latest"]}]"#);
    let config = file(&format!("{}.json", hex::encode(&sha256(CONFIG))), CONFIG);
    for (files, lowest) in [
        (
            vec![
                blob(TOP),
                blob(b"other"),
                blob(PLAIN),
                blob(CONFIG),
                theirs.clone(),
            ],
            PLAIN,
        ),
        (
            vec![theirs.clone(), blob(CONFIG), blob(COMPRESSED), blob(TOP)],
            COMPRESSED,
        ),
        (
            vec![
                file("a/layer.tar", PLAIN),
                config,
                file("b/layer.tar", TOP),
                theirs,
            ],
            PLAIN,
        ),
    ] {
        for piece in [1, 511, 513, 1 << 20] {
            let output = import(&archive(&files), piece).unwrap();
            let manifest: Value = serde_json::from_slice(&output["manifest.json"]).unwrap();
            let content = |name: &Value| &output[name.as_str().unwrap()][..];
            let layers = manifest[0]["Layers"]
                .as_array()
                .unwrap()
                .iter()
                .map(content);
            assert_eq!(Vec::from_iter(layers), [lowest, TOP, TOP]);
            assert_eq!(content(&manifest[0]["Config"]), CONFIG);
            assert_eq!(
                (output.len(), &manifest[0]["RepoTags"]),
                (4, &json!(["own:tag"]))
            );
        }
    }
}

#[test]
fn other_content_gets_no_manifest() {
    use Mismatch::{Content, Incomplete};
    let right = [
        blob(CONFIG),
        blob(PLAIN),
        blob(TOP),
        file("manifest.json", b"[]"),
    ];
    for (at, without) in [Content, Incomplete, Incomplete].into_iter().enumerate() {
        let (mut changed, mut lacking) = (right.to_vec(), right.to_vec());
        changed[at].1[3] ^= 1;
        assert_eq!(import(&archive(&changed), 700), Err(Content));
        lacking.remove(at);
        assert_eq!(import(&archive(&lacking), 700), Err(without));
    }
    assert_eq!(import(&archive(&right)[..4000], 700), Err(Incomplete));
    assert_eq!(import(&[b'x'; 4096], 700), Err(Content));
}

#[test]
fn extended_header_sets_the_size_of_a_large_file() {
    let first_part = |fields: &[(&str, &[u8])]| {
        let mut builder = Builder::new(Vec::new());
        builder
            .append_pax_extensions(fields.iter().copied())
            .unwrap();
        builder
            .append_data(&mut Header::new_ustar(), "large", &[][..])
            .unwrap();
        Reader::default().next(&mut builder.into_inner().unwrap().into())
    };
    let begin = Part::Begin("large".to_owned(), 9_000_000_000);
    assert_eq!(
        first_part(&[("mtime", b"1"), ("size", b"9000000000")]),
        Ok(Some(begin))
    );
    assert_eq!(first_part(&[("comment", &[b'x'; 1 << 20])]), Err(Malformed));
}

fn link(content: &[u8]) -> Value {
    json!({"digest": format_digest(&sha256(content)), "size": 5})
}

fn encode(document: Value) -> Vec<u8> {
    document.to_string().into_bytes()
}

fn config_for(os: &str, architecture: &str) -> Vec<u8> {
    let rootfs = json!({"diff_ids": [link(PLAIN)["digest"]]});
    encode(json!({"os": os, "architecture": architecture, "rootfs": rootfs}))
}

fn manifest(media_type: &str, config: &[u8], layer: &[u8]) -> Vec<u8> {
    let mut config = link(config);
    config["mediaType"] = media_type.into();
    encode(json!({"config": config, "layers": [link(layer)]}))
}

#[test]
fn artifacts_are_no_images() {
    let image = config_for("linux", "amd64");
    let own = manifest(DOCKER_CONFIG, &image, COMPRESSED);
    for (kind, media_type, config) in [
        (
            "attestation",
            "application/vnd.oci.empty.v1+json",
            b"{}".to_vec(),
        ),
        (
            "attestation as an image",
            OCI_CONFIG,
            config_for("unknown", "unknown"),
        ),
        ("signature", OCI_CONFIG, config_for("", "")),
        ("empty configuration", OCI_CONFIG, b"{}".to_vec()),
        (
            "plugin",
            "application/vnd.docker.plugin.v1+json",
            config_for("linux", "arm64"),
        ),
    ] {
        let artifact = manifest(media_type, &config, TOP);
        let index = encode(json!({"manifests": [link(&artifact), link(&own)]}));
        let mut documents = Documents::default();
        for document in [&index, &artifact, &config, &own, &image] {
            documents.add(document.clone());
        }
        let pins = documents.images(sha256(&index));
        let configs = Vec::from_iter(pins.iter().map(|pin| pin.config));
        assert_eq!(configs, [sha256(&image)], "{kind}");
        assert_eq!(documents.resolve(sha256(&index), "aarch64"), None, "{kind}");
        assert_eq!(documents.images(sha256(&artifact)), [], "{kind}");
    }
}

#[test]
fn digest_of_an_index_leads_to_the_image_of_one_architecture() {
    let configs =
        ["riscv64", "arm64", "amd64"].map(|architecture| config_for("linux", architecture));
    let manifests = configs
        .each_ref()
        .map(|config| manifest(OCI_CONFIG, config, COMPRESSED));
    let index = encode(json!({"manifests": manifests.each_ref().map(|it| link(it))}));
    let mut all = Vec::from_iter(configs.iter().chain(&manifests).chain([&index]).cloned());
    let resolve = |all: &[Vec<u8>], host| {
        let mut documents = Documents::default();
        all.iter().for_each(|it| drop(documents.add(it.clone())));
        documents.resolve(sha256(&index), host)
    };
    let pin = resolve(&all, "x86_64").unwrap();
    assert_eq!(
        (pin.config, pin.layers[0].blob),
        (sha256(&configs[2]), sha256(COMPRESSED))
    );
    assert_eq!(resolve(&all, "s390x"), None);
    all[5] = manifest(OCI_CONFIG, &configs[2], TOP);
    assert_eq!(resolve(&all, "x86_64"), None);
    assert_eq!(
        Documents::default().add(index),
        manifests.each_ref().map(|it| sha256(it))
    );
}

#[test]
fn spellings_of_a_name_are_one() {
    for (name, canonical) in [
        ("app", "app:latest"),
        ("library/app:1.2", "app:1.2"),
        ("docker.io/library/app", "app:latest"),
        ("index.docker.io/shop/app:1@sha256:0", "shop/app:1"),
        ("localhost/app", "localhost/app:latest"),
        (
            "registry:5000/library/app",
            "registry:5000/library/app:latest",
        ),
    ] {
        assert_eq!(canonical_name(name), canonical);
    }
}

#[test]
fn layers_that_docker_has_are_omitted() {
    let stored = Blob {
        digest: [9; 32],
        size: 5,
    };
    let in_containerd = Present::Blobs([(sha256(PLAIN), stored)].into());
    let changed = archive(&[blob(CONFIG), blob(TOP)]);
    let whole = archive(&[blob(PLAIN), blob(CONFIG), blob(TOP)]);
    for present in [&Present::Lowest(1), &in_containerd] {
        let output = import_beside(present, &changed, 700).unwrap();
        assert_eq!(import_beside(present, &whole, 700), Ok(output));
        let lacking = import_beside(present, &archive(&[blob(CONFIG)]), 700);
        assert_eq!(lacking, Err(Mismatch::Incomplete));
    }
    let output = import_beside(&in_containerd, &changed, 700).unwrap();
    let [index, manifest] =
        ["index.json", "7-2"].map(|name| serde_json::from_slice::<Value>(&output[name]).unwrap());
    assert_eq!(
        index["manifests"][0]["digest"],
        format_digest(&sha256(&output["7-2"]))
    );
    assert_eq!(
        manifest["layers"][0]["digest"],
        format_digest(&stored.digest)
    );
    assert_eq!(manifest["layers"][2]["size"], TOP.len());
}

#[test]
fn only_our_tags_are_recognised() {
    let name = format!("registry:5000/shop/app:1@sha256:{}", "ab".repeat(32));
    let key = ImageKey::of_registry(&name).unwrap();
    assert_eq!(key.tag(), "weft.internal/shop/app:pin-abababababababababab");
    for tag in [key.tag(), key.own_tag()] {
        assert_eq!(plain_tag(&tag), Some(key.tag().as_str()));
    }
    for other in [
        "shop/app:pin-abababababababababab",
        "weft.internal/shop/app:latest",
    ] {
        assert_eq!(plain_tag(other), None);
    }
    // A node that may get one digest must not ask for another name with it.
    let other = ImageKey {
        name: "secret".to_owned(),
        ..key.clone()
    };
    assert!(key.is_from_registry() && !other.is_from_registry());
}
