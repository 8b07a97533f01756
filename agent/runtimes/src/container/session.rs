//! Moves detached containers out of the operator's login session. With `KillUserProcesses=yes`, systemd ends all
//! processes in the session's control group at the logout.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

const MOUNT: &str = "/sys/fs/cgroup";
/// Control group of detached containers, below the root. systemd removes it once it is empty.
const GROUP: &str = "weft-run";

/// Moves this process unless it belongs to a service, or to a host without systemd.
pub(super) fn leave() -> io::Result<()> {
    if !sd_notify::booted().unwrap_or(false) {
        return Ok(());
    }
    let is_unified = Path::new(MOUNT).join("cgroup.controllers").exists();
    for root in hierarchies(&fs::read_to_string("/proc/self/cgroup")?, is_unified) {
        let group = root.join(GROUP);
        fs::create_dir_all(&group)?;
        fs::write(group.join("cgroup.procs"), "0")?;
    }
    Ok(())
}

/// Returns the mount points of systemd's hierarchies in which a process is part of a session (cgroups(7)).
fn hierarchies(groups: &str, is_unified: bool) -> impl Iterator<Item = PathBuf> {
    groups.lines().filter_map(move |line| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let directory = match controllers {
            "" if is_unified => "",
            "" => "unified",
            "name=systemd" => "systemd",
            _ => return None,
        };
        let is_session = group.starts_with("/user.slice/") && group.ends_with(".scope");
        is_session.then(|| Path::new(MOUNT).join(directory))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sessions_are_left() {
        let found = |groups, is_unified| hierarchies(groups, is_unified).collect::<Vec<_>>();
        let session = "/user.slice/user-0.slice/session-3.scope";
        let hybrid = format!("5:pids:{session}\n1:name=systemd:{session}\n0::{session}\n");
        let both = ["systemd", "unified"].map(|name| Path::new(MOUNT).join(name));
        assert_eq!(found(&hybrid, false), both);
        let unified = format!("0::{session}\n");
        assert_eq!(found(&unified, true), [Path::new(MOUNT)]);
        assert!(found("0::/system.slice/api.service\n", true).is_empty());
    }
}
