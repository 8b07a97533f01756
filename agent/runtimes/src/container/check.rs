//! Supervises the command of a health check in an endpoint's namespace.
//!
//! The supervisor process ensures that no process of the command remains after the command has ended or timed
//! out, or after the agent has ended.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use clap::Args;
use nix::sched::{CloneFlags, setns};
use nix::sys::prctl::set_child_subreaper;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;
use weft_overlay::NetnsRef;

use super::children;
use super::error::RunError;
use super::exec::show_etc;
use super::launcher::{self, Streams};
use super::mounts;
use super::namespace::open_verified;
use super::program;
use super::signals::{SignalStream, Signals};
use super::supervision::SupervisionEvent;

/// Command line of the supervisor.
#[derive(Debug, Args)]
pub(super) struct CheckArgs {
    /// Run directory of the agent.
    #[arg(long)]
    run_dir: PathBuf,
    /// Path of the network namespace.
    #[arg(long)]
    netns: String,
    /// `st_dev` of the namespace file.
    #[arg(long)]
    device: u64,
    /// `st_ino` of the namespace file.
    #[arg(long)]
    inode: u64,
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// Returns the supervisor process for `command`. Closing its standard input, a pipe, ends all processes of
/// the command. It exits with status 0 if the command does; otherwise it writes the reason to its standard
/// output.
pub fn check_command(run_dir: &Path, netns: &NetnsRef, command: &[String]) -> Command {
    let mut supervisor = Command::new("/proc/self/exe");
    supervisor
        .arg0("weft")
        .args(["internal", "container", "check"])
        .arg("--run-dir")
        .arg(run_dir)
        .arg("--netns")
        .arg(&netns.path)
        .arg(format!("--device={}", netns.device))
        .arg(format!("--inode={}", netns.inode))
        .arg("--")
        .args(command);
    supervisor
}

/// Runs the supervisor.
pub(super) fn check(args: &CheckArgs) -> ExitCode {
    let reason = match supervise(args) {
        Ok(Some(SupervisionEvent::Exited(0))) => return ExitCode::SUCCESS,
        Ok(Some(SupervisionEvent::Exited(status))) => {
            format!("the command exited with status {status}")
        }
        Ok(Some(SupervisionEvent::Killed(signal))) => {
            format!("the command was killed by signal {signal}")
        }
        Ok(_) => "the command was killed".to_owned(),
        Err(error) => error.to_string(),
    };
    // If the agent no longer reads, the reason is not needed.
    let _ = writeln!(io::stdout(), "{reason}");
    ExitCode::FAILURE
}

/// Returns how the command ended; `None` if it was killed.
fn supervise(args: &CheckArgs) -> Result<Option<SupervisionEvent>, RunError> {
    let failed = |error| RunError::system("cannot supervise the command", error);
    set_child_subreaper(true).map_err(|errno| failed(errno.into()))?;
    let signals = Signals::block().map_err(failed)?;
    let program = args.command.first().map(OsString::as_os_str);
    program::check(
        program.unwrap_or_default(),
        std::env::var_os("PATH").as_deref(),
    )?;
    enter(args)?;
    super::runtime()?.block_on(async {
        let signals = SignalStream::new(signals).map_err(failed)?;
        let input = io::stdin().as_fd().try_clone_to_owned().map_err(failed)?;
        let agent = Receiver::from_owned_fd(input).map_err(failed)?;
        let null = File::options()
            .write(true)
            .open("/dev/null")
            .map_err(failed)?;
        let child = launcher::start(&args.command, Streams::Piped(null.into()))?;
        let mut command = children::SupervisedCommand::new(child);
        let ended = tokio::select! {
            ended = until_ended(&mut command, &signals) => Some(ended.map_err(failed)?),
            () = until_closed(agent) => None,
        };
        children::end_all().await;
        Ok(ended)
    })
}

/// Enters the endpoint's namespaces. The process must have a single thread.
fn enter(args: &CheckArgs) -> Result<(), RunError> {
    let namespace = open_verified(&args.netns, args.device, args.inode)?;
    setns(namespace, CloneFlags::CLONE_NEWNET)
        .map_err(|errno| RunError::system("cannot enter the endpoint's namespace", errno))?;
    mounts::unshare_mounts(false)?;
    show_etc(&args.run_dir, args.inode, &[])
}

async fn until_ended(
    command: &mut children::SupervisedCommand,
    signals: &SignalStream,
) -> io::Result<SupervisionEvent> {
    loop {
        let end = |event: &SupervisionEvent| {
            matches!(
                event,
                SupervisionEvent::Exited(_) | SupervisionEvent::Killed(_)
            )
        };
        if let Some(event) = command.changes().into_iter().find(end) {
            return Ok(event);
        }
        // Any signal may mean that the command has ended. Signals for the agent's terminal are not forwarded.
        signals.next().await?;
    }
}

async fn until_closed(mut pipe: Receiver) {
    let mut ignored = [0; 64];
    while pipe.read(&mut ignored).await.is_ok_and(|read| read > 0) {}
}
