//! Identifies the mount that has a path, so that a missing disk differs from data that was replaced on purpose.

use std::fs;
use std::io;
use std::path::Path;

use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use rustix::fs::{AtFlags, CWD, Statx, StatxAttributes, StatxFlags, statx};
use weft_model::workload::{Details, Disk};

/// Describes a path that contains no links. A missing path counts as empty, on the mount of its nearest ancestor.
pub(super) fn details(path: &Path) -> io::Result<Details> {
    let file = unless_missing(fs::metadata(path))?;
    let is_empty = match &file {
        // Each ext4 has this directory from the start.
        Some(file) if file.is_dir() => fs::read_dir(path)?
            .all(|entry| entry.is_ok_and(|entry| entry.file_name() == "lost+found")),
        Some(file) => file.len() == 0,
        None => true,
    };
    Ok(Details {
        disk: disk(path)?,
        is_file: file.is_some_and(|file| file.is_file()),
        is_empty,
    })
}

/// A failing disk or share must not pass for a missing path.
fn unless_missing<T>(found: io::Result<T>) -> io::Result<Option<T>> {
    match found {
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
            ) =>
        {
            Ok(None)
        }
        found => found.map(Some),
    }
}

/// Numbers of devices and mounts change with each boot, unlike the time at which a file system's top was created.
fn disk(path: &Path) -> io::Result<Disk> {
    let mut mounts = path.ancestors().enumerate().filter_map(|(distance, path)| {
        let found = statx(CWD, path, AtFlags::empty(), StatxFlags::BTIME).map_err(io::Error::from);
        let mount = unless_missing(found).map(|found| found.filter(is_mount_point));
        Some(mount.transpose()?.map(|found| (distance, path, found)))
    });
    let (distance, top, found) = mounts.next().ok_or(io::ErrorKind::NotFound)??;
    let birth = found.stx_btime;
    let has_birth = found.stx_mask & StatxFlags::BTIME.bits() != 0 && birth.tv_sec != 0;
    let id = if has_birth {
        birth.tv_sec.cast_unsigned() << 30 | u64::from(birth.tv_nsec)
    } else {
        distance as u64
    };
    let is_in_memory = statfs(top)?.filesystem_type() == TMPFS_MAGIC;
    Ok(Disk {
        id,
        boot: if is_in_memory { boot() } else { None },
    })
}

fn is_mount_point(found: &Statx) -> bool {
    found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT)
}

fn boot() -> Option<u64> {
    let id = weft_base::boot::id().ok()?;
    let digits: String = id
        .chars()
        .filter(char::is_ascii_hexdigit)
        .take(16)
        .collect();
    u64::from_str_radix(&digits, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_path_is_not_empty() {
        let top = tempfile::tempdir().unwrap();
        let path = top.path().join("loop");
        std::os::unix::fs::symlink(&path, &path).unwrap();
        assert!(details(&path).is_err());
    }

    #[test]
    fn replaced_directory_is_on_the_same_disk() {
        let top = tempfile::tempdir().unwrap();
        let path = top.path().join("conf");
        let missing = details(&path).unwrap();
        fs::create_dir_all(path.join("lost+found")).unwrap();
        assert_eq!(details(&path).unwrap(), missing);
        fs::write(path.join("site.conf"), "listen 80;").unwrap();
        let filled = details(&path).unwrap();
        assert!(filled.disk == missing.disk && !filled.is_empty && !filled.is_file);
        assert!(details(&path.join("site.conf")).unwrap().is_file);
        assert_ne!(details(Path::new("/proc")).unwrap().disk, filled.disk);
    }
}
