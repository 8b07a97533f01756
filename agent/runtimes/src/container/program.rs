//! Finds a command like a shell does, before any resources are created for it.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use nix::unistd::{AccessFlags, access};
use thiserror::Error;

/// Exit statuses of a shell according to POSIX (Shell Command Language, 2.8.2).
const STATUS_NOT_FOUND: u8 = 127;
const STATUS_NOT_EXECUTABLE: u8 = 126;

/// Why a command cannot be started.
#[derive(Debug, Error)]
pub enum ProgramError {
    /// The file does not exist, or no directory in `PATH` contains it.
    #[error("command `{}` not found; use a command in $PATH or a path", .0.display())]
    NotFound(OsString),
    /// The kernel cannot execute the file.
    #[error("cannot execute command `{}`: {source}", program.display())]
    NotExecutable {
        /// The command as specified by the user.
        program: OsString,
        /// The underlying error.
        source: io::Error,
    },
}

impl ProgramError {
    /// Returns the exit status that a shell would use.
    pub fn status(&self) -> u8 {
        match self {
            Self::NotFound(_) => STATUS_NOT_FOUND,
            Self::NotExecutable { .. } => STATUS_NOT_EXECUTABLE,
        }
    }

    /// Converts an error of execve(2).
    pub(super) fn new(program: &OsStr, source: io::Error) -> Self {
        if source.kind() == io::ErrorKind::NotFound {
            Self::NotFound(program.to_owned())
        } else {
            Self::NotExecutable {
                program: program.to_owned(),
                source,
            }
        }
    }
}

/// Checks whether `program` can be started, as far as possible without starting it.
///
/// # Errors
/// If it cannot be started.
pub(super) fn check(program: &OsStr, search_path: Option<&OsStr>) -> Result<(), ProgramError> {
    if program.as_bytes().contains(&b'/') {
        return executable(Path::new(program)).map_err(|error| ProgramError::new(program, error));
    }
    let mut denied = None;
    for directory in std::env::split_paths(search_path.unwrap_or(OsStr::new("/bin:/usr/bin"))) {
        let file = candidate(&directory, program);
        match executable(&file) {
            Ok(()) => return Ok(()),
            // A directory without search permission counts as empty, like in a shell.
            Err(error) if file.exists() => denied = Some(error),
            Err(_) => {}
        }
    }
    Err(match denied {
        Some(error) => ProgramError::new(program, error),
        None => ProgramError::NotFound(program.to_owned()),
    })
}

/// Returns the path of a program in a directory of `PATH`. An empty entry is the working directory.
fn candidate(directory: &Path, program: &OsStr) -> PathBuf {
    if directory.as_os_str().is_empty() {
        Path::new(".").join(program)
    } else {
        directory.join(program)
    }
}

fn executable(path: &Path) -> io::Result<()> {
    if !std::fs::metadata(path)?.is_file() {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    access(path, AccessFlags::X_OK).map_err(io::Error::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_is_found_in_path() {
        let path = OsStr::new("/nonexistent:/bin:/usr/bin");
        assert!(check(OsStr::new("sh"), Some(path)).is_ok());
        assert!(check(OsStr::new("/bin/sh"), None).is_ok());
    }

    #[test]
    fn missing_is_127_not_executable_is_126() {
        for (program, status) in [
            ("no-such-command", 127),
            ("/nonexistent/sh", 127),
            ("/etc", 126),
            ("/dev/null", 126),
            ("/etc/passwd", 126),
        ] {
            let error = check(OsStr::new(program), Some(OsStr::new("/bin"))).unwrap_err();
            assert_eq!(error.status(), status, "{error}");
        }
    }

    #[test]
    fn not_executable_in_path_is_126() {
        let error = check(OsStr::new("passwd"), Some(OsStr::new("/etc"))).unwrap_err();
        assert_eq!(error.status(), 126, "{error}");
    }
}
