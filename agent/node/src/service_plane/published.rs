//! Connects this node's containers to the outside: gateway interfaces (legs) for egress and published ports,
//! routes to the other nodes, and the tables in the host's namespace.

mod changes;
mod gateway;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use ipnet::Ipv4Net;
use tokio::time::Instant;
use tracing::warn;
use weft_api::types::Protocol;
use weft_lb::ingress::IngressSpec;
use weft_lb::relay::RelaySpec;
use weft_lb::spec::{Scheduler, ServiceKey, Spec};
use weft_model::View;
use weft_netns::NamespaceIdentity;
use weft_overlay::fast::FastPath;
use weft_overlay::gateway::{Admission, Family, Gateway, GatewaySpec, LegAddresses, SourceRoutes};
use weft_overlay::{Overlay, SOURCE_FILTER};
use weft_translate::hosts;
use weft_translate::services::published::{self, Published};
use weft_translate::services::{DownBackends, LocalNode, ServiceIndex};

pub(super) use self::changes::PortsDirty;
use super::loads::{self, BackendLoad};
use super::plan::TableInputs;
use super::port_tables::{PortTables, make_tables, open_tables, remove_tables};
use crate::dataplane::Dataplane;
use crate::host_ports::HostPorts;

/// Interval between checks for programs that listen on published ports.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Kernel state for published ports and egress on this node.
#[derive(Debug)]
pub(super) struct PublishedPorts {
    /// Client of the data-plane process, which relays connections.
    dataplane: Dataplane,
    /// Last relay configuration that the process applied.
    relayed: Option<RelaySpec>,
    /// File that holds the gateway's namespace.
    hub: PathBuf,
    /// Whether this kernel can filter the sources of bridged frames.
    filters_sources: bool,
    fast_path: FastPath,
    admission: Admission,
    /// `None` before the first reconciliation, and after a read error.
    gateway: Option<Gateway>,
    tables: Option<PortTables>,
    /// Last gateway configuration, if it was applied completely.
    made: Option<GatewaySpec>,
    /// `--gateway-subnet`.
    wanted4: Option<Ipv4Net>,
    /// Subnet of the legs' addresses.
    subnet4: Option<Ipv4Net>,
    legs: BTreeMap<NamespaceIdentity, LegAddresses>,
    failed: BTreeMap<NamespaceIdentity, String>,
    /// Whether ports still lead to a container that has ended. The next container gets its address.
    lost_target: bool,
    /// Containers with another default route than their leg.
    own_way: BTreeMap<NamespaceIdentity, BTreeSet<Family>>,
    /// The host's routing rules for its own addresses.
    sources: SourceRoutes,
    error: Option<String>,
    /// Services with load-based scheduling, with their configured weights.
    by_load: Spec,
    /// Time of the next check for programs that listen on published ports.
    next_program_check: Option<Instant>,
    /// Whether the kernel may contain any of this state.
    present: bool,
}

impl PublishedPorts {
    /// Starts without knowledge of the kernel. `hub` is the file that holds the gateway's namespace,
    /// `wanted4` the gateway's configured subnet.
    pub(super) fn new(
        hub: PathBuf,
        overlay: &Overlay,
        wanted4: Option<Ipv4Net>,
        dataplane: Dataplane,
        admission: Admission,
    ) -> Self {
        Self {
            dataplane,
            relayed: None,
            hub,
            filters_sources: overlay.features().has(SOURCE_FILTER),
            fast_path: overlay.fast_path().clone(),
            admission,
            gateway: None,
            tables: None,
            made: None,
            wanted4,
            subnet4: None,
            legs: BTreeMap::new(),
            failed: BTreeMap::new(),
            lost_target: false,
            own_way: BTreeMap::new(),
            sources: SourceRoutes::default(),
            error: None,
            by_load: Spec::new(),
            next_program_check: None,
            present: true,
        }
    }

    /// Returns containers that lack their leg, with the error.
    pub(super) fn failed(&self) -> &BTreeMap<NamespaceIdentity, String> {
        &self.failed
    }

    /// Returns containers that keep another default route, with its address families.
    pub(super) fn own_default_routes(&self) -> &BTreeMap<NamespaceIdentity, BTreeSet<Family>> {
        &self.own_way
    }

    /// Returns the error that prevents published ports and egress on this node, if any.
    pub(super) fn error(&self) -> Option<&String> {
        self.error.as_ref()
    }

    /// Returns nodes that are down and to which this node may have flows.
    pub(super) fn suspects(&self) -> DownBackends {
        self.said()
            .map(|said| said.down.clone())
            .unwrap_or_default()
    }

    /// Reconciles the kernel with the desired state; with `full`, even where nothing changed. Without
    /// `ports`, the only changes are containers without published ports that were added or removed. Returns
    /// the number of changes.
    async fn reconcile(
        &mut self,
        wanted: TableInputs<'_>,
        load: Option<&BackendLoad>,
        full: bool,
        mut ports: bool,
    ) -> usize {
        let TableInputs {
            view, index, here, ..
        } = wanted;
        let targets = published::targets(view, index.endpoints_on(here.node), here);
        // The gateway also enables forwarding on this host.
        let forwards = hosts::forwards(view, index.endpoints_on(here.node));
        if targets.is_empty() && !published::is_used(view) && !forwards {
            return self.remove().await;
        }
        self.present = true;
        // Failed steps are retried below: a failed gateway is not in `made`, and failed tables are not kept.
        self.error = None;
        let mut ops = 0;
        if full || self.made.is_none() {
            self.read_sources().await;
        }
        match self.gateway_spec(wanted, targets).await {
            Ok(spec) => {
                // The routes to these subnets rely on the tables' marks.
                ports |= self
                    .said()
                    .is_some_and(|said| said.rules.shadowed != spec.shadowed);
                let is_unmarked = self.said().is_some_and(|said| !said.rules.marks);
                if self.made.is_none() || is_unmarked && !spec.shadowed.is_empty() {
                    let made = self.published(view, index, here, spec.subnet4);
                    ops += self.make_rules(made.rules).await;
                }
                ops += self.make_gateway(spec, full).await;
            }
            Err(error) => self.fail(error),
        }
        // Without a gateway, connections have no destination.
        let Some(gateway4) = self.subnet4 else {
            return ops;
        };
        if !ports && !full && self.said().is_some() {
            return ops;
        }
        self.lost_target = false;
        let mut wanted = self.published(view, index, here, gateway4);
        // Open the relay's listeners before the rules that lead to them.
        let relay = std::mem::take(&mut wanted.relay);
        self.make_relay(relay, full).await;
        let by_load = wanted.balance.iter();
        let by_load = by_load.filter(|(_, of)| of.scheduler == Scheduler::LeastConnections);
        self.by_load = by_load.map(|(key, of)| (*key, of.clone())).collect();
        wanted.balance.extend(self.weighed(load));
        ops + self.make_tables(wanted, full).await
    }

    /// Returns the last applied content of the tables.
    fn said(&self) -> Option<&Published> {
        self.tables.as_ref()?.said.as_ref()
    }

    /// Returns published ports that yield to programs of this host.
    pub(super) fn yielded_ports(&self) -> BTreeSet<(Protocol, u16)> {
        let tables = self.tables.as_ref();
        tables.map_or_else(BTreeSet::new, |tables| tables.programs.ports())
    }

    /// Returns the time of the next periodic check.
    pub(super) fn wakeup(&self) -> Option<Instant> {
        self.next_program_check
    }

    /// Whether the check for programs on published ports is due.
    pub(super) fn woken(&mut self, now: Instant) -> bool {
        if self.next_program_check.is_none_or(|at| now < at) {
            return false;
        }
        self.next_program_check = Some(weft_base::tick::next(CHECK_INTERVAL));
        let tables = self.tables.as_ref();
        tables.is_some_and(|tables| {
            HostPorts::read().is_ok_and(|host| tables.programs.have_changed(&host))
        })
    }

    /// Returns published services with load-based scheduling.
    pub(super) fn by_load(&self) -> BTreeSet<ServiceKey> {
        self.by_load.keys().copied().collect()
    }

    fn weighed(&self, load: Option<&BackendLoad>) -> Spec {
        let mut weighed = self.by_load.clone();
        for (key, service) in &mut weighed {
            loads::set_weights(key, service, load);
        }
        weighed
    }

    /// Updates only the weights of backends according to their load. Returns the number of changes.
    async fn weigh(&mut self, load: Option<&BackendLoad>) -> usize {
        let mut weighed = self.weighed(load);
        let Some(mut tables) = self.tables.take() else {
            return 0;
        };
        if let Some(said) = &tables.said {
            // Ports that yield to programs are not in the table.
            weighed.retain(|key, service| {
                let known = said.balance.get(key);
                known.is_some_and(|known| known != service)
            });
        }
        if weighed.is_empty() {
            self.tables = Some(tables);
            return 0;
        }
        self.change_tables(move || tables.replace(weighed).map(|ops| (tables, ops)))
            .await
    }

    /// Runs `change`, which blocks, and keeps the tables that it returns. Returns the number of changes.
    async fn change_tables(
        &mut self,
        change: impl FnOnce() -> anyhow::Result<(PortTables, usize)> + Send + 'static,
    ) -> usize {
        let changed = tokio::task::spawn_blocking(change).await;
        match changed.map_err(anyhow::Error::from).flatten() {
            Ok((tables, ops)) => {
                self.tables = Some(tables);
                ops
            }
            Err(error) => {
                self.fail(format!("{error:#}"));
                0
            }
        }
    }

    fn published(
        &self,
        view: &View,
        index: &ServiceIndex,
        here: LocalNode<'_>,
        gateway4: Ipv4Net,
    ) -> Published {
        let mut published = published::published(view, index, here, gateway4, &self.legs);
        published.rules.sources = self.sources.marks.clone();
        // Replies from a floating IP take the uplink of the host's own address in its subnet.
        let links = view.nodes.get(&here.node).map(|row| &row.links);
        let mark = |address| self.sources.marks.get(&links?.subnet_of(address)?.addr());
        let floating = view
            .floating_ips
            .keys()
            .filter_map(|it| Some((*it, *mark(*it)?)));
        published.rules.sources.extend(floating);
        published
    }

    /// Reads the host's routing rules for its addresses. Keeps the previous ones after an error.
    async fn read_sources(&mut self) {
        let read = match self.open_gateway() {
            Ok(gateway) => {
                let read = gateway.source_routes().await;
                self.gateway = Some(gateway);
                read
            }
            Err(error) => Err(error),
        };
        match read {
            Ok(sources) if sources == self.sources => {}
            Ok(sources) => {
                if !sources.omitted.is_empty() {
                    let addresses = &sources.omitted;
                    warn!(
                        ?addresses,
                        "too many source routing rules; replies of published ports ignore some"
                    );
                }
                self.sources = sources;
            }
            Err(error) => self.fail(error),
        }
    }

    /// Removes all of this state from the kernel, if any may exist.
    pub(super) async fn remove(&mut self) -> usize {
        if !self.present {
            return 0;
        }
        self.make_relay(RelaySpec::new(), true).await;
        let mut troubles: Vec<String> = self.error.take().into_iter().collect();
        let tables = self.tables.take();
        let made = tables.is_some();
        let removed = tokio::task::spawn_blocking(move || remove_tables(tables)).await;
        let mut ops = 0;
        match removed {
            Ok(Ok(())) => {}
            Ok(Err(error)) => troubles.push(format!("{error:#}")),
            Err(error) => troubles.push(error.to_string()),
        }
        match self.open_gateway() {
            Ok(mut gateway) => {
                let report = gateway.reconcile(None).await;
                ops += report.ops;
                troubles.extend(report.error.map(|error| error.to_string()));
                self.gateway = Some(gateway);
            }
            Err(error) => troubles.push(error),
        }
        // If nothing was created, the kernel may lack the features; errors are then irrelevant.
        let made = made || self.made.is_some();
        let trouble = troubles.pop().filter(|_| made);
        self.made = None;
        self.subnet4 = None;
        self.legs.clear();
        self.failed.clear();
        self.error = None;
        self.next_program_check = None;
        self.present = trouble.is_some();
        if let Some(trouble) = trouble {
            self.fail(trouble);
        }
        ops
    }

    async fn make_relay(&mut self, relay: RelaySpec, full: bool) {
        if !full && self.relayed.as_ref() == Some(&relay) {
            return;
        }
        self.relayed = None;
        match self.dataplane.want(relay.clone()).await {
            Ok(()) => self.relayed = Some(relay),
            Err(error) => self.fail(error),
        }
    }

    /// Applies the ingress rules. Must precede the gateway, which opens the host to packets that these rules
    /// drop.
    async fn make_rules(&mut self, rules: IngressSpec) -> usize {
        let tables = self.tables.take();
        self.change_tables(move || {
            let mut tables = match tables {
                Some(tables) => tables,
                None => open_tables()?,
            };
            let report = tables.ingress.reconcile(&rules)?;
            Ok((tables, report.ops))
        })
        .await
    }

    /// Applies only the rules of encrypted ports, if there are any.
    pub(super) async fn make_paths(&mut self, view: &View) {
        let paths = published::paths(view);
        if paths.encrypted.is_none() {
            return;
        }
        let tables = self.tables.take();
        self.change_tables(move || {
            let mut tables = tables.map_or_else(open_tables, Ok)?;
            let ops = tables.set_paths(&paths)?;
            Ok((tables, ops))
        })
        .await;
    }

    async fn make_tables(&mut self, wanted: Published, full: bool) -> usize {
        let tables = self.tables.take();
        let made = tokio::task::spawn_blocking(move || make_tables(tables, wanted, full)).await;
        let made = made.unwrap_or_else(|error| Err(error.to_string()));
        match made {
            Ok((tables, ops)) => {
                if let Some(lacking) = tables.lacking {
                    self.fail(lacking.to_owned());
                }
                let watched = tables.programs.are_watched();
                self.next_program_check = watched.then(|| Instant::now() + CHECK_INTERVAL);
                self.tables = Some(tables);
                ops
            }
            Err(error) => {
                self.fail(error);
                0
            }
        }
    }

    fn fail(&mut self, error: String) {
        if self.error.as_ref() != Some(&error) {
            warn!(
                error,
                "published ports and egress do not work on this host; retrying"
            );
        }
        self.error = Some(error);
    }
}
