//! Atomic writes of small files that only their owner may read.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use weft_base::files;
use zeroize::Zeroizing;

use super::IdentityError;

/// Keys and certificates are under 2 KiB; larger files are invalid.
const MAX_LEN: u64 = 64 << 10;
const OWNER_ONLY_DIR: u32 = 0o700;
const OTHERS: u32 = 0o077;

/// Reads a file; `None` if it does not exist. The contents are wiped on drop.
pub(super) fn read(path: &Path) -> Result<Option<Zeroizing<Vec<u8>>>, IdentityError> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(failed(path, "cannot be opened", &e)),
    };
    let mut bytes = Zeroizing::new(Vec::with_capacity(4096));
    file.take(MAX_LEN + 1)
        .read_to_end(&mut bytes)
        .map_err(|e| failed(path, "cannot be read", &e))?;
    if bytes.len() as u64 > MAX_LEN {
        let text = "too large for a key or certificate; check that the file belongs to weft";
        return Err(problem(path, text));
    }
    Ok(Some(bytes))
}

/// Like [`read`], but rejects a file that group or other users can access.
pub(super) fn read_secret(path: &Path) -> Result<Option<Zeroizing<Vec<u8>>>, IdentityError> {
    if let Ok(meta) = fs::metadata(path)
        && meta.permissions().mode() & OTHERS != 0
    {
        let mode = meta.permissions().mode() & 0o777;
        let text =
            format!("other users can access this private key (mode {mode:04o}); run chmod 600");
        return Err(problem(path, text));
    }
    read(path)
}

/// Creates `dir` and its parents with access for the owner only, unless it exists.
pub(super) fn make_dir(dir: &Path) -> Result<(), IdentityError> {
    DirBuilder::new()
        .recursive(true)
        .mode(OWNER_ONLY_DIR)
        .create(dir)
        .map_err(|e| failed(dir, "cannot be created", &e))
}

/// Replaces a file atomically: after a crash it has the old or the new contents.
pub(super) fn replace(path: &Path, contents: &[u8]) -> Result<(), IdentityError> {
    files::replace_durably(path, &partial_path(path), contents, files::PRIVATE)
        .map_err(|e| failed(path, "cannot be written", &e))
}

/// Removes a file and the remains of an interrupted [`replace`]. Missing files are no error.
pub(super) fn remove(path: &Path) -> Result<(), IdentityError> {
    let gone = || -> io::Result<()> {
        let partly = files::remove(&partial_path(path))?;
        if files::remove(path)? || partly {
            files::flush_directory_of(path)?;
        }
        Ok(())
    };
    gone().map_err(|e| failed(path, "cannot be removed", &e))
}

fn partial_path(path: &Path) -> PathBuf {
    path.with_added_extension("partial")
}

fn failed(path: &Path, failure: &str, error: &io::Error) -> IdentityError {
    problem(path, format!("{failure}: {error}"))
}

pub(super) fn problem(path: &Path, problem: impl Into<String>) -> IdentityError {
    IdentityError::File {
        path: path.to_owned(),
        problem: problem.into(),
    }
}
