//! Networks that attach endpoints directly to the layer-2 segment of a host interface, the parent. Endpoints
//! are machines on that segment beside the host, with an interface on top of the parent (macvlan, ipvlan),
//! without a bridge, NAT or connection tracking in between.
//!
//! ```text
//!   switch ── eth1 ─┬─ host
//!                   ├─ eth0 of a container
//!                   └─ eth0 of another
//! ```
//!
//! Such an interface has no peer through which it could be found and removed after its endpoint's record is
//! lost. Each network therefore has an otherwise empty namespace that stores the kernel's ids of the
//! containers' namespaces (`RTM_NEWNSID`). Such an id suffices to list and remove links, and does not keep
//! the namespace alive. A link's group identifies its network.

mod kernel;
mod plan;
mod spec;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use weft_netns::Netns;

pub use netlink_packet_route::link::{IpVlanMode, MacVlanMode};
pub use spec::{SegmentSpec, SegmentsSpec};
pub use weft_netns::engine::SegmentDevice;

use crate::{OpenError, ReconcileReport, ReconcileScope, blocking};

/// Reconciles the kernel's interfaces with a spec. Keeps no state: every call reads the kernel's.
#[derive(Debug)]
pub struct SegmentReconciler {
    host: Arc<Netns>,
    dir: Arc<Path>,
}

impl SegmentReconciler {
    /// Uses the calling thread's namespace as the host's. `dir` is reserved for the networks' namespace
    /// files, and created if it is missing.
    ///
    /// # Errors
    /// If the directory or the namespace cannot be used.
    pub fn open(dir: PathBuf) -> Result<Self, OpenError> {
        let host = Netns::current().map_err(|e| OpenError::Namespace(e.to_string()))?;
        Self::open_in(host, dir)
    }

    /// As [`SegmentReconciler::open`], with an explicit namespace for the host.
    ///
    /// # Errors
    /// If the directory cannot be used.
    pub fn open_in(host: Netns, dir: PathBuf) -> Result<Self, OpenError> {
        fs::create_dir_all(&dir).map_err(|e| OpenError::Directory {
            path: dir.clone(),
            reason: e.to_string(),
        })?;
        Ok(Self {
            host: Arc::new(host),
            dir: Arc::from(dir),
        })
    }

    /// Makes the kernel's state in `scope` match `spec`. Networks are independent: a failure does not affect
    /// the rest. Makes no changes if the state already matches.
    ///
    /// Await the future to completion: changes in progress continue after it is dropped.
    pub async fn reconcile(
        &mut self,
        spec: &SegmentsSpec,
        scope: &ReconcileScope,
    ) -> ReconcileReport {
        let (host, dir, spec, scope) = (
            self.host.clone(),
            self.dir.clone(),
            spec.clone(),
            scope.clone(),
        );
        let work = move || {
            let mut report = ReconcileReport::default();
            for network in networks(&dir, &spec, &scope) {
                report.add(kernel::reconcile(&host, &dir, &network, spec.get(&network)));
            }
            report
        };
        blocking(work).await.unwrap_or_else(|reason| {
            tracing::warn!(reason, "cannot reconcile networks with a parent interface");
            ReconcileReport::default()
        })
    }
}

/// Lists networks in the spec and existing ones.
fn networks(dir: &Path, spec: &SegmentsSpec, scope: &ReconcileScope) -> BTreeSet<String> {
    let present = weft_netns::list(dir).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot list leftover networks with a parent interface");
        Vec::new()
    });
    let present = present.into_iter().map(|entry| entry.name);
    let mut networks: BTreeSet<String> = spec.keys().cloned().chain(present).collect();
    if let ReconcileScope::Networks(wanted) | ReconcileScope::Changes(wanted) = scope {
        networks.retain(|network| wanted.contains(network));
    }
    networks
}

/// Returns the reason why this host cannot attach endpoints to a parent, if any: the interface is missing or
/// already in use, or the kernel lacks the device kind, or VLANs for a `tagged` network. Blocks; uses the
/// calling thread's namespace.
pub fn fault(parent: &str, device: SegmentDevice, tagged: bool) -> Option<String> {
    kernel::fault(parent, device, tagged)
}
