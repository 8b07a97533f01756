//! Tests of the traffic statistics of backends.

use std::net::SocketAddr;
use std::num::NonZeroU16;

use weft_lb::spec::{Protocol, Scheduler};
use weft_lb::stats::{NamespaceTotals, Stats, StatsError, StatsSpec, TrafficCounts};

use super::lab::{
    BACKENDS4, BACKENDS6, Connection, DEADLINE, Lab, VIP4, VIP6, all_of, fresh_port, vip,
};
use super::ns::{Ns, await_release};

crate::cases!(
    connection_counts_match_backends,
    outgoing_connections_are_not_counted,
    unanswered_flow_counts_once,
    gateway_traffic_is_counted_by_port,
    gateway_reaches_container_address,
    counters_survive_their_agent,
    invalid_counter_spec_is_rejected,
    counter_removal_leaves_nothing,
);

const TABLE: &str = "weft-stats";
const PORT: u16 = 8080;
/// Minimum size of the IPv4 and TCP headers.
const HEADERS: u64 = 40;

fn spec(addresses: &[&str]) -> StatsSpec {
    StatsSpec {
        addresses: addresses.iter().map(|a| a.parse().unwrap()).collect(),
        leg: "wfgw".to_owned(),
        leg_mark: 0x700,
        ports: [(Protocol::Tcp, NonZeroU16::new(PORT).unwrap())].into(),
        ..StatsSpec::default()
    }
}

fn counting(ns: &Ns, spec: &StatsSpec) -> Stats {
    let mut stats = Stats::open(&ns.0, TABLE).unwrap();
    stats.reconcile(spec).unwrap();
    stats
}

fn totals(stats: &mut Stats) -> NamespaceTotals {
    stats.read().unwrap().expect("a table")
}

fn of(stats: &mut Stats, address: &str) -> TrafficCounts {
    totals(stats).addresses[&address.parse().unwrap()]
}

fn connection_counts_match_backends() {
    for (address, backends) in [(VIP4, BACKENDS4), (VIP6, BACKENDS6)] {
        connections_are_counted(address, backends);
    }
}

fn connections_are_counted(address: &str, backends: [&str; 3]) {
    let lab = Lab::serving(Protocol::Tcp, PORT);
    let mut balancer = lab.balancer();
    let key = vip(address, Protocol::Tcp, 80);
    let name = |address: &str| SocketAddr::new(address.parse().unwrap(), PORT).to_string();
    balancer
        .reconcile(&all_of(key, Scheduler::Random, PORT))
        .unwrap();
    let mut counted: Vec<Stats> = { lab.backends.iter().zip(backends) }
        .map(|(ns, address)| counting(ns, &spec(&[address])))
        .collect();
    let answers = lab.ask(&key, 60);
    for (stats, address) in counted.iter_mut().zip(backends) {
        let counts = of(stats, address);
        let taken = answers.get(&name(address)).copied();
        assert_eq!(counts.connections, taken.unwrap_or(0) as u64, "{answers:?}");
        // At least one packet to open each connection, and one to close it.
        assert!(counts.packets_in >= 2 * counts.connections, "{counts:?}");
        assert!(counts.bytes_in >= HEADERS * counts.packets_in, "{counts:?}");
        assert!(
            counts.bytes_out >= HEADERS * counts.packets_out,
            "{counts:?}"
        );
    }
    // The counters include the payload in both directions.
    let mut connection = lab.connect(&key);
    let chosen = backends
        .iter()
        .position(|address| connection.backend == name(address))
        .unwrap();
    let (stats, address) = (&mut counted[chosen], backends[chosen]);
    let before = of(stats, address);
    let text = "x".repeat(100_000);
    connection.echo(&text);
    let after = of(stats, address);
    assert_eq!(after.connections, before.connections);
    assert!(after.bytes_in - before.bytes_in >= 100_000, "{after:?}");
    assert!(after.bytes_out - before.bytes_out >= 100_000, "{after:?}");
}

fn outgoing_connections_are_not_counted() {
    let lab = Lab::serving(Protocol::Tcp, PORT);
    let address = BACKENDS4[0];
    let mut stats = counting(&lab.backends[0], &spec(&[address]));
    for to in [address, BACKENDS4[1]] {
        let to = SocketAddr::new(to.parse().unwrap(), PORT);
        lab.backends[0].run(|| Connection::open(to).expect("a connection").echo("hello"));
    }
    assert_eq!(of(&mut stats, address), TrafficCounts::default());
    // Connections from another container count.
    let to = SocketAddr::new(address.parse().unwrap(), PORT);
    lab.backends[1].run(|| Connection::open(to).expect("a connection").echo("hello"));
    assert_eq!(of(&mut stats, address).connections, 1);
}

fn unanswered_flow_counts_once() {
    let lab = Lab::new();
    let address = BACKENDS4[0];
    let mut stats = counting(&lab.backends[0], &spec(&[address]));
    let at = SocketAddr::new(address.parse().unwrap(), PORT);
    let silent = lab.backends[0].udp(at);
    silent.set_read_timeout(Some(DEADLINE)).unwrap();
    let from = format!("10.1.0.1:{}", fresh_port());
    let socket = lab.client.udp(from);
    for _ in 0..5 {
        socket.send_to(b"hello", at).unwrap();
        silent.recv_from(&mut [0; 9]).expect("a datagram");
    }
    let counts = TrafficCounts {
        connections: 1,
        packets_in: 5,
        // IPv4 and UDP headers.
        bytes_in: 5 * (20 + 8 + 5),
        ..TrafficCounts::default()
    };
    assert_eq!(of(&mut stats, address), counts);
    // Counted as one connection in either case.
    let (_, peer) = {
        socket.send_to(b"hello", at).unwrap();
        silent.recv_from(&mut [0; 9]).expect("a datagram")
    };
    silent.send_to(b"bye", peer).unwrap();
    let counts = TrafficCounts {
        packets_in: 6,
        bytes_in: 6 * (20 + 8 + 5),
        packets_out: 1,
        bytes_out: 20 + 8 + 3,
        ..counts
    };
    assert_eq!(of(&mut stats, address), counts);
}

fn gateway_traffic_is_counted_by_port() {
    let mut lab = Lab::serving(Protocol::Tcp, PORT);
    lab.serve(0, Protocol::Tcp, BACKENDS4[0], PORT + 1);
    let spec = StatsSpec {
        leg: "eth1".to_owned(),
        leg_mark: 0x700,
        ..spec(&[BACKENDS4[0]])
    };
    let mut stats = counting(&lab.backends[0], &spec);
    let ask = |address: &str, port: u16| {
        let to = SocketAddr::new(address.parse().unwrap(), port);
        (lab.client).run(|| Connection::open(to).expect("a connection").echo("hello"));
    };
    ask(BACKENDS4[0], PORT);
    ask(BACKENDS6[0], PORT);
    // This port is not published.
    ask(BACKENDS4[0], PORT + 1);
    let totals = totals(&mut stats);
    let counts: Vec<TrafficCounts> = totals.ports.into_values().collect();
    assert_eq!(counts[0].connections, 2, "{counts:?}");
    assert!(
        counts[0].packets_in > 4 && counts[0].packets_out > 4,
        "{counts:?}"
    );
    assert_eq!(counts.len(), 1);
    let of_address = totals.addresses.into_values().next();
    assert_eq!(of_address, Some(TrafficCounts::default()));
}

fn gateway_reaches_container_address() {
    const LEG4: &str = "10.1.0.77";
    let mut lab = Lab::serving(Protocol::Tcp, PORT);
    let ns = &lab.backends[0];
    let add = ["address", "add", "10.1.0.77/24", "dev", "eth1"];
    let mut command = weft_test_netns::tools::command("ip");
    let added = ns.run(|| command.args(add).status());
    assert!(added.expect("ip").success());
    let to = SocketAddr::new(LEG4.parse().unwrap(), PORT);
    let answering = |lab: &Lab| (lab.client).run(|| Some(Connection::open(to).ok()?.backend));
    assert_eq!(answering(&lab), None);
    let spec = StatsSpec {
        leg: "eth1".to_owned(),
        ..spec(&[BACKENDS4[0]])
    };
    let mut stats = counting(ns, &spec);
    assert_eq!(answering(&lab), Some(format!("{}:{PORT}", BACKENDS4[0])));
    let counts = totals(&mut stats).ports.into_values().next();
    assert_eq!(counts.map(|counts| counts.connections), Some(1));
    // A server at the leg's address takes precedence.
    lab.serve(0, Protocol::Tcp, LEG4, PORT);
    assert_eq!(answering(&lab), Some(to.to_string()));
}

fn counters_survive_their_agent() {
    let lab = Lab::serving(Protocol::Tcp, PORT);
    let (ns, address) = (&lab.backends[0], BACKENDS4[0]);
    let to = SocketAddr::new(address.parse().unwrap(), PORT);
    let ask = || (lab.client).run(|| drop(Connection::open(to).expect("a connection")));
    let first = counting(ns, &spec(&[address]));
    ask();
    drop(first);
    await_release(ns, TABLE);
    // No agent is running.
    ask();
    let mut stats = Stats::open(&ns.0, TABLE).unwrap();
    assert_eq!(stats.reconcile(&spec(&[address])).unwrap(), 0);
    assert_eq!(of(&mut stats, address).connections, 2);
    // Add a backend, and remove it again.
    assert_eq!(stats.reconcile(&spec(&[address, "10.1.0.99"])).unwrap(), 3);
    ask();
    assert_eq!(stats.reconcile(&spec(&[address])).unwrap(), 3);
    assert_eq!(of(&mut stats, address).connections, 3);
    // Other processes.
    let nft = |arguments: &[&str]| {
        let mut command = weft_test_netns::tools::command("nft");
        ns.run(|| command.args(arguments).output().expect("nft"))
    };
    assert!(nft(&["flush", "ruleset"]).status.success());
    let listed = nft(&["list", "table", "inet", TABLE]);
    let listed = String::from_utf8_lossy(&listed.stdout).into_owned();
    for part in [
        "ct direction original iif != \"lo\"",
        "iifname \"wfgw\" goto port-taken",
        " @received ",
        " @sent6\n",
        "meta l4proto . th sport @port-sent",
        "10.1.0.11 counter packets 3",
    ] {
        assert!(listed.contains(part), "{part} is not in\n{listed}");
    }
    assert!(!nft(&["delete", "table", "inet", TABLE]).status.success());
    ask();
    assert_eq!(of(&mut stats, address).connections, 4);
}

fn invalid_counter_spec_is_rejected() {
    let ns = Ns::new();
    let error = Stats::open(&ns.0, "filter").unwrap_err();
    assert!(
        error.to_string().contains("must start with `weft`"),
        "{error}"
    );
    let mut stats = counting(&ns, &spec(&["10.1.0.11"]));
    for leg in ["", "a-name-that-is-too-long"] {
        let bad = StatsSpec {
            leg: leg.to_owned(),
            leg_mark: 0x700,
            ..spec(&["10.1.0.12"])
        };
        let error = stats.reconcile(&bad).unwrap_err();
        assert!(matches!(error, StatsError::Spec(_)), "{error}");
    }
    assert_eq!(totals(&mut stats).addresses.len(), 1);
    let mut other = Stats::open(&ns.0, TABLE).unwrap();
    let error = other.reconcile(&spec(&["10.1.0.12"])).unwrap_err();
    assert!(
        error.to_string().contains("another running process"),
        "{error}"
    );
    // Any process may read the counters.
    assert_eq!(totals(&mut other).addresses.len(), 1);
}

fn counter_removal_leaves_nothing() {
    let ns = Ns::new();
    let stats = counting(&ns, &spec(&["10.1.0.11"]));
    stats.remove().unwrap();
    let mut stats = Stats::open(&ns.0, TABLE).unwrap();
    assert_eq!(stats.read().unwrap(), None);
    stats.remove().unwrap();
}
