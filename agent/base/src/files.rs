//! Directories that only their owner can access, and the agent's files there.

use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

const MODE: u32 = 0o700;

/// Creates a directory, or restricts access to an existing one.
///
/// # Errors
/// If the parent is missing or the file system refuses.
pub fn make_dir(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(MODE).create(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    match fs::metadata(path)?.permissions().mode() & 0o7777 {
        MODE => Ok(()),
        _ => fs::set_permissions(path, Permissions::from_mode(MODE)),
    }
}

/// Writes a file so that it always has either its previous or its new content.
pub fn replace_file(path: &Path, text: &str) -> io::Result<()> {
    let new = path.with_extension("new");
    fs::write(&new, text)?;
    fs::rename(&new, path)
}

/// Removes a file or a symbolic link, if it exists. Returns whether it did.
pub fn remove(path: &Path) -> io::Result<bool> {
    // A read-only file system also refuses to remove a missing file.
    if !exists(path) {
        return Ok(false);
    }
    match fs::remove_file(path) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Whether there is a file, or a symbolic link that may lead nowhere.
pub fn exists(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok()
}
