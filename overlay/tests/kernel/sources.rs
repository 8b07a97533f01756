//! Tests of the source filter. Frames are built manually, because the kernel would not send most of them.

use std::net::Ipv6Addr;
use std::path::Path;
use std::time::{Duration, Instant};

use weft_netns::Netns;
use weft_overlay::sources::forged;
use weft_overlay::{Mac, Spec};
use weft_test_netns::capture::Wire;

use crate::lab::*;

pub(crate) const CASES: &[(&str, fn())] = &[
    ("sources_are_limited_to_own_addresses", own_sources),
    ("sources_of_routers_are_unrestricted", routers),
    ("sources_are_shared_within_a_container", two_interfaces),
    ("sources_of_older_sandboxes_are_filtered", adopted),
    ("solicited_node_reports_are_not_flooded", listener_reports),
    ("advertised_routes_are_removed", advertised_routes),
];

const BROADCAST: Mac = Mac([0xff; 6]);
const NOBODY: [u8; 4] = [0; 4];
const IPV4: &[u8] = &[0x08, 0x00];
const IPV6: &[u8] = &[0x86, 0xdd];
const ARP: &[u8] = &[0x08, 0x06];
const UDP: u8 = 17;
const ICMP6: u8 = 58;

fn ethernet(to: Mac, from: Mac, protocol: &[u8], payload: &[u8]) -> Vec<u8> {
    [&to.0[..], &from.0, protocol, payload].concat()
}

fn ipv4(from: [u8; 4], to: [u8; 4], fragment: u8) -> Vec<u8> {
    let head = [0x45, 0, 0, 28, 0, 1, 0, fragment, 64, UDP, 0, 0];
    [&head[..], &from, &to, &[0x15, 0xb3, 0x1e, 0x61, 0, 8, 0, 0]].concat()
}

fn ipv6(from: Ipv6Addr, to: Ipv6Addr, hops: u8, payload: (u8, &[u8])) -> Vec<u8> {
    let (protocol, payload) = payload;
    let head = [0x60, 0, 0, 0, 0, payload.len() as u8, protocol, hops];
    [&head[..], &from.octets(), &to.octets(), payload].concat()
}

/// Builds an ICMPv6 message with a target address (RFC 4861 sections 4.3 to 4.5).
fn discovery(kind: u8, target: Ipv6Addr) -> Vec<u8> {
    [&[kind, 0, 0, 0, 0x20, 0, 0, 0][..], &target.octets()].concat()
}

/// Builds an ARP message. Neighbours learn from requests as well as announcements (RFC 826).
fn arp(operation: u8, mac: Mac, sender: [u8; 4], target: [u8; 4]) -> Vec<u8> {
    let head = [0, 1, 8, 0, 6, 4, 0, operation];
    [&head[..], &mac.0, &sender, &[0; 6], &target].concat()
}

fn link_local(n: u8) -> Ipv6Addr {
    format!("fe80::42:aff:fe00:1{n:02x}").parse().unwrap()
}

fn v4(n: u8) -> [u8; 4] {
    address(n).octets()
}

fn v6(n: u8) -> Ipv6Addr {
    address6(n).to_string().parse().unwrap()
}

/// Sends frames from `eth0` of a container. Returns which of them reached the other container.
fn exchange(from: &Path, to: &Path, frames: &[Vec<u8>]) -> Vec<bool> {
    const MARK: &[u8] = b"weft-test";
    let marked = |frame: &[u8], n: usize| [frame, MARK, &[n as u8]].concat();
    let capture = Capture::start(to);
    let wire = Netns::open(from).unwrap().run(|| Wire::on("eth0")).unwrap();
    for (n, frame) in frames.iter().enumerate() {
        wire.send(&marked(frame, n));
    }
    // The last frame must arrive, and confirms that all earlier ones have been processed.
    let mut arrived = vec![false; frames.len()];
    let deadline = Instant::now() + Duration::from_secs(10);
    while arrived.last() == Some(&false) && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(5));
        for frame in capture.take() {
            let Frame(bytes) = &frame;
            let marked = bytes.split_last().filter(|(_, rest)| rest.ends_with(MARK));
            if let Some((n, _)) = marked {
                arrived[usize::from(*n)] = true;
            }
        }
    }
    arrived
}

/// Returns a network with two containers on one host, endpoints 2 and 4. Endpoint 3 is on another host.
async fn neighbours() -> (Pair, std::path::PathBuf) {
    let mut pair = Pair::new();
    let neighbour = pair.lab.namespace("c4");
    attach(&mut pair.specs, 1, &neighbour, 4);
    pair.specs[0].reserved = ["10.0.1.200".parse().unwrap(), "fd11::200".parse().unwrap()].into();
    pair.settle().await;
    assert!(pings(&pair.containers[0], address(4)));
    assert!(pings(&pair.containers[0], address(3)));
    (pair, neighbour)
}

/// Returns frames from endpoint 2 to endpoint `to`, and whether each is permitted.
fn frames(to: u8) -> Vec<(&'static str, bool, Vec<u8>)> {
    let (own, other) = (mac(2), mac(4));
    let frame = |protocol: &[u8], payload: Vec<u8>| ethernet(mac(to), own, protocol, &payload);
    let to4 = v4(to);
    let udp = (UDP, &[0x15, 0xb3, 0x1e, 0x61, 0, 8, 0, 0][..]);
    let ip6 = |from| frame(IPV6, ipv6(from, v6(to), 64, udp));
    let icmp6 = |from, message: Vec<u8>| frame(IPV6, ipv6(from, v6(to), 255, (ICMP6, &message)));
    let unspecified = Ipv6Addr::UNSPECIFIED;
    let tagged = |id: u8, payload: Vec<u8>| {
        let tag = [&[0x81, 0x00, 0, id][..], IPV4].concat();
        frame(&tag, payload)
    };
    let twice = [&[0x81, 0x00, 0, 0, 0x81, 0x00, 0, 0][..], IPV4].concat();
    vec![
        ("IPv4", true, frame(IPV4, ipv4(v4(2), to4, 0))),
        (
            "IPv4 of a neighbour",
            false,
            frame(IPV4, ipv4(v4(4), to4, 0)),
        ),
        (
            "IPv4 of nobody",
            false,
            frame(IPV4, ipv4([203, 0, 113, 1], to4, 0)),
        ),
        ("reserved IPv4", true, frame(IPV4, ipv4(v4(200), to4, 0))),
        (
            "IPv4 by another MAC",
            false,
            ethernet(mac(to), other, IPV4, &ipv4(v4(2), to4, 0)),
        ),
        (
            "a neighbour's IPv4 and MAC",
            false,
            ethernet(mac(to), other, IPV4, &ipv4(v4(4), to4, 0)),
        ),
        ("a fragment", true, frame(IPV4, ipv4(v4(2), to4, 1))),
        (
            "a neighbour's fragment",
            false,
            frame(IPV4, ipv4(v4(4), to4, 1)),
        ),
        ("0.0.0.0", false, frame(IPV4, ipv4(NOBODY, to4, 0))),
        ("tagged", true, tagged(5, ipv4(v4(2), to4, 0))),
        (
            "a neighbour's, tagged",
            false,
            tagged(5, ipv4(v4(4), to4, 0)),
        ),
        (
            "a neighbour's, priority-tagged",
            false,
            tagged(0, ipv4(v4(4), to4, 0)),
        ),
        ("tagged twice", false, frame(&twice, ipv4(v4(4), to4, 0))),
        ("IPv6", true, ip6(v6(2))),
        ("reserved IPv6", true, ip6("fd11::200".parse().unwrap())),
        ("IPv6 of a neighbour", false, ip6(v6(4))),
        ("link-local", true, ip6(link_local(2))),
        ("link-local of a neighbour", false, ip6(link_local(4))),
        ("unspecified IPv6", false, ip6(unspecified)),
        ("advertisement", true, icmp6(v6(2), discovery(136, v6(2)))),
        (
            "reserved advertisement",
            true,
            icmp6(v6(2), discovery(136, "fd11::200".parse().unwrap())),
        ),
        (
            "advertisement for a neighbour",
            false,
            icmp6(v6(2), discovery(136, v6(4))),
        ),
        (
            "advertisement from nobody",
            false,
            icmp6(unspecified, discovery(136, v6(4))),
        ),
        ("solicitation", true, icmp6(v6(2), discovery(135, v6(to)))),
        (
            "duplicate address detection",
            true,
            icmp6(unspecified, discovery(135, link_local(2))),
        ),
        (
            "detection of a neighbour's",
            false,
            icmp6(unspecified, discovery(135, link_local(4))),
        ),
        (
            "listener report",
            true,
            icmp6(unspecified, discovery(143, unspecified)),
        ),
        (
            "router advertisement",
            false,
            icmp6(link_local(2), discovery(134, unspecified)),
        ),
        (
            "redirect",
            false,
            icmp6(link_local(2), discovery(137, v6(9))),
        ),
        ("another protocol", true, frame(&[0x88, 0xb5], vec![0; 46])),
        (
            "another protocol and MAC",
            false,
            ethernet(mac(to), other, &[0x88, 0xb5], &[0; 46]),
        ),
        ("last", true, frame(IPV4, ipv4(v4(2), to4, 0))),
    ]
}

/// Returns ARP frames. ARP is answered locally, so hosts exchange none.
fn resolution() -> Vec<(&'static str, bool, Vec<u8>)> {
    let (own, other) = (mac(2), mac(4));
    let all = |payload: Vec<u8>| ethernet(BROADCAST, own, ARP, &payload);
    vec![
        ("request", true, all(arp(1, own, v4(2), v4(4)))),
        ("probe", true, all(arp(1, own, NOBODY, v4(2)))),
        ("announcement", true, all(arp(1, own, v4(2), v4(2)))),
        (
            "announcement of a reserved one",
            true,
            all(arp(2, own, v4(200), v4(200))),
        ),
        (
            "announcement of a neighbour's",
            false,
            all(arp(1, own, v4(4), v4(4))),
        ),
        (
            "answer for a neighbour",
            false,
            all(arp(2, own, v4(3), v4(4))),
        ),
        (
            "another MAC for the own address",
            false,
            all(arp(2, other, v4(2), v4(4))),
        ),
        (
            "a neighbour's answer",
            false,
            all(arp(2, other, v4(4), v4(4))),
        ),
        (
            "DHCP",
            true,
            ethernet(BROADCAST, own, IPV4, &ipv4(NOBODY, [255; 4], 0)),
        ),
        ("last", true, all(arp(1, own, v4(2), v4(4)))),
    ]
}

fn check(from: &Path, to: &Path, cases: Vec<(&'static str, bool, Vec<u8>)>) -> u64 {
    let frames: Vec<Vec<u8>> = cases.iter().map(|(_, _, frame)| frame.clone()).collect();
    let arrived = exchange(from, to, &frames);
    let wrong: Vec<&str> = { cases.iter().zip(arrived) }
        .filter(|((_, right, _), arrived)| right != arrived)
        .map(|((name, _, _), _)| *name)
        .collect();
    assert!(wrong.is_empty(), "{wrong:?}");
    cases.iter().filter(|(_, right, _)| !right).count() as u64
}

fn own_sources() {
    run(async {
        let (pair, neighbour) = neighbours().await;
        let [container, far] = &pair.containers;
        let mut dropped = check(container, &neighbour, frames(4));
        dropped += check(container, &neighbour, resolution());
        // The VXLAN device answers solicitations itself.
        let mut to_far = frames(3);
        to_far
            .retain(|(name, _, _)| !["solicitation", "duplicate address detection"].contains(name));
        dropped += check(container, far, to_far);
        let counted = forged(&pair.hosts[0].sandboxes).remove(NETWORK).unwrap();
        assert_eq!(counted.ports[&port_name(2)], dropped, "{counted:?}");
        assert_eq!((counted.ports[&port_name(4)], counted.others), (0, 0));
        // The counters survive the removal of other endpoints.
        let mut fewer = pair.specs[0].clone();
        fewer.locals.remove(&endpoint_id(4));
        let fewer: Spec = [(NETWORK.to_owned(), fewer)].into();
        pair.hosts[0].settle(&fewer).await;
        let counted = forged(&pair.hosts[0].sandboxes).remove(NETWORK).unwrap();
        assert_eq!(counted.ports, [(port_name(2), dropped)].into());
    });
}

fn routers() {
    run(async {
        let (mut pair, neighbour) = neighbours().await;
        let foreign = ethernet(mac(4), mac(2), IPV4, &ipv4([203, 0, 113, 1], v4(4), 0));
        let other_mac = ethernet(mac(4), mac(3), IPV4, &ipv4([203, 0, 113, 1], v4(4), 0));
        let own = ethernet(mac(4), mac(2), IPV4, &ipv4(v4(2), v4(4), 0));
        let frames = [foreign, other_mac, own];
        for router in [true, false] {
            let local = pair.specs[0].locals.get_mut(&endpoint_id(2)).unwrap();
            local.any_source = router;
            pair.settle().await;
            let arrived = exchange(&pair.containers[0], &neighbour, &frames);
            assert_eq!(arrived, [router, false, true]);
        }
    });
}

fn two_interfaces() {
    run(async {
        let (mut pair, neighbour) = neighbours().await;
        let mut second = local(&pair.containers[0], 5);
        second.ifname = "eth1".to_owned();
        pair.specs[0].locals.insert(endpoint_id(5), second);
        pair.settle().await;
        for to in [5, 2] {
            assert!(pings(&neighbour, address(to)), "{to}");
            assert!(pings(&neighbour, address6(to)), "{to}");
        }
    });
}

/// Adopts a sandbox without a filter, and a container that accepts router advertisements.
fn adopted() {
    run(async {
        let (pair, neighbour) = neighbours().await;
        sh(
            &pair.hosts[0].sandbox(),
            "nft delete table bridge weft-sources",
        );
        let forged = ethernet(mac(4), mac(2), IPV4, &ipv4(v4(4), v4(4), 0));
        let own = ethernet(mac(4), mac(2), IPV4, &ipv4(v4(2), v4(4), 0));
        let frames = [forged, own];
        let arrived = exchange(&pair.containers[0], &neighbour, &frames);
        assert_eq!(arrived, [true, true], "control");
        let running = RunningPing::start(&pair.containers[0], address(4));
        pair.settle().await;
        running.assert_steady();
        let arrived = exchange(&pair.containers[0], &neighbour, &frames);
        assert_eq!(arrived, [false, true]);
    });
}

fn advertised_routes() {
    run(async {
        let pair = Pair::new();
        pair.settle().await;
        let container = &pair.containers[0];
        let switches = "cd /proc/sys/net; cat ipv6/conf/eth0/accept_ra ipv6/conf/eth0/accept_redirects \
                        ipv4/conf/eth0/accept_redirects ipv4/conf/all/accept_redirects";
        assert_eq!(sh(container, switches), "0\n0\n0\n0\n");
        // The state that an earlier version left after a neighbour's advertisement.
        for line in [
            "echo 1 > /proc/sys/net/ipv6/conf/eth0/accept_ra",
            "ip -6 route add default via fe80::7 dev eth0 proto ra metric 1024 expires 1800",
            "ip -6 route add 2001:db8:7::/64 dev eth0 proto kernel metric 256 expires 1800",
        ] {
            sh(container, line);
        }
        pair.settle().await;
        assert_eq!(sh(container, switches), "0\n0\n0\n0\n");
        let routes = sh(container, "ip -6 route show dev eth0");
        assert!(
            !routes.contains("proto ra") && !routes.contains("2001:db8:7"),
            "{routes}"
        );
        assert!(routes.contains("fd11::/64"), "{routes}");
    });
}

fn listener_reports() {
    run(async {
        let mut pair = Pair::new();
        let neighbour = pair.lab.namespace("c3");
        attach(&mut pair.specs, 1, &neighbour, 4);
        pair.hosts[0].apply(&pair.spec(0)).await;
        let report = |group: &str| {
            let router_alert = [ICMP6, 0, 5, 2, 0, 0, 1, 0];
            let one_record = [143, 0, 0, 0, 0, 0, 0, 1, 4, 0, 0, 0];
            let group: Ipv6Addr = group.parse().unwrap();
            let message = [&router_alert[..], &one_record, &group.octets()].concat();
            let packet = ipv6(link_local(2), "ff02::16".parse().unwrap(), 1, (0, &message));
            ethernet(Mac([0x33, 0x33, 0, 0, 0, 0x16]), mac(2), IPV6, &packet)
        };
        let frames = ["ff02::1:ff00:102", "ff05::99"].map(report);
        assert_eq!(
            exchange(&pair.containers[0], &neighbour, &frames),
            [false, true]
        );
    });
}
