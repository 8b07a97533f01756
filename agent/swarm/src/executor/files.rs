//! Keeps the secrets and configs of tasks on a tmpfs, with a directory for each task.
//!
//! `docker run --volumes-from` copies all mounts of a container, by the paths of their sources. A running container no
//! longer depends on these paths, so a file is at its source only while its task starts. At other times a dead socket is
//! there: nothing can open it, and archivers skip it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::stat::{Mode, SFlag, mknod};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use nix::sys::statvfs::FsFlags;
use tracing::warn;
use weft_base::files::make_dir;
use weft_base::mutex::lock;
use weft_host::config::Config;
use weft_model::TaskId;
use weft_tasks::spec::{ContainerSpec, FileTarget};
use weft_tasks::template::{Context, FileAccess};

use crate::feed::FileContent;

const DEFAULT_MODE: u32 = 0o444;
/// Extension of a file while it is not at the source of its mount.
const HIDDEN: &str = "hidden";

pub(super) fn directory(config: &Config, task: TaskId) -> PathBuf {
    config.task_files().join(task.to_string())
}

/// Returns the tasks that have a directory.
pub(super) fn list(config: &Config) -> Vec<TaskId> {
    let entries = fs::read_dir(config.task_files())
        .into_iter()
        .flatten()
        .flatten();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect()
}

pub(super) fn remove(config: &Config, task: TaskId) {
    match fs::remove_dir_all(directory(config, task)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            warn!(%task, %error, "cannot remove the files of a task")
        }
        _ => {}
    }
}

/// Moves the files in a task's directory to the sources of their mounts.
pub(super) fn expose(dir: &Path) -> io::Result<()> {
    for source in sources(dir)? {
        let hidden = source.with_extension(HIDDEN);
        if hidden.exists() {
            fs::rename(hidden, source)?;
        }
    }
    Ok(())
}

/// Moves the files in a task's directory away from the sources of their mounts. A running container keeps them.
pub(super) fn hide(dir: &Path) -> io::Result<()> {
    for source in sources(dir)? {
        if source.is_file() {
            fs::rename(&source, source.with_extension(HIDDEN))?;
        }
        // Docker needs every source to create a container, and for `docker cp`.
        if !source.exists() {
            mknod(&source, SFlag::S_IFSOCK, Mode::empty(), 0)?;
        }
    }
    Ok(())
}

/// Empties the files in the directory of a task that has ended.
pub(super) fn erase(dir: &Path) -> io::Result<()> {
    hide(dir)?;
    let mut all = sources(dir)?.into_iter();
    all.try_for_each(|source| fs::write(source.with_extension(HIDDEN), ""))
}

/// Returns the sources of a task's mounts; none if a reboot has removed its directory.
fn sources(dir: &Path) -> io::Result<BTreeSet<PathBuf>> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeSet::new()),
        entries => entries?
            .map(|entry| Ok(entry?.path().with_extension("")))
            .collect(),
    }
}

/// Writes the files of a task. `contents` are in the order of [`ContainerSpec::files`]. `root` has the host's user
/// and group IDs of the container's root.
pub(super) fn write(
    config: &Config,
    task: TaskId,
    spec: &ContainerSpec,
    context: &Context,
    contents: &[FileContent],
    root: (u32, u32),
) -> Result<(), String> {
    let dir = directory(config, task);
    remove(config, task);
    provide_tmpfs(&config.task_files())
        .and_then(|()| make_dir(&dir))
        .map_err(|error| format!("cannot create {} in memory: {error}", dir.display()))?;
    for (place, ((_, path, target), content)) in spec.files().zip(contents).enumerate() {
        let expanded = content.is_template.then(|| {
            with_files(context, spec, contents).expand(&String::from_utf8_lossy(&content.data.0))
        });
        let expanded = expanded
            .transpose()
            .map_err(|why| format!("{path}: {why}"))?;
        let data = expanded.as_ref().map_or(&*content.data.0, String::as_bytes);
        write_one(&dir.join(place.to_string()), data, target, root)
            .map_err(|error| format!("cannot provide {path}: {error}"))?;
    }
    hide(&dir).map_err(|error| format!("cannot hide the files in {}: {error}", dir.display()))
}

fn with_files(context: &Context, spec: &ContainerSpec, contents: &[FileContent]) -> Context {
    let mut values = BTreeMap::new();
    for (name, value) in spec
        .env
        .iter()
        .filter_map(|variable| variable.split_once('='))
    {
        values.insert(("env".to_owned(), name.to_owned()), value.to_owned());
    }
    for (place, ((_, _, target), content)) in spec.files().zip(contents).enumerate() {
        let function = if place < spec.secrets.len() {
            "secret"
        } else {
            "config"
        };
        values.insert(
            (function.to_owned(), target.name.clone()),
            String::from_utf8_lossy(&content.data.0).into_owned(),
        );
    }
    Context {
        files: FileAccess::Values(values),
        ..context.clone()
    }
}

fn write_one(path: &Path, data: &[u8], target: &FileTarget, root: (u32, u32)) -> io::Result<()> {
    fs::write(path, data)?;
    set_access(
        path,
        target.mode.unwrap_or(DEFAULT_MODE),
        on_host(&target.uid, root.0),
        on_host(&target.gid, root.1),
    )
}

/// Returns the host's number for a user or group of the container; by default for root.
fn on_host(id: &str, root: u32) -> Option<u32> {
    root.checked_add(id.parse().unwrap_or(0))
}

/// Sets the mode first, because the agent lacks `CAP_FOWNER`.
fn set_access(path: &Path, mode: u32, user: Option<u32>, group: Option<u32>) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(mode & 0o777))?;
    chown(path, user, group)
}

/// Makes a directory a tmpfs that permits execution. Debian and Ubuntu mount `/run` with `noexec`, which Docker passes
/// on to containers from version 25.
fn provide_tmpfs(dir: &Path) -> io::Result<()> {
    const NONE: Option<&str> = None;
    static MOUNTING: Mutex<()> = Mutex::new(());
    let _turn = lock(&MOUNTING);
    make_dir(dir)?;
    let (found, flags) = (statfs(dir)?, MsFlags::MS_NODEV | MsFlags::MS_NOSUID);
    if found.filesystem_type() != TMPFS_MAGIC {
        mount(Some("weft"), dir, Some("tmpfs"), flags, Some("mode=0700"))?;
    } else if found.flags().contains(FsFlags::ST_NOEXEC) {
        // A new tmpfs would hide the files of running tasks.
        mount(Some(dir), dir, NONE, MsFlags::MS_BIND, NONE)?;
        let flags = flags | MsFlags::MS_REMOUNT | MsFlags::MS_BIND;
        if let Err(error) = mount(NONE, dir, NONE, flags, NONE) {
            // A user namespace may not change the flag. Files that are only read still work.
            warn!(%error, "cannot make the configs and secrets of tasks executable");
            umount2(dir, MntFlags::MNT_DETACH)?;
        }
    }
    Ok(())
}

/// Returns a value that changes when the socket of tasks is created anew.
pub(super) fn socket_identity(config: &Config) -> String {
    fs::metadata(config.task_socket())
        .map_or(0, |socket| socket.ino())
        .to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_at_its_source_only_while_exposed() {
        let dir = tempfile::tempdir().unwrap();
        let source = dir.path().join("0");
        fs::write(&source, "secret").unwrap();
        let mounted = fs::File::open(&source).unwrap();
        for _ in 0..2 {
            hide(dir.path()).unwrap();
            assert!(source.exists() && fs::read(&source).is_err());
        }
        // The agent may end between the two steps of hiding.
        fs::remove_file(&source).unwrap();
        hide(dir.path()).unwrap();
        assert!(source.exists());
        for _ in 0..2 {
            expose(dir.path()).unwrap();
            assert_eq!(fs::read(&source).unwrap(), b"secret");
        }
        erase(dir.path()).unwrap();
        assert_eq!(mounted.metadata().unwrap().len(), 0);
    }
}
