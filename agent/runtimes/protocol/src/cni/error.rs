use serde_json::{Value, json};

use super::version::CniVersion;

/// Error codes of the CNI specification; plugins define those from 100 on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the specification defines them")]
pub enum Code {
    IncompatibleVersion = 1,
    UnknownContainer = 3,
    InvalidEnvironment = 4,
    Io = 5,
    Decoding = 6,
    InvalidConfig = 7,
    TryAgainLater = 11,
    /// The plugin cannot attach containers now.
    NotAvailable = 50,
    /// The agent refused the request.
    Refused = 100,
}

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CniError {
    /// Number of a [`Code`].
    pub code: u32,
    /// One line for people.
    pub message: String,
}

impl CniError {
    /// Creates an error.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self {
            code: code as u32,
            message: message.into(),
        }
    }

    /// Formats the error for the runtime.
    pub fn to_json(&self, version: CniVersion) -> Value {
        json!({
            "cniVersion": version.text(),
            "code": self.code,
            "msg": format!("weft: {}", self.message),
        })
    }
}
