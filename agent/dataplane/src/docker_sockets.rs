//! Keeps the listeners and the sessions of weft's Docker API while no agent runs.
//!
//! A bind mount refers to a socket's inode, on which nothing can listen again after its last descriptor is
//! closed. The agent and the data-plane process therefore hold one descriptor each. The agent accepts connections;
//! during its restart, they wait in the backlog. It passes each [`Session`] to the process, which finishes it even if
//! it has a successor by then.

use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::os::unix::net::{self, UnixListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::debug;
use weft_base::http::server::ACCEPT_PAUSE;
use weft_base::session::{self, Marker, Session};

use crate::client::DataplaneClient;
use crate::paths::DataplanePaths;

/// Time without a request from an agent after which clients get an error. A running agent sends one every 5 s.
const ABSENCE: Duration = Duration::from_secs(20);
/// Sessions of one process. The agent relays further ones itself.
const SESSIONS: usize = 4096;
const NO_AGENT: &str = concat!(
    "HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/json\r\nConnection: close\r\n\r\n",
    r#"{"message":"the weft agent is not running; start it, or reach the engine with 'docker --context default'"}"#,
);

/// The process's part of the Docker API.
pub(crate) struct KeptSockets {
    /// The containers' listener, then the users' listener. Changes with each request of an agent.
    listeners: watch::Sender<Vec<Arc<OwnedFd>>>,
    sessions: Arc<Semaphore>,
}

impl KeptSockets {
    pub(crate) fn new() -> Self {
        Self {
            listeners: watch::Sender::default(),
            sessions: Arc::new(Semaphore::new(SESSIONS)),
        }
    }

    pub(crate) fn set(&self, listeners: Vec<OwnedFd>) {
        self.listeners
            .send_replace(listeners.into_iter().map(Arc::new).collect());
    }

    /// Returns the listeners.
    pub(crate) fn hand_over(&self) -> Vec<Arc<OwnedFd>> {
        // Ends the stand-in, because an agent has returned.
        self.listeners.send_modify(|_| {});
        self.listeners.borrow().clone()
    }

    pub(crate) fn has_listeners(&self) -> bool {
        !self.listeners.borrow().is_empty()
    }

    pub(crate) fn is_needed(&self) -> bool {
        self.has_listeners() || self.sessions.available_permits() < SESSIONS
    }

    /// Starts a session from the descriptors of its client, its engine and its marker.
    pub(crate) fn relay(&self, parts: Vec<OwnedFd>, marker: Option<PathBuf>) -> io::Result<()> {
        let place = self.sessions.clone().try_acquire_owned();
        let place = place.map_err(io::Error::other)?;
        // Without listeners, the process may have decided to exit.
        if !self.has_listeners() {
            return Err(io::Error::other("the process keeps no Docker socket"));
        }
        let mut parts = parts.into_iter();
        let mut stream = || {
            let part = parts.next().ok_or(ErrorKind::InvalidInput)?;
            UnixStream::from_std(net::UnixStream::from(part))
        };
        let session = Session {
            client: stream()?,
            engine: stream()?,
            marker: marker.zip(parts.next()).map(|(path, file)| Marker {
                path,
                file: file.into(),
            }),
        };
        weft_base::task::spawn(async {
            session.run().await;
            drop(place);
        });
        Ok(())
    }

    /// Answers clients while the agent is stopped, because they would wait for ever. Never returns.
    pub(crate) async fn stand_in(&self) {
        let mut requests = self.listeners.subscribe();
        loop {
            if timeout(ABSENCE, requests.changed()).await.is_err() {
                let listeners = requests.borrow().clone();
                let _refusing: JoinSet<_> = listeners.into_iter().map(refuse_all).collect();
                let _ = requests.changed().await;
            }
        }
    }
}

async fn refuse_all(listener: Arc<OwnedFd>) -> io::Result<()> {
    let listener = tokio::net::UnixListener::from_std(listener.try_clone()?.into())?;
    loop {
        let Ok((mut client, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        weft_base::task::spawn(async {
            // Go's client discards an answer that precedes its request.
            let _ = timeout(ABSENCE, client.readable()).await;
            let _ = client.write_all(NO_AGENT.as_bytes()).await;
            session::close(client).await;
        });
    }
}

/// Returns the listeners at these paths, if a data-plane process has kept them: the containers' listener, then the
/// users' listener.
pub async fn take_back(paths: &DataplanePaths, files: [&Path; 2]) -> [Option<UnixListener>; 2] {
    // A listener is unreachable if its file was removed or replaced.
    let is_usable = [is_open(files[0]).await, is_open(files[1]).await];
    // A successor may take over during the first attempt.
    let attempts = if is_usable.contains(&true) { 2 } else { 0 };
    for _ in 0..attempts {
        let asked = async {
            let mut process = DataplaneClient::connect(&paths.current()).await?;
            process.hand_over_docker_sockets().await
        };
        match asked.await {
            Ok(kept) if kept.is_empty() => {}
            Ok(kept) => {
                let mut kept = kept.into_iter().map(UnixListener::from);
                return is_usable.map(|is_usable| kept.next().take_if(|_| is_usable));
            }
            // The second attempt would delay the agent as long again.
            Err(error) if error.kind() == ErrorKind::TimedOut => {
                DataplaneClient::kill_if_stalled(&paths.current()).await;
            }
            Err(error) => debug!(%error, "cannot take back the Docker sockets"),
        }
    }
    [None, None]
}

async fn is_open(path: &Path) -> bool {
    // `WouldBlock` means a full backlog.
    let error = UnixStream::connect(path).await.err();
    error.is_none_or(|error| error.kind() == ErrorKind::WouldBlock)
}

/// Creates the non-blocking listener of containers at `path`, in a private directory.
///
/// # Errors
/// If the file system refuses.
pub fn create(path: &Path) -> io::Result<UnixListener> {
    // Docker creates directories if the source of a bind mount is missing.
    if let Some(dir) = path.parent() {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        fs::set_permissions(dir, Permissions::from_mode(0o700))?;
    }
    if fs::remove_dir(path).is_err() {
        weft_base::files::remove(path)?;
    }
    let listener = UnixListener::bind(path)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn clients_wait_for_a_restart_but_not_for_ever() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("docker.sock");
        let (kept, agent) = (Arc::new(KeptSockets::new()), create(&path).unwrap());
        kept.set(vec![agent.try_clone().unwrap().into()]);
        let process = kept.clone();
        tokio::spawn(async move { process.stand_in().await });
        let ask = async || {
            let mut client = UnixStream::connect(&path).await.unwrap();
            client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
            client
        };
        // The second round follows the return of an agent.
        for _ in 0..2 {
            kept.hand_over();
            sleep(ABSENCE / 4).await;
            let _early = ask().await;
            sleep(ABSENCE / 4).await;
            agent.accept().unwrap();

            let mut answer = String::new();
            ask().await.read_to_string(&mut answer).await.unwrap();
            assert_eq!(answer, NO_AGENT);
        }
    }
}
