//! Names and archives of the images that nodes get from each other.

mod archive;
pub mod files;
pub mod import;
pub mod manifest;

use serde::{Deserialize, Serialize};
use weft_base::hex;
use weft_model::workload::{Digest, ImagePin};

use crate::constraint::architecture;

/// Registry host in weft's tags. No public registry can have it.
const HOST: &str = "weft.internal";
/// Host of names without one.
const HUB: &str = "docker.io";
/// Start of weft's tags. Without it, `docker ps` would take them for IDs, and omit the name.
const PREFIX: &str = "pin-";
/// End of the tag that 0.4.0 puts on an image that its host had already.
const OWN: &str = "-own";
/// Digits of a digest in a tag: too many to forge.
const TAG_DIGITS: usize = 20;

/// The parts of an image's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reference<'a> {
    /// Its registry, if it names one.
    pub host: Option<&'a str>,
    /// Its repository, without Docker Hub's `library/`.
    pub path: &'a str,
    /// Its tag, by default `latest`.
    pub tag: &'a str,
    /// The text after `@`.
    pub digest: Option<&'a str>,
}

/// Identifies an image whose content is fixed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageKey {
    /// As the spec has it.
    pub name: String,
    /// That of the name, or else the pin's.
    pub digest: Digest,
}

impl<'a> Reference<'a> {
    /// Splits a name as Docker does. It does not check the name.
    pub fn parse(name: &'a str) -> Self {
        let (name, digest) = match name.split_once('@') {
            Some((name, digest)) => (name, Some(digest)),
            None => (name, None),
        };
        let (host, rest) = match name.split_once('/') {
            Some((first, rest)) if first.contains(['.', ':']) || first == "localhost" => {
                (Some(first), rest)
            }
            _ => (None, name.strip_prefix("library/").unwrap_or(name)),
        };
        let (path, tag) = rest.split_once(':').unwrap_or((rest, "latest"));
        Self {
            host,
            path,
            tag,
            digest,
        }
    }

    /// Returns the host of its registry, with the port.
    pub fn registry(self) -> &'a str {
        match self.host {
            None | Some("index.docker.io") => HUB,
            Some(host) => host,
        }
    }

    /// Returns the shortest name of its repository.
    pub fn repository(self) -> String {
        match self.registry() {
            HUB => self.path.trim_start_matches("library/").to_owned(),
            host => format!("{host}/{}", self.path),
        }
    }
}

/// Returns the same text for all spellings of a name, without its digest.
pub fn canonical_name(name: &str) -> String {
    let parsed = Reference::parse(name);
    format!("{}:{}", parsed.repository(), parsed.tag)
}

impl ImageKey {
    /// Returns the key of a pinned image.
    pub fn pinned(name: &str, pin: &ImagePin) -> Self {
        Self {
            digest: pin.config,
            name: name.to_owned(),
        }
    }

    /// Returns `None` for a name without a digest.
    pub fn of_registry(name: &str) -> Option<Self> {
        Some(Self {
            digest: parse_digest(Reference::parse(name).digest?)?,
            name: name.to_owned(),
        })
    }

    /// Whether the name itself has the digest.
    pub fn is_from_registry(&self) -> bool {
        Self::of_registry(&self.name).as_ref() == Some(self)
    }

    /// Returns the tag of a copy that weft has loaded. The name's own tag belongs to the host's users, and moves with
    /// each build.
    pub fn tag(&self) -> String {
        let path = Reference::parse(&self.name).path;
        format!("{HOST}/{path}:{PREFIX}{}", short_hex(&self.digest))
    }

    /// Returns the tag of 0.4.0 for an image that its host had already, and that weft must therefore never delete.
    pub fn own_tag(&self) -> String {
        self.tag() + OWN
    }
}

/// Returns [`ImageKey::tag`] for either of weft's tags, and `None` for other names.
pub fn plain_tag(name: &str) -> Option<&str> {
    let plain = name.strip_suffix(OWN).unwrap_or(name);
    let digits = plain.rsplit_once(':')?.1.strip_prefix(PREFIX)?;
    let is_digest = digits.len() == TAG_DIGITS && digits.bytes().all(|it| it.is_ascii_hexdigit());
    (is_digest && Reference::parse(name).host == Some(HOST)).then_some(plain)
}

/// Whether an image is made for a host. Both architectures may be written as by Docker or by `uname`.
pub fn fits(of_image: &str, of_host: &str) -> bool {
    of_image.is_empty() || architecture(of_image) == architecture(of_host)
}

/// Parses `sha256:HEX`.
pub fn parse_digest(text: &str) -> Option<Digest> {
    parse_hex(text.strip_prefix("sha256:")?)
}

/// Parses the digits of a digest.
pub fn parse_hex(text: &str) -> Option<Digest> {
    let mut digits = text.chars().map(|digit| digit.to_digit(16));
    let mut digest = Digest::default();
    for byte in &mut digest {
        *byte = (digits.next()?? << 4 | digits.next()??) as u8;
    }
    digits.next().is_none().then_some(digest)
}

/// Formats a digest as `sha256:HEX`.
pub fn format_digest(digest: &Digest) -> String {
    format!("sha256:{}", hex::encode(digest))
}

/// Formats the part of a digest that tags and messages show.
pub fn short_hex(digest: &Digest) -> String {
    hex::encode(digest)[..TAG_DIGITS].to_owned()
}

fn finish_hash(hash: ring::digest::Context) -> Digest {
    let mut digest = Digest::default();
    digest.copy_from_slice(hash.finish().as_ref());
    digest
}

fn new_hash() -> ring::digest::Context {
    ring::digest::Context::new(&ring::digest::SHA256)
}

fn sha256(bytes: &[u8]) -> Digest {
    let mut hash = new_hash();
    hash.update(bytes);
    finish_hash(hash)
}

#[cfg(test)]
mod tests;
