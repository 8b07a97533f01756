//! The Unix socket of the local API in the file system.
//!
//! The file `<socket>.lock` next to the socket is locked (flock(2)) by the running agent and identifies its
//! socket by device and inode. If an agent is killed, the next one recognises the stale socket as weft's own
//! and replaces it. Any other file at that path is left alone.

use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt, chown};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};
use nix::unistd::Gid;
use socket2::{Domain, SockAddr, Socket, Type};
use thiserror::Error;

/// Access for owner and group only (unix(7): connecting requires write permission).
const MODE: u32 = 0o660;
/// Size of `sockaddr_un.sun_path` without the final zero byte.
const MAX_PATH: usize = 107;
/// Connections waiting to be accepted, as far as the host allows (`net.core.somaxconn`).
const BACKLOG: i32 = 4096;
/// Maximum number of bytes read from a lock file.
const MAX_RECORD: u64 = 256;

/// A listening socket with its lock. Dropping it removes the socket file, unless it is [left](Self::leave).
#[derive(Debug)]
pub struct ApiSocket {
    path: PathBuf,
    /// `None` if the file must stay.
    identity: Option<Inode>,
    listener: Option<UnixListener>,
    _lock: Flock<File>,
}

/// Why the socket cannot be created.
#[derive(Debug, Error)]
pub enum SocketError {
    /// The path exceeds the kernel's limit.
    #[error("the socket path {} is too long; the maximum is {MAX_PATH} bytes", path.display())]
    TooLong {
        /// The path.
        path: PathBuf,
    },
    /// Another agent uses the socket.
    #[error(
        "another agent uses {}; stop it, or give this one its own --run-dir and --data-dir",
        path.display()
    )]
    InUse {
        /// The path.
        path: PathBuf,
    },
    /// The existing file was not created by an agent.
    #[error(
        "{} is a {what} that weft did not create; remove it, or choose another path with --socket",
        path.display()
    )]
    Foreign {
        /// The path.
        path: PathBuf,
        /// Kind of file.
        what: &'static str,
    },
    /// A file system error.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The path.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Inode {
    device: u64,
    inode: u64,
}

impl ApiSocket {
    /// Listens at `path` and creates its directory if necessary. Replaces the socket of a dead agent, but
    /// rejects any other existing file. Members of `group` get access, too.
    pub fn bind(path: &Path, group: Option<Gid>) -> Result<Self, SocketError> {
        let mut lock = claim(path)?;
        clear_stale(path, &mut lock)?;
        let listening = listen(path, group, &mut lock)?;
        Ok(Self::new(path, listening, lock))
    }

    /// Like [`Self::bind`], for a socket that containers bind and that another process may hold open. `kept` is that
    /// process's listener.
    pub fn resume(
        path: &Path,
        group: Option<Gid>,
        kept: Option<UnixListener>,
    ) -> Result<Self, SocketError> {
        // Docker creates an empty directory if the source of a bind mount is missing.
        let _ = fs::remove_dir(path);
        let mut lock = claim(path)?;
        match (own_inode(path, &mut lock)?, kept) {
            (Some(identity), Some(listener)) => {
                // The configuration may no longer name a group.
                restrict(path, group.or(Some(Gid::effective())))
                    .map_err(failed("set the group and mode of", path))?;
                return Ok(Self::new(path, (listener, identity), lock));
            }
            // A process that hangs may still hold it open.
            (Some(_), None) => fs::remove_file(path).map_err(failed("remove", path))?,
            (None, _) => {}
        }
        drop(lock);
        Self::bind(path, group)
    }

    fn new(path: &Path, (listener, identity): (UnixListener, Inode), lock: Flock<File>) -> Self {
        Self {
            path: path.to_owned(),
            identity: Some(identity),
            listener: Some(listener),
            _lock: lock,
        }
    }

    /// Leaves the file to the next agent.
    pub fn leave(mut self) {
        self.identity = None;
    }

    /// Returns the path of the socket.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the non-blocking listening socket; `None` after the first call.
    pub fn take_listener(&mut self) -> Option<UnixListener> {
        self.listener.take()
    }
}

impl Drop for ApiSocket {
    fn drop(&mut self) {
        if self.identity.is_some()
            && Inode::at(&self.path).is_ok_and(|found| found == self.identity)
        {
            // The lock file stays: removing it would race with the next agent locking it.
            let _ = fs::remove_file(&self.path);
        }
    }
}

impl Inode {
    /// Returns `None` if there is no file.
    fn at(path: &Path) -> io::Result<Option<Self>> {
        match fs::symlink_metadata(path) {
            Ok(data) => Ok(Some(Self {
                device: data.dev(),
                inode: data.ino(),
            })),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn read(lock: &mut File) -> io::Result<Option<Self>> {
        let mut text = String::new();
        lock.rewind()?;
        lock.take(MAX_RECORD).read_to_string(&mut text)?;
        let mut words = text.split_ascii_whitespace();
        let mut number = || words.next()?.parse().ok();
        Ok(number()
            .zip(number())
            .map(|(device, inode)| Self { device, inode }))
    }

    fn write(self, lock: &mut File) -> io::Result<()> {
        lock.set_len(0)?;
        lock.rewind()?;
        writeln!(lock, "{} {}", self.device, self.inode)
    }
}

const LOCK: &str = ".lock";
const NEW: &str = ".new";

/// Checks the path, creates its directory and takes its lock.
fn claim(path: &Path) -> Result<Flock<File>, SocketError> {
    if path.as_os_str().len() + suffixed(Path::new(""), NEW).as_os_str().len() > MAX_PATH {
        return Err(SocketError::TooLong {
            path: path.to_owned(),
        });
    }
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent).map_err(failed("create the directory", parent))?;
    }
    refuse_foreign_kind(path)?;
    take_lock(path)
}

/// Returns the identity of the socket, if the lock file names it.
fn own_inode(path: &Path, lock: &mut File) -> Result<Option<Inode>, SocketError> {
    let found = Inode::at(path).map_err(failed("access", path))?;
    let ours = Inode::read(lock).map_err(failed("read the lock of", path))?;
    Ok(found.filter(|found| Some(*found) == ours))
}

/// Rejects a file that is not a socket, before other files are created next to it.
fn refuse_foreign_kind(path: &Path) -> Result<(), SocketError> {
    match fs::symlink_metadata(path) {
        Ok(data) if data.file_type().is_socket() => Ok(()),
        Ok(data) => Err(SocketError::Foreign {
            path: path.to_owned(),
            what: kind_of(data.file_type()),
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(failed("access", path)(error)),
    }
}

fn take_lock(path: &Path) -> Result<Flock<File>, SocketError> {
    let lock_path = suffixed(path, LOCK);
    let file = weft_base::lock::open(&lock_path).map_err(failed("open", &lock_path))?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|(_, errno)| {
        if errno == nix::errno::Errno::EWOULDBLOCK {
            SocketError::InUse {
                path: path.to_owned(),
            }
        } else {
            failed("lock", &lock_path)(errno.into())
        }
    })
}

/// Removes the socket that the lock file identifies; rejects any other one.
fn clear_stale(path: &Path, lock: &mut File) -> Result<(), SocketError> {
    // Left by an agent that was killed while creating it. The name is reserved for weft, and the lock is
    // held.
    let new = suffixed(path, NEW);
    refuse_foreign_kind(&new)?;
    match fs::remove_file(&new) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(failed("remove", &new)(error));
        }
        _ => {}
    }
    if Inode::at(path).map_err(failed("access", path))?.is_none() {
        return Ok(());
    }
    if own_inode(path, lock)?.is_none() || is_answered(path).map_err(failed("access", path))? {
        return Err(SocketError::Foreign {
            path: path.to_owned(),
            what: "socket",
        });
    }
    fs::remove_file(path).map_err(failed("remove", path))
}

/// Whether a process listens on the socket. Does not wait for a busy listener.
fn is_answered(path: &Path) -> io::Result<bool> {
    let probe = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    probe.set_nonblocking(true)?;
    match probe.connect(&SockAddr::unix(path)?) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Ok(false),
        Err(error) => Err(error),
    }
}

/// The socket takes connections only once it has its group and mode, and appears at `path` only once the
/// lock file names it.
fn listen(
    path: &Path,
    group: Option<Gid>,
    lock: &mut File,
) -> Result<(UnixListener, Inode), SocketError> {
    let new = suffixed(path, NEW);
    let socket = bind(&new).map_err(failed("create", &new))?;
    let made = restrict(&new, group)
        .map_err(failed("set the group and mode of", &new))
        .and_then(|()| publish(&socket, &new, path, lock).map_err(failed("create", path)));
    fs::remove_file(&new).map_err(failed("remove", &new))?;
    Ok((socket.into(), made?))
}

fn bind(path: &Path) -> io::Result<Socket> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.bind(&SockAddr::unix(path)?)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

fn restrict(path: &Path, group: Option<Gid>) -> io::Result<()> {
    if let Some(group) = group {
        chown(path, None, Some(group.as_raw()))?;
    }
    fs::set_permissions(path, Permissions::from_mode(MODE))
}

fn publish(socket: &Socket, new: &Path, path: &Path, lock: &mut File) -> io::Result<Inode> {
    socket.listen(BACKLOG)?;
    let identity = Inode::at(new)?.ok_or(io::ErrorKind::NotFound)?;
    identity.write(lock)?;
    fs::hard_link(new, path)?;
    Ok(identity)
}

fn kind_of(kind: fs::FileType) -> &'static str {
    if kind.is_file() {
        "regular file"
    } else if kind.is_dir() {
        "directory"
    } else if kind.is_symlink() {
        "symbolic link"
    } else {
        "special file"
    }
}

fn suffixed(path: &Path, suffix: &str) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(suffix);
    name.into()
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> SocketError {
    let path = path.to_owned();
    move |source| SocketError::Io {
        action,
        path,
        source,
    }
}

#[cfg(test)]
mod tests;
