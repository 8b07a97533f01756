//! Changes a tree as an untrusted stream demands, and nothing outside it.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use rustix::fs::{self, AtFlags, FallocateFlags, FileType, Mode, OFlags};
use rustix::io::Errno;

use crate::attributes::{Inode, path_of};
use crate::entry::{Attributes, Entry, Kind, PERMISSIONS, ROOT, TreePath};
use crate::error::{FileContext, Result, invalid, unsupported};
use crate::extents::BLOCK_BYTES;
use crate::flush::Flusher;

/// Approximate disk space of an entry without its data.
const ENTRY_BYTES: u64 = 2048;
/// Memory for the extended attributes of all directories that lead to an entry.
const OPEN_XATTR_BYTES: usize = 16 << 20;
/// Approximate memory of an extended attribute without its name and value.
const XATTR_OVERHEAD: usize = 64;
/// Of directories that an archive omits.
const DIRECTORY_MODE: Mode = Mode::from_raw_mode(0o755);
/// Of files until they are complete.
const PRIVATE: Mode = Mode::from_raw_mode(0o600);
const CONFINED: OFlags = OFlags::NOFOLLOW.union(OFlags::CLOEXEC);

/// Where a copy is written.
#[derive(Clone, Debug)]
pub struct Destination {
    /// An existing directory that no other program uses.
    pub root: PathBuf,
    /// Bytes that must stay free on its file system.
    pub reserve: u64,
}

/// Takes entries in any order.
pub(crate) struct TreeWriter {
    root: Opened,
    /// The directories between the root and the latest entry.
    levels: Vec<Opened>,
    /// The latest entry, if it is a regular file.
    current: Option<Opened>,
    size: u64,
    /// Of the latest new entry. Directories that an archive omits get it, or that user could not write to them.
    owner: Option<Owner>,
    flusher: Flusher,
}

#[derive(Clone, Copy)]
struct Owner {
    user: u32,
    group: u32,
}

/// A file or directory that gets its attributes after its content, since writing changes them.
struct Opened {
    file: File,
    path: TreePath,
    attributes: Attributes,
}

impl Opened {
    /// Keeps the present attributes.
    fn new(file: File, path: TreePath) -> Result<Self> {
        let inode = Inode::Open(&file);
        let attributes = inode
            .status()
            .and_then(|it| inode.attributes(&it))
            .during("read", &path)?;
        Ok(Self {
            file,
            path,
            attributes,
        })
    }

    fn close(self) -> Result {
        Inode::Open(&self.file).apply(&self.attributes, &self.path)
    }
}

impl TreeWriter {
    pub(crate) fn new(destination: &Destination) -> Result<Self> {
        let open = || File::open(&destination.root).during("open", ROOT);
        Ok(Self {
            root: Opened::new(open()?, ROOT.clone())?,
            levels: Vec::new(),
            current: None,
            size: 0,
            owner: None,
            flusher: Flusher::new(open()?, destination.reserve),
        })
    }

    /// Creates an entry in place of any other. An existing directory keeps its members.
    pub(crate) fn create(&mut self, entry: Entry) -> Result {
        self.flusher.admit(ENTRY_BYTES)?;
        self.owner = Some(Owner {
            user: entry.attributes.user,
            group: entry.attributes.group,
        });
        let path = &entry.path;
        match &entry.kind {
            Kind::Directory => {
                self.enter(path)?;
                self.levels.last_mut().unwrap_or(&mut self.root).attributes = entry.attributes;
                return self.check_open_attributes(path);
            }
            // `tar` writes this for a file that it was given twice.
            Kind::HardLink(first) if first == path => return Ok(()),
            _ => self.enter_parent(path)?,
        }
        let mut made = self.make(&entry);
        if matches!(made, Err(Errno::EXIST)) {
            self.remove(path)?;
            made = self.make(&entry);
        }
        match made.during("create", path)? {
            Some(file) => self.begin_file(file, entry),
            None if matches!(entry.kind, Kind::HardLink(_)) => Ok(()),
            None => Inode::Named(&self.top().file, path.name()).apply(&entry.attributes, path),
        }
    }

    /// Opens an existing regular file, which keeps its data.
    pub(crate) fn patch(&mut self, entry: Entry) -> Result {
        let path = &entry.path;
        self.enter_parent(path)?;
        // A FIFO does not block this, and refuses the writes.
        let opened = fs::openat(
            &self.top().file,
            path.name(),
            CONFINED | OFlags::RDWR,
            Mode::empty(),
        );
        self.begin_file(opened.during("open", path)?.into(), entry)
    }

    pub(crate) fn remove(&mut self, path: &TreePath) -> Result {
        self.enter_parent(path)?;
        let parent = &self.top().file;
        match fs::unlinkat(parent, path.name(), AtFlags::empty()) {
            Err(Errno::ISDIR) => {
                std::fs::remove_dir_all(OsStr::from_bytes(&path_of(parent, path.name())))
                    .during("remove", path)
            }
            removed => removed.during("remove", path),
        }
    }

    /// Writes to the current file.
    pub(crate) fn write(&mut self, offset: u64, data: &[u8]) -> Result {
        self.flusher.admit(data.len() as u64)?;
        let Opened { file, path, .. } = self.current()?;
        if offset.saturating_add(data.len() as u64) > self.size {
            return Err(invalid(format!("{path} has data beyond its size")));
        }
        file.write_all_at(data, offset).during("write", path)
    }

    /// Reads from the current file, and returns its path.
    pub(crate) fn read_back(&self, offset: u64, buffer: &mut [u8]) -> Result<&TreePath> {
        let Opened { file, path, .. } = self.current()?;
        file.read_exact_at(buffer, offset).during("read", path)?;
        Ok(path)
    }

    /// Makes a hole of at most one block in the current file.
    pub(crate) fn punch(&self, range: Range<u64>) -> Result {
        let Opened { file, path, .. } = self.current()?;
        let length = range.end - range.start;
        // File systems free only whole blocks, so a hole must reach beyond the end to free the last one.
        let is_last = range.end == file.metadata().during("read", path)?.len();
        let excess = if is_last { BLOCK_BYTES as u64 } else { 0 };
        match fs::fallocate(
            file,
            FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
            range.start,
            length + excess,
        ) {
            Err(Errno::NOTSUP) => file
                .write_all_at(&vec![0; length as usize], range.start)
                .during("write", path),
            punched => punched.during("write", path),
        }
    }

    /// Gives the root the owner and mode that an archive has omitted.
    pub(crate) fn set_root(&mut self, user: u32, group: u32, mode: u32) {
        let attributes = &mut self.root.attributes;
        attributes.user = user;
        attributes.group = group;
        attributes.mode = mode & PERMISSIONS;
    }

    /// Returns when the tree is on the disk.
    pub(crate) fn finish(mut self) -> Result {
        self.enter(ROOT)?;
        self.root.close()?;
        self.flusher.finish()
    }

    /// Each open directory keeps its attributes in memory, and the sender chooses their number and size.
    fn check_open_attributes(&self, path: &TreePath) -> Result {
        let xattrs = self
            .levels
            .iter()
            .flat_map(|level| &level.attributes.xattrs);
        let bytes: usize = xattrs
            .map(|(name, value)| XATTR_OVERHEAD + name.len() + value.len())
            .sum();
        if bytes > OPEN_XATTR_BYTES {
            return Err(invalid(format!(
                "{path} and its parents have {bytes} bytes of extended attributes; at most {OPEN_XATTR_BYTES} are accepted"
            )));
        }
        Ok(())
    }

    fn top(&self) -> &Opened {
        self.levels.last().unwrap_or(&self.root)
    }

    fn current(&self) -> Result<&Opened> {
        self.current
            .as_ref()
            .ok_or_else(|| invalid("data without a file"))
    }

    fn begin_file(
        &mut self,
        file: File,
        Entry {
            path,
            kind,
            attributes,
        }: Entry,
    ) -> Result {
        let Kind::File { size } = kind else {
            return Err(invalid(format!("{path} is no regular file")));
        };
        self.size = size;
        self.current = Some(Opened {
            file,
            path,
            attributes,
        });
        Ok(())
    }

    /// Creates a member of the open directory. Returns it if it is a regular file.
    fn make(&self, entry: &Entry) -> rustix::io::Result<Option<File>> {
        let parent = &self.top().file;
        let name = entry.path.name();
        match &entry.kind {
            Kind::File { .. } => {
                let flags = CONFINED | OFlags::RDWR | OFlags::CREATE | OFlags::EXCL;
                return Ok(Some(fs::openat(parent, name, flags, PRIVATE)?.into()));
            }
            Kind::Directory => return Err(Errno::ISDIR),
            Kind::Symlink(target) => fs::symlinkat(&target[..], parent, name)?,
            Kind::Fifo => fs::mknodat(parent, name, FileType::Fifo, PRIVATE, 0)?,
            Kind::HardLink(first) => {
                let directory = open_below(&self.root.file, &first.parent())?;
                fs::linkat(directory, first.name(), parent, name, AtFlags::empty())?;
            }
        }
        Ok(None)
    }

    fn enter_parent(&mut self, path: &TreePath) -> Result {
        if path == ROOT {
            return Err(unsupported(path, "must remain a directory"));
        }
        self.enter(&path.parent())
    }

    /// Completes the entries that do not lead to a directory, and opens or creates those that do.
    fn enter(&mut self, directory: &TreePath) -> Result {
        if let Some(current) = self.current.take() {
            resize(&current.file, self.size).during("write", &current.path)?;
            current.close()?;
        }
        while let Some(level) = self.levels.pop_if(|it| !it.path.contains(directory)) {
            level.close()?;
        }
        for name in directory.components().skip(self.levels.len()) {
            let parent = self.top();
            let path = parent.path.join(name)?;
            let is_new = match fs::mkdirat(&parent.file, name, DIRECTORY_MODE) {
                Err(Errno::EXIST) => false,
                made => made.map(|()| true).during("create", &path)?,
            };
            let file = open_directory(&parent.file, name).during("enter", &path)?;
            let mut level = Opened::new(file, path)?;
            if is_new && let Some(owner) = self.owner {
                level.attributes.user = owner.user;
                level.attributes.group = owner.group;
            }
            self.levels.push(level);
        }
        Ok(())
    }
}

/// Opens a directory of a tree without following a link.
pub(crate) fn open_below(root: &File, path: &TreePath) -> rustix::io::Result<File> {
    let mut directory = open_directory(root, b".")?;
    for component in path.components() {
        directory = open_directory(&directory, component)?;
    }
    Ok(directory)
}

fn open_directory(parent: &File, name: &[u8]) -> rustix::io::Result<File> {
    fs::openat(parent, name, CONFINED | OFlags::DIRECTORY, Mode::empty()).map(File::from)
}

/// Most files have their size already, and truncating costs a transaction of the journal.
fn resize(file: &File, size: u64) -> io::Result<()> {
    if file.metadata()?.len() != size {
        file.set_len(size)?;
    }
    Ok(())
}
