//! Creates a reconciler from its dependencies and configuration.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ipnet::Ipv4Net;
use tokio::sync::watch;
use tokio::time::Instant;
use weft_host::files::GATEWAY_HUB;
use weft_model::View;
use weft_overlay::gateway::Forwarding;
use weft_overlay::host::HostMonitor;
use weft_overlay::segment::SegmentReconciler;
use weft_overlay::{IPV6, NetnsRef, Overlay};
use weft_raft::control::ControlPlane;
use weft_runtimes::runtime::records::{Records, Written};

use super::guard::GuardKeeper;
use super::outcome::RETRY;
use super::{Reconciler, encryption};
use crate::events::EventBroadcaster;
use crate::node::applied_revision::Marker;
use crate::node::dataplane::Dataplane;
use crate::node::drift::Drift;
use crate::node::encryption::Encryptor;
use crate::node::health::Health;
use crate::node::host_info::FactsKeeper;
use crate::node::kernel_state::KernelState;
use crate::node::liveness::Liveness;
use crate::node::names::Names;
use crate::node::routing::Routing;
use crate::node::service_plane::ServicePlane;
use crate::translate::{Dirty, EndpointIndex};

/// Dependencies and configuration of a [`Reconciler`].
pub(crate) struct ReconcilerParts {
    /// Source of the desired state.
    pub(crate) control: ControlPlane,
    /// Kernel state of overlay networks.
    pub(crate) overlay: Overlay,
    /// Kernel state of networks on the host's interfaces.
    pub(crate) segments: SegmentReconciler,
    /// Reports changes of the host's links, addresses and routes.
    pub(crate) host: HostMonitor,
    /// Event channel.
    pub(crate) events: EventBroadcaster,
    /// Runs health checks of backends.
    pub(crate) health: Health,
    /// Client of the data-plane process.
    pub(crate) dataplane: Dataplane,
    /// Manages encrypted networks.
    pub(crate) encryptor: Encryptor,
    /// Manages name resolution inside containers.
    pub(crate) names: Names,
    /// The namespace of the underlay.
    pub(crate) host_netns: NetnsRef,
    /// `--node-name`.
    pub(crate) node_name: Option<String>,
    /// Files that the agent shares with the plugins.
    pub(crate) records: Records,
    /// `--run-dir`.
    pub(crate) run_dir: PathBuf,
    /// Directory of the sandboxes' namespaces.
    pub(crate) netns_dir: PathBuf,
    /// Interval between full reconciliations without any notification.
    pub(crate) resync: Duration,
    /// `--gateway-subnet`.
    pub(crate) gateway_subnet: Option<Ipv4Net>,
    /// Boot ID of this host.
    pub(crate) boot_id: String,
}

impl Reconciler {
    /// Creates a reconciler and a receiver for its [`KernelState`].
    pub(crate) fn new(parts: ReconcilerParts) -> (Self, watch::Receiver<Arc<KernelState>>) {
        let (state, follow) = watch::channel(Arc::new(KernelState::default()));
        let reconciler = Self {
            subscription: parts.control.subscribe(),
            facts: FactsKeeper::new(parts.control.clone(), parts.node_name, parts.gateway_subnet),
            marker: Marker::new(&parts.run_dir),
            health: parts.health,
            services: ServicePlane::new(
                parts.control.clone(),
                parts.run_dir.join(GATEWAY_HUB),
                parts.overlay.features().has(weft_overlay::SOURCE_FILTER),
                parts.gateway_subnet,
                parts.dataplane,
            ),
            encryptor: parts.encryptor,
            names: parts.names,
            routing: Routing::default(),
            forwarding: Forwarding::default(),
            mesh: None,
            encryption: None,
            closed_again: 0,
            last: None,
            closed: Err(encryption::UNPREPARED.to_owned()),
            drift: Drift::new(
                &parts.netns_dir,
                parts.run_dir.join(GATEWAY_HUB),
                parts.host_netns.clone(),
            ),
            netns_dir: parts.netns_dir,
            host_netns: parts.host_netns,
            control: parts.control,
            ipv6: parts.overlay.features().has(IPV6),
            overlay: parts.overlay,
            segments: parts.segments,
            guard: GuardKeeper::default(),
            host: Some(parts.host),
            events: parts.events,
            boot_id: parts.boot_id,
            view: View::default(),
            index: EndpointIndex::default(),
            dirty: Dirty::everything(),
            state,
            next_full: Instant::now(),
            last_full: None,
            resync: parts.resync,
            retry_at: None,
            retry_pause: RETRY.first,
            records: parts.records,
            written: Written::new(),
            next_removal: None,
            removing: BTreeMap::new(),
            liveness: Liveness::start(),
            passes: Arc::default(),
        };
        (reconciler, follow)
    }
}
