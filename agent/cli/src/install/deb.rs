//! Installs a Debian package with `dpkg`, and returns to the state before.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use weft_api::exit::CliError;

use super::{changing, program, purge, run};

const REPACK: &str = include_str!("repack.sh");
/// How long to wait for another package manager, such as unattended-upgrades.
const LOCK_TIMEOUT: Duration = Duration::from_secs(120);
const LOCK_POLL: Duration = Duration::from_secs(1);

/// The way back to the state before an installation.
#[derive(Debug)]
pub(super) enum Undo {
    Remove,
    Purge,
    /// Install the package in this temporary directory.
    Install(Repacked),
}

/// A directory of this process with `old.deb`. Dropping it deletes the directory.
#[derive(Debug)]
pub(super) struct Repacked(PathBuf);

impl Drop for Repacked {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

impl Undo {
    /// Prepares the return from `package`. `agent` is the running process.
    pub(super) fn prepare(package: &Path, agent: Option<u32>) -> Result<Self, CliError> {
        match &*state()? {
            "config-files" => return Ok(Self::Remove),
            "" | "not-installed" => return Ok(Self::Purge),
            _ => {}
        }
        let dir = package.with_file_name("repacked");
        fs::create_dir(&dir).map_err(changing(&dir))?;
        let repacked = Repacked(dir);
        let running = agent.map(program::executable).unwrap_or_default();
        let mut script = Command::new("sh");
        script
            .args(["-ec", REPACK, "repack"])
            .arg(package)
            .arg(running);
        run(script.current_dir(&repacked.0)).map_err(|error| {
            CliError::failed(format!("cannot save the installed package: {error}"))
        })?;
        Ok(Self::Install(repacked))
    }

    pub(super) fn perform(&self) -> Result<(), CliError> {
        if let Self::Install(Repacked(dir)) = self {
            return install(&dir.join("old.deb"));
        }
        dpkg("--remove", "weft")?;
        // The caller knows better which files are new.
        weft_base::files::remove(Path::new(purge::LIST))?;
        if matches!(self, Self::Purge) {
            dpkg("--purge", "weft")?;
        }
        Ok(())
    }
}

/// Returns dpkg's state of the package, such as `installed`; empty if dpkg does not know it.
fn state() -> Result<String, CliError> {
    // A query for one name would fail for an unknown package, like a query that cannot read the database.
    let mut query = Command::new("dpkg-query");
    let all = run(query.args(["--show", "--showformat=${Package} ${db:Status-Status}\n"]))?;
    let state = all.lines().find_map(|line| line.strip_prefix("weft "));
    Ok(state.unwrap_or_default().to_owned())
}

pub(super) fn install(package: &Path) -> Result<(), CliError> {
    dpkg("--install", package)
}

/// Whether dpkg has changed nothing, because another package manager runs.
pub(super) fn is_locked(error: &CliError) -> bool {
    let text = error.to_string();
    text.contains("dpkg: error: dpkg") && text.contains("lock")
}

fn dpkg(action: &str, what: impl AsRef<OsStr>) -> Result<(), CliError> {
    let mut command = Command::new("dpkg");
    command.args(["--force-confold", action]).arg(what);
    command.env("DEBIAN_FRONTEND", "noninteractive");
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match run(&mut command) {
            Err(error) if is_locked(&error) && Instant::now() < deadline => sleep(LOCK_POLL),
            result => return result.map(drop),
        }
    }
}
