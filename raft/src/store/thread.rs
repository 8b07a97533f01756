//! Writer thread of the database.
//!
//! Jobs, including votes, run in the order in which they were queued: Raft may lose data if a vote and a log
//! write are reordered. All queued jobs go into one transaction, so many clients share one flush (group
//! commit). Callbacks run after the flush.

use std::collections::VecDeque;
use std::io;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use openraft::storage::IOFlushed;
use redb::{Database, Durability, ReadableDatabase, WriteTransaction};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;
use weft_base::lock::DirLock;
use weft_base::mutex::lock;

use super::flush::FlushMeter;
use super::seal::Sealer;
use super::tables::{LOG, META, RawSnapshot, SNAPSHOT, SNAPSHOT_CHUNK, meta};
use crate::log::TypeConfig;

/// Capacity of the queue; senders wait when it is full.
const QUEUE: usize = 4096;
/// Jobs per transaction.
const BATCH_JOBS: usize = 1024;
/// Bytes per transaction; the last job may exceed it.
const BATCH_BYTES: usize = 8 << 20;
/// Longest delay of a commit index until another write's transaction includes it. It only speeds up restarts,
/// so it does not justify a separate flush while there are other writes.
const COMMITTED_LINGER: Duration = Duration::from_millis(20);
/// Further delay in flushes of the disk, so that on a slow disk the next write rarely waits for that transaction.
const COMMITTED_LINGER_FLUSHES: u32 = 20;

/// A write or read of the database.
pub(super) enum StoreJob {
    /// Log entries, by index.
    Append {
        entries: Vec<(u64, Vec<u8>)>,
        flushed: IOFlushed<TypeConfig>,
    },
    /// Removes the entries after an index (all with `None`).
    Truncate { after: Option<u64> },
    /// Removes the entries up to an index and records the id of the last one.
    Purge { upto: u64, id: Vec<u8> },
    /// Writes a named value; answered once it is on disk.
    Put {
        name: &'static str,
        value: Vec<u8>,
        done: oneshot::Sender<io::Result<()>>,
    },
    /// Writes the commit index, at any convenient time.
    Committed { id: Vec<u8> },
    /// Replaces the snapshot unless the existing one covers more: openraft may build a snapshot while it
    /// installs another.
    Snapshot {
        reaches: u64,
        meta: Vec<u8>,
        data: bytes::Bytes,
        done: oneshot::Sender<io::Result<()>>,
    },
    /// Replaces snapshot, log and metadata by a snapshot.
    Replace {
        /// Encoded metadata.
        meta: Vec<u8>,
        data: bytes::Bytes,
        /// Encoded id of the last entry in the snapshot.
        id: Vec<u8>,
        /// Encoded vote.
        vote: Vec<u8>,
        done: oneshot::Sender<io::Result<()>>,
    },
    /// Reads the current snapshot.
    ReadSnapshot {
        done: oneshot::Sender<io::Result<Option<RawSnapshot>>>,
    },
    /// Ends the thread once all earlier jobs are on disk.
    Stop,
}

/// Sends jobs to the thread.
#[derive(Clone, Debug)]
pub(super) struct StoreQueue {
    jobs: Jobs,
    room: Arc<Semaphore>,
}

/// Where jobs run.
#[derive(Clone, Debug)]
enum Jobs {
    Thread(Sender<Queued>),
    /// On the caller's thread, for a simulation. The writer is gone once it has stopped.
    InPlace(Arc<Mutex<Option<Writer>>>),
}

impl Jobs {
    fn send(&self, job: Queued) -> io::Result<()> {
        match self {
            Self::Thread(sender) => sender.send(job).map_err(|_| stopped()),
            Self::InPlace(slot) => {
                let mut slot = lock(slot);
                let mut writer = slot.take().ok_or_else(stopped)?;
                if writer.work_off(&mut [job].into()) {
                    writer.finish();
                } else {
                    *slot = Some(writer);
                }
                Ok(())
            }
        }
    }
}

impl StoreQueue {
    /// Queues a job; waits while the queue is full.
    pub(super) async fn push(&self, job: StoreJob) -> io::Result<()> {
        let permit = Arc::clone(&self.room)
            .acquire_owned()
            .await
            .map_err(|_| stopped())?;
        self.jobs.send((job, Some(permit)))
    }

    /// Queues a job and waits for its answer.
    pub(super) async fn ask<T>(
        &self,
        job: impl FnOnce(oneshot::Sender<io::Result<T>>) -> StoreJob,
    ) -> io::Result<T> {
        let (done, answer) = oneshot::channel();
        self.push(job(done)).await?;
        answer.await.map_err(|_| stopped())?
    }

    /// Asks the thread to end, without waiting.
    pub(super) fn stop(&self) {
        // Fails only if the thread has already ended.
        let _ = self.jobs.send((StoreJob::Stop, None));
    }
}

fn stopped() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the store is closed")
}

/// Starts the thread. It owns the database and the lock on the directory until it ends, so no other agent
/// finds the directory free before the last write is complete. The first failure is recorded in `failed`.
pub(super) fn spawn(
    (database, sealer, claim): (Database, Sealer, Arc<DirLock>),
    failed: Arc<OnceLock<String>>,
    meter: FlushMeter,
) -> io::Result<(StoreQueue, Option<JoinHandle<()>>)> {
    let writer = Writer {
        database,
        sealer,
        _claim: claim,
        committed: None,
        snapshot: 0,
        failed,
        meter,
    };
    let room = Arc::new(Semaphore::new(QUEUE));
    if weft_base::task::is_in_place() {
        let jobs = Jobs::InPlace(Arc::new(Mutex::new(Some(writer))));
        return Ok((StoreQueue { jobs, room }, None));
    }
    let (sender, receiver) = channel();
    let thread = std::thread::Builder::new()
        .name("weft-store".to_owned())
        .spawn(move || writer.run(&receiver))?;
    let jobs = Jobs::Thread(sender);
    Ok((StoreQueue { jobs, room }, Some(thread)))
}

type Queued = (StoreJob, Option<OwnedSemaphorePermit>);

#[derive(Debug)]
struct Writer {
    database: Database,
    sealer: Sealer,
    _claim: Arc<DirLock>,
    /// A commit index that is not on disk yet, and its deadline.
    committed: Option<(Vec<u8>, Instant)>,
    /// Last index of the newest snapshot written since the start.
    snapshot: u64,
    /// The first failure. Nothing is written after it, so the disk keeps a consistent prefix.
    failed: Arc<OnceLock<String>>,
    meter: FlushMeter,
}

/// Callbacks to run once the transaction is on disk.
enum CommitCallback {
    Flushed(IOFlushed<TypeConfig>),
    Done(oneshot::Sender<io::Result<()>>),
}

impl Writer {
    fn run(mut self, jobs: &Receiver<Queued>) {
        let mut batch = VecDeque::new();
        loop {
            let first = match &self.committed {
                None => jobs.recv().map_err(|_| RecvTimeoutError::Disconnected),
                Some((_, until)) => {
                    jobs.recv_timeout(until.saturating_duration_since(Instant::now()))
                }
            };
            match first {
                Ok(first) => collect(first, jobs, &mut batch),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return self.finish(),
            }
            if self.work_off(&mut batch) {
                return self.finish();
            }
        }
    }

    /// Executes the collected jobs; returns whether to stop.
    fn work_off(&mut self, batch: &mut VecDeque<Queued>) -> bool {
        let mut stop = false;
        let mut writes = Vec::with_capacity(batch.len());
        let mut reads = Vec::new();
        let mut passed_over = Vec::new();
        let mut permits = Vec::with_capacity(batch.len());
        for (job, permit) in batch.drain(..) {
            permits.push(permit);
            match job {
                StoreJob::Stop => stop = true,
                StoreJob::Committed { id } => {
                    let until = match self.committed.take() {
                        Some((_, until)) => until,
                        None => {
                            let flushes = self.meter.read().sustained * COMMITTED_LINGER_FLUSHES;
                            Instant::now() + COMMITTED_LINGER + flushes
                        }
                    };
                    self.committed = Some((id, until));
                }
                StoreJob::ReadSnapshot { done } => reads.push(done),
                StoreJob::Snapshot { reaches, done, .. } if reaches < self.snapshot => {
                    passed_over.push(done);
                }
                job => {
                    if let StoreJob::Snapshot { reaches, .. } = job {
                        self.snapshot = reaches;
                    }
                    writes.push(job);
                }
            }
        }
        let overdue = self
            .committed
            .as_ref()
            .is_some_and(|(_, until)| *until <= Instant::now());
        if !writes.is_empty() || overdue {
            self.commit(writes);
        }
        for done in passed_over {
            // The receiver may be gone.
            let _ = done.send(match self.failed.get() {
                None => Ok(()),
                Some(reason) => Err(io::Error::other(reason.clone())),
            });
        }
        for done in reads {
            let read = self.read_snapshot();
            // The receiver may be gone.
            let _ = done.send(read);
        }
        stop
    }

    fn finish(mut self) {
        if self.committed.is_some() {
            self.commit(Vec::new());
        }
    }

    fn commit(&mut self, jobs: Vec<StoreJob>) {
        let mut waiting = Vec::with_capacity(jobs.len());
        let result = match self.failed.get() {
            Some(reason) => {
                waiting = jobs.into_iter().filter_map(waiting_of).collect();
                Err(reason.clone())
            }
            None => (self.meter)
                .measure(|| self.transact(jobs, &mut waiting))
                .map_err(|error| error.to_string()),
        };
        if let Err(reason) = &result
            && self.failed.set(reason.clone()).is_ok()
        {
            tracing::error!(%reason, "cannot write the control plane's store");
        }
        self.committed = None;
        for waiter in waiting {
            let answer = result.clone().map_err(io::Error::other);
            match waiter {
                CommitCallback::Flushed(flushed) => flushed.io_completed(answer),
                // The receiver may be gone.
                CommitCallback::Done(done) => drop(done.send(answer)),
            }
        }
    }

    fn transact(&self, jobs: Vec<StoreJob>, waiting: &mut Vec<CommitCallback>) -> io::Result<()> {
        let mut first_error = None;
        let mut transaction = self.database.begin_write().map_err(io::Error::other)?;
        transaction
            .set_durability(Durability::Immediate)
            .map_err(io::Error::other)?;
        transaction.set_two_phase_commit(true);
        for job in jobs {
            if first_error.is_none() {
                first_error = self.write(&transaction, &job).err();
            }
            waiting.extend(waiting_of(job));
        }
        if let Some(error) = first_error {
            return Err(error);
        }
        if let Some((id, _)) = &self.committed {
            self.put(&transaction, meta::COMMITTED, id)?;
        }
        transaction.commit().map_err(io::Error::other)
    }

    fn write(&self, transaction: &WriteTransaction, job: &StoreJob) -> io::Result<()> {
        match job {
            StoreJob::Append { entries, .. } => {
                let mut log = transaction.open_table(LOG).map_err(io::Error::other)?;
                for (index, entry) in entries {
                    let sealed = self.sealer.seal("log", *index, entry)?;
                    log.insert(*index, sealed.as_slice())
                        .map_err(io::Error::other)?;
                }
                Ok(())
            }
            StoreJob::Truncate { after } => {
                let from = after.map_or(0, |index| index + 1);
                let mut log = transaction.open_table(LOG).map_err(io::Error::other)?;
                log.retain_in(from.., |_, _| false)
                    .map_err(io::Error::other)
            }
            StoreJob::Purge { upto, id } => {
                let mut log = transaction.open_table(LOG).map_err(io::Error::other)?;
                log.retain_in(..=*upto, |_, _| false)
                    .map_err(io::Error::other)?;
                drop(log);
                self.put(transaction, meta::PURGED, id)
            }
            StoreJob::Put { name, value, .. } => self.put(transaction, name, value),
            StoreJob::Snapshot { meta, data, .. } => self.write_snapshot(transaction, meta, data),
            StoreJob::Replace {
                meta: described,
                data,
                id,
                vote,
                ..
            } => {
                let mut log = transaction.open_table(LOG).map_err(io::Error::other)?;
                log.retain(|_, _| false).map_err(io::Error::other)?;
                drop(log);
                self.put(transaction, meta::PURGED, id)?;
                self.put(transaction, meta::COMMITTED, id)?;
                self.put(transaction, meta::VOTE, vote)?;
                self.write_snapshot(transaction, described, data)
            }
            StoreJob::Committed { .. } | StoreJob::ReadSnapshot { .. } | StoreJob::Stop => Ok(()),
        }
    }

    fn put(&self, transaction: &WriteTransaction, name: &str, value: &[u8]) -> io::Result<()> {
        let sealed = self.sealer.seal(name, 0, value)?;
        let mut table = transaction.open_table(META).map_err(io::Error::other)?;
        table
            .insert(name, sealed.as_slice())
            .map_err(io::Error::other)?;
        Ok(())
    }

    fn write_snapshot(
        &self,
        transaction: &WriteTransaction,
        snapshot_meta: &[u8],
        data: &[u8],
    ) -> io::Result<()> {
        let mut table = transaction.open_table(SNAPSHOT).map_err(io::Error::other)?;
        table.retain(|_, _| false).map_err(io::Error::other)?;
        let mut chunks = 0;
        for chunk in data.chunks(SNAPSHOT_CHUNK) {
            let sealed = self.sealer.seal("snapshot", chunks, chunk)?;
            table
                .insert(chunks, sealed.as_slice())
                .map_err(io::Error::other)?;
            chunks += 1;
        }
        drop(table);
        let mut named = chunks.to_be_bytes().to_vec();
        named.extend_from_slice(snapshot_meta);
        self.put(transaction, meta::SNAPSHOT, &named)
    }

    fn read_snapshot(&self) -> io::Result<Option<RawSnapshot>> {
        let transaction = self.database.begin_read().map_err(io::Error::other)?;
        super::tables::read_snapshot(&transaction, &self.sealer)
    }
}

fn collect(first: Queued, jobs: &Receiver<Queued>, batch: &mut VecDeque<Queued>) {
    let mut bytes = size(&first.0);
    batch.push_back(first);
    while batch.len() < BATCH_JOBS && bytes < BATCH_BYTES {
        let Ok(next) = jobs.try_recv() else { return };
        bytes += size(&next.0);
        batch.push_back(next);
    }
}

fn size(job: &StoreJob) -> usize {
    match job {
        StoreJob::Append { entries, .. } => entries.iter().map(|(_, bytes)| bytes.len()).sum(),
        StoreJob::Snapshot { data, .. } | StoreJob::Replace { data, .. } => data.len(),
        _ => 0,
    }
}

fn waiting_of(job: StoreJob) -> Option<CommitCallback> {
    match job {
        StoreJob::Append { flushed, .. } => Some(CommitCallback::Flushed(flushed)),
        StoreJob::Put { done, .. }
        | StoreJob::Snapshot { done, .. }
        | StoreJob::Replace { done, .. } => Some(CommitCallback::Done(done)),
        StoreJob::Truncate { .. }
        | StoreJob::Purge { .. }
        | StoreJob::Committed { .. }
        | StoreJob::ReadSnapshot { .. }
        | StoreJob::Stop => None,
    }
}
