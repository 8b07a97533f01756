use serde_json::{Value, json};

use super::version::CniVersion;
use crate::api::types::ErrorCode;
use crate::exit::CliError;

/// Error codes of the CNI specification; plugins define those from 100 on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Code {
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
pub(super) struct CniError {
    pub(super) code: u32,
    pub(super) message: String,
}

impl CniError {
    pub(super) fn new(code: Code, message: impl Into<String>) -> Self {
        Self {
            code: code as u32,
            message: message.into(),
        }
    }

    /// Formats the error for the runtime.
    pub(super) fn to_json(&self, version: CniVersion) -> Value {
        json!({
            "cniVersion": version.text(),
            "code": self.code,
            "msg": format!("weft: {}", self.message),
        })
    }
}

impl From<CliError> for CniError {
    fn from(error: CliError) -> Self {
        let code = match &error {
            CliError::Unreachable { .. } => Code::TryAgainLater,
            CliError::Api(error) => match error.code {
                ErrorCode::NoLeader
                | ErrorCode::TimedOut
                | ErrorCode::Locked
                | ErrorCode::NotMember => Code::TryAgainLater,
                ErrorCode::Invalid | ErrorCode::NotFound => Code::InvalidConfig,
                _ => Code::Refused,
            },
            _ => Code::Io,
        };
        Self::new(code, error.to_string())
    }
}
