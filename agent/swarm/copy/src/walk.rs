//! Visits a tree in sorted order, while other programs may change it.

use std::collections::HashMap;
use std::fs::File;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::mem::MaybeUninit;
use std::path::Path;

use rustix::fs::{self, FileType, Mode, OFlags, RawDir, Statx, StatxAttributes};
use rustix::io::{self, Errno};
use rustix::path::DecInt;
use serde::{Deserialize, Serialize};

use crate::attributes::{Inode, file_type};
use crate::entry::{Entry, Kind, ROOT, TreePath};
use crate::error::{CopyError, DEVICE, FileContext, Result, unsupported};
use crate::extents::Content;

/// Unit of `stx_blocks`.
const SECTOR_BYTES: u64 = 512;
/// Memory for the names of open directories and of incomplete sets of hard links: about two million.
const NAME_MEMORY: usize = 192 << 20;
/// Approximate memory of a name, besides its text.
const NAME_OVERHEAD: usize = 48;
const LISTING_BYTES: usize = 32 << 10;

/// The size and state of a tree.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Survey {
    /// Allocated bytes.
    pub bytes: u64,
    /// Files and directories. Hard links count once.
    pub inodes: u64,
    /// Differs after an ordinary change of any file.
    stamp: u64,
}

/// Measures a tree without reading its data. Fails if it has something that cannot be copied.
pub fn survey(root: &Path) -> Result<Survey> {
    let mut walk = Walk::new(root)?;
    while let Some(path) = walk.next_path()? {
        match Inode::Named(walk.parent(), name_in_parent(&path)).status() {
            Ok(status) if file_type(&status).is_dir() => drop(walk.visit(path)?),
            Ok(status) => drop(walk.count(&path, &status)?),
            Err(Errno::NOENT) => {}
            Err(error) => return Err(error).during("read", &path),
        }
    }
    Ok(walk.seen)
}

pub(crate) struct Walk {
    root: File,
    /// `/proc/self/fd`.
    descriptors: File,
    has_begun: bool,
    levels: Vec<Level>,
    links: HashMap<InodeId, LinkSet>,
    memory: usize,
    pub(crate) seen: Survey,
}

pub(crate) struct Visited {
    pub(crate) entry: Entry,
    /// Only regular files have one.
    pub(crate) content: Option<Content>,
}

/// An open directory.
struct Level {
    directory: File,
    path: TreePath,
    /// The next one is last.
    names: Vec<Box<[u8]>>,
}

#[derive(PartialEq, Eq, Hash)]
struct InodeId {
    device: u64,
    number: u64,
}

/// The names of one inode.
struct LinkSet {
    first: TreePath,
    unseen: u32,
}

impl Walk {
    pub(crate) fn new(root: &Path) -> Result<Self> {
        Ok(Self {
            root: File::open(root).during("open", ROOT)?,
            descriptors: File::open("/proc/self/fd").during("use /proc for", ROOT)?,
            has_begun: false,
            levels: Vec::new(),
            links: HashMap::new(),
            memory: 0,
            seen: Survey::default(),
        })
    }

    /// Returns the next entry. A directory precedes its members.
    pub(crate) fn next(&mut self) -> Result<Option<Visited>> {
        while let Some(path) = self.next_path()? {
            if let Some(visited) = self.visit(path)? {
                return Ok(Some(visited));
            }
        }
        Ok(None)
    }

    /// Fails if a file has changed since this finished walk has visited it.
    pub(crate) fn check_unchanged(&self, root: &Path) -> Result {
        if survey(root)?.stamp != self.seen.stamp {
            return Err(CopyError::Changed);
        }
        Ok(())
    }

    fn next_path(&mut self) -> Result<Option<TreePath>> {
        if !self.has_begun {
            self.has_begun = true;
            return Ok(Some(ROOT.clone()));
        }
        while let Some(level) = self.levels.last_mut() {
            if let Some(name) = level.names.pop() {
                self.memory -= NAME_OVERHEAD + name.len();
                return level.path.join(&name).map(Some);
            }
            self.levels.pop();
        }
        Ok(None)
    }

    fn parent(&self) -> &File {
        self.levels
            .last()
            .map_or(&self.root, |level| &level.directory)
    }

    /// Returns `None` for a socket, and for a file that was deleted meanwhile.
    fn visit(&mut self, path: TreePath) -> Result<Option<Visited>> {
        // A container could replace a file with a device, and even opening one can affect the host.
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let handle = match fs::openat(self.parent(), name_in_parent(&path), flags, Mode::empty()) {
            Err(Errno::NOENT) => return Ok(None),
            opened => File::from(opened.during("open", &path)?),
        };
        let status = Inode::Open(&handle).status().during("read", &path)?;
        let kind = match (file_type(&status), self.count(&path, &status)?) {
            (FileType::Socket, _) => return Ok(None),
            (_, Some(first)) => Kind::HardLink(first),
            (FileType::Directory, _) => Kind::Directory,
            (FileType::RegularFile, _) => Kind::File {
                size: status.stx_size,
            },
            (FileType::Symlink, _) => Kind::Symlink(
                fs::readlinkat(&handle, c"", Vec::new())
                    .during("read", &path)?
                    .into_bytes(),
            ),
            _ => Kind::Fifo,
        };
        let file = match kind {
            Kind::Directory | Kind::File { .. } => {
                Some(self.reopen(&handle).during("open", &path)?)
            }
            _ => None,
        };
        let inode = file
            .as_ref()
            .map_or(Inode::Named(self.parent(), path.name()), Inode::Open);
        let attributes = match inode.attributes(&status) {
            Err(Errno::NOENT) => {
                // Its further names must not refer to this one.
                self.forget_links(&InodeId::of(&status));
                return Ok(None);
            }
            read => read.during("read the attributes of", &path)?,
        };
        let mut content = None;
        match file {
            Some(directory) if kind == Kind::Directory => self.enter(directory, &path)?,
            Some(file) => {
                content = Some(Content::new(
                    file,
                    status.stx_size,
                    status.stx_blocks * SECTOR_BYTES,
                ))
            }
            None => {}
        }
        Ok(Some(Visited {
            entry: Entry {
                path,
                kind,
                attributes,
            },
            content,
        }))
    }

    fn reopen(&self, handle: &File) -> io::Result<File> {
        let open = |flags| {
            fs::openat(
                &self.descriptors,
                DecInt::from_fd(handle),
                flags | OFlags::CLOEXEC,
                Mode::empty(),
            )
        };
        match open(OFlags::NOATIME) {
            // It needs `CAP_FOWNER`.
            Err(Errno::PERM) => open(OFlags::RDONLY).map(File::from),
            opened => opened.map(File::from),
        }
    }

    /// Checks an inode and adds it to the survey. Returns its first name, if this is a further one.
    fn count(&mut self, path: &TreePath, status: &Statx) -> Result<Option<TreePath>> {
        if matches!(
            file_type(status),
            FileType::BlockDevice | FileType::CharacterDevice | FileType::Unknown
        ) {
            return Err(unsupported(path, DEVICE));
        }
        if path != ROOT && status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT) {
            return Err(unsupported(path, "is a mount point; unmount it first"));
        }
        let state = (
            self.seen.stamp,
            path.bytes(),
            status.stx_size,
            status.stx_ctime.tv_sec,
            status.stx_ctime.tv_nsec,
        );
        self.seen.stamp = BuildHasherDefault::<DefaultHasher>::new().hash_one(state);

        let id = InodeId::of(status);
        let is_directory = file_type(status).is_dir();
        if !is_directory && let Some(set) = self.links.get_mut(&id) {
            let first = set.first.clone();
            set.unseen -= 1;
            if set.unseen == 0 {
                self.forget_links(&id);
            }
            return Ok(Some(first));
        }
        if !is_directory && status.stx_nlink > 1 {
            self.reserve(path.bytes(), path)?;
            self.links.insert(
                id,
                LinkSet {
                    first: path.clone(),
                    unseen: status.stx_nlink - 1,
                },
            );
        }
        self.seen.bytes += status.stx_blocks * SECTOR_BYTES;
        self.seen.inodes += 1;
        Ok(None)
    }

    fn forget_links(&mut self, id: &InodeId) {
        if let Some(set) = self.links.remove(id) {
            self.memory -= NAME_OVERHEAD + set.first.bytes().len();
        }
    }

    fn enter(&mut self, directory: File, path: &TreePath) -> Result {
        let mut buffer = [MaybeUninit::uninit(); LISTING_BYTES];
        let mut listing = RawDir::new(&directory, &mut buffer);
        let mut names: Vec<Box<[u8]>> = Vec::new();
        while let Some(member) = listing.next() {
            let member = match member {
                Err(Errno::NOENT) => break,
                member => member.during("list", path)?,
            };
            let name = member.file_name().to_bytes();
            if !matches!(name, b"." | b"..") {
                self.reserve(name, path)?;
                names.push(name.into());
            }
        }
        names.sort_unstable_by(|one, other| other.cmp(one));
        // A file that is replaced meanwhile may be listed twice.
        names.dedup();
        self.levels.push(Level {
            directory,
            path: path.clone(),
            names,
        });
        Ok(())
    }

    fn reserve(&mut self, name: &[u8], path: &TreePath) -> Result {
        self.memory += NAME_OVERHEAD + name.len();
        if self.memory > NAME_MEMORY {
            return Err(unsupported(
                path,
                "exceeds the limit of about two million hard links, or names in one directory",
            ));
        }
        Ok(())
    }
}

impl InodeId {
    fn of(status: &Statx) -> Self {
        Self {
            device: fs::makedev(status.stx_dev_major, status.stx_dev_minor),
            number: status.stx_ino,
        }
    }
}

fn name_in_parent(path: &TreePath) -> &[u8] {
    if path == ROOT { b"." } else { path.name() }
}
