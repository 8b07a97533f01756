//! One node's part of a trace. All calls block.

use std::collections::{BTreeSet, VecDeque};
use std::io::Read;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use nix::errno::Errno;
use nix::net::if_::if_indextoname;
use nix::poll::{PollFd, PollFlags, poll};
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedSemaphorePermit;
use weft_api::types::DropRule;
use weft_model::Protocol;
use weft_netns::Netns;
use weft_netns::listeners::{IPPROTO_TCP, IPPROTO_UDP, listeners};
use weft_netns::nft::trace::TraceMonitor;
use weft_netns::nft::{NftSocket, TableFamily};
use weft_overlay::fast::{FastPathWatch, GATEWAY};
use weft_overlay::names::trace_table;

use super::probe;
use super::rules::{PacketKind, ProbeSpec, Selector};
use super::visit::{self, Visit};
use crate::attempt::{Attempt, Fate};
use crate::place::{Place, TemporaryTable, tcp_counter};
use crate::prober::volley;
use crate::{Observer, TRACES};

/// Namespaces of one trace on one node. Each takes three descriptors.
const PLACES_MAX: usize = 128;
/// Visits of one kind that a namespace reports.
const REPORTED_MAX: usize = 64;
/// Rules of a chain among which a handle's position is searched.
const RULES_MAX: usize = 10_000;
const AWAIT: Duration = Duration::from_millis(250);
const POLL_MS: u8 = 20;

/// A request to a node.
#[derive(Serialize, Deserialize)]
pub(crate) enum TraceStep {
    /// Starts to trace a probe in these places.
    Arm(ProbeSpec, Vec<Place>),
    /// Sends the probe, and waits this long for its answer.
    Send(Place, SocketAddr, Duration),
    /// Like `Send`, for one probe of an attempt with this slot of sequence numbers.
    Attempt(Box<Attempt>, u8, Duration),
    /// Waits briefly for a client's packet.
    Await,
    /// Ends the trace, and returns the passages of the packet with this sequence number.
    Collect(Option<u32>),
}

pub(crate) struct ArmedTrace {
    spec: ProbeSpec,
    table: String,
    points: Vec<TracePoint>,
    pauses: Vec<FastPathWatch>,
    _permit: OwnedSemaphorePermit,
}

/// An observed namespace.
struct TracePoint {
    place: Place,
    netns: Netns,
    table: TemporaryTable,
    monitor: TraceMonitor,
    visits: VecDeque<Visit>,
    reverse_path_drops: Option<u64>,
}

/// The result at the source.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct SendResult {
    pub(super) round_trip: Option<Duration>,
    /// Error of the source's kernel, or of an ICMP message.
    pub(super) error: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ClientPacket {
    pub(super) sequence: Option<u32>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Collected {
    pub(super) visits: Vec<Visit>,
    pub(super) overflowed: bool,
}

impl SendResult {
    /// Answers [`TraceStep::Attempt`].
    pub(crate) fn of_attempt(
        observer: &Observer,
        attempt: Attempt,
        slot: u8,
        limit: Duration,
    ) -> Result<Self> {
        let start = Instant::now();
        let losses = volley(
            observer,
            &[Attempt {
                copies: 1,
                ..attempt
            }],
            slot,
            limit,
        )?;
        let is_answered = losses.iter().all(|it| it.fate <= Fate::Refused);
        Ok(Self {
            round_trip: is_answered.then(|| start.elapsed()),
            error: None,
        })
    }
}

impl ArmedTrace {
    /// Also returns warnings about places that remain unobserved.
    pub(crate) fn new(
        observer: &Observer,
        spec: ProbeSpec,
        places: &[Place],
    ) -> Result<(Self, Vec<String>)> {
        let permit = observer.state.traces.clone().try_acquire_owned();
        let mut trace = Self {
            _permit: permit
                .map_err(|_| anyhow!("{TRACES} traces are running; wait until one ends"))?,
            spec,
            table: trace_table(fastrand::u32(..)),
            points: Vec::new(),
            pauses: Vec::new(),
        };
        let mut warnings = Vec::new();
        if places.len() > PLACES_MAX {
            let rest = places.len() - PLACES_MAX;
            warnings.push(format!(
                "{rest} backends are not observed; trace to one container instead"
            ));
        }
        for place in places.iter().take(PLACES_MAX) {
            match trace.add(observer, *place) {
                Err(error) if *place == Place::Host => return Err(error),
                Err(error) => warnings.push(format!("a namespace is not observed: {error:#}")),
                Ok(()) => {}
            }
        }
        let unobserved = trace.pauses.iter().filter_map(FastPathWatch::unobserved);
        warnings.extend(unobserved.collect::<BTreeSet<_>>());
        Ok((trace, warnings))
    }

    fn add(&mut self, observer: &Observer, place: Place) -> Result<()> {
        self.pauses.extend(match place {
            Place::Sandbox(network) => Some(observer.pause_fast_path(network)),
            Place::Gateway => Some(observer.state.fast_path.pause(GATEWAY.to_owned(), false)),
            Place::Host | Place::Container(_) => None,
        });
        if let Some(netns) = observer.state.places.open(observer.plugin(), place)? {
            self.points.push(TracePoint {
                place,
                monitor: TraceMonitor::open(&netns)?,
                table: TemporaryTable::create(
                    &netns,
                    place,
                    &self.table,
                    &self.spec.content(&self.table, place),
                )?,
                visits: VecDeque::new(),
                reverse_path_drops: netns.visit(reverse_path_drops)?,
                netns,
            });
        }
        Ok(())
    }

    pub(crate) fn send(
        &mut self,
        from: Place,
        to: SocketAddr,
        limit: Duration,
    ) -> Result<SendResult> {
        let (Selector::Marked(mark), protocol) = (self.spec.selector, self.spec.protocol) else {
            bail!("this trace waits for a client");
        };
        let source = self
            .points
            .iter()
            .position(|point| point.place == from)
            .context("the source has ended")?;
        let start = Instant::now();
        let mut result = SendResult::default();
        let mut sent = match self.points[source]
            .netns
            .visit(|| probe::send(to, protocol, mark))?
        {
            Ok(sent) => sent,
            Err(error) => {
                return Ok(SendResult {
                    error: Some(error.to_string()),
                    ..result
                });
            }
        };
        while result.round_trip.is_none() && result.error.is_none() && start.elapsed() < limit {
            let arrival = self.receive((protocol == Protocol::Udp).then_some(&sent.socket))?;
            result.error = sent.socket.take_error()?.map(|error| error.to_string());
            let is_answered = match protocol {
                Protocol::Tcp => self.points[source]
                    .visits
                    .iter()
                    .any(|it| it.kind == PacketKind::Answer && it.is_delivered()),
                Protocol::Udp => sent.socket.read(&mut [0]).is_ok(),
            };
            result.round_trip = is_answered.then(|| arrival - start);
        }
        Ok(result)
    }

    pub(crate) fn await_client(&mut self) -> Result<Option<ClientPacket>> {
        let Selector::Client { address, .. } = self.spec.selector else {
            bail!("this trace sends its own probe");
        };
        let start = Instant::now();
        while start.elapsed() < AWAIT {
            self.receive(None)?;
            let visits = self.points.iter().flat_map(|point| &point.visits);
            let mut probes = visits
                .filter(|it| it.kind == PacketKind::Probe)
                .map(|it| it.first);
            if let Some(first) = probes
                .find(|it| it.source.ip() == address && it.destination.port() == self.spec.ports[0])
            {
                return Ok(Some(ClientPacket {
                    sequence: first.sequence,
                }));
            }
        }
        Ok(None)
    }

    pub(crate) fn collect(mut self, sequence: Option<u32>) -> Result<Collected> {
        self.read()?;
        let overflowed = self
            .points
            .iter()
            .any(|point| point.monitor.has_overflowed());
        let mut all = Vec::new();
        // The host's table goes last: a later agent looks for it before it searches the other namespaces.
        while let Some(mut point) = self.points.pop() {
            let is_wanted = |it: &&Visit| match it.kind {
                // Other traffic may have the same length, so only a drop says something about the probe.
                PacketKind::Sealed => !it.passed,
                // The sequence number of a tunnel's packet is not read.
                kind => !kind.is_plain() || sequence.is_none() || it.first.sequence == sequence,
            };
            let of_kind = |kind| {
                point
                    .visits
                    .iter()
                    .filter(is_wanted)
                    .filter(move |it| it.kind == kind)
                    .take(REPORTED_MAX)
            };
            let mut visits: Vec<Visit> = PacketKind::ALL
                .into_iter()
                .flat_map(of_kind)
                .cloned()
                .collect();
            point.netns.visit(|| {
                let reverse_path =
                    !visits.is_empty() && reverse_path_drops() > point.reverse_path_drops;
                for visit in &mut visits {
                    visit.reverse_path = reverse_path;
                    add_local_facts(visit, self.spec.protocol, point.table.table().socket());
                }
            })?;
            all.extend(visits);
        }
        Ok(Collected {
            visits: all,
            overflowed,
        })
    }

    /// Waits briefly for messages and records them. Returns the end of the wait.
    fn receive(&mut self, also: Option<&socket2::Socket>) -> Result<Instant> {
        let sockets = self
            .points
            .iter()
            .map(|point| point.monitor.as_fd())
            .chain(also.map(AsFd::as_fd));
        let mut sockets: Vec<_> = sockets
            .map(|fd| PollFd::new(fd, PollFlags::POLLIN))
            .collect();
        match poll(&mut sockets, POLL_MS) {
            Ok(_) | Err(Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
        let arrival = Instant::now();
        self.read().map(|()| arrival)
    }

    fn read(&mut self) -> Result<()> {
        for point in &mut self.points {
            for message in point.monitor.read()? {
                visit::record(&mut point.visits, point.place, &self.table, message);
            }
        }
        Ok(())
    }
}

/// Adds facts of the calling thread's namespace.
fn add_local_facts(visit: &mut Visit, protocol: Protocol, socket: &mut NftSocket) {
    let name = |index| {
        if_indextoname(index)
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned()
    };
    [visit.input, visit.output] = visit.devices.map(name);
    if let Some(rule) = &mut visit.rule {
        rule.position = position(socket, rule);
    }
    if visit.kind == PacketKind::Probe && visit.is_delivered() {
        let found = listeners(if protocol == Protocol::Tcp {
            IPPROTO_TCP
        } else {
            IPPROTO_UDP
        });
        visit.listeners = found.ok().map(|mut all| {
            // The probe's port must survive the limit.
            all.sort_by_key(|it| {
                (
                    it.address.port() != visit.last.destination.port(),
                    it.address.port(),
                )
            });
            all.iter()
                .take(REPORTED_MAX)
                .map(|it| (it.address, it.v6_only))
                .collect()
        });
    }
}

/// Returns the number by which iptables knows a rule.
fn position(socket: &mut NftSocket, rule: &DropRule) -> Option<usize> {
    let handle = rule.handle?;
    let family = TableFamily::ALL
        .into_iter()
        .find(|family| family.name() == rule.family)?;
    let rules = socket
        .rules_of(family, &rule.table, &rule.chain, RULES_MAX)
        .ok()?;
    Some(rules.iter().position(|it| it.handle == handle)? + 1)
}

/// The filter leaves no trace message, only this counter of the calling thread's namespace.
fn reverse_path_drops() -> Option<u64> {
    tcp_counter("IPReversePathFilter")
}
