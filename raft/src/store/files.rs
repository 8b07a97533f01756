//! Small files in the data directory.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use ring::rand::{SecureRandom, SystemRandom};
use weft_base::files::{PRIVATE, flush_directory_of, replace_durably};

/// Free space that a disk needs before a store that ran out of space resumes, so that it does not fail again
/// at once.
const ROOM: usize = 1 << 20;

/// Name of the file with which [`try_room`] tests the disk.
pub(crate) const ROOM_FILE: &str = "room";

/// Replaces `path` with `bytes`, readable by its owner only. After a crash at any point the file has either
/// the old or the new contents.
pub(crate) fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    replace_durably(path, &path.with_extension("new"), bytes, PRIVATE)
}

/// Tests whether the disk of `dir` accepts writes, with a temporary file.
pub(crate) fn try_room(dir: &Path) -> io::Result<()> {
    let path = dir.join(ROOM_FILE);
    // Random data, which no file system can compress.
    let mut bytes = vec![0; ROOM];
    let drawn = SystemRandom::new().fill(&mut bytes);
    drawn.map_err(|_| io::Error::other("the system's random source failed"))?;
    let written = fs::write(&path, &bytes).and_then(|()| File::open(&path)?.sync_all());
    let removed = remove(&path);
    written.and(removed)
}

/// Removes `path` if it exists, and syncs the removal to disk.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    if weft_base::files::remove(path)? {
        flush_directory_of(path)?;
    }
    Ok(())
}

/// Reads `path`; `None` if it does not exist. More than `limit` bytes are an error.
pub(crate) fn read(path: &Path, limit: u64) -> io::Result<Option<Vec<u8>>> {
    let length = match fs::metadata(path) {
        Ok(metadata) => metadata.len(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    if length > limit {
        let reason = format!("it has {length} bytes; expected at most {limit}");
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    fs::read(path).map(Some)
}
