use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use thiserror::Error;
use weft_host::files::RUN_LOCK;

/// Longer than any process ID.
const MAX_PID_LEN: u64 = 16;

/// Lock that an agent holds while it uses a run directory. An agent removes unknown weft objects in its run
/// directory, so two agents would remove each other's sandboxes.
///
/// The kernel releases the lock when the process ends for any reason.
#[derive(Debug)]
pub(super) struct RunClaim {
    _file: File,
}

/// Why a run directory could not be locked.
#[derive(Debug, Error)]
pub(super) enum ClaimError {
    /// Another agent uses it.
    #[error(
        "another weft agent (pid {pid}) uses {}; stop it, or give this one its own --run-dir \
         and --data-dir",
        dir.display()
    )]
    Held {
        /// Process ID of that agent; `unknown` if it is just starting.
        pid: String,
        /// The run directory.
        dir: PathBuf,
    },
    /// The lock file cannot be created or locked.
    #[error("cannot lock {}: {source}", path.display())]
    Io {
        /// Path of the lock file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

impl RunClaim {
    /// Locks an existing run directory.
    pub(super) fn acquire(dir: &Path) -> Result<Self, ClaimError> {
        let path = dir.join(RUN_LOCK);
        let failed = |source| ClaimError::Io {
            path: path.clone(),
            source,
        };
        let mut file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .custom_flags(libc::O_NOFOLLOW)
            .open(&path)
            .map_err(failed)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(ClaimError::Held {
                    pid: holder(&file),
                    dir: dir.to_owned(),
                });
            }
            Err(TryLockError::Error(source)) => return Err(failed(source)),
        }
        file.set_len(0)
            .and_then(|()| file.rewind())
            .and_then(|()| write!(file, "{}", std::process::id()))
            .map_err(failed)?;
        Ok(Self { _file: file })
    }
}

/// Reads the process ID for the error message. An agent that is just starting has not written it yet.
fn holder(file: &File) -> String {
    let mut pid = String::new();
    match file.take(MAX_PID_LEN).read_to_string(&mut pid) {
        Ok(_) if !pid.trim().is_empty() => pid.trim().to_owned(),
        _ => "unknown".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_directory_is_exclusive() {
        let dir = tempfile::tempdir().unwrap();
        let held = RunClaim::acquire(dir.path()).unwrap();
        let refused = RunClaim::acquire(dir.path()).unwrap_err().to_string();
        let pid = format!("pid {}", std::process::id());
        assert!(refused.contains(&pid), "{refused}");
        assert!(
            refused.contains(&dir.path().display().to_string()),
            "{refused}"
        );
        drop(held);
        RunClaim::acquire(dir.path()).unwrap();
    }
}
