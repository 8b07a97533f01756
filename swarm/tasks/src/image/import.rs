//! Converts another node's `docker save` into the input of `docker load`, and verifies it on the way.
//!
//! Docker gets none of the sender's names, tags or links: only files, and finally a manifest that weft writes if
//! their hashes match the pin. Docker applies nothing before it has that manifest. Both image stores read this format.

use std::collections::BTreeMap;

use bytes::Bytes;
use ring::digest::Context;
use serde_json::json;
use tar::Header;
use thiserror::Error;
use weft_model::workload::{Digest, ImagePin};

use super::archive::{BLOCK, Malformed, Part, Reader, padding};
use super::{finish_hash, new_hash, parse_hex};

/// An archive's size limit is this multiple of the pinned size, plus [`SLACK`]. That allows for uncompressed layers and
/// other platforms.
const GROWTH: u64 = 32;
const SLACK: u64 = 4 << 30;
const MANIFEST: &str = "manifest.json";
static ZEROS: [u8; 2 * BLOCK] = [0; 2 * BLOCK];

/// An archive is not the pinned image.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum Mismatch {
    /// It is another image, or no image.
    #[error("it sent other content than the pinned image")]
    Content,
    /// It has nothing wrong, as when the sender's Docker fails.
    #[error("it sent only a part of the pinned image")]
    Incomplete,
}

/// The conversion of one archive.
pub struct Import<'a> {
    pin: &'a ImagePin,
    attempt: u128,
    reader: Reader,
    /// Bytes that may still arrive.
    allowance: u64,
    /// Hash and size of the file that is being passed on.
    current: Option<(Context, u64)>,
    /// The names that the verified files have got.
    verified: BTreeMap<Digest, String>,
    /// Whether the sender's manifest has passed, which follows the configuration.
    has_manifest: bool,
}

impl From<Malformed> for Mismatch {
    fn from(_: Malformed) -> Self {
        Self::Content
    }
}

impl<'a> Import<'a> {
    /// Begins a conversion. `attempt` must be random: containerd continues an interrupted file of the same name, and would
    /// keep its unverified bytes.
    pub fn new(pin: &'a ImagePin, attempt: u128) -> Self {
        Self {
            pin,
            attempt,
            reader: Reader::default(),
            allowance: pin.bytes.saturating_mul(GROWTH).saturating_add(SLACK),
            current: None,
            verified: BTreeMap::new(),
            has_manifest: false,
        }
    }

    /// Takes the next bytes of the archive, and returns those for Docker.
    pub fn feed(&mut self, mut input: Bytes) -> Result<Vec<Bytes>, Mismatch> {
        let allowance = self.allowance.checked_sub(input.len() as u64);
        self.allowance = allowance.ok_or(Mismatch::Content)?;
        let mut output = Vec::new();
        while let Some(part) = self.reader.next(&mut input)? {
            match (part, self.current.take()) {
                (Part::Begin(name, size), _) if self.may_need(&name) => {
                    output.push(header(&self.next_name(), size));
                    self.current = Some((new_hash(), size));
                }
                (Part::Begin(name, _), _) => self.has_manifest |= name == MANIFEST,
                (Part::Data(data), Some((mut hash, size))) => {
                    hash.update(&data);
                    output.push(data);
                    self.current = Some((hash, size));
                }
                (Part::End, Some((hash, size))) => {
                    let digest = finish_hash(hash);
                    if !self.needs(digest) {
                        return Err(Mismatch::Content);
                    }
                    self.verified.insert(digest, self.next_name());
                    output.push(zeros_after(size));
                }
                _ => {}
            }
        }
        Ok(output)
    }

    /// Returns the last bytes for Docker, which make it store the image under this tag.
    pub fn finish(self, tag: &str) -> Result<Bytes, Mismatch> {
        let file = |digest: &Digest| self.verified.get(digest);
        let layers = self.pin.layers.iter();
        let layers: Option<Vec<_>> = layers
            .map(|layer| file(&layer.diff_id).or(file(&layer.blob)))
            .collect();
        let (Some(config), Some(layers), None) = (file(&self.pin.config), layers, &self.current)
        else {
            let is_other = self.has_manifest && file(&self.pin.config).is_none();
            return Err(if is_other {
                Mismatch::Content
            } else {
                Mismatch::Incomplete
            });
        };
        let manifest = json!([{"Config": config, "Layers": layers, "RepoTags": [tag]}]).to_string();
        let size = manifest.len() as u64;
        let parts = [
            &header(MANIFEST, size)[..],
            manifest.as_bytes(),
            &zeros_after(size),
            &ZEROS,
        ];
        Ok(parts.concat().into())
    }

    fn next_name(&self) -> String {
        format!("{:x}-{}", self.attempt, self.verified.len())
    }

    /// Since Docker 25, each file is named after its hash. Before that, only the configuration was.
    fn may_need(&self, name: &str) -> bool {
        let hash = name.strip_prefix("blobs/sha256/");
        let hash = hash.or(name.strip_suffix(".json")).and_then(parse_hex);
        name.ends_with("/layer.tar") || hash.is_some_and(|digest| self.needs(digest))
    }

    fn needs(&self, digest: Digest) -> bool {
        let mut layers = self.pin.layers.iter();
        let is_pinned =
            digest == self.pin.config || layers.any(|it| it.diff_id == digest || it.blob == digest);
        is_pinned && !self.verified.contains_key(&digest)
    }
}

fn header(name: &str, size: u64) -> Bytes {
    let mut header = Header::new_gnu();
    header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
    header.set_mode(0o600);
    header.set_size(size);
    header.set_cksum();
    Bytes::copy_from_slice(header.as_bytes())
}

fn zeros_after(size: u64) -> Bytes {
    Bytes::from_static(&ZEROS[..padding(size) as usize])
}
