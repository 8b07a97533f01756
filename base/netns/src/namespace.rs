use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::thread;

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::statfs::{NSFS_MAGIC, statfs};
use nix::unistd::{getpid, gettid};
use thiserror::Error;

/// Namespace of the thread that opens this path (proc(5)).
const THIS_THREAD: &str = "/proc/thread-self/ns/net";

/// Limit for stacked mounts on one file; more mean that another program keeps mounting there.
const STACKED_MOUNTS_MAX: usize = 16;

/// An open network namespace. The namespace lives at least as long as this value.
#[derive(Debug)]
pub struct Netns {
    file: File,
    identity: NamespaceIdentity,
}

/// Identifies a network namespace uniquely while it exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NamespaceIdentity {
    /// `st_dev` of the namespace file.
    pub device: u64,
    /// `st_ino` of the namespace file.
    pub inode: u64,
}

/// A file in a directory of namespaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamespaceFile {
    /// File name.
    pub name: String,
    /// Type of the file.
    pub state: EntryState,
}

/// State of a path that should be a namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum EntryState {
    /// The file does not exist.
    #[default]
    Absent,
    /// A file without a mounted namespace, left by a crash or a reboot.
    Stale,
    /// A namespace.
    Namespace,
}

/// A namespace operation that failed.
#[derive(Debug, Error)]
pub enum NetnsError {
    /// The path cannot be opened.
    #[error("cannot open network namespace {}: {source}", path.display())]
    Open {
        /// The path.
        path: PathBuf,
        /// Cause of the failure.
        source: io::Error,
    },
    /// The path is not a network namespace.
    #[error(
        "{} is not a network namespace; use /proc/PID/ns/net or a file on which a namespace is \
         mounted",
        path.display()
    )]
    NotANamespace {
        /// The path.
        path: PathBuf,
    },
    /// The path already is a namespace, so none can be created there.
    #[error("{} is already a network namespace", path.display())]
    Exists {
        /// The path.
        path: PathBuf,
    },
    /// Creating or removing a namespace failed.
    #[error("cannot {doing} for network namespace {}: {source}", path.display())]
    Step {
        /// The failed step.
        doing: &'static str,
        /// Path of the namespace.
        path: PathBuf,
        /// Cause of the failure.
        source: io::Error,
    },
    /// The namespace cannot be entered.
    #[error("cannot enter network namespace: {source}")]
    Enter {
        /// Cause of the failure.
        source: io::Error,
    },
    /// An operation inside the namespace failed.
    #[error("cannot {doing}: {source}")]
    Inside {
        /// The failed operation.
        doing: String,
        /// Cause of the failure.
        source: io::Error,
    },
}

impl Netns {
    /// Opens the namespace at `path`, which may be `/proc/PID/ns/net` or a bind mount.
    ///
    /// # Errors
    /// If the path does not exist, cannot be opened, or is not a network namespace.
    pub fn open(path: &Path) -> Result<Self, NetnsError> {
        let failed = |source| NetnsError::Open {
            path: path.to_owned(),
            source,
        };
        let file = File::open(path).map_err(failed)?;
        let kind = nix::sys::statfs::fstatfs(&file).map_err(|e| failed(e.into()))?;
        if kind.filesystem_type() != NSFS_MAGIC {
            return Err(NetnsError::NotANamespace {
                path: path.to_owned(),
            });
        }
        let metadata = file.metadata().map_err(failed)?;
        Ok(Self {
            file,
            identity: NamespaceIdentity {
                device: metadata.dev(),
                inode: metadata.ino(),
            },
        })
    }

    /// Opens the namespace of the calling thread.
    ///
    /// # Errors
    /// If `/proc` is not mounted or belongs to another PID namespace.
    pub fn current() -> Result<Self, NetnsError> {
        Self::open(Path::new(THIS_THREAD))
    }

    /// Creates an unnamed namespace, which ends with its last user.
    ///
    /// # Errors
    /// If this process may not create one (requires CAP_SYS_ADMIN in its user namespace).
    pub fn anonymous() -> Result<Self, NetnsError> {
        on_helper_thread(|| {
            enter_new(Path::new("(unnamed)"))?;
            Self::current()
        })
    }

    /// Returns the identity of this namespace.
    pub fn identity(&self) -> NamespaceIdentity {
        self.identity
    }

    /// Runs `work` on a separate thread inside this namespace, and waits for it. The caller's thread does not
    /// change its namespace.
    ///
    /// `/proc/sys/net` shows the namespace of the accessing thread, so `work` can read and write sysctls.
    /// `/proc/net` refers to the whole process instead (it links to `/proc/self/net`): use
    /// `/proc/thread-self/net`.
    ///
    /// # Errors
    /// If the namespace cannot be entered (requires CAP_SYS_ADMIN in the user namespace that owns it).
    pub fn run<R: Send>(&self, work: impl FnOnce() -> R + Send) -> Result<R, NetnsError> {
        on_helper_thread(|| {
            self.enter()?;
            Ok(work())
        })
    }

    /// Like [`Netns::run`], but on the calling thread if it can return to its namespace: a new thread costs more
    /// than a few system calls. `work` must not start threads or tasks, which would stay in this namespace.
    ///
    /// # Errors
    /// As [`Netns::run`].
    pub fn visit<R: Send>(&self, work: impl FnOnce() -> R + Send) -> Result<R, NetnsError> {
        let Some(_home) = HomeNamespace::open() else {
            return self.run(work);
        };
        self.enter()?;
        Ok(work())
    }

    fn enter(&self) -> Result<(), NetnsError> {
        setns(&self.file, CloneFlags::CLONE_NEWNET)
            .map_err(|e| NetnsError::Enter { source: e.into() })
    }
}

/// Returns the calling thread to its namespace when dropped.
struct HomeNamespace(File);

impl HomeNamespace {
    /// Returns `None` if the thread must stay: it lacks the permission to return, or it is the main thread, whose
    /// namespace `/proc/PID` shows as that of the process.
    fn open() -> Option<Self> {
        if gettid() == getpid() {
            return None;
        }
        let file = File::open(THIS_THREAD).ok()?;
        setns(&file, CloneFlags::CLONE_NEWNET).ok()?;
        Some(Self(file))
    }
}

impl Drop for HomeNamespace {
    fn drop(&mut self) {
        if let Err(error) = setns(&self.0, CloneFlags::CLONE_NEWNET) {
            // The thread would open the host's sockets in a container.
            tracing::error!(%error, "cannot leave a network namespace");
            std::process::abort();
        }
    }
}

impl AsFd for Netns {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// Creates a namespace and keeps it alive with a bind mount on the file at `path`. Creates the file if it is
/// missing.
///
/// The mount is created in this process's mount namespace and propagates like its file system: on a shared
/// `/run`, other mount namespaces see it appear and disappear. Copies in other mount namespaces do not
/// survive [`delete`], which removes the underlying file.
///
/// # Errors
/// If a namespace exists at `path`, or a step fails; at most an empty file remains then.
pub fn create(path: &Path) -> Result<Netns, NetnsError> {
    if entry_state(path)? == EntryState::Namespace {
        return Err(NetnsError::Exists {
            path: path.to_owned(),
        });
    }
    let step = |doing| {
        move |source| NetnsError::Step {
            doing,
            path: path.to_owned(),
            source,
        }
    };
    OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(0o600)
        .open(path)
        .map_err(step("create the file"))?;
    on_helper_thread(|| {
        enter_new(path)?;
        mount(
            Some(THIS_THREAD),
            path,
            None::<&str>,
            MsFlags::MS_BIND,
            None::<&str>,
        )
        .map_err(|e| step("mount the file")(e.into()))
    })?;
    Netns::open(path)
}

/// Removes the name of a namespace in any state; the namespace ends with its last user. Succeeds if there is
/// none.
///
/// # Errors
/// If the mount or the file cannot be removed.
pub fn delete(path: &Path) -> Result<(), NetnsError> {
    let step = |doing, source| NetnsError::Step {
        doing,
        path: path.to_owned(),
        source,
    };
    for _ in 0..STACKED_MOUNTS_MAX {
        match umount2(path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
            Ok(()) => {}
            // No longer a mount point, or no such file.
            Err(Errno::EINVAL | Errno::ENOENT) => break,
            Err(e) => return Err(step("unmount the file", e.into())),
        }
    }
    match fs::remove_file(path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(step("remove the file", e)),
        _ => Ok(()),
    }
}

/// Returns the state of the file at `path`.
///
/// # Errors
/// If the file cannot be inspected.
pub fn entry_state(path: &Path) -> Result<EntryState, NetnsError> {
    match statfs(path) {
        Ok(kind) if kind.filesystem_type() == NSFS_MAGIC => Ok(EntryState::Namespace),
        Ok(_) => Ok(EntryState::Stale),
        Err(Errno::ENOENT) => Ok(EntryState::Absent),
        Err(e) => Err(NetnsError::Open {
            path: path.to_owned(),
            source: e.into(),
        }),
    }
}

/// Lists the files in a directory of namespaces, by name. A missing directory counts as empty.
///
/// # Errors
/// If the directory cannot be read.
pub fn list(dir: &Path) -> Result<Vec<NamespaceFile>, NetnsError> {
    let failed = |source| NetnsError::Open {
        path: dir.to_owned(),
        source,
    };
    let entries = match fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(e) => return Err(failed(e)),
    };
    let mut found = Vec::new();
    for entry in entries {
        let entry = entry.map_err(failed)?;
        // A mount on a file does not change the type in its directory entry.
        if !entry.file_type().map_err(failed)?.is_file() {
            continue;
        }
        // weft creates no names that are not UTF-8.
        let Ok(name) = entry.file_name().into_string() else {
            continue;
        };
        let state = entry_state(&entry.path())?;
        if state != EntryState::Absent {
            found.push(NamespaceFile { name, state });
        }
    }
    found.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(found)
}

fn enter_new(path: &Path) -> Result<(), NetnsError> {
    unshare(CloneFlags::CLONE_NEWNET).map_err(|e| NetnsError::Step {
        doing: "call unshare (needs CAP_SYS_ADMIN)",
        path: path.to_owned(),
        source: e.into(),
    })
}

fn on_helper_thread<R: Send>(
    work: impl FnOnce() -> Result<R, NetnsError> + Send,
) -> Result<R, NetnsError> {
    thread::scope(|scope| {
        let helper = thread::Builder::new()
            .name("netns".to_owned())
            .spawn_scoped(scope, work)
            .map_err(|source| NetnsError::Enter { source })?;
        match helper.join() {
            Ok(result) => result,
            Err(panic) => std::panic::resume_unwind(panic),
        }
    })
}
