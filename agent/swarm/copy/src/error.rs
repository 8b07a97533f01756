//! Errors of a copy.

use std::fmt::Display;
use std::io;

use thiserror::Error;

/// Why a copy has failed.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "the messages explain the variants")]
pub enum CopyError {
    #[error("cannot {action} {path}: {error}")]
    File {
        action: &'static str,
        path: String,
        error: io::Error,
    },
    #[error("the stream has ended early")]
    Stream(#[source] io::Error),
    #[error("invalid input: {0}")]
    Invalid(String),
    #[error("{path} {reason}")]
    Unsupported { path: String, reason: &'static str },
    #[error("{0} differs after it was written")]
    Mismatch(String),
    #[error("another program has changed its files meanwhile; stop that program first")]
    Changed,
    #[error("not enough disk space: {} MB must stay free", .reserve.div_ceil(1_000_000))]
    Full { reserve: u64 },
    #[error("at its source: {0}")]
    Source(String),
}

pub(crate) type Result<T = ()> = std::result::Result<T, CopyError>;

pub(crate) const DEVICE: &str =
    "is a device; only files, directories, links and FIFOs are accepted";

pub(crate) fn invalid(reason: impl ToString) -> CopyError {
    CopyError::Invalid(reason.to_string())
}

pub(crate) fn unsupported(path: &dyn Display, reason: &'static str) -> CopyError {
    CopyError::Unsupported {
        path: path.to_string(),
        reason,
    }
}

/// Adds the file to the error of a system call.
pub(crate) trait FileContext<T> {
    fn during(self, action: &'static str, path: &dyn Display) -> Result<T>;
}

impl<T, E: Into<io::Error>> FileContext<T> for std::result::Result<T, E> {
    fn during(self, action: &'static str, path: &dyn Display) -> Result<T> {
        self.map_err(|error| CopyError::File {
            action,
            path: path.to_string(),
            error: error.into(),
        })
    }
}
