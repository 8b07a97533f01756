//! Computes the desired table entries of a service.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::Namespace;
use crate::class::{Class, ClientMemory, Pick};
use crate::idle::IdleTimeouts;
use crate::observed::ObservedService;
use crate::spec::{Backend, Scheduler, ServiceKey, VirtualService};
use crate::{hash, layout, maglev, weight_slots};

/// First backend number; higher than any slot number.
const NUMBERS_FROM: u32 = 1 << 31;
/// Seed of the hash that numbers a backend.
const NUMBER_SEED: u64 = 0x6e75_6d62_6572_0001;

/// Desired table entries of a service.
#[derive(Default)]
pub(super) struct ServiceEntries {
    pub(super) class: Class,
    pub(super) backends: BTreeMap<u32, Backend>,
    pub(super) picks: BTreeMap<u32, u32>,
    pub(super) times: IdleTimeouts,
}

impl ServiceEntries {
    /// Computes the entries with as few changes to the existing ones as possible.
    pub(super) fn new(
        key: &ServiceKey,
        service: &VirtualService,
        entry: &ObservedService,
        namespace: Namespace,
    ) -> Self {
        let times = namespace.tracking.times(key, service);
        let (pick, slots) = slots(service, entry);
        let mut class = Class::new(key, pick, slots.len());
        if class.is_exclusive() {
            class = class.with_instance(first_turn(key, service, namespace.phase, class.slots()));
        }
        if class.affinity().is_none() {
            return Self {
                class,
                backends: (0..).zip(slots).collect(),
                picks: BTreeMap::new(),
                times,
            };
        }
        let numbers = numbers(&slots, entry);
        let picks = slots.iter().filter_map(|backend| numbers.get(backend));
        Self {
            class,
            picks: (0..).zip(picks.copied()).collect(),
            backends: numbers.into_iter().map(|(b, number)| (number, b)).collect(),
            times,
        }
    }
}

/// Returns the selection method, and the backend of each slot.
fn slots(service: &VirtualService, entry: &ObservedService) -> (Pick, Vec<Backend>) {
    let active: Vec<(Backend, u16)> = service.active().collect();
    if let Some((affinity, seconds)) = service.affinity.as_ref().zip(service.affinity_seconds()) {
        let group = affinity.group;
        let slots = if affinity.order.is_empty() {
            weight_slots::in_proportion(&shares(service.scheduler, active))
        } else {
            in_order(&affinity.order, &active)
        };
        return (Pick::Client(ClientMemory { seconds, group }), slots);
    }
    match service.scheduler {
        Scheduler::Maglev(size) => (Pick::Flow, maglev::table(&active, size)),
        Scheduler::Random | Scheduler::LeastConnections => {
            (Pick::Random, dense(&by_weight(&active), entry))
        }
        Scheduler::SourceHash => (Pick::Source, dense(&by_weight(&active), entry)),
        // A single backend needs no counter.
        Scheduler::RoundRobin | Scheduler::WeightedRoundRobin if active.len() == 1 => (
            Pick::Random,
            active.iter().map(|(backend, _)| *backend).collect(),
        ),
        Scheduler::RoundRobin => {
            let once: Vec<(Backend, u32)> = active.iter().map(|(b, _)| (*b, 1)).collect();
            (Pick::RoundRobin, dense(&once, entry))
        }
        Scheduler::WeightedRoundRobin => {
            let wanted = by_weight(&active);
            let slots = if wanted.iter().all(|(_, count)| *count == 1) {
                dense(&wanted, entry)
            } else {
                weight_slots::interleave(&wanted)
            };
            (Pick::RoundRobin, slots)
        }
    }
}

/// Returns the slot at which a new counter of round robin begins. Many clients make only one connection, so it differs
/// between namespaces, between services, and after each change of the backends.
fn first_turn(key: &ServiceKey, service: &VirtualService, phase: u32, slots: u32) -> u32 {
    let of_key = hash::of_bytes(layout::service_key(key));
    let of_service = service.active().fold(of_key, |seed, (backend, _)| {
        hash::of_backend(seed, &backend)
    });
    let fraction = (of_service >> 32) as u32;
    ((u64::from(fraction.wrapping_add(phase)) * u64::from(slots)) >> 32) as u32
}

/// Returns the weights that a scheduler uses.
fn shares(scheduler: Scheduler, mut active: Vec<(Backend, u16)>) -> Vec<(Backend, u16)> {
    if scheduler == Scheduler::RoundRobin {
        active.iter_mut().for_each(|(_, weight)| *weight = 1);
    }
    active
}

/// Returns the active backend with each address. For any other address, it takes the active backends in turn.
fn in_order(order: &[IpAddr], active: &[(Backend, u16)]) -> Vec<Backend> {
    let backends = || active.iter().map(|(backend, _)| *backend);
    let by_address: BTreeMap<IpAddr, Backend> = backends()
        .map(|backend| (backend.address, backend))
        .collect();
    let mut substitutes = backends().cycle();
    let slots = order.iter().filter_map(|address| {
        by_address
            .get(address)
            .copied()
            .or_else(|| substitutes.next())
    });
    slots.collect()
}

/// Returns the number of slots per backend.
fn by_weight(active: &[(Backend, u16)]) -> Vec<(Backend, u32)> {
    let weights: Vec<u16> = active.iter().map(|(_, weight)| *weight).collect();
    let counts = weight_slots::multiplicities(&weights);
    let backends = active.iter().map(|(backend, _)| *backend);
    backends.zip(counts).collect()
}

/// Orders the slots so that most existing ones remain unchanged.
fn dense(wanted: &[(Backend, u32)], entry: &ObservedService) -> Vec<Backend> {
    weight_slots::assign(&entry.order(), wanted)
}

/// Assigns a number to each backend: its existing one, or a hash of its address, which is hardly ever
/// reused for another backend. Clients therefore find their backend on the other ports of a group, and after it has
/// accepted no new flows for a while.
fn numbers(slots: &[Backend], entry: &ObservedService) -> BTreeMap<Backend, u32> {
    let owned = entry.backends.range(NUMBERS_FROM..);
    let mut taken: BTreeMap<u32, Backend> = owned.map(|(n, b)| (*n, *b)).collect();
    let present: BTreeMap<Backend, u32> = taken.iter().map(|(n, b)| (*b, *n)).collect();
    let backends: BTreeSet<Backend> = slots.iter().copied().collect();
    let mut number = |backend: Backend| {
        if let Some(number) = present.get(&backend) {
            return *number;
        }
        let [.., a, b, c, d] = hash::of_backend(
            NUMBER_SEED,
            &Backend {
                port: None,
                ..backend
            },
        )
        .to_be_bytes();
        let first = u32::from_be_bytes([a, b, c, d]) | NUMBERS_FROM;
        let mut numbers = (first..=u32::MAX).chain(NUMBERS_FROM..first);
        let free = numbers.find(|number| !taken.contains_key(number));
        let number = free.unwrap_or(first);
        taken.insert(number, backend);
        number
    };
    backends.into_iter().map(|b| (b, number(b))).collect()
}
