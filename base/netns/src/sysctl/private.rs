//! A private instance of procfs for the sysctls of other namespaces.
//!
//! An instance caches the entries of all namespaces together, and compares them one by one during a lookup
//! (`proc_sys_compare`). After visits to a thousand containers through `/proc`, a lookup of `/proc/sys/net/ipv4` took
//! up to 2 ms, for every program of the host. The cache of a private instance ends with it.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

use rustix::fs::{StatVfsMountFlags, statvfs};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};

use super::ROOT;
use crate::{NamespaceIdentity, Netns};

/// Number of visits after which a new instance replaces the current one.
const VISITS_MAX: usize = 128;

static CURRENT: Mutex<Instance> = Mutex::new(Instance {
    root: None,
    visits_left: 0,
});

/// Namespace of this process.
static HOME: LazyLock<Option<NamespaceIdentity>> = LazyLock::new(|| {
    let home = Netns::open(Path::new("/proc/self/ns/net"));
    home.ok().map(|home| home.identity())
});

struct Instance {
    root: Option<Arc<OwnedFd>>,
    visits_left: usize,
}

/// Returns the root directory for a visit to a namespace, or `None` if `/proc` must be used.
pub(super) fn root(netns: &Netns) -> Option<Arc<OwnedFd>> {
    // The operator's mounts on single sysctls of the host must stay in effect.
    if netns.identity() == (*HOME)? {
        return None;
    }
    let mut current = CURRENT.lock().unwrap_or_else(PoisonError::into_inner);
    if current.visits_left == 0 {
        let mounted = mount().inspect_err(|error| tracing::debug!(%error, "cannot mount procfs"));
        (current.root, current.visits_left) = (mounted.ok().map(Arc::new), VISITS_MAX);
    }
    current.visits_left -= 1;
    current.root.clone()
}

/// Mounts an instance that no path leads to. Refuses if `/proc/sys` is read-only, which must stay in effect too.
fn mount() -> rustix::io::Result<OwnedFd> {
    if statvfs(ROOT)?.f_flag.contains(StatVfsMountFlags::RDONLY) {
        return Err(rustix::io::Errno::ROFS);
    }
    let context = fsopen("proc", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    let attributes = MountAttrFlags::MOUNT_ATTR_NOSUID
        | MountAttrFlags::MOUNT_ATTR_NODEV
        | MountAttrFlags::MOUNT_ATTR_NOEXEC;
    fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, attributes)
}
