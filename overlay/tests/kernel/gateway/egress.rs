//! Tests of containers' default routes, and of adding and removing gateway interfaces individually.

use std::path::PathBuf;
use std::time::Instant;

use weft_overlay::gateway::Family;

use super::*;
use crate::scale::NO_MACHINE;

pub(super) const CASES: &[Case] = &[
    ("existing_default_route_takes_precedence", way_out),
    ("interface_changes_are_independent", one_by_one),
];

fn defaults(netns: &Path) -> [String; 2] {
    ["-4", "-6"].map(|family| sh(netns, &format!("ip {family} route show default")))
}

fn use_for_egress(spec: &mut GatewaySpec) {
    let keys = std::mem::take(&mut spec.published).into_iter();
    spec.egress = keys.map(|key| (key, Family::ALL.into())).collect();
}

fn way_out() {
    run(async {
        let lab = Lab::new();
        let host = lab.host("h1");
        let container = lab.namespace("c1");
        let mut wanted = spec(&[("leg-a", &container)]);
        use_for_egress(&mut wanted);
        let report = settle(&host, Some(&wanted)).await;
        let by = [
            "default via 192.168.240.1 dev wfgw",
            "default via fd77:6566:7400::1 dev wfgw",
        ];
        for (found, by) in defaults(&container).iter().zip(by) {
            assert!(
                found.lines().count() == 1 && found.starts_with(by),
                "{found}"
            );
        }
        // The container has no additional rules, and no other routing table.
        let rules = sh(&container, "ip rule | wc -l; ip -6 rule | wc -l");
        assert_eq!(rules.split_whitespace().collect::<Vec<_>>(), ["3", "2"]);
        assert!(report.own_way.is_empty());
        sh(&container, "ip route del default; ip -6 route del default");
        assert_eq!(apply(&host, Some(&wanted)).await.ops, 2);
        // A foreign default route is left alone, regardless of its metric. Ours returns when the foreign one
        // is removed.
        for metric in [0, 90_000] {
            let name = format!("own{metric}");
            sh(
                &container,
                &format!("ip link add {name} type veth peer name far{metric}"),
            );
            sh(
                &container,
                &format!("ip addr add 172.20.0.2/24 dev {name}; ip link set {name} up"),
            );
            let other = format!("default via 172.20.0.1 dev {name} metric {metric}");
            sh(&container, &format!("ip route add {other}"));
            let report = settle(&host, Some(&wanted)).await;
            assert_eq!(report.own_way["leg-a"], [Family::V4].into());
            let [four, six] = defaults(&container);
            assert!(four.lines().count() == 1 && four.contains(&name), "{four}");
            assert!(six.contains(LEG), "{six}");
            sh(&container, &format!("ip link del {name}"));
            assert!(settle(&host, Some(&wanted)).await.own_way.is_empty());
            assert!(defaults(&container)[0].starts_with(by[0]));
        }
        // Egress for one address family.
        wanted
            .egress
            .insert("leg-a".to_owned(), [Family::V6].into());
        settle(&host, Some(&wanted)).await;
        let [four, six] = defaults(&container);
        assert!(four.is_empty() && six.starts_with(by[1]), "{four}{six}");
        // Published ports without egress.
        wanted.published = std::mem::take(&mut wanted.egress).into_keys().collect();
        settle(&host, Some(&wanted)).await;
        assert_eq!(defaults(&container), ["", ""]);
    });
}

/// A realistic number of containers on one host.
const LEGS: usize = 100;

fn one_by_one() {
    run(async {
        let lab = Lab::new();
        let host = lab.host("h1");
        let mut gateway = gateway(&host);
        let keys: Vec<String> = (0..LEGS).map(|n| format!("leg-{n}")).collect();
        let containers: Vec<PathBuf> = keys.iter().map(|key| lab.namespace(key)).collect();
        let all: Vec<(&str, &PathBuf)> = keys.iter().map(String::as_str).zip(&containers).collect();
        let with = |count: usize| {
            let mut spec = spec(&all[..count]);
            use_for_egress(&mut spec);
            spec
        };
        let mut legs = gateway.reconcile(Some(&with(1))).await.legs;
        let mut times = Vec::new();
        for count in 2..=LEGS {
            let (before, wanted) = (with(count - 1), with(count));
            let part = before.differing_legs(&wanted).unwrap();
            assert_eq!(part, [keys[count - 1].clone()].into());
            let taken = legs.values().map(|leg| leg.v4).collect();
            let start = Instant::now();
            let report = gateway.reconcile_legs(&wanted, part, taken).await;
            times.push(start.elapsed());
            assert!(report.is_clean() && report.legs.len() == 1, "{report:?}");
            legs.extend(report.legs);
        }
        let median = |times: &[Duration]| {
            let mut times = times.to_vec();
            times.sort();
            times[times.len() / 2]
        };
        let (first, last) = (median(&times[..30]), median(&times[LEGS - 31..]));
        println!("one more leg: median {first:?} of the first 30, {last:?} of the last 30");
        assert!(last < NO_MACHINE, "{times:?}");
        // The result equals that of creating all of them together, and no address is assigned twice.
        let report = gateway.reconcile(Some(&with(LEGS))).await;
        assert_eq!((report.ops, &report.legs), (0, &legs));
        // One interface is removed together with its container, another while its container still exists.
        let whole = with(LEGS);
        weft_netns::delete(&containers[7]).unwrap();
        let mut fewer = whole.clone();
        for key in ["leg-7", "leg-8"] {
            fewer.legs.remove(key);
            fewer.egress.remove(key);
            legs.remove(key);
        }
        let part = whole.differing_legs(&fewer).unwrap();
        let taken = legs.values().map(|leg| leg.v4).collect();
        let report = gateway.reconcile_legs(&fewer, part, taken).await;
        assert!(report.is_clean() && report.legs.is_empty(), "{report:?}");
        assert_eq!(link_names(&containers[8]), ["lo".to_owned()].into());
        assert_eq!(defaults(&containers[8]), ["", ""]);
        let report = gateway.reconcile(Some(&fewer)).await;
        assert_eq!((report.ops, &report.legs), (0, &legs));
    });
}
