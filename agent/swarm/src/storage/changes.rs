//! Tells whether a container has changed an anonymous volume or a bound file.
//!
//! Docker fills a new volume from the image while it creates the container, and keeps the files' times. So times tell
//! the container's writes from that copy, and no list of the original files has to survive the agent.

use std::collections::VecDeque;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use rustix::io::Errno;
use tokio::sync::watch;

/// Directories of a volume whose changes are noticed at once, from its top down. All programs share the kernel's limit.
const WATCHES: usize = 256;

/// The times of a container.
#[derive(Clone, Copy)]
pub(crate) struct Lifetime {
    pub(crate) created: SystemTime,
    pub(crate) started: SystemTime,
}

/// Reports the first change of each examined directory and file. A host may be lost right after a write.
pub(super) struct ChangeMonitor {
    inotify: OwnedFd,
}

impl ChangeMonitor {
    /// Starts a thread that lasts as long as the process, and notifies `changed`.
    pub(super) fn start(changed: watch::Sender<()>) -> io::Result<Arc<Self>> {
        let inotify = inotify::init(CreateFlags::CLOEXEC)?;
        let monitor = Arc::new(Self { inotify });
        let shared = monitor.clone();
        let forward = move || {
            let mut buffer = [MaybeUninit::uninit(); 4096];
            let mut events = inotify::Reader::new(&shared.inotify, &mut buffer);
            while matches!(events.next(), Ok(_) | Err(Errno::INTR)) {
                changed.send_replace(());
            }
        };
        std::thread::Builder::new()
            .name("changes".to_owned())
            .spawn(forward)?;
        Ok(monitor)
    }

    pub(super) fn watch(&self, path: &Path) {
        let events =
            WatchFlags::MODIFY | WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE;
        // Without a watch, the periodic examination finds the change.
        let _ = inotify::add_watch(&self.inotify, path, events | WatchFlags::ONESHOT);
    }
}

/// Whether a container has written to a bound file. One that is younger than the container is not the file that it has.
pub(super) fn is_file_changed(
    path: &Path,
    lifetime: Lifetime,
    watch: impl Fn(&Path),
) -> io::Result<bool> {
    watch(path);
    let file = fs::metadata(path)?;
    let is_replaced = file.created().is_ok_and(|born| born >= lifetime.created);
    Ok(!is_replaced && file.modified()? >= lifetime.created)
}

/// Whether a container has changed the volume in `data`. The runtime creates the `mount_points` there.
pub(super) fn is_volume_changed(
    data: &Path,
    mount_points: &[PathBuf],
    lifetime: Lifetime,
    watch: impl Fn(&Path),
) -> io::Result<bool> {
    let mount_points: Vec<PathBuf> = mount_points.iter().map(|path| data.join(path)).collect();
    let mut pending = VecDeque::from([data.to_owned()]);
    let mut watches = 0;
    while let Some(directory) = pending.pop_front() {
        // Before the directory is read, so that no change falls in between.
        if watches < WATCHES {
            watch(&directory);
            watches += 1;
        }
        let has_mount = mount_points.iter().any(|path| path.starts_with(&directory));
        if !has_mount && is_written(&fs::metadata(&directory)?, lifetime)? {
            return Ok(true);
        }
        for entry in fs::read_dir(&directory)? {
            let entry = entry?;
            if mount_points.contains(&entry.path()) {
                continue;
            }
            match entry.metadata() {
                Ok(file) if file.is_dir() => pending.push_back(entry.path()),
                Ok(file) if !is_written(&file, lifetime)? => {}
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                // It was written, or has just been deleted.
                _ => return Ok(true),
            }
        }
    }
    Ok(false)
}

fn is_written(entry: &Metadata, lifetime: Lifetime) -> io::Result<bool> {
    // Docker's copy modifies directories. Older engines record the start only after the program has begun to write.
    let modified_from = if entry.is_dir() {
        lifetime.started
    } else {
        lifetime.created
    };
    // `tar` and `cp -p` give new files old times.
    let is_new = entry.created().is_ok_and(|born| born >= lifetime.started);
    Ok(is_new || entry.modified()? >= modified_from)
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::time::Duration;

    use super::*;

    const HOUR: Duration = Duration::from_hours(1);

    fn set_time(path: &Path, time: SystemTime) {
        File::open(path).unwrap().set_modified(time).unwrap();
    }

    /// A container that was created an hour ago, and starts only after this test has made the files of its image.
    fn lifetime() -> Lifetime {
        let now = SystemTime::now();
        Lifetime {
            created: now - HOUR,
            started: now + HOUR,
        }
    }

    fn filled_volume() -> tempfile::TempDir {
        let data = tempfile::tempdir().unwrap();
        fs::create_dir(data.path().join("lib")).unwrap();
        fs::write(data.path().join("lib/code"), "of the image").unwrap();
        set_time(&data.path().join("lib/code"), SystemTime::now() - 2 * HOUR);
        data
    }

    fn is_changed(data: &Path, mount_points: &[PathBuf], lifetime: Lifetime) -> bool {
        is_volume_changed(data, mount_points, lifetime, |_| {}).unwrap()
    }

    #[test]
    fn only_the_containers_writes_change_a_volume() {
        let data = filled_volume();
        assert!(!is_changed(data.path(), &[], lifetime()));
        fs::write(data.path().join("lib/code"), "patched").unwrap();
        assert!(is_changed(data.path(), &[], lifetime()));
    }

    #[test]
    fn deletion_changes_a_volume() {
        let data = filled_volume();
        fs::remove_file(data.path().join("lib/code")).unwrap();
        set_time(&data.path().join("lib"), SystemTime::now() + 2 * HOUR);
        assert!(is_changed(data.path(), &[], lifetime()));
    }

    #[test]
    fn mount_points_are_no_change() {
        let data = filled_volume();
        fs::write(data.path().join("lib/settings"), "").unwrap();
        set_time(&data.path().join("lib"), SystemTime::now() + 2 * HOUR);
        let mount_points = ["lib/settings".into()];
        assert!(!is_changed(data.path(), &mount_points, lifetime()));
        fs::write(data.path().join("lib/rows"), "").unwrap();
        assert!(is_changed(data.path(), &mount_points, lifetime()));
    }

    #[test]
    fn file_counts_only_if_it_is_written_in_place() {
        let top = tempfile::tempdir().unwrap();
        let path = top.path().join("acme.json");
        fs::write(&path, "").unwrap();
        let now = SystemTime::now();
        let is_changed = |created| {
            let started = created;
            is_file_changed(&path, Lifetime { created, started }, |_| {}).unwrap()
        };
        assert!(!is_changed(now + HOUR));
        set_time(&path, now + 2 * HOUR);
        assert!(is_changed(now + HOUR));
        // Without times of birth, a replaced file counts as changed.
        let has_birth = fs::metadata(&path).unwrap().created().is_ok();
        assert_eq!(is_changed(now - HOUR), !has_birth);
    }

    #[tokio::test]
    async fn write_after_an_examination_is_reported() {
        let data = filled_volume();
        let (sender, mut changed) = watch::channel(());
        let monitor = ChangeMonitor::start(sender).unwrap();
        let examined = is_volume_changed(data.path(), &[], lifetime(), |path| monitor.watch(path));
        assert!(!examined.unwrap());
        fs::write(data.path().join("lib/rows"), "").unwrap();
        changed.changed().await.unwrap();
    }
}
