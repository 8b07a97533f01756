use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use weft_base::files;

/// Name of the directory inside the run directory.
const CONTAINERS: &str = "containers";
/// Name of the lock file next to it. The lock is exclusive while directories are removed or lack their own
/// lock, and shared while [`BindSource`] files are needed. Only root can open this file, so other users
/// cannot hold the lock.
const CONTAINERS_LOCK: &str = "containers.lock";
const LOCK: &str = "lock";
const PASSING_PREFIX: &str = ".passing-";
/// Number of logs kept from ended containers. Together with the size limit of a log, this bounds their use of
/// the run directory, which is in memory on most hosts.
const KEPT_LOGS: usize = 16;

/// Directory with the files of a running container: `<run-dir>/containers/<inode of its network namespace>`.
/// Dropping this value removes it. If the supervisor is killed, the next one removes it.
#[derive(Debug)]
pub(super) struct Directory {
    containers: PathBuf,
    path: PathBuf,
    // Held as long as the container runs.
    _lock: Flock<File>,
}

impl Directory {
    /// Creates the directory of the container whose network namespace has `inode`.
    ///
    /// # Errors
    /// If the run directory does not exist or is not writable.
    pub(super) fn create(run_dir: &Path, inode: u64) -> io::Result<Self> {
        let containers = directory_in(run_dir);
        let sweeping = lock_containers(run_dir, FlockArg::LockExclusive)?;
        files::make_dir(&containers)?;
        remove_stale(&containers)?;
        let path = directory_of(run_dir, inode);
        DirBuilder::new().mode(0o700).create(&path)?;
        let lock = File::create_new(path.join(LOCK))
            .and_then(|file| lock(file, FlockArg::LockExclusiveNonblock))
            .inspect_err(|_| {
                let _ = fs::remove_dir_all(&path);
            })?;
        drop(sweeping);
        Ok(Self {
            containers,
            path,
            _lock: lock,
        })
    }

    /// Returns the file that the container sees as `/etc/resolv.conf`.
    pub(super) fn resolv_conf(&self) -> PathBuf {
        resolv_conf_in(&self.path)
    }

    /// Returns the file that the container sees as `/etc/hosts`.
    pub(super) fn hosts(&self) -> PathBuf {
        hosts_in(&self.path)
    }

    /// Returns the log file of a detached command.
    pub(super) fn log(&self) -> PathBuf {
        self.path.join("log")
    }

    /// Whether the directory still exists.
    pub(super) fn exists(&self) -> bool {
        self.path.is_dir()
    }

    /// Removes everything except the log, which becomes `<run-dir>/containers/<name>.log`. Only the newest
    /// logs are kept.
    pub(super) fn remove_keeping_log(self, name: &str) {
        let kept = self.containers.join(name).with_extension("log");
        if fs::rename(self.log(), kept).is_ok() {
            let _ = prune_logs(&self.containers, KEPT_LOGS);
        }
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // The run directory itself may have been removed, for example by an uninstall.
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// Returns the directory with the files of all containers.
pub fn directory_in(run_dir: &Path) -> PathBuf {
    run_dir.join(CONTAINERS)
}

/// Returns the directory of the container with this namespace. It exists only for containers of `weft run`.
pub(super) fn directory_of(run_dir: &Path, inode: u64) -> PathBuf {
    directory_in(run_dir).join(inode.to_string())
}

/// Returns the file that a container sees as `/etc/resolv.conf`, given its directory.
pub(super) fn resolv_conf_in(directory: &Path) -> PathBuf {
    directory.join("resolv.conf")
}

/// Returns the file that a container sees as `/etc/hosts`, given its directory.
pub(super) fn hosts_in(directory: &Path) -> PathBuf {
    directory.join("hosts")
}

fn lock(file: File, how: FlockArg) -> io::Result<Flock<File>> {
    Flock::lock(file, how).map_err(|(_, errno)| errno.into())
}

/// Removes the files that killed supervisors left in the run directory.
pub(super) fn sweep_run_dir(run_dir: &Path) -> io::Result<()> {
    let _sweeping = lock_containers(run_dir, FlockArg::LockExclusive)?;
    remove_stale(&directory_in(run_dir))
}

/// Removes the logs of ended containers, and their directory if it is empty.
pub fn remove_files(run_dir: &Path) -> io::Result<()> {
    let containers = directory_in(run_dir);
    if containers.is_dir() {
        prune_logs(&containers, 0)?;
        // It has files of another program.
        let _ = fs::remove_dir(containers);
    }
    files::remove(&run_dir.join(CONTAINERS_LOCK)).map(drop)
}

/// Returns the number of running containers.
pub fn running(run_dir: &Path) -> io::Result<usize> {
    sweep_run_dir(run_dir)?;
    let entries = fs::read_dir(directory_in(run_dir))?.flatten();
    Ok(entries.filter(|entry| entry.path().is_dir()).count())
}

/// A temporary file in the run directory that can be the source of a bind mount and belongs to no container.
/// Dropping this value removes the file, but not its bind mounts.
#[derive(Debug)]
pub(super) struct BindSource {
    pub(super) path: PathBuf,
    // Prevents other processes from removing the file.
    _containers: Flock<File>,
}

impl BindSource {
    /// # Errors
    /// If the run directory does not exist or is not writable.
    pub(super) fn create(run_dir: &Path, name: &str) -> io::Result<Self> {
        let containers = directory_in(run_dir);
        let held = lock_containers(run_dir, FlockArg::LockShared)?;
        files::make_dir(&containers)?;
        let path = containers.join(format!("{PASSING_PREFIX}{}-{name}", std::process::id()));
        File::create(&path)?;
        Ok(Self {
            path,
            _containers: held,
        })
    }
}

impl Drop for BindSource {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

fn lock_containers(run_dir: &Path, how: FlockArg) -> io::Result<Flock<File>> {
    let file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .custom_flags(libc::O_NOFOLLOW)
        .open(run_dir.join(CONTAINERS_LOCK))?;
    lock(file, how)
}

/// Removes directories without a live supervisor, and temporary files. The caller must hold the lock.
fn remove_stale(containers: &Path) -> io::Result<()> {
    for entry in fs::read_dir(containers)? {
        let path = entry?.path();
        if !path.is_dir() {
            let passing = path.file_name().and_then(|name| name.to_str());
            if passing.is_some_and(|name| name.starts_with(PASSING_PREFIX)) {
                let _ = fs::remove_file(&path);
            }
            continue;
        }
        let held = match File::open(path.join(LOCK)) {
            Ok(file) => matches!(
                Flock::lock(file, FlockArg::LockExclusiveNonblock),
                Err((_, Errno::EWOULDBLOCK))
            ),
            Err(_) => false,
        };
        if !held {
            let _ = fs::remove_dir_all(&path);
        }
    }
    Ok(())
}

fn prune_logs(containers: &Path, kept: usize) -> io::Result<()> {
    let mut logs = Vec::new();
    for entry in fs::read_dir(containers)? {
        let entry = entry?;
        let path = entry.path();
        if path.extension().is_some_and(|extension| extension == "log") {
            logs.push((entry.metadata()?.modified()?, path));
        }
    }
    logs.sort();
    let surplus = logs.len().saturating_sub(kept);
    for (_, path) in logs.into_iter().take(surplus) {
        let _ = fs::remove_file(path);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn dropped_directory_is_removed() {
        let run_dir = tempfile::tempdir().unwrap();
        let directory = Directory::create(run_dir.path(), 7).unwrap();
        fs::write(directory.hosts(), "x").unwrap();
        assert!(directory.exists());
        drop(directory);
        assert!(!directory_of(run_dir.path(), 7).exists());
    }

    #[test]
    fn live_container_directory_is_exclusive() {
        let run_dir = tempfile::tempdir().unwrap();
        let first = Directory::create(run_dir.path(), 7).unwrap();
        let error = Directory::create(run_dir.path(), 7).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        assert!(first.exists());
    }

    #[test]
    fn holder_of_a_lock_is_a_supervisor() {
        let [used, unused] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let _living = Directory::create(used.path(), 1).unwrap();
        drop(Directory::create(unused.path(), 1).unwrap());
    }

    #[test]
    fn only_stale_directories_are_removed() {
        let run_dir = tempfile::tempdir().unwrap();
        let living = Directory::create(run_dir.path(), 1).unwrap();
        let dead = directory_of(run_dir.path(), 2);
        fs::create_dir(&dead).unwrap();
        fs::write(dead.join(LOCK), "").unwrap();
        let _new = Directory::create(run_dir.path(), 3).unwrap();
        assert!(living.exists());
        assert!(!dead.exists());
        assert_eq!(running(run_dir.path()).unwrap(), 2);
    }

    #[test]
    fn other_users_cannot_read_or_lock() {
        let run_dir = tempfile::tempdir().unwrap();
        // Created by an earlier version.
        let containers = run_dir.path().join(CONTAINERS);
        DirBuilder::new().mode(0o755).create(&containers).unwrap();
        let held = lock(File::open(&containers).unwrap(), FlockArg::LockExclusive).unwrap();
        let _directory = Directory::create(run_dir.path(), 1).unwrap();
        for path in [containers, run_dir.path().join(CONTAINERS_LOCK)] {
            let mode = fs::metadata(&path).unwrap().permissions().mode();
            assert_eq!(mode & 0o077, 0, "{}", path.display());
        }
        drop(held);
    }

    #[test]
    fn only_the_newest_logs_are_kept() {
        let run_dir = tempfile::tempdir().unwrap();
        for number in 0..KEPT_LOGS as u64 + 3 {
            let directory = Directory::create(run_dir.path(), number).unwrap();
            fs::write(directory.log(), "x").unwrap();
            directory.remove_keeping_log(&format!("endpoint{number}"));
        }
        let left = fs::read_dir(run_dir.path().join(CONTAINERS)).unwrap();
        assert_eq!(left.count(), KEPT_LOGS);
    }

    #[test]
    fn missing_run_directory_is_not_created() {
        let run_dir = tempfile::tempdir().unwrap();
        let missing = run_dir.path().join("missing");
        assert!(Directory::create(&missing, 1).is_err());
        assert!(!missing.exists());
    }
}
