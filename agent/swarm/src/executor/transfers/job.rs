//! Performs the phases of one transfer that are this node's, and reports on them.

use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, OnceCell, mpsc, watch};
use tokio::time::{Instant, sleep};
use tracing::debug;
use weft_copy::CopyError;
use weft_model::protocol::Feature;
use weft_model::workload::TransferKind::{Export, Import, Move};
use weft_model::workload::TransferPhase::{Preparing, Retiring, Undoing};
use weft_model::workload::{TransferCause, TransferStatus, VolumeTransfer, WorkloadCommand};
use weft_tasks::short_line;

use crate::executor::runner::{Fault, Step, transient};
use crate::pipe::{Pipe, Writer};
use crate::shared::Shared;

const RETRY: Duration = Duration::from_millis(500);
/// Time after which a move gives up if all its attempts fail early.
const PATIENCE: Duration = Duration::from_secs(30);
/// Each report of progress costs a flush on the managers.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Job {
    pub(super) shared: Arc<Shared>,
    /// As at the start of the current phase.
    pub(super) transfer: Arc<VolumeTransfer>,
    pub(super) progress: watch::Sender<TransferStatus>,
    pub(super) arrivals: mpsc::Receiver<Pipe>,
    /// The reader of an export, while the users of its volume stop.
    pub(super) client: Option<Pipe>,
    /// The same for an import.
    pub(super) importer: Option<ImportClient>,
    /// Docker's data directory.
    pub(super) root: OnceCell<PathBuf>,
    /// Held by the job's thread, which may outlast its phase.
    turn: Arc<Mutex<()>>,
}

/// A client whose archive is unpacked.
pub(super) struct ImportClient {
    pub(super) writer: Writer,
    /// The answer that it waits for.
    pub(super) receipt: Vec<u8>,
}

impl Job {
    pub(super) fn new(
        shared: Arc<Shared>,
        transfer: Arc<VolumeTransfer>,
        arrivals: mpsc::Receiver<Pipe>,
    ) -> Self {
        Self {
            shared,
            transfer,
            progress: watch::Sender::default(),
            arrivals,
            client: None,
            importer: None,
            root: OnceCell::new(),
            turn: Arc::default(),
        }
    }

    /// Returns when the transfer no longer concerns this node.
    pub(super) async fn run(mut self, mut row: watch::Receiver<Arc<VolumeTransfer>>) {
        while row.has_changed().is_ok() {
            self.transfer = row.borrow().clone();
            let phase = self.transfer.phase;
            let is_due = self.transfer.status.result.is_none()
                && self
                    .transfer
                    .actor()
                    .is_some_and(|it| Some(it) == self.shared.backend.local_node());
            tokio::select! {
                never = self.perform(), if is_due => match never {},
                _ = row.wait_for(|now| now.phase != phase) => {}
            }
        }
    }

    async fn perform(&mut self) -> Infallible {
        let (shared, transfer) = (self.shared.clone(), self.transfer.clone());
        self.progress = watch::Sender::default();
        let mut progress = self.progress.subscribe();
        let reporting = async {
            loop {
                sleep(PROGRESS_INTERVAL).await;
                let _ = progress.changed().await;
                let status = progress.borrow_and_update().clone();
                report(&shared, &transfer, status).await;
            }
        };
        let result = tokio::select! {
            result = self.persist() => result,
            never = reporting => never,
        };
        let result = Some(result.map_err(|why| short_line(&why)));
        let status = TransferStatus {
            result,
            cause: self.progress.borrow().cause,
            ..TransferStatus::default()
        };
        report(&shared, &transfer, status).await;
        std::future::pending().await
    }

    /// Repeats the phase after transient faults.
    async fn persist(&mut self) -> Result<(), String> {
        // These steps may be half done, and wait only for this host's Docker.
        let must_end = self.transfer.phase.is_decided() || self.transfer.is_irrevocable();
        let mut failing_since = None;
        loop {
            let began = Instant::now();
            let why = match self.step().await {
                Ok(()) => return Ok(()),
                Err(Fault::Final(why)) => return Err(why),
                Err(Fault::Transient(why)) => why,
            };
            // A long copy in advance may be cut many times, and still succeed.
            if self.transfer.phase == Preparing && began.elapsed() > PATIENCE {
                failing_since = None;
            }
            let may_repeat = self.transfer.kind == Move
                && failing_since.get_or_insert_with(Instant::now).elapsed() < PATIENCE;
            if !must_end && !may_repeat {
                return Err(why);
            }
            debug!(error = why, "cannot continue a transfer yet");
            sleep(RETRY).await;
        }
    }

    async fn step(&mut self) -> Step {
        match (self.transfer.kind, self.transfer.phase) {
            (_, Retiring) => self.retire().await,
            (_, Undoing) => self.undo().await,
            (Move, Preparing) => self.copy_in_advance().await,
            (Move, _) => self.complete_copy().await,
            (Export, Preparing) => self.prepare_export().await,
            (Export, _) => self.export().await,
            (Import, Preparing) => self.unpack().await,
            (Import, _) => self.complete_import().await,
        }
    }

    /// Returns the fault that ends this phase, and adds its cause to the report.
    pub(super) fn refuse(&self, cause: TransferCause, why: String) -> Fault {
        if self.has(Feature::GuardedTransfers) {
            self.progress.send_modify(|status| status.cause = cause);
        }
        Fault::Final(why)
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.shared.plugin().with_view(|view| view.has(feature))
    }

    /// Works on files, after any earlier work of this job has ended.
    pub(super) async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Step<T> + Send + 'static,
    ) -> Step<T> {
        blocking(self.turn.clone().lock_owned().await, work).await
    }
}

/// Runs work on a thread, which holds a guard until its end.
pub(super) async fn blocking<T: Send + 'static>(
    guard: impl Send + 'static,
    work: impl FnOnce() -> Step<T> + Send + 'static,
) -> Step<T> {
    let thread = tokio::task::spawn_blocking(move || {
        let _guard = guard;
        work()
    });
    thread
        .await
        .map_err(|error| Fault::Final(error.to_string()))?
}

/// Returns when the report is committed.
async fn report(shared: &Shared, transfer: &VolumeTransfer, status: TransferStatus) {
    let Some(node) = transfer.actor() else { return };
    let command = WorkloadCommand::ReportTransfer {
        node,
        id: transfer.id,
        phase: transfer.phase,
        status,
    };
    while let Err(error) = shared.backend.submit(command.clone()).await {
        debug!(%error, "cannot report a transfer yet");
        sleep(RETRY).await;
    }
}

impl From<CopyError> for Fault {
    fn from(error: CopyError) -> Self {
        match &error {
            CopyError::Stream(cause) if cause.kind() == ErrorKind::TimedOut => {
                Self::Final("the stream has stalled".to_owned())
            }
            CopyError::Stream(_) => transient(error),
            CopyError::File { error: cause, .. } if cause.kind() == ErrorKind::PermissionDenied => {
                Self::Final(format!(
                    "{error}; the agent needs CAP_FOWNER, CAP_FSETID and CAP_SETFCAP, and no RestrictSUIDSGID in its unit"
                ))
            }
            _ => Self::Final(error.to_string()),
        }
    }
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Self {
        Self::Final(format!("cannot use Docker's data directory: {error}"))
    }
}
