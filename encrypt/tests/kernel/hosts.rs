//! Two hosts with an encrypted network between them.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::process::Output;
use std::thread;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use weft_encrypt::datapath::{DeviceForm, ESP_PORT, PathSpec, PeerSpec, SaName};
use weft_encrypt::esp::Spi;
use weft_encrypt::host::{HostReconciler as Guard, HostSpec, Mode};
use weft_encrypt::kernel::{KernelError, KernelPath};
use weft_encrypt::keys::{Epoch, SaKey};
use weft_encrypt::rotation::{KeyId, SessionId};

use super::ns::{DEADLINE, Ns, await_free, ip, join};
use super::translator::Translator;

pub(super) const INNER: u16 = 4790;
pub(super) const VNI: u32 = 4097;
/// Port of the echo servers.
pub(super) const ECHO: u16 = 7;

/// The addresses of an underlay.
#[derive(Clone, Copy)]
pub(super) struct Underlay {
    pub(super) ends: [&'static str; 2],
    length: u8,
    mtu: u32,
}

pub(super) const V4: Underlay = Underlay {
    ends: ["198.18.0.1", "198.18.0.2"],
    length: 24,
    mtu: 1408,
};

pub(super) const V6: Underlay = Underlay {
    ends: ["2001:db8::1", "2001:db8::2"],
    length: 64,
    mtu: 1388,
};

/// A host: its namespace, run directory and data path.
pub(super) struct Host {
    pub(super) ns: Ns,
    pub(super) run_dir: TempDir,
    pub(super) spec: PathSpec,
    pub(super) path: Option<KernelPath>,
    /// Its address on the encrypted network.
    pub(super) address: IpAddr,
}

impl Host {
    pub(super) fn path(&self) -> &KernelPath {
        self.path.as_ref().unwrap()
    }

    pub(super) fn local(&self) -> IpAddr {
        self.spec.local
    }

    pub(super) fn start(&mut self) {
        let (spec, dir) = (self.spec.clone(), self.run_dir.path());
        let start = || {
            KernelPath::start(spec.clone(), dir, None).map_err(|error| match error {
                KernelError::Socket { source, .. } => source,
                other => io::Error::other(other),
            })
        };
        self.path = Some(self.ns.run(|| await_free(start)).unwrap());
    }

    /// Installs the agent's guard around the data path.
    pub(super) fn guard(&self) -> Guard {
        let mut guard = self.ns.run(Guard::open).unwrap();
        guard.reconcile(Some(&self.host_spec())).unwrap();
        guard
    }

    pub(super) fn host_spec(&self) -> HostSpec {
        let peers = self.spec.peers.iter();
        HostSpec {
            mode: Mode::Kernel,
            inner_port: INNER,
            local: self.spec.local,
            tap_mtu: 1458,
            allowed: peers
                .map(|(peer, spec)| (*peer, spec.networks.clone()))
                .collect(),
            as_esp_except: Default::default(),
            test_vni: None,
            routes: Default::default(),
            esp_port: 4500,
            wire: Default::default(),
        }
    }

    /// Echoes datagrams and streams on the echo port until the end of the test.
    pub(super) fn serve(&self) {
        let at = (self.address, ECHO);
        let socket = self.ns.udp(at);
        thread::spawn(move || {
            let mut buffer = [0; 65_536];
            while let Ok((length, from)) = socket.recv_from(&mut buffer) {
                let _ = socket.send_to(&buffer[..length], from);
            }
        });
        let listener = self.ns.run(|| TcpListener::bind(at)).unwrap();
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                thread::spawn(move || {
                    let (mut reader, mut writer) = (stream.try_clone().unwrap(), stream);
                    let _ = io::copy(&mut reader, &mut writer);
                });
            }
        });
    }

    /// Opens a socket on the encrypted network.
    pub(super) fn socket(&self) -> UdpSocket {
        let at = (self.address, 0);
        let socket = self.ns.udp(at);
        socket.set_read_timeout(Some(DEADLINE)).unwrap();
        socket
    }

    /// Sends a datagram to a host's echo port, and expects it back.
    pub(super) fn ping(&self, to: &Self, payload: &[u8]) {
        let socket = self.socket();
        socket.send_to(payload, (to.address, ECHO)).unwrap();
        let mut buffer = vec![0; 65_536];
        let (length, from) = socket.recv_from(&mut buffer).expect("the echo in time");
        assert_eq!(from, SocketAddr::new(to.address, ECHO));
        assert_eq!(&buffer[..length], payload);
    }

    /// Sends `length` bytes over TCP, and expects them back.
    pub(super) fn stream(&self, to: &Self, length: usize) {
        let at = (to.address, ECHO);
        let mut stream = self.ns.run(|| TcpStream::connect(at)).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        let sent: Vec<u8> = (0..length).map(|at| ((at * 31) >> 3) as u8).collect();
        let (mut writer, bytes) = (stream.try_clone().unwrap(), sent.clone());
        let writer = thread::spawn(move || writer.write_all(&bytes).unwrap());
        let mut got = vec![0; length];
        stream.read_exact(&mut got).expect("the bytes in time");
        writer.join().unwrap();
        assert!(got == sent, "other bytes came back");
    }
}

/// Creates two hosts on one wire, with data paths but without keys.
pub(super) fn hosts(underlay: Underlay) -> [Host; 2] {
    let mut hosts = bare(underlay);
    for host in &mut hosts {
        host.start();
    }
    hosts
}

/// Creates the same hosts without data paths.
pub(super) fn bare(underlay: Underlay) -> [Host; 2] {
    let namespaces = [Ns::new(), Ns::new()];
    let nets = underlay
        .ends
        .map(|end| format!("{end}/{}", underlay.length));
    join(
        "under",
        (&namespaces[0], &[&nets[0]]),
        (&namespaces[1], &[&nets[1]]),
    );
    let mut index = 0;
    namespaces.map(|ns| {
        use_gro(&ns, "under");
        let host = host(ns, underlay, index);
        index += 1;
        host
    })
}

/// Creates two hosts without data paths, of which the first is behind NAT.
pub(super) fn translated() -> ([Host; 2], Translator) {
    const ENDS: Underlay = Underlay {
        ends: ["10.1.1.1", "192.0.2.2"],
        ..V4
    };
    let [left, right] = [Ns::new(), Ns::new()];
    let translator = Translator::between(&left, &right, 20_000);
    use_gro(&translator.0, "out");
    use_gro(&right, "out");
    ([host(left, ENDS, 0), host(right, ENDS, 1)], translator)
}

/// Waits until the condition is met.
pub(super) fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let start = Instant::now();
    while !is_so() {
        assert!(start.elapsed() < DEADLINE, "not so in time: {what}");
        thread::sleep(Duration::from_millis(2));
    }
}

/// Whether the module for ESP's receive offload is loaded.
pub(super) fn has_offload_module() -> bool {
    Path::new("/sys/module/esp4_offload").exists()
}

/// Makes a host's end of the wire behave like a network card: a veth uses GRO only if its peer lacks TSO.
pub(super) fn use_gro(ns: &Ns, ifname: &str) {
    if has_offload_module() {
        succeed(ns, &format!("ethtool -K {ifname} tso off gro on"));
    }
}

fn host(ns: Ns, underlay: Underlay, index: usize) -> Host {
    let (local, peer) = (underlay.ends[index], underlay.ends[1 - index]);
    let address = format!("10.9.0.{}", index + 1);
    let networks = [VNI].into();
    let spec = PathSpec {
        local: ip(local),
        esp_port: ESP_PORT,
        inner_port: INNER,
        underlay_mtu: 1500,
        peers: BTreeMap::from([(
            ip(peer),
            PeerSpec {
                networks,
                ..PeerSpec::default()
            },
        )]),
        form: DeviceForm::Vxlan,
        steering: None,
        test_vni: None,
        ports: BTreeMap::new(),
    };
    for command in [
        // Datagrams of the user-space path have no inner checksum, even over IPv6.
        format!(
            "ip link add vx0 type vxlan id {VNI} local {local} remote {peer} dstport {INNER} \
             udp6zerocsumrx"
        ),
        format!("ip link set vx0 up mtu {}", underlay.mtu),
        format!("ip addr add {address}/24 dev vx0"),
    ] {
        succeed(&ns, &command);
    }
    Host {
        ns,
        run_dir: TempDir::new().unwrap(),
        spec,
        path: None,
        address: ip(&address),
    }
}

/// Returns the name of the peer's SA with this number.
pub(super) fn name(peer: IpAddr, number: u32) -> SaName {
    SaName {
        peer,
        key: KeyId {
            session: SessionId(77),
            epoch: Epoch(number.into()),
        },
        spi: Spi::new(0x1000 + number).unwrap(),
    }
}

/// Returns the key with this number for packets to a host.
pub(super) fn key(to: IpAddr, number: u32) -> SaKey {
    let mut bytes = [0x5a; 36];
    bytes[..4].copy_from_slice(&number.to_be_bytes());
    match to {
        IpAddr::V4(v4) => bytes[4..8].copy_from_slice(&v4.octets()),
        IpAddr::V6(v6) => bytes[4..20].copy_from_slice(&v6.octets()),
    }
    SaKey::from_bytes(bytes)
}

/// Installs the keys with this number in both directions, first at the receiver.
pub(super) fn rekey([a, b]: &[Host; 2], number: u32) {
    for (from, to) in [(a, b), (b, a)] {
        let inbound = name(from.local(), number);
        to.path()
            .install_inbound(inbound, key(to.local(), number))
            .unwrap();
    }
    for (from, to) in [(a, b), (b, a)] {
        let outbound = name(to.local(), number);
        from.path()
            .switch_outbound(outbound, key(to.local(), number))
            .unwrap();
    }
}

/// Runs a program in a namespace.
pub(super) fn run(ns: &Ns, command: &str) -> Output {
    let words: Vec<&str> = command.split_whitespace().collect();
    let mut program = weft_test_netns::tools::command(words[0]);
    ns.run(|| program.args(&words[1..]).output())
        .expect(command)
}

pub(super) fn succeed(ns: &Ns, command: &str) -> String {
    let output = run(ns, command);
    assert!(output.status.success(), "{command}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Returns protocol and ports of a frame over IPv4 or IPv6; `None` for frames without ports.
pub(super) fn ports(frame: &[u8]) -> Option<(u8, u16, u16)> {
    let (protocol, at) = match frame.get(12..14)? {
        [8, 0] => (*frame.get(23)?, 34),
        [0x86, 0xdd] => (*frame.get(20)?, 54),
        _ => return None,
    };
    let port = |at: usize| Some(u16::from_be_bytes([*frame.get(at)?, *frame.get(at + 1)?]));
    Some((protocol, port(at)?, port(at + 2)?))
}
