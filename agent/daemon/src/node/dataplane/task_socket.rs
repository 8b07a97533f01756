//! The agent's side of [`weft_dataplane::task_socket`].

use std::io;
use std::os::unix::net::UnixListener;
use std::sync::Arc;

use weft_dataplane::{DataplanePaths, task_socket};
use weft_host::config::Config;

use super::{Dataplane, ProcessNeed};

/// The socket that tasks mount in place of Docker's. It works as long as the agent or the data-plane process runs.
#[derive(Clone, Debug)]
pub(crate) struct TaskSocket {
    listener: Arc<UnixListener>,
    need: ProcessNeed,
}

impl TaskSocket {
    /// Takes the listener back from the data-plane process, or creates it.
    pub(crate) async fn open(config: &Config, dataplane: &Dataplane) -> io::Result<Self> {
        let path = config.task_socket();
        let kept = task_socket::take_back(&DataplanePaths::new(&config.run_dir), &path).await;
        let was_kept = kept.is_some();
        let listener = Arc::new(kept.map_or_else(|| task_socket::create(&path), Ok)?);
        dataplane.wanted.send_modify(|wanted| {
            wanted.task_socket = Some(listener.clone());
            // The previous agent's decision holds until this one knows its tasks.
            wanted.tasks = Some(was_kept);
        });
        let need = dataplane.need(|wanted| &mut wanted.tasks);
        Ok(Self { listener, need })
    }

    /// Returns a non-blocking descriptor of the listener.
    pub(crate) fn listener(&self) -> io::Result<UnixListener> {
        self.listener.try_clone()
    }

    /// Sets whether a task mounts the socket, which must then outlive this agent.
    pub(crate) fn keep(&self, needed: bool) {
        self.need.set(needed);
    }
}
