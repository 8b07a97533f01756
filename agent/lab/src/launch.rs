//! The launcher: creates the lab's namespaces, waits for the supervisor and cleans up after it.

use std::fs;
use std::io::{Read, Write};
use std::process::{ExitCode, Stdio};

use anyhow::{Context, bail};
use nix::errno::Errno;
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{getegid, geteuid, setsid};

use crate::helper::{HelperTask, LabSpec, helper};

/// Output of the launcher once the lab's hosts are up.
pub(crate) const READY: &str = "ready\n";

/// Creates the namespaces, starts the supervisor as process 1 of the lab and waits for it.
///
/// Standard input is a pipe from the lab's owner. When it closes, the lab ends, unless the owner has released
/// the lab. Standard output carries [`READY`] or a one-line error; standard error is the lab's locked log.
pub(crate) fn run(spec: &LabSpec) -> anyhow::Result<ExitCode> {
    let ended = supervise(spec);
    if let Err(error) = &ended {
        // The owner may have exited; it needs no error then.
        let _ = write!(std::io::stdout(), "{error:#}");
    }
    // However the supervisor ended, all processes in its namespaces ended with it.
    spec.dir.remove()?;
    Ok(ExitCode::from(if ended?.success() { 0 } else { 1 }))
}

fn supervise(spec: &LabSpec) -> anyhow::Result<std::process::ExitStatus> {
    // Detach from the terminal: Ctrl-C is for the program that owns the lab.
    setsid().context("setsid")?;
    std::env::set_current_dir("/").context("cannot change the working directory to /")?;
    unshare_all()?;
    let mut supervisor = helper(&spec.exe, &HelperTask::Supervise(spec.clone()))?
        .stdin(Stdio::inherit())
        .stdout(Stdio::piped())
        .spawn()
        .with_context(|| format!("cannot run {}", spec.exe.display()))?;
    let mut report = String::new();
    if let Some(mut out) = supervisor.stdout.take() {
        out.read_to_string(&mut report)
            .context("cannot read the supervisor's output")?;
    }
    if report != READY {
        let status = supervisor.wait()?;
        if report.is_empty() {
            bail!(
                "the supervisor ended with {}",
                crate::helper::describe_exit(status)
            );
        }
        bail!("{report}");
    }
    // The supervisor detects the owner's exit itself.
    let _ = std::io::stdout().write_all(report.as_bytes());
    // The owner reads until this pipe closes.
    nix::unistd::dup2_stdout(fs::File::options().write(true).open("/dev/null")?)?;
    supervisor.wait().context("cannot wait for the supervisor")
}

/// Leaves the caller's namespaces; without privileges, through a new user namespace.
fn unshare_all() -> anyhow::Result<()> {
    let flags = CloneFlags::CLONE_NEWNS
        | CloneFlags::CLONE_NEWNET
        | CloneFlags::CLONE_NEWPID
        | CloneFlags::CLONE_NEWIPC
        | CloneFlags::CLONE_NEWUTS;
    let (uid, gid) = (geteuid(), getegid());
    if uid.is_root() {
        match unshare(flags) {
            Err(Errno::EPERM) => {}
            other => return other.context("cannot create namespaces"),
        }
    }
    let enter = || {
        unshare(flags | CloneFlags::CLONE_NEWUSER)?;
        // A process may map its own ID after it has given up setgroups(2) (user_namespaces(7)).
        fs::write("/proc/self/setgroups", "deny").context("cannot disable setgroups")?;
        fs::write("/proc/self/uid_map", format!("0 {uid} 1")).context("cannot map the user")?;
        fs::write("/proc/self/gid_map", format!("0 {gid} 1")).context("cannot map the group")
    };
    // Ubuntu's AppArmor permits the first step, and denies the later ones.
    enter().context(
        "cannot create a user namespace (run the command with sudo, or check the sysctls \
         kernel.apparmor_restrict_unprivileged_userns on Ubuntu, kernel.unprivileged_userns_clone and \
         user.max_user_namespaces)",
    )
}
