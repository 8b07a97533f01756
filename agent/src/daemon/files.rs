//! Names the files that agents create. Their directories may also contain files of other programs.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use weft_raft::control::DataDir;

use super::api::former;
use super::node::reconcile::GATEWAY_HUB;
use super::{SEGMENTS, run_lock};
use crate::config::Config;
use crate::{container, docker, install};

/// Files in the run directory, besides those with a constant here. All releases use these names.
const RUN_FILES: [&str; 4] = [
    "applied",
    "dataplane.lock",
    "dataplane.sock",
    "esp-kernel.json",
];

/// Returns the files that a data directory may contain.
pub(crate) fn data_files(dir: &Path) -> impl Iterator<Item = PathBuf> {
    let own = [former::FILE, docker::KNOWN_NETWORKS].map(|name| dir.join(name));
    DataDir(dir).files().chain(with_temporary(own))
}

/// Removes the files in the run directory, then the directory if it is empty. Containers, namespaces and processes
/// must have ended.
pub(crate) fn remove_run_files(config: &Config) -> io::Result<()> {
    let dir = &config.run_dir;
    container::remove_files(dir)?;
    let names = RUN_FILES.into_iter().chain([run_lock::FILE, GATEWAY_HUB]);
    let socket_lock = config.socket.with_added_extension("lock");
    for file in with_temporary(names.map(|name| dir.join(name))).chain([socket_lock]) {
        install::remove_file(&file)?;
    }
    for empty in [&config.netns_dir(), &dir.join(SEGMENTS), dir] {
        // It has other files, or is a mount point.
        let _ = fs::remove_dir(empty);
    }
    Ok(())
}

fn with_temporary(files: impl IntoIterator<Item = PathBuf>) -> impl Iterator<Item = PathBuf> {
    let files = files.into_iter();
    files.flat_map(|file| [file.with_extension("new"), file])
}
