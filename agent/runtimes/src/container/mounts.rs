//! Sets up a container's private files in `/etc` and its hostname.

use std::io;
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::sethostname;

use super::RunError;

const RESOLV_CONF: &str = "/etc/resolv.conf";
const HOSTS: &str = "/etc/hosts";

/// Files to mount over this process's `/etc/resolv.conf` and `/etc/hosts`.
#[derive(Clone, Copy, Debug)]
pub(super) struct EtcFiles<'a> {
    pub(super) resolv_conf: &'a Path,
    pub(super) hosts: &'a Path,
}

/// Moves this process into a new mount namespace, and with `network` also into a new network namespace. Later
/// mounts on the host appear in the mount namespace, but not vice versa (mount_namespaces(7), "slave").
pub(super) fn unshare_mounts(network: bool) -> Result<(), RunError> {
    let flags = if network {
        CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET
    } else {
        CloneFlags::CLONE_NEWNS
    };
    unshare(flags).map_err(|errno| {
        RunError::system(
            "cannot create a namespace; this requires root or CAP_SYS_ADMIN",
            errno,
        )
    })?;
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none).map_err(|errno| {
        RunError::system(
            "cannot separate the container's mounts from the host's",
            errno,
        )
    })
}

/// Sets a private hostname for this process. Programs resolve their own hostname, and the host's name does
/// not resolve inside the container.
pub(super) fn set_hostname(name: &str) -> Result<(), RunError> {
    unshare(CloneFlags::CLONE_NEWUTS)
        .and_then(|()| sethostname(name))
        .map_err(|errno| RunError::system(format!("cannot set the hostname to `{name}`"), errno))
}

/// Bind-mounts the files over the host's, in this mount namespace only.
pub(super) fn show(files: EtcFiles<'_>) -> Result<(), RunError> {
    for (file, place) in [(files.resolv_conf, RESOLV_CONF), (files.hosts, HOSTS)] {
        let target = target_of(Path::new(place))?;
        let none = None::<&str>;
        mount(Some(file), &target, none, MsFlags::MS_BIND, none).map_err(|errno| {
            RunError::system(format!("cannot mount the container's {place}"), errno)
        })?;
    }
    Ok(())
}

/// Resolves a symbolic link, such as that of systemd-resolved, because a bind mount needs an existing target.
fn target_of(place: &Path) -> Result<PathBuf, RunError> {
    place.canonicalize().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => {
            let missing = std::fs::read_link(place).unwrap_or_else(|_| place.to_owned());
            RunError::MissingFile {
                place: place.to_owned(),
                missing,
            }
        }
        _ => RunError::system(format!("cannot resolve {}", place.display()), error),
    })
}
