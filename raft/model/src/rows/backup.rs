//! Backups, as the API passes them on.

use std::fmt;

use super::Revision;

/// An encoded backup. It gives full control over the cluster.
pub struct BackupFile {
    /// Contents of the file.
    pub bytes: Vec<u8>,
    /// Revision of the state.
    pub revision: Revision,
    /// Whether it includes every change that was acknowledged before the request. False if there was no leader
    /// to ask.
    pub complete: bool,
}

impl fmt::Debug for BackupFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BackupFile(revision {}, ..)", self.revision)
    }
}
