//! Sockets and lock of the data-plane processes in the agent's run directory.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};
use weft_base::files::{remove, replace_with};
use weft_base::lock;

/// Symbolic link to the socket of the current process.
const CURRENT: &str = "dataplane.sock";
/// Each process listens on `dataplane-<pid>.sock`.
const PREFIX: &str = "dataplane-";
const SUFFIX: &str = ".sock";
/// Held during a takeover.
const LOCK: &str = "dataplane.lock";
/// Permissions of a socket: only the same user may connect.
const MODE: u32 = 0o600;
/// Maximum number of sockets listed.
const SOCKETS_MAX: usize = 64;

/// Paths in one run directory.
#[derive(Clone, Debug)]
pub struct DataplanePaths {
    dir: PathBuf,
}

impl DataplanePaths {
    /// Names of the files that may remain after the last process.
    pub const FILES: [&str; 2] = [LOCK, CURRENT];

    /// Returns the paths in a run directory.
    pub fn new(run_dir: &Path) -> Self {
        let dir = run_dir.to_owned();
        Self { dir }
    }

    /// Returns that directory.
    pub fn run_dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the link to the current process's socket, which may not exist.
    pub fn current(&self) -> PathBuf {
        self.dir.join(CURRENT)
    }

    /// Returns the socket path of a process.
    pub fn of(&self, pid: u32) -> PathBuf {
        self.dir.join(format!("{PREFIX}{pid}{SUFFIX}"))
    }

    /// Returns the sockets of all processes, including stale ones.
    pub fn all(&self) -> Vec<PathBuf> {
        let is_ours = |path: &PathBuf| {
            let name = path.file_name().and_then(|name| name.to_str());
            let pid = name.and_then(|name| name.strip_prefix(PREFIX)?.strip_suffix(SUFFIX));
            pid.is_some_and(|pid| pid.parse::<u32>().is_ok())
        };
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let paths = entries.map(|entry| entry.path()).filter(is_ours);
        paths.take(SOCKETS_MAX).collect()
    }

    /// Waits for the takeover lock.
    pub(super) fn lock(&self) -> io::Result<Flock<File>> {
        let file = lock::open(&self.dir.join(LOCK))?;
        Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, errno)| errno.into())
    }

    /// Listens on this process's socket.
    pub(super) fn listen(&self) -> io::Result<UnixListener> {
        let path = self.of(std::process::id());
        // Left by an earlier process with the same ID.
        remove(&path)?;
        let listener = UnixListener::bind(&path)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(MODE))?;
        listener.set_nonblocking(true)?;
        Ok(listener)
    }

    /// Makes this process the current one.
    pub(super) fn make_current(&self) -> io::Result<()> {
        let new = self.dir.join(format!("{CURRENT}.new"));
        let own = self.of(std::process::id());
        replace_with(&self.current(), &new, |new| {
            symlink(own.file_name().unwrap_or_default(), new)
        })
    }

    /// Removes this process's files. The caller must hold the lock.
    pub(super) fn leave(&self) -> io::Result<()> {
        let own = self.of(std::process::id());
        let leads = fs::read_link(self.current()).ok();
        if leads.as_deref().map(Path::as_os_str) == own.file_name() {
            remove(&self.current())?;
        }
        remove(&own).map(drop)
    }

    /// Removes the socket of a process that has ended.
    pub fn forget(path: &Path) {
        // If this fails, the next check finds the socket again.
        let _ = fs::remove_file(path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn current_link_names_active_process() {
        let dir = tempfile::tempdir().unwrap();
        let place = DataplanePaths::new(dir.path());
        assert!(place.all().is_empty());
        let listener = place.listen().unwrap();
        let own = place.of(std::process::id());
        assert_eq!(place.all(), std::slice::from_ref(&own));
        assert_eq!(
            fs::metadata(&own).unwrap().permissions().mode() & 0o777,
            MODE
        );
        place.make_current().unwrap();
        std::os::unix::net::UnixStream::connect(place.current()).unwrap();
        drop(listener);
        // A later process with the same ID can start.
        let _listener = place.listen().unwrap();
        place.leave().unwrap();
        assert!(fs::symlink_metadata(place.current()).is_err());
        assert!(place.all().is_empty());
    }

    #[test]
    fn link_to_other_process_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let place = DataplanePaths::new(dir.path());
        symlink("dataplane-1.sock", place.current()).unwrap();
        let _listener = place.listen().unwrap();
        place.leave().unwrap();
        assert!(fs::symlink_metadata(place.current()).is_ok());
    }
}
