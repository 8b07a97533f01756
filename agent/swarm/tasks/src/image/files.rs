//! Picks the configuration and the layers from an archive of `docker save`, and hashes them.

use bytes::Bytes;
use ring::digest::Context;
use thiserror::Error;
use weft_base::hex;
use weft_model::workload::{Digest, Layer};

use super::archive::{self, Malformed, Part, Reader};
use super::{finish_hash, new_hash, parse_hex};

pub use super::archive::zeros_after;

/// An archive's size limit is this multiple of the image's size, plus [`SLACK`]. That allows for uncompressed layers and
/// other platforms.
const GROWTH: u64 = 32;
const SLACK: u64 = 4 << 30;
const BLOBS: &str = "blobs/sha256/";
pub(super) const MANIFEST: &str = "manifest.json";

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

/// A file of an image, in the form in which a node has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Blob {
    /// Hash of its bytes.
    pub digest: Digest,
    /// Their number.
    pub size: u64,
}

/// A piece of a file that may be wanted.
#[derive(Debug, PartialEq, Eq)]
pub enum Piece {
    /// Its size.
    Begin(u64),
    /// The next bytes.
    Data(Bytes),
    /// Its end. Before Docker 25, only the hash shows whether a layer is wanted.
    End {
        /// The whole file.
        blob: Blob,
        /// The wanted file that it is.
        file: Option<Layer>,
    },
}

/// Reads one archive.
pub struct Picker {
    missing: Vec<Layer>,
    reader: Reader,
    /// Bytes that may still arrive.
    allowance: u64,
    current: Option<Current>,
    /// Whether the archive's manifest has passed, which follows the configuration.
    pub(super) has_manifest: bool,
}

struct Current {
    hash: Context,
    size: u64,
    /// The hash in its name.
    claimed: Option<Digest>,
}

impl From<Malformed> for Mismatch {
    fn from(_: Malformed) -> Self {
        Self::Content
    }
}

impl Blob {
    /// Returns its header in an archive that [`Picker`] reads. [`zeros_after`] follow its bytes.
    pub fn header(&self) -> Bytes {
        archive::header(&format!("{BLOBS}{}", hex::encode(&self.digest)), self.size)
    }
}

impl Picker {
    /// `image_bytes` is the approximate size of the whole image.
    pub fn new(wanted: Vec<Layer>, image_bytes: u64) -> Self {
        Self {
            missing: wanted,
            reader: Reader::default(),
            allowance: image_bytes.saturating_mul(GROWTH).saturating_add(SLACK),
            current: None,
            has_manifest: false,
        }
    }

    /// Takes the next bytes of the archive.
    pub fn feed(&mut self, mut input: Bytes) -> Result<Vec<Piece>, Mismatch> {
        let allowance = self.allowance.checked_sub(input.len() as u64);
        self.allowance = allowance.ok_or(Mismatch::Content)?;
        let mut pieces = Vec::new();
        while let Some(part) = self.reader.next(&mut input)? {
            match (part, self.current.take()) {
                (Part::Begin(name, size), _) => pieces.extend(self.begin(&name, size)),
                (Part::Data(data), Some(mut current)) => {
                    current.hash.update(&data);
                    pieces.push(Piece::Data(data));
                    self.current = Some(current);
                }
                (Part::End, Some(current)) => pieces.push(self.end(current)?),
                _ => {}
            }
        }
        Ok(pieces)
    }

    /// Returns the wanted files that have not arrived.
    pub fn missing(&self) -> &[Layer] {
        &self.missing
    }

    /// Since Docker 25, each file is named after its hash. Before that, only the configuration was.
    fn begin(&mut self, name: &str, size: u64) -> Option<Piece> {
        self.has_manifest |= name == MANIFEST;
        let claimed = name.strip_prefix(BLOBS).or(name.strip_suffix(".json"));
        let claimed = claimed.and_then(parse_hex);
        let may_be_wanted = match claimed {
            Some(digest) => self.find(digest).is_some(),
            None => name.ends_with("/layer.tar") && !self.missing.is_empty(),
        };
        self.current = may_be_wanted.then(|| Current {
            hash: new_hash(),
            size,
            claimed,
        });
        may_be_wanted.then_some(Piece::Begin(size))
    }

    fn end(&mut self, current: Current) -> Result<Piece, Mismatch> {
        let (digest, size) = (finish_hash(current.hash), current.size);
        if current.claimed.is_some_and(|claimed| claimed != digest) {
            return Err(Mismatch::Content);
        }
        let (file, blob) = (self.find(digest), Blob { digest, size });
        self.missing.retain(|it| !it.forms().contains(&digest));
        Ok(Piece::End { blob, file })
    }

    fn find(&self, digest: Digest) -> Option<Layer> {
        let mut missing = self.missing.iter().copied();
        missing.find(|it| it.forms().contains(&digest))
    }
}
