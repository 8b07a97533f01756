//! Places of an installation's files.

use std::fs;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};

/// The installed program.
pub(super) const PROGRAM: &str = "/usr/local/bin/weft";
/// Its place on systems with a read-only `/usr`, such as Flatcar.
pub(super) const OPT_PROGRAM: &str = "/opt/bin/weft";
/// A link to the program, on hosts whose `sudo` does not search its directory.
pub(super) const SUDO_LINK: &str = "/usr/sbin/weft";
/// The package's program.
pub(super) const PACKAGED_PROGRAM: &str = "/usr/bin/weft";
/// The installed unit.
pub(super) const UNIT: &str = "/etc/systemd/system/weft.service";
/// Unit of a distribution's package.
pub(crate) const PACKAGED_UNIT: &str = "/lib/systemd/system/weft.service";
/// Directories of the unit's drop-ins.
pub(super) const DROP_INS: [&str; 2] = [
    "/etc/systemd/system/weft.service.d",
    "/run/systemd/system/weft.service.d",
];
/// Drop-in that limits the agent's protocol during an upgrade. A reboot removes it.
pub(super) const LIMIT: &str = "/run/systemd/system/weft.service.d/upgrade.conf";
/// List of the kernel modules to load at boot. It takes precedence over the package's.
pub(super) const MODULES: &str = "/etc/modules-load.d/weft.conf";

/// Returns the path of the program that `weft install` maintains.
pub(super) fn program() -> &'static Path {
    let (usual, opt) = (Path::new(PROGRAM), Path::new(OPT_PROGRAM));
    if fs::read_to_string(UNIT).is_ok_and(|unit| unit.contains(OPT_PROGRAM)) {
        return opt;
    }
    let is_known = |dir: &Path| {
        let searched = std::env::var_os("PATH").unwrap_or_default();
        dir.is_dir() || std::env::split_paths(&searched).any(|one| one == dir)
    };
    let is_read_only = access(nearest(usual), AccessFlags::W_OK) == Err(Errno::EROFS);
    if is_read_only && !usual.exists() && opt.parent().is_some_and(is_known) {
        opt
    } else {
        usual
    }
}

/// Returns the path at which an installation keeps the file that it has replaced.
pub(super) fn previous(path: &Path) -> PathBuf {
    path.with_added_extension("previous")
}

/// Returns the path itself, or the nearest directory above it that exists.
pub(crate) fn nearest(path: &Path) -> &Path {
    let found = path.ancestors().find(|path| path.exists());
    found.unwrap_or(path)
}

/// Whether a distribution's package maintains weft.
pub(crate) fn is_packaged() -> bool {
    Path::new(PACKAGED_UNIT).exists()
}

/// Returns the agent's unit, if there is one.
pub(crate) fn unit() -> Option<&'static Path> {
    let units = [UNIT, PACKAGED_UNIT].map(Path::new);
    units.into_iter().find(|unit| unit.exists())
}

/// Whether systemd starts the agent at boot.
pub(crate) fn is_enabled() -> bool {
    let entries = fs::read_dir("/etc/systemd/system").into_iter().flatten();
    let mut paths = entries.flatten().map(|entry| entry.path());
    paths.any(|dir| dir.join("weft.service").exists())
}

/// Whether `sudo` has its own list of directories, which lacks that of the program.
pub(super) fn sudo_misses(sudoers: &str, program: &Path) -> bool {
    let lines = sudoers.lines().filter(|line| line.starts_with("Defaults"));
    let mut lists = lines.filter_map(|line| line.split_once("secure_path")?.1.split_once('='));
    lists.next_back().is_some_and(|(_, list)| {
        let mut directories = list.trim().trim_matches('"').split(':');
        !directories.any(|dir| program.parent() == Some(Path::new(dir)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secure_path_is_read() {
        let misses = |sudoers| sudo_misses(sudoers, Path::new(PROGRAM));
        assert!(misses("Defaults    secure_path = /sbin:/bin:/usr/sbin\n"));
        assert!(!misses("Defaults\tsecure_path=\"/usr/local/bin:/bin\"\n"));
        assert!(!misses("# Defaults secure_path=/bin\nroot ALL=(ALL) ALL\n"));
    }
}
