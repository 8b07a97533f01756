//! Tests of idle timeouts.

use std::collections::BTreeSet;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use weft_lb::spec::{Affinity, Protocol, Scheduler, ServiceKey, Spec};
use weft_netns::conntrack::{Conntrack, Flow, Match};

use super::lab::{
    BACKENDS4, DEADLINE, Lab, TABLE, VIP4, VIP6, address_of, all_of, all_ports, service, vip,
};
use super::ns::await_release;
use super::upkeep::nft;

crate::cases!(
    flows_use_their_service_timeout,
    half_closed_connections_and_datagrams_last,
    timeout_applies_with_affinity,
    timeout_covers_both_protocols,
    changed_timeout_applies_to_new_flows,
    lowered_sysctl_is_overridden,
    idle_timeouts_are_read_back,
);

const PORT: u16 = 8080;
/// The kernel's default.
const USUAL_ESTABLISHED: u32 = 432_000;
const USUAL: [&str; 2] = ["tcp-432000s", "udp-300s"];

fn with_idle(mut spec: Spec, seconds: Option<u64>) -> Spec {
    for service in spec.values_mut() {
        service.idle = seconds.map(Duration::from_secs);
    }
    spec
}

/// Waits until the remaining time of the only active flow to an address equals `wanted`. The kernel has a
/// separate timeout for unacknowledged segments.
fn await_left(lab: &Lab, protocol: Protocol, to: SocketAddr, wanted: u32) {
    let protocol = match protocol {
        Protocol::Tcp => 6,
        Protocol::Udp => 17,
    };
    let deadline = Instant::now() + DEADLINE;
    loop {
        let mut found = Vec::new();
        let mut conntrack = Conntrack::open_in(&lab.client.0).unwrap();
        let each = |flow: Flow| {
            let at = flow.original.destination;
            let same = (at.address, at.port) == (to.ip(), to.port());
            if same && flow.original.protocol == protocol && !flow.ended {
                found.push(flow.left_s);
            }
        };
        conntrack.flows(each).unwrap();
        if matches!(found[..], [left] if (wanted - 40..=wanted).contains(&left)) {
            return;
        }
        assert!(Instant::now() < deadline, "{wanted} s wanted: {found:?}");
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn flows_use_their_service_timeout() {
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        let lab = Lab::serving(protocol, PORT);
        let mut balancer = lab.balancer();
        for address in [VIP4, VIP6] {
            let key = vip(address, protocol, 80);
            let spec = with_idle(all_of(key, Scheduler::Random, PORT), Some(700));
            let report = balancer.reconcile(&spec).unwrap();
            assert!(!report.lacks_idle, "{report:?}");
            let to = address_of(&key);
            match protocol {
                Protocol::Tcp => {
                    let mut held = lab.connect(&key);
                    held.echo("hello");
                    await_left(&lab, protocol, to, 700);
                }
                Protocol::Udp => {
                    lab.ask(&key, 1);
                    await_left(&lab, protocol, to, 700);
                }
            }
        }
    }
}

fn half_closed_connections_and_datagrams_last() {
    let lab = Lab::serving(Protocol::Udp, PORT);
    let _listener = lab.backends[0]
        .run(|| TcpListener::bind((BACKENDS4[0], PORT)))
        .unwrap();
    let only = service(Scheduler::Random, 0, [(BACKENDS4[0], 1)]);
    lab.balancer()
        .reconcile(&[(all_ports(VIP4), only)].into())
        .unwrap();
    let to = SocketAddr::new(VIP4.parse().unwrap(), PORT);
    let stream = lab.client.run(|| TcpStream::connect(to)).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    await_left(&lab, Protocol::Tcp, to, USUAL_ESTABLISHED);
    lab.ask(&vip(VIP4, Protocol::Udp, PORT), 1);
    await_left(&lab, Protocol::Udp, to, 300);
}

fn timeout_applies_with_affinity() {
    let lab = Lab::serving(Protocol::Tcp, PORT);
    let mut balancer = lab.balancer();
    let key = vip(VIP4, Protocol::Tcp, 80);
    let mut spec = with_idle(all_of(key, Scheduler::Random, PORT), Some(700));
    spec.get_mut(&key).unwrap().affinity = Some(Affinity::new(Duration::from_secs(60)));
    balancer.reconcile(&spec).unwrap();
    // The first connection is that of a new client.
    for _ in 0..2 {
        let mut held = lab.connect(&key);
        held.echo("hello");
        await_left(&lab, Protocol::Tcp, address_of(&key), 700);
        drop(held);
        forget(&lab, &key);
    }
}

fn forget(lab: &Lab, key: &ServiceKey) {
    let mut conntrack = Conntrack::open_in(&lab.client.0).unwrap();
    let all = Match {
        destination: Some(address_of(key).ip()),
        ..Default::default()
    };
    conntrack.forget_each(&all).unwrap();
}

fn timeout_covers_both_protocols() {
    let mut lab = Lab::new();
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        lab.serve(0, protocol, BACKENDS4[0], PORT);
    }
    let mut balancer = lab.balancer();
    let all = all_ports(VIP4);
    let one = service(Scheduler::Random, 0, [(BACKENDS4[0], 1)]);
    let spec = with_idle([(all, one)].into(), Some(700));
    balancer.reconcile(&spec).unwrap();
    let to = SocketAddr::new(VIP4.parse().unwrap(), PORT);
    let mut held = lab.connect(&vip(VIP4, Protocol::Tcp, PORT));
    held.echo("hello");
    lab.ask(&vip(VIP4, Protocol::Udp, PORT), 1);
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        await_left(&lab, protocol, to, 700);
    }
}

fn changed_timeout_applies_to_new_flows() {
    let lab = Lab::serving(Protocol::Tcp, PORT);
    let mut balancer = lab.balancer();
    let key = vip(VIP4, Protocol::Tcp, 80);
    let spec = all_of(key, Scheduler::Random, PORT);
    balancer.reconcile(&spec).unwrap();
    for (seconds, wanted) in [
        (None, USUAL_ESTABLISHED),
        (Some(700), 700),
        (Some(90), 90),
        (None, USUAL_ESTABLISHED),
    ] {
        let next = with_idle(spec.clone(), seconds);
        let changes = next
            .iter()
            .map(|(key, service)| (*key, Some(service.clone())));
        balancer.change(&changes.collect()).unwrap();
        let mut held = lab.connect(&key);
        held.echo("hello");
        await_left(&lab, Protocol::Tcp, address_of(&key), wanted);
        drop(held);
        forget(&lab, &key);
    }
    assert_eq!(objects(&lab), USUAL.map(str::to_owned).into());
}

fn lowered_sysctl_is_overridden() {
    let lab = Lab::serving(Protocol::Tcp, PORT);
    let mut balancer = lab.balancer();
    let key = vip(VIP4, Protocol::Tcp, 80);
    let spec = all_of(key, Scheduler::Random, PORT);
    // The sysctl only exists once the namespace uses connection tracking.
    balancer.reconcile(&spec).unwrap();
    let sysctl = "netfilter/nf_conntrack_tcp_timeout_established";
    lab.client.0.set_sysctl(sysctl, "600").unwrap();
    for (seconds, wanted) in [(None, USUAL_ESTABLISHED), (Some(90), 90)] {
        balancer.ensure(&with_idle(spec.clone(), seconds)).unwrap();
        let mut held = lab.connect(&key);
        held.echo("hello");
        await_left(&lab, Protocol::Tcp, address_of(&key), wanted);
        drop(held);
        forget(&lab, &key);
    }
}

fn idle_timeouts_are_read_back() {
    let lab = Lab::new();
    let spec = |seconds| {
        let mut spec = Spec::new();
        for (address, protocol) in [(VIP4, Protocol::Tcp), (VIP6, Protocol::Udp)] {
            spec.extend(all_of(vip(address, protocol, 80), Scheduler::Random, PORT));
        }
        with_idle(spec, seconds)
    };
    lab.balancer().reconcile(&spec(Some(700))).unwrap();
    let wanted = ["tcp-700s", "udp-700s", USUAL[0], USUAL[1]].map(str::to_owned);
    assert_eq!(objects(&lab), wanted.into());
    await_release(&lab.client, TABLE);
    let mut next = lab.balancer();
    let report = next.reconcile(&spec(Some(700))).unwrap();
    assert_eq!((report.ops, report.created), (0, false));
    let report = next.reconcile(&spec(None)).unwrap();
    assert_eq!((report.ops, report.created), (4, false));
    assert_eq!(objects(&lab), USUAL.map(str::to_owned).into());
}

/// Returns the timeout policies in the table by name.
fn objects(lab: &Lab) -> BTreeSet<String> {
    let listed = nft(&lab.client, &["list", "table", "inet", TABLE]);
    let lines = listed.lines().map(str::trim);
    let named = lines.filter_map(|line| line.strip_prefix("ct timeout "));
    named
        .filter_map(|line| line.strip_suffix(" {"))
        .map(str::to_owned)
        .collect()
}
