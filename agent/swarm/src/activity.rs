//! Detects the end of deployments on this manager's socket by an idle timeout. Docker's client sends no final request.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;
use weft_base::mutex::lock;
use weft_model::FileId;
use weft_model::workload::Workloads;

/// Pause between the requests of a deployment after which it counts as ended.
pub(crate) const QUIET: Duration = Duration::from_secs(10);

/// The requests of deployments on this manager's socket.
#[derive(Default)]
pub(crate) struct Activity(Mutex<Requests>);

#[derive(Default)]
struct Requests {
    open: usize,
    last_end: Option<Instant>,
    /// Files that were changed through this manager.
    files: BTreeSet<FileId>,
}

/// Marks a request as open, until it is dropped.
pub(crate) struct OpenRequest<'a>(&'a Activity);

impl Activity {
    pub(crate) fn begin(&self) -> OpenRequest<'_> {
        lock(&self.0).open += 1;
        OpenRequest(self)
    }

    pub(crate) fn note_file(&self, id: FileId) {
        lock(&self.0).files.insert(id);
    }

    /// Returns the files of deployments that have ended, and forgets those that no workload waits for.
    pub(crate) fn ended(&self, workloads: &Workloads) -> BTreeSet<FileId> {
        let mut requests = lock(&self.0);
        if requests.open > 0 || requests.last_end.is_some_and(|at| at.elapsed() < QUIET) {
            return BTreeSet::new();
        }
        let is_pending = |id: &FileId| {
            workloads
                .services
                .values()
                .any(|row| row.pending_files.contains(id))
        };
        requests.files.retain(is_pending);
        requests.files.clone()
    }
}

impl Drop for OpenRequest<'_> {
    fn drop(&mut self) {
        let mut requests = lock(&self.0.0);
        requests.open -= 1;
        requests.last_end = Some(Instant::now());
    }
}
