//! Errors of a lab, each with a one-line message.

use std::io;
use std::path::PathBuf;

use weft_api::exit::CliError;

/// An error of a lab operation.
#[derive(Debug, thiserror::Error)]
pub enum LabError {
    /// The lab's name is not a plain file name.
    #[error("invalid lab name {name:?}: use 1 to 32 of a-z, 0-9 and '-', not beginning with '-'")]
    BadName {
        /// Rejected name.
        name: String,
    },
    /// A number of hosts or managers, or an MTU, is out of range.
    #[error("{what} {given} is out of range: use {accepted}")]
    OutOfRange {
        /// Name of the parameter.
        what: &'static str,
        /// Rejected value.
        given: usize,
        /// Accepted range.
        accepted: &'static str,
    },
    /// A lab with this name is running.
    #[error(
        "lab {name:?} is already running: stop it with `weft lab down --name {name}` or choose another --name"
    )]
    AlreadyUp {
        /// Name of the lab.
        name: String,
    },
    /// No lab with this name is running.
    #[error("lab {name:?} is not running: start it with `weft lab up --name {name}`")]
    NotUp {
        /// Name of the lab.
        name: String,
    },
    /// The lab has no host with this name.
    #[error("lab {lab:?} has no host {host:?}; its hosts are {known}")]
    NoSuchHost {
        /// Name of the lab.
        lab: String,
        /// Unknown name.
        host: String,
        /// List of existing hosts, as text.
        known: String,
    },
    /// A directory for the lab's files is unusable or unsafe.
    #[error("cannot use directory {}: {reason}", path.display())]
    Directory {
        /// Path of the directory.
        path: PathBuf,
        /// Reason for the rejection.
        reason: String,
    },
    /// The lab's supervisor failed to start.
    #[error("lab {name:?} did not start: {reason}")]
    Start {
        /// Name of the lab.
        name: String,
        /// Error from the supervisor or its launcher.
        reason: String,
    },
    /// The supervisor rejected a request.
    #[error("{0}")]
    Refused(String),
    /// A command failed on a host while the cluster was formed.
    #[error("`{command}` on {host} failed: {reason}")]
    Command {
        /// Name of the host.
        host: String,
        /// The command line.
        command: String,
        /// Its error output, or its exit status.
        reason: String,
    },
    /// An operation timed out.
    #[error("timed out after {seconds} s: {what}")]
    TimedOut {
        /// Condition that was not met, with known details.
        what: String,
        /// Time limit in seconds.
        seconds: u64,
    },
    /// A system call failed.
    #[error("{what}: {source}")]
    Io {
        /// Operation that failed.
        what: String,
        /// Error from the system.
        source: io::Error,
    },
}

impl LabError {
    /// Adds the failed operation to a system error; for `map_err`.
    pub(crate) fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let what = what.into();
        move |source| Self::Io { what, source }
    }
}

impl From<LabError> for CliError {
    fn from(error: LabError) -> Self {
        Self::failed(error.to_string())
    }
}
