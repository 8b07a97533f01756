//! Sends the same generated connections through a stateful filter, with and without leases and meters.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use weft_netns::Netns;
use weft_overlay::fast::{FastPathMeter, MeteredFlow};

use super::conversations::{Conversations, FLOOD_PORT, SERVER_PORTS};
use super::{Arrivals, FRAMES, Site, compare};
use crate::lab::*;

/// The endpoints of h1.
const LOCALS: [u8; 3] = [2, 4, 5];
/// More connections than can have a lease.
const FLOOD: u16 = 34_000;
/// Frames between two events.
const PHASE: u16 = FRAMES / 4;

/// No entry may expire in only one of the runs.
const SYSCTLS: [(&str, &str); 7] = [
    ("netfilter/nf_conntrack_tcp_loose", "0"),
    ("netfilter/nf_conntrack_tcp_be_liberal", "1"),
    ("netfilter/nf_conntrack_checksum", "0"),
    ("netfilter/nf_conntrack_udp_timeout", "3600"),
    ("netfilter/nf_conntrack_udp_timeout_stream", "3600"),
    ("netfilter/nf_conntrack_tcp_timeout_syn_sent", "3600"),
    ("netfilter/nf_conntrack_tcp_timeout_syn_recv", "3600"),
];

pub(super) fn same_frames() {
    let seed = super::prepare();
    run(async {
        let (ordinary, ordinary_bytes) = converse(false, seed).await;
        let (fast, fast_bytes) = converse(true, seed).await;
        for phase in 0..4 {
            let bridged = |all: &Arrivals| {
                let keys = all.keys().filter(|key| key.0 / PHASE == phase);
                keys.filter(|key| key.1 == "vxlan0").count()
            };
            let (before, after) = (bridged(&ordinary), bridged(&fast));
            assert!(after + 100 < before, "{phase}: {after} instead of {before}");
        }
        compare(ordinary, fast, seed);
        assert_eq!(fast_bytes, ordinary_bytes);
    });
}

/// Returns what has arrived, and the bytes that the bridge and the meters have counted. Without answered probes, the
/// traffic with h2 is not observed.
async fn converse(fast_path: bool, seed: u64) -> (Arrivals, u64) {
    let mut site = Site::new(fast_path).await;
    add_filter(&site);
    let mut meter = restrict(&site).await;
    let (mut talks, mut arrivals) = (Conversations::new(seed), Arrivals::new());
    let mut phase = |site: &Site, phase: u16| {
        let numbers = phase * PHASE..(phase + 1) * PHASE;
        arrivals.extend(site.exchange(numbers, |number| talks.next(number)));
    };
    phase(&site, 0);

    // Open connections are forbidden, but only at one of the bridge's ports.
    let deny = format!("oifname {} th dport 81 drop", port_name(4));
    let sandbox = site.hosts[0].sandbox();
    sh(
        &sandbox,
        &format!("nft add rule bridge ports denied {deny}"),
    );
    site.overlay.fast_path().revoke_leases().unwrap();
    phase(&site, 1);

    site.exchange(0..FLOOD, Conversations::flood);
    phase(&site, 2);

    let mut bytes: u64 = meter.read(Instant::now()).values().sum();
    drop(meter);
    site.overlay = site.hosts[0].overlay().await;
    site.overlay.fast_path().restrict(NETWORK, ports());
    site.reconcile().await;
    meter = restrict(&site).await;
    phase(&site, 3);

    bytes += meter.read(Instant::now()).values().sum::<u64>();
    assert_eq!(bytes > 0, fast_path);
    let listed = sh(&sandbox, "nft list chain bridge ports counted");
    let (_, counted) = listed.split_once("bytes ").unwrap();
    let counted = counted.split_whitespace().next().unwrap();
    (arrivals, bytes + counted.parse::<u64>().unwrap())
}

fn ports() -> BTreeSet<String> {
    LOCALS.map(port_name).into()
}

/// Permits new connections to the ports 80 and 81.
fn add_filter(site: &Site) {
    let sandbox = site.hosts[0].sandbox();
    let stateful = |family| {
        format!(
            "nft 'table {family} stateful {{
                chain early {{ type filter hook prerouting priority -300; udp dport {FLOOD_PORT} notrack; }}
                chain judged {{
                    type filter hook forward priority -10; policy drop;
                    meta protocol != {{ ip, ip6 }} accept
                    ct state established,untracked accept
                    ct state new th dport 80-81 accept
                }}
            }}'"
        )
    };
    let (_, has_bridge_tracking) = try_sh(&sandbox, &stateful("bridge"));
    if !has_bridge_tracking {
        sh(&sandbox, &stateful("inet"));
        let calls = "nf_call_iptables 1 nf_call_ip6tables 1";
        sh(&sandbox, &format!("ip link set br0 type bridge {calls}"));
    }
    let netns = Netns::open(&sandbox).unwrap();
    netns.set_sysctls(&SYSCTLS).unwrap();
    sh(
        &sandbox,
        "nft 'table bridge ports {
            chain denied { type filter hook forward priority -20; }
            chain counted {
                type filter hook forward priority 1000; iifname != vxlan0 oifname != vxlan0 meta l4proto { tcp, udp } counter;
            }
        }'",
    );
    // Their answers would change the state of connections.
    for container in &site.containers {
        let deaf = "chain c { type filter hook prerouting priority 0; policy drop; }";
        sh(container, &format!("nft 'table inet deaf {{ {deaf}; }}'"));
    }
}

/// Restricts all endpoints, and gives the flows between them a meter.
async fn restrict(site: &Site) -> FastPathMeter {
    let path = site.overlay.fast_path();
    path.restrict(NETWORK, ports());
    let is_ready = async {
        while path.state(NETWORK).is_some_and(|it| it.reason.is_some()) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        () = is_ready => {}
        () = path.watch(|| None) => {}
        () = tokio::time::sleep(crate::wire::LONG) => panic!("{:?}", path.state(NETWORK)),
    }
    let (mut meter, now) = (path.meter(NETWORK.to_owned(), true), Instant::now());
    meter.read(now);
    for flow in all_flows() {
        meter.add(flow, now);
    }
    meter
}

fn all_flows() -> Vec<MeteredFlow> {
    let v4 = LOCALS.map(|n| IpAddr::from(address(n)));
    let mut flows = Vec::new();
    for addresses in [v4, LOCALS.map(address6)] {
        let servers = addresses
            .iter()
            .flat_map(|it| SERVER_PORTS.map(|port| (*it, port)));
        for server in servers.chain([(addresses[0], FLOOD_PORT)]) {
            for client in addresses {
                let kinds = [(6, false), (6, true), (17, false), (17, true)];
                flows.extend(kinds.map(|(protocol, is_reply)| MeteredFlow {
                    client,
                    server: server.into(),
                    protocol,
                    is_reply,
                }));
            }
        }
    }
    flows
}
