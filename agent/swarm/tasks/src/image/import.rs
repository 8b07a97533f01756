//! Converts another node's archive into the input of `docker load`, and verifies it on the way.
//!
//! Docker gets none of the sender's names, tags or links: only files, and finally a manifest that weft writes if
//! their hashes match the pin. Docker applies nothing before it has that manifest.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::{Value, json};
use weft_model::workload::{Digest, ImagePin, Layer};

use super::archive::{ZEROS, header, zeros_after};
use super::files::{Blob, MANIFEST, Mismatch, Picker, Piece};
use super::manifest::DOCKER_CONFIG;
use super::{format_digest, sha256};

/// Docker's media types, with which containerd detects the compression itself.
const MANIFEST_TYPE: &str = "application/vnd.docker.distribution.manifest.v2+json";
const PLAIN_TYPE: &str = "application/vnd.docker.image.rootfs.diff.tar";
const COMPRESSED_TYPE: &str = "application/vnd.docker.image.rootfs.diff.tar.gzip";

/// The parts of an image that Docker has already, and that its archive can omit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Present {
    /// This many of the lowest layers: the classic store reuses a layer only on the same base. Both stores accept 0.
    Lowest(usize),
    /// These files of containerd's store, by [`Layer::diff_id`].
    Blobs(BTreeMap<Digest, Blob>),
}

/// The conversion of one archive.
pub struct Import<'a> {
    pin: &'a ImagePin,
    present: &'a Present,
    attempt: u128,
    picker: Picker,
    /// Number of files that Docker has got.
    passed: usize,
    /// By [`Layer::diff_id`].
    verified: BTreeMap<Digest, Verified>,
}

struct Verified {
    name: String,
    blob: Blob,
}

impl Present {
    /// Returns the files of an image that Docker needs.
    pub fn lacks(&self, pin: &ImagePin) -> Vec<Layer> {
        match self {
            Self::Lowest(count) => pin.files_above(*count),
            Self::Blobs(blobs) => {
                let mut files = pin.files_above(0);
                files.retain(|file| !blobs.contains_key(&file.diff_id));
                files
            }
        }
    }
}

impl<'a> Import<'a> {
    /// Begins a conversion. `attempt` must be random: containerd continues an interrupted file of the same name, and would
    /// keep its unverified bytes.
    pub fn new(pin: &'a ImagePin, present: &'a Present, attempt: u128) -> Self {
        Self {
            pin,
            present,
            attempt,
            picker: Picker::new(present.lacks(pin), pin.bytes),
            passed: 0,
            verified: BTreeMap::new(),
        }
    }

    /// Takes the next bytes of the archive, and returns those for Docker.
    pub fn feed(&mut self, input: Bytes) -> Result<Vec<Bytes>, Mismatch> {
        let pieces = self.picker.feed(input)?.into_iter();
        pieces.map(|piece| self.convert(piece)).collect()
    }

    fn convert(&mut self, piece: Piece) -> Result<Bytes, Mismatch> {
        let (blob, file) = match piece {
            Piece::Begin(size) => return Ok(header(&self.next_name(), size)),
            Piece::Data(data) => return Ok(data),
            Piece::End { blob, file } => (blob, file),
        };
        if let Some(file) = file {
            let name = self.next_name();
            self.verified.insert(file.diff_id, Verified { name, blob });
        } else if !self.pin.layers.iter().any(|it| it.diff_id == blob.digest) {
            return Err(Mismatch::Content);
        }
        self.passed += 1;
        Ok(zeros_after(blob.size))
    }

    /// Returns the last bytes for Docker, which make it store the image under this tag.
    pub fn finish(self, tag: &str) -> Result<Bytes, Mismatch> {
        let missing = self.picker.missing();
        if self.picker.has_manifest && missing.iter().any(|it| it.blob == self.pin.config) {
            return Err(Mismatch::Content);
        }
        if !missing.is_empty() {
            return Err(Mismatch::Incomplete);
        }
        let documents = match self.present {
            Present::Lowest(_) => self.docker_manifest(tag),
            Present::Blobs(blobs) => self.oci_layout(tag, blobs).ok_or(Mismatch::Content)?,
        };
        Ok([&documents[..], &ZEROS].concat().into())
    }

    /// The classic store does not open the file of a layer that it has.
    fn docker_manifest(&self, tag: &str) -> Vec<u8> {
        let name = |id| self.verified.get(id).map_or("omitted", |it| &it.name);
        let layers = Vec::from_iter(self.pin.layers.iter().map(|it| name(&it.diff_id)));
        let image = json!({"Config": name(&self.pin.config), "Layers": layers, "RepoTags": [tag]});
        file(MANIFEST, &json!([image]))
    }

    /// containerd stores each file under its hash, and then follows the hashes of the index.
    fn oci_layout(&self, tag: &str, present: &BTreeMap<Digest, Blob>) -> Option<Vec<u8>> {
        let blob = |id| self.verified.get(id).map(|it| &it.blob).or(present.get(id));
        let layers = self.pin.layers.iter().map(|layer| {
            let blob = blob(&layer.diff_id)?;
            let is_plain = blob.digest == layer.diff_id;
            Some(descriptor(
                if is_plain {
                    PLAIN_TYPE
                } else {
                    COMPRESSED_TYPE
                },
                blob,
            ))
        });
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST_TYPE,
            "config": descriptor(DOCKER_CONFIG, blob(&self.pin.config)?),
            "layers": layers.collect::<Option<Vec<_>>>()?,
        });
        let text = manifest.to_string();
        let (digest, size) = (sha256(text.as_bytes()), text.len() as u64);
        let mut image = descriptor(MANIFEST_TYPE, &Blob { digest, size });
        image["annotations"] = json!({"io.containerd.image.name": tag});
        let files = [
            file(&self.next_name(), &manifest),
            file(
                "index.json",
                &json!({"schemaVersion": 2, "manifests": [image]}),
            ),
            file("oci-layout", &json!({"imageLayoutVersion": "1.0.0"})),
        ];
        Some(files.concat())
    }

    fn next_name(&self) -> String {
        format!("{:x}-{}", self.attempt, self.passed)
    }
}

fn descriptor(media_type: &str, blob: &Blob) -> Value {
    json!({"mediaType": media_type, "digest": format_digest(&blob.digest), "size": blob.size})
}

fn file(name: &str, content: &Value) -> Vec<u8> {
    let text = content.to_string();
    let size = text.len() as u64;
    [&header(name, size), text.as_bytes(), &zeros_after(size)].concat()
}
