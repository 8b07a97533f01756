use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{OFlag, open};
use nix::net::if_::if_nameindex;
use nix::sched::{CloneFlags, setns};
use nix::sys::stat::{Mode, fstat};
use nix::sys::statfs::{NSFS_MAGIC, fstatfs};
use thiserror::Error;
use weft_base::boot;
use weft_model::Attachment;
use weft_overlay::NetnsRef;

/// Network namespace of the process, not of one of its threads.
pub(super) const OWN_NETNS: &str = "/proc/self/ns/net";

/// Identity of a network namespace. Device and inode distinguish it from a later namespace at the same path,
/// for example after the process ID was reused or the host rebooted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetnsIdentity {
    /// Absolute path: `/proc/PID/ns/net` or a bind mount.
    pub path: String,
    /// `st_dev` of the namespace file.
    pub device: u64,
    /// `st_ino` of the namespace file.
    pub inode: u64,
    /// `/proc/sys/kernel/random/boot_id` at that time.
    pub boot_id: String,
    /// Names of its interfaces at that time.
    pub interfaces: Vec<String>,
}

/// Why a path or process ID does not identify a network namespace that can be attached or entered.
#[derive(Debug, Error)]
pub enum NamespaceError {
    /// Neither or both of process ID and path were given.
    #[error("give either a process ID or a path for the namespace")]
    Unnamed,
    /// The path is relative, and would have another meaning for other processes.
    #[error("namespace path `{}` is not absolute; use a path that starts with /", .0.display())]
    NotAbsolute(PathBuf),
    /// The path is not UTF-8, but the replicated state contains text.
    #[error("namespace path `{}` is not UTF-8; bind-mount it at another path", .0.display())]
    NotText(PathBuf),
    /// The process does not exist: `ESRCH` or `ENOENT` for `/proc/PID`.
    #[error("process {0} does not exist; give the ID of a running process")]
    NoProcess(u32),
    /// The path does not exist.
    #[error("namespace `{}` does not exist", .0.display())]
    Missing(PathBuf),
    /// The file is not a network namespace.
    #[error(
        "`{}` is not a network namespace; give /proc/PID/ns/net or a bind mount of one",
        .0.display()
    )]
    NotNetwork(PathBuf),
    /// The namespace is the agent's own.
    #[error(
        "`{}` is the host's own network namespace; only a container's can be attached",
        .0.display()
    )]
    Own(PathBuf),
    /// The path leads to another namespace than before.
    #[error("namespace `{0}` no longer exists; the path now leads to another one")]
    Replaced(String),
    /// The kernel returned an error.
    #[error("`{}` cannot be {what}: {source}", path.display())]
    System {
        /// The operation that failed, as a participle.
        what: &'static str,
        /// The path.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

/// Identifies the network namespace at `/proc/<pid>/ns/net` or `path`.
///
/// Opens the file only after the kernel has confirmed that it is a namespace, so that devices and FIFOs are
/// not affected.
///
/// # Errors
/// If it does not exist, is not a network namespace, cannot be entered, or is the caller's own.
pub fn identify(pid: Option<u32>, path: Option<&Path>) -> Result<NetnsIdentity, NamespaceError> {
    let path = match (pid, path) {
        (Some(pid), None) => PathBuf::from(format!("/proc/{pid}/ns/net")),
        (None, Some(path)) => path.to_owned(),
        _ => return Err(NamespaceError::Unnamed),
    };
    let namespace = open_namespace(&path).map_err(|error| match (pid, error) {
        (Some(pid), NamespaceError::Missing(_)) => NamespaceError::NoProcess(pid),
        (_, error) => error,
    })?;
    let (device, inode) = file_id(&namespace, &path)?;
    let own = Path::new(OWN_NETNS);
    if (device, inode) == file_id(&open_namespace(own)?, own)? {
        return Err(NamespaceError::Own(path));
    }
    let interfaces = interfaces_in(namespace, &path)?;
    let text = path.to_str().map(str::to_owned);
    Ok(NetnsIdentity {
        path: text.ok_or(NamespaceError::NotText(path))?,
        device,
        inode,
        boot_id: boot_id()?,
        interfaces,
    })
}

/// Opens the namespace that was identified by `device` and `inode`.
///
/// # Errors
/// [`NamespaceError::Missing`] or [`NamespaceError::Replaced`] if it no longer exists.
pub fn open_verified(path: &str, device: u64, inode: u64) -> Result<OwnedFd, NamespaceError> {
    let namespace = open_namespace(Path::new(path))?;
    if file_id(&namespace, Path::new(path))? == (device, inode) {
        Ok(namespace)
    } else {
        Err(NamespaceError::Replaced(path.to_owned()))
    }
}

impl From<NetnsIdentity> for Attachment {
    fn from(identity: NetnsIdentity) -> Self {
        Self {
            path: identity.path,
            device: identity.device,
            inode: identity.inode,
            boot_id: identity.boot_id,
        }
    }
}

/// Opens a namespace of any type for `setns`.
pub(super) fn open_network(path: &Path) -> Result<OwnedFd, NamespaceError> {
    open_namespace(path)
}

/// Returns the inode of this process's network namespace.
pub(super) fn own_inode() -> Result<u64, NamespaceError> {
    let own = Path::new(OWN_NETNS);
    file_id(&open_namespace(own)?, own).map(|(_, inode)| inode)
}

/// Returns the ID of the current boot.
///
/// # Errors
/// When `/proc` is not mounted.
pub fn boot_id() -> Result<String, NamespaceError> {
    boot::id().map_err(|source| NamespaceError::System {
        what: "read",
        path: boot::ID_FILE.into(),
        source,
    })
}

/// Returns a descriptor for `fstat` and `setns` if the file is on nsfs (nsfs(5)).
fn open_namespace(path: &Path) -> Result<OwnedFd, NamespaceError> {
    if !path.is_absolute() {
        return Err(NamespaceError::NotAbsolute(path.to_owned()));
    }
    // `O_PATH` does not open the file itself: a tape is not rewound, and a FIFO does not block.
    let handle = open(path, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())
        .map_err(|errno| refused(path, "opened", errno))?;
    let kind = fstatfs(&handle).map_err(|errno| refused(path, "inspected", errno))?;
    if kind.filesystem_type() != NSFS_MAGIC {
        return Err(NamespaceError::NotNetwork(path.to_owned()));
    }
    File::open(format!("/proc/self/fd/{}", handle.as_raw_fd()))
        .map(OwnedFd::from)
        .map_err(|source| NamespaceError::System {
            what: "opened",
            path: path.to_owned(),
            source,
        })
}

fn file_id(namespace: &OwnedFd, path: &Path) -> Result<(u64, u64), NamespaceError> {
    let stat = fstat(namespace).map_err(|errno| refused(path, "inspected", errno))?;
    Ok((stat.st_dev, stat.st_ino))
}

/// Enters the namespace on a separate thread and lists its interfaces. This verifies both the type of the
/// namespace (`setns` compares it with the flag, setns(2)) and this process's permission to enter it.
fn interfaces_in(namespace: OwnedFd, path: &Path) -> Result<Vec<String>, NamespaceError> {
    let entered = std::thread::Builder::new()
        .name("netns-check".to_owned())
        .spawn(move || {
            setns(namespace, CloneFlags::CLONE_NEWNET)?;
            let found = if_nameindex()?;
            let names = found.iter().map(|one| one.name().to_string_lossy());
            Ok(names.map(String::from).collect())
        })
        .map_err(|source| NamespaceError::System {
            what: "checked",
            path: path.to_owned(),
            source,
        })?
        .join()
        .unwrap_or(Err(Errno::EIO));
    match entered {
        Ok(names) => Ok(names),
        Err(Errno::EINVAL) => Err(NamespaceError::NotNetwork(path.to_owned())),
        Err(errno) => Err(refused(path, "entered", errno)),
    }
}

fn refused(path: &Path, what: &'static str, errno: Errno) -> NamespaceError {
    match errno {
        Errno::ENOENT | Errno::ESRCH | Errno::ENOTDIR => NamespaceError::Missing(path.to_owned()),
        errno => NamespaceError::System {
            what,
            path: path.to_owned(),
            source: errno.into(),
        },
    }
}

/// Reference to an endpoint's namespace.
pub fn netns(attachment: &Attachment) -> NetnsRef {
    NetnsRef {
        path: PathBuf::from(&attachment.path),
        device: attachment.device,
        inode: attachment.inode,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespace_needs_pid_or_path() {
        assert!(matches!(identify(None, None), Err(NamespaceError::Unnamed)));
        let both = identify(Some(1), Some(Path::new("/proc/1/ns/net")));
        assert!(matches!(both, Err(NamespaceError::Unnamed)));
    }

    #[test]
    fn missing_process_is_reported_by_pid() {
        let error = identify(Some(u32::MAX), None).unwrap_err();
        assert!(
            matches!(error, NamespaceError::NoProcess(u32::MAX)),
            "{error}"
        );
    }

    #[test]
    fn missing_or_relative_path_is_rejected() {
        let missing = identify(None, Some(Path::new("/nonexistent/net"))).unwrap_err();
        assert!(matches!(missing, NamespaceError::Missing(_)), "{missing}");
        let relative = identify(None, Some(Path::new("net"))).unwrap_err();
        assert!(
            matches!(relative, NamespaceError::NotAbsolute(_)),
            "{relative}"
        );
    }

    #[test]
    fn regular_file_is_rejected_unread() {
        for path in ["/dev/null", "/proc/self/status", "/"] {
            let error = identify(None, Some(Path::new(path))).unwrap_err();
            assert!(matches!(error, NamespaceError::NotNetwork(_)), "{error}");
        }
    }

    #[test]
    fn other_namespace_type_is_rejected() {
        let error = identify(None, Some(Path::new("/proc/self/ns/uts"))).unwrap_err();
        // Unprivileged users cannot enter any namespace, and the kernel checks that first.
        let named = match &error {
            NamespaceError::NotNetwork(_) => true,
            NamespaceError::System { what, .. } => *what == "entered",
            _ => false,
        };
        assert!(named, "{error}");
    }

    #[test]
    fn own_namespace_is_rejected() {
        let error = identify(Some(std::process::id()), None).unwrap_err();
        assert!(matches!(error, NamespaceError::Own(_)), "{error}");
    }

    #[test]
    fn replaced_namespace_file_is_detected() {
        let own = OWN_NETNS;
        let (device, inode) =
            file_id(&open_namespace(Path::new(own)).unwrap(), Path::new(own)).unwrap();
        assert!(open_verified(own, device, inode).is_ok());
        let error = open_verified(own, device, inode + 1).unwrap_err();
        assert!(matches!(error, NamespaceError::Replaced(_)), "{error}");
    }
}
