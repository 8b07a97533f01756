use std::fmt;
use std::io;
use std::path::PathBuf;

use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use weft_api::exit::{CliError, EXIT_REFUSED};

use super::namespace::NamespaceError;
use super::program::ProgramError;
use super::supervision::signal_status;

/// Why a command could not be run in an endpoint's namespace. The message is one line.
#[derive(Debug, Error)]
pub enum RunError {
    /// The agent was unreachable or refused the request.
    #[error(transparent)]
    Agent(#[from] CliError),
    /// The command cannot be executed.
    #[error(transparent)]
    Program(#[from] ProgramError),
    /// The namespace cannot be entered.
    #[error(transparent)]
    Namespace(#[from] NamespaceError),
    /// A signal arrived before the command was started.
    #[error("interrupted by {0} before the command started")]
    Interrupted(Signal),
    /// A host file that is the target of the container's bind mount does not exist.
    #[error(
        "cannot mount the container's {}, because {} does not exist; create that file, it may be empty",
        place.display(),
        missing.display()
    )]
    MissingFile {
        /// `/etc/resolv.conf` or `/etc/hosts`.
        place: PathBuf,
        /// The missing file, or the missing target of the link.
        missing: PathBuf,
    },
    /// The endpoint is on another node.
    #[error("endpoint `{endpoint}` is on node `{node}`; run this command there")]
    OtherNode {
        /// The endpoint as specified by the user.
        endpoint: String,
        /// The endpoint's node.
        node: String,
    },
    /// The endpoint is reserved for a container that does not exist yet.
    #[error("endpoint `{0}` has no container yet; repeat the command when its state is `ready`")]
    Reserved(String),
    /// The path of the endpoint now refers to another namespace, or the endpoint is not programmed yet.
    #[error(
        "the namespace of endpoint `{endpoint}` has no interface {ifname} with MAC address {mac}; \
         see `weft endpoint inspect {endpoint}`"
    )]
    NoInterface {
        /// The endpoint as specified by the user.
        endpoint: String,
        /// Expected interface name.
        ifname: String,
        /// Expected MAC address.
        mac: String,
    },
    /// The kernel returned an error.
    #[error("{what}: {source}")]
    System {
        /// The operation that failed.
        what: String,
        /// The underlying error.
        source: io::Error,
    },
    /// The supervisor process reported an error.
    #[error("{}", .0.message)]
    Reported(Failure),
}

/// An error that the supervisor process reports to `weft run`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// Error message in one line.
    pub message: String,
    /// Exit status for `weft run`.
    pub status: u8,
}

impl RunError {
    /// Returns the exit status for this error.
    pub fn status(&self) -> u8 {
        match self {
            Self::Agent(error) => error.status(),
            Self::Program(error) => error.status(),
            Self::Interrupted(signal) => signal_status(*signal as i32),
            Self::Reported(failure) => failure.status,
            _ => EXIT_REFUSED,
        }
    }

    pub(super) fn system(what: impl fmt::Display, source: impl Into<io::Error>) -> Self {
        Self::System {
            what: what.to_string(),
            source: source.into(),
        }
    }

    /// Converts the error into a report for `weft run`.
    pub(super) fn failure(&self) -> Failure {
        Failure {
            message: self.to_string(),
            status: self.status(),
        }
    }
}
