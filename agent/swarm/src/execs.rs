//! Remembers on which node each `exec` runs. Its later requests have only the ID that the node's Docker has given it.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;
use weft_base::mutex::lock;
use weft_model::{NodeId, TaskId};

/// Time for which an `exec` without a session is remembered. Docker forgets one that has ended after some minutes.
const MEMORY: Duration = Duration::from_hours(1);
/// From this number on, the `exec` that was used longest ago is forgotten, unless it has a session.
const COUNT: usize = 16_384;

/// A task on another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Remote {
    pub(crate) node: NodeId,
    pub(crate) task: TaskId,
    /// Name of its container.
    pub(crate) name: String,
}

#[derive(Default)]
pub(crate) struct Execs(Mutex<BTreeMap<String, Exec>>);

struct Exec {
    remote: Remote,
    used: Instant,
    sessions: usize,
}

/// Keeps an `exec` in memory.
pub(crate) struct OpenSession<'a>(&'a Execs, &'a str);

impl Execs {
    /// A node cannot take over a known ID.
    pub(crate) fn add(&self, id: String, remote: Remote) {
        let mut all = lock(&self.0);
        all.retain(|_, exec| exec.sessions > 0 || exec.used.elapsed() < MEMORY);
        if all.len() >= COUNT {
            let idle = all.iter().filter(|(_, exec)| exec.sessions == 0);
            let oldest = idle.min_by_key(|(_, exec)| exec.used);
            if let Some(id) = oldest.map(|(id, _)| id.clone()) {
                all.remove(&id);
            }
        }
        all.entry(id).or_insert(Exec {
            remote,
            used: Instant::now(),
            sessions: 0,
        });
    }

    pub(crate) fn find(&self, id: &str) -> Option<Remote> {
        self.touch(id, 0)
    }

    pub(crate) fn begin<'a>(&'a self, id: &'a str) -> OpenSession<'a> {
        self.touch(id, 1);
        OpenSession(self, id)
    }

    fn touch(&self, id: &str, sessions: isize) -> Option<Remote> {
        let mut all = lock(&self.0);
        let exec = all.get_mut(id)?;
        exec.used = Instant::now();
        exec.sessions = exec.sessions.saturating_add_signed(sessions);
        Some(exec.remote.clone())
    }
}

impl Drop for OpenSession<'_> {
    fn drop(&mut self) {
        self.0.touch(self.1, -1);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn exec_is_remembered_for_as_long_as_its_session() {
        let execs = Execs::default();
        let add = |id: &str, node| {
            let (task, name) = (TaskId::MIN, String::new());
            execs.add(id.to_owned(), Remote { node, task, name });
        };
        add("backup", NodeId::MIN);
        add("idle", NodeId::MIN);
        let session = execs.begin("backup");
        sleep(2 * MEMORY).await;
        add("later", NodeId::MIN);
        drop(session);
        add("backup", NodeId::MAX);
        assert_eq!(execs.find("backup").unwrap().node, NodeId::MIN);
        assert_eq!(execs.find("idle"), None);
    }
}
