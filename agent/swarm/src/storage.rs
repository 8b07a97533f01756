//! Examines the volumes and bound paths of this host.

mod changes;
mod disk;
mod files;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use tokio::sync::{oneshot, watch};
use weft_base::mutex::lock;
use weft_engine::objects::{Info, Volume};
use weft_engine::{Engine, EngineError};
use weft_model::workload::{Details, Found};
use weft_tasks::storage::{bound_directory, is_volatile};
use weft_tasks::volumes::{is_local, is_path};

use self::changes::ChangeMonitor;
pub(crate) use self::changes::Lifetime;
pub(crate) use self::files::{MARKER, Usage, write_marker};

/// Time for a file system or a volume's driver to answer.
const PATIENCE: Duration = Duration::from_secs(10);
/// Time for measuring all sizes of a request. It is shorter than a call between nodes may take.
const MEASURING: Duration = Duration::from_secs(20);
/// Volumes and paths that are read at the same time.
pub(crate) const AT_ONCE: usize = 32;

/// Where the data of a name is, as far as Docker knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    /// No file tells more.
    Known(Found),
    /// The data directory of a plain volume.
    Volume(PathBuf),
    /// The same for a volume on which Docker mounts a local disk.
    Disk(PathBuf),
    /// A directory that a volume binds.
    Device(PathBuf),
    /// A path that a task binds.
    Path(PathBuf),
}

/// Reads file systems that may hang.
pub struct Storage {
    engine: Engine,
    /// A dead mount keeps its turn, and so occupies only one thread.
    turns: Mutex<BTreeMap<PathBuf, Arc<tokio::sync::Mutex<()>>>>,
    /// Started when a task first has a mount that it may change.
    monitor: OnceLock<Option<Arc<ChangeMonitor>>>,
    /// Notified when an examined volume or file may have changed.
    pub(crate) written: watch::Sender<()>,
}

/// Whether other hosts reach the data of a volume.
pub(crate) fn is_remote(volume: &Volume) -> bool {
    volume.scope == "global" || !is_local(&volume.driver, &volume.options)
}

impl Location {
    pub(crate) fn of(volume: Volume) -> Self {
        if is_volatile(&volume.options) {
            Self::Known(Found::NoData)
        } else if is_remote(&volume) {
            Self::Known(Found::Shared)
        } else if volume.driver != "local" {
            // Only its driver knows its files.
            Self::Known(Found::Local(None))
        } else if let Some(directory) = bound_directory(&volume.options) {
            Self::Device(directory.to_owned())
        } else if volume.options.contains_key("device") {
            Self::Disk(volume.mountpoint)
        } else {
            Self::Volume(volume.mountpoint)
        }
    }
}

impl Storage {
    /// Takes the socket of this host's Docker.
    pub fn new(socket: PathBuf) -> Self {
        Self {
            engine: Engine::new(socket),
            turns: Mutex::default(),
            monitor: OnceLock::new(),
            written: watch::Sender::default(),
        }
    }

    /// Returns Docker's data directory.
    pub(crate) async fn root(&self) -> Result<PathBuf, EngineError> {
        Ok(self.engine.get::<Info>("/info", PATIENCE).await?.root)
    }

    pub(crate) async fn locate(&self, name: &str) -> Result<Location, EngineError> {
        if is_path(name) {
            return Ok(Location::Path(name.into()));
        }
        match self.engine.volume(name, PATIENCE).await {
            Ok(volume) => Ok(Location::of(volume)),
            Err(EngineError::NotFound(_)) => Ok(Location::Known(Found::Missing)),
            Err(error) => Err(error),
        }
    }

    /// `root` is Docker's data directory.
    pub(crate) async fn examine(&self, location: &Location, root: &Path) -> Found {
        let root = root.to_owned();
        let found = match location {
            Location::Known(found) => Some(*found),
            Location::Volume(data) | Location::Disk(data) => {
                let is_mounted = matches!(location, Location::Disk(_));
                let mounts = self.engine.mounts().await;
                let found = self.read(data, PATIENCE, move |data| {
                    files::volume(&mounts.resolve(data), &mounts.resolve(&root), is_mounted)
                });
                found.await.and_then(Result::ok)
            }
            Location::Path(path) => {
                self.read(path, PATIENCE, move |path| files::path(path, &root))
                    .await
            }
            Location::Device(path) => {
                let found = self
                    .read(path, PATIENCE, move |path| files::path(path, &root))
                    .await;
                // Docker creates a missing volume, but not its directory.
                found.filter(|found| *found != Found::Missing)
            }
        };
        found.unwrap_or(Found::Unreadable)
    }

    /// Describes the place of a volume or a path that has just been examined.
    pub(crate) async fn details(&self, location: &Location, root: &Path) -> Option<Details> {
        // A missing volume has no path. The mount of `volumes` shows whether the disk with all volumes is missing.
        let volumes = root.join("volumes");
        let details = match location {
            Location::Path(path) | Location::Device(path) => {
                let read = |path: &Path| {
                    disk::details(&path.canonicalize().unwrap_or_else(|_| path.to_owned()))
                };
                self.read(path, PATIENCE, read).await
            }
            Location::Volume(data) => self.volume_details(data).await,
            Location::Known(Found::Missing) => self.volume_details(&volumes.join("*/_data")).await,
            Location::Known(_) | Location::Disk(_) => None,
        };
        details?.ok()
    }

    async fn volume_details(&self, data: &Path) -> Option<std::io::Result<Details>> {
        let mounts = self.engine.mounts().await;
        self.read(data, PATIENCE, move |data| {
            disk::details(&mounts.resolve(data))
        })
        .await
    }

    /// Whether a container has written to a bound file. If that is unknown, the file still remains.
    pub(crate) async fn is_file_changed(&self, path: &Path, lifetime: Lifetime) -> bool {
        let watch = self.watcher();
        let read = move |path: &Path| changes::is_file_changed(path, lifetime, watch);
        matches!(self.read(path, PATIENCE, read).await, Some(Ok(true)))
    }

    /// Whether a container has changed an anonymous volume. Unknown counts as changed, or the volume would be deleted.
    pub(crate) async fn is_volume_changed(
        &self,
        name: &str,
        mount_points: Vec<PathBuf>,
        lifetime: Lifetime,
    ) -> Result<bool, EngineError> {
        let data = match self.locate(name).await? {
            Location::Volume(data) => data,
            Location::Known(found) => return Ok(found.is_local()),
            _ => return Ok(true),
        };
        let mounts = self.engine.mounts().await;
        let watch = self.watcher();
        let read = move |data: &Path| {
            changes::is_volume_changed(&mounts.resolve(data), &mount_points, lifetime, watch)
        };
        Ok(!matches!(
            self.read(&data, MEASURING, read).await,
            Some(Ok(false))
        ))
    }

    fn watcher(&self) -> impl Fn(&Path) + use<> {
        let monitor = self.monitor.get_or_init(|| {
            let started = ChangeMonitor::start(self.written.clone());
            let warn = |error: &_| tracing::warn!(%error, "cannot watch the mounts of tasks");
            started.inspect_err(warn).ok()
        });
        let monitor = monitor.clone();
        move |path| monitor.iter().for_each(|monitor| monitor.watch(path))
    }

    /// Returns the bytes that volumes and paths occupy. It omits those that it cannot measure in time.
    pub async fn sizes(&self, names: Vec<String>) -> BTreeMap<String, u64> {
        let deadline = Instant::now() + MEASURING;
        let sizes = stream::iter(names).map(|name| async move {
            let (Location::Volume(path)
            | Location::Disk(path)
            | Location::Device(path)
            | Location::Path(path)) = self.locate(&name).await.ok()?
            else {
                return None;
            };
            let size = self.read(&path, MEASURING, move |path| files::size(path, deadline));
            Some((name, size.await?.ok()?))
        });
        let sizes = sizes
            .buffer_unordered(AT_ONCE)
            .take_until(tokio::time::sleep(MEASURING));
        sizes.filter_map(std::future::ready).collect().await
    }

    /// Returns how full the file system of a directory is.
    pub(crate) async fn usage(&self, directory: &Path) -> Option<Usage> {
        self.read(directory, PATIENCE, files::usage).await?.ok()
    }

    /// Returns the lock that each examination of a path holds.
    pub(crate) fn turn(&self, path: &Path) -> Arc<tokio::sync::Mutex<()>> {
        let mut all = lock(&self.turns);
        all.retain(|_, turn| Arc::strong_count(turn) > 1);
        all.entry(path.to_owned()).or_default().clone()
    }

    /// Uses a thread of its own, because the runtime waits for its blocking threads when the agent stops.
    async fn read<T: Send + 'static>(
        &self,
        path: &Path,
        limit: Duration,
        read: impl FnOnce(&Path) -> T + Send + 'static,
    ) -> Option<T> {
        let turn = self.turn(path);
        let (path, (sender, answer)) = (path.to_owned(), oneshot::channel());
        let reading = async {
            let turn = turn.lock_owned().await;
            let thread = std::thread::Builder::new().name("storage".to_owned());
            thread
                .spawn(move || {
                    let _ = sender.send(read(&path));
                    drop(turn);
                })
                .ok()?;
            answer.await.ok()
        };
        tokio::time::timeout(limit, reading).await.ok()?
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn settings_of_a_volume_locate_its_data() {
        for (driver, options, wanted) in [
            ("local", json!(null), Location::Volume("/v/_data".into())),
            (
                "local",
                json!({"type": "nfs", "device": ":/db"}),
                Location::Known(Found::Shared),
            ),
            ("rclone", json!(null), Location::Known(Found::Shared)),
            (
                "vieux/sshfs:next",
                json!(null),
                Location::Known(Found::Shared),
            ),
            (
                "local-persist",
                json!(null),
                Location::Known(Found::Local(None)),
            ),
            (
                "local",
                json!({"type": "tmpfs"}),
                Location::Known(Found::NoData),
            ),
            (
                "local",
                json!({"type": "none", "o": "rw,bind", "device": "/db"}),
                Location::Device("/db".into()),
            ),
        ] {
            let volume = json!({"Name": "v", "Driver": driver, "Options": options, "Mountpoint": "/v/_data"});
            assert_eq!(Location::of(from_value(volume).unwrap()), wanted);
        }
    }

    #[tokio::test]
    async fn dead_mount_takes_one_thread_and_delays_no_other() {
        let (storage, dead) = (Storage::new(PathBuf::new()), Path::new("/dead"));
        let ((revive, hang), short) = (std::sync::mpsc::channel::<()>(), Duration::from_millis(10));
        assert_eq!(storage.read(dead, short, move |_| hang.recv()).await, None);
        assert_eq!(storage.read(dead, short, |_| ()).await, None);
        assert_eq!(
            storage.read(Path::new("/other"), PATIENCE, |_| ()).await,
            Some(())
        );
        drop(revive);
        assert_eq!(storage.read(dead, PATIENCE, |_| ()).await, Some(()));
    }
}
