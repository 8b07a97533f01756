//! Measures the room for images and volumes. Raft and databases usually share their disk.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use tokio::task::spawn_blocking;
use weft_engine::TIMEOUT;
use weft_engine::objects::Info;

use crate::shared::Shared;

/// Copies leave this much space, or this share of a small disk.
const RESERVE: u64 = 500_000_000;
const RESERVE_DIVISOR: u64 = 20;

/// The file system of a directory.
#[derive(Debug)]
pub(crate) struct Disk {
    path: PathBuf,
    /// `None` if the agent cannot see the directory.
    device: Option<u64>,
    free: u64,
    pub(crate) reserve: u64,
    pub(crate) free_inodes: u64,
}

impl Disk {
    /// A directory that the agent cannot see has no limit.
    pub(crate) async fn of(path: &Path) -> Self {
        let owned = path.to_owned();
        let measured = spawn_blocking(move || Self::measure(owned)).await;
        measured.ok().flatten().unwrap_or_else(|| Self {
            path: path.to_owned(),
            device: None,
            free: u64::MAX,
            reserve: 0,
            free_inodes: u64::MAX,
        })
    }

    fn measure(path: PathBuf) -> Option<Self> {
        let disk = rustix::fs::statvfs(&path).ok()?;
        // A tmpfs without a limit has no size.
        if disk.f_blocks == 0 {
            return None;
        }
        Some(Self {
            device: Some(path.metadata().ok()?.dev()),
            free: disk.f_bavail.saturating_mul(disk.f_frsize),
            reserve: RESERVE.min(disk.f_blocks.saturating_mul(disk.f_frsize) / RESERVE_DIVISOR),
            // Some file systems have no limit, and report 0 of 0.
            free_inodes: if disk.f_files == 0 {
                u64::MAX
            } else {
                disk.f_favail
            },
            path,
        })
    }

    /// Returns the disk on which Docker stores images.
    pub(crate) async fn of_docker(shared: &Shared) -> Self {
        let Ok(info) = shared.engine.get::<Info>("/info", TIMEOUT).await else {
            return Self::of(Path::new("")).await;
        };
        // Docker's `data-root` does not move containerd's directory.
        if info.uses_containerd()
            && let Ok(store) = shared.engine.content_store().await
            && let Ok(Some(root)) = store.root().await
        {
            return Self::of(&root).await;
        }
        Self::of(&info.root).await
    }

    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.device.is_some() && self.device == other.device
    }

    /// Returns the bytes that copies may take.
    pub(crate) fn room(&self) -> u64 {
        self.free.saturating_sub(self.reserve)
    }

    pub(crate) fn check(&self, bytes: u64) -> Result<(), String> {
        if bytes > self.room() {
            return Err(self.shortage(bytes));
        }
        Ok(())
    }

    /// Omits the free space: each change of the text would count as a new problem.
    pub(crate) fn shortage(&self, bytes: u64) -> String {
        let megabytes = bytes.saturating_add(self.reserve).div_ceil(1_000_000);
        let path = self.path.display();
        format!("it needs {megabytes} MB of free disk space in {path}")
    }
}
