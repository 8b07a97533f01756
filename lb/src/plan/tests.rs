use std::collections::BTreeMap;
use std::time::Duration;

use proptest::prelude::*;
use weft_netns::nft::{MapData, MapElement, Verdict};

use super::*;
use crate::chain_pool::{CHAINS_MAX, Classes};
use crate::chains::{self, ServiceChain};
use crate::class::{Class, Pick};
use crate::idle::ConntrackSupport;
use crate::layout::{self, TableMap};
use crate::observed::Raw;
use crate::spec::testing::{all_ports, backend, key, port, service};
use crate::spec::{
    Address, Affinity, Backend, Family, MaglevSize, Protocol, Scheduler, ServicePorts,
};
use crate::transaction::Transaction;

const TABLE: &str = "weft-lb";
const NAMESPACE: Namespace = Namespace {
    tracking: ConntrackSupport {
        possible: true,
        sysctls: [0; 2],
    },
    phase: 0,
};

/// Simulates the table's maps and chains, and panics where the kernel would return an error.
#[derive(Clone)]
struct KernelModel {
    chains: BTreeSet<ServiceChain>,
    idles: BTreeSet<Idle>,
    maps: BTreeMap<TableMap, BTreeMap<Vec<u8>, MapData>>,
}

impl KernelModel {
    fn new() -> Self {
        let mut maps: BTreeMap<_, BTreeMap<_, _>> =
            TableMap::ALL.map(|map| (map, BTreeMap::new())).into();
        let permanent = Classes::default();
        let permanent = permanent.numbered().map(layout::class_element);
        let permanent = permanent.map(|element| (element.key, element.data));
        maps.insert(TableMap::Classes, permanent.collect());
        Self {
            chains: BTreeSet::new(),
            idles: BTreeSet::new(),
            maps,
        }
    }

    fn commit(&mut self, transaction: &Transaction) {
        for idle in &transaction.add_idles {
            assert!(self.idles.insert(*idle), "{idle} is there");
        }
        for part in &transaction.add_chains {
            assert!(self.chains.insert(*part), "{part:?} is there");
            if let ServiceChain::Class(class) = part {
                let affinity = class.affinity().map(ServiceChain::Affinity);
                assert!(affinity.is_none_or(|part| self.chains.contains(&part)));
            }
        }
        for (map, keys) in &transaction.delete {
            for key in keys {
                let old = self.maps.entry(*map).or_default().remove(key);
                assert!(old.is_some(), "no such element of {map:?}");
            }
        }
        for (map, elements) in &transaction.add {
            for element in elements {
                let (key, data) = (element.key.clone(), element.data.clone());
                let old = self.maps.entry(*map).or_default().insert(key, data);
                assert!(old.is_none(), "an element of {map:?} is there");
                if let MapData::Object(name) = &element.data {
                    let idle = name.parse().expect("a time-out");
                    assert!(self.idles.contains(&idle), "no {idle}");
                }
            }
        }
        for part in &transaction.delete_chains {
            assert!(self.chains.remove(part), "no {part:?}");
            let in_use = match part {
                ServiceChain::Class(class) => {
                    let goto = MapData::Verdict(Verdict::Goto(class.to_string()));
                    self.maps[&TableMap::Classes]
                        .values()
                        .any(|data| *data == goto)
                }
                ServiceChain::Affinity(affinity) => self.chains.iter().any(|part| match part {
                    ServiceChain::Class(class) => class.affinity() == Some(*affinity),
                    ServiceChain::Affinity(_) => false,
                }),
            };
            assert!(!in_use, "{part:?} in use");
        }
        for idle in &transaction.delete_idles {
            assert!(self.idles.remove(idle), "no {idle}");
            let object = MapData::Object(idle.to_string());
            let mut elements = self.maps.values().flat_map(BTreeMap::values);
            assert!(!elements.any(|data| *data == object), "{idle} in use");
        }
    }

    fn read(&self) -> ObservedServices {
        let elements = self.maps.iter().map(|(map, elements)| {
            let elements = elements.iter().map(|(key, data)| MapElement {
                key: key.clone(),
                data: data.clone(),
            });
            (*map, elements.collect())
        });
        let parts = self.chains.iter();
        let raw = Raw {
            chains: chains::chains(TABLE)
                .into_iter()
                .chain(parts.clone().flat_map(|part| part.chains(TABLE)))
                .collect(),
            maps: TableMap::ALL.map(|map| map.object(TABLE)).to_vec(),
            rules: chains::rules(TABLE)
                .into_iter()
                .chain(parts.flat_map(|part| part.rules(TABLE)))
                .collect(),
            elements: elements.collect(),
            timeouts: { self.idles.iter() }
                .map(|idle| idle.object(TABLE))
                .collect(),
        };
        ObservedServices::read(TABLE, &raw).expect("a table of the right shape")
    }

    /// Asserts that every slot exists that a packet may select after it read its class from `earlier`.
    fn serves_readers_of(&self, earlier: &ObservedServices) {
        let now = self.read();
        for (key, entry) in &earlier.services {
            let Some(class) = entry.class else {
                continue;
            };
            for slot in 0..class.slots() {
                let entry = now.services.get(key).expect("a service that was there");
                let number = match class.affinity() {
                    None => Some(&slot),
                    Some(_) => entry.picks.get(&slot),
                };
                let found = number.is_some_and(|number| entry.backends.contains_key(number));
                assert!(found, "{key} misses slot {slot}");
            }
        }
    }

    /// Commits the stages in order, and checks the table between them from a packet's perspective.
    fn carry_out(&mut self, plan: &ServiceTablePlan) -> Vec<KernelModel> {
        let mut states = vec![self.clone()];
        for (index, stage) in plan.stages.iter().enumerate() {
            let before = self.read();
            self.commit(&Transaction::new(stage));
            // Before the last stage, all packets with the previous classes have left the table.
            if index < 2 {
                self.serves_readers_of(&before);
            }
            self.serves_readers_of(&self.read());
            states.push(self.clone());
        }
        states
    }
}

fn reconcile(kernel: &mut KernelModel, spec: &Spec) -> ServiceTablePlan {
    let plan = ServiceTablePlan::full(spec, &kernel.read(), NAMESPACE);
    kernel.carry_out(&plan);
    assert_eq!(
        ServiceTablePlan::full(spec, &kernel.read(), NAMESPACE),
        ServiceTablePlan::default()
    );
    plan
}

fn of_random(backends: &[(&str, u16, u16)]) -> Spec {
    let service = service(Scheduler::Random, backends);
    [(key("10.0.9.9", 80), service)].into()
}

#[test]
fn backend_change_needs_few_operations() {
    let mut kernel = KernelModel::new();
    let all: Vec<_> = (1..=50).map(|port| ("10.0.0.2", port, 1)).collect();
    // Additional services occupy both classes, so no chain is added or removed.
    let mut spec: Spec = of_random(&all);
    for (number, count) in [(81, 49), (82, 50)] {
        let other = service(Scheduler::Random, &all[..count]);
        spec.insert(key("10.0.9.9", number), other);
    }
    reconcile(&mut kernel, &spec);
    let mut less = spec.clone();
    let service = less.get_mut(&key("10.0.9.9", 80)).unwrap();
    service.backends.remove(&backend("10.0.0.2", 7));
    // Move the last slot into the free one, switch the class, then remove the last slot.
    let plan = reconcile(&mut kernel, &less);
    assert_eq!(plan.stages.each_ref().map(Vec::len), [1, 1, 1]);
    // Add a last slot, then switch the class.
    let plan = reconcile(&mut kernel, &spec);
    assert_eq!(plan.stages.each_ref().map(Vec::len), [1, 1, 0]);
}

#[test]
fn drained_backends_have_no_slots() {
    let mut kernel = KernelModel::new();
    reconcile(
        &mut kernel,
        &of_random(&[("10.0.0.2", 80, 1), ("10.0.0.3", 80, 0)]),
    );
    let observed = kernel.read();
    let entry = &observed.services[&key("10.0.9.9", 80)];
    assert_eq!(entry.backends, [(0, backend("10.0.0.2", 80))].into());
    reconcile(&mut kernel, &of_random(&[("10.0.0.2", 80, 0)]));
    let observed = kernel.read();
    assert_eq!(
        observed.services[&key("10.0.9.9", 80)].class,
        Some(Class::Empty)
    );
    // The number of unused chains kept is at most the number of services.
    let unused = observed.classes.all().filter(|class| !class.is_permanent());
    assert_eq!(unused.count(), 1);
}

fn class_of(kernel: &KernelModel, key: &ServiceKey) -> Class {
    kernel.read().services[key].class.unwrap()
}

#[test]
fn round_robin_services_keep_own_chains() {
    let mut kernel = KernelModel::new();
    let keys = [80, 81, 82].map(|port| key("10.0.9.9", port));
    let hosts: Vec<_> = (1..=4).map(|port| ("10.0.0.2", port, 1)).collect();
    let of = |count| service(Scheduler::RoundRobin, &hosts[..count]);
    let spec: Spec = keys.map(|key| (key, of(3))).into();
    reconcile(&mut kernel, &spec);
    let classes = keys.map(|key| class_of(&kernel, &key));
    assert_eq!(BTreeSet::from(classes).len(), 3);
    let change = |kernel: &mut KernelModel, index: usize, count| {
        let changes = [(keys[index], Some(of(count)))].into();
        let plan = ServiceTablePlan::partial(&changes, &kernel.read(), NAMESPACE);
        kernel.carry_out(&plan);
        plan.stages.map(|stage| stage.len())
    };
    // Add a slot and a chain, then switch the class.
    assert_eq!(change(&mut kernel, 1, 4), [2, 1, 0]);
    let of_four = class_of(&kernel, &keys[1]);
    // Switch the class, then remove the last slot: the service reuses its previous chain.
    assert_eq!(change(&mut kernel, 1, 3), [0, 1, 1]);
    assert_eq!(class_of(&kernel, &keys[1]), classes[1]);
    // Another service uses the chain that the first one left.
    assert_eq!(change(&mut kernel, 0, 4), [1, 1, 0]);
    assert_eq!(class_of(&kernel, &keys[0]), of_four);
}

#[test]
fn first_turn_differs_by_namespace_and_change() {
    let key = key("10.0.9.9", 80);
    let hosts: Vec<_> = (1..=40).map(|port| ("10.0.0.2", port, 1)).collect();
    let first_turn = |phase, hosts: &[_]| {
        let spec = [(key, service(Scheduler::RoundRobin, hosts))].into();
        let mut kernel = KernelModel::new();
        kernel.carry_out(&ServiceTablePlan::full(
            &spec,
            &kernel.read(),
            Namespace { phase, ..NAMESPACE },
        ));
        class_of(&kernel, &key).first_turn()
    };
    let by_phase = (0..4).map(|quarter| first_turn(quarter << 30, &hosts[..4]));
    assert_eq!(BTreeSet::from_iter(by_phase).len(), 4);
    let by_backends = hosts.windows(3).map(|hosts| first_turn(0, hosts));
    assert_eq!(BTreeSet::from_iter(by_backends).len(), 3);
}

#[test]
fn slots_of_affinity_follow_the_given_order() {
    let mut kernel = KernelModel::new();
    let mut service = service(
        Scheduler::Random,
        &[
            ("10.0.0.2", 80, 1),
            ("10.0.0.3", 80, 1),
            ("10.0.0.4", 80, 0),
        ],
    );
    service.affinity = Some(Affinity {
        order: [3, 4, 9, 2].map(|host| [10, 0, 0, host].into()).into(),
        ..Affinity::new(Duration::from_secs(60))
    });
    reconcile(&mut kernel, &[(key("10.0.9.9", 80), service)].into());
    let wanted = [3, 2, 3, 2].map(|host| backend(&format!("10.0.0.{host}"), 80));
    assert_eq!(kernel.read().services[&key("10.0.9.9", 80)].order(), wanted);
}

#[test]
fn excess_services_use_random_selection() {
    let mut kernel = KernelModel::new();
    let hosts: Vec<_> = (1..=3).map(|port| ("10.0.0.2", port, 1)).collect();
    let of = |count| service(Scheduler::RoundRobin, &hosts[..count]);
    let keys = || (1..=400).map(|port| key("10.0.9.9", port));
    let spec: Spec = keys().map(|key| (key, of(3))).collect();
    reconcile(&mut kernel, &spec);
    let alone = |kernel: &KernelModel| {
        let services = kernel.read().services;
        let classes = services.values().filter_map(|entry| entry.class);
        classes.filter(|class| class.is_exclusive()).count()
    };
    assert_eq!(alone(&kernel), CHAINS_MAX - Class::PERMANENT.len());
    assert!(
        ServiceTablePlan::full(&spec, &kernel.read(), NAMESPACE)
            .stages
            .iter()
            .all(Vec::is_empty)
    );
    // A service that leaves its chain makes room for another one. With a single backend, no service needs its
    // own.
    let changes = [
        (key("10.0.9.9", 1), Some(of(1))),
        (key("10.0.9.9", 400), None),
    ];
    let plan = ServiceTablePlan::partial(&changes.into(), &kernel.read(), NAMESPACE);
    kernel.carry_out(&plan);
    assert_eq!(alone(&kernel), CHAINS_MAX - Class::PERMANENT.len() - 1);
    assert!(!class_of(&kernel, &key("10.0.9.9", 1)).is_exclusive());
    let plan = ServiceTablePlan::full(&spec, &kernel.read(), NAMESPACE);
    kernel.carry_out(&plan);
    assert_eq!(alone(&kernel), CHAINS_MAX - Class::PERMANENT.len());
}

#[test]
fn backend_keeps_its_number() {
    let mut kernel = KernelModel::new();
    let addresses: Vec<_> = (1..=9).map(|host| format!("10.0.0.{host}")).collect();
    let hosts: Vec<_> = addresses
        .iter()
        .map(|address| (address.as_str(), 80, 1))
        .collect();
    let spec = |hosts: &[_]| -> Spec {
        let mut service = service(Scheduler::RoundRobin, hosts);
        service.affinity = Some(Affinity::new(Duration::from_secs(60)));
        [(key("10.0.9.9", 80), service)].into()
    };
    let numbers = |kernel: &KernelModel| -> BTreeMap<Backend, u32> {
        let entry = &kernel.read().services[&key("10.0.9.9", 80)];
        let backends = entry.backends.iter().map(|(number, b)| (*b, *number));
        backends.collect()
    };
    reconcile(&mut kernel, &spec(&hosts));
    let all = numbers(&kernel);
    assert_eq!(all.len(), 9);
    let mut drained = hosts.clone();
    drained[2].2 = 0;
    let mut without = all.clone();
    without.remove(&backend("10.0.0.3", 80));
    reconcile(&mut kernel, &spec(&drained));
    assert_eq!(numbers(&kernel), without);
    reconcile(&mut kernel, &spec(&hosts));
    assert_eq!(numbers(&kernel), all);
    reconcile(&mut kernel, &Spec::new());
    assert_eq!(kernel.read(), ObservedServices::default());
}

#[test]
fn services_share_timeout_objects() {
    let mut kernel = KernelModel::new();
    let spec = |times: [Option<u64>; 2]| -> Spec {
        let of = |(port, time): (u16, Option<u64>)| {
            let mut service = service(Scheduler::Random, &[("10.0.0.2", 80, 1)]);
            service.idle = time.map(Duration::from_secs);
            (key("10.0.9.9", port), service)
        };
        [80, 81].into_iter().zip(times).map(of).collect()
    };
    let idles = |kernel: &KernelModel| -> Vec<String> {
        let idles = kernel.idles.iter();
        idles.map(ToString::to_string).collect()
    };
    reconcile(&mut kernel, &spec([None, None]));
    // Add the object and the element, later only an element.
    let plan = reconcile(&mut kernel, &spec([Some(60), None]));
    assert_eq!(plan.stages.map(|stage| stage.len()), [2, 0, 0]);
    let plan = reconcile(&mut kernel, &spec([Some(60), Some(60)]));
    assert_eq!(plan.stages.map(|stage| stage.len()), [1, 0, 0]);
    assert_eq!(idles(&kernel), ["tcp-60s", "tcp-432000s", "udp-300s"]);
    let plan = reconcile(&mut kernel, &spec([Some(90), None]));
    assert_eq!(plan.stages.map(|stage| stage.len()), [2, 0, 2]);
    assert_eq!(idles(&kernel), ["tcp-90s", "tcp-432000s", "udp-300s"]);
    reconcile(&mut kernel, &spec([None, None]));
    assert_eq!(idles(&kernel), ["tcp-432000s", "udp-300s"]);
}

#[test]
fn change_of_an_address_removes_its_omitted_ports() {
    let mut kernel = KernelModel::new();
    let of = |port| service(Scheduler::Random, &[("10.0.0.2", port, 1)]);
    let [whole, kept, omitted, other] = [
        all_ports("10.0.9.8"),
        key("10.0.9.8", 80),
        key("10.0.9.8", 81),
        key("10.0.9.9", 80),
    ];
    reconcile(
        &mut kernel,
        &[
            (whole, of(0)),
            (kept, of(80)),
            (omitted, of(81)),
            (other, of(80)),
        ]
        .into(),
    );
    let changes = [(whole, Some(of(0))), (kept, Some(of(80)))].into();
    kernel.carry_out(&ServiceTablePlan::partial(
        &changes,
        &kernel.read(),
        NAMESPACE,
    ));
    assert_eq!(
        Vec::from_iter(kernel.read().services.into_keys()),
        [whole, kept, other]
    );
}

#[test]
fn few_unused_chains_are_kept() {
    let mut kernel = KernelModel::new();
    let backends: Vec<_> = (1..=100).map(|port| ("10.0.0.2", port, 1)).collect();
    for count in 1..=100 {
        reconcile(&mut kernel, &of_random(&backends[..count]));
    }
    let all = kernel.read().classes.all().count();
    assert_eq!(all, Class::PERMANENT.len() + 1 + 1);
}

#[test]
fn empty_spec_leaves_nothing() {
    let mut kernel = KernelModel::new();
    reconcile(&mut kernel, &of_random(&[("10.0.0.2", 80, 1)]));
    reconcile(&mut kernel, &Spec::new());
    assert_eq!(kernel.read(), ObservedServices::default());
}

#[test]
fn table_of_another_layout_is_ignored() {
    let mut raw = Raw {
        chains: chains::chains(TABLE),
        maps: TableMap::ALL.map(|map| map.object(TABLE)).to_vec(),
        rules: chains::rules(TABLE),
        elements: TableMap::ALL.map(|map| (map, Vec::new())).into(),
        timeouts: Vec::new(),
    };
    let permanent = Classes::default();
    let permanent = permanent.numbered().map(layout::class_element).collect();
    raw.elements.insert(TableMap::Classes, permanent);
    assert_eq!(
        ObservedServices::read(TABLE, &raw),
        Some(ObservedServices::default())
    );
    let mut ruleless = raw.clone();
    ruleless.rules.pop();
    let mut disordered = raw.clone();
    let last = disordered.rules.len() - 1;
    disordered.rules.swap(last - 2, last - 3);
    let mut mapless = raw.clone();
    mapless.maps.pop();
    let mut chained = raw.clone();
    let class = Class::new(&key("10.0.9.9", 80), Pick::Random, 2);
    chained
        .chains
        .extend(ServiceChain::Class(class).chains(TABLE));
    let mut odd = raw.clone();
    let element = MapElement {
        key: vec![0; 12],
        data: MapData::Value(vec![0; 4]),
    };
    odd.elements
        .insert(TableMap::Services(Family::V4), vec![element]);
    let mut timed = raw.clone();
    let idle: Idle = "tcp-300s".parse().unwrap();
    timed.timeouts.push(idle.object("weft-lb"));
    assert!(ObservedServices::read(TABLE, &timed).is_some());
    timed.timeouts[0].states[0].1 = 299;
    for raw in [
        ruleless,
        disordered,
        mapless,
        chained,
        odd,
        timed,
        Raw::default(),
    ] {
        assert_eq!(ObservedServices::read(TABLE, &raw), None);
    }
}

fn any_key() -> impl Strategy<Value = ServiceKey> {
    let addresses = vec![
        Address::Vip("10.0.9.1".parse().unwrap()),
        Address::Vip("2001:db8::9".parse().unwrap()),
        Address::Local(Family::V4),
        Address::Local(Family::V6),
    ];
    let one = |protocol, number| ServicePorts::One(protocol, port(number));
    let ports = vec![
        ServicePorts::All,
        one(Protocol::Tcp, 1),
        one(Protocol::Tcp, 2),
        one(Protocol::Udp, 1),
    ];
    let key = (prop::sample::select(addresses), prop::sample::select(ports));
    let good = |(address, ports): &(Address, ServicePorts)| {
        *ports != ServicePorts::All || matches!(address, Address::Vip(_))
    };
    key.prop_filter("a service of all ports has an address", good)
        .prop_map(|(address, ports)| ServiceKey { address, ports })
}

type AnyService = (Scheduler, [Option<Duration>; 2], BTreeMap<u8, u16>);

fn any_service() -> impl Strategy<Value = AnyService> {
    let scheduler = prop_oneof![
        3 => Just(Scheduler::RoundRobin),
        3 => Just(Scheduler::WeightedRoundRobin),
        4 => Just(Scheduler::Random),
        3 => Just(Scheduler::SourceHash),
        1 => Just(Scheduler::Maglev(MaglevSize::Small)),
    ];
    let weight = prop_oneof![1 => Just(0u16), 4 => Just(1), 2 => 1u16..10];
    let backends = prop::collection::btree_map(2u8..12, weight, 0..8);
    let time = prop_oneof![2 => Just(None), 1 => (1u64..3).prop_map(Some)];
    let time = time.prop_map(|seconds| seconds.map(Duration::from_secs));
    (scheduler, [time.clone(), time], backends)
}

fn any_spec() -> impl Strategy<Value = Spec> {
    prop::collection::btree_map(any_key(), any_service(), 0..8).prop_map(|services| {
        let build = |(key, (scheduler, [affinity, idle], backends)): (ServiceKey, AnyService)| {
            let prefix = match key.family() {
                Family::V4 => "10.0.0.",
                Family::V6 => "2001:db8::",
            };
            let port = if key.ports == ServicePorts::All {
                0
            } else {
                80
            };
            let backends = backends
                .into_iter()
                .map(|(host, weight)| (backend(&format!("{prefix}{host}"), port), weight))
                .collect();
            let service = VirtualService {
                scheduler,
                affinity: affinity.map(Affinity::new),
                idle,
                backends,
            };
            (key, service)
        };
        services.into_iter().map(build).collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn plans_reach_the_spec_without_gaps(
        specs in prop::collection::vec(any_spec(), 1..5),
    ) {
        let mut kernel = KernelModel::new();
        for spec in &specs {
            reconcile(&mut kernel, spec);
            let observed = kernel.read();
            prop_assert!(observed.services.keys().eq(spec.keys()));
            let classes = observed.services.values().filter_map(|entry| entry.class);
            let mut exclusive: Vec<Class> = classes.filter(|c| c.is_exclusive()).collect();
            let count = exclusive.len();
            exclusive.sort();
            exclusive.dedup();
            prop_assert_eq!(exclusive.len(), count);
            for (key, service) in spec {
                let found: BTreeSet<_> = observed.services[key].backends.values().copied().collect();
                let wanted: BTreeSet<_> = service.active().map(|(backend, _)| backend).collect();
                prop_assert_eq!(found, wanted);
                prop_assert_eq!(&observed.services[key].times, &NAMESPACE.tracking.times(key, service));
            }
        }
    }

    #[test]
    fn interrupted_plan_is_completed(
        before in any_spec(),
        interrupted in any_spec(),
        after in any_spec(),
    ) {
        let mut kernel = KernelModel::new();
        reconcile(&mut kernel, &before);
        let plan = ServiceTablePlan::full(&interrupted, &kernel.read(), NAMESPACE);
        for mut state in kernel.carry_out(&plan) {
            reconcile(&mut state, &after);
            prop_assert!(state.read().services.keys().eq(after.keys()));
        }
    }

    #[test]
    fn cached_state_matches_the_kernel(before in any_spec(), after in any_spec()) {
        let mut kernel = KernelModel::new();
        reconcile(&mut kernel, &before);
        let mut remembered = kernel.read();
        let mut changes: Changes = before.keys().map(|key| (*key, None)).collect();
        changes.extend(after.iter().map(|(key, service)| (*key, Some(service.clone()))));
        let plan = ServiceTablePlan::partial(&changes, &remembered, NAMESPACE);
        prop_assert_eq!(&plan, &ServiceTablePlan::full(&after, &remembered, NAMESPACE));
        for stage in &plan.stages {
            for op in stage {
                remembered.apply(op);
            }
        }
        kernel.carry_out(&plan);
        prop_assert_eq!(remembered, kernel.read());
    }
}
