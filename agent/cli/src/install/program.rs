//! The program to install, and what a host has installed.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde::{Deserialize, Serialize};
use weft_api::exit::CliError;
use weft_host::config::{Config, DEFAULT_FILE};
use weft_model::codec;
use weft_raft::control::DataDir;

use super::{files, layout};

/// The running executable, even if its file was replaced.
pub(crate) const THIS_PROGRAM: &str = "/proc/self/exe";

/// A weft program.
#[derive(Clone, Debug)]
pub(crate) struct Program {
    pub(super) path: PathBuf,
    /// The Debian package that contains it, if that is to be installed.
    pub(crate) deb: Option<PathBuf>,
    pub(crate) digest: String,
    pub(crate) version: String,
    /// Its newest protocol.
    pub(crate) protocol: u16,
}

impl Program {
    /// Returns this program.
    pub(crate) fn this() -> Result<Self, CliError> {
        Ok(Self {
            path: THIS_PROGRAM.into(),
            deb: None,
            digest: digest(Path::new(THIS_PROGRAM))?,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            protocol: codec::newest_version(),
        })
    }

    /// Reads a program, which may be of another version.
    pub(crate) fn at(path: PathBuf, deb: Option<PathBuf>) -> Result<Self, CliError> {
        let said = Command::new(&path).arg("--version").output()?.stdout;
        let said = String::from_utf8_lossy(&said);
        let (version, protocol) = parse_version(&said).ok_or_else(|| {
            CliError::failed(format!(
                "the package's program is `{}`; use a package of this release",
                said.lines().next().unwrap_or_default()
            ))
        })?;
        Ok(Self {
            digest: digest(&path)?,
            path,
            deb,
            version,
            protocol,
        })
    }

    /// Whether a process runs this program.
    pub(crate) fn is_run_by(&self, pid: u32) -> bool {
        files::digest(&executable(pid)).as_ref() == Some(&self.digest)
    }
}

fn digest(path: &Path) -> Result<String, CliError> {
    files::digest(path).ok_or_else(|| CliError::failed(format!("cannot read {}", path.display())))
}

/// Parses the output of `weft --version`.
fn parse_version(text: &str) -> Option<(String, u16)> {
    let (version, details) = text.strip_prefix("weft ")?.split_once(' ')?;
    let protocol = details
        .split_once("protocol ")?
        .1
        .split([')', ','])
        .next()?;
    Some((version.to_owned(), protocol.parse().ok()?))
}

/// Returns the program of a process.
pub(super) fn executable(pid: u32) -> PathBuf {
    format!("/proc/{pid}/exe").into()
}

/// The state of a host that a failed change must restore. Files are represented by their digests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Installed {
    /// The agent's program, or else the installed one.
    pub(crate) program: Option<String>,
    pub(crate) unit: Option<String>,
    pub(crate) config: Option<String>,
    pub(crate) is_enabled: bool,
    pub(crate) is_running: bool,
    /// Whether the disk has the files of a member of a cluster.
    pub(crate) is_member: bool,
}

impl Installed {
    /// Reads this host. `agent` is the process that responds.
    pub(crate) fn read(config: &Config, agent: Option<u32>) -> Self {
        let file = if layout::is_packaged() {
            Path::new(layout::PACKAGED_PROGRAM)
        } else {
            layout::program()
        };
        let running = agent.and_then(|pid| files::digest(&executable(pid)));
        Self {
            program: running.or_else(|| files::digest(file)),
            unit: layout::unit().and_then(files::digest),
            config: files::digest(Path::new(DEFAULT_FILE)),
            is_enabled: layout::is_enabled(),
            is_running: agent.is_some(),
            is_member: DataDir(&config.data_dir).is_member(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_of_releases_are_read() {
        let released = parse_version("weft 0.2.0 (commit 3aa27ae550c3, protocol 11)\n");
        assert_eq!(released, Some(("0.2.0".to_owned(), 11)));
        assert_eq!(parse_version("weft 0.1.0\n"), None);
        let this = parse_version(&format!("weft {}\n", crate::version::details()));
        assert_eq!(this.unwrap().1, codec::NEWEST_VERSION);
    }
}
