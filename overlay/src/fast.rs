//! The fast path: eBPF programs that forward known unicast around a sandbox's bridge and VXLAN device.
//!
//! The ordinary path stays complete beside it. The programs take only packets between the endpoints in their map, so
//! removing a network's entries returns its traffic to the ordinary path at once, and no order of changes loses a
//! packet, as long as the portal outlasts the entries. After any failure, a network has no fast path.
//!
//! With [`FastMode::Auto`], another host's endpoints get entries only while the `route` to it has no obstacle. `trials`
//! compare both paths for that, and `watch` runs them.

mod bridge;
mod bypassed;
mod firewall;
mod host;
mod meter;
mod route;
mod sandbox;
mod spec;
mod tester;
mod trials;
mod uplinks;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;
use weft_base::mutex::lock;
use weft_bpf::Watch;
pub use weft_bpf::{MeteredFlow, probe};
use weft_netns::Netns;

use self::host::FastHost;
pub use self::meter::FastPathMeter;
pub(crate) use self::spec::{BridgeSpec, LocalSpec, Stations};
use self::watch::{Agenda, ProbeRequests};
use crate::change::SandboxChange;
use crate::guard::TestedPaths;
pub use crate::spec::FastMode;
use crate::{ApplyError, ReconcileReport, SandboxSpec};

/// Bytes that VXLAN over IPv4 takes from the underlay's MTU: outer IPv4 20, UDP 8, VXLAN 8, inner
/// Ethernet 14 (RFC 7348 section 5).
pub const VXLAN_OVERHEAD_V4: u32 = 50;

/// Stands for the gateway's bridge in the place of a network.
pub const GATEWAY: &str = "gateway";

/// Rounds of probes for which a new watch waits until it applies to all traffic.
const WATCH_CHECKS: u32 = 10;

/// Handle of this host's fast path. [`Overlay`](crate::Overlay) keeps it as the specs say.
#[derive(Clone, Debug)]
pub struct FastPath(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    netns: Arc<Netns>,
    host: Mutex<FastHost>,
    /// Copies of the host's states and faults, which readers get without waiting for the kernel.
    states: Mutex<BTreeMap<String, FastPathState>>,
    faults: Mutex<FastPathFaults>,
    agenda: Mutex<Agenda>,
    agenda_changed: Notify,
    requests: Mutex<ProbeRequests>,
}

/// State of a network's fast path on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FastPathState {
    /// Whether it forwards packets.
    pub is_active: bool,
    /// Why all or some traffic takes the ordinary path.
    pub reason: Option<String>,
    /// Describes traffic that a watch misses, because the ordinary path may not deliver that.
    pub unobserved: Option<String>,
}

/// Results of the probes that need an operator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FastPathFaults {
    /// Why this host cannot probe its fast path.
    pub probe_error: Option<String>,
    /// Tunnel addresses of the hosts that answer only on the ordinary path.
    pub failing: BTreeSet<IpAddr>,
}

/// Keeps a network's traffic where an observer sees it. Dropping it blocks.
#[derive(Debug)]
pub struct FastPathWatch {
    path: FastPath,
    network: String,
    kind: Watch,
}

impl FastPath {
    pub(crate) fn new(host: Arc<Netns>, netns_dir: PathBuf) -> Self {
        Self(Arc::new(Shared {
            netns: host.clone(),
            host: Mutex::new(FastHost::new(host, netns_dir)),
            states: Mutex::default(),
            faults: Mutex::default(),
            agenda: Mutex::default(),
            agenda_changed: Notify::new(),
            requests: Mutex::default(),
        }))
    }

    /// Returns the state of a network; `None` unless its sandbox should have a fast path.
    pub fn state(&self, network: &str) -> Option<FastPathState> {
        lock(&self.0.states).get(network).cloned()
    }

    /// Returns the current faults.
    pub fn faults(&self) -> FastPathFaults {
        lock(&self.0.faults).clone()
    }

    /// Returns a network's traffic to the ordinary path, where packet filters observe it. This also applies to a
    /// fast path that the network gets later. `is_forced`: its mode is [`FastMode::On`]. Blocks.
    pub fn pause(&self, network: String, is_forced: bool) -> FastPathWatch {
        self.begin_watch(network, is_forced, Watch::Paused)
    }

    /// Like [`Self::pause`], but the meter can return flows to the fast path, and counts their bytes.
    pub fn meter(&self, network: String, is_forced: bool) -> FastPathMeter {
        FastPathMeter::new(self.begin_watch(network, is_forced, Watch::Metered))
    }

    fn begin_watch(&self, network: String, is_forced: bool, kind: Watch) -> FastPathWatch {
        self.with_host(|host| host.watch(&network, is_forced, kind));
        for _ in 0..WATCH_CHECKS {
            if !lock(&self.0.host).is_watch_pending(&network) {
                break;
            }
            std::thread::sleep(trials::ROUND);
        }
        FastPathWatch {
            path: self.clone(),
            network,
            kind,
        }
    }

    /// Names the ports of a network to which policies apply. Their packets take the fast path only after the
    /// ordinary path has passed one of the same connection. Blocks.
    pub fn restrict(&self, network: &str, ports: BTreeSet<String>) {
        self.with_host(|host| host.restrict(network, ports));
    }

    /// Sends the next packets of restricted endpoints the ordinary way. Call it after their rules or tracked
    /// connections have changed. Blocks.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn revoke_leases(&self) -> std::io::Result<()> {
        lock(&self.0.host).revoke_leases()
    }

    /// Sets the paths to other hosts, as the guard has them. Packets for any other path take the ordinary way, where the
    /// guard drops them.
    pub async fn permit(&self, paths: TestedPaths) {
        self.in_background(|host| host.permit(paths)).await;
    }

    /// Follows a change of the host's links or routes.
    pub async fn reroute(&self) {
        if !lock(&self.0.states).is_empty() {
            self.in_background(|host| _ = host.reroute()).await;
        }
    }

    /// Repairs the objects that networks share, and returns the number of changes. Blocks.
    pub(crate) fn repair(&self) -> usize {
        self.with_host(FastHost::repair)
    }

    /// Runs the reconciliation of a network's ordinary path, and keeps its fast path. `change` limits both. Blocks.
    pub(crate) fn around(
        &self,
        id: &str,
        (spec, change): (Option<&SandboxSpec>, Option<&SandboxChange>),
        reconcile: impl FnOnce() -> ReconcileReport,
    ) -> ReconcileReport {
        if let Some(spec) = spec.filter(|spec| spec.fast_path != FastMode::Off) {
            let mut report = reconcile();
            let bridge = BridgeSpec::of_network(spec, change, &report);
            report.ops += self.with_host(|host| host.keep(id, &bridge));
            return report;
        }
        if change.is_some() {
            return reconcile();
        }
        // First, because the network may be about to be encrypted.
        let removed = self.with_host(|host| host.remove(id));
        let mut report = reconcile();
        match removed {
            Ok(ops) => report.ops += ops,
            Err(reason) => drop(report.failed.insert(id.to_owned(), cannot_remove(reason))),
        }
        report
    }

    /// Keeps the fast path of the gateway's bridge, or removes it. Returns the number of changes. Blocks.
    pub(crate) fn keep_gateway(
        &self,
        hub: &Path,
        spec: Option<&BridgeSpec>,
    ) -> Result<usize, ApplyError> {
        self.with_host(|host| {
            host.hub = Some(hub.to_owned());
            match spec {
                Some(spec) => Ok(host.keep(GATEWAY, spec)),
                None => host.remove(GATEWAY).map_err(cannot_remove),
            }
        })
    }

    async fn in_background(&self, work: impl FnOnce(&mut FastHost) + Send + 'static) {
        let path = self.clone();
        // Fails only after a panic in the task.
        let _ = crate::blocking(move || path.with_host(work)).await;
    }

    fn with_host<R>(&self, work: impl FnOnce(&mut FastHost) -> R) -> R {
        let mut host = lock(&self.0.host);
        let result = work(&mut host);
        host.unload_unused();
        *lock(&self.0.states) = host.states();
        *lock(&self.0.faults) = host.faults();
        let agenda = host.agenda();
        let before = std::mem::replace(&mut *lock(&self.0.agenda), agenda.clone());
        let has_begun =
            agenda.has_work && !before.has_work || agenda.is_loaded && !before.is_loaded;
        if has_begun || agenda.peers != before.peers {
            self.0.agenda_changed.notify_one();
        }
        result
    }
}

impl FastPathWatch {
    /// See [`FastPathState::unobserved`].
    pub fn unobserved(&self) -> Option<String> {
        self.path.state(&self.network)?.unobserved
    }
}

impl Drop for FastPathWatch {
    fn drop(&mut self) {
        self.path
            .with_host(|host| host.unwatch(&self.network, self.kind));
    }
}

fn cannot_remove(reason: String) -> ApplyError {
    ApplyError::new("remove the fast path", reason)
}

/// Describes an error and its causes in one line, without the verifier's log.
fn describe(error: std::io::Error) -> String {
    let causes = std::iter::successors(Some(&error as &dyn Error), |&error| error.source());
    let lines = causes.map(|error| error.to_string().lines().next().map(str::to_owned));
    Vec::from_iter(lines.flatten()).join(": ")
}
