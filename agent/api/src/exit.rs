//! Errors and exit statuses of the command line.

use std::borrow::Cow;
use std::path::PathBuf;
use std::process::ExitCode;

use thiserror::Error;

use crate::types::{ApiError, ErrorCode};

/// The request was refused or failed.
pub const EXIT_REFUSED: u8 = 1;
/// The command line is invalid.
pub const EXIT_USAGE: u8 = 2;
/// The agent cannot be reached.
pub const EXIT_UNREACHABLE: u8 = 3;
/// There is no leader, or the request timed out.
pub const EXIT_UNAVAILABLE: u8 = 4;

/// Why a command failed. The message is one line.
#[derive(Debug, Error)]
pub enum CliError {
    /// The command line is invalid.
    #[error("{0}")]
    Usage(String),
    /// The command failed before or after its request to the agent.
    #[error("{0}")]
    Failed(String),
    /// No agent responds on the socket.
    #[error("cannot reach the agent at {}: {reason}; {hint}", socket.display())]
    Unreachable {
        /// Path of the socket.
        socket: PathBuf,
        /// Reason for the failure.
        reason: String,
        /// Suggested remedy.
        hint: Cow<'static, str>,
    },
    /// The agent returned an error.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// The reader of the output has closed it. No message is printed.
    #[error("the output was closed")]
    BrokenPipe,
}

impl CliError {
    /// Creates a [`CliError::Failed`].
    pub fn failed(message: impl Into<String>) -> Self {
        Self::Failed(message.into())
    }

    /// Creates a [`CliError::Usage`].
    pub fn usage(message: impl Into<String>) -> Self {
        Self::Usage(message.into())
    }

    /// Returns the exit status for this error.
    pub fn status(&self) -> u8 {
        match self {
            Self::Usage(_) => EXIT_USAGE,
            Self::Failed(_) => EXIT_REFUSED,
            Self::Unreachable { .. } => EXIT_UNREACHABLE,
            Self::Api(error) => match error.code {
                ErrorCode::NoLeader | ErrorCode::TimedOut => EXIT_UNAVAILABLE,
                _ => EXIT_REFUSED,
            },
            // The status that a shell reports for a process killed by SIGPIPE.
            Self::BrokenPipe => 141,
        }
    }

    /// Returns [`CliError::status`] for `main`.
    pub fn exit_code(&self) -> ExitCode {
        ExitCode::from(self.status())
    }
}

impl From<std::io::Error> for CliError {
    fn from(error: std::io::Error) -> Self {
        if error.kind() == std::io::ErrorKind::BrokenPipe {
            Self::BrokenPipe
        } else {
            Self::Failed(error.to_string())
        }
    }
}
