//! The messages of a pass. Variants are only ever appended.

use std::io::{Read, Write};
use std::ops::Range;

use bincode::config::{Config, standard};
use bincode::error::{DecodeError, EncodeError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::attributes::XATTR_BYTES;
use crate::entry::{Entry, TreePath};
use crate::error::{CopyError, Result, invalid};

const MESSAGE_BYTES: usize = 2 * XATTR_BYTES;

pub(crate) type Digest = [u8; blake3::OUT_LEN];

/// From the target: its entries and digests, in the order of a walk.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Listing {
    Entry(Entry),
    /// Data of the preceding entry.
    Block {
        range: Range<u64>,
        digest: Digest,
    },
    End,
}

/// From the source. A change only concerns what the listing has passed, so the target can list and write at once.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    Create(Entry),
    /// A regular file that keeps its other data.
    Patch(Entry),
    Remove(TreePath),
    /// The bytes follow. In a final pass, the target reads them back and compares the digest.
    Data {
        range: Range<u64>,
        digest: Option<Digest>,
    },
    Hole(Range<u64>),
    /// Allocated bytes that the source has read.
    Progress(u64),
    Failed(String),
    End,
}

pub(crate) fn digest(data: &[u8]) -> Digest {
    blake3::hash(data).into()
}

fn format() -> impl Config {
    standard().with_limit::<MESSAGE_BYTES>()
}

pub(crate) fn write(output: &mut impl Write, message: &impl Serialize) -> Result {
    match bincode::serde::encode_into_std_write(message, output, format()) {
        Ok(_) => Ok(()),
        Err(EncodeError::Io { inner, .. }) => Err(CopyError::Stream(inner)),
        Err(error) => Err(invalid(error)),
    }
}

/// Writes a message that must not wait in a buffer.
pub(crate) fn write_now(output: &mut impl Write, message: &impl Serialize) -> Result {
    write(output, message)?;
    output.flush().map_err(CopyError::Stream)
}

pub(crate) fn read<T: DeserializeOwned>(input: &mut impl Read) -> Result<T> {
    bincode::serde::decode_from_std_read(input, format()).map_err(|error| match error {
        DecodeError::Io { inner, .. } => CopyError::Stream(inner),
        error => invalid(error),
    })
}
