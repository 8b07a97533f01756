//! Lets only one command at a time change the installation of a host.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use weft_api::exit::CliError;

use super::changing;

const FILE: &str = "/run/weft-install.lock";
/// Longer than a host needs to notice that its operator has gone, and to undo the changes.
const TIMEOUT: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_millis(100);

/// The lock. Dropping it removes the file.
#[derive(Debug)]
pub(crate) struct InstallLock {
    _file: File,
}

impl InstallLock {
    /// Waits for the lock.
    pub(crate) fn acquire() -> Result<Self, CliError> {
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            let file = weft_base::lock::open(Path::new(FILE)).map_err(changing(Path::new(FILE)))?;
            // The previous owner may have removed this file.
            let inode = file.metadata()?.ino();
            if file.try_lock().is_ok() && fs::metadata(FILE).is_ok_and(|now| now.ino() == inode) {
                return Ok(Self { _file: file });
            }
            sleep(POLL);
        }
        Err(CliError::failed(
            "another command is installing weft on this host; wait until it has ended",
        ))
    }
}

impl Drop for InstallLock {
    fn drop(&mut self) {
        let _ = fs::remove_file(FILE);
    }
}
