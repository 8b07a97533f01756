use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use weft_cluster_tests::cluster::{Cluster, options};
use weft_lab::LabOptions;

/// A directory next to this program, and therefore on a disk instead of in memory; removed when dropped.
pub(crate) struct State {
    path: PathBuf,
}

impl State {
    pub(crate) fn new() -> Result<Self> {
        let exe = std::env::current_exe()?;
        let name = format!("figures-state-{}", std::process::id());
        let path = exe.parent().context("no directory")?.join(name);
        fs::create_dir_all(&path)?;
        Ok(Self { path })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Starts a cluster whose agents keep their state in this directory.
    pub(crate) fn cluster(&self, hosts: usize) -> Result<Cluster> {
        self.cluster_with(options(hosts)?)
    }

    /// Starts such a cluster with these options.
    pub(crate) fn cluster_with(&self, options: LabOptions) -> Result<Cluster> {
        Cluster::with(&LabOptions {
            state: Some(self.path.clone()),
            ..options
        })
    }

    /// Measures the time to write 4 KiB durably to this disk.
    pub(crate) fn syncs(&self, count: usize) -> Result<Vec<Duration>> {
        let path = self.path.join("sync");
        let mut file = fs::File::create(&path)?;
        let times = (0..count).map(|_| {
            let started = Instant::now();
            file.write_all(&[0x5a; 4096])?;
            file.sync_data()?;
            Ok(started.elapsed())
        });
        let times = times.collect();
        fs::remove_file(path)?;
        times
    }
}

impl Drop for State {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.path);
    }
}
