//! Gateway between containers and destinations outside their networks: the host interface `weft-gw`,
//! and a gateway interface (leg) in each container that needs one. Both connect to a bridge in a
//! separate namespace, the hub.
//!
//! ```text
//!   client ── host ── weft-gw ═ veth ═ uplink ┐ hub
//!               │                         br0 ┤
//!             mesh ── other nodes             └ wfg.. ═ veth ═ wfgw ── container
//! ```
//!
//! For egress ([`GatewaySpec::egress`]), a leg provides the container's default route, unless the
//! container has another one. For published ports ([`GatewaySpec::published`]), clients reach the
//! container through its leg. The container replies through the leg to whatever arrived there,
//! regardless of its own routes: a routing rule sends packets from the leg's address back to the host.
//! Packets that entered through another node carry that node's number in their mark ([`mark`]) and
//! return through that node's mesh address. Legs exchange frames only with the host (isolated bridge
//! ports): a direct reply from one leg to another would bypass the host's NAT. They send from their own
//! addresses only ([`sources`](crate::sources)). The bridge's entries are static, because it would also
//! learn from frames that no filter sees: those to the reserved addresses of IEEE 802.1D.
//!
//! The bridge has its own namespace because the host's IP rules apply to bridged packets where
//! `br_netfilter` is loaded, as it is with Docker. Packets translated to another leg would then never
//! leave the bridge, and replies translated back to ::1 would never reach the host.
//!
//! The gateway's kernel objects have reserved names and protocol numbers ([`layout`]), so they are
//! recognised after a restart and third-party objects are never touched. Apart from their sources, the
//! gateway neither filters nor masquerades packets. It does not drop packets between two legs, from the mesh to any
//! destination, or to 127.0.0.0/8 (see `plan::switches`), and packets leave the host with their private
//! source addresses. Both are left to the packet rules of the component that sets marks and translates
//! addresses.

mod fast;
mod forwarding;
mod kernel;
pub mod layout;
mod plan;
mod record;
mod sources;
mod spec;
mod subnet;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use weft_netns::Family;
use weft_netns::Netns;

pub use forwarding::{Forwarding, ForwardingReport, ForwardingWatch, restore_forwarding};
pub use layout::{MARK_MESH, MARK_NODES, MARK_OUTSIDE, NODE_MAX, SUBNET6, mark};
pub use plan::switches::names as switches;
pub use sources::{MarkedRule, SourceRoutes};
pub use spec::{
    EncryptedMesh, GatewaySpec, LegAddresses, MeshEntry, MeshSpec, PREFIXES, host_addresses,
};
pub use subnet::{choose_subnet, observed_subnet};

use self::kernel::{Hub, Scope};
use crate::fast::{FastMode, FastPath};
use crate::{ApplyError, OpenError, blocking};

/// Reconciles the gateway with its spec. Stateless: the observed state is read from the kernel every
/// time.
#[derive(Debug)]
pub struct Gateway {
    host: Arc<Netns>,
    hub: Arc<Path>,
    /// Whether this kernel can filter bridged frames.
    filters_sources: bool,
    fast_path: Option<FastPath>,
    admission: Option<Admission>,
}

/// Runs when the source filter has the addresses of new legs, and before these legs exist. An error prevents them.
#[derive(Clone)]
pub struct Admission(pub Arc<dyn Fn() -> Result<(), String> + Send + Sync>);

impl std::fmt::Debug for Admission {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Admission")
    }
}

/// Result of a reconciliation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GatewayReport {
    /// Number of changes; zero if the kernel already matched the spec.
    pub ops: usize,
    /// Attached legs and their addresses, by key.
    pub legs: BTreeMap<String, LegAddresses>,
    /// Legs that could not be attached, each with a one-line reason.
    pub failed: BTreeMap<String, String>,
    /// Legs whose container no longer exists, which is not a failure.
    pub gone: BTreeSet<String>,
    /// Address families for which a leg of [`GatewaySpec::egress`] is not the default route, because
    /// the container already has one that weft did not create. Not a failure.
    pub own_way: BTreeMap<String, BTreeSet<Family>>,
    /// First error that does not belong to a single leg.
    pub error: Option<ApplyError>,
}

impl Gateway {
    /// Uses the current network namespace as the host's. `hub` is the file at which the hub's namespace
    /// is mounted. Its directory must exist and must not be the directory of the sandboxes.
    /// `filters_sources` is whether the kernel has the feature [`SOURCE_FILTER`](crate::SOURCE_FILTER).
    ///
    /// # Errors
    /// When the namespace cannot be opened.
    pub fn open(hub: PathBuf, filters_sources: bool) -> Result<Self, OpenError> {
        let host = Netns::current().map_err(|e| OpenError::Namespace(e.to_string()))?;
        Ok(Self::open_in(host, hub, filters_sources))
    }

    /// Like [`Gateway::open`], with an explicit host namespace.
    pub fn open_in(host: Netns, hub: PathBuf, filters_sources: bool) -> Self {
        Self {
            host: Arc::new(host),
            hub: Arc::from(hub),
            filters_sources,
            fast_path: None,
            admission: None,
        }
    }

    /// Lets the gateway implement [`GatewaySpec::fast_path`].
    #[must_use]
    pub fn with_fast_path(self, fast_path: FastPath) -> Self {
        let fast_path = Some(fast_path);
        Self { fast_path, ..self }
    }

    /// Lets packet rules precede new legs.
    #[must_use]
    pub fn with_admission(self, admission: Admission) -> Self {
        let admission = Some(admission);
        Self { admission, ..self }
    }

    /// Reconciles the gateway with `spec`, or removes it if there is none. A leg's failure does not
    /// affect other legs. Makes no changes if the kernel already matches. Call it inside a tokio
    /// runtime, after the mesh interface has been created.
    ///
    /// Await the future to completion: dropping it does not stop work in progress.
    pub async fn reconcile(&mut self, spec: Option<&GatewaySpec>) -> GatewayReport {
        self.run(spec.cloned(), Scope::All, usize::MAX).await.0
    }

    /// Returns the host's routing rules for its own addresses, which replies of published ports need.
    ///
    /// # Errors
    /// When the host's rules or addresses cannot be read.
    pub async fn source_routes(&self) -> Result<SourceRoutes, String> {
        let host = self.host.clone();
        blocking(move || kernel::source_routes(&host)).await?
    }

    /// Reconciles only the legs in `keys`, including those that `spec` no longer has, so the cost does
    /// not grow with the total number of legs. The rest of the gateway must already match `spec`;
    /// `taken` holds the addresses of all other legs. The report covers these legs only.
    ///
    /// Await the future to completion: dropping it does not stop work in progress.
    pub async fn reconcile_legs(
        &mut self,
        spec: &GatewaySpec,
        keys: BTreeSet<String>,
        taken: BTreeSet<Ipv4Addr>,
    ) -> GatewayReport {
        let part = Some(spec.part(&keys));
        self.run(part, Scope::Legs { keys, taken }, usize::MAX)
            .await
            .0
    }

    /// Applies only the first `limit` changes, like an agent that is killed at that point. Returns
    /// whether these were all changes. For tests of the next reconciliation.
    #[doc(hidden)]
    pub async fn reconcile_up_to(&mut self, spec: Option<&GatewaySpec>, limit: usize) -> bool {
        let (report, is_cut) = self.run(spec.cloned(), Scope::All, limit).await;
        !is_cut && report.error.is_none()
    }

    async fn run(
        &self,
        spec: Option<GatewaySpec>,
        scope: Scope,
        limit: usize,
    ) -> (GatewayReport, bool) {
        let (host, hub) = (self.host.clone(), self.hub.clone());
        let (filters_sources, admission) = (self.filters_sources, self.admission.clone());
        let fast_path = self.fast_path.clone();
        let keys = match &scope {
            Scope::Legs { keys, .. } => Some(keys.clone()),
            Scope::All => None,
        };
        let work = move || {
            let hub = Hub {
                path: &hub,
                filters_sources,
                admission: admission.as_ref(),
            };
            let (mut report, is_cut) = kernel::reconcile(&host, hub, (spec.as_ref(), scope), limit);
            let spec = spec.filter(|spec| spec.fast_path != FastMode::Off);
            let bridge = spec.map(|spec| fast::bridge(&spec, keys.as_ref(), &report));
            match fast_path.map(|it| it.keep_gateway(hub.path, bridge.as_ref())) {
                Some(Err(error)) => report.error = report.error.or(Some(error)),
                done => report.ops += done.and_then(Result::ok).unwrap_or(0),
            }
            (report, is_cut)
        };
        blocking(work).await.unwrap_or_else(|reason| {
            let report = GatewayReport {
                error: Some(ApplyError::new("reconcile", reason)),
                ..GatewayReport::default()
            };
            (report, false)
        })
    }
}

impl GatewayReport {
    /// Returns whether the gateway matches its spec.
    pub fn is_clean(&self) -> bool {
        self.failed.is_empty() && self.error.is_none()
    }
}
