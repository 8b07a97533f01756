//! Tests of the table's maintenance.

use std::time::{Duration, Instant};

use weft_lb::spec::{Changes, Protocol, Scheduler, ServiceKey, Spec, SpecError, VirtualService};
use weft_lb::{Balancer, BalancerError};
use weft_netns::nft::{Chain, NftBatch, NftSocket, Table, TableError, TableFlags};

use super::lab::{
    BACKENDS4, CLIENT4, Lab, TABLE, VIP4, address_of, all_of, ask, assert_settled, backend,
    balancer, service, vip,
};
use super::ns::{Ns, await_release};

crate::cases!(
    backend_change_needs_few_operations,
    two_thousand_services_change_in_place,
    ten_thousand_services_change_in_place,
    round_robin_services_change_in_place,
    table_survives_its_agent,
    foreign_flush_skips_the_table,
    damaged_table_is_recreated,
    ensure_repairs_any_change,
    second_agent_is_rejected,
    first_of_many_errors_is_reported,
    namespaces_are_independent,
    bad_input_changes_nothing,
    removal_leaves_nothing,
);

const PORT: u16 = 8080;

fn key(number: usize) -> ServiceKey {
    let (high, low) = (number / 250, number % 250 + 1);
    vip(&format!("10.9.{high}.{low}"), Protocol::Tcp, 80)
}

/// Returns services with this number of backends each.
fn many(services: usize, backends: u16) -> Spec {
    let backends = (1..=backends).map(|host| (backend(&format!("10.1.1.{host}"), PORT), 1));
    let service = VirtualService {
        scheduler: Scheduler::Random,
        affinity: None,
        idle: None,
        backends: backends.collect(),
    };
    (0..services)
        .map(|number| (key(number), service.clone()))
        .collect()
}

/// Returns a change of one service to backends `1..=count`.
fn resized(number: usize, count: u16) -> Changes {
    let service = many(1, count).remove(&key(0));
    [(key(number), service)].into()
}

fn backend_change_needs_few_operations() {
    let ns = Ns::new();
    let mut balancer = balancer(&ns);
    let mut spec = many(20, 3);
    spec.extend(many(1, 4).into_values().map(|service| (key(99), service)));
    let report = balancer.reconcile(&spec).unwrap();
    // Two classes, each service and each slot, and two usual timeouts with an element for each family.
    assert_eq!(report.ops, 2 + 21 + 20 * 3 + 4 + 2 * 3);
    assert!(report.created && report.exclusive);
    assert_eq!((report.services, report.transactions), (21, 1));
    assert_settled(balancer.reconcile(&spec).unwrap());

    // Add a slot, then switch the class.
    let report = balancer.change(&resized(0, 4)).unwrap();
    assert_eq!((report.ops, report.transactions), (2, 2));
    // Switch the class, then remove the last slot.
    let report = balancer.change(&resized(0, 3)).unwrap();
    assert_eq!((report.ops, report.transactions), (2, 2));
    // Move the last slot into the first, switch the class, then remove the last slot. The unused chain is
    // kept for reuse.
    let mut changes = resized(99, 4);
    let service = changes.get_mut(&key(99)).unwrap().as_mut().unwrap();
    service.backends.remove(&backend("10.1.1.1", PORT));
    let report = balancer.change(&changes).unwrap();
    assert_eq!((report.ops, report.transactions), (3, 3));
    let report = balancer.change(&[(key(5), None)].into()).unwrap();
    assert_eq!((report.ops, report.services), (4, 20));
    assert_settled(balancer.change(&changes).unwrap());
}

fn median(mut times: Vec<Duration>) -> (Duration, Duration) {
    times.sort();
    (times[times.len() / 2], times[times.len() * 99 / 100])
}

fn two_thousand_services_change_in_place() {
    load_and_change(2000, Scheduler::Random);
}

fn ten_thousand_services_change_in_place() {
    load_and_change(10_000, Scheduler::Random);
}

/// Each service has its own chain.
fn round_robin_services_change_in_place() {
    load_and_change(10_000, Scheduler::RoundRobin);
}

fn load_and_change(services: usize, scheduler: Scheduler) {
    let ns = Ns::new();
    let mut spec = many(services, 2);
    for service in spec.values_mut() {
        service.scheduler = scheduler;
    }
    let resized = |number, count| {
        let mut changes = resized(number, count);
        changes
            .values_mut()
            .flatten()
            .for_each(|s| s.scheduler = scheduler);
        changes
    };
    let mut balancer = balancer(&ns);
    let start = Instant::now();
    let report = balancer.reconcile(&spec).unwrap();
    let load = start.elapsed();
    assert_eq!((report.services, report.created), (services, true));
    let start = Instant::now();
    assert_settled(balancer.reconcile(&spec).unwrap());
    let read = start.elapsed();
    let start = Instant::now();
    assert_settled(balancer.ensure(&spec).unwrap());
    let ensured = start.elapsed();
    // A service with three backends keeps the class alive that the others enter and leave. A second one
    // ensures a spare chain for round robin as well.
    balancer.change(&resized(services - 1, 3)).unwrap();
    balancer.change(&resized(services - 2, 3)).unwrap();
    balancer.change(&resized(services - 2, 2)).unwrap();
    let mut timed = |changes: &Changes, transactions| {
        let start = Instant::now();
        let report = balancer.change(changes).unwrap();
        assert_eq!((report.ops, report.transactions), (2, transactions));
        start.elapsed()
    };
    let mut times = Vec::new();
    for number in 0..200 {
        times.push(timed(&resized(number, 3), 2));
        times.push(timed(&resized(number, 2), 2));
    }
    let (p50, p99) = median(times);
    println!(
        "{services} services ({scheduler:?}): loaded in {load:?} ({} transactions), read back in {read:?}, \
         ensured in {ensured:?}, one backend more or less in {p50:?} (p50), {p99:?} (p99)",
        report.transactions
    );
}

fn table_survives_its_agent() {
    let lab = Lab::serving(Protocol::Tcp, PORT);
    let key = vip(VIP4, Protocol::Tcp, 80);
    let spec = all_of(key, Scheduler::Random, PORT);
    let mut first = lab.balancer();
    first.reconcile(&spec).unwrap();
    let mut connection = lab.connect(&key);
    drop(first);
    await_release(&lab.client, TABLE);
    connection.echo("nobody owns the table");
    assert_eq!(lab.ask(&key, 60).len(), 3);
    let mut next = lab.balancer();
    let report = next.reconcile(&spec).unwrap();
    assert_settled(report);
    assert!(report.exclusive && report.transactions == 1, "{report:?}");
    connection.echo("the next one does");
    drop(next);
    await_release(&lab.client, TABLE);
    // Only differences are changed.
    let less = service(Scheduler::Random, PORT, [(BACKENDS4[1], 1)]);
    let report = lab.balancer().reconcile(&[(key, less)].into()).unwrap();
    assert!(!report.created);
    assert_eq!(lab.ask(&key, 20).len(), 1);
}

pub(super) fn nft(ns: &Ns, arguments: &[&str]) -> String {
    let mut command = weft_test_netns::tools::command("nft");
    let output = ns.run(|| command.args(arguments).output()).expect("nft");
    // It reports a rule that it cannot print, but still succeeds.
    let complains = String::from_utf8_lossy(&output.stderr).contains("Error");
    assert!(
        output.status.success() && !complains,
        "nft {arguments:?}: {output:?}"
    );
    String::from_utf8(output.stdout).unwrap()
}

fn foreign_flush_skips_the_table() {
    let lab = Lab::serving(Protocol::Tcp, PORT);
    let key = vip(VIP4, Protocol::Tcp, 80);
    let spec = all_of(key, Scheduler::Random, PORT);
    let mut balancer = lab.balancer();
    balancer.reconcile(&spec).unwrap();
    nft(&lab.client, &["add", "table", "inet", "another"]);
    nft(&lab.client, &["flush", "ruleset"]);
    assert_eq!(lab.ask(&key, 60).len(), 3);
    assert_settled(
        balancer
            .change(&[(key, spec.get(&key).cloned())].into())
            .unwrap(),
    );
    assert_settled(balancer.reconcile(&spec).unwrap());
    let list = nft(&lab.client, &["list", "ruleset"]);
    assert!(!list.contains("another"));
    for line in [
        // Depending on its version, nft shows the priority as a name or as a number.
        "type nat hook output priority",
        "jump services",
        "10.1.0.200 . tcp . 80 : ",
        "numgen random mod 3",
        "reject",
    ] {
        assert!(list.contains(line), "no `{line}` in:\n{list}");
    }
}

fn damaged_table_is_recreated() {
    let lab = Lab::serving(Protocol::Tcp, PORT);
    let key = vip(VIP4, Protocol::Tcp, 80);
    let spec = all_of(key, Scheduler::Random, PORT);
    let table = Table {
        name: TABLE.to_owned(),
        flags: TableFlags::PERSISTENT,
        owner: None,
    };
    for spoil in [
        (|_: &mut NftBatch, _: &Table| {}) as fn(&mut NftBatch, &Table),
        |batch, table| batch.add_table(table),
        |batch, table| {
            batch.add_table(table);
            let (table, name) = (table.name.clone(), "foreign".to_owned());
            batch.add_chain(&Chain::new(&table, name));
        },
    ] {
        lab.balancer().reconcile(&spec).unwrap();
        await_release(&lab.client, TABLE);
        let mut foreign = NftSocket::open_in(&lab.client.0).unwrap();
        let mut batch = NftBatch::new();
        batch.delete_table(TABLE);
        spoil(&mut batch, &table);
        foreign.commit(batch).unwrap();
        let report = lab.balancer().reconcile(&spec).unwrap();
        assert!(report.created, "{report:?}");
        assert_eq!(lab.ask(&key, 60).len(), 3);
        await_release(&lab.client, TABLE);
    }
}

fn ensure_repairs_any_change() {
    let ns = Ns::new();
    let mut balancer = balancer(&ns);
    assert!(balancer.ensure(&many(3, 2)).unwrap().created);
    assert_settled(balancer.ensure(&many(3, 2)).unwrap());
    assert_eq!(balancer.ensure(&many(2, 2)).unwrap().services, 2);
    balancer.change(&resized(0, 1)).unwrap();
    // Deliberate changes are reverted as well.
    assert!(balancer.ensure(&many(2, 2)).unwrap().ops > 0);
    assert_settled(balancer.reconcile(&many(2, 2)).unwrap());
    drop(balancer);
    await_release(&ns, TABLE);
    let mut foreign = NftSocket::open_in(&ns.0).unwrap();
    let mut batch = NftBatch::new();
    batch.delete_table(TABLE);
    foreign.commit(batch).unwrap();
    let mut next = super::lab::balancer(&ns);
    assert!(next.ensure(&many(2, 2)).unwrap().created);
}

fn first_of_many_errors_is_reported() {
    let ns = Ns::new();
    let mut socket = NftSocket::open_in(&ns.0).unwrap();
    let mut batch = NftBatch::new();
    // The receive buffer only holds some of the responses.
    for number in 0..20_000 {
        batch.delete_table(&format!("missing-{number}"));
    }
    let error = socket.commit(batch).unwrap_err().to_string();
    assert!(error.contains("delete table missing-0"), "{error}");
    assert_eq!(socket.table("missing-0").unwrap(), None);
}

fn second_agent_is_rejected() {
    let ns = Ns::new();
    let mut first = balancer(&ns);
    first.reconcile(&many(1, 1)).unwrap();
    let error = balancer(&ns).reconcile(&Spec::new()).unwrap_err();
    assert!(
        matches!(&error, BalancerError::Table(TableError::Owned { table, .. }) if table == TABLE),
        "{error}"
    );
    assert_settled(first.reconcile(&many(1, 1)).unwrap());
}

fn namespaces_are_independent() {
    let labs = [
        Lab::serving(Protocol::Udp, PORT),
        Lab::serving(Protocol::Udp, PORT),
    ];
    let key = vip(VIP4, Protocol::Udp, 80);
    let mut balancers = labs.each_ref().map(Lab::balancer);
    for (balancer, only) in balancers.iter_mut().zip(BACKENDS4) {
        let spec = [(key, service(Scheduler::Random, PORT, [(only, 1)]))].into();
        balancer.reconcile(&spec).unwrap();
    }
    for (lab, only) in labs.iter().zip(BACKENDS4) {
        let client = CLIENT4.parse().unwrap();
        let answers = ask(&lab.client, Protocol::Udp, client, address_of(&key), 20);
        assert_eq!(answers, [(backend(only, PORT).to_string(), 20)].into());
    }
    let [first, mut second] = balancers;
    first.remove().unwrap();
    assert_settled(second.change(&Changes::new()).unwrap());
    assert_eq!(labs[1].ask(&key, 5).len(), 1);
}

fn bad_input_changes_nothing() {
    let ns = Ns::new();
    let mut balancer = balancer(&ns);
    balancer.reconcile(&many(2, 2)).unwrap();
    let mut spec = many(3, 2);
    spec.insert(vip("224.0.0.1", Protocol::Tcp, 80), spec[&key(0)].clone());
    let error = balancer.reconcile(&spec).unwrap_err();
    assert!(
        matches!(error, BalancerError::Spec(SpecError::BadAddress { .. })),
        "{error}"
    );
    let changes = spec.into_iter().map(|(key, service)| (key, Some(service)));
    assert!(balancer.change(&changes.collect()).is_err());
    assert_settled(balancer.reconcile(&many(2, 2)).unwrap());
    for name in ["other", "weft lb", &"weft".repeat(9)] {
        let error = Balancer::open(&ns.0, name).unwrap_err();
        assert!(matches!(
            error,
            BalancerError::Table(TableError::BadName { .. })
        ));
    }
}

fn removal_leaves_nothing() {
    let ns = Ns::new();
    let mut first = balancer(&ns);
    first.reconcile(&many(2, 2)).unwrap();
    first.remove().unwrap();
    assert_eq!(
        NftSocket::open_in(&ns.0).unwrap().table(TABLE).unwrap(),
        None
    );
    balancer(&ns).remove().unwrap();
}
