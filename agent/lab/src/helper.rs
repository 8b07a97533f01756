//! Helper processes of a lab: the `weft` program with a hidden first argument.
//!
//! New single-threaded processes enter the namespaces after `exec`, never between `fork` and
//! `exec`, so nothing here needs `unsafe`.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use serde::{Deserialize, Serialize};

use crate::LabDir;
use crate::enter::EnterSpec;
use crate::holder::HoldSpec;
use crate::ping::PingSpec;
use crate::web::{FetchSpec, PullSpec, ServeSpec};

/// Arguments that make `weft` a helper; a [`HelperTask`] as JSON follows.
const HELPER: [&str; 2] = ["internal", "lab"];

/// Task of a helper process.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum HelperTask {
    /// Creates the lab's namespaces and waits for the supervisor.
    Launch(LabSpec),
    /// Runs the lab, as process 1 of its pid namespace.
    Supervise(LabSpec),
    /// Keeps the namespaces of one host alive.
    Hold(HoldSpec),
    /// Enters a host from inside the lab and executes another program.
    Enter(EnterSpec),
    /// Pings from its own namespace.
    Ping(PingSpec),
    /// Serves answers with its name and the client's address.
    Serve(ServeSpec),
    /// Sends requests to such a server.
    Fetch(FetchSpec),
    /// Receives a transfer from such a server.
    Pull(PullSpec),
    /// Resolves names.
    LookUp(Vec<String>),
    /// Captures a host's underlay traffic.
    Watch,
}

/// Builds a command that runs `exe` as `weft`, independently of the file's name.
pub(crate) fn weft(exe: &Path) -> Command {
    let mut command = Command::new(exe);
    command.arg0("weft");
    command
}

/// Builds a command that runs `exe` as a helper.
pub(crate) fn helper(exe: &Path, role: &HelperTask) -> serde_json::Result<Command> {
    let mut command = weft(exe);
    command.args(arguments(role)?);
    Ok(command)
}

/// Returns the arguments that make `weft` a helper with this role.
pub(crate) fn arguments(role: &HelperTask) -> serde_json::Result<[String; 3]> {
    let [first, second] = HELPER.map(str::to_owned);
    Ok([first, second, serde_json::to_string(role)?])
}

/// Describes the end of a process: its exit status or signal.
pub(crate) fn describe_exit(status: ExitStatus) -> String {
    use std::os::unix::process::ExitStatusExt;
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit status {code}"),
        (None, Some(signal)) => match nix::sys::signal::Signal::try_from(signal) {
            Ok(signal) => format!("signal {signal}"),
            Err(_) => format!("signal {signal}"),
        },
        (None, None) => status.to_string(),
    }
}

/// Parameters of a lab for its launcher and supervisor.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct LabSpec {
    /// Determined by the owner: a user namespace changes the user ID.
    pub(crate) dir: LabDir,
    /// Program that runs as `weft` in the lab.
    pub(crate) exe: PathBuf,
    pub(crate) hosts: usize,
    pub(crate) mtu: u32,
    /// Directory for the agents' state; without one, the state is in memory.
    pub(crate) state: Option<PathBuf>,
}
