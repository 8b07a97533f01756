//! Tests with the device, which a process holds like the data-plane process.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};

use etherparse::PacketBuilder;
use weft_encrypt::host::Mode;

use super::node::{
    INNER, NODE4, NODE6, PEER4, PEER6, Pair, ip_json, reconciled, run, spec, userspace,
};
use super::ns::{DEADLINE, ip};
use super::tap::Tap;

crate::cases!(
    device_carries_inner_port_traffic,
    any_rp_filter_accepts_device_frames,
    device_works_over_ipv6,
    lost_device_fails_closed,
    damaged_device_is_repaired,
    kernel_path_leaves_device_unused,
    other_device_with_the_name_is_refused,
    host_without_ipv6_routes_ipv4,
);

/// Returns a datagram from a peer's VXLAN device, as the data-plane process delivers it.
fn frame(tap: &Tap, from: &str, to: &str, payload: &[u8]) -> Vec<u8> {
    let builder = PacketBuilder::ethernet2([2, 0, 0, 0, 0, 1], tap.mac);
    let builder = match (ip(from), ip(to)) {
        (IpAddr::V4(from), IpAddr::V4(to)) => builder.ipv4(from.octets(), to.octets(), 64),
        (IpAddr::V6(from), IpAddr::V6(to)) => builder.ipv6(from.octets(), to.octets(), 64),
        _ => unreachable!(),
    };
    let mut bytes = Vec::new();
    builder
        .udp(40_000, INNER)
        .write(&mut bytes, payload)
        .unwrap();
    bytes
}

/// Waits for a frame from the device that contains this text.
fn await_frame(tap: &Tap, text: &str) -> Vec<u8> {
    loop {
        let frame = tap.frame();
        if frame
            .windows(text.len())
            .any(|part| part == text.as_bytes())
        {
            return frame;
        }
    }
}

fn device_carries_inner_port_traffic() {
    let pair = Pair::new();
    let mut host = pair.host();
    assert!(!reconciled(&mut host, &userspace()).tap);
    let tap = Tap::open(&pair.node);
    let report = reconciled(&mut host, &userspace());
    assert!(report.tap && report.ops == 3, "{report:?}");
    assert_eq!(reconciled(&mut host, &userspace()).ops, 0);
    let link = &ip_json(&pair.node, &["link", "show", "wf-esp"])[0];
    assert_eq!(link["mtu"], 1458);
    assert_eq!(link["txqlen"], weft_netns::engine::TAP_QUEUE);
    assert_eq!(link["qdisc"], "noqueue");
    let flags = link["flags"].to_string();
    assert!(
        flags.contains("NOARP") && flags.contains("\"UP\""),
        "{flags}"
    );
    let addresses = run(&pair.node, "ip", &["-6", "addr", "show", "wf-esp"]);
    assert_eq!(addresses, "", "no address of its own");
    let to = SocketAddr::new(ip(PEER4), INNER);
    pair.send(&pair.node, NODE4, to, "to the peer");
    let frame = await_frame(&tap, "to the peer");
    assert_eq!(frame[..6], tap.mac);
    assert_eq!(frame[26..30], [198, 18, 0, 1]);
    assert_eq!(frame[30..34], [198, 18, 0, 2]);
    pair.assert_closed("with the device");
}

fn any_rp_filter_accepts_device_frames() {
    let pair = Pair::new();
    let mut tap = Tap::open(&pair.node);
    let mut host = pair.host();
    let socket = pair.node.udp((NODE4, INNER));
    socket.set_read_timeout(Some(DEADLINE)).unwrap();
    for all in ["0", "1", "2"] {
        for own in ["0", "1", "2"] {
            let set = |switch, value| pair.node.0.set_sysctl(switch, value).unwrap();
            set("ipv4/conf/all/rp_filter", all);
            set("ipv4/conf/wf-esp/rp_filter", own);
            assert!(reconciled(&mut host, &userspace()).tap);
            tap.give(&frame(&tap, PEER4, NODE4, format!("{all}{own}").as_bytes()));
            let mut buffer = [0; 16];
            let (length, from) = socket.recv_from(&mut buffer).expect(all);
            assert_eq!(&buffer[..length], format!("{all}{own}").as_bytes());
            assert_eq!(from, SocketAddr::new(ip(PEER4), 40_000));
        }
    }
    assert_eq!(reconciled(&mut host, &userspace()).dropped_in, 0);
}

fn device_works_over_ipv6() {
    let pair = Pair::new();
    let mut tap = Tap::open(&pair.node);
    let mut host = pair.host();
    let spec = spec(Mode::Userspace, NODE6);
    reconciled(&mut host, &spec);
    assert_eq!(reconciled(&mut host, &spec).ops, 0);
    let to = SocketAddr::new(ip(PEER6), INNER);
    pair.send(&pair.node, NODE6, to, "to the peer");
    assert_eq!(await_frame(&tap, "to the peer")[..6], tap.mac);
    let socket = pair.node.udp((NODE6, INNER));
    socket.set_read_timeout(Some(DEADLINE)).unwrap();
    tap.give(&frame(&tap, PEER6, NODE6, b"from the peer"));
    let mut buffer = [0; 16];
    let length = socket.recv(&mut buffer).expect("a datagram in time");
    assert_eq!(&buffer[..length], b"from the peer");
    drop(socket);
    pair.assert_closed("over IPv6");
}

fn lost_device_fails_closed() {
    let pair = Pair::new();
    let mut host = pair.host();
    for round in ["first", "second"] {
        let tap = Tap::open(&pair.node);
        assert!(reconciled(&mut host, &userspace()).tap);
        let to = SocketAddr::new(ip(PEER4), INNER);
        pair.send(&pair.node, NODE4, to, round);
        await_frame(&tap, round);
        tap.vanish(&pair.node);
        pair.assert_closed("after the device vanished");
        let report = reconciled(&mut host, &userspace());
        assert!(!report.tap && report.ops == 0, "{report:?}");
    }
}

fn damaged_device_is_repaired() {
    let pair = Pair::new();
    let tap = Tap::open(&pair.node);
    let mut host = pair.host();
    reconciled(&mut host, &userspace());
    for damage in [
        "link set wf-esp mtu 1000",
        "link set wf-esp arp on",
        "link set wf-esp txqueuelen 1000",
        "link set wf-esp down",
        "link set wf-esp addrgenmode eui64",
        "addr flush dev wf-esp",
        "route flush table 2003304448",
        "rule del pref 110",
    ] {
        let arguments: Vec<&str> = damage.split(' ').collect();
        run(&pair.node, "ip", &arguments);
        pair.assert_closed(damage);
        assert!(reconciled(&mut host, &userspace()).ops > 0, "{damage}");
        assert_eq!(reconciled(&mut host, &userspace()).ops, 0, "{damage}");
        let to = SocketAddr::new(ip(PEER4), INNER);
        pair.send(&pair.node, NODE4, to, "again");
        await_frame(&tap, "again");
    }
}

fn kernel_path_leaves_device_unused() {
    let pair = Pair::new();
    let mut tap = Tap::open(&pair.node);
    let mut host = pair.host();
    reconciled(&mut host, &userspace());
    let spec = spec(Mode::Kernel, NODE4);
    let report = reconciled(&mut host, &spec);
    assert!(!report.tap && report.ops > 0);
    assert!(!run(&pair.node, "ip", &["rule"]).contains("2003304448"));
    let socket = pair.node.udp((NODE4, INNER));
    tap.give(&frame(&tap, PEER4, NODE4, b"past the kernel"));
    while reconciled(&mut host, &spec).dropped_in == 0 {
        std::thread::yield_now();
    }
    socket.set_nonblocking(true).unwrap();
    let got = socket.recv(&mut [0; 16]).map_err(|error| error.kind());
    assert_eq!(got, Err(ErrorKind::WouldBlock));
}

fn other_device_with_the_name_is_refused() {
    let pair = Pair::new();
    run(
        &pair.node,
        "ip",
        &["link", "add", "wf-esp", "type", "bridge"],
    );
    let mut host = pair.host();
    let error = host.reconcile(Some(&userspace())).unwrap_err();
    assert!(error.to_string().contains("not a TAP"), "{error}");
    pair.assert_closed("with another device");
}

fn host_without_ipv6_routes_ipv4() {
    let pair = Pair::new();
    let off = || std::fs::write("/proc/sys/net/ipv6/conf/all/disable_ipv6", "1");
    pair.node.run(off).unwrap();
    let tap = Tap::open(&pair.node);
    let mut host = pair.host();
    reconciled(&mut host, &userspace());
    pair.send(&pair.node, NODE4, SocketAddr::new(ip(PEER4), INNER), "only");
    await_frame(&tap, "only");
    let error = host
        .reconcile(Some(&spec(Mode::Userspace, NODE6)))
        .unwrap_err();
    assert!(error.to_string().contains("IPv6 is disabled"), "{error}");
}
