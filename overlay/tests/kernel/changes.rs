//! Tests of changes to some endpoints of a network. Each result is compared with a complete reconciliation.

use std::time::{Duration, Instant};

use nix::net::if_::if_nametoindex;
use weft_netns::Netns;
use weft_overlay::{EndpointChanges, NetworkPart, Overlay, ReconcileScope, Spec, diff};

use crate::lab::*;

pub(crate) const CASES: &[(&str, fn())] = &[
    ("changed_endpoints_are_applied_alone", endpoints_change),
    ("known_changes_need_no_spec", known_changes),
    ("shared_links_are_repaired_with_a_change", shared_links),
    ("new_endpoint_probes_no_address", no_probes),
    ("removal_does_not_wait_for_the_kernel", removal),
    ("attach_time_does_not_grow_with_the_network", attach_time),
];

async fn change(overlay: &mut Overlay, spec: &Spec) -> usize {
    let scope = ReconcileScope::Changes([NETWORK.to_owned()].into());
    let report = overlay.reconcile(spec, scope).await;
    assert!(report.is_clean(), "{report:?}");
    report.ops
}

fn known_changes() {
    run(async {
        let mut pair = Pair::new();
        let mut overlays = [pair.hosts[0].overlay().await, pair.hosts[1].overlay().await];
        for (host, overlay) in overlays.iter_mut().enumerate() {
            assert!(
                overlay
                    .change(NETWORK, EndpointChanges::default())
                    .await
                    .is_none()
            );
            change(overlay, &pair.spec(host)).await;
        }
        let before = pair.specs.clone();
        let third = pair.lab.namespace("c3");
        attach(&mut pair.specs, 1, &third, 4);
        for (host, overlay) in overlays.iter_mut().enumerate() {
            let changes = EndpointChanges {
                locals: diff::between(&before[host].locals, &pair.specs[host].locals),
                remotes: diff::between(&before[host].remotes, &pair.specs[host].remotes),
            };
            let report = overlay.change(NETWORK, changes.clone()).await;
            assert!(report.is_some_and(|report| report.is_clean()));
            assert_eq!(pair.hosts[host].apply(&pair.spec(host)).await.ops, 0);
            overlay.recheck(NETWORK, NetworkPart::Sandbox);
            assert!(overlay.change(NETWORK, changes).await.is_none());
        }
        assert!(pings(&third, address(3)));
    });
}

/// Each of these frames and routes costs time in proportion to the number of containers.
fn no_probes() {
    run(async {
        let mut pair = Pair::new();
        pair.settle().await;
        let neighbour = Capture::start(&pair.containers[0]);
        let third = pair.lab.namespace("c3");
        attach(&mut pair.specs, 1, &third, 4);
        pair.settle().await;
        let deadline = Instant::now() + Duration::from_secs(30);
        while sh(&third, "ip -6 address show dev eth0 scope link -tentative").is_empty() {
            assert!(Instant::now() < deadline, "no link-local address");
            std::thread::sleep(Duration::from_millis(10));
        }
        let is_probe = |Frame(frame): &Frame| {
            // IPv6 from the unspecified address.
            frame[6..14] == [&mac(4).0[..], &[0x86, 0xdd]].concat() && frame[22..38] == [0; 16]
        };
        assert!(!neighbour.take().iter().any(is_probe));
        let routes = sh(&pair.hosts[0].sandbox(), "ip -6 route show table all");
        assert!(!routes.contains(&port_name(4)), "{routes}");
        assert!(pings(&third, address6(2)));
    });
}

/// Whether a thread of this process has this name.
fn has_thread(name: &str) -> bool {
    let threads = std::fs::read_dir("/proc/self/task").unwrap().flatten();
    let mut names = threads.filter_map(|task| std::fs::read(task.path().join("comm")).ok());
    names.any(|found| found.trim_ascii_end() == name.as_bytes())
}

/// A removed endpoint is gone at once and can return, while the kernel still frees its interfaces.
fn removal() {
    run(async {
        let pair = Pair::new();
        pair.settle().await;
        let mut overlay = pair.hosts[0].overlay().await;
        let (with, mut without) = (pair.spec(0), pair.spec(0));
        without.get_mut(NETWORK).unwrap().locals.clear();
        let container = Netns::open(&pair.containers[0]).unwrap();
        let mut returned_early = false;
        for _ in 0..20 {
            assert!(change(&mut overlay, &without).await > 0);
            assert!(container.run(|| if_nametoindex("eth0")).unwrap().is_err());
            returned_early |= has_thread("delete-link");
            assert!(change(&mut overlay, &with).await > 0);
        }
        assert!(returned_early);
        assert_eq!(pair.hosts[0].apply(&with).await.ops, 0);
        assert!(pings(&pair.containers[0], address(3)));
    });
}

fn endpoints_change() {
    run(async {
        let mut pair = Pair::new();
        let mut overlays = [pair.hosts[0].overlay().await, pair.hosts[1].overlay().await];
        let apply = async |pair: &Pair, overlays: &mut [Overlay; 2]| {
            for (host, overlay) in overlays.iter_mut().enumerate() {
                change(overlay, &pair.spec(host)).await;
                let all = pair.hosts[host].apply(&pair.spec(host)).await;
                assert_eq!(all.ops, 0, "the whole network matches: {all:?}");
            }
        };
        apply(&pair, &mut overlays).await;
        let third = pair.lab.namespace("c3");
        attach(&mut pair.specs, 1, &third, 4);
        apply(&pair, &mut overlays).await;
        assert!(pings(&third, address(3)) && pings(&third, address6(2)));

        // Drift of other endpoints is left to complete reconciliations.
        let sandbox = pair.hosts[0].sandbox();
        let remove = format!("bridge fdb del {} dev vxlan0 self", mac(3));
        sh(&sandbox, &remove);
        assert_eq!(change(&mut overlays[0], &pair.spec(0)).await, 0);
        overlays[0].recheck(NETWORK, NetworkPart::Sandbox);
        assert_eq!(change(&mut overlays[0], &pair.spec(0)).await, 1);
        let remove = format!("ip address del {}/24 dev eth0", address(2));
        sh(&pair.containers[0], &remove);
        overlays[0].recheck(NETWORK, NetworkPart::Sandbox);
        assert_eq!(change(&mut overlays[0], &pair.spec(0)).await, 0);
        overlays[0].recheck(NETWORK, NetworkPart::Endpoint(endpoint_id(2)));
        assert_eq!(change(&mut overlays[0], &pair.spec(0)).await, 1);
        sh(&sandbox, &format!("ip link del {}", port_name(2)));
        overlays[0].recheck(NETWORK, NetworkPart::Sandbox);
        assert!(change(&mut overlays[0], &pair.spec(0)).await > 1);

        // The endpoint moves to the other host with its addresses.
        sh(&third, "ip link del eth0");
        pair.specs[0].locals.remove(&endpoint_id(4));
        pair.specs[1].remotes.remove(&mac(4));
        attach(&mut pair.specs, 2, &third, 4);
        apply(&pair, &mut overlays).await;
        assert!(pings(&third, address(3)) && pings(&pair.containers[0], address(4)));

        pair.specs[1].locals.remove(&endpoint_id(4));
        pair.specs[0].remotes.remove(&mac(4));
        apply(&pair, &mut overlays).await;
        assert!(!link_names(&third).contains("eth0"));
        assert!(pings(&pair.containers[0], address(3)));
    });
}

fn shared_links() {
    run(async {
        let mut pair = Pair::new();
        let mut overlay = pair.hosts[0].overlay().await;
        change(&mut overlay, &pair.spec(0)).await;
        pair.hosts[1].settle(&pair.spec(1)).await;
        sh(&pair.hosts[0].sandbox(), "ip link del vxlan0");
        let third = pair.lab.namespace("c3");
        attach(&mut pair.specs, 1, &third, 4);
        change(&mut overlay, &pair.spec(0)).await;
        pair.settle().await;
        assert!(pings(&third, address(3)));
    });
}

/// Containers on the host before the last measurement.
const CONTAINERS: u8 = 120;

fn attach_time() {
    run(async {
        let mut pair = Pair::new();
        pair.settle().await;
        let mut overlay = pair.hosts[0].overlay().await;
        change(&mut overlay, &pair.spec(0)).await;
        let mut times = Vec::new();
        for n in 10..10 + CONTAINERS {
            let container = pair.lab.namespace(&format!("c{n}"));
            let id = format!("attach{n:03}aaaaaaa");
            pair.specs[0].locals.insert(id, local(&container, n));
            let spec = pair.spec(0);
            let start = Instant::now();
            // Includes the source filter and the announcement.
            assert_eq!(change(&mut overlay, &spec).await, 8);
            times.push(start.elapsed());
        }
        // The fastest of many: other processes delay any of them.
        let fastest = |times: &[Duration]| *times.iter().min().unwrap();
        let (first, last) = (fastest(&times[..20]), fastest(&times[times.len() - 20..]));
        println!("one more container: {first:?} with up to 20 others, {last:?} with {CONTAINERS}");
        assert!(
            last < first * 3 + Duration::from_millis(20),
            "{first:?}, then {last:?}"
        );
        let all = pair.hosts[0].apply(&pair.spec(0)).await;
        assert_eq!(all.ops, 0, "{all:?}");
    });
}
