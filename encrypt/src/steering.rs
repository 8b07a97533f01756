//! Selects the path to each peer of a cluster that is encrypted as a whole, and relays for pairs that have no direct one.
//!
//! Both data paths drive this state machine, so it continues without the agent. Its probes are the keepalives of such a
//! cluster: they keep NAT open, and their answers prove a path. In the terms of ICE (RFC 8445), a way is a candidate pair,
//! a trial is its connectivity checks, and the address at which a relay sees a host is a reflexive candidate. Peers with
//! traffic get frequent checks, and idle ones on the same private network get none (`peer::pace`).
//!
//! ```text
//!            3 answers on a direct way, after the hold-down
//!   relayed ------------------------------------------------> direct
//!      ^  \______ the relay is silent: another relay            |
//!      |________________________________________________________|
//!            no answer for 2.5 s, and a relay answers
//! ```
//!
//! - A path that loses many probes, alone or under `load`, stays selected, but its packets take a relay that loses none
//!   (`peer::detour`).
//! - Only an answer selects a path. It repeats the number of a probe, under a key of the pair (`probe`).
//! - A peer's probe from an unknown address only causes a probe to that address.
//! - A relay reads both ends from the SPI (`pair`), and forwards the unchanged datagram. It has no key of that pair. It
//!   requires that both ends answer its own probes, the sender at the datagram's source.
//! - Relayed probes tell the peer where the relay sees this host. Both then probe directly at the same time, which
//!   passes routers that keep ports.

mod keyring;
mod load;
mod pair;
mod peer;
pub mod probe;
#[cfg(test)]
mod simulation;
mod spec;
#[cfg(test)]
mod tests;
mod trial;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use self::keyring::Keyring;
use self::peer::{CarriedPeer, Pace, Peer};
use self::probe::{Probe, ProbeKey, ProbeKind};
use self::trial::{Due, Way};
use crate::esp::Spi;

pub use pair::{NodeNumber, Pair};
pub use spec::{RelayRank, SteeredPeer, SteeredState, SteeringSpec};

/// Milliseconds between two calls of [`Steering::poll`] while any peer gets checks, and otherwise.
const TICK_MS: u64 = 250;
const IDLE_TICK_MS: u64 = 1_000;
/// Limit for the peers under review, because a congested line loses probes to all of them.
const REVIEWS_AT_ONCE: usize = 4;

/// A datagram for the socket of ESP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Datagram {
    /// Its destination.
    pub to: SocketAddr,
    /// Its payload.
    pub bytes: Vec<u8>,
}

/// What to do with a received datagram.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Handled {
    /// Send it there unchanged.
    Forward(SocketAddr),
    /// Send these instead.
    Reply(Vec<Datagram>),
    /// Nothing. It is not authentic, or not between members that this host connects.
    Refused,
}

/// The paths of one host. Times are milliseconds since any fixed moment.
#[derive(Debug, Default)]
pub struct Steering {
    /// `None` without a specification. The keys are kept for its arrival.
    own: Option<NodeNumber>,
    is_relay: bool,
    keys: Keyring,
    pace: Pace,
    /// Whether the last poll found no peer that gets checks.
    is_idle: bool,
    peers: BTreeMap<NodeNumber, Peer>,
    numbers: BTreeMap<IpAddr, NodeNumber>,
    /// Whether a destination may have changed since [`Self::take_moved`].
    has_moved: bool,
    /// Time of the last datagram that was forwarded, or came through a relay.
    relayed_ms: Option<u64>,
}

/// State for the next process. It contains keys.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct CarriedSteering {
    keys: Keyring,
    peers: BTreeMap<IpAddr, CarriedPeer>,
    has_relayed: bool,
}

impl Steering {
    /// Continues with the state of another process, at the time 0.
    pub fn resume(spec: Option<&SteeringSpec>, carried: CarriedSteering) -> Self {
        let mut steering = Self {
            keys: carried.keys.indexed(),
            relayed_ms: carried.has_relayed.then_some(0),
            ..Self::default()
        };
        steering.want(spec);
        for (name, carried) in carried.peers {
            if let Some(peer) = steering.peer_mut(name) {
                peer.resume(carried);
            }
        }
        steering
    }

    /// Returns the state for the next process. This one can seal no further probe.
    pub fn hand_over(&mut self) -> CarriedSteering {
        let peers = self.peers.values();
        CarriedSteering {
            peers: peers.map(|peer| (peer.name, peer.carried())).collect(),
            keys: std::mem::take(&mut self.keys),
            has_relayed: self.relayed_ms.is_some(),
        }
    }

    /// Applies a specification.
    pub fn want(&mut self, spec: Option<&SteeringSpec>) {
        let mut former = std::mem::take(&mut self.peers);
        self.numbers.clear();
        self.own = spec.map(|spec| spec.number);
        self.is_relay = spec.is_some_and(|spec| spec.is_relay);
        for (&name, wanted) in spec.iter().flat_map(|spec| &spec.peers) {
            let known = former.remove(&wanted.number).filter(|it| it.name == name);
            let mut peer = known.unwrap_or_else(|| Peer::new(name, wanted.clone()));
            peer.want(wanted);
            self.numbers.insert(name, wanted.number);
            self.peers.insert(wanted.number, peer);
        }
        self.has_moved = true;
    }

    /// Begins on the path that a peer's ESP has proven before there was a specification.
    pub fn assume(&mut self, name: IpAddr, address: SocketAddr) {
        if let Some(peer) = self.peer_mut(name) {
            peer.continue_on(Way::Direct(address));
            self.has_moved = true;
        }
    }

    /// Accepts probes of this SA from now on.
    pub fn install_inbound(&mut self, peer: IpAddr, spi: Spi, key: ProbeKey) {
        self.keys.install_inbound(peer, spi, key);
    }

    /// Seals probes with this SA from now on.
    pub fn switch_outbound(&mut self, peer: IpAddr, spi: Spi, key: ProbeKey) {
        self.keys.switch_outbound(peer, spi, key);
    }

    /// Erases the key of an inbound SA.
    pub fn remove_inbound(&mut self, spi: Spi) {
        self.keys.remove_inbound(spi);
    }

    /// Erases the keys of all peers that are not selected.
    pub fn retain_keys(&mut self, keep: impl Fn(IpAddr) -> bool) {
        self.keys.retain(keep);
    }

    /// Records that containers have sent packets to these peers.
    pub fn note_traffic(&mut self, now_ms: u64, names: &[IpAddr]) {
        for name in names {
            if let Some(peer) = self.peer_mut(*name) {
                peer.note_traffic(now_ms);
            }
        }
    }

    /// Checks the paths to these peers soon, because probes inside their tunnels get lost.
    pub fn check(&mut self, now_ms: u64, names: &[IpAddr]) {
        for name in names {
            if let Some(peer) = self.peer_mut(*name) {
                peer.suspect(now_ms);
            }
        }
    }

    /// Advances the time. Returns the probes that are due.
    pub fn poll(&mut self, now_ms: u64) -> Vec<Datagram> {
        let keepalives = self
            .peers
            .values()
            .filter(|peer| peer.needs_keepalives(now_ms));
        self.pace = Pace::new(self.peers.len(), keepalives.count());
        let awake = self.peers.iter().filter(|(_, peer)| {
            !peer.is_resting(now_ms, self.pace) && self.keys.can_seal(peer.name)
        });
        let awake: Vec<NodeNumber> = awake.map(|(number, _)| *number).collect();
        let mut peers = self.peers.values();
        self.is_idle =
            awake.is_empty() && peers.all(|peer| peer.interval_ms(now_ms, self.pace).is_none());
        let mut datagrams = Vec::new();
        if awake.is_empty() {
            return datagrams;
        }
        self.begin_review(now_ms);
        let relays = self.relays(now_ms);
        for number in awake {
            if let Some(peer) = self.peers.get_mut(&number) {
                peer.search(now_ms, &relays, self.pace);
                self.has_moved |= peer.moves_by(|peer| peer.conclude_review(now_ms, &relays));
                self.advance(now_ms, number, &mut datagrams);
            }
        }
        datagrams
    }

    /// Returns the milliseconds from one call of [`Self::poll`] to the next.
    pub fn pause_ms(&self) -> u64 {
        if self.is_idle { IDLE_TICK_MS } else { TICK_MS }
    }

    /// Handles a datagram with the non-ESP marker, or ESP that is not for this host.
    pub fn receive(&mut self, now_ms: u64, from: SocketAddr, datagram: &[u8]) -> Handled {
        let from = SocketAddr::new(from.ip(), from.port());
        let handled = match Probe::read(datagram) {
            Some(probe) if probe.relay.is_some() && probe.relay == self.own => {
                self.forward(now_ms, from, probe.spi, 0)
            }
            Some(probe) => self.take_probe(now_ms, from, &probe, datagram),
            None => crate::esp::read_header(datagram)
                .and_then(|header| Spi::new(header.spi))
                .and_then(|spi| self.forward(now_ms, from, spi, datagram.len())),
        };
        handled.unwrap_or(Handled::Refused)
    }

    /// Returns where the packets to a peer go; `None` if no way is known.
    pub fn destination(&self, name: IpAddr) -> Option<SocketAddr> {
        let peer = self.peer(name)?;
        match peer.route() {
            Some(way) => self.next_hop(way),
            None => peer.spec.preferred,
        }
    }

    /// Whether a destination may have changed since the last call.
    pub fn take_moved(&mut self) -> bool {
        std::mem::take(&mut self.has_moved)
    }

    /// Whether any datagram has passed a relay within this time, including this host.
    pub fn has_relayed_within(&self, now_ms: u64, span_ms: u64) -> bool {
        self.relayed_ms.is_some_and(|at| now_ms < at + span_ms)
    }

    /// Takes the total of a peer's outbound SAs. The bytes since the last call count for the current path.
    pub fn count_sent(&mut self, name: IpAddr, total_bytes: u64) {
        if let Some(peer) = self.peer_mut(name) {
            let former = std::mem::replace(&mut peer.counters.sent_bytes, total_bytes);
            if peer.route().and_then(Way::relay).is_some() {
                peer.counters.relayed_bytes += total_bytes.saturating_sub(former);
            }
        }
    }

    /// Describes the path to a peer.
    pub fn state(&self, now_ms: u64, name: IpAddr) -> Option<SteeredState> {
        let peer = self.peer(name)?;
        let relay = peer.route().and_then(Way::relay);
        Some(SteeredState {
            relay: relay.and_then(|number| Some(self.peers.get(&number)?.name)),
            is_answering: peer.works(now_ms),
            has_spare_relay: peer.has_spare(now_ms),
            relayed_bytes: peer.counters.relayed_bytes,
            forwarded_bytes: peer.counters.forwarded_bytes,
            moves: peer.counters.moves,
            has_keys: self.keys.can_seal(name) && self.keys.can_open(name),
        })
    }

    fn peer(&self, name: IpAddr) -> Option<&Peer> {
        self.peers.get(self.numbers.get(&name)?)
    }

    fn peer_mut(&mut self, name: IpAddr) -> Option<&mut Peer> {
        self.peers.get_mut(self.numbers.get(&name)?)
    }

    /// Returns the peers that may relay for this host, the best first.
    fn relays(&self, now_ms: u64) -> Vec<NodeNumber> {
        let offers = self.peers.iter().filter_map(|(number, peer)| {
            // An idle peer that is down may have stopped without a lost probe.
            let rank = (peer.spec.is_down, peer.spec.relay?);
            Some((rank, peer.direct_round_trip(now_ms)?, *number))
        });
        let mut offers = Vec::from_iter(offers);
        offers.sort_unstable();
        offers.into_iter().map(|(.., number)| number).collect()
    }

    /// Begins the review of the peer that has waited longest for one.
    fn begin_review(&mut self, now_ms: u64) {
        let peers = self.peers.values_mut();
        let peers = peers.filter(|peer| self.keys.can_seal(peer.name));
        let (reviewed, others): (Vec<_>, Vec<_>) = peers.partition(|peer| peer.is_reviewed());
        let waiting = others
            .into_iter()
            .filter_map(|peer| Some((peer.review_due_ms(now_ms)?, peer)));
        if reviewed.len() < REVIEWS_AT_ONCE
            && let Some((_, peer)) = waiting.min_by_key(|(due_ms, _)| *due_ms)
        {
            peer.begin_review(now_ms);
        }
    }

    fn next_hop(&self, way: Way) -> Option<SocketAddr> {
        match way {
            Way::Direct(address) => Some(address),
            Way::Relayed(relay) => self.peers.get(&relay)?.direct_address(),
        }
    }

    /// Selects a peer's path, and sends its probes that are due.
    fn advance(&mut self, now_ms: u64, number: NodeNumber, datagrams: &mut Vec<Datagram>) {
        let Some(mut peer) = self.peers.remove(&number) else {
            return;
        };
        let may_relay = |relay| self.peers.get(&relay).is_some_and(Peer::may_relay);
        self.has_moved |= peer.moves_by(|peer| peer.select(now_ms, may_relay));
        let wants_direct = peer.is_punching(now_ms);
        for due in peer.take_due(now_ms, self.pace) {
            let Due { way, sequence, .. } = due;
            let relay = way.relay().and_then(|relay| self.peers.get(&relay));
            let probe = |spi| Probe {
                spi,
                kind: ProbeKind::Request { wants_direct },
                relay: way.relay(),
                sequence,
                address: relay.and_then(|relay| relay.observed),
            };
            if let Some(mut datagram) = self.seal(peer.name, way, probe) {
                if due.is_large {
                    probe::pad(&mut datagram.bytes);
                }
                datagrams.push(datagram);
            }
        }
        self.peers.insert(number, peer);
    }

    fn seal(&self, name: IpAddr, way: Way, probe: impl FnOnce(Spi) -> Probe) -> Option<Datagram> {
        Some(Datagram {
            to: self.next_hop(way)?,
            bytes: self.keys.seal(name, probe)?,
        })
    }

    fn take_probe(
        &mut self,
        now_ms: u64,
        from: SocketAddr,
        probe: &Probe,
        datagram: &[u8],
    ) -> Option<Handled> {
        let way = match probe.relay {
            None => Way::Direct(from),
            Some(relay) => {
                let is_its = self.peers.get(&relay)?.answers_at(now_ms, from);
                is_its.then_some(Way::Relayed(relay))?
            }
        };
        let name = self.keys.open(probe, datagram)?;
        let number = *self.numbers.get(&name)?;
        let peer = self.peers.get_mut(&number)?;
        if probe.relay.is_some() {
            self.relayed_ms = Some(now_ms);
        }
        let mut datagrams = Vec::new();
        match probe.kind {
            ProbeKind::Answer => peer.answered(now_ms, way, probe.sequence, probe.address)?,
            ProbeKind::Request { wants_direct } => {
                peer.probed(now_ms, way, probe.address, wants_direct);
                let answer = |spi| Probe {
                    spi,
                    kind: ProbeKind::Answer,
                    address: probe.relay.is_none().then_some(from),
                    ..*probe
                };
                datagrams.extend(self.seal(name, way, answer));
            }
        }
        self.advance(now_ms, number, &mut datagrams);
        Some(Handled::Reply(datagrams))
    }

    fn forward(
        &mut self,
        now_ms: u64,
        from: SocketAddr,
        spi: Spi,
        bytes: usize,
    ) -> Option<Handled> {
        let pair = Pair::of(spi).filter(|pair| self.is_relay && pair.sender != pair.receiver)?;
        if !self.peers.get(&pair.sender)?.answers_at(now_ms, from) {
            return None;
        }
        let receiver = self.peers.get_mut(&pair.receiver)?;
        let to = receiver.direct_address()?;
        if !receiver.works(now_ms) {
            return None;
        }
        receiver.counters.forwarded_bytes += bytes as u64;
        self.relayed_ms = Some(now_ms);
        Some(Handled::Forward(to))
    }
}
