//! Reconciles the guard of the data path ([`weft_overlay::guard`]) with the cluster's state.

use std::collections::BTreeSet;

use anyhow::anyhow;
use tokio::sync::watch;
use tracing::{debug, warn};
use weft_model::{Cluster, NetworkId, NodeId, View, Vni};
use weft_overlay::TunnelPorts;
use weft_overlay::guard::{Guard, GuardError, GuardReport, GuardSpec, TestedPaths};
use weft_overlay::reach::TEST_VNI;

use crate::kernel_state::{GUARD_TABLE, KernelState};
use crate::tunnels::{PlainPaths, PlainTunnels};

/// Default of `net.ipv4.ip_unprivileged_port_start`.
const UNPRIVILEGED_DEFAULT: u16 = 1024;

/// Owner of the guard. The open socket keeps other programs from changing the table.
#[derive(Debug)]
pub(super) struct GuardKeeper {
    guard: Option<Guard>,
    /// Content of the table.
    applied: GuardSpec,
    /// First source port that tunnels do not use, if any.
    unprivileged_from: Option<u16>,
    paths: PlainPaths,
    permitted: watch::Receiver<TestedPaths>,
    /// Whether `permitted` has changed since the last reconciliation.
    has_new_paths: bool,
}

impl GuardKeeper {
    pub(super) fn new(paths: PlainPaths) -> Self {
        Self {
            guard: None,
            applied: GuardSpec::default(),
            unprivileged_from: None,
            permitted: paths.subscribe(),
            paths,
            has_new_paths: false,
        }
    }

    /// Waits until plain tunnels have other paths. Cancel safe.
    pub(super) async fn paths_changed(&mut self) {
        // This keeper holds the sender too.
        let _ = self.permitted.changed().await;
        self.has_new_paths = true;
    }

    /// Returns the paths of plain tunnels.
    pub(super) fn paths(&self) -> TestedPaths {
        self.permitted.borrow().clone()
    }

    /// Follows a change of the host's links, addresses or routes.
    pub(super) fn host_changed(&self) {
        // The former paths stay, and lost probes cause another lookup.
        if let Err(error) = self.paths.reroute() {
            warn!(%error, "cannot look up the routes to other nodes");
        }
    }

    /// Whether any of the changed networks was added or removed, encryption has begun or ended, or paths have changed.
    pub(super) fn is_outdated(&self, view: &View, changed: &BTreeSet<NetworkId>) -> bool {
        let is_missing = |id| match view.networks.get(id) {
            Some(row) => row
                .vni
                .is_some_and(|vni| !self.applied.networks.contains(&vni.get())),
            None => true,
        };
        self.has_new_paths
            || !changed.is_empty()
                && (changed.iter().any(is_missing) || esp_port(view) != self.applied.esp_port)
    }

    /// Reconciles the guard. Call it before networks change: each must be guarded before it exists on this node.
    /// Returns the number of changes that may be repairs, and counts all other changes.
    pub(super) fn keep(&mut self, view: &View, node: NodeId, next: &mut KernelState) -> usize {
        let Some(cluster) = &view.cluster else {
            return 0;
        };
        let tunnels = PlainTunnels::of(view, node);
        let followed = tunnels.as_ref().map(|tunnels| self.follow(tunnels));
        self.has_new_paths = false;
        let paths = self.permitted.borrow_and_update().clone();
        let spec = GuardSpec {
            paths,
            test_vni: tunnels.and_then(|tunnels| tunnels.test_vni),
            ..self.spec(view, cluster, node)
        };
        // Without the paths, the table would close those that work.
        let result = followed
            .transpose()
            .and_then(|_| Ok(self.reconcile(&spec)?));
        match result {
            Ok(report) => {
                next.guard_drops = report.into();
                next.guard_error = None;
                next.unlimited_hops = self.unlimited_hops(&spec.paths);
                if spec == self.applied {
                    return report.ops;
                }
                self.applied = spec;
                next.ops += report.ops as u64;
                0
            }
            Err(error) => {
                let error = error.to_string();
                if next.guard_error.as_ref() != Some(&error) {
                    warn!(%error, "tunnel packets from hosts outside the cluster are not dropped");
                }
                next.guard_error = Some(error);
                0
            }
        }
    }

    fn follow(&mut self, tunnels: &PlainTunnels) -> anyhow::Result<()> {
        let mut found = None;
        if self.paths.is_unknown() {
            let mut guard = self.open()?;
            found = Some(guard.paths(tunnels.local())?);
            self.guard = Some(guard);
        }
        let followed = self.paths.follow(tunnels, found);
        followed.map_err(|error| anyhow!("cannot look up the routes to other nodes: {error}"))
    }

    fn unlimited_hops(&self, paths: &TestedPaths) -> Option<String> {
        let mut hops = paths.values().flat_map(|limits| limits.values());
        let is_unlimited = !self.guard.as_ref()?.limits_hops() && hops.any(|hops| *hops > 1);
        is_unlimited.then(|| {
            "a router may forward unencrypted tunnels beyond their tested path, because this kernel lets the agent limit \
             no hops in a user namespace; run 'weft encryption always'"
                .to_owned()
        })
    }

    /// Records the source ports of this host's tunnels.
    pub(super) fn learn(&mut self, ports: &TunnelPorts, next: &mut KernelState) {
        let from = ports.unprivileged_from;
        self.unprivileged_from = ports.programs_from();
        // Devices of an earlier version disappear with their networks, or at a reboot.
        let weak = self.unprivileged_from.is_none() && from < UNPRIVILEGED_DEFAULT;
        next.guard_weakness = weak.then(|| {
            format!(
                "ordinary users of this host can send frames into unencrypted networks, because \
                 net.ipv4.ip_unprivileged_port_start is {from}; set it to {UNPRIVILEGED_DEFAULT}"
            )
        });
    }

    fn spec(&self, view: &View, cluster: &Cluster, node: NodeId) -> GuardSpec {
        let networks = { view.networks.values() }.filter_map(|network| network.vni);
        GuardSpec {
            port: cluster.data_path_port,
            inner_port: cluster.inner_port(),
            esp_port: esp_port(view),
            members: weft_translate::members(view, node),
            local: view.nodes.get(&node).map(|row| row.data_path_addr),
            networks: networks.map(Vni::get).chain([TEST_VNI]).collect(),
            unprivileged_from: self.unprivileged_from,
            ..GuardSpec::default()
        }
    }

    fn reconcile(&mut self, spec: &GuardSpec) -> Result<GuardReport, GuardError> {
        let mut guard = self.open()?;
        let report = guard.reconcile(spec)?;
        self.guard = Some(guard);
        Ok(report)
    }

    /// Removes the guard from a node without a cluster.
    pub(super) fn remove(&mut self) {
        self.applied = GuardSpec::default();
        self.paths.clear();
        if let Err(error) = self.open().and_then(Guard::remove) {
            debug!(%error, "cannot remove the data-path guard");
        }
    }

    fn open(&mut self) -> Result<Guard, GuardError> {
        let open = self.guard.take();
        open.map_or_else(|| Guard::open(GUARD_TABLE), Ok)
    }
}

fn esp_port(view: &View) -> Option<u16> {
    view.uses_encryption().then_some(view.esp_port())
}
