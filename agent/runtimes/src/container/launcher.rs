//! Executes the command of a container: the last process before `exec`.
//!
//! The death signal and the signal mask must be set between fork and exec. That cannot be done safely in a
//! forked copy of another process, so the launcher is a separate program start.

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitCode, Stdio};

use clap::Args;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use nix::unistd::{close, getppid, pipe};

use super::error::RunError;
use super::program::ProgramError;
use super::signals::Signals;

/// Maximum length of an error report. Kernel messages are short, but a program's name may be long.
const MAX_REPORT_BYTES: u64 = 64 << 10;

/// Command line of the launcher.
#[derive(Debug, Args)]
pub(super) struct LaunchArgs {
    /// ID of the expected parent process.
    #[arg(long)]
    parent: i32,
    /// Descriptor of a pipe for the error report. It stays empty if the command starts.
    #[arg(long)]
    report: RawFd,
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// Standard streams of a command.
#[derive(Debug)]
pub(super) enum Streams {
    /// The streams of the supervisor.
    Inherited,
    /// No input; standard output and standard error go to this pipe.
    Piped(OwnedFd),
}

/// Starts `command` and returns its process after a successful `exec`. The command is killed when the calling
/// thread ends.
pub(super) fn start(command: &[OsString], streams: Streams) -> Result<Child, RunError> {
    let failed = |error: io::Error| RunError::system("cannot start the command", error);
    let program = command.first().cloned().unwrap_or_default();
    // The pipe must be inheritable, unlike pipes of the standard library. Only the read end is close-on-exec.
    let (reader, writer) = pipe().map_err(|errno| failed(errno.into()))?;
    fcntl(&reader, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC)).map_err(|errno| failed(errno.into()))?;
    let mut launcher = Command::new("/proc/self/exe");
    launcher
        .arg0("weft")
        .args(["internal", "container", "launch"])
        .arg(format!("--parent={}", std::process::id()))
        .arg(format!("--report={}", writer.as_raw_fd()))
        .arg("--")
        .args(command);
    if let Streams::Piped(output) = streams {
        let error_output = output.try_clone().map_err(failed)?;
        launcher
            .stdin(Stdio::null())
            .stdout(output)
            .stderr(error_output);
    }
    let child = launcher.spawn().map_err(failed)?;
    drop(writer);
    let mut report = String::new();
    File::from(reader)
        .take(MAX_REPORT_BYTES)
        .read_to_string(&mut report)
        .map_err(failed)?;
    // A successful `exec` closes the pipe without data.
    match report.trim().parse() {
        Ok(errno) => Err(ProgramError::new(&program, io::Error::from_raw_os_error(errno)).into()),
        Err(_) if report.is_empty() => Ok(child),
        Err(_) => Err(failed(io::Error::other(report))),
    }
}

/// Runs the launcher: executes the command, or reports the error and exits.
pub(super) fn launch(args: &LaunchArgs) -> ExitCode {
    // Reopened with close-on-exec, so that it closes when the command starts.
    let report = OpenOptions::new()
        .write(true)
        .open(format!("/proc/self/fd/{}", args.report));
    let _ = close(args.report);
    let error = become_command(args);
    let message = match error.raw_os_error() {
        Some(errno) => errno.to_string(),
        None => error.to_string(),
    };
    if let Ok(mut report) = report {
        let _ = report.write_all(message.as_bytes());
    }
    ExitCode::FAILURE
}

fn become_command(args: &LaunchArgs) -> io::Error {
    let prepare = || -> io::Result<()> {
        set_pdeathsig(Signal::SIGKILL)?;
        // If the parent died before the death signal was requested, no signal arrives.
        if getppid().as_raw() != args.parent {
            return Err(io::Error::other("the supervisor process has ended"));
        }
        Signals::unblock_all()
    };
    if let Err(error) = prepare() {
        return error;
    }
    match args.command.split_first() {
        Some((program, arguments)) => Command::new(program).args(arguments).exec(),
        None => io::ErrorKind::NotFound.into(),
    }
}
