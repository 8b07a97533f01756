//! Reads and sets owners, modes, times and extended attributes.

use std::fs::File;
use std::os::fd::AsRawFd;

use rustix::fs::{
    self, AtFlags, FileType, Gid, Mode, Statx, StatxFlags, StatxTimestamp, Timespec, Timestamps,
    Uid, XattrFlags,
};
use rustix::io::{self, Errno};

use crate::entry::{Attributes, PERMISSIONS, Time, TreePath, Xattrs};
use crate::error::{CopyError, FileContext, Result, unsupported};

/// The kernel's limit for one value, and for the list of names.
const VALUE_BYTES: usize = 64 << 10;
/// Limit for all values of one file.
pub(crate) const XATTR_BYTES: usize = 1 << 20;
/// Each host's kernel and policy assign these.
const HOST_LABELS: [&[u8]; 3] = [b"security.selinux", b"security.ima", b"security.evm"];
/// XFS lists each ACL a second time under these names. Elsewhere they are inert, and back on XFS they would restore
/// outdated rights.
const ACL_ALIASES: [&[u8]; 2] = [b"trusted.SGI_ACL_FILE", b"trusted.SGI_ACL_DEFAULT"];

/// A file of any type. No operation follows a link.
#[derive(Clone, Copy)]
pub(crate) enum Inode<'a> {
    Open(&'a File),
    /// A name in a directory, for files that must not be opened.
    Named(&'a File, &'a [u8]),
}

pub(crate) fn file_type(status: &Statx) -> FileType {
    FileType::from_raw_mode(status.stx_mode.into())
}

impl Inode<'_> {
    pub(crate) fn status(self) -> io::Result<Statx> {
        let wanted = StatxFlags::BASIC_STATS;
        match self {
            Self::Open(file) => fs::statx(file, c"", AtFlags::EMPTY_PATH, wanted),
            Self::Named(parent, name) => fs::statx(parent, name, AtFlags::SYMLINK_NOFOLLOW, wanted),
        }
    }

    pub(crate) fn attributes(self, status: &Statx) -> io::Result<Attributes> {
        let time = |it: StatxTimestamp| Time {
            seconds: it.tv_sec,
            nanoseconds: it.tv_nsec,
        };
        Ok(Attributes {
            mode: u32::from(status.stx_mode) & PERMISSIONS,
            user: status.stx_uid,
            group: status.stx_gid,
            modified: time(status.stx_mtime),
            accessed: time(status.stx_atime),
            xattrs: self.xattrs()?,
        })
    }

    fn xattrs(self) -> io::Result<Xattrs> {
        let length = match self {
            Self::Open(file) => fs::flistxattr_query(file),
            Self::Named(parent, name) => fs::llistxattr_query(path_of(parent, name)),
        };
        let mut all = Xattrs::new();
        if matches!(length, Ok(0) | Err(Errno::NOTSUP)) {
            return Ok(all);
        }
        let mut buffer = vec![0; VALUE_BYTES];
        let mut bytes = match self {
            Self::Open(file) => fs::flistxattr(file, &mut buffer[..])?,
            Self::Named(parent, name) => fs::llistxattr(path_of(parent, name), &mut buffer[..])?,
        };
        let keys = buffer[..bytes].to_vec();
        for key in keys.split(|byte| *byte == 0).filter(|key| is_copied(key)) {
            let read = match self {
                Self::Open(file) => fs::fgetxattr(file, key, &mut buffer[..]),
                Self::Named(parent, name) => {
                    fs::lgetxattr(path_of(parent, name), key, &mut buffer[..])
                }
            };
            let length = match read {
                // It was removed meanwhile.
                Err(Errno::NODATA) => continue,
                read => read?,
            };
            bytes += length;
            if bytes > XATTR_BYTES {
                return Err(Errno::TOOBIG);
            }
            all.insert(key.to_vec(), buffer[..length].to_vec());
        }
        Ok(all)
    }

    /// Sets all attributes. The owner goes first, because `chown` clears setuid bits and capabilities.
    pub(crate) fn apply(self, wanted: &Attributes, path: &TreePath) -> Result {
        if wanted.user == u32::MAX || wanted.group == u32::MAX {
            return Err(unsupported(
                path,
                "has the owner -1, which Linux does not accept",
            ));
        }
        let is_link = matches!(self, Self::Named(..))
            && file_type(&self.status().during("read", path)?).is_symlink();
        self.set_owner(wanted).during("set the owner of", path)?;
        self.set_xattrs(&wanted.xattrs)
            .during("set the ACL or extended attributes of", path)?;
        if !is_link {
            self.set_mode(wanted.mode).during("set the mode of", path)?;
        }
        self.set_times(wanted).during("set the times of", path)?;

        // Without `CAP_FSETID`, the kernel drops a setgid bit silently. Some file systems ignore owners.
        let found = self.status().during("read", path)?;
        let has_mode = is_link || u32::from(found.stx_mode) & PERMISSIONS == wanted.mode;
        if !has_mode || found.stx_uid != wanted.user || found.stx_gid != wanted.group {
            return Err(CopyError::Mismatch(format!("the mode or owner of {path}")));
        }
        Ok(())
    }

    fn set_owner(self, wanted: &Attributes) -> io::Result<()> {
        let user = Some(Uid::from_raw(wanted.user));
        let group = Some(Gid::from_raw(wanted.group));
        match self {
            Self::Open(file) => fs::fchown(file, user, group),
            Self::Named(parent, name) => {
                fs::chownat(parent, name, user, group, AtFlags::SYMLINK_NOFOLLOW)
            }
        }
    }

    /// The caller excludes links, which have no mode.
    fn set_mode(self, mode: u32) -> io::Result<()> {
        let mode = Mode::from_raw_mode(mode & PERMISSIONS);
        match self {
            Self::Open(file) => fs::fchmod(file, mode),
            Self::Named(parent, name) => fs::chmodat(parent, name, mode, AtFlags::empty()),
        }
    }

    fn set_xattrs(self, wanted: &Xattrs) -> io::Result<()> {
        // A new file inherits the default ACL of its directory.
        for key in self
            .xattrs()?
            .keys()
            .filter(|key| !wanted.contains_key(*key))
        {
            match self {
                Self::Open(file) => fs::fremovexattr(file, &key[..])?,
                Self::Named(parent, name) => fs::lremovexattr(path_of(parent, name), &key[..])?,
            }
        }
        let flags = XattrFlags::empty();
        for (key, value) in wanted.iter().filter(|(key, _)| is_copied(key)) {
            match self {
                Self::Open(file) => fs::fsetxattr(file, &key[..], value, flags)?,
                Self::Named(parent, name) => {
                    fs::lsetxattr(path_of(parent, name), &key[..], value, flags)?
                }
            }
        }
        Ok(())
    }

    fn set_times(self, wanted: &Attributes) -> io::Result<()> {
        let time = |it: Time| Timespec {
            tv_sec: it.seconds,
            tv_nsec: it.nanoseconds.into(),
        };
        let times = Timestamps {
            last_access: time(wanted.accessed),
            last_modification: time(wanted.modified),
        };
        match self {
            Self::Open(file) => fs::futimens(file, &times),
            Self::Named(parent, name) => {
                fs::utimensat(parent, name, &times, AtFlags::SYMLINK_NOFOLLOW)
            }
        }
    }
}

fn is_copied(key: &[u8]) -> bool {
    !key.is_empty() && !HOST_LABELS.contains(&key) && !ACL_ALIASES.contains(&key)
}

/// Serves the calls that take no directory.
pub(crate) fn path_of(parent: &File, name: &[u8]) -> Vec<u8> {
    [
        format!("/proc/self/fd/{}/", parent.as_raw_fd()).as_bytes(),
        name,
    ]
    .concat()
}
