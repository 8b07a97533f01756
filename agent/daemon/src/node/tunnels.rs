//! Tests the tunnels to other nodes.

mod one_way;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::UdpSocket;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tracing::debug;
use weft_api::types::{TestPackets, TunnelReport};
use weft_model::{Change, NodeId, View, WatchItem};
use weft_overlay::Vtep;
use weft_overlay::reach::{self, TEST_VNI, TunnelTest};
use weft_raft::control::ControlPlane;

use self::one_way::{Arrivals, Directions};

/// Interval between reconciliations of the test device without any change.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Retry interval while the kernel rejects the device, until it has removed that of a killed agent.
const RETRY: Duration = Duration::from_secs(1);
/// How long a test waits for the device after the agent's start or join.
const START: Duration = Duration::from_secs(2);
/// First protocol version whose nodes respond to tunnel tests.
const ANSWERS_FROM: u16 = 9;

/// Device for testing tunnels between nodes. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tunnels {
    state: Arc<Mutex<TunnelTestState>>,
    arrivals: Arrivals,
}

#[derive(Debug, Default)]
struct TunnelTestState {
    test: Option<TunnelTest>,
    /// Number of devices created so far.
    opened: u64,
    error: Option<String>,
}

/// Desired state of the device.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ExpectedTunnel {
    vtep: Vtep,
    peers: BTreeMap<IpAddr, NodeId>,
}

impl ExpectedTunnel {
    /// `None` if there is no peer to test a tunnel with.
    fn of(view: &View, this: NodeId) -> Option<Self> {
        let (cluster, own) = (view.cluster.as_ref()?, view.nodes.get(&this)?);
        let local = own.data_path_addr;
        let peers = view.nodes.values().filter(|node| {
            let same_family = node.data_path_addr.is_ipv4() == local.is_ipv4();
            // During an upgrade this node may be limited to an older protocol. Its peers then ignore its tests.
            node.id != this && same_family && node.protocol.min(own.protocol) >= ANSWERS_FROM
        });
        let peers: BTreeMap<_, _> = peers.map(|node| (node.data_path_addr, node.id)).collect();
        let mut vnis = view.networks.values().filter_map(|network| network.vni);
        let taken = vnis.any(|vni| vni.get() == TEST_VNI);
        let vtep = Vtep {
            local,
            port: cluster.data_path_port,
        };
        (!taken && !peers.is_empty()).then_some(Self { vtep, peers })
    }
}

impl Tunnels {
    /// Reconciles the device with the cluster's state until `stop`.
    pub(crate) async fn keep(self, control: ControlPlane, stop: CancellationToken) {
        let mut subscription = control.subscribe();
        let mut look = Instant::now();
        // Receives the test packets of other nodes at the device with this number.
        let mut listener: Option<(u64, UdpSocket)> = None;
        loop {
            let socket = listener.as_ref().map(|(_, socket)| socket);
            tokio::select! {
                () = stop.cancelled() => {
                    // Remove the device now: the next agent may start before this process has ended.
                    lock(&self.state).test = None;
                    return;
                }
                item = subscription.next() => match item {
                    Some(item) if concerns(&item) => {}
                    Some(_) => continue,
                    None => return,
                },
                heard = self.arrivals.listen(socket) => {
                    if heard.is_err() {
                        listener = None;
                    }
                    continue;
                }
                () = sleep_until(look) => {}
            }
            let wanted = wanted(&control);
            let state = self.state.clone();
            let work = move || lock(&state).keep(wanted.as_ref());
            // Fails only after a panic in the task.
            let _ = tokio::task::spawn_blocking(work).await;
            let state = lock(&self.state);
            look = match state.error {
                Some(_) => Instant::now() + RETRY,
                None => weft_base::tick::next(CHECK_INTERVAL),
            };
            listener = listener.filter(|(number, _)| *number == state.opened);
            if let (None, Some(test)) = (&listener, &state.test) {
                listener = test.socket().ok().map(|socket| (state.opened, socket));
            }
            let peers = state.test.as_ref().map(TunnelTest::peers);
            self.arrivals
                .retain(|peer| peers.is_some_and(|peers| peers.contains(peer)));
        }
    }

    /// Sends test packets to a node for its own test. Returns whether its packets arrive; `None` if unknown.
    pub(crate) fn answer(&self, peer: IpAddr) -> Option<bool> {
        let socket = lock(&self.state).test.as_ref()?.socket().ok()?;
        reach::send(&socket, peer);
        Some(self.arrivals.has_recent(peer, Instant::now()))
    }

    /// Tests the tunnels to all nodes concurrently.
    pub(crate) async fn reports(
        &self,
        control: &ControlPlane,
    ) -> Result<Vec<TunnelReport>, String> {
        let Some(wanted) = wanted(control) else {
            return Ok(Vec::new());
        };
        let deadline = Instant::now() + START;
        while lock(&self.state).test.is_none() && Instant::now() < deadline {
            sleep(START / 20).await;
        }
        let (socket, peers) = {
            let state = lock(&self.state);
            let Some(test) = &state.test else {
                let error = state.error.clone();
                return Err(error.unwrap_or_else(|| "the agent has just started".to_owned()));
            };
            let socket = test.socket().map_err(|error| error.to_string())?;
            (socket, test.peers().clone())
        };
        let answers = &reach::ask(&socket, &peers).await;
        let tested = { wanted.peers.iter() }.filter(|(peer, _)| peers.contains(peer));
        let reports = tested.map(|(peer, node)| async move {
            let replies = answers.get(peer);
            let works = replies.is_some();
            let directions = if works {
                Directions::default()
            } else {
                self.arrivals.test(control, (*node, *peer)).await
            };
            TunnelReport {
                node: node.to_string(),
                port: wanted.vtep.port,
                works,
                arrives: directions.arrives,
                returns: directions.returns,
                clock_ahead_ms: replies.and_then(|replies| replies.clock_ahead_ms),
                round_trips: replies.map(|replies| TestPackets {
                    sent: replies.requests as u64,
                    lost: replies.lost as u64,
                }),
            }
        });
        Ok(join_all(reports).await)
    }
}

impl TunnelTestState {
    fn keep(&mut self, wanted: Option<&ExpectedTunnel>) {
        let fits = |test: &TunnelTest| {
            wanted.is_some_and(|wanted| {
                test.vtep() == wanted.vtep
                    && test
                        .peers()
                        .iter()
                        .all(|peer| wanted.peers.contains_key(peer))
            })
        };
        self.test = self.test.take().filter(fits);
        let Some(wanted) = wanted else {
            self.error = None;
            return;
        };
        let result = self.reach(wanted).err();
        if let Some(error) = result.as_ref().filter(|_| self.error != result) {
            debug!(error, "cannot test tunnels");
        }
        self.error = result;
    }

    fn reach(&mut self, wanted: &ExpectedTunnel) -> Result<(), String> {
        let mut test = match self.test.take() {
            Some(test) => test,
            None => {
                self.opened += 1;
                TunnelTest::open(wanted.vtep)?
            }
        };
        for peer in wanted.peers.keys() {
            if !test.peers().contains(peer) {
                test.add(*peer)?;
            }
        }
        self.test = Some(test);
        Ok(())
    }
}

fn lock(state: &Mutex<TunnelTestState>) -> std::sync::MutexGuard<'_, TunnelTestState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn wanted(control: &ControlPlane) -> Option<ExpectedTunnel> {
    let member = control.membership()?;
    control.with_view(|view| ExpectedTunnel::of(view, member.node))
}

/// Whether an item may affect the device.
fn concerns(item: &WatchItem) -> bool {
    let WatchItem::Changes { changes, .. } = item else {
        return true;
    };
    let is_concerned = |change: &Change| {
        !matches!(
            change,
            Change::Endpoint(_)
                | Change::EndpointGone(_)
                | Change::Service(_)
                | Change::ServiceGone(_)
        )
    };
    changes.iter().any(is_concerned)
}
