//! Task that reconciles encrypted networks: host configuration, data path and key agreement with peers.

mod keys;
mod publish;
mod sessions;
mod sweeps;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ring::rand::SystemRandom;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep_until};
use tracing::warn;
use weft_dataplane::DataplanePaths;
use weft_dataplane::wire::EspPath;
use weft_encrypt::datapath::{PathState, PortState};
use weft_encrypt::host::{HostReconciler, HostReport, HostSpec, Mode};
use weft_encrypt::mtu;
use weft_encrypt::rotation::{Moment, RotationTiming};
use weft_host::config::Config;
use weft_model::limits::IPV6_MTU;
use weft_model::{Change, NodeId};
use weft_raft::control::ControlPlane;
use weft_raft::peering::{PeerEvent, Peering};
use weft_translate::NodeEncryption;

use self::sweeps::Sweeps;
use super::closed::Closed;
use super::datapath_client::DataPath;
use super::peer::{EncryptionPeer, EncryptionSession};
use super::report::EncryptionReport;
use super::routes::{Routes, wire_paths};
use super::{EncryptionRequest, EncryptionSpec, TunnelActivity};
use crate::dataplane::Dataplane;

/// Interval between checks of host and data path while tunnels have traffic or trouble, and otherwise.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// Growth of the idle interval with each peer. A check reads the state of all peers, and must not cost more per second
/// in a large cluster.
const PER_PEER: Duration = Duration::from_millis(300);
/// Least time between the checks that follow changes of nodes, for each peer.
const PAUSE_PER_PEER: Duration = Duration::from_millis(10);
/// Time after new keys in which the path to the peer may still change.
const SETTLING: Duration = Duration::from_secs(10);
/// Interval between checks while something fails.
const RETRY: Duration = Duration::from_millis(200);
/// Failures that last longer than this are not part of a normal start.
const GRACE: Duration = Duration::from_secs(3);
/// Peer events that are handled before the next check.
const MAX_BATCH: usize = 1024;

/// State of the task; see the module documentation.
pub(super) struct EncryptionTask {
    wanted: watch::Receiver<EncryptionRequest>,
    report: watch::Sender<Arc<EncryptionReport>>,
    control: ControlPlane,
    routes: Routes,
    peering: Peering,
    events: mpsc::Receiver<PeerEvent>,
    processes: watch::Receiver<Arc<crate::dataplane::DataplaneReport>>,
    /// PID of the data-plane process that was last reported as active.
    process: Option<u32>,
    host: Option<HostReconciler>,
    /// Host configuration that was applied last.
    closed: Option<Closed>,
    path: DataPath,
    run_dir: PathBuf,
    /// Notified when something changes that the data path waits for.
    datapath_wakeup: Arc<Notify>,
    /// Counts opened network ports and repairs.
    ports: watch::Sender<u64>,
    timing: RotationTiming,
    origin: Instant,
    random: SystemRandom,
    /// Data path state as last read.
    state: PathState,
    peers: BTreeMap<NodeId, EncryptionPeer>,
    sessions: BTreeMap<NodeId, EncryptionSession>,
    /// Why a node has no session.
    troubles: BTreeMap<NodeId, String>,
    /// The members at other sites whose sessions stay open.
    home_relays: Vec<NodeId>,
    activity: watch::Receiver<TunnelActivity>,
    /// Start of the last check, and time of the next one.
    checked: Instant,
    next_check: Instant,
    /// Until when checks are frequent even without traffic.
    busy_until: Instant,
    sweeps: Sweeps,
    /// Since when the data path has failed, and whether that was logged.
    failing: Option<(Instant, bool)>,
    /// Since when at least one network port has failed to open.
    waiting: Option<Instant>,
    /// Number of data path connections when ports were last checked.
    connections: u64,
}

/// The task's ends of its channels to the rest of the agent.
pub(super) struct TaskChannels {
    pub(super) activity: watch::Receiver<TunnelActivity>,
    pub(super) wanted: watch::Receiver<EncryptionRequest>,
    pub(super) report: watch::Sender<Arc<EncryptionReport>>,
    pub(super) datapath_wakeup: Arc<Notify>,
    pub(super) ports: watch::Sender<u64>,
}

impl EncryptionTask {
    pub(super) fn new(
        config: &Config,
        control: &ControlPlane,
        dataplane: &Dataplane,
        ends: TaskChannels,
    ) -> Self {
        let peering = control.peering();
        Self {
            wanted: ends.wanted,
            report: ends.report,
            datapath_wakeup: ends.datapath_wakeup,
            ports: ends.ports,
            control: control.clone(),
            routes: Routes::open(&config.run_dir),
            events: peering.events(),
            peering,
            processes: dataplane.reports(),
            process: None,
            host: None,
            closed: None,
            path: DataPath::new(DataplanePaths::new(&config.run_dir), dataplane.esp_need()),
            run_dir: config.run_dir.clone(),
            timing: RotationTiming {
                rekey_after: config.encryption.rekey,
                ..RotationTiming::default()
            },
            origin: Instant::now(),
            random: SystemRandom::new(),
            state: PathState::default(),
            peers: BTreeMap::new(),
            sessions: BTreeMap::new(),
            troubles: BTreeMap::new(),
            home_relays: Vec::new(),
            activity: ends.activity,
            checked: Instant::now(),
            next_check: Instant::now(),
            busy_until: Instant::now(),
            sweeps: Sweeps::default(),
            failing: None,
            waiting: None,
            connections: 0,
        }
    }

    pub(super) async fn run(mut self) {
        let mut rows = self.control.subscribe();
        loop {
            let wakeup = self.wakeup();
            let mut look = false;
            tokio::select! {
                changed = self.wanted.changed() => match changed {
                    Ok(()) => look = true,
                    Err(_) => return,
                },
                event = self.events.recv() => match event {
                    Some(event) => self.handle_event(event).await,
                    None => return,
                },
                Ok(()) = self.processes.changed() => look = self.has_new_process(),
                () = self.path.gone() => look = true,
                () = self.datapath_wakeup.notified() => look = true,
                Ok(()) = self.activity.changed() => {}
                Some(()) = rows.next_that(is_node), if !self.peers.is_empty() => self.check_soon(),
                () = sleep_until(wakeup) => {}
            }
            for _ in 0..MAX_BATCH {
                match self.events.try_recv() {
                    Ok(event) => self.handle_event(event).await,
                    Err(_) => break,
                }
            }
            if self.is_busy() {
                self.next_check = self.next_check.min(self.checked + CHECK_INTERVAL);
            }
            if look || self.next_check <= Instant::now() {
                self.reconcile_all().await;
            }
            self.pass_time().await;
            self.request_sessions();
            self.publish_report();
        }
    }

    /// Whether another data-plane process has taken over. Its report also changes with each reading of its counters.
    fn has_new_process(&mut self) -> bool {
        let report = self.processes.borrow_and_update();
        let process = report.process.as_ref().map(|(pid, _)| *pid);
        std::mem::replace(&mut self.process, process) != process
    }

    /// Whether paths, keys or counters are likely to change soon.
    fn is_busy(&self) -> bool {
        let activity = self.activity.borrow();
        let has_work =
            !activity.active.is_empty() || !activity.silent.is_empty() || activity.has_suspects;
        has_work || Instant::now() < self.busy_until || self.failing.is_some()
    }

    /// Brings the next check forward. Many changes in a row share one check, which costs more in a large cluster.
    fn check_soon(&mut self) {
        let pause = PAUSE_PER_PEER * self.peers.len() as u32;
        self.next_check = self.next_check.min(self.checked + pause);
    }

    fn wakeup(&self) -> Instant {
        let due = self
            .peers
            .values()
            .filter_map(|peer| peer.rotation.poll_timeout());
        let due = due.min().map(|moment| self.origin + moment.0);
        due.map_or(self.next_check, |due| due.min(self.next_check))
    }

    fn now(&self) -> Moment {
        Moment(self.origin.elapsed())
    }

    /// Reconciles host, data path and peers with the desired state.
    async fn reconcile_all(&mut self) {
        let EncryptionRequest { number, wanted } = self.wanted.borrow_and_update().clone();
        self.checked = Instant::now();
        self.next_check = self.checked + CHECK_INTERVAL;
        if number == 0 {
            return;
        }
        let mut report = (**self.report.borrow()).clone();
        report.number = number;
        let Some(wanted) = wanted else {
            self.clear_state(&mut report);
            self.report.send_replace(Arc::new(report));
            return;
        };
        let wanted = self
            .control
            .with_view(|view| self.routes.add_to((*wanted).clone(), view));
        self.sweeps = Sweeps::default();
        let choice = match &wanted.path {
            Ok(choice) => *choice,
            Err(error) => {
                report.closed = Err(error.clone());
                self.report.send_replace(Arc::new(report));
                return;
            }
        };
        report.path = Some(choice);
        let path = choice.path();
        self.request_sessions();
        // Close the host before any port can be opened.
        self.close(&wanted, path, &mut report);
        // Publish early: callers only wait for the host to be closed.
        self.report.send_replace(Arc::new(report.clone()));
        match self.carry(&wanted, path).await {
            Ok(state) => {
                self.adopt_keys(&wanted, state).await;
                self.follow_sites(wanted.node);
                self.close(&wanted, path, &mut report);
                self.note_ports(&report);
                report.take(&self.state);
            }
            Err(error) => report.error = Some(error),
        }
        self.log_failure(report.error.as_ref());
        // Retry lasting failures less often: every attempt creates devices and sockets.
        let starts = |(since, _): (Instant, bool)| since.elapsed() <= GRACE;
        let waits = report.ports.values().any(|port| port.error.is_some());
        if waits {
            self.waiting.get_or_insert_with(Instant::now);
        } else {
            self.waiting = None;
        }
        let opens = self.waiting.is_some_and(|since| since.elapsed() <= GRACE);
        if report.closed.is_err() || self.failing.is_some_and(starts) || opens {
            self.next_check = Instant::now() + RETRY;
        } else if !self.is_busy() && !waits {
            self.next_check = self.checked + IDLE_INTERVAL + PER_PEER * self.peers.len() as u32;
        }
        self.report.send_replace(Arc::new(report));
    }

    /// Applies the specification to the data path. If a VTEP now belongs to another node, the keys agreed on
    /// with its previous node are erased first.
    async fn carry(&mut self, wanted: &EncryptionSpec, path: EspPath) -> Result<PathState, String> {
        let spec = &wanted.encryption.path;
        let owners = self.peers.iter().map(|(node, peer)| (peer.vtep, *node));
        let owners: BTreeMap<IpAddr, NodeId> = owners.collect();
        let had =
            |node: &NodeId, vtep: &IpAddr| owners.get(vtep).is_some_and(|owner| owner != node);
        let ends = wanted.encryption.peers.iter();
        let inherited: Vec<&IpAddr> = ends
            .filter(|(node, vtep)| had(node, vtep))
            .map(|(_, vtep)| vtep)
            .collect();
        if !inherited.is_empty() {
            let mut without = spec.clone();
            without.peers.retain(|vtep, _| !inherited.contains(&vtep));
            if let Some(steering) = &mut without.steering {
                steering.peers.retain(|vtep, _| !inherited.contains(&vtep));
            }
            self.path.want(&without, path).await?;
        }
        self.path.want(spec, path).await
    }

    /// Notifies when ports were opened, also by another process, so that they are attached to their bridges.
    fn note_ports(&mut self, before: &EncryptionReport) {
        let opened = |port: &PortState| (port.error.is_none(), port.opened);
        let is_new = |(vni, port): (&u32, &PortState)| {
            port.error.is_none() && before.ports.get(vni).map(opened) != Some(opened(port))
        };
        let connections = self.path.connections();
        let another = connections != std::mem::replace(&mut self.connections, connections);
        let ports = &self.state.ports;
        if (another && !ports.is_empty()) || ports.iter().any(is_new) {
            self.ports.send_modify(|count| *count += 1);
        }
    }

    /// Logs once that the data path has failed for longer than [`GRACE`].
    fn log_failure(&mut self, error: Option<&String>) {
        let Some(error) = error else {
            self.failing = None;
            return;
        };
        let (since, said) = self.failing.get_or_insert((Instant::now(), false));
        if !*said && since.elapsed() > GRACE {
            warn!(error, "encrypted networks do not work");
            *said = true;
        }
    }

    fn clear_state(&mut self, report: &mut EncryptionReport) {
        self.path.want_nothing();
        self.peers.clear();
        self.troubles.clear();
        self.state = PathState::default();
        *report = EncryptionReport {
            number: report.number,
            repairs: report.repairs,
            ..EncryptionReport::default()
        };
        self.closed = None;
        self.sweep();
    }

    /// Configures the host so that no cleartext packet of an encrypted network can leave or enter.
    fn close(&mut self, wanted: &EncryptionSpec, path: EspPath, report: &mut EncryptionReport) {
        let closed = host_spec(&wanted.encryption, path)
            .and_then(|spec| Ok((self.reconcile_host(Some(&spec))?, spec)));
        match closed {
            Ok((host, spec)) => {
                let closed = Closed::new(spec, &host);
                let is_repair = closed.is_repair(self.closed.as_ref());
                self.closed = Some(closed);
                if host.ops > 0 && is_repair {
                    report.repairs += host.ops as u64;
                    self.ports.send_modify(|count| *count += 1);
                }
                report.clear_dropped = (host.dropped_in, host.dropped_out);
                // With kernel ESP, the data path does not see these packets.
                for (vtep, count) in &host.foreign_of {
                    if let Some(peer) = self.state.peers.get_mut(vtep) {
                        peer.foreign_network = *count;
                    }
                }
                report.closed = Ok(Some(super::CleartextSelector::of(&wanted.encryption.path)));
            }
            Err(error) => {
                if report.closed.as_ref().err() != Some(&error) {
                    warn!(error, "cannot prepare this host for encrypted networks");
                }
                report.closed = Err(error);
            }
        }
    }

    fn reconcile_host(&mut self, spec: Option<&HostSpec>) -> Result<HostReport, String> {
        block_in_place(|| {
            let mut host = match self.host.take() {
                Some(host) => host,
                None => HostReconciler::open().map_err(|error| error.to_string())?,
            };
            let report = host.reconcile(spec).map_err(|error| error.to_string())?;
            self.host = Some(host);
            Ok(report)
        })
    }
}

fn is_node(change: &Change) -> bool {
    matches!(change, Change::Node(_))
}

/// Returns the host configuration that a data path needs.
fn host_spec(wanted: &NodeEncryption, path: EspPath) -> Result<HostSpec, String> {
    let spec = &wanted.path;
    let (family, around) = match spec.local {
        IpAddr::V4(_) => (mtu::Family::V4, 50),
        IpAddr::V6(_) => (mtu::Family::V6, 70),
    };
    let endpoint =
        mtu::endpoint_mtu(spec.underlay_mtu, family).map_err(|error| error.to_string())?;
    let peers = spec.peers.iter();
    Ok(HostSpec {
        mode: match path {
            EspPath::Userspace => Mode::Userspace,
            EspPath::Kernel => Mode::Kernel,
        },
        inner_port: spec.inner_port,
        esp_port: spec.esp_port,
        wire: wire_paths(spec),
        local: spec.local,
        routes: spec.peers.values().filter_map(|peer| peer.route).collect(),
        as_esp_except: wanted.as_esp_except.clone(),
        test_vni: spec.test_vni,
        // The ingress network sends such packets on any underlay, and the data path takes no fragments.
        tap_mtu: endpoint.max(IPV6_MTU) + around,
        allowed: peers
            .map(|(vtep, peer)| (*vtep, peer.networks.clone()))
            .collect(),
    })
}
