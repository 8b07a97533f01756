//! Sends the same generated frames through the ordinary and the fast path, and compares what arrives.

mod batches;
mod cards;
mod conversations;
mod frames;
mod restart;
mod restricted;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Instant;

use nix::sched::{CpuSet, sched_getcpu, sched_setaffinity};
use nix::unistd::Pid;
use weft_netns::Netns;
use weft_overlay::fast::FastMode;
use weft_overlay::guard::{Guard, GuardSpec};
use weft_overlay::{Overlay, ReconcileScope, Spec};
use weft_test_netns::capture::Wire;

use self::cards::Cards;
use self::frames::{Generator, TAG};
use crate::lab::*;

pub(crate) const CASES: &[(&str, fn())] = &[
    ("fast_path_delivers_the_same_frames", same_frames),
    ("fast_path_filters_the_same_frames", restricted::same_frames),
    ("fast_path_delivers_batched_datagrams", batches::all_arrive),
    (
        "fast_path_of_a_former_agent_pauses",
        restart::pause_applies_at_once,
    ),
];

const FRAMES: u16 = 6000;
/// Frames between two pauses; far fewer than any queue holds.
const BURST: u16 = 50;
const CARD: [u8; 6] = [2, 0, 0, 0, 0, 1];

/// The frames that arrived, by their number and place.
type Arrivals = BTreeMap<(u16, &'static str), Vec<Vec<u8>>>;

enum Sender {
    /// An endpoint of h1.
    Container(u8),
    /// h2.
    Underlay,
}

pub(crate) fn obstacle() -> Option<String> {
    let is_root = weft_test_netns::tools::is_real_root().unwrap();
    let no_root = (!is_root).then(|| "eBPF needs root".to_owned());
    no_root.or_else(|| {
        weft_overlay::fast::probe()
            .err()
            .filter(|why| why.contains("Linux"))
    })
}

/// Returns the seed.
fn prepare() -> u64 {
    let seed = std::env::var("WEFT_TEST_SEED").map_or(1, |text| text.parse().unwrap());
    // Frames then stay in order, except between the paths.
    let mut processor = CpuSet::new();
    processor.set(sched_getcpu().unwrap()).unwrap();
    sched_setaffinity(Pid::from_raw(0), &processor).unwrap();
    seed
}

fn same_frames() {
    let seed = prepare();
    let exchange = |site: Site| {
        let mut generator = Generator(fastrand::Rng::with_seed(seed));
        site.exchange(0..FRAMES, |number| match generator.pick(&[2, 2, 5, 0, 0]) {
            0 => (Sender::Underlay, generator.tunnel_packet(CARD, number)),
            from => (Sender::Container(from), generator.frame(from, number)),
        })
    };
    run(async {
        let ordinary = exchange(Site::new(false).await);
        let fast = exchange(Site::new(true).await);
        let count = |all: &Arrivals, place| all.keys().filter(|key| key.1 == place).count();
        // Both directions of the tunnel and local frames have left the bridge.
        for place in ["vxlan0", "bridge"] {
            let (before, after) = (count(&ordinary, place), count(&fast, place));
            assert!(after + 300 < before, "{place}: {after} instead of {before}");
        }
        compare(ordinary, fast, seed);
    });
}

fn compare(mut ordinary: Arrivals, mut fast: Arrivals, seed: u64) {
    for all in [&mut ordinary, &mut fast] {
        all.retain(|key, _| !["vxlan0", "bridge"].contains(&key.1));
    }
    let numbers: BTreeSet<u16> = ordinary.keys().map(|key| key.0).collect();
    let share = numbers.len() * 100 / usize::from(FRAMES);
    assert!((20..80).contains(&share), "{share} % of the frames arrive");
    for key in ordinary.keys().chain(fast.keys()) {
        let (wanted, found) = (ordinary.get(key), fast.get(key));
        assert!(
            wanted == found,
            "seed {seed}, {key:?}:\n{wanted:02x?}\n{found:02x?}"
        );
    }
}

/// h1 with the endpoints 2 and 4 and the router 5, and a second network with the same addresses. h2 has no overlay.
struct Site {
    hosts: [Host; 2],
    containers: Vec<PathBuf>,
    overlay: Overlay,
    spec: Spec,
    _guard: Guard,
    _cards: Option<Cards>,
    _lab: Lab,
}

impl Site {
    async fn new(fast_path: bool) -> Self {
        let lab = Lab::new();
        let mut cards = Cards::wanted();
        let hosts = match &mut cards {
            Some(cards) => lab.two_hosts_on(|hosts| cards.lend(hosts)),
            None => lab.two_hosts(),
        };
        for (host, n) in hosts.iter().zip(1..) {
            // The wire carries every generated packet.
            sh(
                &host.netns,
                &format!("ip link set u0 mtu 1600 address 02:00:00:00:00:0{n}"),
            );
        }
        sh(
            &hosts[0].netns,
            "ip neighbour replace 198.18.0.2 lladdr 02:00:00:00:00:02 dev u0",
        );
        let containers = Vec::from(["c2", "c4", "c5", "twin"].map(|name| lab.namespace(name)));
        let mut spec = sandbox_spec(1);
        spec.fast_path = if fast_path {
            FastMode::On
        } else {
            FastMode::Off
        };
        spec.remotes = [remote(3, 2), remote(6, 2)].into();
        spec.reserved = [address(200).into(), address6(200)].into();
        let mut other = spec.clone();
        other.vni += 1;
        other.locals = [(endpoint_id(9), local(&containers[3], 4))].into();
        for (container, n) in containers.iter().zip([2, 4, 5]) {
            let mut local = local(container, n);
            local.any_source = n == 5;
            spec.locals.insert(endpoint_id(n), local);
        }
        let spec: Spec = [(NETWORK.to_owned(), spec), (OTHER.to_owned(), other)].into();
        let mut overlay = hosts[0].overlay().await;
        let report = overlay.reconcile(&spec, ReconcileScope::All).await;
        assert!(report.is_clean(), "{report:?}");
        let state = overlay.fast_path().state(NETWORK);
        assert_eq!(
            state.as_ref().is_some_and(|it| it.is_active),
            fast_path,
            "{state:?}"
        );
        assert_eq!(overlay.reconcile(&spec, ReconcileScope::All).await.ops, 0);
        for container in &containers {
            // A privileged container can exceed the network's MTU.
            sh(container, "ip link set eth0 mtu 1500");
        }
        cards.iter().for_each(Cards::wait_for_carrier);
        Self {
            _guard: guard(&hosts[0].netns),
            _cards: cards,
            hosts,
            containers,
            overlay,
            spec,
            _lab: lab,
        }
    }

    async fn reconcile(&mut self) {
        let report = self
            .overlay
            .reconcile(&self.spec, ReconcileScope::All)
            .await;
        assert!(report.is_clean(), "{report:?}");
    }

    fn exchange(
        &self,
        numbers: Range<u16>,
        mut generate: impl FnMut(u16) -> (Sender, Vec<u8>),
    ) -> Arrivals {
        let sandbox = self.hosts[0].sandbox();
        let ends = self.containers.iter().map(|netns| wire(netns, "eth0"));
        let mut wires: Vec<_> = ["c2", "c4", "c5", "twin"].into_iter().zip(ends).collect();
        wires.push(("h2", wire(&self.hosts[1].netns, "u0")));
        wires.push(("vxlan0", wire(&sandbox, "vxlan0")));
        // Only the bridge sends through this port; `same_frames` lets c4 send nothing.
        wires.push(("bridge", wire(&sandbox, &port_name(4))));
        let mut arrivals = Arrivals::new();
        for number in numbers {
            let (sender, frame) = generate(number);
            let place = match sender {
                Sender::Container(2) => 0,
                Sender::Container(4) => 1,
                Sender::Container(_) => 2,
                Sender::Underlay => 4,
            };
            wires[place].1.offer(&frame);
            if (number + 1) % BURST == 0 {
                Self::flush(&wires, &mut arrivals);
            }
        }
        // A card may still hold frames for h1.
        Self::flush(&wires, &mut arrivals);
        arrivals
    }

    /// Waits until frames on the longest paths have arrived, and collects those before them.
    fn flush(wires: &[(&'static str, Wire)], arrivals: &mut Arrivals) {
        const END: &[u8] = &[0x88, 0xb5, b'e', b'n', b'd'];
        let end = |to: u8| [&mac(to).0[..], &mac(2).0, END].concat();
        for (to, place) in [(3, 4), (4, 1), (3, 4)] {
            wires[0].1.send(&end(to));
            let (name, wire) = &wires[place];
            let deadline = Instant::now() + crate::wire::LONG;
            loop {
                let frame = wire
                    .receive(deadline - Instant::now())
                    .expect("the last frame");
                if frame.ends_with(END) {
                    break;
                }
                note(arrivals, name, frame);
            }
        }
        for (name, wire) in wires {
            for frame in wire.frames() {
                note(arrivals, name, frame);
            }
        }
    }
}

fn note(arrivals: &mut Arrivals, place: &'static str, mut frame: Vec<u8>) {
    let Some((rest, number)) = frame
        .split_last_chunk()
        .filter(|(rest, _)| rest.ends_with(TAG))
    else {
        return;
    };
    let (number, is_udp) = (u16::from_be_bytes(*number), rest[23] == 17);
    if place == "h2" {
        // h1's ICMP errors quote packets, as often as a rate limit permits.
        if !is_udp {
            return;
        }
        let port = u16::from_be_bytes([frame[34], frame[35]]);
        assert!((512..1024).contains(&port), "source port {port}");
        let words = frame[14..34]
            .chunks(2)
            .map(|it| u32::from(it[0]) << 8 | u32::from(it[1]));
        assert_eq!(words.sum::<u32>() % 0xffff, 0, "checksum of {frame:02x?}");
        // The identification, the checksum and the source port are random.
        for at in [18, 24, 34] {
            frame[at..at + 2].fill(0);
        }
    }
    arrivals.entry((number, place)).or_default().push(frame);
}

fn wire(netns: &Path, name: &str) -> Wire {
    Netns::open(netns).unwrap().run(|| Wire::on(name)).unwrap()
}

fn guard(host: &Path) -> Guard {
    let spec = GuardSpec {
        port: VXLAN_PORT,
        inner_port: VXLAN_PORT + 1,
        members: [1, 2, 3].map(vtep).into(),
        local: Some(vtep(1)),
        paths: paths(),
        networks: [4097, 4098].into(),
        ..GuardSpec::default()
    };
    let open = || Guard::open("weft").unwrap();
    let mut guard = Netns::open(host).unwrap().run(open).unwrap();
    guard.reconcile(&spec).unwrap();
    guard
}
