//! Processes of a supervisor: the command, and those that it leaves behind.

use std::fs;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, ExitStatus};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid, waitpid};
use nix::unistd::Pid;
use tokio::time::{Instant, sleep, timeout_at};

use super::supervision::SupervisionEvent;

/// `SIGKILL` takes effect immediately, unless the kernel holds the process in a system call.
const KILL_LIMIT: Duration = Duration::from_secs(2);
const KILL_POLL: Duration = Duration::from_millis(2);

/// The supervised command.
#[derive(Debug)]
pub(super) struct SupervisedCommand {
    child: Child,
    pid: Pid,
}

impl SupervisedCommand {
    pub(super) fn new(child: Child) -> Self {
        let pid = Pid::from_raw(i32::try_from(child.id()).unwrap_or(i32::MAX));
        Self { child, pid }
    }

    /// Sends a signal to the command unless it has ended.
    pub(super) fn signal(&mut self, signal: Signal) {
        // The process has not been reaped, so its ID cannot have been reused.
        if matches!(self.child.try_wait(), Ok(None)) {
            let _ = kill(self.pid, signal);
        }
    }

    /// Returns the command's state changes since the last call, and reaps all ended processes.
    pub(super) fn changes(&mut self) -> Vec<SupervisionEvent> {
        let mut events = Vec::new();
        let stops = WaitPidFlag::WSTOPPED | WaitPidFlag::WCONTINUED | WaitPidFlag::WNOHANG;
        match waitid(Id::Pid(self.pid), stops) {
            Ok(WaitStatus::Stopped(..)) => events.push(SupervisionEvent::Stopped),
            Ok(WaitStatus::Continued(_)) => events.push(SupervisionEvent::Continued),
            _ => {}
        }
        if let Ok(Some(status)) = self.child.try_wait() {
            events.push(end_of(status));
        }
        for child in children() {
            if child != self.pid {
                let _ = waitpid(child, Some(WaitPidFlag::WNOHANG));
            }
        }
        events
    }
}

fn end_of(status: ExitStatus) -> SupervisionEvent {
    match status.signal() {
        Some(signal) => SupervisionEvent::Killed(signal),
        None => SupervisionEvent::Exited(status.code().unwrap_or(1)),
    }
}

/// Kills all remaining processes of a command. This process is their subreaper (prctl(2)), so orphans of
/// every generation become its children.
pub(super) async fn end_all() {
    let deadline = Instant::now() + KILL_LIMIT;
    let ending = async {
        loop {
            let children = children();
            if children.is_empty() {
                return;
            }
            for child in children {
                let _ = kill(child, Signal::SIGKILL);
                let _ = waitpid(child, Some(WaitPidFlag::WNOHANG));
            }
            sleep(KILL_POLL).await;
        }
    };
    let _ = timeout_at(deadline, ending).await;
}

/// Returns the children of this process, which has a single thread.
fn children() -> Vec<Pid> {
    let own = std::process::id();
    match fs::read_to_string(format!("/proc/self/task/{own}/children")) {
        Ok(list) => list
            .split_ascii_whitespace()
            .filter_map(|pid| pid.parse().ok().map(Pid::from_raw))
            .collect(),
        // The kernel lacks CONFIG_PROC_CHILDREN.
        Err(_) => children_of(own).unwrap_or_default(),
    }
}

fn children_of(parent: u32) -> io::Result<Vec<Pid>> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let name = entry?.file_name();
        let Some(pid) = name.to_str().and_then(|name| name.parse::<i32>().ok()) else {
            continue;
        };
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        if parent_in(&stat) == Some(parent) {
            found.push(Pid::from_raw(pid));
        }
    }
    Ok(found)
}

/// Parses the fourth field of `/proc/PID/stat`. The second field, in parentheses, may contain any character
/// (proc_pid_stat(5)).
fn parent_in(stat: &str) -> Option<u32> {
    let (_, rest) = stat.rsplit_once(')')?;
    rest.split_ascii_whitespace().nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parent_is_parsed_for_any_process_name() {
        assert_eq!(parent_in("12 (sh) S 7 12 12 0"), Some(7));
        assert_eq!(parent_in("12 (a) b) 9 (c) R 8 1"), Some(8));
        assert_eq!(parent_in("12"), None);
    }

    #[test]
    fn both_child_lookups_agree() {
        let mut child = std::process::Command::new("sleep")
            .arg("60")
            .spawn()
            .unwrap();
        let pid = Pid::from_raw(i32::try_from(child.id()).unwrap());
        let found = children_of(std::process::id()).unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(found.contains(&pid));
    }
}
