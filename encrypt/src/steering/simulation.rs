//! Hosts behind several kinds of NAT, on a network that delays and loses packets.

mod router;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

pub(super) use self::router::Nat;
use self::router::Router;
use super::probe::ProbeKey;
use super::*;
use crate::keys::SaKey;
use crate::test_util::Random;

pub(super) const PORT: u16 = 4500;

pub(super) struct Host {
    pub(super) steering: Steering,
    pub(super) spec: SteeringSpec,
    pub(super) is_up: bool,
    router: Router,
    delay_ms: u64,
}

/// A datagram on the internet.
#[derive(Clone, Debug)]
pub(super) struct Flight {
    pub(super) from: SocketAddr,
    pub(super) datagram: Datagram,
}

/// A fault of the direct path between two hosts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flaw {
    pub(super) between: [usize; 2],
    pub(super) loss_percent: u64,
    /// Length of the longest datagram that passes.
    pub(super) longest: usize,
}

/// A rate limit on the direct path between two hosts, with a token bucket for one second.
#[derive(Clone, Copy, Debug)]
pub(super) struct Policer {
    pub(super) between: [usize; 2],
    pub(super) bytes_per_ms: u64,
    /// The time at which the bucket is empty, in bytes.
    pub(super) spent: u64,
}

impl Policer {
    fn passes(&mut self, now_ms: u64, bytes: u64) -> bool {
        let earned = now_ms * self.bytes_per_ms;
        self.spent = self
            .spent
            .max(earned.saturating_sub(1_000 * self.bytes_per_ms));
        let passes = self.spent + bytes <= earned;
        self.spent += if passes { bytes } else { 0 };
        passes
    }
}

pub(super) struct World {
    pub(super) hosts: Vec<Host>,
    pub(super) now_ms: u64,
    pub(super) loss_percent: u64,
    /// Pairs of hosts between which nothing passes directly.
    pub(super) cuts: Vec<[usize; 2]>,
    pub(super) flaws: Vec<Flaw>,
    pub(super) policers: Vec<Policer>,
    /// Whether containers on all hosts send to all others.
    pub(super) has_traffic: bool,
    /// Everything that was sent.
    pub(super) captured: Vec<Flight>,
    /// By the time of arrival and a running number, with the sender.
    flights: BTreeMap<(u64, usize), (usize, Flight)>,
    random: Random,
}

pub(super) fn number(host: usize) -> NodeNumber {
    NodeNumber::try_from(host as u16).unwrap()
}

pub(super) fn name(host: usize) -> IpAddr {
    Ipv4Addr::new(240, 0, 0, host as u8).into()
}

/// Returns ESP with a valid header.
pub(super) fn esp(from: usize, to: usize) -> Vec<u8> {
    let (sender, receiver) = (number(from), number(to));
    let mut packet = Pair { sender, receiver }
        .spi(0)
        .get()
        .to_be_bytes()
        .to_vec();
    packet.resize(100, 1);
    packet
}

impl World {
    /// Hosts know only the addresses of those that accept any packet, and have keys for all.
    pub(super) fn new(seed: u64, nats: &[Nat]) -> Self {
        let mut random = Random(seed);
        let routers = Vec::from_iter((0..).zip(nats).map(|(host, nat)| Router::new(*nat, host)));
        let peer = |host: usize| SteeredPeer {
            relay: Some(match nats[host] {
                Nat::None => RelayRank::Public,
                _ => RelayRank::Private,
            }),
            preferred: (nats[host] == Nat::None).then(|| SocketAddr::new(routers[host].ip, PORT)),
            ..SteeredPeer::new(number(host))
        };
        let others = |host| (0..nats.len()).filter(move |other| *other != host);
        let host = |host: usize| Host {
            steering: Steering::default(),
            spec: SteeringSpec {
                number: number(host),
                is_relay: true,
                second: None,
                peers: others(host)
                    .map(|other| (name(other), peer(other)))
                    .collect(),
            },
            is_up: true,
            router: routers[host].clone(),
            delay_ms: 1 + random.below(40),
        };
        let mut world = Self {
            hosts: (0..nats.len()).map(host).collect(),
            now_ms: 0,
            loss_percent: 0,
            cuts: Vec::new(),
            flaws: Vec::new(),
            policers: Vec::new(),
            has_traffic: true,
            captured: Vec::new(),
            flights: BTreeMap::new(),
            random,
        };
        for from in 0..nats.len() {
            world.change(from, |_| {});
            others(from).for_each(|to| world.rekey(from, to, 0));
        }
        world
    }

    pub(super) fn change(&mut self, host: usize, change: impl FnOnce(&mut SteeringSpec)) {
        let Host { steering, spec, .. } = &mut self.hosts[host];
        change(spec);
        steering.want(Some(spec));
    }

    pub(super) fn rekey(&mut self, from: usize, to: usize, epoch: u8) {
        let mut bytes = [epoch; 36];
        (bytes[0], bytes[1]) = (from as u8, to as u8);
        let key = || ProbeKey::of(&SaKey::from_bytes(bytes));
        let (sender, receiver) = (number(from), number(to));
        let spi = Pair { sender, receiver }.spi(epoch);
        self.hosts[to]
            .steering
            .install_inbound(name(from), spi, key());
        self.hosts[from]
            .steering
            .switch_outbound(name(to), spi, key());
    }

    /// Gives a host's router a new public address.
    pub(super) fn redial(&mut self, host: usize) {
        self.hosts[host].router.redial();
    }

    pub(super) fn run(&mut self, span_ms: u64) {
        for _ in 0..span_ms {
            self.now_ms += 1;
            while let Some(first) = self
                .flights
                .first_entry()
                .filter(|it| it.key().0 <= self.now_ms)
            {
                let (sender, flight) = first.remove();
                if let Some(host) = self.receiver(sender, &flight)
                    && self.passes_flaws([sender, host], &flight.datagram)
                {
                    self.deliver(host, flight.from, flight.datagram.bytes);
                }
            }
            for host in 0..self.hosts.len() {
                let pause_ms = self.hosts[host].steering.pause_ms();
                if self.hosts[host].is_up
                    && (self.now_ms + 37 * host as u64).is_multiple_of(pause_ms)
                {
                    let Host { steering, spec, .. } = &mut self.hosts[host];
                    if self.has_traffic {
                        let names: Vec<IpAddr> = spec.peers.keys().copied().collect();
                        steering.note_traffic(self.now_ms, &names);
                    }
                    let probes = steering.poll(self.now_ms);
                    probes.into_iter().for_each(|probe| self.send(host, probe));
                }
            }
        }
    }

    pub(super) fn deliver(&mut self, host: usize, from: SocketAddr, bytes: Vec<u8>) {
        match self.hosts[host].steering.receive(self.now_ms, from, &bytes) {
            Handled::Forward(to) => self.send(host, Datagram { to, bytes }),
            Handled::Reply(replies) => replies.into_iter().for_each(|it| self.send(host, it)),
            Handled::Refused => {}
        }
    }

    fn send(&mut self, host: usize, datagram: Datagram) {
        let flight = self.depart(host, datagram);
        self.captured.push(flight.clone());
        let mut hosts = self.hosts.iter();
        let receiver = hosts.find(|it| it.router.ip == flight.datagram.to.ip());
        let delay_ms = self.hosts[host].delay_ms + receiver.map_or(0, |it| it.delay_ms);
        let arrival = self.now_ms + delay_ms + self.random.below(5);
        if !self.random.chance(self.loss_percent) {
            self.flights
                .insert((arrival, self.captured.len()), (host, flight));
        }
    }

    fn passes_flaws(&mut self, hosts: [usize; 2], datagram: &Datagram) -> bool {
        for policer in &mut self.policers {
            if hosts.iter().all(|host| policer.between.contains(host))
                && !policer.passes(self.now_ms, datagram.bytes.len() as u64)
            {
                return false;
            }
        }
        let flaws = self.flaws.iter();
        flaws
            .filter(|flaw| hosts.iter().all(|host| flaw.between.contains(host)))
            .all(|flaw| {
                datagram.bytes.len() <= flaw.longest && !self.random.chance(flaw.loss_percent)
            })
    }

    fn depart(&mut self, host: usize, datagram: Datagram) -> Flight {
        let router = &mut self.hosts[host].router;
        let from = router.outward(self.now_ms, datagram.to, &mut self.random);
        Flight { from, datagram }
    }

    fn receiver(&mut self, sender: usize, flight: &Flight) -> Option<usize> {
        let to = flight.datagram.to;
        let host = self.hosts.iter().position(|it| it.router.ip == to.ip())?;
        let is_cut = self.cuts.contains(&[sender, host]) || self.cuts.contains(&[host, sender]);
        let Host { router, is_up, .. } = &mut self.hosts[host];
        (!is_cut && *is_up && router.inward(self.now_ms, flight.from, to.port())).then_some(host)
    }

    /// Whether ESP that is not lost arrives now, through at most one relay.
    pub(super) fn carries(&mut self, from: usize, to: usize) -> bool {
        let mut sender = from;
        let mut next = self.hosts[from].steering.destination(name(to));
        for _ in 0..2 {
            let (Some(hop), bytes) = (next, esp(from, to)) else {
                return false;
            };
            let flight = self.depart(sender, Datagram { to: hop, bytes });
            match self.receiver(sender, &flight) {
                Some(host) if host != to => sender = host,
                host => return host.is_some(),
            }
            let relay = &mut self.hosts[sender].steering;
            next = match relay.receive(self.now_ms, flight.from, &flight.datagram.bytes) {
                Handled::Forward(to) => Some(to),
                _ => None,
            };
        }
        false
    }

    /// Returns the directions between hosts that are up which carry nothing.
    pub(super) fn gaps(&mut self) -> Vec<[usize; 2]> {
        let up = Vec::from_iter((0..self.hosts.len()).filter(|host| self.hosts[*host].is_up));
        let pairs = up.iter().flat_map(|from| up.iter().map(|to| [*from, *to]));
        pairs
            .filter(|[from, to]| from != to && !self.carries(*from, *to))
            .collect()
    }

    /// Runs until all directions work, which must happen in time.
    #[track_caller]
    pub(super) fn heals_within(&mut self, limit_ms: u64) {
        let deadline = self.now_ms + limit_ms;
        while !self.gaps().is_empty() {
            assert!(self.now_ms < deadline, "no path: {:?}", self.gaps());
            self.run(100);
        }
    }

    /// Runs, and requires that all directions work throughout.
    #[track_caller]
    pub(super) fn stays_whole(&mut self, span_ms: u64) {
        for _ in 0..span_ms / 20 {
            self.run(20);
            assert_eq!(self.gaps(), [[0; 2]; 0], "at {} ms", self.now_ms);
        }
    }

    pub(super) fn state(&self, from: usize, to: usize) -> SteeredState {
        self.hosts[from]
            .steering
            .state(self.now_ms, name(to))
            .unwrap()
    }

    /// Returns the most changes of one direction's path.
    pub(super) fn most_moves(&self) -> u64 {
        let peers = self
            .hosts
            .iter()
            .flat_map(|host| host.steering.peers.values());
        peers.map(|peer| peer.counters.moves).max().unwrap_or(0)
    }
}

fn random_world(seed: u64) -> World {
    let mut random = Random(seed);
    let kinds = [
        Nat::None,
        Nat::Open,
        Nat::KeepsPorts,
        Nat::TracksProbes,
        Nat::Random,
    ];
    let mut nats = vec![Nat::None];
    nats.extend((0..2 + random.below(4)).map(|_| kinds[random.below(5) as usize]));
    let mut world = World::new(seed, &nats);
    world.loss_percent = random.below(11);
    // A firewall between two hosts, which both reach the first.
    world.cuts.extend(random.chance(50).then_some([1, 2]));
    world
}

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(16))]

    #[test]
    fn pairs_with_a_common_member_connect_without_flapping(seed: u64) {
        let mut world = random_world(seed);
        world.has_traffic = seed % 2 == 0;
        world.heals_within(5_000);
        // Only probes keep the mappings meanwhile.
        world.run(80_000);
        assert!(world.gaps().is_empty() && world.most_moves() <= 1);
        let hidden = (0..world.hosts.len()).filter(|host| world.hosts[*host].router.nat != Nat::None);
        for (count, host) in (1..).zip(Vec::from_iter(hidden.take(2))) {
            world.redial(host);
            world.heals_within(if world.has_traffic { 10_000 } else { 15_000 });
            world.run(80_000);
            // A new address may lead through two relays back to a direct path.
            assert!(world.gaps().is_empty() && world.most_moves() <= 1 + 3 * count);
        }
        let settled = world.most_moves();
        world.run(70_000);
        assert!(world.gaps().is_empty() && world.most_moves() <= settled + 1);
    }
}
