//! Builds the networks of one node in the kernel. An overlay network has a sandbox, which is a network namespace with a
//! bridge, a VXLAN device, veth pairs, and forwarding and neighbour entries.
//!
//! The crate uses the kernel's terms, and knows nothing about the cluster. Pure functions turn the desired state
//! ([`Spec`]) into kernel objects. [`Overlay`] reads the existing objects, and [`weft_netns::engine`] applies the
//! difference.
//!
//! # Modules
//!
//! These modules reconcile overlay networks:
//!
//! - `spec` defines the desired state of all networks on this node.
//! - `plan` derives the kernel objects of a network from its spec, without I/O.
//! - `kernel` reads the objects that a network owns, runs the engine and probes the kernel's features.
//! - `change` limits a reconciliation to the endpoints that have changed.
//! - `job` decides how much of a network to read, and reconciles that part.
//! - `drift` detects external changes to weft's kernel objects.
//! - `handover` prepares the interfaces that Docker itself moves into its containers (ADR 0013).
//! - `tunnels` chooses the UDP source ports of VXLAN devices.
//!
//! These modules build the other paths and the packet filters:
//!
//! - `fast` maintains the eBPF fast path of sandboxes and of the gateway's bridge. With the setting `auto`,
//!   `fast::route` decides for each host whether to use the fast path. It considers the filters that the fast path
//!   would skip (`bypassed`), and the results of probes (`trials`, `tester`).
//! - `floating` elects the holders of floating IPs by ARP or neighbour discovery (ADR 0024).
//! - `gateway` builds `weft-gw`, its bridge and the gateway interfaces, the routes for replies, and the host's
//!   forwarding filter.
//! - `guard` drops tunnel packets that no node has sent, and restricts unencrypted tunnels to their permitted
//!   interfaces and next hops.
//! - `router` connects the host itself to networks, and routes networks that have no tunnels.
//! - `segment` implements the macvlan, ipvlan and VLAN drivers.
//! - `sources` drops frames that a container sends with a forged MAC or IP address.
//!
//! These modules examine the host, or serve the other modules:
//!
//! - `host` reads the host's addresses, routes and path MTUs, injects probes, and maintains weft's rules in the host's
//!   firewall (ADR 0012).
//! - `reach` tests the tunnels between hosts for connectivity and packet loss.
//! - `diff` compares ordered maps.
//! - `discovery` builds and parses the frames of ARP and neighbour discovery.
//! - `names` defines the names and numbers by which weft recognises its kernel objects.

mod change;
pub mod diff;
mod discovery;
pub mod drift;
pub mod fast;
pub mod floating;
pub mod gateway;
pub mod guard;
pub mod handover;
pub mod host;
mod job;
mod kernel;
pub mod names;
pub mod plan;
pub mod reach;
pub mod router;
pub mod segment;
pub mod sources;
mod spec;
mod tunnels;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::stream;
use thiserror::Error;
use weft_netns::Netns;

pub use change::EndpointChanges;
use fast::FastPath;
use job::{AppliedNetwork, NetworkJob};
use kernel::OverlayContext;
pub use spec::{
    LocalEndpoint, Mac, NetnsRef, Remote, SandboxSpec, SecondTunnel, Spec, StaticRoute, Tunnel,
    Vtep,
};
pub use tunnels::TunnelPorts;
pub use weft_netns::engine::ApplyError;

/// Configuration of an [`Overlay`].
#[derive(Clone, Debug)]
pub struct OverlayConfig {
    /// Directory of the sandboxes' namespace files; created if missing.
    pub netns_dir: PathBuf,
}

/// Reconciles the kernel's networks with the spec. The observed state is read from the kernel every time.
#[derive(Debug)]
pub struct Overlay {
    context: Arc<OverlayContext>,
    fast_path: FastPath,
    features: Features,
    /// By network. Tells which part of a network [`ReconcileScope::Changes`] must read.
    applied: BTreeMap<String, AppliedNetwork>,
}

/// Availability of the kernel features that networks need.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Features {
    /// Features in a stable order.
    pub list: Vec<Feature>,
}

/// Kernel feature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Feature {
    /// Short name: `vxlan`, `bridge`, `veth`, `netns`, `source-filter`, `ipv6`.
    pub name: &'static str,
    /// The kernel's build option, such as `CONFIG_VXLAN`.
    pub option: &'static str,
    /// Functionality that is lost without it.
    pub lost: &'static str,
    /// Reason why it is unavailable; `None` if it is available.
    pub missing: Option<String>,
}

/// Name of the feature that restricts endpoints to their own source addresses.
pub const SOURCE_FILTER: &str = "source-filter";

/// Name of the feature that networks, tunnels and published ports with IPv6 need.
pub const IPV6: &str = "ipv6";

impl Features {
    /// Returns whether a feature is available.
    pub fn has(&self, name: &str) -> bool {
        let mut list = self.list.iter();
        list.any(|feature| feature.name == name && feature.missing.is_none())
    }
}

/// Part of the kernel's state that a reconciliation covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReconcileScope {
    /// All networks; objects with weft's mark that are not in the spec are removed.
    All,
    /// Only these networks; any that is not in the spec is removed.
    Networks(BTreeSet<String>),
    /// Like `Networks`, but skips parts whose spec is unchanged, unless [`Overlay::recheck`] marked them.
    Changes(BTreeSet<String>),
}

/// Result of a reconciliation.
#[derive(Debug, Default)]
pub struct ReconcileReport {
    /// Number of changes; zero if the kernel already matched the spec.
    pub ops: usize,
    /// Networks that could not be reconciled, and why.
    pub failed: BTreeMap<String, ApplyError>,
    /// Endpoints whose namespace no longer exists.
    pub endpoints_gone: BTreeSet<String>,
    /// Endpoints that could not be attached, each with a one-line reason.
    pub endpoints_failed: BTreeMap<String, String>,
}

/// Failure to open an [`Overlay`].
#[derive(Debug, Error)]
pub enum OpenError {
    /// The directory of the namespace files cannot be used.
    #[error("cannot use {} for network namespaces: {reason}", path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// Error from the operating system.
        reason: String,
    },
    /// The host's namespace cannot be used.
    #[error("cannot use the host's network namespace: {0}")]
    Namespace(String),
}

/// Probes the kernel's features, without an [`Overlay`]. Call it as root, inside a tokio runtime.
///
/// # Errors
/// When the probe ends early.
pub async fn probe() -> Result<Features, String> {
    blocking(kernel::probe).await
}

/// Networks reconciled concurrently. The kernel serialises link changes (RTNL), but one network's
/// changes can overlap with another's wait for an RCU grace period.
const NETWORKS_AT_A_TIME: usize = 4;

impl Overlay {
    /// Opens the namespace directory and probes the kernel's features. Call it in the host's namespace,
    /// inside a tokio runtime.
    ///
    /// # Errors
    /// When the directory or a netlink socket cannot be used. A missing feature is not an error; see
    /// [`Overlay::features`].
    pub async fn open(config: OverlayConfig) -> Result<Self, OpenError> {
        let host = Netns::current().map_err(|e| OpenError::Namespace(e.to_string()))?;
        Self::open_in(host, config).await
    }

    /// Like [`Overlay::open`], with the underlay in an explicit namespace.
    ///
    /// # Errors
    /// As [`Overlay::open`].
    pub async fn open_in(host: Netns, config: OverlayConfig) -> Result<Self, OpenError> {
        fs::create_dir_all(&config.netns_dir).map_err(|e| OpenError::Directory {
            path: config.netns_dir.clone(),
            reason: e.to_string(),
        })?;
        let features = blocking(kernel::probe).await;
        let features = features.map_err(OpenError::Namespace)?;
        for feature in &features.list {
            if let Some(missing) = &feature.missing {
                let (name, option) = (feature.name, feature.option);
                tracing::warn!(name, option, missing, "kernel feature not available");
            }
        }
        let host = Arc::new(host);
        let fast_path = FastPath::new(host.clone(), config.netns_dir.clone());
        let context = OverlayContext {
            host,
            netns_dir: config.netns_dir,
            filters_sources: features.has(SOURCE_FILTER),
        };
        Ok(Self {
            context: Arc::new(context),
            fast_path,
            features,
            applied: BTreeMap::new(),
        })
    }

    /// Returns the kernel features found by [`Overlay::open`].
    pub fn features(&self) -> &Features {
        &self.features
    }

    /// Returns the handle of the networks' fast path.
    pub fn fast_path(&self) -> &FastPath {
        &self.fast_path
    }

    /// Reconciles the kernel's state in `scope` with `spec`. A network's failure does not affect other
    /// networks. Makes no changes if the kernel already matches.
    ///
    /// Await the future to completion: dropping it does not stop work in progress.
    pub async fn reconcile(&mut self, spec: &Spec, scope: ReconcileScope) -> ReconcileReport {
        let mut report = ReconcileReport::default();
        let is_all = scope == ReconcileScope::All;
        let (networks, only_changes) = match scope {
            ReconcileScope::Networks(networks) => (networks, false),
            ReconcileScope::Changes(networks) => (networks, true),
            ReconcileScope::All => (self.everything(spec, &mut report).await, false),
        };
        let jobs = networks.into_iter().map(|network| {
            let wanted = spec.get(&network);
            let before = self.applied.remove(&network).filter(|_| only_changes);
            NetworkJob::new(self.context.clone(), network, before, wanted)
                .run(self.fast_path.clone())
        });
        let jobs: Vec<_> = jobs.collect();
        let mut done = stream::iter(jobs).buffer_unordered(NETWORKS_AT_A_TIME);
        while let Some((one, applied)) = done.next().await {
            self.applied.extend(applied);
            report.add(one);
        }
        if is_all {
            let fast_path = self.fast_path.clone();
            report.ops += blocking(move || fast_path.repair()).await.unwrap_or(0);
        }
        report
    }

    /// Changes some endpoints of a network whose spec is otherwise that of its last reconciliation. Returns `None`
    /// without any change if the network needs [`Overlay::reconcile`] instead.
    ///
    /// Await the future to completion: dropping it does not stop work in progress.
    pub async fn change(
        &mut self,
        network: &str,
        changes: EndpointChanges,
    ) -> Option<ReconcileReport> {
        let change = self.applied.get(network)?.change(changes)?;
        let (network, before) = self.applied.remove_entry(network)?;
        let job = NetworkJob::for_change(self.context.clone(), network, before, change);
        let (report, applied) = job.run(self.fast_path.clone()).await;
        self.applied.extend(applied);
        Some(report)
    }

    /// Makes the next reconciliation of a network read this part of it, because its state in the kernel may have
    /// changed.
    pub fn recheck(&mut self, network: &str, part: NetworkPart) {
        match (part, self.applied.get_mut(network)) {
            (NetworkPart::All, _) => drop(self.applied.remove(network)),
            (NetworkPart::Sandbox, Some(applied)) => applied.is_sandbox_known = false,
            (NetworkPart::Endpoint(id), Some(applied)) => drop(applied.unsettled.insert(id)),
            (_, None) => {}
        }
    }

    /// Reads which source ports the tunnels of this host use. Looks into every sandbox, so call it after a
    /// reconciliation of [`ReconcileScope::All`] and not for every packet filter change.
    ///
    /// # Errors
    /// When a sandbox cannot be read.
    pub async fn tunnel_ports(&self) -> Result<TunnelPorts, ApplyError> {
        let context = self.context.clone();
        let read = blocking(move || kernel::tunnel_ports(&context)).await;
        read.and_then(|ports| ports)
            .map_err(|reason| ApplyError::new("read the tunnels' source ports", reason))
    }

    /// Applies only the first `limit` changes of a network, like an agent that is killed at that point.
    /// Returns whether these were all changes. For tests of the next reconciliation.
    #[doc(hidden)]
    pub async fn reconcile_up_to(&mut self, spec: &Spec, network: &str, limit: usize) -> bool {
        let context = self.context.clone();
        let (id, sandbox) = (network.to_owned(), spec.get(network).cloned());
        let work = move || {
            let wanted = (sandbox.as_ref(), kernel::Scope::Except(&BTreeSet::new()));
            kernel::reconcile(&context, &id, wanted, limit)
        };
        matches!(blocking(work).await, Ok((report, false)) if report.failed.is_empty())
    }

    /// Returns all networks that are desired or present. Also removes leftover links from the host's
    /// namespace.
    async fn everything(&self, spec: &Spec, report: &mut ReconcileReport) -> BTreeSet<String> {
        let context = self.context.clone();
        let found = blocking(move || {
            let swept = kernel::sweep_host(&context.host);
            let present = kernel::present(&context.netns_dir);
            (swept, present.map_err(|e| e.to_string()))
        })
        .await;
        let mut networks: BTreeSet<String> = spec.keys().cloned().collect();
        match found {
            Ok((swept, present)) => {
                match swept {
                    Ok(swept) => report.ops += swept,
                    Err(error) => tracing::warn!(%error, "cannot remove leftover links"),
                }
                match present {
                    Ok(present) => networks.extend(present),
                    Err(error) => tracing::warn!(error, "cannot list leftover sandboxes"),
                }
            }
            Err(error) => tracing::warn!(error, "cannot remove leftovers"),
        }
        networks
    }
}

/// Part of a network's state in the kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NetworkPart {
    /// Everything.
    All,
    /// The sandbox with its links and tables, but not the containers.
    Sandbox,
    /// The container of this endpoint.
    Endpoint(String),
}

impl ReconcileReport {
    /// Returns whether the kernel matches the spec. An endpoint whose namespace is gone is not a
    /// failure.
    pub fn is_clean(&self) -> bool {
        self.failed.is_empty() && self.endpoints_failed.is_empty()
    }

    fn failure(network: &str, reason: String) -> Self {
        let error = ApplyError::new("reconcile", reason);
        Self {
            failed: [(network.to_owned(), error)].into(),
            ..Self::default()
        }
    }

    /// Merges another report into this one.
    pub fn add(&mut self, other: Self) {
        self.ops += other.ops;
        self.failed.extend(other.failed);
        self.endpoints_gone.extend(other.endpoints_gone);
        self.endpoints_failed.extend(other.endpoints_failed);
    }
}

/// Runs blocking work on a blocking thread; returns an error if it panics.
async fn blocking<R: Send + 'static>(
    work: impl FnOnce() -> R + Send + 'static,
) -> Result<R, String> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|e| e.to_string())
}
