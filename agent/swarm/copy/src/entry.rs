//! Describes the members of a tree.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::error::{CopyError, Result, invalid};

/// Twice `PATH_MAX`. It also limits the open directories.
const PATH_BYTES: usize = 8192;
/// The bits of a mode that `chmod` sets.
pub(crate) const PERMISSIONS: u32 = 0o7777;

/// A path below the root, without `.` or `..`. The root's is empty. Paths sort in the order of a walk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<u8>")]
pub(crate) struct TreePath(Vec<u8>);

pub(crate) const ROOT: &TreePath = &TreePath(Vec::new());

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) path: TreePath,
    pub(crate) kind: Kind,
    pub(crate) attributes: Attributes,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    Directory,
    File {
        size: u64,
    },
    Symlink(Vec<u8>),
    /// A further name of an earlier entry.
    HardLink(TreePath),
    Fifo,
}

/// Extended attributes by name. They include ACLs and capabilities.
pub(crate) type Xattrs = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attributes {
    pub(crate) mode: u32,
    pub(crate) user: u32,
    pub(crate) group: u32,
    pub(crate) modified: Time,
    pub(crate) accessed: Time,
    pub(crate) xattrs: Xattrs,
}

/// Since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Time {
    pub(crate) seconds: i64,
    pub(crate) nanoseconds: u32,
}

impl TreePath {
    pub(crate) fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub(crate) fn components(&self) -> impl DoubleEndedIterator<Item = &[u8]> {
        components(&self.0)
    }

    /// Returns the last component; empty for the root.
    pub(crate) fn name(&self) -> &[u8] {
        self.components().next_back().unwrap_or_default()
    }

    pub(crate) fn parent(&self) -> Self {
        let end = self.0.len().saturating_sub(self.name().len() + 1);
        Self(self.0[..end].to_vec())
    }

    pub(crate) fn join(&self, name: &[u8]) -> Result<Self> {
        [&self.0, name].join(&b'/').try_into()
    }

    /// Whether `other` is this path, or below it.
    pub(crate) fn contains(&self, other: &Self) -> bool {
        self == ROOT || matches!(other.0.strip_prefix(self.bytes()), Some([] | [b'/', ..]))
    }

    /// Returns `None` unless `directory` contains this path.
    pub(crate) fn relative_to(&self, directory: &Self) -> Option<Self> {
        let rest = self.0.strip_prefix(directory.bytes())?;
        directory
            .contains(self)
            .then(|| Self(rest.strip_prefix(b"/").unwrap_or(rest).to_vec()))
    }
}

fn components(path: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/')
        .filter(|name| !matches!(*name, b"" | b"."))
}

impl TryFrom<Vec<u8>> for TreePath {
    type Error = CopyError;

    /// Takes an absolute path as relative, like `tar`.
    fn try_from(bytes: Vec<u8>) -> Result<Self> {
        let path = Self(Vec::from_iter(components(&bytes)).join(&b'/'));
        if path.0.len() > PATH_BYTES {
            return Err(invalid(format!(
                "a path has {} bytes; at most {PATH_BYTES} are accepted",
                path.0.len()
            )));
        }
        if path.0.contains(&0) || path.components().any(|name| name == b"..") {
            return Err(invalid(format!(
                "path {path} contains `..` or a zero byte; only paths inside the volume are accepted"
            )));
        }
        Ok(path)
    }
}

impl Ord for TreePath {
    fn cmp(&self, other: &Self) -> Ordering {
        self.components().cmp(other.components())
    }
}

impl PartialOrd for TreePath {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for TreePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "./{}", String::from_utf8_lossy(&self.0).escape_debug())
    }
}
