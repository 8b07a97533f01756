//! Keeps a copy from filling its disk or the disk's queue. Raft and databases usually share both.

use std::fs::File;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rustix::fs::{fstatvfs, syncfs};

use crate::entry::ROOT;
use crate::error::{CopyError, FileContext, Result};

/// Bytes between two looks at the free space.
const CHECK_BYTES: u64 = 1 << 20;
/// Bytes between two flushes. The size adapts so that a flush takes about [`FLUSH_TIME`].
const SMALLEST_BATCH: u64 = 4 << 20;
const LARGEST_BATCH: u64 = 128 << 20;
const FLUSH_TIME: Duration = Duration::from_millis(250);

/// Flushes one batch while the next is written.
pub(crate) struct Flusher {
    root: File,
    reserve: u64,
    unchecked: u64,
    unflushed: u64,
    batch: u64,
    running: Option<JoinHandle<rustix::io::Result<Duration>>>,
}

impl Flusher {
    /// `root` must be opened before the first write, or a flush would not report its failure.
    pub(crate) fn new(root: File, reserve: u64) -> Self {
        Self {
            root,
            reserve,
            unchecked: 0,
            unflushed: 0,
            batch: SMALLEST_BATCH,
            running: None,
        }
    }

    /// Announces a write, and waits if the disk is behind.
    pub(crate) fn admit(&mut self, bytes: u64) -> Result {
        self.unchecked += bytes;
        if self.unchecked < CHECK_BYTES {
            return Ok(());
        }
        self.unflushed += std::mem::take(&mut self.unchecked);
        let disk = fstatvfs(&self.root).during("measure", ROOT)?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < self.reserve {
            return Err(CopyError::Full {
                reserve: self.reserve,
            });
        }
        if self.unflushed >= self.batch {
            self.join()?;
            self.unflushed = 0;
            let root = self.root.try_clone().during("flush", ROOT)?;
            let began = Instant::now();
            let flush = move || syncfs(root).map(|()| began.elapsed());
            self.running = Some(thread::Builder::new().spawn(flush).during("flush", ROOT)?);
        }
        Ok(())
    }

    /// Returns when all writes are on the disk.
    pub(crate) fn finish(mut self) -> Result {
        self.join()?;
        syncfs(&self.root).during("flush", ROOT)
    }

    fn join(&mut self) -> Result {
        let Some(running) = self.running.take() else {
            return Ok(());
        };
        let flushed = running
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        let is_slow = flushed.during("flush", ROOT)? > FLUSH_TIME;
        let batch = if is_slow {
            self.batch / 2
        } else {
            self.batch * 3 / 2
        };
        self.batch = batch.clamp(SMALLEST_BATCH, LARGEST_BATCH);
        Ok(())
    }
}
