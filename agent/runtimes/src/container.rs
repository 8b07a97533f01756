//! Containers: attached network namespaces, and those that `weft run` creates.
//!
//! ```text
//! weft run ----> shim ----> launcher = command
//!   forwards       new network and mount namespaces, resolv.conf, hosts; attaches;
//!   signals        supervises; at the end kills remaining processes, detaches, removes the files
//! ```
//!
//! Every arrow is a new process of the same program, because the steps between fork and exec cannot be done
//! safely in a forked copy of another process. Death signals tie the shim to `weft run` and the command to
//! the shim, so that no process continues unsupervised. With `--detach`, the shim leads its own session and
//! depends on neither `weft run` nor the agent.
//!
//! A container ends when its command exits, which also ends all processes that the command has left behind.
//! It also ends when its last endpoint is detached, including endpoints of containers that share its
//! namespace: the command then gets `SIGTERM`, and `SIGKILL` ten seconds later. Detaching one of several
//! endpoints only removes its interface.
//!
//! Invariants:
//! - No endpoint of a container outlives its files and namespace. If the shim is killed, a waiting `weft run`
//!   cleans up. Otherwise the agent removes endpoints whose namespace has ended, and the next `weft run`
//!   removes the files.
//! - No mount is visible to the host.
//! - The process that changes namespaces has a single thread.

mod check;
mod children;
mod directory;
mod endpoints;
mod error;
mod exec;
mod files;
mod fresh;
mod launcher;
mod log;
mod mounts;
mod namespace;
mod output;
mod program;
mod run;
mod session;
mod shim;
mod signals;
mod supervision;
mod supervisor;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use weft_api::client::Client;
use weft_api::exit::CliError;
use weft_base::terminal::tell;

use run::AgentLocation;

pub use check::check_command;
pub use directory::{directory_in, remove_files, running};
pub use error::{Failure, RunError};
pub use namespace::{NamespaceError, NetnsIdentity, boot_id, identify, netns, open_verified};
pub use program::ProgramError;
pub use run::{format_port, run, start, warn};

/// Runs `weft exec`.
///
/// # Errors
/// If the agent is unreachable or refuses.
pub fn exec(client: &Client, endpoint: &str, command: &[OsString]) -> Result<ExitCode, CliError> {
    conclude(exec::exec(place(client), endpoint, command).map(|never| match never {}))
}

/// Runs a helper process of `weft run`.
///
/// # Errors
/// If the command line is invalid.
pub fn internal(args: Vec<OsString>) -> Result<ExitCode, CliError> {
    let internal = Internal::try_parse_from(args)
        .map_err(|error| CliError::usage(error.to_string().replace('\n', " ")))?;
    Ok(match internal.helper {
        Helper::Shim(args) => shim::shim(&args),
        Helper::Launch(args) => launcher::launch(&args),
        Helper::Check(args) => check::check(&args),
    })
}

#[derive(Debug, Parser)]
#[command(no_binary_name = true)]
struct Internal {
    #[command(subcommand)]
    helper: Helper,
}

#[derive(Debug, Subcommand)]
enum Helper {
    Shim(shim::ShimArgs),
    Launch(launcher::LaunchArgs),
    Check(check::CheckArgs),
}

/// Derives the agent's run directory from its socket.
fn place(client: &Client) -> AgentLocation<'_> {
    AgentLocation {
        socket: client.socket(),
        run_dir: client.socket().parent().unwrap_or(Path::new("/")),
    }
}

/// Returns the path of a process's network namespace.
fn netns_of(pid: i32) -> PathBuf {
    PathBuf::from(format!("/proc/{pid}/ns/net"))
}

/// Creates a single-threaded runtime, as required for changing namespaces and for the death signal.
fn runtime() -> Result<tokio::runtime::Runtime, RunError> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| RunError::system("cannot contact the agent", error))
}

/// Converts the end of a command to the exit status of `weft`, and prints errors that are not the agent's.
pub fn conclude(result: Result<u8, RunError>) -> Result<ExitCode, CliError> {
    match result {
        Ok(status) => Ok(ExitCode::from(status)),
        Err(RunError::Agent(error)) => Err(error),
        Err(error) => {
            tell(&error.to_string());
            Ok(ExitCode::from(error.status()))
        }
    }
}
