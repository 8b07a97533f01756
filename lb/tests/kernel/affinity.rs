//! Tests of session affinity.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU32;
use std::sync::Barrier;
use std::time::{Duration, Instant};

use weft_lb::Balancer;
use weft_lb::spec::{
    Affinity, CLIENTS_MAX, MaglevSize, Protocol, Scheduler, ServiceKey, Spec, VirtualService,
};
use weft_netns::nft::{MapData, MapElement, NftBatch, NftSocket};

use super::lab::{
    BACKENDS4, DEADLINE, Lab, TABLE, VIP4, VIP6, all_of, ask, ask_udp, assert_settled, fresh_port,
    service, vip,
};
use super::ns::{add_address, await_release};
use super::upkeep::nft;

crate::cases!(
    affinity_works_with_every_scheduler,
    ports_of_a_group_share_their_clients,
    removed_backend_moves_only_its_clients,
    client_returns_to_undrained_backend,
    new_connections_extend_affinity,
    concurrent_flows_use_one_backend,
    excess_clients_have_no_affinity,
    affinity_survives_the_agent,
);

const PORT: u16 = 8080;
const HOUR: Duration = Duration::from_secs(3600);
const CLIENTS: [&str; 4] = ["10.1.0.1", "10.1.0.2", "10.1.0.3", "10.1.0.4"];
const KEY: fn() -> ServiceKey = || vip(VIP4, Protocol::Udp, 80);

/// Returns a spec with one service over all backends of its address family.
fn sticky(key: ServiceKey, scheduler: Scheduler, affinity: Duration) -> Spec {
    let mut spec = all_of(key, scheduler, PORT);
    for service in spec.values_mut() {
        service.affinity = Some(Affinity::new(affinity));
    }
    spec
}

fn at(address: &str, port: u16) -> SocketAddr {
    SocketAddr::new(address.parse().unwrap(), port)
}

/// Returns the backend of a client's next flow.
fn next(lab: &Lab, client: &str, to: SocketAddr) -> String {
    lab.client.run(|| ask_udp(at(client, fresh_port()), to).0)
}

/// Returns the backend of a client after verifying it with ten flows.
fn backend_of(lab: &Lab, client: &str) -> String {
    let client: IpAddr = client.parse().unwrap();
    let answers = ask(&lab.client, Protocol::Udp, client, at(VIP4, 80), 10);
    assert_eq!(answers.len(), 1, "{answers:?}");
    answers.into_keys().next().unwrap()
}

fn affinity_works_with_every_scheduler() {
    let lab = Lab::serving(Protocol::Udp, PORT);
    let mut balancer = lab.balancer();
    let mut first = None;
    for scheduler in [
        Scheduler::RoundRobin,
        Scheduler::WeightedRoundRobin,
        Scheduler::Random,
        Scheduler::SourceHash,
        Scheduler::Maglev(MaglevSize::Small),
    ] {
        // Forgets the clients' earlier backends.
        balancer.remove().unwrap();
        balancer = lab.balancer();
        balancer.reconcile(&sticky(KEY(), scheduler, HOUR)).unwrap();
        let backends = CLIENTS.map(|client| backend_of(&lab, client));
        assert_eq!(*first.get_or_insert(backends.clone()), backends);
    }
}

/// Adds 60 addresses to the client's namespace.
fn crowd(lab: &Lab) -> Vec<String> {
    let clients: Vec<String> = (100..160).map(|host| format!("10.1.0.{host}")).collect();
    let addresses = clients.iter().map(|client| format!("{client}/24"));
    let addresses: Vec<ipnet::IpNet> = addresses.map(|a| a.parse().unwrap()).collect();
    lab.client.link(|handle| async move {
        for address in addresses {
            add_address(&handle, "eth0", address).await;
        }
    });
    clients
}

fn ports_of_a_group_share_their_clients() {
    let mut lab = Lab::serving(Protocol::Udp, PORT);
    for (index, backend) in BACKENDS4.iter().enumerate() {
        lab.serve(index, Protocol::Udp, backend, 53);
    }
    let clients = crowd(&lab);
    // Two ports of one group, with different targets, and a port of another group.
    let spec = |backends: usize| -> Spec {
        let of = |(port, target, group)| {
            let mut service = service(
                Scheduler::RoundRobin,
                target,
                BACKENDS4[..backends].iter().map(|b| (*b, 1)),
            );
            service.affinity = Some(Affinity {
                group: NonZeroU32::new(group),
                ..Affinity::new(HOUR)
            });
            (vip(VIP4, Protocol::Udp, port), service)
        };
        [(80, PORT, 7), (81, 53, 7), (82, PORT, 8)].map(of).into()
    };
    let hosts = |port| {
        let host = |client: &String| {
            next(&lab, client, at(VIP4, port))
                .parse::<SocketAddr>()
                .unwrap()
                .ip()
        };
        Vec::from_iter(clients.iter().map(host))
    };
    let mut balancer = lab.balancer();
    balancer.reconcile(&spec(2)).unwrap();
    let first = hosts(80);
    assert_eq!(BTreeSet::from_iter(&first).len(), 2);
    assert_ne!(hosts(82), first);
    // The hash alone would now give other backends.
    balancer.reconcile(&spec(3)).unwrap();
    assert_eq!(hosts(81), first);
    assert_settled(balancer.reconcile(&spec(3)).unwrap());
    let list = nft(&lab.client, &["list", "ruleset"]);
    assert!(list.contains("keep-vip4-3600s-7"), "{list}");
}

/// Returns the spec with a changed weight for the named backend.
fn weighed(spec: &Spec, name: &str, weight: Option<u16>) -> Spec {
    let mut spec = spec.clone();
    let VirtualService { backends, .. } = spec.get_mut(&KEY()).unwrap();
    let found = backends.keys().find(|backend| backend.to_string() == name);
    let found = *found.unwrap();
    match weight {
        Some(weight) => backends.insert(found, weight),
        None => backends.remove(&found),
    };
    spec
}

fn removed_backend_moves_only_its_clients() {
    let lab = Lab::serving(Protocol::Udp, PORT);
    let mut balancer = lab.balancer();
    // Removed, and drained.
    for weight in [None, Some(0)] {
        let spec = sticky(KEY(), Scheduler::RoundRobin, HOUR);
        balancer.reconcile(&spec).unwrap();
        let before = CLIENTS.map(|client| backend_of(&lab, client));
        let less = weighed(&spec, &before[0], weight);
        balancer.reconcile(&less).unwrap();
        let after = CLIENTS.map(|client| backend_of(&lab, client));
        for client in 0..4 {
            assert_eq!(
                before[client] == before[0],
                before[client] != after[client],
                "{after:?}"
            );
        }
        // An added backend attracts no existing client, not even its former ones.
        balancer.reconcile(&spec).unwrap();
        assert_eq!(CLIENTS.map(|client| backend_of(&lab, client)), after);
        balancer.remove().unwrap();
        balancer = lab.balancer();
    }
}

fn client_returns_to_undrained_backend() {
    let lab = Lab::serving(Protocol::Udp, PORT);
    let mut balancer = lab.balancer();
    let spec = sticky(KEY(), Scheduler::Random, HOUR);
    balancer.reconcile(&spec).unwrap();
    let before = CLIENTS.map(|client| backend_of(&lab, client));
    for name in &before {
        balancer.reconcile(&weighed(&spec, name, Some(0))).unwrap();
    }
    balancer.reconcile(&spec).unwrap();
    assert_eq!(CLIENTS.map(|client| backend_of(&lab, client)), before);
}

fn new_connections_extend_affinity() {
    let lab = Lab::serving(Protocol::Udp, PORT);
    let affinity = Duration::from_secs(2);
    let mut balancer = lab.balancer();
    let spec = sticky(KEY(), Scheduler::RoundRobin, affinity);
    balancer.reconcile(&spec).unwrap();
    // Moves the client away from the backend that its hash selects.
    let hashed = next(&lab, CLIENTS[0], at(VIP4, 80));
    let displace = |balancer: &mut Balancer| {
        balancer
            .reconcile(&weighed(&spec, &hashed, Some(0)))
            .unwrap();
        next(&lab, CLIENTS[0], at(VIP4, 80));
        balancer.reconcile(&spec).unwrap();
    };
    displace(&mut balancer);
    let ask = || {
        let before = Instant::now();
        (before, next(&lab, CLIENTS[0], at(VIP4, 80)))
    };
    let start = Instant::now();
    let mut since = ask().0;
    let mut last = since;
    while since.elapsed() < 3 * affinity {
        assert!(start.elapsed() < 3 * DEADLINE, "flows come too slowly");
        std::thread::sleep(affinity / 10);
        let (asked, next) = ask();
        if last.elapsed() < affinity {
            assert_ne!(next, hashed, "{:?} after the one before", last.elapsed());
        } else {
            // The machine was busy and delayed the requests.
            displace(&mut balancer);
            since = asked;
        }
        last = asked;
    }
    std::thread::sleep(affinity + affinity / 4);
    assert_eq!(ask().1, hashed);
}

fn concurrent_flows_use_one_backend() {
    let lab = Lab::serving(Protocol::Udp, PORT);
    lab.balancer()
        .reconcile(&sticky(KEY(), Scheduler::Random, HOUR))
        .unwrap();
    let clients = crowd(&lab);
    let together = Barrier::new(4);
    let answers: Vec<Vec<String>> = std::thread::scope(|scope| {
        let work = || {
            let ask = |client: &String| {
                together.wait();
                next(&lab, client, at(VIP4, 80))
            };
            clients.iter().map(ask).collect()
        };
        let threads: Vec<_> = (0..4).map(|_| scope.spawn(work)).collect();
        threads.into_iter().map(|t| t.join().unwrap()).collect()
    });
    for (index, client) in clients.iter().enumerate() {
        let of_one = answers.iter().map(|answers| &answers[index]);
        let of_one: Vec<&String> = of_one.collect();
        assert!(
            of_one.iter().all(|b| *b == of_one[0]),
            "{client}: {of_one:?}"
        );
    }
    let mut all = answers.concat();
    all.sort();
    all.dedup();
    assert_eq!(all.len(), 3);
}

fn excess_clients_have_no_affinity() {
    let lab = Lab::serving(Protocol::Udp, PORT);
    let spec = sticky(KEY(), Scheduler::RoundRobin, HOUR);
    let mut balancer = lab.balancer();
    balancer.reconcile(&spec).unwrap();
    let early = backend_of(&lab, CLIENTS[0]);
    drop(balancer);
    await_release(&lab.client, TABLE);
    // Fills the map with clients of another service. The table has no owner now.
    let element = |client: u32| {
        let service = [10, 9, 9, 9];
        MapElement {
            key: [&client.to_be_bytes()[..], &service].concat(),
            data: MapData::Value(vec![0; 4]),
        }
    };
    let elements: Vec<_> = (1..CLIENTS_MAX).map(element).collect();
    let mut foreign = NftSocket::open_in(&lab.client.0).unwrap();
    let mut batch = NftBatch::new();
    batch.add_map_elements(TABLE, "clients4", &elements);
    foreign.commit(batch).unwrap();
    assert_settled(lab.balancer().reconcile(&spec).unwrap());
    assert_eq!(backend_of(&lab, CLIENTS[0]), early);
    // A late client still has the backend of its hash, but nothing keeps it with another.
    let hashed = backend_of(&lab, CLIENTS[1]);
    await_release(&lab.client, TABLE);
    let mut balancer = lab.balancer();
    balancer
        .reconcile(&weighed(&spec, &hashed, Some(0)))
        .unwrap();
    assert_ne!(backend_of(&lab, CLIENTS[1]), hashed);
    balancer.reconcile(&spec).unwrap();
    assert_eq!(backend_of(&lab, CLIENTS[1]), hashed);
}

fn affinity_survives_the_agent() {
    let lab = Lab::serving(Protocol::Udp, PORT);
    let mut spec = sticky(KEY(), Scheduler::Random, HOUR);
    spec.extend(sticky(
        vip(VIP6, Protocol::Udp, 80),
        Scheduler::Random,
        HOUR,
    ));
    let mut balancer = lab.balancer();
    balancer.reconcile(&spec).unwrap();
    let before = CLIENTS.map(|client| backend_of(&lab, client));
    drop(balancer);
    await_release(&lab.client, TABLE);
    assert_eq!(CLIENTS.map(|client| backend_of(&lab, client)), before);
    let mut balancer = lab.balancer();
    assert_settled(balancer.reconcile(&spec).unwrap());
    assert_eq!(CLIENTS.map(|client| backend_of(&lab, client)), before);
    let list = nft(&lab.client, &["list", "ruleset"]);
    for line in [
        "jump keep-vip4-3600s",
        "update @clients4",
        "delete @clients6",
    ] {
        assert!(list.contains(line), "no `{line}` in:\n{list}");
    }
    // Without affinity, only expiring elements remain.
    let plain = all_of(KEY(), Scheduler::Random, PORT);
    balancer.reconcile(&plain).unwrap();
    balancer.reconcile(&Spec::new()).unwrap();
    assert!(!nft(&lab.client, &["list", "ruleset"]).contains("3600s"));
}
