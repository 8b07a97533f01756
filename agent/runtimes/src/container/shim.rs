//! Shim process: creates a container, supervises its command and cleans up afterwards.
//!
//! The shim runs in the container's namespaces and keeps them alive, so the agent finds the network namespace
//! at `/proc/PID/ns/net` of the shim for exactly as long as the command is supervised. It needs the agent
//! only to attach endpoints at the start and to detach them at the end.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::RawFd;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use nix::fcntl::OFlag;
use nix::sys::prctl::{set_child_subreaper, set_pdeathsig};
use nix::sys::signal::Signal;
use nix::unistd::{Pid, close, dup2_stderr, dup2_stdout, getppid, pipe2, setsid};
use serde::{Deserialize, Serialize};
use weft_api::client::Client;
use weft_api::types::{AttachRequest, Endpoint};
use weft_base::terminal::tell;

use super::endpoints::Endpoints;
use super::error::{Failure, RunError};
use super::fresh::OwnContainer;
use super::launcher::{self, Streams};
use super::output::Output;
use super::signals::{SignalStream, Signals};
use super::supervisor::ContainerSupervisor;
use super::{children, mounts, program};

/// The shim's command line.
#[derive(Debug, Args)]
pub(super) struct ShimArgs {
    /// The agent's socket.
    #[arg(long)]
    pub(super) socket: PathBuf,
    /// The agent's run directory.
    #[arg(long)]
    pub(super) run_dir: PathBuf,
    /// Process that waits for the command, and without which it ends; absent when detached.
    #[arg(long)]
    pub(super) starter: Option<i32>,
    /// [`AttachRequest`] as JSON, without the namespace; one for each network.
    #[arg(long, value_parser = parse_request)]
    pub(super) attach: Vec<AttachRequest>,
    #[arg(last = true, required = true)]
    pub(super) command: Vec<OsString>,
}

/// Report of a detached shim to `weft run`, as one line of JSON.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ShimReport {
    /// The command runs with these endpoints.
    Started(Vec<Endpoint>),
    /// The start failed, and everything was cleaned up.
    Failed(Failure),
}

/// Runs the shim process.
pub(super) fn shim(args: &ShimArgs) -> ExitCode {
    match supervise(args) {
        Ok(status) => ExitCode::from(status),
        Err(error) if args.starter.is_some() => {
            tell(&error.to_string());
            ExitCode::from(error.status())
        }
        Err(error) => {
            // If this fails, no process is left to receive the error.
            let _ = report(&ShimReport::Failed(error.failure()));
            ExitCode::from(error.status())
        }
    }
}

fn parse_request(text: &str) -> Result<AttachRequest, serde_json::Error> {
    weft_base::json::parse(text)
}

fn supervise(args: &ShimArgs) -> Result<u8, RunError> {
    let starter = args.starter.map(Pid::from_raw);
    let signals = become_supervisor(starter)
        .map_err(|error| RunError::system("cannot supervise the command", error))?;
    let first = args
        .command
        .first()
        .map(OsString::as_os_str)
        .unwrap_or_default();
    program::check(first, std::env::var_os("PATH").as_deref())?;
    let runtime = super::runtime()?;
    let client = Client::new(&args.socket);
    // Check for the agent before creating anything that would need a cleanup.
    runtime.block_on(client.status())?;
    let container = OwnContainer::enter_new(&args.run_dir)?;
    runtime.block_on(async {
        let signals = SignalStream::new(signals)
            .map_err(|error| RunError::system("cannot read signals", error))?;
        container.loopback_up().await?;
        let mut endpoints = Endpoints::new(client);
        let started = start(args, &container, &signals, &mut endpoints).await;
        let supervisor = match started {
            Ok((command, output)) => ContainerSupervisor::new(starter, command, output),
            Err(error) => {
                children::end_all().await;
                endpoints
                    .detach_all(&signals, true, container.directory())
                    .await;
                return Err(error);
            }
        };
        let ended = supervisor.run(&signals, &endpoints).await;
        let attended = starter.is_some();
        // The sender of the signal waits for this process. During a shutdown the agent may have stopped
        // already.
        let awaited = attended || ended.told_to_end;
        endpoints
            .detach_all(&signals, awaited, container.directory())
            .await;
        if let Some(id) = endpoints.first_id().filter(|_| !attended) {
            container.into_directory().remove_keeping_log(id);
        }
        Ok(ended.status)
    })
}

/// Ends this process together with its starter, or detaches it completely.
fn become_supervisor(starter: Option<Pid>) -> io::Result<Signals> {
    match starter {
        Some(starter) => {
            set_pdeathsig(Signal::SIGTERM)?;
            // A starter that died before the request sends no signal.
            if getppid() != starter {
                return Err(io::Error::other("`weft run` has ended"));
            }
        }
        None => {
            close_inherited()?;
            setsid()?;
            if let Err(error) = super::session::leave() {
                weft_base::terminal::warn(&format!(
                    "the container may end with this login session, whose control group it cannot leave \
                     ({error}); start it from a systemd unit instead"
                ));
            }
        }
    }
    set_child_subreaper(true)?;
    Signals::block()
}

/// Closes inherited descriptors, so that no reader waits for the end of a pipe that this process holds open
/// without using it. Call it before opening anything.
fn close_inherited() -> io::Result<()> {
    let mut open = Vec::new();
    for entry in std::fs::read_dir("/proc/self/fd")? {
        let number: Option<RawFd> = entry?
            .file_name()
            .to_str()
            .and_then(|name| name.parse().ok());
        open.extend(number.filter(|number| *number > 2));
    }
    for number in open {
        // The list includes the descriptor of the directory itself, which is already closed.
        let _ = close(number);
    }
    Ok(())
}

/// Attaches the endpoints, then starts the command, which finds its interfaces ready.
async fn start(
    args: &ShimArgs,
    container: &OwnContainer,
    signals: &SignalStream,
    endpoints: &mut Endpoints,
) -> Result<(children::SupervisedCommand, Option<Output>), RunError> {
    for request in &args.attach {
        let mut request = AttachRequest {
            netns: Some(container.netns()),
            ..request.clone()
        };
        if let Some(first) = endpoints.list().first().filter(|_| publishes(args)) {
            request.service.clone_from(&first.service);
        }
        endpoints.attach(&request, signals).await?;
    }
    if args.starter.is_some() && publishes(args) {
        super::run::warn(endpoints.list());
        endpoints.tell_chosen_ports(&args.attach).await;
    }
    container.name(&endpoints.hosts_entries())?;
    if let Some(first) = endpoints.list().first() {
        mounts::set_hostname(&first.name)?;
    }
    if args.starter.is_some() {
        let child = launcher::start(&args.command, Streams::Inherited)?;
        return Ok((children::SupervisedCommand::new(child), None));
    }
    let no_log = |error| RunError::system("cannot create the log", error);
    let (reader, writer) = pipe2(OFlag::O_CLOEXEC).map_err(|errno| no_log(errno.into()))?;
    let output = Output::new(reader, &container.directory().log()).map_err(no_log)?;
    let child = launcher::start(&args.command, Streams::Piped(writer))?;
    // Without `weft run`, no user knows about the container.
    report(&ShimReport::Started(endpoints.list().to_vec()))
        .and_then(|()| release_streams())
        .map_err(|error| RunError::system("`weft run` has ended", error))?;
    Ok((children::SupervisedCommand::new(child), Some(output)))
}

/// Whether the first endpoint creates a service, which the others must join.
fn publishes(args: &ShimArgs) -> bool {
    let first = args.attach.first();
    first.is_some_and(|request| request.publish.is_some())
}

fn report(report: &ShimReport) -> io::Result<()> {
    let mut line = serde_json::to_vec(report)?;
    line.push(b'\n');
    let mut stdout = io::stdout().lock();
    stdout.write_all(&line)?;
    stdout.flush()
}

/// Releases the terminal and the report's pipe.
fn release_streams() -> io::Result<()> {
    let null = File::options().write(true).open("/dev/null")?;
    dup2_stdout(&null)?;
    dup2_stderr(&null)?;
    // A directory that is in use cannot be unmounted.
    std::env::set_current_dir("/")
}
