//! Reads the signs of failing traffic, and probes only where they point. A healthy node sends nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::Instant;
use weft_base::backoff::Backoff;
use weft_base::mutex::lock;
use weft_base::tick;
use weft_lb::ingress::{self, Handshakes};
use weft_model::{Endpoint, EndpointId, Node, NodeId, Protocol};
use weft_netns::nft::NftSocket;
use weft_netns::{Netns, connections};
use weft_overlay::host::firewall::HostFirewall;
use weft_overlay::names::HANDSHAKES_TABLE;

use super::explain::Blame;
use super::plan::is_running;
use super::round::Focus;
use super::signs::is_suspect;
use crate::Observer;
use crate::place::{Place, TemporaryTable, open_container, tcp_counter};

/// Interval of readings, and while this node holds a floating IP or knows a failure.
const INTERVAL: Duration = Duration::from_secs(5);
const CLOSE: Duration = Duration::from_secs(1);
/// Pauses between rounds while their reason lasts. Scanners never stop, and some containers always have dead peers.
const PORT_PAUSE: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));
const CONTAINER_PAUSE: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(120));
/// Endpoints that are read in one interval, which bounds the idle cost.
const ENDPOINTS_MAX: usize = 8;

/// Limits the rate of rounds for one reason.
#[derive(Default)]
struct Pacer {
    rounds: u32,
    next: Option<Instant>,
}

impl Pacer {
    fn is_due(&mut self, has_reason: bool, pauses: Backoff, now: Instant) -> bool {
        if self.next.is_some_and(|next| now < next) {
            return false;
        }
        if has_reason {
            self.next = Some(now + pauses.nth(self.rounds));
            self.rounds = self.rounds.saturating_add(1);
        } else {
            self.rounds = 0;
        }
        has_reason
    }
}

/// The last readings, and the suspects that await a round.
struct Readings {
    socket: Option<NftSocket>,
    task_table: Option<(BTreeSet<u16>, TemporaryTable)>,
    handshakes: BTreeMap<u16, Handshakes>,
    /// When each endpoint was read, and how often its container had repeated a packet of a handshake.
    repeats: BTreeMap<EndpointId, (Instant, u64)>,
    next_containers: Instant,
    firewall: HostFirewall,
    suspects: Focus,
    is_holder: bool,
}

impl Observer {
    /// Notices failing traffic. Never returns.
    pub async fn watch_requests(self) {
        let mut readings = Readings {
            socket: None,
            task_table: None,
            handshakes: BTreeMap::new(),
            repeats: BTreeMap::new(),
            next_containers: Instant::now(),
            firewall: HostFirewall::new(weft_host::facts::MESH_IF),
            suspects: Focus::default(),
            is_holder: false,
        };
        let [mut ports, mut containers, mut failures] = <[Pacer; 3]>::default();
        loop {
            tick::sleep(if readings.is_holder || self.has_failures() {
                CLOSE
            } else {
                INTERVAL
            })
            .await;
            let observer = self.clone();
            // Fails only after a panic in the task.
            let Ok(read) = spawn_blocking(move || readings.read(&observer)).await else {
                return;
            };
            readings = read;
            let (suspects, now) = (&mut readings.suspects, Instant::now());
            let mut focus = Focus::default();
            if ports.is_due(
                !suspects.ports.is_empty() || !suspects.addresses.is_empty(),
                PORT_PAUSE,
                now,
            ) {
                focus.ports.append(&mut suspects.ports);
                focus.addresses.append(&mut suspects.addresses);
            }
            if containers.is_due(!suspects.containers.is_empty(), CONTAINER_PAUSE, now) {
                focus.containers.append(&mut suspects.containers);
            }
            if failures.is_due(self.has_failures(), PORT_PAUSE, now) || focus != Focus::default() {
                self.round(&Focus {
                    is_suspicion: true,
                    ..focus
                })
                .await;
            }
        }
    }

    pub(super) fn has_failures(&self) -> bool {
        lock(&self.state.requests.results)
            .failures
            .iter()
            .any(|it| matches!(it.blame, Blame::Fault(_)))
    }
}

impl Readings {
    /// Blocks.
    fn read(mut self, observer: &Observer) -> Self {
        let this = observer.plugin().local_node();
        let own = observer.plugin().with_view(|view| {
            Some((
                view.nodes.get(&this?)?.clone(),
                view.services.values().any(|row| !row.ports.is_empty()),
            ))
        });
        if let Some((node, has_services)) = own {
            observer.check_routers();
            self.read_ports(&node, has_services);
            if Instant::now() >= self.next_containers {
                self.next_containers = tick::next(INTERVAL);
                self.read_containers(observer, node.id);
            }
        } else {
            self.task_table = None;
        }
        // The removal of the trap must not count as a change of the firewall.
        if observer.state.prober.expire() {
            self.firewall.has_changed();
        }
        self
    }

    fn read_ports(&mut self, node: &Node, has_services: bool) {
        let of_tasks = node
            .task_ports
            .keys()
            .filter(|(protocol, _)| *protocol == Protocol::Tcp);
        let mut now = self
            .read_task_ports(of_tasks.map(|(_, port)| *port).collect())
            .unwrap_or_default();
        if has_services
            && let Some(mut socket) = self.socket.take().or_else(|| NftSocket::open().ok())
            && let Ok(read) = Handshakes::read(&mut socket, ingress::TABLE)
        {
            now.extend(read);
            self.socket = Some(socket);
        }
        let suspects = now.iter().filter(|(port, now)| {
            is_suspect(
                self.handshakes.get(port).copied().unwrap_or_default(),
                **now,
            )
        });
        self.suspects.ports.extend(suspects.map(|(port, _)| *port));
        self.handshakes = now;
        self.is_holder = !node.links.floating.is_empty();
        // A new rule may drop packets before they are counted.
        if self.is_holder && self.firewall.has_changed() {
            self.suspects.addresses = node.links.floating.iter().copied().collect();
        }
    }

    /// Reads the counters of Docker's ports. Their table is created anew for other ports, and after a failure.
    fn read_task_ports(&mut self, ports: BTreeSet<u16>) -> Option<BTreeMap<u16, Handshakes>> {
        let known = self
            .task_table
            .take()
            .filter(|(counted, _)| *counted == ports);
        let mut table = match known {
            Some((_, table)) => table,
            None if ports.is_empty() => return None,
            None => TemporaryTable::create(
                &Netns::current().ok()?,
                Place::Host,
                HANDSHAKES_TABLE,
                &Handshakes::table(HANDSHAKES_TABLE, &ports),
            )
            .ok()?,
        };
        let read = Handshakes::read(table.table().socket(), HANDSHAKES_TABLE)
            .ok()
            .filter(|read| !read.is_empty())?;
        self.task_table = Some((ports, table));
        Some(read)
    }

    fn read_containers(&mut self, observer: &Observer, this: NodeId) {
        let mut rows = observer.plugin().with_index(|_, index| {
            Vec::from_iter(
                index
                    .endpoints_on(this)
                    .filter(|row| is_running(row))
                    .cloned(),
            )
        });
        let ids = BTreeSet::from_iter(rows.iter().map(|row| row.id));
        self.repeats.retain(|id, _| ids.contains(id));
        rows.sort_by_key(|row| self.repeats.get(&row.id).map(|(read, _)| *read));
        let mut queues = lock(&observer.state.requests.queues);
        queues.retain(|id| ids.contains(id));
        let (waiting, others): (Vec<_>, Vec<_>) =
            rows.iter().partition(|row| queues.has_waiting(row.id));
        drop(queues);
        for row in [waiting, others]
            .into_iter()
            .flat_map(|rows| rows.into_iter().take(ENDPOINTS_MAX))
        {
            self.read_container(observer, row);
        }
    }

    fn read_container(&mut self, observer: &Observer, row: &Endpoint) {
        let read = || {
            (
                tcp_counter("TCPSynRetrans").unwrap_or(0),
                row.service
                    .and_then(|_| connections::unaccepted().ok())
                    .unwrap_or_default(),
            )
        };
        let (repeats, queued) = open_container(&row.attachment)
            .ok()
            .and_then(|netns| netns.visit(read).ok())
            .unwrap_or_default();
        let now = Instant::now();
        lock(&observer.state.requests.queues).record(row.id, &queued, now);
        if repeats
            > self
                .repeats
                .insert(row.id, (now, repeats))
                .map_or(0, |(_, before)| before)
        {
            self.suspects.containers.insert(row.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lasting_reasons_get_fewer_rounds() {
        let (mut pacer, start) = (Pacer::default(), Instant::now());
        let rounds = (0..44).filter(|second| {
            pacer.is_due(
                !(30..40).contains(second),
                PORT_PAUSE,
                start + Duration::from_secs(*second),
            )
        });
        assert_eq!(Vec::from_iter(rounds), [0, 1, 3, 7, 15, 25, 40, 41, 43]);
    }
}
