//! Gathers facts about an archive while its entries pass.

use crate::entry::{Entry, Kind, ROOT, TreePath};
use crate::outline::Access;

const OWNER_RIGHTS: u32 = 0o700;
/// The bits that let the group and others read.
const READERS: u32 = 0o044;

#[derive(Default)]
pub(super) struct Census {
    /// Entries other than directories and sidecars.
    pub(super) files: u64,
    /// The deepest directory with all those files.
    common: Option<TreePath>,
    /// Whether the root has an entry.
    pub(super) has_root: bool,
    /// Whether weft has written the archive, so that its root was a volume's.
    pub(super) is_export: bool,
    /// Owner and mode for a root without an entry. `None` while the archive is empty.
    pub(super) access: Option<Access>,
    /// The latest entry of a directory that no earlier one contains.
    outermost: Option<TreePath>,
}

impl Census {
    pub(super) fn add(&mut self, entry: &Entry) {
        let path = &entry.path;
        self.has_root |= path == ROOT;
        self.admit_readers(entry);
        if entry.kind != Kind::Directory && !is_sidecar(path.name()) {
            self.files += 1;
            let common = self.common.get_or_insert_with(|| path.parent());
            while !common.contains(path) {
                *common = common.parent();
            }
        }
    }

    /// Returns the subdirectory that has all files.
    pub(super) fn sole_directory(&self) -> Option<&TreePath> {
        self.common.as_ref().filter(|common| *common != ROOT)
    }

    /// Opens the root to the group or to others only if they may read a member. PostgreSQL refuses a more open directory.
    fn admit_readers(&mut self, entry: &Entry) {
        let access = self.access.get_or_insert(Access {
            user: entry.attributes.user,
            group: entry.attributes.group,
            mode: OWNER_RIGHTS,
        });
        let outermost = self.outermost.as_ref();
        let is_covered = outermost.is_some_and(|directory| directory.contains(&entry.path));
        // The mode of a link means nothing.
        if is_covered || matches!(entry.kind, Kind::Symlink(_)) || is_sidecar(entry.path.name()) {
            return;
        }
        let readers = entry.attributes.mode & READERS;
        access.mode |= readers | (readers >> 2);
        if entry.kind == Kind::Directory {
            self.outermost = Some(entry.path.clone());
        }
    }
}

/// Whether a file only describes its neighbours. macOS adds such files, and weft keeps one beside Docker's `_data`.
pub(super) fn is_sidecar(name: &[u8]) -> bool {
    name.starts_with(b"._") || matches!(name, b".DS_Store" | b"weft-id")
}
