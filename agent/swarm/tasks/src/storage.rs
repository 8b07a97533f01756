//! Tells which paths and file systems hold data, and which of them several hosts reach.

use std::path::{Path, PathBuf};

use weft_model::Labels;

/// Types of network and cluster file systems. Any other counts as local, because a task that stays loses no data.
/// That includes virtiofs and 9p: they show a directory of the hypervisor, and each guest may have its own.
const SHARED_TYPES: &str = "beegfs ceph ceph-fuse cifs davfs gcsfuse gfs2 glusterfs gpfs juicefs lizardfs lustre mfs \
    nfs nfs4 ocfs2 rclone s3fs seaweedfs smb3 sshfs";
/// Directories of the system whose subdirectories may hold data.
const SYSTEM_DIRECTORIES: &str =
    "/ /etc /lib /run /tmp /usr /var /var/lib /var/tmp /var/lib/docker /var/lib/docker/volumes";
/// Directories of the system, with everything below them.
const SYSTEM_TREES: &str = "/bin /boot /cgroup /dev /etc/docker /etc/pki /etc/ssl /lib/modules /proc /run/containerd \
    /run/dbus /run/docker /run/log /run/systemd /run/udev /run/weft /sbin /sys /tmp/.X11-unix /usr/bin /usr/lib/modules \
    /usr/sbin /usr/share/ca-certificates /usr/share/zoneinfo /var/lib/containerd /var/lib/docker/containers /var/log";
/// Usual endings of files with settings, and names of such files without one.
const SETTINGS: &str = "cfg cnf conf crt env ini json key pem sh sql toml xml yaml yml Caddyfile group hostname hosts localtime \
    machine-id os-release passwd timezone";

/// Whether other hosts can reach a file system of this type.
pub fn is_shared(kind: &str) -> bool {
    let kind = kind.trim_start_matches("fuse.");
    SHARED_TYPES.split(' ').any(|it| it == kind)
}

/// Whether a volume with these options is in memory.
pub fn is_volatile(options: &Labels) -> bool {
    options.get("type").is_some_and(|kind| kind == "tmpfs")
}

/// Returns the directory that a volume with these options binds.
pub fn bound_directory(options: &Labels) -> Option<&Path> {
    let mut flags = options.get("o")?.split(',');
    let binds = flags.any(|flag| matches!(flag.trim(), "bind" | "rbind"));
    binds.then_some(Path::new(options.get("device")?))
}

/// Returns a path without repeated and trailing slashes, so that each directory has one name.
pub fn normalised(path: &str) -> String {
    let path = PathBuf::from_iter(Path::new(path).components());
    path.display().to_string()
}

/// Whether a path describes its host, and so has nothing that a task would miss on another.
pub fn is_system_path(path: &Path) -> bool {
    // `/var/run` is a link to `/run`.
    if let Ok(rest) = path.strip_prefix("/var/run") {
        return is_system_path(&Path::new("/run").join(rest));
    }
    path.extension().is_some_and(|ending| ending == "sock")
        || SYSTEM_DIRECTORIES
            .split(' ')
            .any(|it| path == Path::new(it))
        || SYSTEM_TREES.split(' ').any(|it| path.starts_with(it))
}

/// Guesses whether a path is a file with settings, where no node can be asked.
pub(crate) fn looks_like_settings(path: &Path) -> bool {
    let ending = path.extension().or(path.file_name()).unwrap_or_default();
    SETTINGS.split(' ').any(|it| ending == it)
}

/// A mounted file system.
#[derive(Default)]
pub struct FileSystem<'t> {
    /// Its type.
    pub kind: &'t str,
    /// Number of components of its mount point.
    pub depth: usize,
}

/// Returns the file system that has a path without links. `table` is `/proc/self/mounts`.
pub fn file_system<'t>(table: &'t str, path: &Path) -> Option<FileSystem<'t>> {
    let mounts = table.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        let point = fields.next()?.replace("\\040", " ").replace("\\134", "\\");
        let (kind, depth) = (fields.next()?, Path::new(&point).components().count());
        path.starts_with(&point)
            .then_some(FileSystem { kind, depth })
    });
    // Of several mounts at one place, the last is on top.
    mounts.max_by_key(|it| it.depth)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_system_paths_hold_nothing() {
        for path in [
            "/",
            "/proc",
            "/var/log/nginx",
            "/var/run/",
            "/var/run/dbus",
            "/srv/a.sock",
            "/var/lib/docker/",
        ] {
            assert!(is_system_path(Path::new(path)), "{path}");
        }
        for path in [
            "/run/db",
            "/tmp/db",
            "/etc/pihole",
            "/var/lib/mysql",
            "/devel",
            "/var/lib/docker/volumes/a/_data",
        ] {
            assert!(!is_system_path(Path::new(path)), "{path}");
        }
        assert_eq!(normalised("//srv/./pg/"), "/srv/pg");
    }

    #[test]
    fn doubtful_file_systems_are_local() {
        for kind in ["virtiofs", "9p", "vboxsf", "fuse.vmhgfs-fuse", "fuse", ""] {
            assert!(!is_shared(kind), "{kind}");
        }
    }

    #[test]
    fn innermost_and_latest_mount_decides() {
        let table = "systemd-1 /mnt/my\\040nas autofs rw 0 0\n/dev/vda / ext4 rw 0 0\n\
            nas:/ /mnt/my\\040nas nfs4 rw 0 0\na:b /pool fuse.mergerfs rw 0 0\nh1:/v /pool/v fuse.glusterfs rw 0 0\n";
        for (path, wanted) in [
            ("/mnt/my nas/db", true),
            ("/mnt/my nas2", false),
            ("/pool/db", false),
            ("/pool/v", true),
        ] {
            assert_eq!(
                file_system(table, Path::new(path)).map(|it| is_shared(it.kind)),
                Some(wanted),
                "{path}"
            );
        }
    }
}
