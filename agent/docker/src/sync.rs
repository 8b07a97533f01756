//! Keeps Docker's networks and weft's endpoints of Docker containers consistent.
//!
//! Level-triggered: after connecting to Docker, after changes on either side and at intervals, one pass compares
//! all networks and endpoints, and gives each container a [follower](crate::follow).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until};
use tracing::{debug, info, warn};
use weft_api::plugin::DockerReport;
use weft_base::ages::Ages;
use weft_engine::labels::is_task;
use weft_engine::objects::{Listed, Network};
use weft_engine::{EngineError, Events, TIMEOUT};
use weft_host::config::Config;
use weft_model::{Change, EndpointId, EndpointKind, Revision, WatchItem};

use crate::containers::Containers;
use crate::driver::Driver;
use crate::follow::Followers;
use crate::inventory::named_bridges;
use crate::networks::{DRIVER, Offer, offers, plan, weft_network};
use crate::reservations::Reservations;

/// Interval between attempts to connect to Docker.
const CONNECT_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between passes without changes.
const RESYNC: Duration = Duration::from_secs(30);
/// Interval between passes while something must be retried or confirmed.
const RETRY: Duration = Duration::from_secs(2);
/// Interval of checking whether this node has the cluster's state.
const STATE_POLL: Duration = Duration::from_millis(200);
/// Interval of looking for expired reservations while Docker is away.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(60);
/// Time after which an endpoint that Docker does not have is removed. Docker registers an endpoint some
/// milliseconds after it got its addresses.
const ABSENCE: Duration = Duration::from_secs(5);

/// Task that follows Docker and the cluster. See the module documentation.
pub(super) struct Synchroniser {
    driver: Arc<Driver>,
    containers: Containers,
    followers: Followers,
    /// Names of the networks to offer; `None` offers all.
    wanted: Option<BTreeSet<String>>,
    report: watch::Sender<Arc<DockerReport>>,
    /// Endpoints that Docker did not have.
    absent: Ages<EndpointId>,
    reservations: Reservations,
    /// Whether a network remains in Docker only because containers use it.
    kept: bool,
    /// Whether containers may have failed to start because weft was away.
    restarts: bool,
    /// Whether the containers that ran before this session have followers. Events announce the later ones.
    is_listed: bool,
    next: Instant,
}

impl Synchroniser {
    pub(super) fn new(
        driver: Arc<Driver>,
        config: &Config,
        report: watch::Sender<Arc<DockerReport>>,
    ) -> Self {
        Self {
            containers: Containers::new(driver.clone(), config.served_sockets()),
            followers: Followers::new(driver.clone(), config.run_dir.clone(), report.clone()),
            driver,
            wanted: config.docker.networks.clone(),
            report,
            absent: Ages::default(),
            reservations: Reservations::default(),
            kept: false,
            restarts: false,
            is_listed: false,
            next: Instant::now(),
        }
    }

    /// Never returns.
    pub(super) async fn run(mut self) {
        let mut expiry = Instant::now();
        loop {
            // Fails every second on a host without Docker.
            if let Ok(events) = self.driver.engine.events().await {
                info!("connected to Docker");
                self.session(events).await;
                info!("Docker has stopped");
                self.followers.clear();
                self.driver.set_containers_dir(None);
                self.publish(None, BTreeMap::new(), BTreeSet::new());
                self.report_held(BTreeSet::new());
            }
            if Instant::now() >= expiry {
                self.reservations.remove_expired(&*self.driver.daemon).await;
                expiry = Instant::now() + EXPIRY_INTERVAL;
            }
            weft_base::tick::sleep(CONNECT_INTERVAL).await;
        }
    }

    /// Follows Docker until it stops. A slow pass delays no event: a stopping container must leave its service at once.
    async fn session(&mut self, mut events: Events) {
        let (followers, daemon) = (self.followers.clone(), self.driver.daemon.clone());
        let (networks, removal) = (Notify::new(), Notify::new());
        let dispatch = async {
            while let Some(event) = events.next().await {
                match (event.of.as_str(), event.action.as_str()) {
                    ("network", "create" | "destroy") => networks.notify_one(),
                    ("container", "destroy") => removal.notify_one(),
                    _ => followers.take(&event),
                }
            }
        };
        let follow_cluster = async {
            let mut changes = daemon.watch();
            while let Some(item) = changes.next().await {
                if concerns_networks(&item) {
                    networks.notify_one();
                }
                // A follower's refused request advances the revision too, and must not cause the next one.
                if !matches!(&item, WatchItem::Changes { changes, .. } if changes.is_empty()) {
                    followers.cluster_changed();
                }
            }
            // The agent is stopping.
            std::future::pending().await
        };
        tokio::select! {
            () = dispatch => {}
            () = follow_cluster => {}
            () = self.passes(&networks, &removal) => {}
        }
    }

    /// Runs passes for ever: at intervals, and after changes of `networks` or the `removal` of a container.
    async fn passes(&mut self, networks: &Notify, removal: &Notify) {
        self.is_listed = false;
        self.restarts = true;
        self.next = Instant::now();
        loop {
            tokio::select! {
                () = networks.notified() => self.next = Instant::now(),
                () = removal.notified() => if self.kept {
                    self.next = Instant::now();
                },
                () = self.driver.unavailable.notified() => {
                    self.restarts = true;
                    self.again_in(RETRY);
                }
                () = sleep_until(self.next) => {
                    self.next = Instant::now() + RESYNC;
                    if let Err(error) = self.pass().await {
                        warn!(%error, "cannot synchronise Docker's networks yet");
                        self.again_in(RETRY);
                    }
                }
            }
        }
    }

    fn again_in(&mut self, pause: Duration) {
        self.next = self.next.min(Instant::now() + pause);
    }

    async fn pass(&mut self) -> Result<(), EngineError> {
        if !self.driver.daemon.has_state() {
            self.again_in(STATE_POLL);
            return Ok(());
        }
        let networks = self.driver.engine.networks().await?;
        self.report_bridges(named_bridges(&networks));
        self.offer(&networks).await?;
        let ours = networks.into_iter().filter(|one| one.driver == DRIVER);
        let ours: Vec<Network> = ours.collect();
        let names =
            { ours.iter() }.filter_map(|one| Some((one.id.clone(), weft_network(one)?.to_owned())));
        self.driver.known.replace(names.collect());
        self.compare_endpoints(&ours).await?;
        self.follow_others().await?;
        if let Err(error) = self.driver.namespaces.remove_dead_links() {
            warn!(%error, "cannot remove the links to former namespaces of containers");
        }
        if self.driver.containers_dir().is_none() && !ours.is_empty() {
            let dir = self.driver.engine.containers_dir().await?;
            self.driver.set_containers_dir(Some(dir));
        }
        if self.restarts {
            if self.driver.daemon.has_leader() {
                self.containers.restart_failed(&ours).await?;
                self.restarts = false;
            } else {
                self.again_in(RETRY);
            }
        }
        Ok(())
    }

    fn report_bridges(&self, bridges: BTreeSet<String>) {
        let inventory = self.driver.daemon.inventory();
        if inventory.borrow().bridges != bridges {
            inventory.send_modify(|it| Arc::make_mut(it).bridges = bridges);
        }
    }

    /// Follows the containers on no weft network, and those of the inventory that may have ended unnoticed.
    async fn follow_others(&mut self) -> Result<(), EngineError> {
        if !self.is_listed {
            let running: Vec<Listed> = self.driver.engine.get("/containers/json", TIMEOUT).await?;
            running.iter().for_each(|it| self.followers.add(&it.id));
            self.is_listed = true;
        }
        let inventory = self.driver.daemon.inventory().borrow().clone();
        inventory
            .containers
            .keys()
            .for_each(|id| self.followers.add(id));
        Ok(())
    }

    /// Creates and removes Docker's networks.
    async fn offer(&mut self, docker: &[Network]) -> Result<(), EngineError> {
        let daemon = &self.driver.daemon;
        let this = daemon.local_node();
        let (revision, offered, known) = daemon.with_view(|view| {
            let offered = this.map(|_| offers(view, self.wanted.as_ref()));
            let known = view.networks.values().map(|row| row.name.clone());
            (view.revision, offered.unwrap_or_default(), known.collect())
        });
        let swarms = self.swarm_networks().await?;
        let mut plan = plan(&offered, &known, &swarms, docker);
        for offer in plan.create {
            if self.driver.is_creating(&offer.name) {
                self.again_in(RETRY);
            } else if let Some(why) = self.create(&offer).await? {
                plan.conflicts.insert(offer.name, why);
            }
        }
        self.publish(Some(revision), plan.conflicts, plan.shadowed);
        let mut kept = BTreeSet::new();
        for network in plan.remove {
            if !self.remove(&network).await? {
                kept.insert(network.name);
            }
        }
        self.kept = !kept.is_empty();
        self.report_held(&kept & &swarms);
        Ok(())
    }

    fn report_held(&self, held: BTreeSet<String>) {
        if self.report.borrow().held != held {
            self.report
                .send_modify(|report| Arc::make_mut(report).held = held);
        }
    }

    /// Returns the names of Swarm's networks, if this host is in a Swarm.
    async fn swarm_networks(&self) -> Result<BTreeSet<String>, EngineError> {
        let names: BTreeSet<String> = self.driver.daemon.with_view(|view| {
            let reported = view.nodes.values().flat_map(|node| &node.swarm.networks);
            reported.cloned().collect()
        });
        if names.is_empty() || self.driver.engine.swarm().await?.is_member() {
            return Ok(names);
        }
        Ok(BTreeSet::new())
    }

    /// Returns why Docker refuses the network, if it does.
    async fn create(&self, offer: &Offer) -> Result<Option<String>, EngineError> {
        match self.driver.engine.create_network(&offer.request()).await {
            Ok(()) => {
                info!(network = offer.name, "created the network in Docker");
                self.containers.reconnect(&offer.name).await?;
                Ok(None)
            }
            Err(EngineError::Refused { message } | EngineError::NotFound(message)) => {
                Ok(Some(format!("Docker cannot use this network: {message}")))
            }
            Err(error) => Err(error),
        }
    }

    /// Removes a network unless containers use it. A stopped container could not start without it, but a task never starts
    /// twice.
    async fn remove(&self, network: &Network) -> Result<bool, EngineError> {
        let engine = &self.driver.engine;
        let users = engine.containers("network", &network.id, TIMEOUT).await?;
        let has_ended = |it: &Listed| it.state == "exited" && is_task(it.name(), &it.labels);
        if !users.iter().all(has_ended) {
            debug!(
                network = network.name,
                "containers still use a removed network"
            );
            return Ok(false);
        }
        match engine.remove_network(&network.id).await {
            Ok(()) => {
                info!(network = network.name, "removed the network from Docker");
                Ok(true)
            }
            Err(EngineError::NotFound(_)) => Ok(true),
            Err(EngineError::Refused { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Publishes the state of the networks, with an event for each new and each resolved conflict.
    fn publish(
        &self,
        revision: Option<Revision>,
        conflicts: BTreeMap<String, String>,
        shadowed: BTreeSet<String>,
    ) {
        let before = self.report.borrow().clone();
        self.report.send_modify(|report| {
            let report = Arc::make_mut(report);
            (report.revision, report.conflicts) = (revision, conflicts);
            report.shadowed = shadowed;
        });
        let now = self.report.borrow().clone();
        for (name, why) in &now.conflicts {
            if before.conflicts.get(name) != Some(why) {
                warn!(network = name, why, "cannot offer a network to Docker");
            }
        }
    }

    /// Follows all containers, and removes endpoints that Docker does not have: their
    /// containers stopped while the agent was away, or never started.
    async fn compare_endpoints(&mut self, networks: &[Network]) -> Result<(), EngineError> {
        let mut present = BTreeSet::new();
        for network in networks {
            let network = match self.driver.engine.network(&network.id, TIMEOUT).await {
                // Removed in the meantime.
                Err(EngineError::NotFound(_)) => continue,
                network => network?,
            };
            for (container, connected) in network.containers {
                present.insert(connected.endpoint);
                if !container.starts_with("ep-") {
                    self.followers.add(&container);
                }
            }
        }
        let daemon = &self.driver.daemon;
        let this = daemon.local_node();
        let absent: BTreeSet<EndpointId> = daemon.with_index(|_, index| {
            let rows = this.into_iter().flat_map(|this| index.endpoints_on(this));
            let absent = rows.filter(|row| {
                matches!(&row.kind, EndpointKind::Docker { endpoint } if !present.contains(endpoint))
            });
            absent.map(|row| row.id).collect()
        });
        let has_absent = !absent.is_empty();
        for id in self.absent.older_than(ABSENCE, absent, Instant::now()) {
            info!(endpoint = %id, "Docker no longer has the endpoint; removing it");
            if let Err(error) = daemon.detach(id.to_string(), true).await {
                debug!(endpoint = %id, %error, "cannot remove the endpoint yet");
            }
        }
        if has_absent {
            self.again_in(RETRY);
        }
        Ok(())
    }
}

/// Whether a change may require other networks in Docker.
fn concerns_networks(item: &WatchItem) -> bool {
    match item {
        WatchItem::Snapshot(_) => true,
        WatchItem::Changes { changes, .. } => changes.iter().any(|change| {
            // The node's role determines which networks accept its containers, and nodes report Swarm's names.
            matches!(
                change,
                Change::Network(_) | Change::NetworkGone(_) | Change::Node(_)
            )
        }),
    }
}
