//! The process that the user starts with `weft run`: starts the shim, then waits for the command or, with
//! `--detach`, returns the endpoints.

use std::ffi::OsString;
use std::io::{BufRead, BufReader};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use weft_api::client::Client;
use weft_api::exit::CliError;
use weft_api::types::{AttachRequest, Endpoint, Port};

use super::directory;
use super::error::RunError;
use super::shim::ShimReport;
use super::signals::Signals;

/// Paths of the agent's socket and run directory.
#[derive(Clone, Copy, Debug)]
pub(super) struct AgentLocation<'a> {
    pub(super) socket: &'a Path,
    pub(super) run_dir: &'a Path,
}

/// Runs a command in a new container with these endpoints, and returns its exit status.
pub fn run(
    client: &Client,
    requests: &[AttachRequest],
    command: &[OsString],
) -> Result<u8, RunError> {
    let agent = super::place(client);
    wait_for_shim(
        shim_command(agent, requests, command, Some(std::process::id()))?,
        agent,
    )
}

/// Starts a container like [`run()`], but in the background. Returns its endpoints.
pub fn start(
    client: &Client,
    requests: &[AttachRequest],
    command: &[OsString],
) -> Result<Vec<Endpoint>, RunError> {
    start_detached(shim_command(super::place(client), requests, command, None)?)
}

/// The shim ends with the process `starter`.
fn shim_command(
    agent: AgentLocation<'_>,
    requests: &[AttachRequest],
    command: &[OsString],
    starter: Option<u32>,
) -> Result<Command, RunError> {
    let mut shim = Command::new("/proc/self/exe");
    shim.arg0("weft").args(["internal", "container", "shim"]);
    shim.arg("--socket").arg(agent.socket);
    shim.arg("--run-dir").arg(agent.run_dir);
    shim.args(starter.map(|pid| format!("--starter={pid}")));
    for request in requests {
        let text = serde_json::to_string(request)
            .map_err(|error| RunError::system("cannot encode the request", error))?;
        shim.arg(format!("--attach={text}"));
    }
    shim.arg("--").args(command);
    Ok(shim)
}

fn start_detached(mut shim: Command) -> Result<Vec<Endpoint>, RunError> {
    let no_shim = |error| RunError::system("cannot start the supervisor process", error);
    let mut child = shim
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(no_shim)?;
    let mut line = String::new();
    if let Some(output) = child.stdout.take() {
        BufReader::new(output)
            .read_line(&mut line)
            .map_err(no_shim)?;
    }
    match weft_base::json::parse(&line) {
        Ok(ShimReport::Started(endpoints)) => Ok(endpoints),
        Ok(ShimReport::Failed(failure)) => {
            // The process cleans up before it exits.
            let _ = child.wait();
            Err(RunError::Reported(failure))
        }
        Err(_) => Err(ended_early(child.wait().map_err(no_shim)?)),
    }
}

/// Prints warnings about the published ports.
pub fn warn(endpoints: &[Endpoint]) {
    let warnings = endpoints.iter().flat_map(|endpoint| &endpoint.warnings);
    warnings.for_each(|warning| weft_base::terminal::warn(&warning.to_string()));
}

/// Formats a port as accepted by `--publish`.
pub fn format_port(port: &Port) -> String {
    format!("{}:{}/{}", port.published, port.target, port.protocol)
}

/// Waits for the command and forwards signals from other processes. Signals from a terminal, such as Ctrl-C,
/// reach the command directly, because it is in the same process group; forwarding them would deliver them
/// twice.
fn wait_for_shim(mut shim: Command, agent: AgentLocation<'_>) -> Result<u8, RunError> {
    let failed = |error| RunError::system("cannot supervise the command", error);
    // Block signals before the start, so that the shim inherits the mask and no signal is lost.
    let signals = Signals::block().map_err(failed)?;
    let mut child = shim.spawn().map_err(failed)?;
    let shim_pid = Pid::from_raw(i32::try_from(child.id()).unwrap_or(i32::MAX));
    let status = loop {
        let arrival = signals.wait().map_err(failed)?;
        if let Some(status) = ended(&mut child, arrival.signal).map_err(failed)? {
            break status;
        }
        let from_elsewhere = !arrival.by_kernel && arrival.sender != shim_pid;
        if arrival.signal != Signal::SIGCHLD && from_elsewhere {
            let _ = kill(shim_pid, arrival.signal);
        }
    };
    match status.code().and_then(|code| u8::try_from(code).ok()) {
        Some(code) => Ok(code),
        None => {
            clean_up_after(shim_pid, agent);
            Err(ended_early(status))
        }
    }
}

/// Cleans up after a killed shim. If anything fails here, the agent and the next `weft run` clean up.
fn clean_up_after(shim: Pid, agent: AgentLocation<'_>) {
    let _ = directory::sweep_run_dir(agent.run_dir);
    let Ok(runtime) = super::runtime() else {
        return;
    };
    let _ = runtime.block_on(async {
        let client = Client::new(agent.socket);
        let node = client.status().await?.node;
        let netns = super::netns_of(shim.as_raw());
        for endpoint in client.endpoints().await? {
            if node.as_ref() == Some(&endpoint.node_id) && Path::new(&endpoint.netns) == netns {
                client.detach(&endpoint.id, true).await?;
            }
        }
        Ok::<(), CliError>(())
    });
}

fn ended(child: &mut Child, signal: Signal) -> std::io::Result<Option<ExitStatus>> {
    if signal == Signal::SIGCHLD {
        child.try_wait()
    } else {
        Ok(None)
    }
}

fn ended_early(status: ExitStatus) -> RunError {
    let how = match status.signal() {
        Some(number) => format!("its supervisor process was killed by signal {number}"),
        None => format!("its supervisor process ended ({status})"),
    };
    RunError::system("the command was killed", std::io::Error::other(how))
}
