//! Tells whether a connection to Docker's socket would start Docker.
//!
//! systemd keeps the socket open while the service is stopped, and starts the service for the next client. That
//! includes a client who connects while dockerd is still stopping its containers, so a running dockerd is not enough:
//! it must hold the socket.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use nix::unistd::{SysconfVar, sysconf};
use weft_base::mutex::lock;

/// Flags of a listening socket in `/proc/net/unix` (`__SO_ACCEPTCON`).
const LISTENING: &str = "00010000";

/// The listening end of Docker's socket.
#[derive(Debug)]
pub(super) struct Listener {
    socket: PathBuf,
    /// The descriptor below `/proc` by which dockerd last held the socket, and the target of that link.
    held: Mutex<Option<(PathBuf, PathBuf)>>,
}

impl Listener {
    pub(super) fn new(socket: PathBuf) -> Self {
        Self {
            socket,
            held: Mutex::default(),
        }
    }

    /// Whether a connection cannot start Docker: dockerd holds the socket, or systemd does not.
    pub(super) async fn is_served(self: &Arc<Self>) -> bool {
        if !self.socket.exists() {
            return true;
        }
        let this = self.clone();
        let served = tokio::task::spawn_blocking(move || this.look(Path::new("/proc")));
        served.await.unwrap_or(false)
    }

    /// Returns the directory in `/proc` of the dockerd that has last held the socket.
    pub(super) fn process(&self) -> Option<PathBuf> {
        let (link, _) = lock(&self.held).clone()?;
        link.ancestors().nth(2).map(Path::to_owned)
    }

    /// Returns the start of the dockerd that has last held the socket.
    pub(super) fn holder_since(&self) -> Option<SystemTime> {
        let process = self.process()?;
        let stat = fs::read_to_string(process.join("stat")).ok()?;
        // Field 22 of proc_pid_stat(5), in ticks since the boot. The second one may have spaces.
        let ticks: f64 = stat.rsplit_once(") ")?.1.split(' ').nth(19)?.parse().ok()?;
        let uptime = fs::read_to_string(process.with_file_name("uptime")).ok()?;
        let uptime: f64 = uptime.split(' ').next()?.parse().ok()?;
        let age = uptime - ticks / sysconf(SysconfVar::CLK_TCK).ok()?? as f64;
        SystemTime::now().checked_sub(Duration::try_from_secs_f64(age).ok()?)
    }

    fn look(&self, proc: &Path) -> bool {
        let mut held = lock(&self.held);
        if held
            .as_ref()
            .is_some_and(|(link, target)| leads_to(link, target))
        {
            return true;
        }
        let Some(target) = self.link_target(proc) else {
            return true;
        };
        *held = holder(proc, &target, |name| name == "dockerd").map(|link| (link, target.clone()));
        held.is_some() || holder(proc, &target, |name| name.starts_with("systemd")).is_none()
    }

    /// Returns how descriptors of the listening socket appear below `/proc`.
    fn link_target(&self, proc: &Path) -> Option<PathBuf> {
        let socket = fs::canonicalize(&self.socket).ok()?;
        let table = fs::read(proc.join("net/unix")).ok()?;
        String::from_utf8_lossy(&table).lines().find_map(|line| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let [_, _, _, LISTENING, _, _, inode, path] = fields[..] else {
                return None;
            };
            // Other paths may be on file systems that do not respond.
            let is_wanted = Path::new(path).file_name() == socket.file_name()
                && fs::canonicalize(path).is_ok_and(|path| path == socket);
            is_wanted.then(|| format!("socket:[{inode}]").into())
        })
    }
}

/// Finds a descriptor with this target among the processes with an accepted name.
fn holder(proc: &Path, target: &Path, is_named: impl Fn(&str) -> bool) -> Option<PathBuf> {
    let entries = |dir: &Path| {
        fs::read_dir(dir)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
    };
    let is_wanted = |process: &PathBuf| {
        fs::read_to_string(process.join("comm")).is_ok_and(|name| is_named(name.trim_end()))
    };
    let mut links = entries(proc)
        .filter(is_wanted)
        .flat_map(|process| entries(&process.join("fd")));
    links.find(|link| leads_to(link, target))
}

fn leads_to(link: &Path, target: &Path) -> bool {
    fs::read_link(link).is_ok_and(|found| found == target)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn socket_of_systemd_alone_is_not_served() {
        let dir = tempfile::tempdir().unwrap();
        let (proc, socket) = (dir.path(), dir.path().join("docker.sock"));
        fs::write(&socket, "").unwrap();
        fs::create_dir(proc.join("net")).unwrap();
        let line = format!(
            "0: 00000002 00000000 00010000 0001 01 77 {}",
            socket.display()
        );
        fs::write(proc.join("net/unix"), line).unwrap();
        let hold = |pid: &str, name: &str| {
            let link = proc.join(pid).join("fd/3");
            fs::create_dir_all(link.parent().unwrap()).unwrap();
            fs::write(proc.join(pid).join("comm"), format!("{name}\n")).unwrap();
            symlink("socket:[77]", &link).unwrap();
            link
        };
        let listener = Listener::new(socket);
        assert!(listener.look(proc), "an unknown program serves it");
        hold("1", "systemd");
        assert!(!listener.look(proc));
        let of_docker = hold("900", "dockerd");
        assert!(listener.look(proc));
        // dockerd closes the socket first, and stops its containers afterwards.
        fs::remove_file(of_docker).unwrap();
        assert!(!listener.look(proc));
    }
}
