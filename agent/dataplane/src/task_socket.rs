//! The listener that tasks mount in place of Docker's socket.
//!
//! A bind mount refers to the socket's inode, on which nothing can listen again after its last descriptor is
//! closed. The agent and the data-plane process therefore hold one descriptor each. Only the agent accepts
//! connections; while none runs, they wait in the backlog.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::{Arc, Mutex};

use tokio::net::UnixStream;
use tracing::debug;
use weft_base::mutex;

use crate::client::DataplaneClient;
use crate::paths::DataplanePaths;

/// The process's descriptor of the listener.
#[derive(Default)]
pub(crate) struct KeptSocket(Mutex<Option<Arc<OwnedFd>>>);

impl KeptSocket {
    pub(crate) fn get(&self) -> Option<Arc<OwnedFd>> {
        mutex::lock(&self.0).clone()
    }

    pub(crate) fn set(&self, socket: Option<OwnedFd>) {
        *mutex::lock(&self.0) = socket.map(Arc::new);
    }

    pub(crate) fn is_needed(&self) -> bool {
        mutex::lock(&self.0).is_some()
    }
}

/// Returns the listener at `path`, if a data-plane process has kept it.
pub async fn take_back(paths: &DataplanePaths, path: &Path) -> Option<UnixListener> {
    // New tasks cannot use a listener whose file was removed or replaced. `WouldBlock` means a full backlog.
    let probe = UnixStream::connect(path).await;
    if probe.is_err_and(|error| error.kind() != ErrorKind::WouldBlock) {
        return None;
    }
    // A successor may take over during the first attempt.
    for _ in 0..2 {
        let asked = async {
            let mut process = DataplaneClient::connect(&paths.current()).await?;
            process.hand_over_task_socket().await
        };
        match asked.await {
            Ok(Some(socket)) => return Some(socket.into()),
            Ok(None) => {}
            Err(error) => debug!(%error, "cannot take back the socket of tasks"),
        }
    }
    None
}

/// Creates a non-blocking listener at `path`, in a private directory.
///
/// # Errors
/// If the file system refuses.
pub fn create(path: &Path) -> io::Result<UnixListener> {
    if let Some(dir) = path.parent() {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    }
    // Docker creates a directory if the source of a bind mount is missing.
    if fs::remove_dir(path).is_err() {
        weft_base::files::remove(path)?;
    }
    let listener = UnixListener::bind(path)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}
