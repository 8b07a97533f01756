//! Selects backends for the relay's connections.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::time::Duration;

use weft_netns::octets;

use super::{RelayBackend, RelayListener, Scheduler};
use crate::spec::{Backend, CLIENTS_MAX, MAGLEV_SLOTS_PER_BACKEND, MaglevSize};
use crate::{hash, maglev, weight_slots};

/// Interval for removing expired clients while the limit is reached.
const SWEEP: Duration = Duration::from_secs(1);

/// Selects backends for the connections of one listener.
#[derive(Clone, Debug)]
pub struct BackendSelector {
    listener: RelayListener,
    /// Every active backend, repeated according to its weight.
    slots: Vec<SocketAddr>,
    weights: BTreeMap<SocketAddr, u16>,
    /// Index of the last slot. The first one is random, or all hosts would begin with their first backend.
    turn: Option<usize>,
    /// Clients with affinity: their backend, and its expiry.
    clients: HashMap<IpAddr, (SocketAddr, Duration)>,
    swept: Duration,
}

impl BackendSelector {
    /// Starts without connections.
    pub fn new(listener: RelayListener) -> Self {
        let mut chooser = Self {
            listener,
            slots: Vec::new(),
            weights: BTreeMap::new(),
            turn: None,
            clients: HashMap::new(),
            swept: Duration::ZERO,
        };
        chooser.fill();
        chooser
    }

    /// Applies a changed listener and keeps the clients' backends.
    pub fn update(&mut self, listener: RelayListener) {
        if self.listener != listener {
            self.listener = listener;
            self.fill();
        }
    }

    /// Returns the current listener.
    pub fn listener(&self) -> &RelayListener {
        &self.listener
    }

    /// Selects the backend for a new connection of a client, except those in `refused`; `None` if none is
    /// left. `now` is the time since an arbitrary fixed moment, `random` differs for each call, and
    /// `connections` returns the number of a backend's connections.
    pub fn choose(
        &mut self,
        client: SocketAddr,
        now: Duration,
        random: u64,
        connections: impl Fn(&SocketAddr, &RelayBackend) -> u64,
        refused: &BTreeSet<SocketAddr>,
    ) -> Option<SocketAddr> {
        let address = client.ip().to_canonical();
        let kept = self.kept(address, now);
        let kept = kept.filter(|backend| !refused.contains(backend));
        let chosen = match kept {
            Some(backend) => backend,
            None => self.schedule(client, random, connections, refused)?,
        };
        self.keep(address, chosen, now);
        Some(chosen)
    }

    fn schedule(
        &mut self,
        client: SocketAddr,
        random: u64,
        connections: impl Fn(&SocketAddr, &RelayBackend) -> u64,
        refused: &BTreeSet<SocketAddr>,
    ) -> Option<SocketAddr> {
        let count = self.slots.len();
        let below = |number: u64| usize::try_from(number % count.max(1) as u64).unwrap_or(0);
        let address = || octets(client.ip().to_canonical());
        // All ports of a service must agree on a client's first backend.
        let scheduler = if self.listener.affinity_s.is_some() {
            Scheduler::SourceHash
        } else {
            self.listener.scheduler
        };
        let first = match scheduler {
            Scheduler::RoundRobin | Scheduler::WeightedRoundRobin | Scheduler::LeastConnections => {
                let turn = self.turn.map_or(below(random), |last| last.wrapping_add(1));
                *self.turn.insert(turn) % count.max(1)
            }
            Scheduler::Random => below(random),
            Scheduler::SourceHash => below(hash::of_bytes(address())),
            Scheduler::Maglev => {
                let port = client.port().to_be_bytes();
                below(hash::of_bytes(address().into_iter().chain(port)))
            }
        };
        let mut turns = self.slots.iter().cycle().skip(first).take(count);
        let takes = |backend: &&SocketAddr| !refused.contains(backend);
        if scheduler != Scheduler::LeastConnections {
            return turns.find(takes).copied();
        }
        // Compares `(connections + 1) / weight` without a division. Among equal loads the first backend wins,
        // and the starting point rotates.
        let load = |backend: SocketAddr| {
            let member = self.listener.backends.get(&backend)?;
            let weight = self.weights.get(&backend).copied().unwrap_or(1).max(1);
            let count = connections(&backend, member);
            Some((backend, (u128::from(count) + 1, u128::from(weight))))
        };
        let loads = turns.filter(takes).copied().filter_map(load);
        let least = loads.min_by(|(_, (a, by_a)), (_, (b, by_b))| (a * by_b).cmp(&(b * by_a)));
        least.map(|(backend, _)| backend)
    }

    /// Returns a client's backend from affinity, if it still accepts connections.
    fn kept(&mut self, client: IpAddr, now: Duration) -> Option<SocketAddr> {
        self.listener.affinity()?;
        let (backend, until) = *self.clients.get(&client)?;
        if now < until && self.weights.contains_key(&backend) {
            return Some(backend);
        }
        self.clients.remove(&client);
        None
    }

    fn keep(&mut self, client: IpAddr, backend: SocketAddr, now: Duration) {
        let Some(affinity) = self.listener.affinity() else {
            return;
        };
        let most = usize::try_from(CLIENTS_MAX).unwrap_or(usize::MAX);
        if self.clients.len() >= most && now >= self.swept + SWEEP {
            self.swept = now;
            self.clients.retain(|_, (_, until)| now < *until);
        }
        // When the limit is reached, additional clients are balanced without affinity.
        if self.clients.len() < most || self.clients.contains_key(&client) {
            self.clients.insert(client, (backend, now + affinity));
        }
    }

    fn fill(&mut self) {
        if self.listener.affinity_s.is_none() {
            self.clients.clear();
        }
        let active = self.listener.active();
        self.weights = active.iter().copied().collect();
        let weights: Vec<u16> = active.iter().map(|(_, weight)| *weight).collect();
        let backends = active.iter().map(|(address, _)| as_backend(*address));
        let by_weight = || -> Vec<(Backend, u32)> {
            let counts = weight_slots::multiplicities(&weights);
            backends.clone().zip(counts).collect()
        };
        let slots: Vec<Backend> = match self.listener.scheduler {
            Scheduler::RoundRobin | Scheduler::LeastConnections => backends.collect(),
            Scheduler::WeightedRoundRobin => weight_slots::interleave(&by_weight()),
            Scheduler::Random | Scheduler::SourceHash => weight_slots::assign(&[], &by_weight()),
            Scheduler::Maglev => {
                let weighted: Vec<_> = backends.zip(weights.iter().copied()).collect();
                maglev::table(&weighted, maglev_size(weighted.len()))
            }
        };
        self.slots = slots.into_iter().filter_map(as_address).collect();
    }
}

/// Changing the size moves most clients, so a growing service should rarely need it.
fn maglev_size(backends: usize) -> MaglevSize {
    match backends <= usize::from(MaglevSize::Medium.slots()) / MAGLEV_SLOTS_PER_BACKEND {
        true => MaglevSize::Medium,
        false => MaglevSize::Large,
    }
}

fn as_backend(address: SocketAddr) -> Backend {
    Backend {
        address: address.ip(),
        port: NonZeroU16::new(address.port()),
    }
}

fn as_address(backend: Backend) -> Option<SocketAddr> {
    Some(SocketAddr::new(backend.address, backend.port?.get()))
}

#[cfg(test)]
mod tests;
