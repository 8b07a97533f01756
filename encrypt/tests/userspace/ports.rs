//! Ports of bridges: their lifecycle, and the functions in which they replace VXLAN devices.

use std::fs;
use std::mem;
use std::net::{IpAddr, UdpSocket};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::Arc;

use socket2::Socket;
use weft_encrypt::datapath::{DeviceForm, PathSpec, PortState};
use weft_encrypt::forwarding::DropCounters;
use weft_encrypt::userspace::{PORT_IFNAME, probe_form};
use weft_test_netns::{DEADLINE, Ns, tools};

use crate::lab::{
    Host, MANY_PORTS, PORTS, VNI, bridge, enter, frames, peers, port, run, set_up_port, succeed,
    until,
};
use crate::life::hand_over;
use crate::traffic::{PAUSE, exchange, shout, stream};

pub(crate) const PORT_CASES: &[(&str, fn())] = &[
    ("kernel_supports_one_form", kernel_supports_one_form),
    ("port_changes_leave_others_alone", port_changes),
    ("removed_port_is_recreated", removed_port_returns),
    ("port_follows_its_sandbox", port_moves),
    ("networks_stay_isolated", networks_stay_isolated),
    ("handover_survives_a_lost_port", handover_without_a_port),
    ("port_answers_arp_and_nd", port_answers_arp_and_nd),
    ("broadcasts_are_copied_on_request", broadcasts_are_copied),
    ("congested_packets_need_ecn", congested_packets_are_dropped),
];

/// Changes the host's specification and applies it.
fn want(host: &Host, change: impl FnOnce(&mut PathSpec)) -> PathSpec {
    let mut spec = host.spec.clone();
    change(&mut spec);
    host.path().want(&spec).unwrap();
    spec
}

fn state(host: &Host) -> PortState {
    host.path().state().ports[&VNI].clone()
}

fn dropped(host: &Host) -> DropCounters {
    state(host).dropped
}

/// Returns the output of `ip link` for the device, if it exists.
fn device(inside: &Ns) -> Option<String> {
    let output = run(inside, &format!("ip -o link show {PORT_IFNAME}"));
    { output.status.success() }.then(|| String::from_utf8(output.stdout).unwrap())
}

/// Waits until the device is gone. It ends with its last descriptor, and a child forked by another test case holds a
/// copy until it calls `exec`.
fn until_removed(inside: &Ns) {
    until("the device is removed", || device(inside).is_none());
}

fn kernel_supports_one_form() {
    let ns = Ns::new();
    let form = ns.run(probe_form).unwrap();
    let said = format!("{form} {form:>6}");
    let expected = match form {
        DeviceForm::Vxlan => "vxlan  vxlan",
        DeviceForm::Port => "port   port",
    };
    assert_eq!(said, expected);
    assert!(device(&ns).is_none(), "the attempt was elsewhere");
}

fn port_changes() {
    const OTHER: u32 = VNI + 1;
    let (left, right) = peers(&PORTS);
    assert_eq!(left.path().state().form, Some(DeviceForm::Port));
    exchange(&left, &right, 2, PAUSE, 100);

    // Add a port whose sandbox does not exist yet.
    let other = Ns::new();
    let place = tempfile::tempdir().unwrap();
    let path = place.path().join("sandbox");
    let both = want(&right, |spec| {
        let mut port = spec.ports[&VNI].clone();
        port.netns.clone_from(&path);
        spec.ports.insert(OTHER, port);
    });
    let error = |vni| right.path().state().ports[&vni].error.clone();
    let why = error(OTHER).unwrap();
    assert!(why.contains("cannot open network namespace"), "{why}");
    assert_eq!(error(VNI), None);
    point(&path, &other);
    right.path().want(&both).unwrap();
    assert_eq!(error(OTHER), None);
    assert!(device(&other).is_some());
    exchange(&left, &right, 2, PAUSE, 100);

    // Remove the first port; frames for it are counted.
    let alone = want(&right, |spec| {
        spec.ports = both.ports.clone();
        spec.ports.remove(&VNI);
    });
    until_removed(&right.inside);
    until("frames without a port are counted", || {
        shout(&left, &right);
        right.path().state().no_port > 2
    });
    assert!(device(&other).is_some());
    assert_eq!(right.path().state().ports.len(), alone.ports.len());

    // Restore it, and remove the other one.
    right.path().want(&right.spec).unwrap();
    set_up_port(&right, &PORTS);
    until_removed(&other);
    exchange(&left, &right, 2, PAUSE, 100);
    stream(&left, &right, 2_000_000);

    let refused = right.path().want(&PathSpec {
        form: DeviceForm::Vxlan,
        ..right.spec.clone()
    });
    assert!(refused.unwrap_err().to_string().contains("form port"));
}

/// Links a path to a namespace.
fn point(path: &Path, ns: &Ns) {
    let fd = ns.0.as_fd().as_raw_fd();
    let _ = fs::remove_file(path);
    symlink(format!("/proc/self/fd/{fd}"), path).unwrap();
}

fn removed_port_returns() {
    let (left, right) = peers(&PORTS);
    exchange(&left, &right, 2, PAUSE, 100);
    succeed(&right.inside, &format!("ip link del {PORT_IFNAME}"));
    until("it is seen", || state(&right).error.is_some());
    let why = state(&right).error.unwrap();
    assert!(why.contains("esp0 was lost"), "{why}");
    right.path().want(&right.spec).unwrap();
    assert_eq!(state(&right).error, None);
    set_up_port(&right, &PORTS);
    exchange(&left, &right, 2, PAUSE, 100);

    // A foreign link is left alone.
    succeed(&right.inside, &format!("ip link del {PORT_IFNAME}"));
    until("it is seen", || state(&right).error.is_some());
    let foreign = format!("ip link add {PORT_IFNAME} type bridge");
    succeed(&right.inside, &foreign);
    right.path().want(&right.spec).unwrap();
    let why = state(&right).error.unwrap();
    assert!(why.contains("cannot use TAP esp0"), "{why}");
    succeed(&right.inside, &format!("ip link del {PORT_IFNAME}"));
    right.path().want(&right.spec).unwrap();
    set_up_port(&right, &PORTS);
    stream(&right, &left, 2_000_000);
}

fn port_moves() {
    let (left, mut right) = peers(&PORTS);
    let place = tempfile::tempdir().unwrap();
    let path = place.path().join("sandbox");
    let (first, second) = (Ns::new(), Ns::new());
    point(&path, &first);
    let spec = want(&right, |spec| {
        spec.ports.get_mut(&VNI).unwrap().netns.clone_from(&path);
    });
    assert!(device(&first).is_some());
    until_removed(&right.inside);
    point(&path, &second);
    right.path().want(&spec).unwrap();
    assert!(device(&second).is_some());
    until_removed(&first);
    // The namespace is checked even if the specification is unchanged.
    point(&path, &right.inside);
    right.path().want(&spec).unwrap();
    right.spec = spec;
    set_up_port(&right, &PORTS);
    exchange(&left, &right, 2, PAUSE, 100);

    // An invalid table closes the port.
    let addresses = right.spec.ports[&VNI]
        .remotes
        .values()
        .next()
        .unwrap()
        .clone();
    let wrong = want(&right, |spec| {
        let remotes = &mut spec.ports.get_mut(&VNI).unwrap().remotes;
        Arc::make_mut(remotes).insert([2, 0, 0, 0, 0, 9], addresses);
    });
    assert_eq!(wrong.ports.len(), 1);
    let why = state(&right).error.unwrap();
    assert!(why.contains("two endpoints have address"), "{why}");
    until_removed(&right.inside);
    right.path().want(&right.spec).unwrap();
    set_up_port(&right, &PORTS);
    exchange(&left, &right, 2, PAUSE, 100);
}

/// Adds a second network with the addresses of the first, and makes it the host's current one. Returns the
/// namespace of the first.
fn add_network(host: &mut Host, vni: u32) -> Ns {
    let first = mem::take(&mut host.inside);
    let (peer, known) = host.spec.peers.iter_mut().next().unwrap();
    known.networks.insert(vni);
    let port = port(&host.inside, host.address, *peer);
    host.spec.ports.insert(vni, port);
    host.path().want(&host.spec).unwrap();
    bridge(host);
    enter(host, PORTS.mtu);
    set_up_port(host, &PORTS);
    first
}

fn networks_stay_isolated() {
    const OTHER: u32 = VNI + 1;
    let (mut left, mut right) = peers(&PORTS);
    exchange(&left, &right, 2, PAUSE, 100);
    let first = [&mut left, &mut right].map(|host| add_network(host, OTHER));
    let of_first = || { first.iter() }.map(|inside| frames(inside, "vx0").0);
    let before: Vec<u64> = of_first().collect();
    exchange(&left, &right, 5, PAUSE, 100);
    stream(&left, &right, 2_000_000);
    stream(&right, &left, 2_000_000);
    assert_eq!(of_first().collect::<Vec<u64>>(), before);

    // Frames of a network that the peer does not share are dropped, although there is a port.
    let spec = want(&right, |spec| {
        let known = spec.peers.get_mut(&left.end).unwrap();
        known.networks.remove(&OTHER);
    });
    assert!(spec.ports.contains_key(&OTHER));
    let before = frames(&right.inside, "vx0").0;
    until("it is counted", || {
        shout(&left, &right);
        right.path().state().peers[&left.end].foreign_network > 2
    });
    assert_eq!(frames(&right.inside, "vx0").0, before);
}

fn handover_without_a_port() {
    let (mut left, mut right) = peers(&MANY_PORTS);
    let first = [&mut left, &mut right].map(|host| add_network(host, VNI + 1));
    exchange(&left, &right, 2, PAUSE, 100);
    // The loss may or may not be noticed before the hand-over.
    succeed(&first[0], &format!("ip link del {PORT_IFNAME}"));
    let path = left.path.take().unwrap();
    left.path = Some(hand_over(&left, path));
    assert!(device(&first[0]).is_some(), "it is made again");
    assert!(
        left.path()
            .state()
            .ports
            .values()
            .all(|port| port.error.is_none())
    );
    exchange(&left, &right, 2, PAUSE, 100);
    left.inside = first.into_iter().next().unwrap();
    set_up_port(&left, &PORTS);
}

fn port_answers_arp_and_nd() {
    let (mut left, mut right) = peers(&PORTS);
    for host in [&mut left, &mut right] {
        let remotes = &mut host.spec.ports.get_mut(&VNI).unwrap().remotes;
        let of_other = Arc::make_mut(remotes).values_mut().next().unwrap();
        let (here, there) = (host.address, of_other.addresses[0]);
        let known = format!("ip neigh del {there} dev vx0");
        succeed(&host.inside, &known);
        let [here, there] = [here, there].map(|address| match address {
            IpAddr::V4(v4) => format!("fd00::{}", v4.octets()[3]),
            IpAddr::V6(v6) => v6.to_string(),
        });
        of_other.addresses.push(there.parse().unwrap());
        host.path().want(&host.spec).unwrap();
        let added = format!("ip addr add {here}/64 dev vx0 nodad");
        succeed(&host.inside, &added);
    }
    exchange(&left, &right, 2, PAUSE, 100);
    let asked = format!("ip neigh show {} dev vx0", right.address);
    let shown = String::from_utf8(succeed(&left.inside, &asked).stdout).unwrap();
    assert!(shown.contains("lladdr 02:00:00:00:00:02"), "{shown}");

    // Other hosts receive no requests.
    let sealed = sealed_bytes(&left);
    let nobody = ["10.9.0.77:9", "10.9.0.78:9"];
    until("questions are dropped", || {
        for somebody in nobody {
            let bind = || UdpSocket::bind((left.address, 0)).unwrap();
            let _ = left.inside.run(bind).send_to(b"?", somebody);
        }
        dropped(&left).unknown_neighbour > 1
    });
    assert_eq!(sealed_bytes(&left), sealed);

    // The same by neighbour discovery.
    left.address = "fd00::1".parse().unwrap();
    right.address = "fd00::2".parse().unwrap();
    exchange(&left, &right, 2, PAUSE, 100);
    stream(&left, &right, 1_000_000);
}

/// Returns the payload bytes sealed; keepalives have none.
fn sealed_bytes(host: &Host) -> u64 {
    host.path().state().outbound[0].counters.bytes
}

fn broadcasts_are_copied() {
    let (left, right) = peers(&PORTS);
    let listener = right
        .inside
        .run(|| UdpSocket::bind("0.0.0.0:7777").unwrap());
    listener.set_read_timeout(Some(DEADLINE)).unwrap();
    let socket = left
        .inside
        .run(|| UdpSocket::bind((left.address, 0)).unwrap());
    socket.set_broadcast(true).unwrap();
    let shout = || socket.send_to(b"all", "10.9.0.255:7777").unwrap();
    let before = sealed_bytes(&left);
    until("they are dropped", || {
        shout();
        dropped(&left).not_flooded > 2
    });
    assert_eq!(sealed_bytes(&left), before);
    want(&left, |spec| {
        spec.ports.get_mut(&VNI).unwrap().multicast = true;
    });
    shout();
    assert_eq!(listener.recv(&mut [0; 10]).unwrap(), 3);

    // Nothing is sent to a node that is no peer of the network.
    want(&left, |spec| {
        let port = spec.ports.get_mut(&VNI).unwrap();
        port.multicast = true;
        port.flood = ["192.0.2.9".parse().unwrap()].into();
    });
    until("they are dropped", || {
        shout();
        dropped(&left).no_peer > 2
    });
}

fn congested_packets_are_dropped() {
    let (left, right) = peers(&PORTS);
    tools::or_end(tools::may_rewrite_packets());
    for command in [
        "nft add table ip squeeze",
        "nft add chain ip squeeze pre { type filter hook prerouting priority 0 ; }",
        "nft add rule ip squeeze pre udp dport 4500 ip ecn set ce",
    ] {
        right.host(command);
    }
    let socket = left
        .inside
        .run(|| UdpSocket::bind((left.address, 0)).unwrap());
    until("they are counted", || {
        socket.send_to(b"x", (right.address, 9)).unwrap();
        dropped(&right).congested > 2
    });
    // Sockets that support ECN receive the marks.
    let listener = right
        .inside
        .run(|| UdpSocket::bind((right.address, 0)).unwrap());
    listener.set_read_timeout(Some(DEADLINE)).unwrap();
    let socket = Socket::from(socket);
    socket.set_tos_v4(2).unwrap();
    let to = listener.local_addr().unwrap();
    socket.send_to(b"marked", &to.into()).unwrap();
    assert_eq!(listener.recv(&mut [0; 10]).unwrap(), 6);
}
