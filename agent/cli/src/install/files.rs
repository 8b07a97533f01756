//! Replaces files atomically, and compares them.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use ring::digest::{Context, SHA256};
use weft_base::files::{flush_directory_of, replace_durably, replace_with};
use weft_base::hex;
use weft_base::mutex::lock;

/// Device, inode and time of the last change.
type FileVersion = (u64, u64, i64, i64);

/// Replaces a file in one step; a reader sees the old or the new content.
pub(super) fn put(path: &Path, content: impl Read, mode: u32) -> io::Result<()> {
    make_dir(path.parent().unwrap_or(path))?;
    replace_durably(path, &temporary(path), content, mode)
}

/// Makes `path` another name of the file or symbolic link `original`.
pub(super) fn link(original: &Path, path: &Path) -> io::Result<()> {
    make_dir(path.parent().unwrap_or(path))?;
    replace_with(path, &temporary(path), |new| fs::hard_link(original, new))?;
    flush_directory_of(path)
}

/// Returns the name of a new file before it is complete.
pub(super) fn temporary(path: &Path) -> PathBuf {
    path.with_added_extension("new")
}

/// Creates a directory and its parents, readable for all regardless of the umask.
pub(super) fn make_dir(dir: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = dir.ancestors().take_while(|dir| !dir.exists()).collect();
    missing.into_iter().rev().try_for_each(|dir| {
        fs::create_dir(dir)?;
        fs::set_permissions(dir, Permissions::from_mode(0o755))
    })
}

/// Returns the SHA-256 digest of a file in hexadecimal; `None` if it cannot be read.
pub(super) fn digest(path: &Path) -> Option<String> {
    // A host is examined several times per second while its agent starts.
    static KNOWN: Mutex<BTreeMap<FileVersion, String>> = Mutex::new(BTreeMap::new());
    /// Smaller files may change twice within the resolution of their timestamps.
    const LARGE: u64 = 1 << 20;
    let file = File::open(path).ok()?;
    let found = file.metadata().ok()?;
    let version = (found.dev(), found.ino(), found.ctime(), found.ctime_nsec());
    if let Some(digest) = lock(&KNOWN).get(&version) {
        return Some(digest.clone());
    }
    let digest = digest_of(BufReader::with_capacity(1 << 16, file)).ok()?;
    if found.len() > LARGE {
        lock(&KNOWN).insert(version, digest.clone());
    }
    Some(digest)
}

/// Returns the SHA-256 digest of a content in hexadecimal.
pub(crate) fn digest_of(mut content: impl BufRead) -> io::Result<String> {
    let mut context = Context::new(&SHA256);
    while let chunk @ [_, ..] = content.fill_buf()? {
        context.update(chunk);
        let len = chunk.len();
        content.consume(len);
    }
    Ok(hex::encode(context.finish().as_ref()))
}

#[cfg(test)]
mod tests {
    use weft_base::files::remove;

    use super::*;

    #[test]
    fn files_are_replaced_without_leftovers() {
        let dir = tempfile::tempdir().unwrap();
        let (path, other) = (dir.path().join("new/weft"), dir.path().join("new/other"));
        put(&path, &b"a"[..], 0o644).unwrap();
        link(&path, &other).unwrap();
        link(&path, &other).unwrap();
        put(&path, &b"abc"[..], 0o600).unwrap();
        assert_eq!(fs::read(&other).unwrap(), b"a");
        assert!(digest(&path).unwrap().starts_with("ba7816bf8f01cfea"));
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(dir.path().join("new")).unwrap().count(), 2);
        assert!(remove(&path).unwrap());
        assert!(!remove(&path).unwrap());
    }
}
