//! Saves a manager's state before weft's data is deleted: it may be the cluster's last copy.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use weft_api::client::Client;
use weft_api::exit::CliError;
use weft_host::config::Config;
use weft_host::facts::now_ms;
use weft_model::Role;
use weft_raft::control::{ControlConfig, ControlPlane, DataDir};

use super::{block_on, changing, files, settings};

/// Deletion list for the package's `postrm`, which runs without program and configuration: the data directory,
/// then one file per line.
pub(super) const LIST: &str = "/var/lib/weft/purge.list";
const BACKUPS: &str = "/var/backups";

/// A copy of a manager's state.
enum StateCopy {
    /// A file for `weft restore`.
    Backup(Vec<u8>),
    /// An archive of the data directory, for a manager that cannot make a complete backup.
    Files(Vec<u8>),
}

impl StateCopy {
    async fn read(config: &Config, accepts_backup: bool) -> Result<Self, CliError> {
        let dir = &config.data_dir;
        let backup = if accepts_backup {
            match Client::new(&config.socket).backup().await {
                Ok(backup) => Some(backup.bytes),
                Err(_) => backup(dir).await,
            }
        } else {
            None
        };
        match backup {
            Some(bytes) => Ok(Self::Backup(bytes)),
            None => archive(dir).map(Self::Files).map_err(|error| {
                CliError::failed(format!("cannot read {}: {error}", dir.display()))
            }),
        }
    }

    /// Writes the copy, with an ending for its kind.
    fn write(&self, path: &Path) -> Result<PathBuf, CliError> {
        let (path, bytes) = match self {
            Self::Backup(bytes) => (path.with_extension("backup"), bytes),
            Self::Files(bytes) => (path.with_extension("tar"), bytes),
        };
        files::put(&path, &bytes[..], 0o600).map_err(changing(&path))?;
        Ok(path)
    }
}

fn archive(dir: &Path) -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(Vec::new());
    for path in super::agent_files::data_files(dir).filter(|path| path.is_file()) {
        archive.append_file(
            path.strip_prefix(dir).unwrap_or(&path),
            &mut File::open(&path)?,
        )?;
    }
    archive.into_inner()
}

/// Saves the state of a manager below [`BACKUPS`]. Returns a line that says where.
pub(super) async fn keep_backup(config: &Config) -> Result<String, CliError> {
    let saved = async {
        let copy = StateCopy::read(config, true).await?;
        let path = copy.write(&Path::new(BACKUPS).join(format!("weft-{}", now_ms() / 1000)))?;
        let recovery = match copy {
            StateCopy::Backup(_) => {
                format!("'weft restore {}' continues the cluster", path.display())
            }
            StateCopy::Files(_) => format!(
                "unpack it in {} to get the manager back",
                config.data_dir.display()
            ),
        };
        Ok(format!(
            "Saved the cluster's state and keys in {}; {recovery}",
            path.display()
        ))
    };
    saved.await.map_err(|error: CliError| {
        CliError::failed(format!(
            "cannot save the cluster's state: {error}; correct that, or discard it with `weft leave --force`"
        ))
    })
}

/// Runs the helper command with which a package prepares a purge, which may follow its removal. Without [`LIST`],
/// a purge deletes no data.
///
/// # Errors
/// If a file cannot be written.
pub(crate) fn prepare_purge() -> Result<ExitCode, CliError> {
    let config = settings::config()?;
    let dir = &config.data_dir;
    forget(&config)?;
    if DataDir(dir).has_state() {
        // The file stays after a mere removal, and a backup would bypass the unlock key.
        block_on(StateCopy::read(&config, !DataDir(dir).is_locked()))??
            .write(&dir.join("purge"))?;
    }
    let paths = [dir.clone()]
        .into_iter()
        .chain(super::agent_files::data_files(dir))
        .chain(super::agent_files::image_paths(dir));
    let lines: String = paths.map(|path| format!("{}\n", path.display())).collect();
    files::put(Path::new(LIST), lines.as_bytes(), 0o600).map_err(changing(Path::new(LIST)))?;
    Ok(ExitCode::SUCCESS)
}

/// Removes the files of [`prepare_purge`].
pub(super) fn forget(config: &Config) -> Result<(), CliError> {
    let copies = ["purge.backup", "purge.tar"].map(|name| config.data_dir.join(name));
    for path in [PathBuf::from(LIST)].iter().chain(&copies) {
        weft_base::files::remove(path).map_err(changing(path))?;
    }
    Ok(())
}

/// Returns a backup of a stopped manager; `None` if it may lack changes, because other managers are needed.
async fn backup(data_dir: &Path) -> Option<Vec<u8>> {
    let config = ControlConfig::new(data_dir, env!("CARGO_PKG_VERSION"));
    let control = ControlPlane::open(config).await.ok()?;
    // Only a leader answers this.
    let is_led = control.token(Role::Worker).await.is_ok();
    let backup = control.backup().await.ok().filter(|_| is_led);
    control.shutdown().await;
    backup.filter(|file| file.complete).map(|file| file.bytes)
}
