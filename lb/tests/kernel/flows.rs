//! Tests of flows whose backend was removed.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{ErrorKind, Read};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use weft_lb::flows::{FlowCounts, Flows, Removal};
use weft_lb::spec::{Backend, Protocol, Scheduler, ServiceKey, Spec};
use weft_netns::conntrack::{Conntrack, Match};

use super::address::{ping, raw};
use super::lab::{
    BACKENDS4, BACKENDS6, CLIENT4, CLIENT6, Connection, DEADLINE, Lab, TABLE, VIP4, VIP6,
    address_of, all_of, all_ports, backend, counter, fresh_port, service, vip,
};
use super::ns::await_release;
use super::upkeep::nft;

crate::cases!(
    deleted_udp_flow_changes_backend,
    flows_of_a_port_range_are_deleted,
    busy_udp_sender_reaches_a_new_service,
    deleted_connection_is_reset,
    client_is_reset_although_its_backend_remains,
    last_backend_loss_resets_connections,
    deleted_ping_flow_changes_backend,
    unrelated_flows_are_kept,
    old_kernel_deletes_flows_one_by_one,
    flows_are_counted_by_service_and_backend,
);

const PORT: u16 = 8080;

fn flows(lab: &Lab) -> Flows {
    Flows::open(&lab.client.0).unwrap()
}

/// Returns the spec without a backend, and the backend.
fn without(spec: &Spec, name: &str) -> (Spec, Backend) {
    let (mut spec, mut gone) = (spec.clone(), None);
    for service in spec.values_mut() {
        let named = |backend: &&Backend| backend.to_string() == name;
        gone = service
            .backends
            .keys()
            .copied()
            .find(|b| named(&b))
            .or(gone);
        service.backends.retain(|backend, _| !named(&backend));
    }
    (spec, gone.expect("a backend of that name"))
}

/// Sends a datagram and returns the name of the server that responds.
fn exchange(socket: &UdpSocket) -> String {
    socket.send(b"who").unwrap();
    let mut answer = [0; 200];
    let len = socket.recv(&mut answer).expect("an answer");
    let answer = String::from_utf8_lossy(&answer[..len]);
    answer.split(' ').next().unwrap().to_owned()
}

/// Opens a socket connected to a service.
fn stream(lab: &Lab, from: &str, to: SocketAddr) -> UdpSocket {
    let from = SocketAddr::new(from.parse().unwrap(), fresh_port());
    let socket = lab.client.udp(from);
    socket.set_read_timeout(Some(DEADLINE)).unwrap();
    socket.connect(to).unwrap();
    socket
}

fn deleted_udp_flow_changes_backend() {
    let lab = Lab::serving(Protocol::Udp, PORT);
    let (mut balancer, mut flows) = (lab.balancer(), flows(&lab));
    for (vip_address, client) in [(VIP4, CLIENT4), (VIP6, CLIENT6)] {
        let key = vip(vip_address, Protocol::Udp, 80);
        let spec = all_of(key, Scheduler::Random, PORT);
        balancer.reconcile(&spec).unwrap();
        let socket = stream(&lab, client, address_of(&key));
        let first = exchange(&socket);
        let (less, gone) = without(&spec, &first);
        balancer.reconcile(&less).unwrap();
        // Without deletion, the flow keeps its backend.
        assert_eq!(exchange(&socket), first);
        flows.forget(&[(key, gone)].into(), Removal::All).unwrap();
        let next = exchange(&socket);
        assert_ne!(next, first);
        assert_eq!(exchange(&socket), next);
    }
}

fn flows_of_a_port_range_are_deleted() {
    let lab = Lab::serving(Protocol::Udp, PORT);
    let (mut balancer, mut flows) = (lab.balancer(), flows(&lab));
    let key = |port| vip(VIP4, Protocol::Udp, port);
    let keys = [key(79), key(80)];
    let spec: Spec = keys
        .iter()
        .flat_map(|key| all_of(*key, Scheduler::Random, PORT))
        .collect();
    balancer.reconcile(&spec).unwrap();
    let [_, removed] = keys.map(|key| exchange(&stream(&lab, CLIENT4, address_of(&key))));
    let (_, gone) = without(&spec, &removed);
    flows
        .forget(
            &(80..1104).map(|port| (key(port), gone)).collect(),
            Removal::Movable,
        )
        .unwrap();
    let left = flows.count(&keys.into()).unwrap();
    assert_eq!(Vec::from_iter(left.into_keys()), [key(79)]);
}

fn busy_udp_sender_reaches_a_new_service() {
    let lab = Lab::serving(Protocol::Udp, PORT);
    let (mut balancer, mut flows) = (lab.balancer(), flows(&lab));
    // Connection tracking is active, as on every host with a published port.
    let other = vip(VIP4, Protocol::Udp, 79);
    let mut spec = all_of(other, Scheduler::Random, PORT);
    balancer.reconcile(&spec).unwrap();
    let own: BTreeSet<IpAddr> = [CLIENT4, CLIENT6].map(|own| own.parse().unwrap()).into();
    for client in [CLIENT4, CLIENT6] {
        let key = vip(client, Protocol::Udp, 80);
        let at = SocketAddr::new(client.parse().unwrap(), 80);
        let program = lab.client.udp(at);
        program.set_read_timeout(Some(DEADLINE)).unwrap();
        let socket = stream(&lab, client, at);
        let taken = |program: &UdpSocket| {
            socket.send(b"log").unwrap();
            program.recv(&mut [0; 9]).expect("a datagram");
        };
        taken(&program);
        spec.extend(all_of(key, Scheduler::Random, PORT));
        balancer.reconcile(&spec).unwrap();
        // Without deletion, the flow stays with the program.
        taken(&program);
        let passed = flows.forget_passed_by(&[key, other].into(), &own).unwrap();
        assert_eq!(passed, 1);
        assert!(exchange(&socket).ends_with(&format!(":{PORT}")));
    }
}

/// Opens a connection, then removes its backend from the table and deletes its flows. The other backends
/// remain, or none.
fn orphan(lab: &Lab, key: ServiceKey, alone: bool) -> TcpStream {
    let (mut balancer, mut flows) = (lab.balancer(), flows(lab));
    let mut spec = all_of(key, Scheduler::RoundRobin, PORT);
    if alone {
        let backends = &mut spec.get_mut(&key).unwrap().backends;
        let first = *backends.keys().next().unwrap();
        backends.retain(|backend, _| *backend == first);
    }
    balancer.reconcile(&spec).unwrap();
    let mut connection = lab.connect(&key);
    connection.echo("before");
    let (less, gone) = without(&spec, &connection.backend);
    balancer.reconcile(&less).unwrap();
    connection.echo("as long as it is remembered");
    flows.forget(&[(key, gone)].into(), Removal::All).unwrap();
    drop(balancer);
    await_release(&lab.client, TABLE);
    connection.into_stream()
}

/// Asserts that a client that only waits gets a reset.
fn assert_reset(mut stream: TcpStream) {
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    let error = stream.read(&mut [0; 9]).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);
}

fn client_is_reset_although_its_backend_remains() {
    let lab = Lab::serving(Protocol::Tcp, PORT);
    let key = vip(VIP4, Protocol::Tcp, 80);
    let only = service(Scheduler::Random, PORT, [(BACKENDS4[0], 1)]);
    lab.balancer().reconcile(&[(key, only)].into()).unwrap();
    let connections: Vec<_> = (0..200).map(|_| lab.connect(&key)).collect();
    let silent = [(key, backend(BACKENDS4[0], PORT))].into();
    let reset = flows(&lab).reset(&silent).unwrap();
    connections
        .into_iter()
        .for_each(|connection| assert_reset(connection.into_stream()));
    assert!(nft(&lab.client, &["list", "ruleset"]).contains("weft-resets"));
    drop(reset);
    assert!(!nft(&lab.client, &["list", "ruleset"]).contains("weft-resets"));
}

fn deleted_connection_is_reset() {
    let lab = Lab::serving(Protocol::Tcp, PORT);
    for vip_address in [VIP4, VIP6] {
        let stream = orphan(&lab, vip(vip_address, Protocol::Tcp, 80), false);
        assert_reset(stream);
    }
}

fn last_backend_loss_resets_connections() {
    let lab = Lab::serving(Protocol::Tcp, PORT);
    for vip_address in [VIP4, VIP6] {
        let stream = orphan(&lab, vip(vip_address, Protocol::Tcp, 80), true);
        assert_reset(stream);
    }
}

fn deleted_ping_flow_changes_backend() {
    let lab = Lab::new();
    let (mut balancer, mut flows) = (lab.balancer(), flows(&lab));
    let key = all_ports(VIP4);
    let all = service(Scheduler::Random, 0, BACKENDS4.map(|b| (b, 1)));
    let spec: Spec = [(key, all)].into();
    balancer.reconcile(&spec).unwrap();
    let socket = raw(&lab.client, libc::IPPROTO_ICMP, CLIENT4, Some(VIP4));
    let counts = || {
        lab.backends
            .each_ref()
            .map(|ns| counter(ns, "Icmp", "InEchos"))
    };
    ping(&socket, VIP4, 1);
    ping(&socket, VIP4, 1);
    let asked = counts().iter().position(|n| *n > 0).unwrap();
    assert_eq!(counts()[asked], 2);
    let (less, gone) = without(&spec, BACKENDS4[asked]);
    balancer.reconcile(&less).unwrap();
    flows.forget(&[(key, gone)].into(), Removal::All).unwrap();
    ping(&socket, VIP4, 1);
    assert_eq!((counts()[asked], counts().iter().sum::<u64>()), (2, 3));
}

fn unrelated_flows_are_kept() {
    let mut lab = Lab::serving(Protocol::Tcp, PORT);
    lab.serve(0, Protocol::Tcp, BACKENDS4[0], 9090);
    let (mut balancer, mut flows) = (lab.balancer(), flows(&lab));
    let [one, other] = [80, 81].map(|port| vip(VIP4, Protocol::Tcp, port));
    let whole = all_ports("10.1.0.201");
    let only = |port| service(Scheduler::Random, port, [(BACKENDS4[0], 1)]);
    let spec = [(one, only(PORT)), (other, only(PORT)), (whole, only(0))];
    balancer.reconcile(&spec.into()).unwrap();
    let open = |to: &str| {
        let to: SocketAddr = to.parse().unwrap();
        lab.client.run(|| Connection::open(to)).unwrap()
    };
    let mut kept = [
        open("10.1.0.200:81"),
        open("10.1.0.201:8080"),
        open("10.1.0.201:9090"),
        // A direct connection without a service.
        open("10.1.0.12:8080"),
        open("10.1.0.11:9090"),
    ];
    let lost = open("10.1.0.200:80");
    // The table now rejects all new flows.
    let nothing = spec_of_nothing([one, other, whole]);
    balancer.reconcile(&nothing).unwrap();
    let [gone] = [only(PORT).backends.into_keys().next().unwrap()];
    flows.forget(&[(one, gone)].into(), Removal::All).unwrap();
    assert_reset(lost.into_stream());
    for connection in &mut kept {
        connection.echo("still there");
    }
    let direct = (all_ports(BACKENDS4[1]), backend(BACKENDS4[1], 0));
    let all = [(whole, backend(BACKENDS4[0], 0)), direct].into();
    flows.forget(&all, Removal::Movable).unwrap();
    kept.iter_mut()
        .for_each(|connection| connection.echo("established"));
    flows.forget(&all, Removal::All).unwrap();
    let [first, lost @ .., last] = kept;
    lost.into_iter()
        .for_each(|connection| assert_reset(connection.into_stream()));
    for mut connection in [first, last] {
        connection.echo("still there");
    }
}

fn spec_of_nothing(keys: [ServiceKey; 3]) -> Spec {
    keys.map(|key| (key, service(Scheduler::Random, 0, [])))
        .into()
}

fn old_kernel_deletes_flows_one_by_one() {
    let lab = Lab::serving(Protocol::Udp, PORT);
    let mut balancer = lab.balancer();
    let mut conntrack = Conntrack::open_in(&lab.client.0).unwrap();
    for (vip_address, backends, client) in [(VIP4, BACKENDS4, CLIENT4), (VIP6, BACKENDS6, CLIENT6)]
    {
        let key = vip(vip_address, Protocol::Udp, 80);
        let spec = all_of(key, Scheduler::RoundRobin, PORT);
        balancer.reconcile(&spec).unwrap();
        let streams: Vec<_> = (0..30)
            .map(|_| stream(&lab, client, address_of(&key)))
            .collect();
        let before: Vec<_> = streams.iter().map(exchange).collect();
        let (less, gone) = without(&spec, &before[0]);
        balancer.reconcile(&less).unwrap();
        let wanted = Match {
            protocol: Some(17),
            destination: Some(vip_address.parse().unwrap()),
            replier: Some(gone.address),
            ..Match::default()
        };
        assert_eq!(conntrack.forget_each(&wanted).unwrap(), 10);
        assert_eq!(conntrack.forget_each(&wanted).unwrap(), 0);
        let after: Vec<_> = streams.iter().map(exchange).collect();
        for (before, after) in before.iter().zip(&after) {
            assert_eq!(*before == gone.to_string(), before != after);
        }
        assert_eq!(after.len(), 10 * backends.len());
    }
}

fn flows_are_counted_by_service_and_backend() {
    let mut lab = Lab::serving(Protocol::Tcp, PORT);
    for (index, backend) in BACKENDS6.iter().enumerate() {
        lab.serve(index, Protocol::Udp, backend, 53);
    }
    let one = vip(VIP4, Protocol::Tcp, 80);
    let whole = all_ports(VIP6);
    let mut spec = all_of(one, Scheduler::RoundRobin, PORT);
    let backends = BACKENDS6.map(|b| (b, 1));
    spec.insert(whole, service(Scheduler::RoundRobin, 0, backends));
    let (mut balancer, mut flows) = (lab.balancer(), flows(&lab));
    balancer.reconcile(&spec).unwrap();
    let keys: BTreeSet<ServiceKey> = spec.keys().copied().collect();
    assert_eq!(flows.count(&keys).unwrap(), FlowCounts::new());
    let mut connections: Vec<_> = (0..7).map(|_| lab.connect(&one)).collect();
    let dns = SocketAddr::new(VIP6.parse::<IpAddr>().unwrap(), 53);
    let streams: Vec<_> = (0..4).map(|_| stream(&lab, CLIENT6, dns)).collect();
    let answers: Vec<String> = streams.iter().map(exchange).collect();
    let address = |name: &str| name.parse::<SocketAddr>().unwrap().ip().to_string();
    let firsts = BTreeMap::from([
        (one, address(&connections[0].backend)),
        (whole, address(&answers[0])),
    ]);
    let http = SocketAddr::new(VIP6.parse::<IpAddr>().unwrap(), PORT);
    let _connection = lab.client.run(|| Connection::open(http)).unwrap();
    // Direct connections do not count for any service.
    let direct: SocketAddr = "10.1.0.11:8080".parse().unwrap();
    let _direct = lab.client.run(|| Connection::open(direct)).unwrap();
    let by = |key: &ServiceKey, counts: [u64; 3]| {
        let backends = spec[key].backends.keys().copied();
        let first = backends
            .clone()
            .position(|backend| backend.to_string().contains(&firsts[key]));
        (
            *key,
            backends.cycle().skip(first.unwrap()).zip(counts).collect(),
        )
    };
    let wanted: FlowCounts = [by(&one, [3, 2, 2]), by(&whole, [2, 2, 1])].into();
    assert_eq!(flows.count(&keys).unwrap(), wanted);
    let only_one: BTreeSet<_> = [one].into();
    assert_eq!(
        flows.count(&only_one).unwrap(),
        [by(&one, [3, 2, 2])].into()
    );
    // Closed connections do not count, although they are still tracked.
    connections.truncate(4);
    let wanted: FlowCounts = [by(&one, [2, 1, 1])].into();
    let start = Instant::now();
    while flows.count(&only_one).unwrap() != wanted {
        assert!(start.elapsed() < DEADLINE, "{:?}", flows.count(&only_one));
        std::thread::sleep(Duration::from_millis(5));
    }
}
