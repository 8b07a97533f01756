//! Finds the content of an image by the digest of its index or manifest (OCI image specification).
//!
//! That digest is a registry's, and also the ID of an image in the containerd store.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use weft_engine::objects::items;
use weft_model::workload::{Digest, ImagePin, Layer};

use super::{fits, parse_digest, sha256};

/// Total size of an image's documents. Usually they have a few kilobytes.
pub const DOCUMENT_BYTES: usize = 4 << 20;
/// Levels of indexes above a manifest.
const DEPTH: usize = 2;
/// Media type of an image's configuration in Docker's format.
pub(super) const DOCKER_CONFIG: &str = "application/vnd.docker.container.image.v1+json";
/// The same in the OCI format.
pub(super) const OCI_CONFIG: &str = "application/vnd.oci.image.config.v1+json";

/// Indexes, manifests and configurations. Nothing trusts them before it has checked their hashes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Documents(Vec<Vec<u8>>);

impl Documents {
    /// Adds a document, unless they would exceed [`DOCUMENT_BYTES`]. Returns the documents that it refers to.
    pub fn add(&mut self, document: Vec<u8>) -> Vec<Digest> {
        if self
            .0
            .iter()
            .chain([&document])
            .map(Vec::len)
            .sum::<usize>()
            > DOCUMENT_BYTES
        {
            return Vec::new();
        }
        let parsed = parse(&document);
        self.0.push(document);
        let below = items(&parsed["manifests"]).chain([&parsed["config"]]);
        below.filter_map(digest_of).collect()
    }

    /// Follows the hashes from a digest to the image for an architecture.
    pub fn resolve(&self, digest: Digest, architecture: &str) -> Option<ImagePin> {
        let mut all = self.images(digest).into_iter();
        all.find(|pin| fits(&pin.architecture, architecture))
    }

    /// Follows the hashes from a digest to the images for Linux. An index also lists attestations and other artifacts.
    pub fn images(&self, digest: Digest) -> Vec<ImagePin> {
        let by_hash: BTreeMap<_, _> = self.0.iter().map(|it| (sha256(it), it)).collect();
        let get = |digest: &Digest| by_hash.get(digest).map(|document| parse(document));
        let (mut level, mut images) = (vec![digest], Vec::new());
        for _ in 0..=DEPTH {
            let documents: Vec<Value> = level.iter().filter_map(get).collect();
            images.extend(documents.iter().filter_map(|manifest| {
                let config = digest_of(&manifest["config"])?;
                image(manifest, config, &get(&config)?)
            }));
            let below = documents.iter().flat_map(|it| items(&it["manifests"]));
            level = below.filter_map(digest_of).collect();
        }
        images
    }
}

fn image(manifest: &Value, config: Digest, settings: &Value) -> Option<ImagePin> {
    // An artifact has another type of configuration, or borrows that of an image and names no system in it.
    let media_type = manifest["config"]["mediaType"].as_str()?;
    if ![DOCKER_CONFIG, OCI_CONFIG].contains(&media_type) || settings["os"] != "linux" {
        return None;
    }
    let blobs = items(&manifest["layers"]);
    let layers = blobs.clone().zip(items(&settings["rootfs"]["diff_ids"]));
    let layers = layers.map(|(blob, diff_id)| {
        Some(Layer {
            diff_id: parse_digest(diff_id.as_str()?)?,
            blob: digest_of(blob)?,
        })
    });
    let sizes = blobs.filter_map(|blob| blob["size"].as_u64());
    let architecture = settings["architecture"].as_str().unwrap_or_default();
    Some(ImagePin {
        config,
        layers: layers.collect::<Option<_>>()?,
        architecture: architecture.to_owned(),
        bytes: sizes.fold(0, u64::saturating_add),
    })
}

fn parse(document: &[u8]) -> Value {
    serde_json::from_slice(document).unwrap_or_default()
}

fn digest_of(descriptor: &Value) -> Option<Digest> {
    parse_digest(descriptor["digest"].as_str()?)
}
