//! Sends the floating IPs to the data-plane process, follows their elections, and reports moves as events.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};
use weft_api::types::Advice;
use weft_dataplane::DataplanePaths;
use weft_dataplane::client::DataplaneClient;
use weft_model::{Change, NodeId, View, WatchItem};
use weft_overlay::floating::{
    self, AddressSpec, AddressState, FloatingSpec, FloatingState, Holder,
};
use weft_raft::control::ControlPlane;
use weft_translate::floating::holder;

use super::dataplane::{Dataplane, ProcessNeed};
use super::kernel_state::KernelState;
use crate::events::Events;

/// Interval of requests to the process while there is a floating IP, and the time limit for one.
const POLL: Duration = Duration::from_millis(200);
const ANSWER: Duration = Duration::from_secs(2);
/// Time for another node to take the addresses of one that leaves.
const HAND_OVER: Duration = Duration::from_secs(3);

/// Handle to this node's elections. Clones share them.
#[derive(Clone, Debug)]
pub struct FloatingIps {
    report: watch::Sender<ElectionReport>,
    is_leaving: watch::Sender<bool>,
    fitness: watch::Sender<BTreeMap<IpAddr, Fitness>>,
    need: ProcessNeed,
    paths: DataplanePaths,
}

/// How well this node serves an address.
#[derive(Clone, Debug, Default)]
pub struct Fitness {
    /// As a standby node, it refuses offers.
    pub is_unfit: bool,
    /// It accepts them nevertheless until this time, because the holder has compared both.
    pub invited: Option<Instant>,
    /// As the holder, it offers the address to these better nodes.
    pub successors: BTreeSet<NodeId>,
    /// Why the address stays here although it fails.
    pub warning: Option<Advice>,
}

impl Fitness {
    fn apply(&self, spec: &mut AddressSpec, is_holder: bool) {
        if !is_holder {
            // The operator has selected no other node.
            let is_only = spec.successors().next().is_none();
            spec.is_fit = !self.is_unfit
                || is_only
                || self.invited.is_some_and(|until| Instant::now() < until);
        } else if spec.is_candidate() && !self.successors.is_empty() {
            spec.is_fit = false;
            for node in spec.nodes.iter_mut().filter(|node| node.id != spec.this) {
                node.is_candidate &= node
                    .id
                    .parse()
                    .is_ok_and(|id| self.successors.contains(&id));
            }
        }
    }
}

#[derive(Debug, Default)]
struct ElectionReport {
    spec: Arc<FloatingSpec>,
    /// Empty while the process does not answer.
    state: FloatingState,
}

/// The task behind [`FloatingIps`].
struct ElectionFeed {
    handle: FloatingIps,
    control: ControlPlane,
    kernel: watch::Receiver<Arc<KernelState>>,

    events: Events,
    process: Option<DataplaneClient>,
    /// The specification that the process has.
    sent: Option<Arc<FloatingSpec>>,
    /// The holders that the last events have named; `None` before the first view.
    holders: Option<BTreeMap<IpAddr, Holder>>,
}

impl FloatingIps {
    /// Creates the handle; [`Self::keep`] does the work.
    pub fn new(dataplane: &Dataplane, paths: DataplanePaths) -> Self {
        Self {
            report: watch::Sender::default(),
            is_leaving: watch::Sender::default(),
            fitness: watch::Sender::default(),
            need: dataplane.floating_need(),
            paths,
        }
    }

    /// Returns an address as this host sees it.
    pub fn state(&self, address: IpAddr) -> AddressState {
        self.report
            .borrow()
            .state
            .get(&address)
            .cloned()
            .unwrap_or_default()
    }

    /// Offers this node's addresses to other nodes, and waits briefly until they have moved. The node takes none
    /// until [`resume`](Self::resume), or until the next agent runs.
    pub async fn hand_over(&self) {
        self.is_leaving.send_replace(true);
        let is_done = |report: &ElectionReport| {
            report.spec.iter().all(|(address, spec)| {
                let is_elsewhere = |it: &AddressState| it.holder != Holder::Node(spec.this.clone());
                let has_moved = report.state.get(address).is_some_and(is_elsewhere);
                !spec.is_candidate() && (has_moved || spec.successors().next().is_none())
            })
        };
        if timeout(HAND_OVER, self.report.subscribe().wait_for(is_done))
            .await
            .is_err()
        {
            warn!("no other node has taken this host's floating IPs");
        }
    }

    /// Changes this node's fitness for an address.
    pub fn set_fitness(&self, address: IpAddr, change: impl FnOnce(&mut Fitness)) {
        let spec = self.report.borrow().spec.clone();
        self.fitness.send_modify(|all| {
            change(all.entry(address).or_default());
            all.retain(|address, _| spec.contains_key(address));
        });
    }

    /// Returns why an address stays on this node although it fails, if so.
    pub fn warning(&self, address: IpAddr) -> Option<Advice> {
        self.fitness.borrow().get(&address)?.warning.clone()
    }

    /// Makes this node a candidate again.
    pub fn resume(&self) {
        self.is_leaving.send_replace(false);
    }

    /// Runs until the control plane ends.
    pub async fn keep(
        self,
        control: ControlPlane,
        kernel: watch::Receiver<Arc<KernelState>>,

        events: Events,
    ) {
        let (mut changes, mut is_leaving) = (control.subscribe(), self.is_leaving.subscribe());
        let mut feed = ElectionFeed {
            handle: self,
            control,
            kernel,
            events,
            process: None,
            sent: None,
            holders: None,
        };
        loop {
            let is_idle = feed.step().await;
            let change = async {
                while !concerns(&changes.next().await?) {}
                Some(())
            };
            tokio::select! {
                change = change => if change.is_none() { return },
                _ = is_leaving.changed() => {}
                () = sleep(POLL), if !is_idle => {}
            }
        }
    }
}

impl ElectionFeed {
    /// Returns whether nothing remains to do until the cluster's state changes.
    async fn step(&mut self) -> bool {
        let Some(spec) = self.wanted().map(Arc::new) else {
            return false;
        };
        self.handle.need.set(!spec.is_empty());
        let mut state = FloatingState::new();
        if !spec.is_empty() || self.sent.as_ref() != Some(&spec) {
            match timeout(ANSWER, self.exchange(&spec))
                .await
                .unwrap_or_else(|late| Err(late.into()))
            {
                Ok(current) => state = current,
                Err(error) => {
                    debug!(%error, "cannot follow the floating IPs");
                    (self.process, self.sent) = (None, None);
                }
            }
        }
        self.handle
            .report
            .send_replace(ElectionReport { spec, state });
        self.announce_moves();
        self.sent.as_ref().is_some_and(|sent| sent.is_empty())
            && self.holders.as_ref().is_none_or(BTreeMap::is_empty)
    }

    /// Returns `None` until the kernel has this node's published ports, and while the view is older than those.
    fn wanted(&self) -> Option<FloatingSpec> {
        let (member, kernel) = (self.control.membership(), self.kernel.borrow().clone());
        let is_leaving = *self.handle.is_leaving.borrow();
        let mut spec = self
            .control
            .with_view(|view| match (member, &view.cluster) {
                (None, None) => Some(FloatingSpec::new()),
                (Some(member), Some(_)) if (1..=view.revision).contains(&kernel.seen) => Some(
                    weft_translate::floating::spec(view, member.node, is_leaving),
                ),
                _ => None,
            })?;
        for (address, spec) in &mut spec {
            let is_holder = self.handle.state(*address).holder == Holder::Node(spec.this.clone());
            if let Some(fitness) = self.handle.fitness.borrow().get(address) {
                fitness.apply(spec, is_holder);
            }
        }
        Some(spec)
    }

    async fn exchange(&mut self, spec: &Arc<FloatingSpec>) -> io::Result<FloatingState> {
        if self.process.is_none() {
            let found = DataplaneClient::connect(&self.handle.paths.current()).await;
            self.process = found.ok();
        }
        let news = (self.sent.as_ref() != Some(spec)).then(|| FloatingSpec::clone(spec));
        let state = match &mut self.process {
            Some(process) => process.floating(news).await?,
            None if spec.is_empty() => FloatingState::new(),
            None => return Err(io::ErrorKind::NotConnected.into()),
        };
        if spec.is_empty() {
            // An election that has not ended could add its address again.
            if !state.is_empty() {
                return Ok(state);
            }
            self.process = None;
            floating::remove_all().await.map_err(io::Error::other)?;
        }
        self.sent = Some(spec.clone());
        Ok(state)
    }

    fn announce_moves(&mut self) {
        let has_leader = self.control.leader().is_some();
        let (before, events, handle) = (self.holders.take(), &self.events, &self.handle);
        let follow = |view: &View, address: IpAddr| {
            let now = holder(view, address, &handle.state(address), has_leader);
            let known = before
                .as_ref()
                .map(|all| all.get(&address).cloned().unwrap_or(Holder::Missing));
            let known = known.unwrap_or(Holder::Unknown);
            if now == Holder::Unknown {
                return known;
            }
            if known != Holder::Unknown && known != now {
                let [old, new] = [&known, &now].map(|it| holder_name(view, it));
                info!(%address, old, new, "a floating IP has moved");
                events.floating_ip_moved(view, address, old, new);
            }
            now
        };
        self.holders = Some(self.control.with_view(|view| {
            let addresses = view.floating_ips.keys();
            addresses
                .map(|address| (*address, follow(view, *address)))
                .collect()
        }));
    }
}

/// Returns the name of the node that holds an address.
pub fn holder_name(view: &View, holder: &Holder) -> Option<String> {
    let Holder::Node(id) = holder else {
        return None;
    };
    let row = id.parse().ok().and_then(|id: NodeId| view.nodes.get(&id));
    Some(row.map_or(id, |row| &row.name).clone())
}

/// Whether an item may add or remove a floating IP. While there is one, the task polls.
fn concerns(item: &WatchItem) -> bool {
    let WatchItem::Changes { changes, .. } = item else {
        return true;
    };
    let mut changes = changes.iter();
    changes.any(|change| matches!(change, Change::FloatingIp(_) | Change::FloatingIpGone(_)))
}
