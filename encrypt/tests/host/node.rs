//! A node and its neighbour on the underlay, with a capture of the wire between them.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};

use serde_json::Value;
use weft_encrypt::host::{HostReconciler, HostReport, HostSpec, Mode};
use weft_test_netns::capture::{Wire, contains};

use super::ns::{DEADLINE, Ns, ip, join};

pub(super) const NODE4: &str = "198.18.0.1";
pub(super) const PEER4: &str = "198.18.0.2";
pub(super) const NODE6: &str = "2001:db8::1";
pub(super) const PEER6: &str = "2001:db8::2";
pub(super) const INNER: u16 = 4790;
/// Port without any restriction.
const OTHER: u16 = 4791;

pub(super) struct Pair {
    pub(super) node: Ns,
    pub(super) peer: Ns,
}

impl Pair {
    pub(super) fn new() -> Self {
        let (node, peer) = (Ns::new(), Ns::new());
        join(
            "eth0",
            (&node, &["198.18.0.1/24", "2001:db8::1/64"]),
            (&peer, &["198.18.0.2/24", "2001:db8::2/64"]),
        );
        Self { node, peer }
    }

    pub(super) fn host(&self) -> HostReconciler {
        self.node.run(HostReconciler::open).unwrap()
    }

    /// Asserts that unencrypted datagrams to the inner port neither leave the node nor reach a socket on it.
    pub(super) fn assert_closed(&self, when: &str) {
        for (node, peer) in [(NODE4, PEER4), (NODE6, PEER6)] {
            let wire = self.peer.run(Wire::all);
            self.send(&self.node, node, SocketAddr::new(ip(peer), INNER), "clear");
            // The marker follows the datagram, which would arrive first.
            self.send(&self.node, node, SocketAddr::new(ip(peer), OTHER), "marker");
            assert_only(&wire, b"marker", b"clear", when);

            let [socket, other] = [INNER, OTHER].map(|port| {
                let socket = self.node.udp((ip(node), port));
                socket.set_read_timeout(Some(DEADLINE)).unwrap();
                socket
            });
            self.send(&self.peer, peer, SocketAddr::new(ip(node), INNER), "clear");
            self.send(&self.peer, peer, SocketAddr::new(ip(node), OTHER), "marker");
            other.recv(&mut [0; 16]).expect("the marker in time");
            socket.set_nonblocking(true).unwrap();
            let got = socket.recv(&mut [0; 16]).map_err(|error| error.kind());
            assert_eq!(got, Err(ErrorKind::WouldBlock), "{when}");
        }
    }

    /// Tries to send a datagram.
    pub(super) fn send(&self, ns: &Ns, from: &'static str, to: SocketAddr, payload: &str) {
        let payload = payload.to_owned();
        ns.run(move || {
            let socket = UdpSocket::bind((ip(from), 0)).unwrap();
            let _ = socket.send_to(payload.as_bytes(), to);
        });
    }
}

/// Waits for one text, and asserts that the other one does not arrive before it.
fn assert_only(wire: &Wire, wanted: &[u8], other: &[u8], when: &str) {
    loop {
        let frame = wire.receive(DEADLINE).expect("the marker in time");
        assert!(
            !contains(&frame, other),
            "{when}: left in clear: {frame:02x?}"
        );
        if contains(&frame, wanted) {
            return;
        }
    }
}

pub(super) fn spec(mode: Mode, local: &str) -> HostSpec {
    HostSpec {
        mode,
        inner_port: INNER,
        local: ip(local),
        tap_mtu: 1458,
        allowed: BTreeMap::from([
            (ip(PEER4), [4097, 70_000].into()),
            (ip(PEER6), [4097].into()),
        ]),
        as_esp_except: Default::default(),
        test_vni: None,
        routes: Default::default(),
        esp_port: 4500,
        wire: Default::default(),
    }
}

pub(super) fn userspace() -> HostSpec {
    spec(Mode::Userspace, NODE4)
}

pub(super) fn reconciled(host: &mut HostReconciler, spec: &HostSpec) -> HostReport {
    host.reconcile(Some(spec)).unwrap()
}

/// Returns the output of `ip -j` in a namespace.
pub(super) fn ip_json(ns: &Ns, arguments: &[&str]) -> Value {
    let mut all = vec!["-j"];
    all.extend(arguments);
    let output = run(ns, "ip", &all);
    let text = output.trim();
    let text = if text.is_empty() { "[]" } else { text };
    serde_json::from_str(text).unwrap_or_else(|error| panic!("ip {all:?}: {error}: {text}"))
}

/// Runs a system program in a namespace, and returns its output.
pub(super) fn run(ns: &Ns, program: &str, arguments: &[&str]) -> String {
    let mut command = weft_test_netns::tools::command(program);
    let output = ns.run(|| command.args(arguments).output()).expect(program);
    assert!(
        output.status.success(),
        "{program} {arguments:?}: {output:?}"
    );
    String::from_utf8(output.stdout).unwrap()
}
