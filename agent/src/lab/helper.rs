//! Helper processes of a lab: the `weft` program with a hidden first argument.
//!
//! New single-threaded processes enter the namespaces after `exec`, never between `fork` and
//! `exec`, so nothing here needs `unsafe`.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode, ExitStatus};

use serde::{Deserialize, Serialize};
use weft_api::exit::CliError;

use super::enter::EnterSpec;
use super::holder::HoldSpec;
use super::launch::LabSpec;
use super::ping::PingSpec;
use super::web::{FetchSpec, PullSpec, ServeSpec};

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

/// Runs a helper process of a lab. The process must have a single thread.
pub fn internal(args: Vec<OsString>) -> Result<ExitCode, CliError> {
    let role = match args.as_slice() {
        [json] => json
            .to_str()
            .and_then(|json| weft_base::json::parse(json).ok()),
        _ => None,
    };
    let done = match role {
        None => return Err(CliError::usage("this command is internal to weft lab")),
        Some(HelperTask::Launch(spec)) => super::launch::run(&spec),
        Some(HelperTask::Supervise(spec)) => super::supervisor::run(spec),
        Some(HelperTask::Hold(spec)) => super::holder::run(&spec),
        Some(HelperTask::Enter(spec)) => super::enter::run(&spec),
        Some(HelperTask::Ping(spec)) => super::ping::run(&spec),
        Some(HelperTask::Serve(spec)) => super::web::serve(&spec),
        Some(HelperTask::Fetch(spec)) => super::web::fetch(&spec),
        Some(HelperTask::Pull(spec)) => super::web::pull(&spec),
        Some(HelperTask::LookUp(names)) => super::lookup::run(&names),
        Some(HelperTask::Watch) => super::watch::run(),
    };
    done.map_err(|error| CliError::failed(format!("lab: {error:#}")))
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
