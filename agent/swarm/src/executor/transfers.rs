//! Does this node's part in moves, exports and imports of volumes.
//!
//! Level-triggered: the assignment names each transfer's phase, and the staging directory shows how far it has come. So a
//! restarted agent continues. `weft_tasks::plan` decides the phases.

mod archive;
mod job;
mod local;
mod namesake;
mod source;
mod staging;
mod target;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use weft_model::NodeId;
use weft_model::topic::Topic;
use weft_model::workload::{TransferId, VolumeTransfer};

pub(crate) use self::archive::ImportReceipt;
use self::job::Job;
pub(super) use self::staging::remove_leftovers;
use crate::backend::Frames;
use crate::feed::{self, Assignment};
use crate::pipe::Pipe;
use crate::shared::Shared;

/// Largest window of a pipe.
const WINDOW: usize = 2 << 20;
/// Time by which this node's assignment may lag behind a caller's.
const LAG: Duration = Duration::from_secs(10);
/// Streams that one move may read. Those of a crashed target take some seconds to end.
const READERS: usize = 3;

/// The transfers that concern this node.
pub(crate) struct VolumeWorker {
    shared: Arc<Shared>,
    open: watch::Sender<BTreeMap<TransferId, OpenTransfer>>,
}

#[derive(Clone)]
struct OpenTransfer {
    row: watch::Receiver<Arc<VolumeTransfer>>,
    /// Passes the stream of an archive to the transfer's job.
    clients: mpsc::Sender<Pipe>,
    readers: Arc<Semaphore>,
}

impl VolumeWorker {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            open: watch::Sender::default(),
        }
    }

    /// Keeps a job for each assigned transfer.
    pub(super) async fn follow(&self, mut assignments: watch::Receiver<Option<Arc<Assignment>>>) {
        let mut rows = BTreeMap::new();
        let mut jobs = JoinSet::new();
        assignments.mark_changed();
        while assignments.changed().await.is_ok() {
            let assignment = assignments.borrow_and_update().clone().unwrap_or_default();
            // Dropping its sender ends a job.
            rows.retain(|id, _| assignment.transfers.contains_key(id));
            self.open
                .send_modify(|all| all.retain(|id, _| rows.contains_key(id)));
            for (id, row) in &assignment.transfers {
                rows.entry(*id)
                    .or_insert_with(|| self.start(row, &mut jobs))
                    .send_replace(row.clone());
            }
            while jobs.try_join_next().is_some() {}
        }
    }

    fn start(
        &self,
        first: &Arc<VolumeTransfer>,
        jobs: &mut JoinSet<()>,
    ) -> watch::Sender<Arc<VolumeTransfer>> {
        let (sender, row) = watch::channel(first.clone());
        let (clients, arrivals) = mpsc::channel(1);
        let job = Job::new(self.shared.clone(), first.clone(), arrivals);
        jobs.spawn(weft_base::task::essential("transfer", job.run(row.clone())));
        let open = OpenTransfer {
            row,
            clients,
            readers: Arc::new(Semaphore::new(READERS)),
        };
        self.open
            .send_modify(|all| drop(all.insert(first.id, open)));
        sender
    }

    async fn find(&self, id: TransferId) -> Option<OpenTransfer> {
        let mut open = self.open.subscribe();
        let all = timeout(LAG, open.wait_for(|all| all.contains_key(&id)))
            .await
            .ok()?
            .ok()?;
        all.get(&id).cloned()
    }

    /// Connects to the archive of an export or import on any node.
    pub(crate) async fn open_archive(&self, node: NodeId, id: TransferId) -> Result<Pipe, String> {
        if self.shared.backend.local_node() != Some(node) {
            return Pipe::open(
                &self.shared,
                node,
                (Topic::VolumeArchive, feed::encode(&id)?),
                WINDOW,
            )
            .await;
        }
        let (near, far) = Pipe::pair(WINDOW);
        self.admit_client(id, far).await;
        Ok(near)
    }

    /// Answers [`Topic::VolumeArchive`].
    pub(crate) fn serve_archive(self: Arc<Self>, id: TransferId, incoming: Frames) -> Frames {
        Pipe::accept(incoming, WINDOW, move |pipe| async move {
            self.admit_client(id, pipe).await
        })
    }

    /// Any client but the first sees a cut.
    async fn admit_client(&self, id: TransferId, pipe: Pipe) {
        if let Some(open) = self.find(id).await {
            let _ = open.clients.try_send(pipe);
        }
    }
}
