//! Keeps weft's Docker sockets usable in the containers that bind them.
//!
//! A socket is created anew if neither the agent nor the data-plane process has kept it.
//! Running containers then have a dead one. The executor replaces such tasks; other containers get the new socket
//! mounted, because weft must not restart them.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use rustix::fs::CWD;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};
use tokio::sync::oneshot;
use tracing::info;
use weft_base::tick;
use weft_engine::EngineError;
use weft_engine::objects::MountPoint;
use weft_host::config::Config;

use crate::shared::Shared;

/// Interval of asking for Docker, and of repeating a failed repair.
const CONNECT_INTERVAL: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_secs(10);
/// Key of the warning in the status.
const DEAD: &str = "dead sockets";

/// Gives the socket of containers the group and mode of Docker's. Its directory keeps the host's users out.
pub(crate) fn share(config: &Config) -> Result<(), String> {
    let own = config.task_socket();
    let shared = fs::metadata(&config.docker.socket).and_then(|docker| {
        fs::set_permissions(&own, Permissions::from_mode(docker.mode() & 0o777))?;
        chown(&own, None, Some(docker.gid()))
    });
    shared.map_err(|error| {
        let docker = config.docker.socket.display();
        format!("cannot give weft's Docker socket the permissions of {docker}: {error}")
    })
}

/// Never returns.
pub(crate) async fn provide(shared: Arc<Shared>) {
    while !shared.config.docker.socket.exists() {
        tick::sleep(CONNECT_INTERVAL).await;
    }
    // From now on, any container may bind the sockets.
    shared.backend.keep_sockets();
    loop {
        // The creation of a container reports a failure.
        let _ = share(&shared.config);
        let Ok(dead) = repair(&shared).await else {
            tick::sleep(CONNECT_INTERVAL).await;
            continue;
        };
        let reason = "its Docker socket is dead, and weft cannot replace it";
        shared.warn_of_containers(DEAD, &dead, reason, "restart the container");
        if dead.is_empty() {
            return std::future::pending().await;
        }
        tick::sleep(RETRY).await;
    }
}

/// Returns the containers that keep a dead socket.
async fn repair(shared: &Shared) -> Result<Vec<String>, EngineError> {
    let (sockets, mut dead) = (shared.config.served_sockets(), Vec::new());
    for listed in shared.engine.binding(&sockets).await? {
        let name = listed.name();
        let pid = match shared.engine.container(&listed.id).await {
            Err(EngineError::NotFound(_)) => continue,
            container => container?.state.pid,
        };
        if pid == 0 || shared.task_of(name, &listed.labels).is_some() {
            continue;
        }
        for place in &listed.mounts {
            let Some(socket) = sockets.iter().find(|socket| place.has_source(socket)) else {
                continue;
            };
            match in_own_thread(pid, socket.clone(), place.clone()).await {
                Ok(false) => {}
                Ok(true) => info!(name, "replaced a container's dead Docker socket"),
                Err(error) => {
                    info!(name, %error, "cannot replace a container's Docker socket");
                    dead.push(name.to_owned());
                }
            }
        }
    }
    Ok(dead)
}

/// The thread ends in the container's namespace, so it cannot come from a pool.
async fn in_own_thread(pid: u32, socket: PathBuf, place: MountPoint) -> io::Result<bool> {
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new().spawn(move || sender.send(remount(pid, &socket, &place)))?;
    receiver.await.map_err(io::Error::other)?
}

/// Mounts `socket` for the process `pid`, unless it has it. Returns whether it had another one.
fn remount(pid: u32, socket: &Path, place: &MountPoint) -> io::Result<bool> {
    const NONE: Option<&str> = None;
    let identity = |path: &Path| fs::metadata(path).map(|file| (file.dev(), file.ino()));
    let (wanted, target) = (identity(socket)?, Path::new(&place.destination));
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let detached = open_tree(CWD, socket, flags)?;
    let namespace = File::open(format!("/proc/{pid}/ns/mnt"))?;
    // Threads share their root directory otherwise (setns(2)).
    unshare(CloneFlags::CLONE_FS)?;
    setns(namespace, CloneFlags::CLONE_NEWNS)?;
    if identity(target)? == wanted {
        return Ok(false);
    }
    // Nothing can be mounted on top of a deleted file.
    umount2(target, MntFlags::MNT_DETACH)?;
    move_mount(
        detached.as_fd(),
        "",
        CWD,
        target,
        MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH,
    )?;
    if !place.is_writable {
        let read_only = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
        let inert = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
        mount(NONE, target, NONE, read_only | inert, NONE)?;
    }
    Ok(true)
}
