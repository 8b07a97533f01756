//! Storage of a manager: the Raft log, its vote and its snapshot, in one crash-safe database (`raft.redb`).
//! Every record is encrypted with the node's own key (`seal.key`).
//!
//! One thread owns the database and writes to it, see [`thread`]. All records are read and checked at start;
//! afterwards the log is served from memory.

mod commit_file;
mod damage;
pub(crate) mod files;
mod flush;
mod log;
mod opening;
mod padlock;
mod seal;
mod slots;
mod tables;
mod thread;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::JoinHandle;

use bytes::Bytes;
use redb::{Database, Durability};
use serde::{Deserialize, Serialize};
use weft_base::lock::DirLock;
use weft_model::{ClusterId, NodeId, codec};

use crate::log::{RaftId, SnapshotMeta, Vote, frozen};
use commit_file::CommitFile;
use flush::FlushMeter;
use log::Log;
use seal::Sealer;
use tables::meta;
use thread::{StoreJob, StoreQueue};

pub(crate) use flush::{FLUSHES_PER_WRITE, FlushTimes};
pub(crate) use log::LogStore;
pub(crate) use padlock::{Padlock, PadlockError, reveal, settle};

/// Memory for database pages, in bytes. The log is served from memory, so pages are only read for writing.
const PAGE_CACHE: usize = 4 << 20;

/// Owner of a store. Checked at start, to detect a store copied from another node before it votes twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoreHeader {
    /// The node that writes the store.
    pub(crate) node: NodeId,
    /// The node's cluster.
    pub(crate) cluster: ClusterId,
    /// The node's id in the Raft membership.
    pub(crate) raft_id: RaftId,
}

/// Reason why a store cannot be created or used.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// A file of the store is missing.
    #[error("{} is missing: {REBUILD}", path.display())]
    Missing {
        /// Path of the file.
        path: PathBuf,
    },
    /// A file of the store was corrupted.
    #[error("{} is damaged ({reason}): {REBUILD}", path.display())]
    Damaged {
        /// Path of the file.
        path: PathBuf,
        /// The detected problem.
        reason: String,
    },
    /// A later version of the agent wrote the store.
    #[error(
        "{} has records of protocol {found}, and this agent supports protocols up to {known}: \
         {SAME_VERSION}",
        path.display()
    )]
    Newer {
        /// Path of the file.
        path: PathBuf,
        /// Version of the record.
        found: u16,
        /// Newest version that this agent supports.
        known: u16,
    },
    /// The store belongs to another node or cluster.
    #[error("{} belongs to another node or cluster: {REBUILD}", path.display())]
    Foreign {
        /// Path of the file.
        path: PathBuf,
    },
    /// An I/O error.
    #[error("cannot use {}: {source}", path.display())]
    Io {
        /// Path of the file.
        path: PathBuf,
        /// The error.
        source: io::Error,
    },
}

/// Remedy for a damaged store. The command explains what remains if there is no other manager.
pub(crate) const REBUILD: &str =
    "`weft rejoin` rebuilds it from the other managers; a single manager needs a backup";

/// Remedy for data of a later protocol.
pub(crate) const SAME_VERSION: &str = "install the version of weft that the other hosts use";

/// An open store. Raft uses the log, the state machine the rest.
#[derive(Debug)]
pub(crate) struct Store {
    pub(crate) header: StoreHeader,
    path: PathBuf,
    log: LogStore,
    queue: StoreQueue,
    failure: Arc<OnceLock<String>>,
    meter: FlushMeter,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Store {
    /// File name of the database in a data directory.
    pub(crate) const FILE: &str = "raft.redb";
    /// File name of the encryption key.
    pub(crate) const KEY_FILE: &str = Sealer::FILE;

    /// Creates an empty store. Replaces existing files, so the caller must know that they are only the
    /// remains of an interrupted attempt.
    pub(crate) fn create(
        dir: &Path,
        header: StoreHeader,
        claim: Arc<DirLock>,
    ) -> Result<Self, StoreError> {
        Self::wipe(dir)?;
        let path = dir.join(Self::FILE);
        let failed = |source| StoreError::Io {
            path: path.clone(),
            source,
        };
        let key_path = dir.join(Sealer::FILE);
        let sealer = Sealer::create(&key_path).map_err(|source| StoreError::Io {
            path: key_path.clone(),
            source,
        })?;
        let database = redb::Builder::new()
            .set_cache_size(PAGE_CACHE)
            .create(&path)
            .map_err(|error| failed(io::Error::other(error)))?;
        let store = Self::begin(path.clone(), header, (database, sealer, claim))?;
        private(&path)
            .and_then(|()| weft_base::files::flush_directory_of(&path))
            .map_err(failed)?;
        Ok(store)
    }

    /// Creates an empty store in an empty database.
    fn begin(
        path: PathBuf,
        header: StoreHeader,
        owned: (Database, Sealer, Arc<DirLock>),
    ) -> Result<Self, StoreError> {
        write_header(&owned.0, &owned.1, header).map_err(|source| StoreError::Io {
            path: path.clone(),
            source,
        })?;
        Self::start(path, header, owned, Log::default())
    }

    /// Opens a store, whose key `padlock` may encrypt, and checks every record.
    pub(crate) fn open(
        dir: &Path,
        node: NodeId,
        cluster: ClusterId,
        claim: Arc<DirLock>,
        padlock: Option<&Padlock>,
    ) -> Result<Self, StoreError> {
        let path = dir.join(Self::FILE);
        let key_path = dir.join(Sealer::FILE);
        if !path.exists() {
            return Err(StoreError::Missing { path });
        }
        let sealer = match Sealer::load(&key_path, padlock) {
            Ok(Some(sealer)) => sealer,
            Ok(None) => return Err(StoreError::Missing { path: key_path }),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                return Err(StoreError::Damaged {
                    path: key_path,
                    reason: error.to_string(),
                });
            }
            Err(source) => {
                return Err(StoreError::Io {
                    path: key_path,
                    source,
                });
            }
        };
        let opening::Contents {
            database,
            header,
            log,
        } = opening::open(&path, &sealer)?;
        if header.node != node || header.cluster != cluster {
            return Err(StoreError::Foreign { path });
        }
        Self::start(path, header, (database, sealer, claim), log)
    }

    /// Whether `dir` has any file of a store.
    pub(crate) fn is_present(dir: &Path) -> bool {
        dir.join(Self::FILE).exists() || dir.join(Sealer::FILE).exists()
    }

    /// Removes the files of a store.
    pub(crate) fn wipe(dir: &Path) -> Result<(), StoreError> {
        for name in [Self::FILE, Sealer::FILE] {
            let path = dir.join(name);
            files::remove(&path).map_err(|source| StoreError::Io { path, source })?;
        }
        Ok(())
    }

    fn start(
        path: PathBuf,
        header: StoreHeader,
        owned: (Database, Sealer, Arc<DirLock>),
        log: Log,
    ) -> Result<Self, StoreError> {
        let (failure, meter) = (Arc::default(), FlushMeter::default());
        let spawned = thread::spawn(owned, Arc::clone(&failure), meter.clone());
        let (queue, thread) = spawned.map_err(|source| {
            let path = path.clone();
            StoreError::Io { path, source }
        })?;
        Ok(Self {
            header,
            path,
            log: LogStore::new(log, queue.clone()),
            queue,
            failure,
            meter,
            thread: Mutex::new(thread),
        })
    }

    /// Uses a [file for the newest commit index](commit_file). Call it before Raft reads the log.
    pub(crate) fn use_commit_file(&self, path: &Path) -> io::Result<()> {
        self.log
            .use_commit_file(CommitFile::open(path, self.header)?);
        Ok(())
    }

    /// The error that stopped all writes, if any. The data on disk is usable again after reopening the store.
    pub(crate) fn failure(&self) -> Option<String> {
        let reason = self.failure.get()?;
        Some(format!("cannot write {}: {reason}", self.path.display()))
    }

    /// The measured speed of the disk.
    pub(crate) fn flush_times(&self) -> FlushTimes {
        self.meter.read()
    }

    /// The log, for Raft.
    pub(crate) fn log(&self) -> LogStore {
        self.log.clone()
    }

    /// Access to the snapshot, for the state machine.
    pub(crate) fn snapshots(&self) -> SnapshotStore {
        SnapshotStore {
            queue: self.queue.clone(),
        }
    }

    /// Atomically replaces everything except the header. Current readers must stop. The next time the store
    /// is opened, it has the snapshot and an empty log.
    pub(crate) async fn replace(
        &self,
        described: &SnapshotMeta,
        data: Bytes,
        vote: Vote,
    ) -> io::Result<()> {
        let encoded = |value: Result<Vec<u8>, codec::CodecError>| value.map_err(io::Error::other);
        let last = described
            .last_log_id
            .ok_or_else(|| io::Error::other("the snapshot is empty"))?;
        let (meta, id) = (
            encoded(codec::encode(&frozen::SnapshotMeta::from(
                described.clone(),
            )))?,
            encoded(codec::encode(&frozen::LogId::from(last)))?,
        );
        let vote = encoded(codec::encode(&frozen::Vote::from(vote)))?;
        self.queue
            .ask(|done| StoreJob::Replace {
                meta,
                data,
                id,
                vote,
                done,
            })
            .await
    }

    /// Ends the thread once all queued jobs are on disk.
    pub(crate) async fn close(&self) {
        self.queue.stop();
        let thread = self
            .thread
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
            .take();
        if let Some(thread) = thread
            && tokio::task::spawn_blocking(move || thread.join())
                .await
                .is_err()
        {
            tracing::warn!("failed to wait for the thread of the store");
        }
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.queue.stop();
    }
}

/// Stores the current snapshot.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotStore {
    queue: StoreQueue,
}

impl SnapshotStore {
    /// Replaces the snapshot; returns once it is on disk. Ignores a snapshot that covers less than the
    /// existing one, because the log may already be purged up to the latter.
    pub(crate) async fn save(&self, described: &SnapshotMeta, data: Bytes) -> io::Result<()> {
        let meta = frozen::SnapshotMeta::from(described.clone());
        let meta = codec::encode(&meta).map_err(io::Error::other)?;
        let reaches = described.last_log_id.map_or(0, |id| id.index);
        self.queue
            .ask(|done| StoreJob::Snapshot {
                reaches,
                meta,
                data,
                done,
            })
            .await
    }

    /// Reads the snapshot.
    pub(crate) async fn load(&self) -> io::Result<Option<(SnapshotMeta, Bytes)>> {
        let Some((described, data)) = self
            .queue
            .ask(|done| StoreJob::ReadSnapshot { done })
            .await?
        else {
            return Ok(None);
        };
        let meta: frozen::SnapshotMeta = codec::decode(&described).map_err(io::Error::other)?;
        Ok(Some((meta.into(), Bytes::from(data))))
    }
}

fn write_header(database: &Database, sealer: &Sealer, header: StoreHeader) -> io::Result<()> {
    let value = codec::encode(&header).map_err(io::Error::other)?;
    let sealed = sealer.seal(meta::HEADER, 0, &value)?;
    let mut transaction = database.begin_write().map_err(io::Error::other)?;
    transaction
        .set_durability(Durability::Immediate)
        .map_err(io::Error::other)?;
    transaction.set_two_phase_commit(true);
    {
        let mut table = transaction
            .open_table(tables::META)
            .map_err(io::Error::other)?;
        table
            .insert(meta::HEADER, sealed.as_slice())
            .map_err(io::Error::other)?;
    }
    transaction.commit().map_err(io::Error::other)
}

fn private(path: &Path) -> io::Result<()> {
    use std::os::unix::fs::PermissionsExt;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))
}

#[cfg(test)]
pub(crate) mod tests;
