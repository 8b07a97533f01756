//! Tests of the addresses that legs may send from.

use weft_netns::FrameSender;
use weft_overlay::gateway::layout::port;
use weft_overlay::sources::forged_in;

use super::*;

pub(super) const CASES: &[Case] = &[
    ("legs_send_from_own_addresses_only", own_addresses_only),
    ("gateway_bridge_learns_no_address", learns_no_address),
    ("ended_leg_loses_its_sources", ended_leg),
];

/// MAC address of the first leg.
const VICTIM: &str = "02:42:c0:a8:f0:02";

/// Returns a host and the containers of two legs.
async fn neighbours(lab: &Lab) -> (Host, PathBuf, PathBuf) {
    let host = lab.host("h1");
    let (victim, intruder) = (lab.namespace("c1"), lab.namespace("c2"));
    let wanted = spec(&[("leg-a", &victim), ("leg-b", &intruder)]);
    settle(&host, Some(&wanted)).await;
    (host, victim, intruder)
}

fn own_addresses_only() {
    run(async {
        let lab = Lab::new();
        let (host, victim, intruder) = neighbours(&lab).await;
        let server = Server::start(&host.netns);
        for prefix in ["192.168.240.", "fd77:6566:7400::"] {
            let [to, foreign, own] = [1, 2, 3].map(|n| v4(&format!("{prefix}{n}")));
            let to = (to, server.port());
            assert!(connects(&victim, None, to, LONG));
            let nodad = if foreign.is_ipv6() { "nodad" } else { "" };
            sh(
                &intruder,
                &format!("ip addr add {foreign} dev {LEG} {nodad}"),
            );
            // Neighbour discovery and ARP then name the foreign address.
            sh(
                &intruder,
                "echo 0 > /proc/sys/net/ipv4/conf/wfgw/arp_announce",
            );
            assert!(!connects(&intruder, Some(foreign), to, SHORT), "{foreign}");
            let entry = sh(&host.netns, &format!("ip neigh show {foreign}"));
            assert!(entry.contains(VICTIM), "{entry}");
            sh(&intruder, &format!("ip neigh flush dev {LEG}"));
            assert!(connects(&intruder, Some(own), to, LONG), "{own}");
            // The host's address is resolved now.
            let before = forged_in(&hub(&host)).unwrap().ports[&port("leg-b")];
            assert!(!connects(&intruder, Some(foreign), to, SHORT), "{foreign}");
            assert!(forged_in(&hub(&host)).unwrap().ports[&port("leg-b")] > before);
        }
        let to = (v4("192.168.240.1"), server.port());
        sh(&intruder, &format!("ip link set {LEG} address {VICTIM}"));
        assert!(!connects(&intruder, Some(v4("192.168.240.3")), to, SHORT));
        assert!(connects(&victim, None, to, LONG));
        assert_eq!(forged_in(&hub(&host)).unwrap().ports[&port("leg-a")], 0);
    });
}

/// A bridge passes frames to its reserved addresses, such as LLDP's, by the filter.
fn learns_no_address() {
    run(async {
        let lab = Lab::new();
        let (host, _victim, intruder) = neighbours(&lab).await;
        let mut frame = vec![
            1, 0x80, 0xc2, 0, 0, 0x0e, 2, 0x42, 192, 168, 240, 2, 0x88, 0xcc,
        ];
        frame.resize(60, 0);
        let open = || FrameSender::open(nix::net::if_::if_nametoindex(LEG).unwrap());
        let sender = Netns::open(&intruder).unwrap().run(open).unwrap().unwrap();
        sender.send(&frame).unwrap();
        let entry = sh(&hub(&host), &format!("bridge fdb get {VICTIM} br br0"));
        assert!(entry.contains(&port("leg-a")), "{entry}");
    });
}

/// Namespaces get the numbers of ended ones, so a key and its port's name may return with another address.
fn ended_leg() {
    run(async {
        let lab = Lab::new();
        let (host, _victim, intruder) = neighbours(&lab).await;
        sh(&intruder, &format!("ip link del {LEG}"));
        let (keys, taken) = (["leg-b".to_owned()].into(), BTreeSet::new());
        let report = gateway(&host).reconcile_legs(&spec(&[]), keys, taken).await;
        assert!(report.is_clean(), "{report:?}");
        let table = sh(&hub(&host), "nft list table bridge weft-sources");
        let has = |key| table.contains(&port(key));
        assert!(has("leg-a") && !has("leg-b"), "{table}");
    });
}
