//! Describes the upper levels of a tree, so that another tree can be compared with it.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::Dir;
use rustix::io::{self, Errno};
use serde::{Deserialize, Serialize};

use crate::attributes::{Inode, file_type};
use crate::entry::{PERMISSIONS, ROOT, TreePath};
use crate::error::{FileContext, Result};
use crate::writer::open_below;

/// Limits of an outline, which keep its encoding below 1 MiB.
pub(crate) const MEMBERS: usize = 256;
const DEPTH: usize = 8;
/// The mode with which Docker creates a volume.
const INITIAL_MODE: u32 = 0o755;

/// The first members of a tree, level by level. The default stands for a tree that does not exist.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Outline {
    pub(crate) members: Vec<Member>,
    /// Of the root. `None` if that is still as Docker has created it.
    pub(crate) access: Option<Access>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(crate) path: TreePath,
    pub(crate) is_directory: bool,
}

/// The owner and mode of a directory.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Access {
    pub(crate) user: u32,
    pub(crate) group: u32,
    pub(crate) mode: u32,
}

impl Outline {
    /// Reads a tree, which other programs may change meanwhile.
    pub fn of(root: &Path) -> Result<Self> {
        let top = File::open(root).during("open", ROOT)?;
        let mut outline = Self::default();
        outline.add_members(&top, ROOT)?;
        let mut next = 0;
        while let Some(member) = outline.members.get(next) {
            if member.is_directory && member.path.components().count() < DEPTH {
                outline.add_members(&top, &member.path.clone())?;
            }
            next += 1;
        }

        let own = top.metadata().during("read", ROOT)?;
        let outer = root.join("..").metadata().during("read", ROOT)?;
        let access = Access {
            user: own.uid(),
            group: own.gid(),
            mode: own.mode() & PERMISSIONS,
        };
        if !outline.is_empty() || access.user != outer.uid() || access.mode != INITIAL_MODE {
            outline.access = Some(access);
        }
        Ok(outline)
    }

    /// Whether the tree has no member.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    fn add_members(&mut self, top: &File, path: &TreePath) -> Result {
        let directory = match open_below(top, path) {
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => return Ok(()),
            opened => opened.during("open", path)?,
        };
        let room = MEMBERS - self.members.len();
        for name in names(&directory).during("list", path)?.take(room) {
            let name = name.during("list", path)?;
            let path = path.join(&name)?;
            let is_directory = match Inode::Named(&directory, &name).status() {
                Err(Errno::NOENT) => continue,
                status => file_type(&status.during("read", &path)?).is_dir(),
            };
            self.members.push(Member { path, is_directory });
        }
        Ok(())
    }
}

/// Lists a directory, in no particular order.
pub(crate) fn names(directory: &File) -> io::Result<impl Iterator<Item = io::Result<Vec<u8>>>> {
    let all = Dir::read_from(directory)?.map(|member| Ok(member?.file_name().to_bytes().to_vec()));
    Ok(all.filter(|name| !matches!(name.as_deref(), Ok(b"." | b".."))))
}
