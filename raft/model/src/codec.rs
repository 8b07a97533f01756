//! Encoding of values on the wire and in the log: bincode 2 (standard configuration: little endian,
//! variable-length integers) after a version number.
//!
//! The format is a big-endian `u16` version, then the body. During an upgrade a cluster has agents of several
//! versions, and bincode can neither skip nor default a field. Each value is therefore written in the oldest
//! version that can represent it: a field or variant that was added later is marked with [`since`], takes no
//! space while it has its default, and otherwise raises the value's version to the one that introduced it.
//! Only features that all nodes support are ever used, see [`Cluster::protocol`](crate::rows::Cluster).
//! Golden bytes in the tests detect unintended changes.
//!
//! Encoded types must not have collections of zero-sized elements (`Vec<()>`), because the length of such a
//! collection is not checked against the input.

pub mod since;

use std::io;
use std::sync::atomic::{AtomicU16, Ordering};

use bincode::config;
use bincode::de::read::{BorrowReader, Reader};
use bincode::de::{BorrowDecode, Decoder, DecoderImpl};
use bincode::error::DecodeError;
use bincode::serde::BorrowCompat;
use serde::Serialize;
use serde::de::DeserializeOwned;
use thiserror::Error;

/// Oldest version that this agent reads and writes. Stored data has it, and so has every message without later fields.
pub const OLDEST_VERSION: u16 = 7;
/// Newest version that this agent reads and writes.
pub const NEWEST_VERSION: u16 = 15;

/// Version limit set by [`speak_at_most`].
static NEWEST: AtomicU16 = AtomicU16::new(NEWEST_VERSION);

/// Newest version that this process uses.
pub fn newest_version() -> u16 {
    NEWEST.load(Ordering::Relaxed)
}

/// Limits this process to `version`, like an older agent. Must be called before any other function of this
/// module.
pub fn speak_at_most(version: u16) {
    NEWEST.store(
        version.clamp(OLDEST_VERSION, NEWEST_VERSION),
        Ordering::Relaxed,
    );
}

/// Longest encoded value in bytes: a snapshot of the largest permitted state. The transport's frame limit is
/// far lower.
pub const MAX_LEN: usize = 256 << 20;

pub(crate) const HEADER: usize = 2;

/// Reason why bytes were not decoded or a value was not encoded.
#[derive(Debug, Error)]
pub enum CodecError {
    /// The value exceeds the limit.
    #[error("message of {len} bytes refused: at most {limit} bytes are accepted")]
    TooLarge {
        /// Length in bytes; a lower bound if the message was not read completely.
        len: usize,
        /// Largest accepted length in bytes.
        limit: usize,
    },
    /// The message ends within the value.
    #[error("message of {len} bytes refused: it is truncated")]
    Truncated {
        /// Length in bytes.
        len: usize,
    },
    /// The message continues after the value.
    #[error("message refused: {extra} unexpected bytes at its end")]
    Trailing {
        /// Number of extra bytes.
        extra: usize,
    },
    /// The bytes violate the format.
    #[error("message refused: {0}")]
    Malformed(String),
    /// The version is not supported.
    #[error(
        "message of protocol {found} refused: this agent supports protocols {OLDEST_VERSION} to \
         {known}; install the version of weft that the other hosts use"
    )]
    WrongVersion {
        /// Version of the message.
        found: u16,
        /// [`newest_version`].
        known: u16,
    },
    /// The value has no encoding, such as a sequence of unknown length.
    #[error("value cannot be encoded: {0}")]
    Unencodable(String),
}

impl CodecError {
    /// Whether a later version of weft wrote the message.
    pub fn is_of_later_version(&self) -> bool {
        matches!(self, Self::WrongVersion { found, known } if found > known)
    }
}

/// Encodes a value.
///
/// # Errors
/// [`CodecError::TooLarge`] past [`MAX_LEN`], [`CodecError::Unencodable`].
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, CodecError> {
    encode_from(value, OLDEST_VERSION)
}

/// Like [`encode`], but an agent that lacks the version `oldest` cannot decode the result.
///
/// # Errors
/// Like [`encode`].
pub fn encode_from<T: Serialize + ?Sized>(value: &T, oldest: u16) -> Result<Vec<u8>, CodecError> {
    encode_within(
        value,
        oldest.clamp(OLDEST_VERSION, newest_version()),
        MAX_LEN,
    )
}

pub(crate) fn encode_within<T: Serialize + ?Sized>(
    value: &T,
    mut version: u16,
    limit: usize,
) -> Result<Vec<u8>, CodecError> {
    loop {
        let mut sink = Sink {
            bytes: version.to_be_bytes().to_vec(),
            limit,
            wanted: HEADER,
        };
        let (written, needed) = since::in_version(version, || {
            bincode::serde::encode_into_std_write(value, &mut sink, config::standard())
        });
        if sink.wanted > limit {
            return Err(CodecError::TooLarge {
                len: sink.wanted,
                limit,
            });
        }
        match written {
            Ok(_) => return Ok(sink.bytes),
            Err(_) if (version + 1..=newest_version()).contains(&needed) => version = needed,
            Err(error) => return Err(CodecError::Unencodable(error.to_string())),
        }
    }
}

/// Returns the oldest version that can represent a value, also if this process does not use it.
pub(crate) fn required_version<T: Serialize + ?Sized>(value: &T) -> u16 {
    let mut version = OLDEST_VERSION;
    loop {
        let (_, needed) = since::in_version(version, || {
            bincode::serde::encode_into_std_write(value, &mut io::sink(), config::standard())
        });
        if needed <= version {
            return version;
        }
        version = needed;
    }
}

/// Buffer with a size limit, which bounds the memory for a value that is too large.
struct Sink {
    bytes: Vec<u8>,
    limit: usize,
    wanted: usize,
}

impl io::Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.wanted += bytes.len();
        if self.wanted > self.limit {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.bytes.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Decodes a value from [`encode`].
///
/// # Errors
/// Unless the bytes are exactly one value of a supported version; see [`CodecError`].
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    if bytes.len() > MAX_LEN {
        return Err(CodecError::TooLarge {
            len: bytes.len(),
            limit: MAX_LEN,
        });
    }
    let (found, body) = versioned(bytes)?;
    let (read, _) = since::in_version(found, || decode_body(body));
    read
}

/// Splits the output of [`encode`] into version and body.
///
/// # Errors
/// [`CodecError::WrongVersion`] for an unsupported version, and [`CodecError::Truncated`].
pub fn versioned(bytes: &[u8]) -> Result<(u16, &[u8]), CodecError> {
    let (header, body) = bytes
        .split_first_chunk::<HEADER>()
        .ok_or(CodecError::Truncated { len: bytes.len() })?;
    let found = u16::from_be_bytes(*header);
    let known = newest_version();
    match (OLDEST_VERSION..=known).contains(&found) {
        true => Ok((found, body)),
        false => Err(CodecError::WrongVersion { found, known }),
    }
}

/// Limit for bincode's count of decoded bytes: an encoded byte counts for at most 16 (a `u128` written in one
/// byte).
const MAX_CLAIM: usize = 16 * MAX_LEN;

fn decode_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, CodecError> {
    // bincode allocates the length that a prefix claims, up to its limit, before it checks that the bytes
    // exist. The limit must therefore depend on the input, but it is a type parameter: several limits would
    // compile every decoder several times. Instead, part of a single limit is consumed in advance.
    let claim = match body.len() {
        0..=0xffff => 16 << 16,
        0x1_0000..=0xf_ffff => 16 << 20,
        _ => MAX_CLAIM,
    };
    let config = config::standard().with_limit::<MAX_CLAIM>();
    let mut decoder = DecoderImpl::new(InputBytes(body), config, ());
    let decoded = decoder
        .claim_bytes_read(MAX_CLAIM - claim)
        .and_then(|()| BorrowCompat::<T>::borrow_decode(&mut decoder));
    let value = decoded.map_err(|error| match error {
        DecodeError::UnexpectedEnd { .. } => CodecError::Truncated {
            len: HEADER + body.len(),
        },
        DecodeError::LimitExceeded => {
            CodecError::Malformed("a length in it exceeds the message".to_owned())
        }
        other => CodecError::Malformed(other.to_string()),
    })?;
    match decoder.reader().0.len() {
        0 => Ok(value.0),
        extra => Err(CodecError::Trailing { extra }),
    }
}

/// Remaining input.
struct InputBytes<'a>(&'a [u8]);

impl Reader for InputBytes<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> Result<(), DecodeError> {
        bytes.copy_from_slice(self.take_bytes(bytes.len())?);
        Ok(())
    }

    fn peek_read(&mut self, n: usize) -> Option<&[u8]> {
        self.0.get(..n)
    }

    fn consume(&mut self, n: usize) {
        self.0 = self.0.get(n..).unwrap_or_default();
    }
}

impl<'a> BorrowReader<'a> for InputBytes<'a> {
    fn take_bytes(&mut self, length: usize) -> Result<&'a [u8], DecodeError> {
        let Some((taken, left)) = self.0.split_at_checked(length) else {
            let additional = length - self.0.len();
            return Err(DecodeError::UnexpectedEnd { additional });
        };
        self.0 = left;
        Ok(taken)
    }
}
